//! The choice of an upstream, as tables of events and times.

use super::*;

const MILLI: i64 = 1_000_000;

fn waiting(wanted: u32, heard_ns: i64) -> Progress {
    Progress { wanted, open: false, heard_ns }
}

/// Leaves the current upstream as after its last further attempt.
fn leave(upstreams: &mut Upstreams, trouble: Trouble) -> Left {
    upstreams.known[upstreams.current].recheck = Recheck::Done;
    upstreams.leave(trouble, 0, 0)
}

/// The first time and trouble at which the current upstream is outrun, within a minute.
fn outrun(
    upstreams: &mut Upstreams,
    progress: impl Fn(i64) -> Progress,
    stored: &[Option<(u32, u32)>],
) -> Option<(i64, Trouble)> {
    (0..60_000).step_by(100).find_map(|ms| {
        let outrun = upstreams.is_outrun(progress(ms * MILLI), ms * MILLI, |upstream| stored[upstream])?;
        Some((ms, outrun.trouble))
    })
}

#[test]
fn an_upstream_is_left_only_for_one_that_has_more() {
    let silent: fn(i64) -> Progress = |_| waiting(21, 0);
    let sending: fn(i64) -> Progress = |now| waiting(21, now);
    let inside: fn(i64) -> Progress = |now| Progress { open: true, ..waiting(21, now) };
    let stalled: fn(i64) -> Progress = |_| Progress { open: true, ..waiting(21, 0) };
    for (progress, stored, expected) in [
        (silent, [Some((2, 20)), Some((2, 20))], None),
        (silent, [Some((2, 20)), Some((2, 21))], Some((1_000, Trouble::Silent))),
        (silent, [None, Some((2, 21))], Some((1_000, Trouble::Silent))),
        (silent, [Some((2, 20)), None], Some((20_000, Trouble::Silent))),
        (stalled, [Some((2, 20)), Some((2, 21))], Some((1_000, Trouble::Silent))),
        (sending, [Some((2, 20)), Some((2, 90))], Some((1_000, Trouble::Behind))),
        (sending, [Some((2, 90)), Some((2, 90))], None),
        (sending, [Some((2, 20)), Some((50, 90))], None),
        (inside, [Some((2, 20)), Some((2, 90))], None),
    ] {
        assert_eq!(outrun(&mut Upstreams::new(2), progress, &stored), expected, "{:?} {stored:?}", progress(7));
    }
    assert_eq!(outrun(&mut Upstreams::new(1), silent, &[None]), None);
}

#[test]
fn an_upstream_of_another_history_takes_no_working_one_away() {
    let mut upstreams = Upstreams::new(2);
    assert!(!upstreams.leave(Trouble::OtherHistory, 0, 0).is_hopeless);
    upstreams.delivered();
    assert_eq!(outrun(&mut upstreams, |_| waiting(21, 0), &[Some((2, 900)), Some((2, 20))]), None);
}

#[test]
fn the_stream_ends_only_when_no_upstream_can_continue() {
    let hopeless = |troubles: &[Trouble]| {
        let mut upstreams = Upstreams::new(2);
        troubles.iter().map(|&trouble| leave(&mut upstreams, trouble).is_hopeless).collect::<Vec<_>>()
    };
    assert_eq!(hopeless(&[Trouble::Ended, Trouble::OtherHistory]), [false, true]);
    assert_eq!(hopeless(&[Trouble::Lost, Trouble::Failed, Trouble::Lost, Trouble::Lost]), [false; 4]);
    // The first has ended and exited. The second sends a ledger more, and ends.
    let mut upstreams = Upstreams::new(2);
    assert_eq!(leave(&mut upstreams, Trouble::Ended).wait_ns, 0);
    upstreams.delivered();
    assert!(!leave(&mut upstreams, Trouble::Ended).is_hopeless, "the first may run again");
    assert!(leave(&mut upstreams, Trouble::Lost).is_hopeless);
}

