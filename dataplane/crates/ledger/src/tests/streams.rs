//! Streams from a server to its clients.

use super::*;

#[test]
fn a_range_is_replayed_from_memory_and_archive() {
    let mut world = World::new();
    (5..=9).for_each(|sequence| world.ledger(sequence));
    world.write();
    (10..=12).for_each(|sequence| world.ledger(sequence));
    let mut subscriber = Subscriber::new(range(6, 11));
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), (6..=11).collect::<Vec<_>>());
    assert_eq!(subscriber.ended, Some(Ok(())));
    subscriber.assert_bytes(&world);
    assert!(subscriber.got.iter().all(|got| !got.2), "a replay has no timestamps");
}

#[test]
fn after_a_replay_a_subscriber_gets_live_ledgers() {
    let mut world = World::new();
    (1..=3).for_each(|sequence| world.ledger(sequence));
    world.write();
    let rest = world.open(4, 2);
    let mut subscriber = Subscriber::new(range(2, 0));
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), [2, 3]);
    world.complete(&rest);
    subscriber.pump(&mut world);
    for sequence in 5..=8 {
        let rest = world.open(sequence, 3);
        subscriber.pump(&mut world);
        world.complete(&rest);
        subscriber.pump(&mut world);
    }
    assert_eq!(subscriber.sequences(), (2..=8).collect::<Vec<_>>());
    let live: Vec<bool> = subscriber.got.iter().map(|got| got.2).collect();
    assert_eq!(live, [false, false, true, true, true, true, true]);
    subscriber.assert_bytes(&world);
}

#[test]
fn a_new_subscriber_gets_the_open_ledger_from_its_first_chunk() {
    let mut world = World::new();
    let mut early = Subscriber::new(Range::TIP);
    early.pump(&mut world);
    let rest = world.open(7, 1);
    early.pump(&mut world);
    world.complete(&rest);
    let rest = world.open(8, 3);
    let mut inside = Subscriber::new(Range::TIP);
    inside.pump(&mut world);
    world.complete(&rest);
    inside.pump(&mut world);
    let mut between = Subscriber::new(Range::TIP);
    between.pump(&mut world);
    world.ledger(9);
    for (subscriber, expected, live) in [(&mut inside, vec![8, 9], true), (&mut between, vec![9], false)] {
        subscriber.pump(&mut world);
        assert_eq!(subscriber.sequences(), expected);
        assert_eq!(subscriber.got[0].2, live, "a ledger that was complete at the request has no timestamps");
    }
    early.pump(&mut world);
    assert_eq!(early.sequences().first(), Some(&7), "the first ledger of the source");
}

#[test]
fn a_future_ledger_is_waited_for_and_a_deleted_one_is_an_error() {
    let mut world = World::new();
    (8..=10).for_each(|sequence| world.ledger(sequence));
    let mut future = Subscriber::new(range(12, 12));
    future.pump(&mut world);
    assert!(future.got.is_empty() && future.ended.is_none());
    assert_eq!(future.connection.waits_for(), Some(12));
    let mut stale = Subscriber::new(range(3, 0));
    stale.pump(&mut world);
    assert_eq!(stale.error(), &ClientError::TooFarBehind { requested: 3, bounds: Some((8, 10)) });
    assert!(stale.got.is_empty());
    (11..=13).for_each(|sequence| world.ledger(sequence));
    future.pump(&mut world);
    assert_eq!((future.sequences(), &future.ended), (vec![12], &Some(Ok(()))));
}

#[test]
fn a_replay_ends_before_the_first_deleted_ledger() {
    let mut world = World::new();
    (1..=10).for_each(|sequence| world.ledger(sequence));
    world.write();
    let mut subscriber = Subscriber::new(range(2, 0));
    let frames = world.store[&2].len() + 2;
    subscriber.pump_some(&mut world, frames);
    world.ledgers.prune(8);
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), [2, 3], "a ledger that was begun is completed");
    assert_eq!(subscriber.error(), &ClientError::TooFarBehind { requested: 4, bounds: Some((8, 10)) });
}

#[test]
fn a_replay_continues_from_the_archive_and_keeps_no_ledger_in_memory() {
    let mut world = World::new();
    (1..=3).for_each(|sequence| world.ledger(sequence));
    let chunk = match world.ledgers.kept(2) {
        Some(LedgerLocation::Memory(replay)) => Arc::downgrade(&replay[1]),
        other => panic!("not in memory: {other:?}"),
    };
    let (mut first, mut stalled) = (Subscriber::new(range(2, 3)), Subscriber::new(range(2, 3)));
    first.pump_some(&mut world, 3);
    stalled.pump_some(&mut world, 1);
    world.write();
    // Only the test still has it.
    assert_eq!(chunk.strong_count(), 1, "a stalled subscriber keeps no ledger in memory");
    first.pump(&mut world);
    stalled.pump(&mut world);
    for subscriber in [&first, &stalled] {
        assert_eq!((subscriber.sequences(), &subscriber.ended), (vec![2, 3], &Some(Ok(()))));
        assert_eq!(subscriber.got[0].3, 0, "in one piece");
        subscriber.assert_bytes(&world);
    }
}

