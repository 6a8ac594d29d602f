//! Publishes a feed in a real ring, and writes down each record that a reader gets.

use sluice::internal::feed::arbiter::publish::{PublishCounts, PublishedMessage};
use sluice::internal::ring::feed::publish::{FeedPublisher, PublishSettings};
use sluice::internal::ring::{BlobConsumer, ConsumerSettings, StartAt};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::feed_record::{FeedMeta, FeedRecord, StampOrigin};
use sluice::internal::wire::framing::segment::Messages;

use super::*;

pub struct Witness {
    feed: String,
    lines: Arc<Mutex<Lines>>,
    /// Otherwise the ring gets each message by itself.
    passes_packets: bool,
    publisher: FeedPublisher,
    reader: BlobConsumer<FeedMeta>,
    _folder: tempfile::TempDir,
}

impl Witness {
    /// The ring is small, so that its keys often fall due inside a packet.
    pub fn new(feed: &str, lines: Arc<Mutex<Lines>>, passes_packets: bool) -> Witness {
        let folder = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let path = folder.path().join("ring");
        let mut publisher = FeedPublisher::new(PublishSettings {
            path: path.clone(),
            capacity: 1024,
            arena_bytes: 1 << 17,
            huge_pages: false,
            numa_node: None,
            stamp: StampOrigin::Software,
        });
        publisher.start().expect("a ring");

        let reader = BlobConsumer::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("opens");
        Witness { feed: feed.into(), lines, passes_packets, publisher, reader, _folder: folder }
    }

    /// Most events have the time of the host, which is left out.
    fn read(&mut self) {
        let mut lines = self.lines.lock().expect("no panic");
        let lines = lines.entry(self.feed.clone()).or_default();
        let mut body = Vec::new();
        while let Some(record) = self.reader.try_recv(&mut body) {
            let mut meta = record.meta;
            let has_own_time = meta.kind == FeedRecord::Message as u8 || meta.flags & FeedMeta::FLAG_END_MARK != 0;
            meta.capture_ns *= i64::from(has_own_time);
            lines.push(format!("{meta:?} {}", body.escape_ascii()));
        }
        assert_eq!(self.reader.lapped(), 0);
    }
}

impl Publisher for Witness {
    fn start(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64, capture_ns: i64) {
        self.publisher.stream_begin(stream, key, run, base, capture_ns);
    }

    fn message(&mut self, message: &PublishedMessage<'_>) {
        self.publisher.message(message);
        self.read();
    }

    fn packet(&mut self, first: &PublishedMessage<'_>, count: u32, bodies: Messages<'_>) {
        if self.passes_packets {
            self.publisher.packet(first, count, bodies);
        } else {
            for (sequence, body) in (first.sequence..).zip(bodies).take(count as usize) {
                self.publisher.message(&PublishedMessage { sequence, body, ..*first });
            }
        }
        self.read();
    }

    fn gap(&mut self, stream: StreamId, first: u64, last: u64, capture_ns: i64) {
        self.publisher.gap(stream, first, last, capture_ns);
    }

    fn end_mark(&mut self, stream: StreamId, next: u64, capture_ns: i64) {
        self.publisher.end_mark(stream, next, capture_ns);
    }

    fn stream_end(&mut self, stream: StreamId, capture_ns: i64) {
        self.publisher.stream_end(stream, capture_ns);
    }

    fn side_state(&mut self, key: &SessionKey, side: Side, live: bool, capture_ns: i64) {
        self.publisher.side_state(key, side, live, capture_ns);
    }

    fn finish(&mut self) {
        self.read();
    }

    fn turn(&mut self, _: i64) {}

    fn counts(&self) -> PublishCounts {
        self.publisher.counts()
    }
}
