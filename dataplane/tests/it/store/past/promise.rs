//! Each reader gives each stored message once and in the order of its number, whatever its flag says. Otherwise it ends with 3.

use sluice::internal::store::StampSource;

use super::repaired::{THIRD_DAY, add, replay};
use super::*;

/// The exit code and the error output of an export as pcap.
fn export(site: &Site) -> (Option<i32>, String) {
    let output = sluice(&["store", "export", site.path(), "--format", "pcap", "--out", "-"]);
    let said = text(&output.stderr);
    (code_without_late_starts(output.status.code(), &said, "", &["damage", "lost on"]), said)
}

/// A repair stores these messages of the first day as late fills, without a gap record. It does so for a lost segment.
fn refill(site: &Site, sequences: RangeInclusive<u64>) {
    refill_of(site, FIRST_DAY, sequences);
}

fn refill_of(site: &Site, stream: Stream, sequences: RangeInclusive<u64>) {
    let mut segment = site.segment(stream);
    segment.store.set_clock(StampSource::File, 0);
    sequences.fold(segment, |segment, sequence| segment.late(sequence, sequence)).close();
}

#[test]
fn late_fills_behind_the_last_message_in_order_come() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).close();
    add(site.segment(FIRST_DAY), &[(SECOND_DAY, 7..=9)], StampSource::Software).close();
    refill(&site, 4..=6);

    site.expect(NO_RING, &["--from", "oldest"], 0, "1..9");
    assert_eq!(replay(&site, &[]), (Some(0), "1..9".into()));
    assert_eq!(export(&site).0, Some(0));
}

#[test]
fn late_fills_that_are_stored_before_the_next_message_in_order_come() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).close();
    refill(&site, 4..=6);
    site.segment(FIRST_DAY).messages(7..=9).close();

    site.expect(NO_RING, &["--from", "oldest"], 0, "1..9");
    for numbers in ["1..9", "5..8", "2..5", "4..6"] {
        assert_eq!(replay(&site, &["--sequence", numbers]), (Some(0), numbers.into()));
    }
    assert_eq!(replay(&site, &[]), (Some(0), "1..9".into()));
}

#[test]
fn repaired_messages_without_the_flag_come_in_the_place_of_their_gap() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).gap(4, 6).messages(7..=9).close();
    let mut repair = site.segment(FIRST_DAY);
    repair.store.set_clock(StampSource::File, 0);
    repair.messages(4..=6).close();

    site.expect(NO_RING, &["--from", "oldest"], 0, "1..9");
    assert_eq!(replay(&site, &[]), (Some(0), "1..9".into()));
    assert_eq!(export(&site).0, Some(0));
}

#[test]
fn a_refilled_run_does_not_hide_the_beginning_of_the_run_before_it() {
    let site = Site::new();
    let repair = |stream: Stream| {
        let mut segment = site.segment(stream);
        segment.store.set_clock(StampSource::File, 0);
        segment
    };
    site.segment(FIRST_DAY).messages(1..=3).close();
    add(site.segment(SECOND_DAY), &[(SECOND_DAY, 10..=12)], StampSource::Software).close();

    // A repair begins the stream again at the time of its first fill, which can lie before the capture's first message.
    repair(FIRST_DAY).record(RecordKind::StreamBegin, 0, (4, 0), &[]).messages(4..=6).close();
    let after_restart = Stream { key: "moldudp64/SESSION001/r1", ..FIRST_DAY };
    (7..=9).fold(repair(after_restart), |segment, sequence| segment.late(sequence, sequence)).close();

    site.expect(NO_RING, &["--from", "oldest"], 0, "1..12");
    assert_eq!(replay(&site, &[]), (Some(0), "1..12".into()));
    assert_eq!(export(&site).0, Some(0));
}

#[test]
fn a_cursor_gets_a_refilled_beginning_that_looks_like_pruned_time() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).close();
    site.segment(FIRST_DAY).messages(4..=9).close();
    refill(&site, 1..=3);
    site.delete(0..1);
    std::fs::remove_file(site.store.join("segments.manifest")).expect("deleted");

    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", "3"], 0, "1..2");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "3..9");
    assert_eq!(replay(&site, &[]), (Some(0), "1..9".into()));
}

