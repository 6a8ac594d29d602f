//! Publishes an arbitrated feed in a ring of blobs: its messages, and event records about its streams.
//!
//! The arbiter writes the records directly, and spinning readers see them at once. Sleeping readers are woken once per turn. The
//! ring's sequence has no gaps and is independent of the feed's.

use std::path::PathBuf;

use sluice_base::sys::clock::StepWatch;
use sluice_base::units::{CaptureClock, NANOS_PER_MILLI, NANOS_PER_SECOND, Side, StreamId};
use sluice_base::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice_base::wire::framing::segment::{Framing, Messages, SessionKey};
use sluice_base::wire::ring::{BLOB_ALIGN, RingState};
use sluice_feed::arbiter::publish::{PublishCounts, PublishedMessage, Publisher};
use sluice_runtime::config::Feed;

use super::indexes::{StreamIndex, StreamIndexes};
use super::names::{Put, StreamNames};
use super::part_files::{PART_COUNT_SHIFT, count_of};
use crate::blob::BlobProducer;
use crate::producer::RingSettings;
use crate::writer::Writer;
use crate::writer::run::FixedWords;

/// An idle publisher updates the heartbeat this often: several times before readers report it as stalled.
const BEAT_EVERY_NS: i64 = 20 * NANOS_PER_MILLI;
/// Time between two checks for a step of the wall clock.
const CLOCK_EVERY_NS: i64 = NANOS_PER_SECOND;
/// The stream number of a side state if its session has no stream yet.
pub const NO_STREAM: u32 = FeedMeta::NO_STREAM;

/// The settings of a publisher.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PublishSettings {
    /// The ring's file.
    pub path: PathBuf,
    /// Slots of the ring, a power of two.
    pub capacity: u64,
    /// Bytes of the arena, a power of two.
    pub arena_bytes: u64,
    /// Use only huge pages.
    pub huge_pages: bool,
    /// The NUMA node of the memory.
    pub numa_node: Option<u32>,
    /// The source of the capture times, unless a message has a better one.
    pub stamp: StampOrigin,
}

/// The number of a session's first run. A store that is continued returns the next free number, so that the ring's streams have the
/// names of the store.
pub type FirstRun = Box<dyn Fn(&SessionKey) -> u32 + Send + Sync>;

/// The publisher of a feed, if the configuration has one.
pub fn publisher(feed: &Feed) -> Option<Box<dyn Publisher>> {
    publisher_with_runs(feed, Box::new(|_| 0))
}

/// As [`publisher`], for a feed whose store numbers the runs.
pub fn publisher_with_runs(feed: &Feed, first_run: FirstRun) -> Option<Box<dyn Publisher>> {
    let settings = PublishSettings {
        path: feed.publish.clone()?,
        capacity: feed.publish_capacity,
        arena_bytes: feed.publish_arena.0,
        huge_pages: feed.publish_huge_pages,
        numa_node: feed.publish_numa_node,
        stamp: if feed.is_files() { StampOrigin::File } else { StampOrigin::Software },
    };
    Some(Box::new(FeedPublisher { first_run, ..FeedPublisher::new(settings) }))
}

/// The newest stream with one of the arbiter's numbers.
struct PublishedStream {
    index: StreamIndex,
    /// The records in the ring before its beginning.
    begun: u64,
    session: SessionKey,
    ended: bool,
}

/// Publishes one feed.
pub struct FeedPublisher {
    settings: PublishSettings,
    /// Made on the thread that publishes.
    ring: Option<BlobProducer<FeedMeta>>,
    /// By the arbiter's number.
    streams: Vec<Option<PublishedStream>>,
    indexes: StreamIndexes,
    first_run: FirstRun,
    /// See [`Publisher::set_continued`].
    is_continued: bool,
    /// The flags of each stream begin.
    part_flags: u16,
    names: StreamNames,
    counts: PublishCounts,
    unpublished: bool,
    beat_at: i64,
    clock: StepWatch,
    clock_at: i64,
    clock_epoch: u8,
}

impl FeedPublisher {
    /// The ring is created at the start, not here.
    pub fn new(settings: PublishSettings) -> FeedPublisher {
        let part_count = count_of(&settings.path).and_then(|count| u8::try_from(count).ok()).unwrap_or(0);
        FeedPublisher {
            part_flags: u16::from(part_count) << PART_COUNT_SHIFT,
            names: StreamNames::new(settings.capacity, settings.arena_bytes),
            settings,
            ring: None,
            streams: Vec::new(),
            indexes: StreamIndexes::default(),
            first_run: Box::new(|_| 0),
            counts: PublishCounts::default(),
            is_continued: false,
            unpublished: false,
            beat_at: 0,
            clock: StepWatch::default(),
            clock_at: 0,
            clock_epoch: 0,
        }
    }

