//! While a slow side is the only one that delivers, a time still has each message that was sent in it.

use std::collections::BTreeSet;
use std::ops::Range;

use sluice::internal::config::capture::protocols;

use super::two_feeds::packets_of;
use super::{Folder, START_NS};

/// Packet N is sent in millisecond N.
const SENT: Range<u64> = 0..3000;
const OUTAGE: Range<u64> = 1000..2200;
/// The merge takes the second one for a difference of the clocks.
const LAGS_MS: [u64; 2] = [60, 700];

impl Folder {
    /// Writes the file of side 1 or 2.
    fn side(&self, name: &str, protocol: &'static str, group: u8, lag_ms: u64, lost: Range<u64>) {
        let packets = SENT.zip(packets_of(protocol, group, SENT)).filter(|(step, _)| !lost.contains(step));
        self.capture(name, packets.map(|(_, (at_us, frame))| (at_us + 1000 * lag_ms as i64, frame)));
    }

    /// The packets in the answer for the time in which these were sent.
    #[track_caller]
    fn answered(&self, code: i32, store: &str, protocol: &str, sent: &Range<u64>) -> BTreeSet<u64> {
        let first = protocols::find(protocol).expect("built in").first_number();
        let rows = self.ends(code, &format!("store query {store} {}", time_flag(sent))).out;
        let messages = rows.lines().filter(|row| row.contains(",message,"));
        messages.map(|row| row.split(',').nth(5).unwrap().parse::<u64>().unwrap() - first).collect()
    }

    /// The answer has each packet of that time. Further ones are near it, or the faster side has overtaken them on its return.
    #[track_caller]
    fn has_time(&self, store: &str, protocol: &str, sent: Range<u64>, lag_ms: u64) {
        let answered = self.answered(0, store, protocol, &sent);
        let case = format!("{protocol}, {lag_ms} ms, {sent:?}: {:?} to {:?}", answered.first(), answered.last());
        assert!(answered.is_superset(&sent.clone().collect()), "{case}");

        let near = sent.start.saturating_sub(lag_ms)..sent.end + lag_ms;
        let is_overtaken = |step: &u64| OUTAGE.contains(step) && near.end + lag_ms / 4 >= OUTAGE.end;
        assert!(answered.iter().all(|step| near.contains(step) || is_overtaken(step)), "{case}");
    }
}

fn time_flag(sent: &Range<u64>) -> String {
    let ns = |step: u64| START_NS + 1_000_000 * step as i64;
    format!("--time {}ns..{}ns", ns(sent.start), ns(sent.end) - 1)
}

#[test]
fn each_protocol_finds_what_a_slow_side_has_brought_alone() {
    for protocol in protocols::ABOUT.iter().map(|about| about.name) {
        let folder = Folder::new();
        folder.side("a", protocol, 1, 0, OUTAGE);
        for lag_ms in LAGS_MS {
            folder.side("b", protocol, 2, lag_ms, 0..0);
            folder.ends(0, &format!("feed arbitrate a b --protocol {protocol} --out s{lag_ms}"));
            folder.has_time(&format!("s{lag_ms}"), protocol, 1010..1300, lag_ms);
        }
    }
}

#[test]
fn each_time_is_whole_whichever_side_is_slow() {
    for (lag_ms, files) in
        LAGS_MS.into_iter().flat_map(|lag_ms| [(lag_ms, ["fast", "slow"]), (lag_ms, ["slow", "fast"])])
    {
        let folder = Folder::new();
        folder.side("fast", "moldudp64", 1, 0, OUTAGE);
        folder.side("slow", "moldudp64", 2, lag_ms, 0..0);
        folder.ends(0, &format!("feed arbitrate {} --out merged", files.join(" ")));
        assert_eq!(folder.run("moldudp64", &files).code, 0);

        for store in ["merged", "s"] {
            (750..2200).step_by(145).for_each(|from| folder.has_time(store, "moldudp64", from..from + 40, lag_ms));
        }
        // The capture takes the first copy by the files' own clocks, so outside the outage each time is exact.
        for sent in [900..990, 2950..2990] {
            assert_eq!(folder.answered(0, "s", "moldudp64", &sent), sent.clone().collect(), "{lag_ms} ms");
        }
    }
}

