//! The figures that `cargo xtask bench figures` shows, with their targets.

use Target::{AtLeast, AtMost};

/// What a figure must reach.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Target {
    AtMost(f64),
    AtLeast(f64),
    /// For comparison only.
    None,
}

/// One figure: its name (a criterion id, or what a program in `bench/` prints), its description, its unit and its target.
pub struct Row {
    pub name: String,
    pub what: String,
    pub unit: &'static str,
    pub target: Target,
}

/// Readers of a ring of records and of a feed.
const READERS: [&str; 10] = [
    "records/rust",
    "records/ringfire-rust",
    "records/c",
    "records/ringfire-c",
    "records/python-batches",
    "records/ringfire-python-batches",
    "feed/rust",
    "feed/c",
    "feed/python-batches",
    "feed/python-messages",
];

/// The figures of packets and stores.
const FIXED_ROWS: &[(&str, &str, &str, Target)] = &[
    ("wire/udp_fast_cached_per_frame", "Ethernet/IP/UDP, fast path, batch in cache", "ns/frame", AtMost(2.0)),
    ("wire/udp_general_cached_per_frame", "  the general path", "ns/frame", Target::None),
    ("wire/udp_fast_per_frame", "Ethernet/IP/UDP, fast path, whole day", "ns/frame", AtMost(2.0)),
    ("wire/udp_general_per_frame", "  the general path", "ns/frame", Target::None),
    ("replay/parse_gap", "parse + gap", "ns/packet", AtMost(10.0)),
    ("replay/decoded_packet", "parse + gap + full decode", "ns/packet", AtMost(18.0)),
    ("replay/decoded_message", "  the same by message", "ns/message", AtMost(12.0)),
    ("replay/one_core", "replay on one core", "Mpackets/s", Target::None),
    ("replay/two_cores", "replay on two cores", "Mpackets/s", Target::None),
    ("arbiter/clean", "arbiter, two clean sides", "ns/packet", AtMost(25.0)),
    ("arbiter/lag_20_packets", "arbiter, side B 20 packets behind", "ns/packet", AtMost(25.0)),
    ("arbiter/loss_2_percent", "arbiter, 2 % lost on each side", "ns/packet", AtMost(25.0)),
    ("pipeline/rx_arbiter_store/two_sides", "rx + arbiter + store, two sides, CPU", "ns/packet", AtMost(80.0)),
    ("pipeline/rx_arbiter_store/two_sides_core", "  the core's thread alone", "ns/packet", Target::None),
    ("pipeline/rx_arbiter_store/one_side", "rx + arbiter + store, one side, CPU", "ns/packet", AtMost(80.0)),
    ("pipeline/rx_arbiter_store/one_side_core", "  the core's thread alone", "ns/packet", Target::None),
    ("pipeline/rx_arbiter_store/500_streams", "  two sides, 500 streams in turns", "ns/packet", AtMost(80.0)),
    ("pipeline/rx_arbiter_store/500_streams_core", "  the core's thread alone", "ns/packet", Target::None),
    ("pipeline/rx_arbiter/two_sides", "  the same without the store", "ns/packet", Target::None),
    ("two-cores/gain", "one feed of 48 groups: two cores, times one", "x", AtLeast(1.8)),
    ("two-cores/gain_of_two_feeds", "  two separate feeds of 24 groups", "x", Target::None),
    ("two-cores/one_core", "  one core, elapsed", "ns/packet", Target::None),
    ("two-cores/two_cores", "  two cores", "ns/packet", Target::None),
    ("store_worker/message/149/core_cpu", "store worker to tmpfs, 149 B, its core's CPU time", "GB/s", AtLeast(2.5)),
    ("store_worker/message/149/own_core", "  wall time, the kernel's workers elsewhere", "GB/s", AtLeast(2.5)),
    ("store_worker/message/149/one_cpu", "  wall time, everything on one CPU", "GB/s", AtLeast(2.5)),
    ("store_worker/raw/149/own_core", "  raw frames, the kernel's workers elsewhere", "GB/s", Target::None),
    ("store_worker/message/1024/core_cpu", "store worker to tmpfs, 1 KiB, its core's CPU time", "GB/s", AtLeast(3.5)),
    ("store_worker/message/1024/own_core", "  wall time, the kernel's workers elsewhere", "GB/s", AtLeast(3.5)),
    ("store_worker/message/1024/one_cpu", "  wall time, everything on one CPU", "GB/s", AtLeast(3.5)),
    ("store_worker/raw/1024/own_core", "  raw frames, the kernel's workers elsewhere", "GB/s", Target::None),
    ("disk/store_of_fio", "store to disk, as a part of fio's rate", "%", AtLeast(85.0)),
    ("disk/store", "  the store's rate", "MB/s", Target::None),
    ("disk/fio", "  fio's rate", "MB/s", Target::None),
    ("query/warm/p99", "query in 10 GB while writing, warm, p99", "us", AtMost(100.0)),
    ("query/warm/p50", "  p50", "us", Target::None),
    ("query/cold/p99", "query in 10 GB while writing, cold, p99", "us", AtMost(10_000.0)),
    ("query/cold/p50", "  p50", "us", Target::None),
    ("query/cold/max", "  longest of 500", "us", Target::None),
    ("query/open", "  opening the store", "us", AtMost(50_000.0)),
    ("query/open_cached", "  opening it again", "us", AtMost(50_000.0)),
    ("query/open_slow_feed", "  opening a growing segment of 256 MiB, slow feed", "us", Target::None),
    ("query/open_zstd", "  opening a growing segment of 256 MiB, zstd", "us", Target::None),
    ("query/refresh_after_pause", "  reading the index of new records after a long pause", "us", Target::None),
    ("query/refresh/p99", "  reading the index of new records, p99", "us", AtMost(5_000.0)),
    ("capture/xdp/program", "XDP program", "ns/frame", AtMost(90.0)),
    ("capture/tops/core", "live core with two sides on two tap devices, CPU", "ns/frame", Target::None),
    ("capture/tops/full_ring", "  the same from a full ring, without naps", "ns/frame", Target::None),
    ("capture/burst/rate", "  a burst, by the clock", "Mframes/s", Target::None),
    ("tables/convert/for each CPU", "store tables, TOPS, for a second of CPU time", "messages/s", Target::None),
    ("tables/convert/all CPUs", "  with all CPUs", "messages/s", Target::None),
    ("tables/convert/memory, 10 million", "  memory for 10 million messages", "MiB", Target::None),
    ("store/check", "8 million TOPS messages: check the capture", "ms", Target::None),
    ("store/write", "  write a store", "ms", Target::None),
    ("store/verify", "  verify it", "ms", Target::None),
    ("store/query", "  open it and find one message", "ms", Target::None),
    ("night/opening/cpu_of_old_segments", "repair of 27 gaps: CPU time for 8,000 older segments", "s", Target::None),
    ("night/gaps/fetched", "repair of 200 gaps among 42 million messages: fetched", "messages", AtMost(160_000.0)),
    ("night/gaps/cpu", "  CPU time of both hosts", "ms/gap", Target::None),
    ("night/verify/cpu", "store verify, 32 parts, CPU", "ns/message", Target::None),
    ("night/verify/elapsed", "  elapsed", "ns/message", Target::None),
    ("night/outage/elapsed", "repair of an outage, 32 parts, elapsed", "ns/message", Target::None),
    ("night/outage/cpu", "  CPU time of the command", "ns/message", Target::None),
    ("night/outage/server_cpu", "  CPU time of the server", "ns/message", Target::None),
    ("night/outage/busiest_of_8_threads", "  the busiest of 8 threads, as a part of all", "x", AtMost(0.15)),
    ("night/outage/export_cpu", "export of 32 parts to a pipe, CPU", "ns/message", Target::None),
    ("night/outage/repaired_export_of_captured", "  a repaired outage, times a captured one", "x", AtMost(1.3)),
];

