//! Each reader names the losses in its range, and no others.

use super::*;
use crate::store::serve::Server;

/// `--time` for these milliseconds after the start.
fn between(from: u32, to: u32) -> String {
    format!("2026-09-21T14:13:20.{from:03}Z..2026-09-21T14:13:20.{to:03}Z")
}

#[test]
fn a_range_that_begins_inside_a_gap_names_it_until_it_is_filled() {
    const LOSS: &str = "messages 21 to 59 of moldudp64/";
    let folder = Folder::new();
    folder.capture("day", mold_packets(1, 1, (1..=20).chain(60..=80)));
    folder.ends(0, "feed arbitrate day --out s");
    let time = between(30, 70);
    for (code, line) in [
        (3, format!("store query s --time {time}")),
        (3, format!("store query day --time {time}")),
        (3, format!("store export s --time {time} --out part.pcap")),
        (0, format!("store query s --time {time} --partial")),
        (3, format!("store query s --time {}", between(30, 40))),
        (6, format!("store query s --time {} --partial", between(30, 40))),
        (3, "store query s --sequence 50..70".into()),
        (3, "store query s --arrival 5..".into()),
        (3, "store tables s --out lake --feed f --box a".into()),
        (3, "ring tail none --store s --from 2026-09-21T14:13:20.030Z".into()),
    ] {
        let ran = folder.ends(code, &line);
        assert!(ran.err.contains(LOSS), "{line}: {ran:?}");
    }
    let server = Server::start(&folder.path("s"), &[]);
    for (status, query) in [(500, format!("?time={time}")), (200, format!("?time={time}&partial=1"))] {
        let (_, got, answer) = server.curl(&query, &["--include"]);
        assert!(got == status && text(&answer).contains(LOSS), "{query}: {}", text(&answer));
    }
    assert_eq!(folder.ends(0, &format!("store query s --time {}", between(62, 70))).err, "");
    assert_eq!(folder.ends(0, "store query s --sequence 60..70").err, "");
    folder.capture("rest", mold_packets(1, 1, 1..=80));
    folder.ends(0, "feed arbitrate rest --out s");
    assert_eq!(folder.ends(0, "store query s").err, "");
}

#[test]
fn the_losses_of_one_cause_are_one_line_with_a_next_step_that_works() {
    const TOTAL: &str = "lost on every side: 4 messages in 3 ranges, from 2026-09-21T14:13:20.009";
    let folder = Folder::new();
    folder.capture("day", mold_packets(1, 1, (1..=80).filter(|number| ![10, 20, 21, 30].contains(number))));
    folder.ends(0, "feed arbitrate day --out store");
    for input in ["store", "day"] {
        for command in ["query", "export --force --out part.pcap", "tables --out lake --feed f --box a"] {
            let err = folder.ends(3, &format!("store {command} {input}")).err;
            let lines: Vec<&str> = err.lines().filter(|line| line.contains("warning: lost")).collect();
            assert!(lines.len() == 1 && lines[0].contains(TOTAL), "{command} {input}: {err}");
            assert!(lines[0].ends_with(&format!("; next: sluice ./{input}")), "{err}");
        }
        folder.ends(1, &format!("./{input}"));
    }
    let single = folder.ends(3, "store query store --sequence 5..15").err;
    assert!(single.contains(": message 10 of moldudp64/") && single.contains("/r0, from 2026-"), "{single}");
    let server = Server::start(&folder.path("store"), &[]);
    for path in ["?limit=1", "/../streams"] {
        let answer = text(&server.curl(path, &["--include"]).2);
        assert!(answer.contains(TOTAL) && answer.matches("; next: GET /coverage").count() == 1, "{answer}");
    }
}

#[test]
fn a_gap_before_the_end_mark_lasts_until_that_mark() {
    let folder = Folder::new();
    let end = mold::header(mold::packet(1, 1, mold::body).first_chunk().unwrap(), 41, 0xffff);
    folder.capture("day", [mold_packets(1, 1, 1..=20), vec![(50_000, frame(1, &end))]].concat());
    let ran = folder.ends(3, &format!("store query day --time {}", between(30, 40)));
    assert!(ran.err.contains("messages 21 to 40"), "{ran:?}");
    let tables = folder.ends(3, "store tables day --out lake --feed f --box a --json").json();
    assert_eq!(tables["rows"]["ranges"], 2, "an empty range ends the gap");
}

#[test]
fn a_skipped_file_is_named_without_a_gap_record() {
    let folder = Folder::new();
    for hour in [0, 2] {
        let numbers = 60 * hour + 1..=60 * hour + 60;
        folder.capture("hour", numbers.map(|number| cme_packet(1, number, i64::from(number) * 60_000_000)));
        folder.ends(0, "feed arbitrate hour --out s");
    }
    for line in
        ["store query s", "store query s --stream r0 --sequence 50..70", "ring tail none --store s --from oldest"]
    {
        let ran = folder.ends(3, line);
        assert!(ran.err.contains("messages 61 to 120"), "{line}: {}", ran.err);
    }
}

#[test]
fn a_kept_packet_with_a_wrong_checksum_is_not_proved() {
    let folder = Folder::new();
    let mut packets = mold_packets(1, 1, 1..=40);
    packets[29].1[40..42].copy_from_slice(&[0x12, 0x34]);
    folder.capture("day", packets);
    folder.ends(0, "feed arbitrate day --out imported");
    assert_eq!(folder.run("moldudp64", &["day"]).code, 0);
    for store in ["imported", "s", "day"] {
        let ran = folder.ends(0, &format!("store query {store} --time {}", between(25, 35)));
        assert!(ran.err.contains("not proved"), "{store}: {}", ran.err);
    }
}