/// Makes the cursor one of release 0.7.0.
fn forget_ended_streams(site: &Site) {
    let mut cursor: Value = serde_json::from_slice(&std::fs::read(&site.cursor).expect("a file")).expect("JSON");
    cursor.as_object_mut().expect("an object").remove("ended");
    std::fs::write(&site.cursor, cursor.to_string()).expect("written");
}

#[test]
fn a_cursor_without_ended_streams_is_refused_if_damage_has_taken_its_place() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).end(3).close();
    let other = Stream { key: "moldudp64/OTHER/r0", ..SECOND_DAY };
    add(site.segment(other), &[(other, 1..=2), (SECOND_DAY, 4..=6)], StampSource::Software).close();
    site.segment(THIRD_DAY).messages(7..=9).close();
    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", "11"], 0, "1..3 1..2 4..4");
    forget_ended_streams(&site);

    site.delete(1..2);
    refill_of(&site, other, 1..=2);
    refill_of(&site, SECOND_DAY, 4..=6);
    let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 3, "");
    assert!(errors.contains("with --from 2024-03-16T13:30:00.004Z"), "{errors}");
}

/// Three days of five records, each in its own segment, and two late starts. A cursor reads `read` records. Then the second day is lost and repaired.
fn cursor_before_a_loss(read: &str, names_ended: bool) -> Site {
    let site = Site::new();
    for piece in [(FIRST_DAY, 1..=3), (SECOND_DAY, 4..=6), (THIRD_DAY, 7..=9)] {
        add(site.segment(piece.0), &[piece], StampSource::Software).close();
    }
    site.tail(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", read]);

    if !names_ended {
        forget_ended_streams(&site);
    }
    site.delete(1..2);
    refill_of(&site, SECOND_DAY, 4..=6);
    site
}

#[test]
fn a_cursor_neither_repeats_nor_misses_a_run_that_was_lost_and_repaired() {
    // A cursor of 0.7.0 names no ended streams.
    for names_ended in [true, false] {
        for (read, rest) in [("2", "2..9"), ("8", "5..9"), ("14", "8..9"), ("17", "")] {
            let site = cursor_before_a_loss(read, names_ended);
            let errors = site.expect(NO_RING, &["--cursor", &site.cursor], 0, rest);
            assert!(!errors.contains("missed"), "{read}, {names_ended}: {errors}");
        }
    }
}

/// No writer of sluice leaves such a store: a program has stored lower numbers later, and without the flag.
#[test]
fn messages_come_by_their_numbers_without_a_flag_or_an_earlier_time() {
    for (part, is_one_block) in [("", false), ("", true), ("part-0", false)] {
        let mut site = Site::new();
        let store = site.store.clone();
        site.store.push(part);
        let segment = site.segment(FIRST_DAY).messages(4..=6).gap(7, 7).messages(8..=9);
        let segment = if is_one_block { segment } else { segment.flush() };
        segment.messages(1..=3).flush().messages(7..=7).close();
        site.store = store;

        site.expect(NO_RING, &["--from", "oldest"], 0, "1..9");
        assert_eq!(replay(&site, &[]), (Some(0), "1..9".into()));
        assert_eq!(export(&site).0, Some(0));
        site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", "2"], 0, "1..1");
        site.expect(NO_RING, &["--cursor", &site.cursor], 0, "2..9");
    }
}

#[test]
fn a_message_behind_its_gap_in_the_same_block_and_without_the_flag_gives_3() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).gap(4, 4).messages(5..=6).messages(4..=4).close();

    site.expect(NO_RING, &["--from", "oldest"], 3, "1..3 gap 4..4 5..6");
    assert_eq!(replay(&site, &[]).0, Some(3));
    let (code, errors) = export(&site);
    assert!(code == Some(3) && errors.contains("only 5 of 6 stored messages"), "{errors}");
}

/// Retention has deleted the first segment, and not yet its repair.
fn pruned_but_for_its_repair(is_read_before: bool) -> Site {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).gap(4, 5).messages(6..=9).close();
    refill(&site, 4..=5);
    site.segment(FIRST_DAY).messages(10..=15).close();
    if is_read_before {
        site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", "4"], 0, "1..4");
    }
    site.delete(0..1);
    site
}

