//! One command repairs a stopped store with parts, from a capture or from another store.

use super::*;

/// Two MoldUDP64 channels. Each day has its own sessions, with the messages 1 to 99 and an end mark.
fn day(day: u8, has: impl Fn(u8, u64) -> bool) -> Vec<(i64, Vec<u8>)> {
    let packet = |(channel, number): (u8, u64)| {
        let mut payload = match number {
            100 => mold::header(mold::SESSION, number, 0xffff),
            _ => mold::packet(number, 1, |number| mold::body(number << channel)),
        };
        payload[8..10].copy_from_slice(&[b'0' + day, b'0' + channel]);
        (i64::from(day) * 86_400 * SECOND + number as i64 * 1_000_000, frame(channel, &payload))
    };
    let all = (1..=100).flat_map(|number| [(1, number), (2, number)]);
    all.filter(|&(channel, number)| has(channel, number)).map(packet).collect()
}

/// A store with a part for each channel.
fn store_in_parts(folder: &Folder, store: &str, has: impl Fn(u64) -> bool) {
    for part in 0..2 {
        folder.capture("part", day(0, |channel, number| channel == part + 1 && has(number)));
        folder.printed(&format!("feed arbitrate part --out {store}/part-{part}"));
    }
    std::fs::write(folder.path(store).join("parts"), "2\n").unwrap();
}

#[test]
fn each_channel_goes_to_its_part() {
    for source in ["vendor", "other"] {
        let folder = Folder::new();
        store_in_parts(&folder, "s", |number| (20..40).contains(&number) || (50..90).contains(&number));
        store_in_parts(&folder, "other", |number| number != 30);
        folder.capture("vendor", day(0, |_, _| true));
        let refused = folder.output(&format!("feed arbitrate {source} --out s/part-1"));
        assert!(refused.status.code() == Some(2) && text(&refused.stderr).contains("only one part"), "{refused:?}");
        for stored in [2 * 39, 0] {
            assert_eq!(json(&folder.output(&format!("feed arbitrate {source} --out s --json")))["stored"], stored);
            folder.printed("store coverage s --check");
        }
        folder.capture("next", day(1, |_, _| true));
        folder.printed("feed arbitrate next --out s");
        for part in 0..2 {
            let rows = folder.printed(&format!("store query s/part-{part}"));
            let messages = |day| {
                rows.lines()
                    .filter(|row| row.contains(&format!("N0{day}{}/", part + 1)) && row.contains(",message,"))
                    .count()
            };
            assert_eq!((messages(0), messages(1), rows.matches(",message,").count()), (99, 99, 2 * 99));
        }
        folder.printed("store coverage s --check");
        folder.printed("store verify s");
        assert_eq!(json(&folder.output("store export s --out e.pcap --json"))["rebuilt_headers"], 0);
    }
}
