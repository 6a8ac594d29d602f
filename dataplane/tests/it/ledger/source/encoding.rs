//! Encoders, the schedule of ledgers, and a core that is behind.

use sluice::internal::ledger::source::synthetic as synthetic_source;

use super::*;
use crate::support::wait::wait;

fn synthetic_run(
    setup: &Setup,
    count: u32,
    bytes: u64,
    shape: PayloadKind,
    window_ms: i64,
    interval_ms: i64,
) -> Box<dyn Source> {
    let (window_ns, interval_ns) = (window_ms * 1_000_000, interval_ms * 1_000_000);
    let settings = synthetic_source::SyntheticSettings { start: 5, count, bytes, shape, window_ns, interval_ns };
    synthetic_source::open(&settings, setup.layout()).expect("a source")
}

#[test]
fn generated_ledgers_are_the_same_after_every_kind_of_encoding() {
    let bytes = (3 << 20) + 12_345;
    for (policy, encoders, own_core, shape) in [
        (Policy::Never, 0, false, PayloadKind::Compressible),
        (Policy::Always, 1, false, PayloadKind::Compressible),
        (Policy::Auto, 1, true, PayloadKind::Compressible),
        (Policy::Always, 4, true, PayloadKind::Compressible),
        (Policy::Auto, 3, false, PayloadKind::Noise),
    ] {
        let setup = Setup { policy, encoders, own_core, ..Setup::default() };
        let running = Running::start(synthetic_run(&setup, 4, bytes, shape, 5, 0), &setup);
        let (ledgers, outcome, reason) = running.all();
        assert_eq!((outcome, reason), (Outcome::Ended, None), "{policy:?}");
        let sequences: Vec<u32> = ledgers.iter().map(|played| played.begin.sequence).collect();
        assert_eq!(sequences, [5, 6, 7, 8], "{policy:?}");
        for played in &ledgers {
            assert!(played.bytes == made_up(played.begin.sequence, bytes as usize, shape), "{policy:?}");
            let lengths: Vec<usize> = played.chunks.iter().map(|(bytes, _)| *bytes).collect();
            assert_eq!(lengths[..12], [256 << 10; 12]);
            assert_eq!(lengths[12..], [12_345]);
            let packed = played.chunks.iter().filter(|(_, codec)| *codec == Codec::Zstd).count();
            match (policy, shape) {
                (Policy::Never, _) | (_, PayloadKind::Noise) => assert_eq!(packed, 0),
                (Policy::Always, _) => assert_eq!(packed + played.fallbacks, played.chunks.len()),
                _ => assert!(packed > 0),
            }
        }
        let chunks = ledgers.iter().map(|played| played.chunks.len() as u64).sum::<u64>();
        let get = |counter| running.counters.get(counter);
        assert_eq!((get(SourceCounter::Ledgers), get(SourceCounter::Latest)), (4, 8));
        assert_eq!((get(SourceCounter::Bytes), get(SourceCounter::Chunks)), (4 * bytes, chunks));
        let given: u64 = running.encoders.iter().map(|encoder| encoder.get(EncodeCounter::Chunks)).sum();
        assert_eq!(given + get(SourceCounter::RawChunks) + get(SourceCounter::RawFallbacks), chunks, "none is lost");
        let fallbacks = ledgers.iter().map(|played| played.fallbacks as u64).sum::<u64>();
        assert_eq!((get(SourceCounter::RawFallbacks), get(SourceCounter::Waits)), (fallbacks, 0));
    }
}

#[test]
fn a_core_sleeps_between_two_ledgers_although_the_next_one_is_ready() {
    let setup = Setup { policy: Policy::Never, encoders: 0, ..Setup::default() };
    let running = Running::start(synthetic_run(&setup, 0, 1 << 20, PayloadKind::Noise, 0, 3_600_000), &setup);
    running.ledger();
    let rounds = || running.launched.as_ref().expect("running").pulses()[0].rounds();
    let before = rounds();
    std::thread::sleep(Duration::from_secs(1));
    // One that sleeps makes 20 and a few more; one that never does, some 100,000.
    let made = rounds() - before;
    assert!(made < 10_000, "{made} rounds");
}