    #[inline]
    fn index(&self, stream: StreamId) -> StreamIndex {
        let published = self.streams.get(stream.0 as usize).and_then(Option::as_ref);
        published.map_or(StreamIndex::first(stream.0), |published| published.index)
    }

    #[inline]
    fn meta(&self, kind: FeedRecord, stream: StreamIndex, sequence: u64, capture_ns: i64) -> FeedMeta {
        stream.mark(FeedMeta {
            kind: kind as u8,
            sequence,
            capture_ns,
            send_ns: FeedMeta::NO_SEND_TIME,
            stamp_source: self.settings.stamp as u8,
            clock_epoch: self.clock_epoch,
            ..FeedMeta::default()
        })
    }

    /// The source of a message's time.
    #[inline]
    fn origin(&self, clock: CaptureClock) -> StampOrigin {
        match clock {
            CaptureClock::Recorder => self.settings.stamp,
            CaptureClock::Device => StampOrigin::Device,
            CaptureClock::Nic => StampOrigin::Hardware,
        }
    }

    /// The names of the streams, and the way into the ring, which counts the records.
    #[inline]
    fn output(&mut self) -> (&mut StreamNames, impl Put) {
        let FeedPublisher { names, ring, counts, unpublished, .. } = self;
        let ring = ring.as_mut().expect("started");
        let put = move |meta: &FeedMeta, blob: &[u8]| {
            let is_written = ring.write_next(meta, 0, blob).is_ok();
            *unpublished = true;
            match (meta.kind == FeedRecord::Message as u8, is_written) {
                (true, true) => counts.messages += 1,
                (true, false) => counts.refused += 1,
                // Keys and gaps always fit.
                (false, _) => counts.marks += u64::from(is_written),
            }
            is_written
        };
        (names, put)
    }

    #[inline]
    fn write(&mut self, meta: &FeedMeta, blob: &[u8]) {
        let (names, mut put) = self.output();
        names.write(meta, blob, &mut put);
    }

    /// Writes the messages of one packet. They share their fixed part, and the test whether a key is due.
    #[inline(always)]
    fn write_messages(&mut self, first: &PublishedMessage<'_>, count: u64, bodies: Messages<'_>) {
        let meta = FeedMeta {
            side: first.side.0,
            send_ns: first.send_ns.unwrap_or(FeedMeta::NO_SEND_TIME),
            stamp_source: self.origin(first.clock) as u8,
            ..self.meta(FeedRecord::Message, self.index(first.stream), first.sequence, first.capture_ns)
        };

        let ring = self.ring.as_mut().expect("started");
        let is_written = self.names.without_keys(
            &meta,
            count,
            bodies.rest().len(),
            #[inline(always)]
            || {
                if count > 1
                    && let Some(arena_bytes) = write_run(ring.lossy_writer(), &meta, count, bodies)
                {
                    return arena_bytes;
                }

                let mut bodies = bodies;
                let mut arena_bytes = 0;
                for index in 0..count {
                    let body = bodies.next().expect("the arbiter has counted the messages");
                    let written = ring.write_next(&FeedMeta { sequence: meta.sequence + index, ..meta }, 0, body);
                    assert!(written.is_ok(), "the blobs between two rounds fit the arena");
                    arena_bytes += (body.len() as u64).next_multiple_of(BLOB_ALIGN);
                }
                arena_bytes
            },
        );
        if !is_written {
            return self.write_with_keys(&{ meta }, count, bodies);
        }
        self.counts.messages += count;
        self.unpublished = true;
    }

    #[cold]
    #[inline(never)]
    fn write_with_keys(&mut self, first: &FeedMeta, count: u64, bodies: Messages<'_>) {
        for (index, body) in (0..count).zip(bodies) {
            self.write(&FeedMeta { sequence: first.sequence + index, ..*first }, body);
        }
    }

    /// Records written so far.
    fn written(&self) -> u64 {
        self.ring.as_ref().map_or(0, BlobProducer::sequence)
    }
}