#[test]
fn a_gap_is_accepted_last_and_is_the_smallest() {
    for (other, seconds) in [(Trouble::Ended, 0), (Trouble::Lost, 5), (Trouble::Silent, 30)] {
        let mut upstreams = Upstreams::new(3);
        for trouble in [Trouble::Lacks(40), Trouble::Lacks(30), other] {
            assert_eq!(upstreams.break_off(0), None, "one is not asked yet");
            leave(&mut upstreams, trouble);
        }
        let accepted = (0..60).find_map(|second| Some((second, upstreams.break_off(second * SECOND_NS)?)));
        assert_eq!((accepted, upstreams.current()), (Some((seconds, Trouble::Lacks(30))), 1), "{other:?}");
    }
}

#[test]
fn a_list_is_split_only_before_a_scheme() {
    let count = |list: &str| parse(list).map(|urls| urls.len()).ok();
    assert_eq!(count("ws://a?token=x,y"), Some(1));
    assert_eq!(count("ws://a:1,WSS://b:2/x, http://c"), Some(3));
    assert_eq!(count(&["ws://a"; 9].join(",")), None);
    for wrong in ["", "ws://a:1,b:2", "ws://a,b", "ws://a:1,", "ws://a:1 b"] {
        assert_eq!(count(wrong), None, "{wrong:?}");
    }
}

#[test]
fn a_path_is_left_only_if_the_stream_does_not_catch_up() {
    // Both upstreams get a ledger each second, from ledger 100 on.
    let changes = |first: i64, ledger_ms: i64, check_ms: usize| {
        let mut upstreams = Upstreams::new(2);
        let is_left = |&ms: &i64| {
            let (now, wanted) = (ms * MILLI, (first + ms / ledger_ms) as u32);
            let progress = Progress { wanted, open: true, heard_ns: now };
            let is_outrun = upstreams.is_outrun(progress, now, |_| Some((2, 100 + ms as u32 / 1_000))).is_some();
            if is_outrun {
                upstreams.leave(Trouble::Behind, now, 0);
                upstreams.begin(now);
                upstreams.delivered();
            }
            is_outrun
        };
        (0..60_000).step_by(check_ms).filter(is_left).map(|ms| ms / 1_000).collect::<Vec<_>>()
    };
    assert_eq!(changes(100, 2_000, 100), [3, 9, 21, 45], "all paths are slow");
    assert!(changes(101, 1_000, 100).is_empty(), "in time");
    assert!(changes(2, 500, 100).is_empty(), "it catches up");
    assert!(changes(100, 2_000, 2_000).is_empty(), "the client itself is slow");
}

#[test]
fn a_gap_or_an_end_is_final_only_after_further_attempts() {
    use Trouble::{Ended, Failed, Lacks, Lost};

    for (answers, attempt_ms, attempts, last) in [
        ([Ended, Lost], 1, 17, Ended),
        ([Ended, Lacks(9)], 1, 17, Lacks(9)),
        ([Lacks(9), Lacks(7)], 1, 17, Lacks(7)),
        ([Lacks(9), Lost], 600, 4, Lacks(9)),
        ([Ended, Failed], 1, 2, Failed),
    ] {
        let mut upstreams = Upstreams::new(1);
        for attempt in 0..attempts {
            assert_eq!(upstreams.break_off(0), None, "{answers:?}");
            let left = upstreams.leave(answers[attempt % 2], attempt as i64 * attempt_ms * MILLI, 0);
            assert_eq!(left.is_hopeless, attempt + 1 == attempts, "{answers:?}");
            assert!(left.is_hopeless || (left.wait_ns == 0 && !left.is_news), "{answers:?}");
        }
        assert_eq!(upstreams.known[0].trouble(), Some(last));
    }
}

#[test]
fn a_server_that_has_kept_the_stream_disproves_the_end() {
    let mut upstreams = Upstreams::new(1);
    upstreams.leave(Trouble::Ended, 0, 0);
    upstreams.answered();
    assert!((3..30).all(|second| !upstreams.leave(Trouble::Lost, second * SECOND_NS, 0).is_hopeless));
}

#[test]
fn a_server_that_hangs_leaves_time_for_the_next_one() {
    let mut upstreams = Upstreams::new(1);
    upstreams.leave(Trouble::Ended, 0, 0);

    let mut now = 0;
    for limit_ms in [900, 1_350, 1_575] {
        upstreams.begin(now);
        now = upstreams.recheck_until_ns().expect("a further attempt");
        assert_eq!(now, limit_ms * MILLI);
        assert!(!upstreams.leave(Trouble::Lost, now, 0).is_hopeless);
    }
}