fn row(name: String, what: String, unit: &'static str, target: Target) -> Row {
    Row { name, what, unit, target }
}

/// The figures of rings.
fn ring_rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut row = |name, what, unit, target| rows.push(row(name, what, unit, target));
    row("ring-idle/200/cpu".into(), "ring serve with 200 idle mirrors, part of a CPU".into(), "%", AtMost(50.0));
    let name = "ring-readers/records/rust_of_ringfire";
    row(name.into(), "reading a waiting record in Rust, times ringfire".into(), "x", AtMost(1.0));
    for reader in READERS {
        row(format!("ring-readers/{reader}"), format!("reading one record from a ring: {reader}"), "ns", Target::None);
    }
    rows
}

/// Ledgers from a pipe, with default settings.
const PIPE_ROWS: &[(&str, &str, &str, Target)] = &[
    ("ledger-pipe/sluice/last_byte_p99", "ledger from a pipe, from the last byte: p99", "ms", AtMost(3.0)),
    ("ledger-pipe/sluice/last_byte_p50", "  p50", "ms", Target::None),
    ("ledger-pipe/sluice/first_of_later", "delay of the first ledger, times a later one", "x", AtMost(2.0)),
    ("ledger-pipe/sluice/first_delay", "  the first one: pipeline minus the 7.5 ms window", "ms", Target::None),
    ("ledger-pipe/sluice/delay_p50", "  all, p50", "ms", Target::None),
    ("ledger-pipe/sluice/write_p50", "  the node's write, p50", "ms", Target::None),
    ("ledger-pipe/sluice/cpu", "  CPU time of both ends for one ledger", "ms", Target::None),
    ("ledger-today/sluice/delay_p50", "pubnet ledger of 1 MB, from the first byte: p50", "ms", Target::None),
    ("ledger-today/sluice/last_byte_p50", "  from the last byte, p50", "ms", Target::None),
    ("ledger-today/sluice/last_byte_p99", "  p99", "ms", AtMost(4.0)),
    ("ledger-today/sluice/write_p50", "  the node's write, p50", "ms", Target::None),
    ("ledger-today/sluice/cpu", "  CPU time of both ends for one ledger", "ms", Target::None),
];