/// As [`Writer::write_run`]. Each kind of framing gets its own loop.
#[inline(always)]
fn write_run(writer: &mut Writer, first: &FeedMeta, count: u64, bodies: Messages<'_>) -> Option<u64> {
    #[inline(always)]
    fn write(writer: &mut Writer, first: &FeedMeta, count: u64, mut bodies: Messages<'_>) -> Option<u64> {
        const SEQUENCE_WORD: usize = std::mem::offset_of!(FeedMeta, sequence) / 8;
        let mut words: FixedWords = zerocopy::transmute!(*first);
        writer.write_run(
            count,
            bodies.rest().len(),
            #[inline(always)]
            || {
                let record = (words, bodies.next().expect("the arbiter has counted the messages"));
                words[SEQUENCE_WORD] += 1;
                record
            },
        )
    }

    let framed = |framing| Messages::new(bodies.rest(), framing);
    match bodies.framing() {
        Framing::U16Le => write(writer, first, count, framed(Framing::U16Le)),
        Framing::U16Be => write(writer, first, count, framed(Framing::U16Be)),
        Framing::Whole(numbers) => write(writer, first, count, framed(Framing::Whole(numbers))),
        Framing::Length(length) => write(writer, first, count, framed(Framing::Length(length))),
        Framing::Marked => None,
    }
}

impl Publisher for FeedPublisher {
    fn start(&mut self) -> Result<(), String> {
        let PublishSettings { capacity, huge_pages, numa_node, .. } = self.settings;
        let settings = RingSettings { capacity, huge_pages, numa_node, heartbeat: true, ..RingSettings::default() };
        let ring = BlobProducer::create(&self.settings.path, &settings, self.settings.arena_bytes);
        let ring = self.ring.insert(ring.map_err(|error| error.to_string())?);

        // Only files have an end, after which no restart follows.
        let is_live = self.settings.stamp != StampOrigin::File;
        ring.writer().set_state(RingState { is_live, ..ring.writer().state() });
        Ok(())
    }

