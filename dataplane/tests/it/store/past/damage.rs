//! What the store cannot give becomes a gap or an error, and the exit code is 3.

use super::*;
use crate::support::Process;
use crate::support::wait::until;

const OLDEST: [&str; 2] = ["--from", "oldest"];

/// Plays the store. Returns the exit codes of the player and of a reader of its ring, and what this reader got.
fn played(site: &Site, more: &[&str]) -> (i32, i32, String) {
    let ring = Shm::new("past-played");
    let args = ["ring", "play", site.path(), ring.text(), "--flat-out", "--arena", "1MiB", "--capacity", "1024"];
    let mut player = Process::sluice(&[&args, more].concat());
    until("the ring is there", || sluice::internal::ring::inspect::inspect(&ring).ok());
    let tail = sluice(&["ring", "tail", ring.text(), "--from", "oldest", "--json"]);
    (player.wait().code().expect("a code"), tail.status.code().expect("a code"), Ranges::of_lines(&text(&tail.stdout)))
}

#[test]
fn a_missing_segment_is_a_gap_only_in_the_asked_range() {
    let site = Site::with_segments(4);
    site.delete(1..2);
    let all = "1..100 lost 101..200 201..400";
    assert!(site.expect(NO_RING, &OLDEST, 3, all).contains("100 messages neither in the ring nor in the store"));
    site.expect(NO_RING, &["--from", "oldest", "--partial"], 0, all);
    site.expect(NO_RING, &["--from", "150"], 3, "lost 150..200 201..400");
    site.expect(NO_RING, &["--from", "2024-03-15T13:30:00.150Z"], 3, "lost 101..200 201..400");
    site.expect(NO_RING, &["--from", "201"], 0, "201..400");
    site.expect(NO_RING, &["--from", "oldest", "--count", "100"], 0, "1..100");
    site.expect(NO_RING, &["--from", "oldest", "--stream", "SESSION002"], 3, "?");
    assert_eq!(played(&site, &[]), (3, 3, all.into()));
    assert_eq!(played(&site, &["--partial"]), (0, 3, all.into()));
    assert_eq!(played(&site, &["--sequence", "90..110"]), (3, 3, "90..100 lost 101..110".into()));
    assert_eq!(played(&site, &["--sequence", "120..130"]), (3, 3, "lost 120..130".into()));
    assert_eq!(played(&site, &["--sequence", "201.."]), (0, 0, "201..400".into()));
}

#[test]
fn a_cursor_behind_a_lost_segment_repeats_no_message_of_an_ended_stream() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).end(3).close();
    site.segment(SECOND_DAY).messages(4..=6).close();
    site.segment(SECOND_DAY).close();
    site.zero(1);

    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor], 3, "1..3 lost 4..6");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");

    // A program that reads ahead saves its position by a ticket.
    std::fs::remove_file(&site.cursor).expect("a cursor");
    let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 0), "1..3 lost 4..6");
    reader.save_through(reader.returned()).expect("saved");
    drop(reader);
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
}

#[test]
fn damage_in_the_first_and_in_the_last_segment_is_reported() {
    let site = Site::with_segments(4);
    site.zero(0);
    site.zero(1);
    site.expect(NO_RING, &OLDEST, 3, "lost 1..200 201..400");
    assert_eq!(played(&site, &[]), (3, 3, "lost 1..200 201..400".into()));
    let (site, ring) = (Site::with_segments(4), Shm::new("past-last"));
    site.zero(3);
    site.expect(NO_RING, &OLDEST, 3, "1..300 lost 301..400");
    site.expect(NO_RING, &["--from", "350"], 3, "lost 350..400");
    assert_eq!(played(&site, &[]), (3, 3, "1..300 lost 301..400".into()));
    // The ring has what the store has lost, or a part of it.
    let mut publisher = FIRST_DAY.publish(&ring, 1..=400);
    site.expect(ring.text(), &OLDEST, 0, "1..400");
    FIRST_DAY.publish_more(&mut publisher, 401..=600);
    let (code, printed, _) = site.tail(ring.text(), &OLDEST);
    assert!(code == 3 && printed.starts_with("1..300 lost 301..3") && printed.ends_with("..600"), "{printed}");
}

#[test]
fn a_continued_run_keeps_its_beginning_after_damage() {
    let site = Site::with_segments(2);
    site.segment(FIRST_DAY).record(RecordKind::StreamBegin, 0, (201, 201), &[]).messages(201..=210).close();
    site.zero(0);
    let printed = text(&sluice(&["ring", "tail", NO_RING, "--store", site.path(), "--from", "oldest"]).stdout);
    let lines: Vec<&str> = printed.lines().collect();
    assert!(lines[0].contains(" gap 1 .. 100 ") && lines[101].contains(" stream_begin 201 "), "{printed}");
}

#[test]
fn pruned_history_is_a_loss_only_if_the_reader_asks_for_it() {
    let site = Site::with_segments(3);
    site.delete(0..1);
    site.expect(NO_RING, &OLDEST, 0, "101..300");
    site.expect(NO_RING, &["--from", "2024-03-15"], 3, "lost 1..100 101..300");
    site.expect(NO_RING, &["--from", "5"], 3, "lost 5..100 101..300");
    assert_eq!(played(&site, &[]), (0, 0, "101..300".into()));
}