#[test]
fn a_replay_ends_before_a_ledger_that_was_never_written() {
    let mut world = World::new();
    (1..=4).for_each(|sequence| world.ledger(sequence));
    let mut subscriber = Subscriber::new(range(1, 0));
    let frames = world.store[&1].len() + 2;
    subscriber.pump_some(&mut world, frames);
    world.ledgers.prune(4);
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), [1]);
    assert_eq!(subscriber.error(), &ClientError::TooFarBehind { requested: 2, bounds: Some((4, 4)) });
}

#[test]
fn a_replay_does_not_continue_in_another_ledger_with_the_same_number() {
    for written in [false, true] {
        let mut world = World::new();
        world.ledger(1);
        let mut subscriber = Subscriber::new(range(1, 0));
        let frames = world.store[&1].len();
        subscriber.pump_some(&mut world, frames - 1);
        world.ledgers.prune(2);
        world.bytes = 100;
        world.ledger(1);
        if written {
            world.write();
        }
        subscriber.pump(&mut world);
        assert!(subscriber.got.is_empty());
        assert_eq!(subscriber.error(), &ClientError::TooFarBehind { requested: 1, bounds: Some((1, 1)) });
    }
}

#[test]
fn a_stalled_subscriber_gets_its_ledger_again_and_catches_up() {
    let mut world = World::new();
    world.ledger(1);
    let rest = world.open(2, 3);
    let (mut slow, mut fast) = (Subscriber::new(Range::TIP), Subscriber::new(Range::TIP));
    slow.pump_some(&mut world, 2);
    fast.pump(&mut world);
    world.complete(&rest);
    fast.pump(&mut world);
    (3..=5).for_each(|sequence| world.ledger(sequence));
    world.write();
    slow.pump(&mut world);
    fast.pump(&mut world);
    assert_eq!(slow.sequences(), [2, 3, 4, 5]);
    assert_eq!(
        (slow.got[0].2, slow.got[0].3),
        (false, 1),
        "sent again without timestamps, one incomplete delivery dropped"
    );
    assert_eq!(world.ledgers.counters().live_abandons, 1);
    assert_eq!(
        (fast.sequences(), fast.got[0].2, fast.got[0].3),
        (vec![2, 3, 4, 5], true, 0),
        "other subscribers are not affected"
    );
    slow.assert_bytes(&world);
}

#[test]
fn a_subscriber_that_misses_only_end_gets_it_with_timestamps() {
    let mut world = World::new();
    let rest = world.open(2, 0);
    let mut subscriber = Subscriber::new(Range::TIP);
    let chunks = world.ledger_bytes(2).len().div_ceil(4096);
    subscriber.pump(&mut world);
    world.complete(&rest);
    subscriber.pump_some(&mut world, chunks);
    world.open(3, 1);
    subscriber.pump(&mut world);
    assert_eq!((subscriber.sequences(), subscriber.got[0].2, subscriber.got[0].3), (vec![2], true, 0));
    assert_eq!(world.ledgers.counters().live_abandons, 0);
}

#[test]
fn the_end_of_the_source_is_an_error_only_if_ledgers_are_missing() {
    let ended = |range, outcome| {
        let mut world = World::new();
        (3..=4).for_each(|sequence| world.ledger(sequence));
        world.ledgers.finish(outcome);
        let mut subscriber = Subscriber::new(range);
        subscriber.pump(&mut world);
        (subscriber.sequences(), subscriber.ended.expect("ended"))
    };
    let truncated = |truncated| Err(ClientError::Truncated(truncated));
    assert_eq!(ended(range(3, 0), Outcome::Ended), (vec![3, 4], Ok(())), "without an end: clean");
    assert_eq!(ended(range(3, 4), Outcome::Ended), (vec![3, 4], Ok(())));
    assert_eq!(ended(range(3, 9), Outcome::Ended), (vec![3, 4], truncated(Truncated::Short { last: 4, end: 9 })));
    assert_eq!(ended(range(5, 9), Outcome::Ended), (vec![], truncated(Truncated::Nothing { start: 5, end: 9 })));
    assert_eq!(ended(range(0, 2), Outcome::Ended), (vec![], Ok(())), "the newest ledger is after the end of the range");
    assert_eq!(ended(Range::TIP, Outcome::Ended), (vec![], Ok(())));
    let failed = ClientError::Closed { code: Some(1011), reason: "source failed".into() };
    assert_eq!(ended(range(3, 9), Outcome::Failed), (vec![3, 4], Err(failed)));
}

#[test]
fn a_source_that_fails_inside_a_ledger_closes_at_once() {
    let mut world = World::new();
    world.open(3, 2);
    let mut subscriber = Subscriber::new(Range::TIP);
    subscriber.pump(&mut world);
    world.ledgers.finish(Outcome::Failed);
    subscriber.pump(&mut world);
    assert_eq!(subscriber.error(), &ClientError::Closed { code: Some(1011), reason: "source failed".into() });
}

