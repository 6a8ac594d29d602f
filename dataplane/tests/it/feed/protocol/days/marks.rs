//! Heartbeats and end marks reach the store on each way from a file, and come back in an export.

use std::collections::HashMap;
use std::path::Path;

use sluice::internal::sys::process::cpu;
use sluice::internal::wire::framing::marks::{Marks, Point};

use super::{Day, SECOND};
use crate::support::command::sluice_line;
use crate::support::{control, mold};

const KEY: &str = "moldudp64/SESSION001/r0";

pub fn of(store: &Path) -> HashMap<String, Marks> {
    sluice::internal::store::coverage::marks(store).expect("a store")
}

#[track_caller]
fn done(folder: &Path, line: &str) {
    let output = sluice_line(folder, line);
    assert!(output.status.success(), "{line}: {output:?}");
}

/// One packet each second.
fn day_of(protocol: &'static str, packets: impl IntoIterator<Item = Vec<u8>>) -> Day {
    let mut day = Day::new(protocol);
    for packet in packets {
        day.send(packet);
        day.wait(SECOND);
    }
    day
}

fn point(day: &Day, packet: usize, next: u64) -> Option<Point> {
    Some(Point { next, at_ns: day.packets[packet].0 })
}

/// Four pairs: heartbeats, packets with messages, heartbeats, end packets.
fn mold_day() -> (Day, HashMap<String, Marks>) {
    let twice = |next, count| [0; 2].map(|_| mold::header(mold::SESSION, next, count));
    let messages = [1, 3].map(|first| mold::packet(first, 2, mold::body));
    let day = day_of("moldudp64", [twice(1, 0), messages, twice(5, 0), twice(5, 0xffff)].concat());
    let marks = Marks {
        first_heartbeat: point(&day, 0, 1),
        last_heartbeat: point(&day, 7, 5),
        end: point(&day, 6, 5),
        ..Marks::default()
    };
    (day, HashMap::from([(KEY.into(), marks)]))
}

#[test]
#[ignore = "slow"]
fn each_piece_of_a_day_adds_its_marks_to_the_stored_run() {
    let (day, marks) = mold_day();
    let control = control("listen = '127.0.0.1:0'");
    let config = format!(
        "[[core]]\nname = 'c'\ncpu = {}\n{control}\
         [[feed]]\nname = 'f'\nprotocol = 'moldudp64'\ncore = 'c'\nstore = 's'\n\
         [[feed.side]]\nname = 'A'\nsource = 'file'\nfile = 'a.pcap'\ncore = 'c'\n\
         [[store]]\nname = 's'\npath = 'store'\ncore = 'c'\nsegment = '4MiB'\nblock = '128KiB'\nblocks_in_flight = 8\n",
        cpu::allowed()[0]
    );
    for command in ["feed arbitrate --protocol moldudp64 a.pcap --out store", "run run.toml"] {
        // In the second list the arbiter begins a new run, which the store renames.
        for pieces in [&[0..2, 2..4, 4..6, 6..8][..], &[2..4, 0..8]] {
            let folder = tempfile::tempdir().expect("room");
            std::fs::write(folder.path().join("run.toml"), &config).expect("room");
            for piece in pieces {
                Day { packets: day.packets[piece.clone()].to_vec(), ..day }.write(&folder.path().join("a.pcap"), 0);
                done(folder.path(), command);
                assert!(of(&folder.path().join("store")).keys().eq([KEY]), "{command}, {piece:?}");
            }
            assert_eq!(of(&folder.path().join("store")), marks, "{command}, {pieces:?}");
        }
    }
}

#[test]
fn a_merge_of_stores_keeps_the_marks_and_a_session_without_messages() {
    let (mut day, mut marks) = mold_day();
    day.send(mold::header(b"SESSION002", 1, 0));
    let heartbeat = point(&day, 8, 1);
    marks.insert(
        "moldudp64/SESSION002/r0".into(),
        Marks { first_heartbeat: heartbeat, last_heartbeat: heartbeat, ..Marks::default() },
    );
    let folder = tempfile::tempdir().expect("room");
    day.write(&folder.path().join("a.pcap"), 0);
    done(folder.path(), "feed arbitrate a.pcap --out first");
    done(folder.path(), "feed arbitrate first first --out second");
    assert_eq!(of(&folder.path().join("second")), marks);
}

#[test]
fn an_export_has_the_end_packet() {
    mold_day().0.play_export().ends_only(KEY, 5);
    // MACH 1.2e, 3.1.3 and MEMX-UDP 1.1, 2.2.2: the end has the last number.
    let mach = |rest: &[u8]| [&1_u64.to_le_bytes(), rest].concat();
    let memx = |kind, rest: &[u8]| [&[kind, 18][..], &7_u64.to_be_bytes(), &1_u64.to_be_bytes(), rest].concat();
    let days = [
        day_of("miax-mach", [mach(&[13, 0, 3, 7, b'A']), mach(&[12, 0, 2, 7])]),
        day_of("memoir", [memx(2, &[0, 1, 0, 3, 0, 0, 9]), memx(1, &[])]),
    ];
    for day in days {
        assert!(day.play_export().ends.values().eq(&[2]), "{}", day.protocol);
    }
}

#[test]
fn the_end_packet_of_an_own_description_has_the_whole_header() {
    let end = b"\x03\x00\x00\x00\x02\x00REST";
    let day = day_of("own", [b"\x00\x00\x00\x00\x01\x01REST\x01S".to_vec(), end.to_vec()]);
    let folder = tempfile::tempdir().expect("room");
    let form = "[[protocol]]\nname = 'own'\norder = 'big'\nheader = 10\nsequence = 'u32@1'\ncount = 'u8@5'\n\
                messages = 'u8@0 +1'\nend = 'u8@0 = 3'";
    std::fs::write(folder.path().join("own.toml"), form).expect("room");
    day.write(&folder.path().join("a.pcap"), 0);

    done(folder.path(), "feed arbitrate --protocol own.toml a.pcap --out store");
    done(folder.path(), "store export store --out out.pcap");
    assert!(std::fs::read(folder.path().join("out.pcap")).expect("exported").ends_with(end));
}

#[test]
fn an_own_description_names_its_end_message() {
    let packet =
        |channel: u8, number: u8, count: u8, block: &[u8]| [&[channel, 0, 0, 0, number, count], block].concat();
    // The message of channel 2 only ends with the same bytes. In channel 3, another message follows.
    let ends = [packet(1, 2, 2, b"\x01A\x02EZ"), packet(2, 2, 1, b"\x04A\x02EZ"), packet(3, 2, 2, b"\x02EZ\x01A")];
    let day = day_of("own", [1, 2, 3].map(|channel| packet(channel, 1, 1, b"\x01S")).into_iter().chain(ends));
    for more in ["", "end_message_bytes = 2"] {
        let folder = tempfile::tempdir().expect("room");
        let form = "[[protocol]]\nname = 'own'\norder = 'big'\nheader = 6\nchannel = 'u8@0'\nsequence = 'u32@1'\n\
                    count = 'u8@5'\nmessages = 'u8@0 +1'\nend_message = 'u8@0 = 0x45 and u8@1 = 0x5a'";
        std::fs::write(folder.path().join("own.toml"), format!("{form}\n{more}")).expect("room");
        day.write(&folder.path().join("a.pcap"), 0);
        done(folder.path(), "feed arbitrate --protocol own.toml a.pcap a.pcap --out store");
        let marks = of(&folder.path().join("store"));
        assert_eq!([1, 2, 3].map(|channel| marks[&format!("own/{channel}/r0")].end), [point(&day, 3, 4), None, None]);
    }
}