#[test]
fn retention_that_passes_a_cursor_is_a_loss() {
    let after = |count: &str, deleted: usize, code: i32, ranges: &str| {
        let site = Site::with_segments(2);
        site.segment(FIRST_DAY).messages(201..=300).end(300).close();
        site.expect(
            NO_RING,
            &["--from", "oldest", "--count", count, "--cursor", &site.cursor],
            0,
            &format!("1..{}", count.min("300")),
        );
        site.segment(SECOND_DAY).messages(1..=10).close();
        site.segment(SECOND_DAY).messages(11..=20).close();
        site.delete(0..deleted);
        site.expect(NO_RING, &["--cursor", &site.cursor], code, ranges);
        site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
    };
    after("150", 2, 3, "lost 151..200 201..300 1..20");
    after("200", 2, 0, "201..300 1..20");
    after("150", 3, 3, "? 1..20");
    after("999", 3, 0, "1..20");
    after("999", 4, 3, "? 11..20");
}

#[test]
fn retention_that_passes_a_running_reader_is_a_loss() {
    // The reader has listed the segments.
    let site = Site::new();
    for at in 0..4 {
        site.segment(FIRST_DAY).messages(1_500 * at + 1..=1_500 * at + 1_500).close();
    }
    let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 10), "1..10");
    site.delete(0..3);
    let rest = Ranges::read(&mut reader, 0);
    assert!(rest.starts_with("11..") && rest.contains(" lost ") && rest.ends_with("..4500 4501..6000"), "{rest}");
    // It has never seen them.
    site.segment(SECOND_DAY).messages(1..=10).close();
    site.segment(SECOND_DAY).messages(11..=20).close();
    site.delete(0..2);
    assert_eq!(Ranges::read(&mut reader, 20), "? 11..20");
}

#[test]
fn segments_of_a_second_store_are_reported() {
    for stream in [FIRST_DAY, SECOND_DAY] {
        let (site, other) = (Site::with_segments(2), Site::new());
        other.segment(stream).messages(1..=50).close();
        let file = &other.files()[0];
        std::fs::copy(file, site.store.join(file.file_name().expect("a name"))).expect("copied");
        let (code, printed, errors) = site.tail(NO_RING, &OLDEST);
        assert!(code == 3 && printed.contains('?'), "{printed}: {errors}");
    }
}

#[test]
fn a_limit_of_descriptors_is_no_damage() {
    let site = Site::with_segments(24);
    for (limit, may_fail) in [(20, false), (6, true)] {
        let tail = format!("ulimit -n {limit}; exec \"$0\" ring tail {NO_RING} --store \"$1\" --from oldest --json");
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &tail, crate::support::command::SLUICE, site.path()]);
        let output = Process::run(shell.stdin(std::process::Stdio::null()));
        let (code, printed) = (output.status.code(), Ranges::of_lines(&text(&output.stdout)));
        assert!((code, printed.as_str()) == (Some(0), "1..2400") || (may_fail && code == Some(4)), "{output:?}");
    }
}

#[test]
fn a_reader_continues_after_its_store_was_away() {
    let (site, away) = (Site::with_segments(2), Site::new());
    let mut reader = site.open(Path::new(""), Begin::Oldest, Save::OnRequest).expect("opens");
    assert_eq!(Ranges::read(&mut reader, 0), "1..200");
    site.segment(FIRST_DAY).messages(201..=300).close();
    std::fs::rename(&site.store, &away.store).expect("moved");
    assert!(reader.recv(Wait::default(), BOUND).is_err_and(|error| !error.is_loss()));
    assert!(reader.recv(Wait::default(), Duration::ZERO).is_err());
    std::fs::rename(&away.store, &site.store).expect("moved");
    assert_eq!(Ranges::read(&mut reader, 0), "201..300");
}

#[test]
fn the_request_server_reports_damage_that_a_request_meets() {
    use crate::support::mold;
    for (more, code) in [(&[][..], 3), (&["--partial"], 0)] {
        let site = Site::with_segments(4);
        site.zero(3);
        site.delete(1..2);
        let mut server = Process::sluice(&[&["feed", "answer", site.path(), "--listen", "127.0.0.1:0"], more].concat());
        let address = server
            .until("it listens", |server| Some(server.printed().split_once(" at ")?.1.split_once('\n')?.0.to_owned()));
        let client = std::net::UdpSocket::bind("127.0.0.1:0").expect("the loopback");
        client.connect(address).expect("an address");
        assert!(mold::ask(&client, 5, 1, BOUND).is_some());
        assert!(!server.log().contains("cannot be read"));
        for sequence in [150, 150, 350] {
            client.send(&mold::header(mold::SESSION, sequence, 1)).expect("sent");
        }
        assert!(mold::ask(&client, 250, 1, BOUND).is_some());
        assert_eq!(server.log().matches("requested messages cannot be read").count(), 2);
        assert_eq!(server.terminate(), Some(code));
    }
}

#[test]
fn a_replay_has_a_gap_for_a_loss_at_each_edge_of_its_time() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=10).gap(11, 20).messages(21..=30).close();
    let between = |first, last| {
        let time = format!("{}ns..{}ns", FIRST_DAY.time(first), FIRST_DAY.time(last));
        super::repaired::replay(&site, &["--time", &time])
    };

    assert_eq!(between(5, 15), (Some(3), "5..10 lost 11..20".into()));
    assert_eq!(between(15, 25), (Some(3), "gap 11..20 21..25".into()));
    assert_eq!(between(22, 25), (Some(0), "22..25".into()));
}