#[test]
fn the_highest_sequence_ends_a_stream() {
    let mut world = World::new();
    (SEQUENCE_MAX - 1..=SEQUENCE_MAX).for_each(|sequence| world.ledger(sequence));
    world.write();
    world.ledgers.finish(Outcome::Ended);
    let mut subscriber = Subscriber::new(range(SEQUENCE_MAX - 1, 0));
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), [SEQUENCE_MAX - 1, SEQUENCE_MAX]);
    assert_eq!(subscriber.ended, Some(Ok(())));
}

#[test]
fn a_drain_closes_subscribers_after_their_current_ledger() {
    let draining = ClientError::Closed { code: Some(1012), reason: "server draining".into() };
    let mut world = World::new();
    (1..=5).for_each(|sequence| world.ledger(sequence));
    let rest = world.open(6, 2);
    let mut live = Subscriber::new(Range::TIP);
    let mut replaying = Subscriber::new(range(2, 0));
    let mut waiting = Subscriber::new(range(20, 0));
    live.pump(&mut world);
    waiting.pump(&mut world);
    replaying.pump_some(&mut world, 2);
    world.ledgers.drain();
    for subscriber in [&mut live, &mut replaying, &mut waiting] {
        subscriber.pump(&mut world);
    }
    assert_eq!((replaying.sequences(), replaying.error()), (vec![2], &draining));
    assert_eq!(waiting.error(), &draining);
    assert!(draining.is_retryable());
    assert_eq!(live.ended, None);
    world.complete(&rest);
    live.pump(&mut world);
    assert_eq!((live.sequences(), live.error()), (vec![6], &draining));
    // After the time limit of a drain, subscribers are also closed inside a ledger.
    let mut world = World::new();
    world.open(1, 2);
    let mut inside = Subscriber::new(Range::TIP);
    inside.pump(&mut world);
    world.ledgers.cut();
    inside.pump(&mut world);
    assert_eq!(inside.error(), &draining);
}

#[test]
fn after_a_reset_a_subscriber_gets_no_ledger_of_the_new_run() {
    let mut world = World::new();
    (1..=10).for_each(|sequence| world.ledger(sequence));
    let stored: Vec<StoredLedger> =
        (1..=10).map(|sequence| StoredLedger { sequence, frames: 7, wire_bytes: 0, segment: 1, offset: 0 }).collect();
    world.ledgers = LedgerBuffer::of(stored.iter().copied());
    let mut subscriber = Subscriber::new(range(3, 0));
    let frames = world.store[&3].len();
    subscriber.pump_some(&mut world, frames);
    assert_eq!(subscriber.sequences(), [3]);
    world.run = "another".into();
    world.ledger(4);
    subscriber.pump(&mut world);
    assert_eq!(subscriber.error(), &ClientError::Closed { code: Some(1012), reason: "retention reset".into() });
    subscriber.reconnect(0);
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), [3]);
    let changed = ClientError::RunChanged { before: Some(RUN.into()), now: Some("another".into()) };
    assert_eq!(subscriber.error(), &changed);
}

#[test]
fn after_a_lost_connection_the_client_continues() {
    let mut world = World::new();
    (1..=6).for_each(|sequence| world.ledger(sequence));
    let per_ledger = world.store[&1].len();
    for cut in 0..per_ledger * 6 {
        let mut subscriber = Subscriber::new(range(1, 6));
        subscriber.pump_some(&mut world, cut);
        assert_eq!(subscriber.ended, None, "{cut}");
        let inside = (cut % per_ledger != 0).then_some((cut / per_ledger) as u32 + 1);
        assert_eq!(subscriber.client.disconnected(0), Err(ClientError::Disconnected { inside }), "{cut}");
        subscriber.reconnect(0);
        subscriber.pump(&mut world);
        assert_eq!(subscriber.sequences(), [1, 2, 3, 4, 5, 6], "{cut}");
        assert_eq!(subscriber.ended, Some(Ok(())));
        subscriber.assert_bytes(&world);
    }
}

#[test]
fn eight_subscribers_get_all_ledgers() {
    let mut world = World::new();
    let mut subscribers: Vec<Subscriber> = (0..8).map(|_| Subscriber::new(Range::TIP)).collect();
    for sequence in 1..=5 {
        let rest = world.open(sequence, 2);
        subscribers.iter_mut().for_each(|subscriber| subscriber.pump(&mut world));
        world.complete(&rest);
        subscribers.iter_mut().for_each(|subscriber| subscriber.pump(&mut world));
    }
    for subscriber in &subscribers {
        assert_eq!(subscriber.sequences(), [1, 2, 3, 4, 5]);
        assert!(subscriber.got.iter().all(|got| got.2));
        subscriber.assert_bytes(&world);
    }
}

#[test]
fn a_ledger_of_twelve_mebibytes_is_delivered() {
    let mut world = World::new();
    world.bytes = 12 << 20;
    world.chunker = Chunker::new(ChunkSizes::new(256 << 10, None).expect("a cut"));
    (1..=2).for_each(|sequence| world.ledger(sequence));
    let mut subscriber = Subscriber::new(range(1, 2));
    subscriber.pump(&mut world);
    assert_eq!(subscriber.sequences(), [1, 2]);
    subscriber.assert_bytes(&world);
}
