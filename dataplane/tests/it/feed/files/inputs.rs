//! Ordinary inputs: heartbeats before the open, folders, empty files, a wrong protocol, and two clocks.

use super::*;
use crate::support::Process;
use crate::support::command::command_in;

/// Cboe's "Sequenced Unit Header": length, count, unit, sequence. The message is a Delete Order.
fn pitch_day(group: u8, late_us: i64) -> impl Iterator<Item = Timed> {
    (1..=200_u32).map(move |number| {
        let message = [&[14, 0x29, 1, 0, 0, 0][..], &u64::from(number * 977).to_le_bytes()].concat();
        let packet = [&[22, 0, 1, 1][..], &number.to_le_bytes(), &message].concat();
        (i64::from(number) * 1_000_000 + late_us, frame(group, &packet))
    })
}

#[test]
fn a_day_can_begin_with_hours_of_heartbeats() {
    let folder = Folder::new();
    let beats = (1..=21_000).map(|second| (-second * 1_000_000, frame(1, &[8, 0, 0, 1, 0, 0, 0, 0])));
    folder.capture("day", beats.chain(pitch_day(1, 0)));
    assert!(folder.ends(1, "day").err.contains("read as cboe-pitch (the packets also match mitch"));
    assert!(folder.ends(0, "feed arbitrate day --out s").out.contains("200 messages stored"));
    assert!(folder.ends(0, "init day --interface lo --store live").out.contains("239.0.0.1:30000"));
}

#[test]
fn a_folder_with_an_empty_file_is_a_complete_day() {
    let folder = Folder::new();
    std::fs::create_dir(folder.path("day")).unwrap();
    let end = mold::header(mold::packet(1, 1, mold::body).first_chunk().unwrap(), 41, 0xffff);
    folder.capture("day/a.pcap", mold_packets(1, 1, 1..=20));
    folder.capture("day/rest", [mold_packets(1, 1, 21..=40), vec![(50_000, frame(1, &end))]].concat());
    std::fs::write(folder.path("day/a.pcap1"), "").unwrap();
    std::fs::write(folder.path("day/a.pcap.md5"), "a checksum").unwrap();
    let judged = folder.ends(0, "day");
    assert!(judged.err.contains("day/a.pcap1") && judged.err.contains("day/a.pcap.md5"), "{judged:?}");
    assert!(folder.ends(0, "feed arbitrate day day --out s").out.contains("40 messages stored"));
    std::fs::write(folder.path("day/a.pcap1"), "a failed download").unwrap();
    folder.ends(1, "day");
}

#[test]
fn a_wrong_protocol_finds_no_feed_and_names_the_right_one() {
    let folder = Folder::new();
    folder.ends(0, "feed generate --protocol tops --messages 300 --out iex-tp");
    folder.capture("cboe-pitch", pitch_day(1, 0));
    for (file, named) in [("iex-tp", "XNAS.ITCH"), ("cboe-pitch", "cme-mdp3")] {
        for verb in ["gaps", "decode", "arbitrate --out s"] {
            let ran = folder.ends(6, &format!("feed {verb} {file} --protocol {named}"));
            assert!(ran.err.contains(&format!("match {file}")), "{ran:?}");
        }
        let mut command = command_in(folder.0.path(), &["-", "--protocol", named]);
        let piped = Process::run(command.stdin(std::fs::File::open(folder.path(file)).unwrap()));
        assert_eq!(piped.status.code(), Some(6), "{piped:?}");
    }
}

#[test]
fn a_run_over_files_with_two_clocks_names_the_command_for_them() {
    let folder = Folder::new();
    folder.capture("a", pitch_day(1, 0));
    folder.capture("b", pitch_day(2, 120_000_000));
    let ran = folder.run("cboe-pitch", &["a", "b"]);
    assert_eq!(ran.code, 3, "{ran:?}");
    assert!(ran.err.contains("side B are 120.000 s later") && ran.err.contains("feed arbitrate"), "{ran:?}");
    assert!(folder.ends(0, "feed arbitrate a b --out new").out.contains("200 messages stored"));
}
