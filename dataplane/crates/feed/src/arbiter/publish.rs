//! The interface between an arbiter and the publisher of its merged stream.
//!
//! The publisher gets each message in order, before the store does. It never waits: a message that it cannot take counts as
//! refused.

use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::segment::{Messages, SessionKey};

/// A message as it is published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishedMessage<'a> {
    /// The stream.
    pub stream: StreamId,
    /// The side that delivered it.
    pub side: Side,
    /// Its sequence in the feed.
    pub sequence: u64,
    /// Capture time, UTC ns.
    pub capture_ns: i64,
    /// The clock of that time.
    pub clock: CaptureClock,
    /// The publisher's send time; `None` if the protocol has none.
    pub send_ns: Option<i64>,
    /// Its body.
    pub body: &'a [u8],
}

/// The counters of a publisher.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PublishCounts {
    /// Messages published.
    pub messages: u64,
    /// Other records: gaps, beginnings (repeated ones too) and ends of streams, side states.
    pub marks: u64,
    /// Messages that could not be published.
    pub refused: u64,
}

/// Takes a merged stream, in order. Late fills are not published: a published gap stays a gap.
pub trait Publisher: Send {
    /// Once, on the thread that will publish, before the first record: makes the memory (by first touch).
    ///
    /// # Errors
    /// One line for the user.
    fn start(&mut self) -> Result<(), String>;

    /// A stream begins; nothing below `base` will come. Before anything else of the stream.
    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64, capture_ns: i64);

    /// The stream that begins next continues a run at the end of the store.
    fn set_continued(&mut self) {}

    /// The next message of its stream.
    fn message(&mut self, message: &PublishedMessage<'_>);

    /// The next `count` messages of its stream, which came in one packet. `first` describes the first one, except for its body.
    fn packet(&mut self, first: &PublishedMessage<'_>, count: u32, bodies: Messages<'_>) {
        for (sequence, body) in (first.sequence..first.sequence + u64::from(count)).zip(bodies) {
            self.message(&PublishedMessage { sequence, body, ..*first });
        }
    }

    /// `first..=last` is lost on every side; before the message that follows it.
    fn gap(&mut self, stream: StreamId, first: u64, last: u64, capture_ns: i64);

    /// The feed has marked the end of the stream: `next` is the number after its last message.
    fn end_mark(&mut self, _stream: StreamId, _next: u64, _capture_ns: i64) {}

    /// Nothing of the stream follows.
    fn stream_end(&mut self, stream: StreamId, capture_ns: i64);

    /// A side of a session went down or came back.
    fn side_state(&mut self, key: &SessionKey, side: Side, live: bool, capture_ns: i64);

    /// Nothing follows, except further turns.
    fn finish(&mut self) {}

    /// Once per turn of the arbiter, after its messages: wakes sleeping readers and sends a heartbeat. `now` is monotonic ns.
    fn turn(&mut self, now: i64);

    /// Its counters.
    fn counts(&self) -> PublishCounts;
}