#[test]
fn the_fills_of_a_pruned_time_come_and_are_a_loss_only_for_a_reader_before_it() {
    let (site, all) = (pruned_but_for_its_repair(false), "4..5 lost 6..9 10..15");
    site.expect(NO_RING, &["--from", "oldest"], 0, all);
    assert_eq!(replay(&site, &[]), (Some(0), all.into()));
    site.expect(NO_RING, &["--from", "4"], 3, all);

    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", "1"], 0, "4..4");
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "5..5 lost 6..9 10..15");

    let site = pruned_but_for_its_repair(true);
    let (code, ranges, errors) = site.tail(NO_RING, &["--cursor", &site.cursor]);
    assert!(code == 3 && ranges.ends_with("5..5 lost 6..9 10..15"), "{ranges}: {errors}");
}

/// Each record of a reading in steps of `limit` records, as its kind and its sequence.
fn steps(site: &Site, limit: usize) -> Vec<(String, u64)> {
    let _ = std::fs::remove_file(&site.cursor);
    let step = |_| {
        let limits = ["--from", "oldest", "--cursor", &site.cursor, "--limit", &limit.to_string()];
        let output = sluice(&[&["ring", "tail", NO_RING, "--json", "--store", site.path()], &limits[..]].concat());
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let printed = String::from_iter((0..30).map(step).take_while(|lines| !lines.is_empty()));

    let rows = printed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    rows.map(|row| (row["kind"].to_string(), row["sequence"].as_u64().expect("a number"))).collect()
}

#[test]
fn a_reading_in_small_steps_repeats_no_beginning_and_no_end() {
    let site = Site::new();
    for (first, last) in [(1, 2), (3, 4)] {
        let begun = |segment: Segment, next| segment.record(RecordKind::StreamBegin, 0, (next, next), &[]);
        let with_messages = begun(site.segment(FIRST_DAY), first).messages(first..=last).end(last);
        let without = with_messages.record(RecordKind::StreamBegin, 0, (last + 1, last), &[]).end(last);
        without.close();
    }

    let whole = steps(&site, 100);
    assert_eq!(whole.len(), 12, "{whole:?}");
    for limit in [1, 2, 3] {
        assert_eq!(steps(&site, limit), whole, "steps of {limit}");
    }
}

#[test]
fn a_cursor_that_stops_inside_a_run_reports_the_loss_of_its_repaired_beginning() {
    for is_deleted in [true, false] {
        let site = Site::new();
        site.segment(FIRST_DAY).messages(4..=9).close();
        refill(&site, 1..=3);
        add(site.segment(SECOND_DAY), &[(SECOND_DAY, 10..=12)], StampSource::Software).close();
        if is_deleted {
            site.delete(1..2)
        } else {
            site.zero(1)
        }

        site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", "2"], 3, "lost 1..3 4..4");
    }
}

/// Damage had taken only the last packet of the first segment. The repair's source got it 2 s later than this host.
fn with_second_copies(content: u8) -> Site {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=6).close();
    site.segment(FIRST_DAY).messages(7..=9).close();
    site.segment(Stream { content, ..FIRST_DAY }).late(5, 2_000).late(6, 2_000).close();
    site
}

#[test]
fn only_their_bytes_decide_about_second_copies() {
    for (content, code, rows) in [(0, 0, 9), (1, 3, 11)] {
        let site = with_second_copies(content);
        for command in ["query", "verify"] {
            let output = sluice(&["store", command, site.path()]);
            let (printed, said) = (text(&output.stdout), text(&output.stderr));
            assert_eq!(output.status.code(), Some(code), "{command}: {said}");
            assert_eq!(said.contains(&format!("message 5 of {MONDAY} is stored twice")), code == 3, "{said}");
            assert!(command == "verify" || printed.matches(",message,").count() == rows, "{printed}");
        }

        let (tail_code, ranges, _) = site.tail(NO_RING, &["--from", "oldest"]);
        assert_eq!((tail_code, ranges.replace("? ", "").replace(" ?", "").as_str()), (code, "1..9"));
        assert_eq!(replay(&site, &[]), (Some(code), "1..9".into()));
        assert_eq!(export(&site).0, Some(code));
    }
}

/// A repair has stored messages 1 to 6 as another run. Its source's clock is ahead by `ahead_ns`.
fn with_second_run(content: u8, ahead_ns: i64) -> Site {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=9).close();
    let mut repair = site.segment(Stream { key: "moldudp64/SESSION001/r1", start_ns: START_NS + ahead_ns, content });
    repair.store.set_clock(StampSource::File, 0);
    repair.messages(1..=6).close();
    site
}