/// The figures of ledgers.
fn ledger_rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut row =
        |name: &str, what: &str, unit, target| rows.push(row(format!("ledger/{name}"), what.into(), unit, target));
    let over = "pipeline minus the 7.5 ms window";
    for (cell, what, p50, p99, cpu) in [
        ("5gbit/zstd/open", "5 Gbit/s, zstd", AtMost(0.2), AtMost(1.0), AtMost(24.0)),
        ("5gbit/zstd/never", "5 Gbit/s, zstd, parked", AtMost(0.6), Target::None, AtMost(12.0)),
        ("5gbit/real/open", "5 Gbit/s, real metas", AtMost(0.4), Target::None, Target::None),
        ("5gbit/real/never", "5 Gbit/s, real metas, parked", Target::None, Target::None, Target::None),
        ("loopback/raw/open", "loopback, raw", AtMost(0.1), Target::None, Target::None),
    ] {
        row(&format!("targets/{cell}/over_p50"), &format!("{what}: {over}, p50"), "ms", p50);
        row(&format!("targets/{cell}/over_p99"), "  p99", "ms", p99);
        row(&format!("targets/{cell}/cpu"), "  CPU time of both ends for one ledger", "ms", cpu);
    }
    let raw = "targets/5gbit/raw/open";
    // The link needs 25.6 ms: 25.4 ms for the payload at 95.6 % of the rate, and the rest for the last chunk. The target is 3 % above.
    row(&format!("{raw}/pipeline_p50"), "5 Gbit/s, raw: pipeline, p50", "ms", AtMost(26.4));
    row(&format!("{raw}/delivery_p50"), "  delivery, p50", "ms", Target::None);
    row(&format!("{raw}/cpu"), "  CPU time of both ends for one ledger", "ms", Target::None);
    row("stretch/p99", "time to write a ledger, longer with a server, p99", "%", AtMost(2.0));
    row("stretch/p50", "  p50", "%", Target::None);
    for (codec, most) in [("raw", 40.0), ("zstd", 15.0)] {
        row(
            &format!("crowd/64/{codec}/last_p99"),
            &format!("64 subscribers, {codec}: the last one, p99"),
            "ms",
            AtMost(most),
        );
        row(&format!("crowd/64/{codec}/last_p50"), "  p50", "ms", Target::None);
        row(&format!("crowd/64/{codec}/cpu"), "  CPU time of both ends for one ledger", "ms", Target::None);
    }
    for (shape, least) in [("compressible", 3.0), ("noise", 1.0)] {
        row(
            &format!("replay/{shape}/rate"),
            &format!("replay from the ledger archive, {shape}"),
            "GB/s",
            AtLeast(least),
        );
        row(&format!("replay/{shape}/cpu"), "  CPU time of both ends for one ledger", "ms", Target::None);
    }
    for window in ["5ms", "7500us", "15ms"] {
        for link in ["5gbit", "loopback"] {
            for codec in ["zstd", "raw", "whole"] {
                let cell = format!("windows/{window}/{link}/{codec}");
                let what = format!("window {window}, {link}, {codec}: pipeline minus the window, p50");
                row(&format!("{cell}/over_p50"), &what, "ms", Target::None);
                row(&format!("{cell}/over_p99"), "  p99", "ms", Target::None);
                row(&format!("{cell}/cpu"), "  CPU time of both ends for one ledger", "ms", Target::None);
            }
        }
    }
    rows
}

/// All figures.
pub fn rows() -> Vec<Row> {
    let fixed = FIXED_ROWS
        .iter()
        .chain(PIPE_ROWS)
        .map(|(name, what, unit, target)| row(name.to_string(), what.to_string(), unit, *target));
    fixed.chain(ring_rows()).chain(ledger_rows()).collect()
}

impl Target {
    pub fn is_met(self, value: f64) -> bool {
        match self {
            AtMost(bound) => value <= bound,
            AtLeast(bound) => value >= bound,
            Target::None => true,
        }
    }

    pub fn shown(self) -> String {
        match self {
            AtMost(bound) => format!("≤ {bound}"),
            AtLeast(bound) => format!("≥ {bound}"),
            Target::None => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_met_at_their_bound() {
        assert!(AtMost(2.0).is_met(2.0) && !AtMost(2.0).is_met(2.01));
        assert!(AtLeast(2.5).is_met(2.5) && !AtLeast(2.5).is_met(2.49));
    }
}