#[test]
fn the_return_of_the_fast_side_shows_a_lag_that_no_earlier_packet_has_shown() {
    for (lost, slow_from) in [(0..OUTAGE.end, 0), (OUTAGE, OUTAGE.start)] {
        let folder = Folder::new();
        folder.side("a", "moldudp64", 1, 0, lost);
        let delay_us = |step| if step < slow_from { 0 } else { 60_000 };
        let packets = SENT.zip(packets_of("moldudp64", 2, SENT));
        folder.capture("b", packets.map(|(step, (at_us, frame))| (at_us + delay_us(step), frame)));

        folder.ends(0, "feed arbitrate a b --out merged");
        assert_eq!(folder.run("moldudp64", &["a", "b"]).code, 0);
        ["merged", "s"].into_iter().for_each(|store| folder.has_time(store, "moldudp64", 1500..1540, 60));
    }
}

#[test]
fn a_single_file_and_a_second_import_have_the_late_messages_too() {
    let folder = Folder::new();
    folder.side("a", "moldudp64", 1, 0, OUTAGE);
    folder.side("b", "moldudp64", 2, 60, 0..0);
    folder.ends(0, "feed arbitrate a b --out one.tri");
    folder.has_time("one.tri", "moldudp64", 1500..1540, 60);

    folder.ends(0, "feed arbitrate a --out s");
    folder.ends(0, "feed arbitrate b --out s");
    assert!(folder.answered(0, "s", "moldudp64", &(1500..1540)).is_superset(&(1500..1540).collect()));
}

#[test]
fn a_loss_of_the_slow_side_fails_the_time_in_which_it_was_sent() {
    for lag_ms in LAGS_MS {
        let folder = Folder::new();
        folder.side("a", "moldudp64", 1, 0, OUTAGE);
        folder.side("b", "moldudp64", 2, lag_ms, 1300..1305);
        folder.ends(0, "feed arbitrate a b --out s");

        let sent = 1290..1310;
        assert!(folder.answered(3, "s", "moldudp64", &sent).contains(&1309), "{lag_ms} ms");
        folder.ends(1, &format!("./s {}", time_flag(&sent)));
        folder.has_time("s", "moldudp64", 1010..1100, lag_ms);
    }
}

#[test]
fn the_last_packet_of_a_slow_side_does_not_prove_its_own_time() {
    let folder = Folder::new();
    folder.side("a", "moldudp64", 1, 0, 1000..3000);
    folder.side("b", "moldudp64", 2, 60, 2000..3000);
    folder.ends(0, "feed arbitrate a b --out s");

    // The verdict of an import tolerates a short end, and names the time that it has proved.
    let verdict = folder.ends(0, &format!("./s --json {}", time_flag(&(1500..2050)))).json();
    let proved_ms = (verdict["proved_ns"][1].as_i64().expect("a time") - START_NS) / 1_000_000;
    assert!((1950..2000).contains(&proved_ms), "{verdict}");
}

#[test]
fn a_copy_of_the_store_still_knows_that_the_messages_came_late() {
    let folder = Folder::new();
    folder.side("a", "moldudp64", 1, 0, OUTAGE);
    folder.side("b", "moldudp64", 2, 90, 0..0);
    folder.ends(0, "feed arbitrate a b --out peer");
    let sent = 1010..1050;

    folder.ends(0, "feed arbitrate peer --out merged");
    folder.has_time("merged", "moldudp64", sent.clone(), 90);

    folder.ends(0, &format!("store restore peer {} --out restored", time_flag(&sent)));
    folder.has_time("restored", "moldudp64", sent.clone(), 90);

    folder.ends(0, "feed arbitrate a --out repaired");
    folder.output("store repair repaired peer");
    assert!(folder.answered(0, "repaired", "moldudp64", &sent).is_superset(&sent.collect()));
    assert_eq!(folder.answered(0, "repaired", "moldudp64", &(900..990)), (900..990).collect());
}
