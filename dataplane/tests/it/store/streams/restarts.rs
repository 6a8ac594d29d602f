//! A run outlives the process that stored it. The numbers between two processes are a gap for each reader.

use super::*;
use crate::support::ring::mirrors::Shm;
use crate::support::wait::wait;

#[test]
fn the_parts_of_a_rotated_capture_are_one_run_with_a_gap() {
    let parts = [["part1-a", "part1-b"], ["part2-a", "part2-b"]];
    for writer in WRITERS {
        let folder = Folder::new();
        for part in parts {
            let [Some(a), Some(b)] = part.map(|name| case(&format!("{name}.pcap.xz"))) else { return };
            let output = folder.store(writer, "cme-mdp3", [&a, &b]);
            assert!(output.status.success(), "{output:?}");
        }
        assert_eq!((folder.runs().len(), folder.gaps()), (1, vec![(1200, 1209)]), "{writer}");
        assert!(folder.printed("store info s").contains(", 10 absent, "));
        assert!(folder.printed("store verify s").contains("the streams are missing 10 sequence numbers"));
    }
}

#[test]
#[ignore = "slow"]
fn a_run_continues_after_its_last_message_gap_or_base() {
    let heartbeat = |next: u64| (next as i64 * 1_000_000, frame(1, &mold::header(mold::SESSION, next, 0)));
    for writer in WRITERS {
        let folder = Folder::new();
        // No message; a last gap of one message; again no message; an overlap; a jump.
        folder.store_frames(writer, "moldudp64", [heartbeat(100), heartbeat(100)]);
        folder.store_frames(writer, "moldudp64", [messages(103..120), vec![heartbeat(121)]].concat());
        folder.store_frames(writer, "moldudp64", [heartbeat(121), heartbeat(121)]);
        folder.store_frames(writer, "moldudp64", messages(121..140));
        folder.store_frames(writer, "moldudp64", messages(130..150));
        folder.store_frames(writer, "moldudp64", messages(160..170));
        assert_eq!(folder.gaps(), [(100, 102), (120, 120), (150, 159)], "{writer}");
        assert_eq!(folder.runs(), [(0, 17 + 29 + 10)], "{writer}");
    }
}

#[test]
fn a_run_continues_after_a_crash() {
    for writer in WRITERS {
        let folder = Folder::new();
        folder.store_frames(writer, "moldudp64", messages(100..200));
        // A crash leaves no footer, and the name of an open segment.
        let segment = &folder.segments()[0];
        let bytes = std::fs::read(segment).unwrap();
        std::fs::write(segment.with_extension("tri.partial"), &bytes[..bytes.len() - 4096]).unwrap();
        std::fs::remove_file(segment).unwrap();
        folder.store_frames(writer, "moldudp64", messages((190..210).chain(220..230)));
        assert_eq!((folder.runs(), folder.gaps()), (vec![(0, 120)], vec![(210, 219)]), "{writer}");
        assert!(folder.printed("store verify s").contains(": whole"));
    }
}

#[test]
fn a_run_without_a_session_continues_for_ten_minutes() {
    let part = |first: u32, seconds: i64| (first..first + 10).map(move |at| cme(at, seconds * SECOND + i64::from(at)));
    for writer in WRITERS {
        let folder = Folder::new();
        folder.store_frames(writer, "cme-mdp3", part(100, 0));
        folder.store_frames(writer, "cme-mdp3", part(200, 590));
        folder.capture("late.pcap", part(300, 1200));
        folder.store(writer, "cme-mdp3", ["late.pcap"; 2]);
        assert_eq!((folder.runs(), folder.gaps()), (vec![(0, 20), (1, 10)], vec![(110, 199)]), "{writer}");
    }
}

#[test]
fn a_silent_session_that_lost_its_place_continues_its_run() {
    let folder = Folder::new();
    let part = |name: &'static [u8; 10], first: u64, seconds: i64| {
        let packet = move |at| frame(1, &[&mold::header(name, at, 1)[..], &[0, 1, at as u8]].concat());
        (first..first + 5).map(move |at| (seconds * SECOND + at as i64, packet(at)))
    };
    let parts =
        [part(b"FIRST     ", 1, 0), part(b"SECOND    ", 1, 10), part(b"THIRD     ", 1, 20), part(b"FIRST     ", 9, 30)];
    folder.capture("a.pcap", parts.into_iter().flatten());
    folder.configure("moldudp64", ["a.pcap"; 2], "segment = \"16MiB\"");
    let config = std::fs::read_to_string(folder.path("run.toml")).unwrap();
    std::fs::write(folder.path("run.toml"), config.replace("[[feed]]\n", "[[feed]]\nstreams_max = 2\nruns_max = 2\n"))
        .unwrap();
    folder.printed("run run.toml");
    assert_eq!((folder.runs(), folder.gaps()), (vec![(0, 10), (0, 5), (0, 5)], vec![(6, 8)]));
    let first = rows(&folder.printed("store query s --stream FIRST --format jsonl --partial"));
    assert_eq!(first.iter().filter(|row| row["kind"] == "stream_begin").count(), 2);
}

#[test]
#[ignore = "slow"]
fn readers_of_ring_and_store_get_the_gap_of_a_restart() {
    let (folder, ring) = (Folder::new(), Shm::new("store-restart"));
    folder.store_frames("arbitrate", "moldudp64", messages(1..101));
    folder.store_frames("arbitrate", "moldudp64", messages(301..401));
    let path = ring.display();
    // The ring has only the last messages.
    let mut player = folder.spawn(&format!("ring play s {path} --capacity 64 --sequence 341.. --rate 30"));

    folder.wait_for_ring(&ring);
    let lines = rows(&folder.printed(&format!("ring tail {path} --store s --from oldest --json --partial")));
    player.wait();
    let sequences = lines.iter().filter(|row| row["kind"] == "message").map(|row| row["sequence"].as_u64().unwrap());
    assert_eq!(sequences.collect::<Vec<_>>(), (1..101).chain(301..401).collect::<Vec<_>>());
    let kinds: Vec<&str> = lines[100..105].iter().map(|row| row["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["message", "stream_end", "stream_begin", "gap", "message"]);
    assert_eq!(gaps_in(&lines), [(101, 300)]);

    let mut player = folder.spawn(&format!("ring play s {path} --flat-out"));
    wait("a recording", || folder.output(&format!("ring record {path} --out recorded")).status.success());
    player.wait();
    let kinds = |store: &str| {
        let all = rows(&folder.printed(&format!("store query {store} --format jsonl --partial")));
        all.iter().map(|row| [&row["stream"], &row["kind"], &row["sequence"]].map(Value::clone)).collect::<Vec<_>>()
    };
    assert_eq!(kinds("recorded"), kinds("s"));
}