    fn set_continued(&mut self) {
        self.is_continued = true;
    }

    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64, capture_ns: i64) {
        let run = (self.first_run)(key) + run;
        let place = stream.0 as usize;
        self.streams.resize_with(self.streams.len().max(place + 1), || None);
        let (index, begun) = (self.indexes.take(place), self.written());
        let published = PublishedStream { index, begun, session: *key, ended: false };
        if let Some(before) = self.streams[place].replace(published).filter(|before| !before.ended) {
            self.indexes.give_back(before.index);
            let (names, mut put) = self.output();
            names.abandon(before.index.number(), &mut put);
        }
        let flags = if std::mem::take(&mut self.is_continued) { FeedMeta::FLAG_CONTINUED } else { 0 };
        let meta =
            FeedMeta { flags: flags | self.part_flags, ..self.meta(FeedRecord::StreamBegin, index, base, capture_ns) };
        self.write(&meta, format!("{key}/r{run}").as_bytes());
    }

    fn message(&mut self, message: &PublishedMessage<'_>) {
        self.write_messages(message, 1, Messages::new(message.body, Framing::Whole(1)));
    }

    fn packet(&mut self, first: &PublishedMessage<'_>, count: u32, bodies: Messages<'_>) {
        self.write_messages(first, count.into(), bodies);
    }

    fn gap(&mut self, stream: StreamId, first: u64, last: u64, capture_ns: i64) {
        let meta = self.meta(FeedRecord::Gap, self.index(stream), first, capture_ns);
        self.write(&meta, &last.to_le_bytes());
    }

    fn end_mark(&mut self, stream: StreamId, next: u64, capture_ns: i64) {
        let meta = FeedMeta {
            flags: self.part_flags,
            ..self.meta(FeedRecord::StreamBegin, self.index(stream), next, capture_ns)
        };
        let (names, mut put) = self.output();
        names.end_mark(&meta, &mut put);
    }

    fn stream_end(&mut self, stream: StreamId, capture_ns: i64) {
        let meta = self.meta(FeedRecord::StreamEnd, self.index(stream), 0, capture_ns);
        self.write(&meta, &[]);
        if let Some(Some(published)) = self.streams.get_mut(stream.0 as usize)
            && !std::mem::replace(&mut published.ended, true)
        {
            self.indexes.give_back(published.index);
        }
    }

    fn side_state(&mut self, key: &SessionKey, side: Side, live: bool, capture_ns: i64) {
        let of_session = self.streams.iter().flatten().filter(|published| published.session == *key);
        let newest = of_session.max_by_key(|published| published.begun);
        let stream = newest.map_or(StreamIndex::first(NO_STREAM), |published| published.index);
        let mut meta = self.meta(FeedRecord::SideState, stream, 0, capture_ns);
        meta.side = side.0;
        meta.flags = if live { FeedMeta::FLAG_LIVE } else { 0 };
        self.write(&meta, &[]);
    }

    /// A server in this process stops while the ring's lock is still held, so it learns the end from the header.
    fn finish(&mut self) {
        let Some(ring) = &mut self.ring else { return };
        ring.publish();
        ring.writer().set_state(RingState { has_ended: true, ..ring.writer().state() });
    }

    #[inline]
    fn turn(&mut self, now: i64) {
        if self.ring.as_ref().is_some_and(|ring| ring.writer().is_served() && !ring.writer().state().has_ended) {
            let (names, mut put) = self.output();
            names.serve(now, &mut put);
        }
        let Some(ring) = &mut self.ring else { return };
        if std::mem::take(&mut self.unpublished) {
            ring.publish();
            self.beat_at = now + BEAT_EVERY_NS;
        } else if now >= self.beat_at {
            ring.beat();
            self.beat_at = now + BEAT_EVERY_NS;
        }
        if now >= self.clock_at {
            self.clock_epoch = self.clock.look();
            self.clock_at = now + CLOCK_EVERY_NS;
        }
    }

    fn counts(&self) -> PublishCounts {
        self.counts
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sluice_base::wire::framing::segment::{Protocol, SessionId};

    use super::*;
    use crate::feed::follow::FeedFollower;
    use crate::{BlobConsumer, ConsumerSettings, Received, StartAt, Wait};

    #[test]
    fn names_of_open_streams_are_published_again() {
        let path = PathBuf::from(format!("/dev/shm/sluice-test-publish-{}", std::process::id()));
        let settings = PublishSettings {
            path: path.clone(),
            capacity: 64,
            arena_bytes: 1 << 17,
            huge_pages: false,
            numa_node: None,
            stamp: StampOrigin::File,
        };
        let mut publisher = FeedPublisher::new(settings);
        let origins = [CaptureClock::Recorder, CaptureClock::Device, CaptureClock::Nic];
        let origins = origins.map(|clock| publisher.origin(clock));
        assert_eq!(origins, [publisher.settings.stamp, StampOrigin::Device, StampOrigin::Hardware]);
        publisher.start().expect("a ring");
        let key =
            SessionKey { protocol: Protocol::IexTp, protocol_id: 0x8004, channel: 1, session: SessionId::default() };
        publisher.stream_begin(StreamId(0), &key, 0, 1, 5);
        publisher.stream_begin(StreamId(1), &key, 1, 1, 5);
        publisher.stream_end(StreamId(1), 6);
        for sequence in 1..=1_000_u64 {
            let body = sequence.to_le_bytes();
            publisher.message(&PublishedMessage {
                stream: StreamId(0),
                side: Side::B,
                sequence,
                capture_ns: 7,
                clock: CaptureClock::Recorder,
                send_ns: None,
                body: &body,
            });
            publisher.turn(sequence as i64);
        }
        let counts = publisher.counts();
        assert_eq!((counts.messages, counts.refused), (1_000, 0));
        assert!(counts.marks >= 3 + 1_000 / 32, "published again every half ring: {counts:?}");
        // A reader that attaches now finds the open stream within one ring length, and not the ended one.
        let mut late =
            BlobConsumer::<FeedMeta>::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("opens");
        let (mut body, mut published) = (Vec::new(), Vec::new());
        while let Some(record) = late.try_recv(&mut body) {
            if record.meta.kind == FeedRecord::StreamBegin as u8 {
                assert_eq!(record.meta.flags, FeedMeta::FLAG_REPEATED);
                published.push((record.meta.stream_index, String::from_utf8(body.clone()).expect("text")));
            }
        }
        assert!(!published.is_empty());
        assert!(published.iter().all(|(stream, text)| *stream == 0 && *text == format!("{key}/r0")), "{published:?}");
        // A reader that begins at the newest record knows the stream too.
        let mut follower = FeedFollower::open(&path, StartAt::Latest, &ConsumerSettings::default()).expect("opens");
        match follower.recv(Wait::Spin, Duration::ZERO).expect("reads") {
            Received::Record { record, .. } => assert_eq!(record.stream, Some(format!("{key}/r0").as_str())),
            other => panic!("{other:?}"),
        }
        publisher.stream_end(StreamId(0), 8);
        publisher.turn(2_000);
        let end = late.try_recv(&mut body).expect("published").meta;
        assert_eq!((end.kind, end.stream_index, end.sequence), (FeedRecord::StreamEnd as u8, 0, 0));
        assert_eq!(body, format!("{key}/r0").as_bytes());
        drop(publisher);
        assert!(!path.exists(), "the producer deletes its ring");
    }
}