#[test]
fn a_message_in_two_runs_of_one_time_comes_once_and_gives_3() {
    for ahead_ns in [0, -2_000_000, 2_000_000] {
        let site = with_second_run(0, ahead_ns);
        for command in ["query", "verify"] {
            let output = sluice(&["store", command, site.path()]);
            let (printed, said) = (text(&output.stdout), text(&output.stderr));
            assert_eq!(output.status.code(), Some(3), "{command}: {said}");
            assert_eq!(said.matches(&format!("is stored twice, also in {MONDAY}")).count(), 1, "{said}");
            assert!(command == "verify" || printed.matches(",message,").count() == 9, "{printed}");
        }
        assert_eq!(export(&site).0, Some(3));

        for (run, rows) in [(MONDAY, 9), ("moldudp64/SESSION001/r1", 6)] {
            let output = sluice(&["store", "query", site.path(), "--stream", run]);
            assert_eq!((output.status.code(), text(&output.stdout).matches(",message,").count()), (Some(0), rows));
            site.expect(NO_RING, &["--from", "oldest", "--stream", run], 0, &format!("1..{rows}"));
        }
    }
}

#[test]
fn a_run_with_other_bytes_or_a_later_loop_is_no_copy() {
    // The equal loop begins 1 ms before the end of the stored one.
    for (content, ahead_ns) in [(1, 0), (0, 7_000_000)] {
        let output = sluice(&["store", "query", with_second_run(content, ahead_ns).path()]);
        let rows = text(&output.stdout).matches(",message,").count();
        assert_eq!((output.status.code(), rows), (Some(0), 15), "{}", text(&output.stderr));
    }
}

#[test]
fn a_segment_that_returns_after_another_part_got_its_fills_gives_3() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=3).gap(4, 4).messages(5..=6).close();
    let other_part = Site { store: site.store.join("part-0"), ..Site::new() };
    refill(&other_part, 4..=4);
    assert_eq!(sluice(&["store", "query", site.path()]).status.code(), Some(0));

    refill(&other_part, 1..=6);
    let output = sluice(&["store", "query", site.path()]);
    assert!(output.status.code() == Some(3) && text(&output.stderr).contains("several parts have"), "{output:?}");
}

#[test]
fn retention_that_passes_a_cursor_is_a_loss_although_older_fills_stay() {
    for (continues, limit, rest) in
        [(true, "7", "lost 8..9 10..12"), (false, "7", "? 1..3"), (false, "3", "? 4..5 1..3")]
    {
        let site = Site::new();
        site.segment(FIRST_DAY).messages(1..=3).gap(4, 5).messages(6..=9).close();
        refill(&site, 4..=5);
        let (stream, numbers) = if continues { (FIRST_DAY, 10..=12) } else { (SECOND_DAY, 1..=3) };
        site.segment(stream).messages(numbers).close();

        site.tail(NO_RING, &["--from", "oldest", "--cursor", &site.cursor, "--limit", limit]);
        site.delete(0..1);
        site.expect(NO_RING, &["--cursor", &site.cursor], 3, rest);
    }
}

#[test]
fn a_replay_that_ends_inside_a_filled_gap_has_only_the_gap_that_stays() {
    let site = Site::new();
    site.segment(FIRST_DAY)
        .messages(1..=3)
        .record(RecordKind::Gap, 0, (4, 3), &9_u64.to_le_bytes())
        .messages(10..=12)
        .close();
    refill(&site, 4..=9);

    let time = format!("{}ns..{}ns", FIRST_DAY.time(2), FIRST_DAY.time(6));
    assert_eq!(replay(&site, &["--time", &time]), (Some(0), "2..6".into()));
}

#[test]
fn a_cursor_gets_no_warning_for_the_gaps_that_it_has_had_in_a_repaired_morning() {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(7..=9).close();
    let mut repair = site.segment(FIRST_DAY);
    repair.store.set_clock(StampSource::File, 0);
    repair.gap(1, 6).late(1, 1).late(3, 3).late(4, 4).late(6, 6).close();
    site.expect(NO_RING, &["--from", "oldest", "--cursor", &site.cursor], 3, "1..1 gap 2..2 3..4 gap 5..5 6..9");

    refill(&site, 2..=2);
    site.expect(NO_RING, &["--cursor", &site.cursor], 0, "");
}
