//! A query with a limit reads only the beginning of a capture.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use super::run;
use crate::support::frames::Udp;
use crate::support::mold;

/// Several times the packets that a query tries first.
const PACKETS: u64 = 60_000;

/// Each packet has one Order Delete of ITCH 5.0, whose order id is its sequence. The last record of the file is cut.
fn write_capture(path: &Path, is_lost: impl Fn(u64) -> bool) {
    let mut file = [0xa1b2_3c4d_u32, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
    for sequence in (1..=PACKETS).filter(|sequence| !is_lost(*sequence)) {
        let mut payload = mold::header(mold::SESSION, sequence, 1);
        payload.extend([&[0, 19, b'D', 0, 1][..], &[0; 8], &sequence.to_be_bytes()].concat());
        let frame = Udp::to(Ipv4Addr::new(239, 1, 1, 1), 30_001, &payload).frame();
        let (seconds, ns) = (1_710_500_000 + sequence as u32 / 1_000, sequence as u32 % 1_000 * 1_000_000);
        file.extend([seconds, ns, frame.len() as u32, frame.len() as u32].map(u32::to_le_bytes).concat());
        file.extend(frame);
    }
    fs::write(path, &file[..file.len() - 1]).expect("written");
}

#[test]
fn a_limit_is_partial_only_for_a_loss_before_its_last_row() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write_capture(&folder.join("day.pcap"), |sequence| [100, 16_380].contains(&sequence));

    for flags in ["--table order_delete", "--json"] {
        let words = format!("store query day.pcap --protocol moldudp64 {flags}");
        let (whole, told) = run(folder, 3, &words);
        assert!(told.contains("day.pcap"), "{told}");

        // The last one needs more than the first try.
        for (limit, exit) in [(10, 0), (500, 3), (20_000, 3)] {
            let (first, told) = run(folder, exit, &format!("{words} --limit {limit}"));
            assert_eq!(first.lines().count(), limit + usize::from(flags != "--json"), "{flags}: {told}");
            assert!(whole.starts_with(&first), "{flags} --limit {limit}");
            assert_eq!(told.contains("2 messages"), limit == 20_000, "{told}");
        }
    }
}