#[test]
fn a_ledger_is_emitted_over_its_window_and_on_the_grid() {
    let setup = Setup { policy: Policy::Never, encoders: 0, ..Setup::default() };
    let mut running = Running::start(synthetic_run(&setup, 0, 2 << 20, PayloadKind::Noise, 100, 200), &setup);
    let begun = Instant::now();
    let ledgers: Vec<Played> = (0..4).map(|_| running.ledger()).collect();
    // Four begin 0, 200, 400 and 600 ms after the first, and each takes 100.
    assert!(begun.elapsed() >= Duration::from_millis(600), "{:?}", begun.elapsed());
    for pair in ledgers.windows(2) {
        let apart = pair[1].begin.emit_start_ns - pair[0].begin.emit_start_ns;
        assert!(apart >= 150_000_000, "{apart} ns apart");
    }
    for played in &ledgers {
        let duration = played.end.emit_end_ns - played.begin.emit_start_ns;
        assert!(duration >= 80_000_000, "{duration} ns");
    }
    // A stop in the middle of a window lets the ledger end, and no other begin.
    wait("an open ledger", || running.counters.get(SourceCounter::Open) != 0);
    running.stop();
    let rest: Vec<Seen> = running.seen.try_iter().collect();
    assert!(matches!(rest[..], [Seen::Ledger(_)]), "the open ledger, whole, and no word of an end: {}", rest.len());
}

#[test]
fn a_stop_between_two_ledgers_is_heard_at_once() {
    let setup = Setup { policy: Policy::Never, encoders: 0, ..Setup::default() };
    let mut running = Running::start(synthetic_run(&setup, 0, 1000, PayloadKind::Noise, 0, 3_600_000), &setup);
    running.ledger();

    // The next ledger is due in an hour, so only the stop can end the source.
    running.stop();
    assert_eq!(running.seen.try_iter().count(), 0);
}

#[test]
fn a_window_of_zero_waits_for_nothing() {
    let setup = Setup { policy: Policy::Never, encoders: 0, ..Setup::default() };
    let running = Running::start(synthetic_run(&setup, 50, 300_000, PayloadKind::Noise, 0, 0), &setup);
    let (ledgers, outcome, _) = running.all();
    assert_eq!((ledgers.len(), outcome), (50, Outcome::Ended));
}

#[test]
fn encoders_that_are_behind_get_no_more() {
    let bytes = 24 << 20;
    for policy in [Policy::Always, Policy::Auto] {
        let encoders_held = Arc::new(AtomicBool::new(true));
        let setup = Setup { chunk_bytes: 64 << 10, own_core: true, policy, encoders_held, ..Setup::default() };
        let running = Running::start(synthetic_run(&setup, 1, bytes, PayloadKind::Compressible, 0, 0), &setup);
        let get = |counter| running.counters.get(counter);
        // The source does not wait for the encoder.
        wait("a ledger without the encoder", || get(SourceCounter::Ledgers) > 0);
        setup.encoders_held.store(false, Ordering::Relaxed);
        let (ledgers, ..) = running.all();
        let played = &ledgers[0];
        assert!(played.bytes == made_up(5, bytes as usize, PayloadKind::Compressible));
        let packed = played.chunks.iter().filter(|(_, codec)| *codec == Codec::Zstd).count();
        // What its queue holds, packed faster; the rest as it is.
        assert_eq!((packed, played.fallbacks), (ENCODER_QUEUE, played.chunks.len() - ENCODER_QUEUE), "{policy:?}");
        assert_eq!((get(SourceCounter::RawFallbacks), get(SourceCounter::RawChunks)), (played.fallbacks as u64, 0));
        assert!(get(SourceCounter::Hastened) > 0);
    }
}

#[test]
fn the_time_that_a_source_waits_for_the_encoders_is_counted() {
    let setup = Setup {
        policy: Policy::Never,
        encoders: 0,
        chunk_bytes: 4096,
        tail_bytes: 4096,
        order_items: Some(16),
        held: true,
        ..Setup::default()
    };
    let running = Running::start(synthetic_run(&setup, 1, 1 << 20, PayloadKind::Noise, 0, 0), &setup);
    wait("the order is full", || running.counters.get(SourceCounter::Waits) > 0);
    running.held.store(false, Ordering::Relaxed);
    let (ledgers, outcome, _) = running.all();
    assert_eq!((ledgers.len(), outcome), (1, Outcome::Ended));
    assert!(ledgers[0].bytes == made_up(5, 1 << 20, PayloadKind::Noise));
    // The order that the plan makes holds a largest ledger.
    assert!(source_worker::order_items(4096, 4096) > (256 << 20) / 4096);
}
