//! Keeps a few messages of the source in memory, and compares them with the stored ones.

use indicatif::ProgressBar;
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_store::read::catalog::Catalog;
use sluice_store::repair::difference::runs::count;
use sluice_store::repair::difference::window::Overlap;
use sluice_store::{Answer, QueryResult, RecordKind, Selection};

use super::source::{Access, Item, Request, Source};
use crate::offline::Failure;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::tap::Message;
use crate::offline::shown::failure;

/// The most messages that a thread keeps in memory at once: about 100 MB for most feeds.
pub(super) const SAMPLED_MAX: u64 = 1 << 19;
/// The most numbers of a short window, which is read into memory whole.
pub(super) const SHORT_MAX: u64 = 4096;
/// The most bytes of all samples. That is room for messages of 4 KiB; a packet has at most 1.5 KiB without jumbo frames.
const SAMPLED_BYTES_MAX: usize = 2 << 30;
/// A smaller offset is no clock's fault: the paths to two hosts differ by microseconds.
const OFFSET_NS_MIN: u64 = NANOS_PER_MILLI as u64;
/// Messages whose offsets differ by no more than this agree on one.
const SPREAD_NS_MAX: u64 = NANOS_PER_SECOND as u64;

/// A message that owns its bytes.
pub(super) struct OwnedMessage {
    /// Without its body and its envelope.
    pub head: Message<'static>,
    /// The body, then the encoded envelope.
    bytes: Vec<u8>,
    body_bytes: usize,
}

impl OwnedMessage {
    /// It takes over the memory of `old`.
    pub fn new(message: &Message<'_>, old: Option<OwnedMessage>) -> OwnedMessage {
        let Message { sequence, side, clock, capture_ns, send_ns, body, envelope } = *message;
        let mut bytes = old.map(|old| old.bytes).unwrap_or_default();
        body.clone_into(&mut bytes);
        envelope.inspect(|envelope| envelope.encode(sequence, &mut bytes));

        let head = Message { sequence, side, clock, capture_ns, send_ns, body: &[], envelope: None };
        OwnedMessage { head, bytes, body_bytes: body.len() }
    }

    pub fn lend(&self, take: impl FnOnce(&Message<'_>)) {
        let (body, encoded) = self.bytes.split_at(self.body_bytes);
        let envelope = Envelope::decode(self.head.sequence, encoded).map(|(envelope, _)| envelope);
        take(&Message { body, envelope: envelope.as_ref(), ..self.head });
    }
}

/// The answer to one request.
#[derive(Default)]
pub(super) struct Sample {
    /// In the order of their numbers.
    pub messages: Vec<OwnedMessage>,
}

/// Reads a sample for each request.
pub(super) fn read(source: &mut Source, requests: &[Request<'_>]) -> Result<Vec<Sample>, MergeError> {
    read_showing(source, requests, &ProgressBar::hidden())
}

/// The same, and `bar` counts the messages.
pub(super) fn read_showing(
    source: &mut Source,
    requests: &[Request<'_>],
    bar: &ProgressBar,
) -> Result<Vec<Sample>, MergeError> {
    let mut samples = Vec::from_iter(requests.iter().map(|_| Sample::default()));
    let mut bytes = 0;
    source.read(requests, Access::ByNumber, &mut |item| {
        let Item::Message(index, message) = item else { return Ok(()) };
        if samples[index].messages.is_empty() {
            bar.inc(count(requests[index].numbers));
        }
        let message = OwnedMessage::new(message, None);
        bytes += size_of_val(&message) + message.bytes.len();
        samples[index].messages.push(message);

        if bytes > SAMPLED_BYTES_MAX {
            let remedy = "repair a shorter time with --time";
            return Err(Failure::host(format!("the messages around the losses take more than 2 GiB: {remedy}")).into());
        }
        Ok(())
    })?;
    samples.iter_mut().for_each(|sample| sample.messages.sort_by_key(|message| message.head.sequence));
    Ok(samples)
}

/// How some messages of the source compare with the stored ones of the same numbers.
#[derive(Default)]
pub(super) struct Agreement {
    /// For each equal message: the source's capture time minus the store's.
    pub offsets_ns: Vec<i64>,
    pub different: usize,
}

/// What equal messages show of the source's clock.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Clock {
    /// It is the store's clock, or there are no equal messages.
    Same,
    /// It is so far ahead of the store's clock.
    Offset(i64),
    /// The messages disagree.
    Varies,
}

impl Agreement {
    /// `messages` are in the order of their numbers.
    pub fn of(messages: &[OwnedMessage], store: &Catalog, overlap: &Overlap) -> Result<Agreement, Failure> {
        let mut selection = Selection::of_stream(&overlap.key);
        selection.sequence = Some(overlap.numbers);
        let mut stored = Answer::open_in(store, &selection, false).map_err(failure)?;

        let mut agreement = Agreement::default();
        while let Some(result) = stored.step().map_err(failure)? {
            // Some framings have a whole packet in its first message. The other messages are empty, and prove nothing.
            if let QueryResult::Record(found) = result
                && found.header.kind == RecordKind::Message
                && !found.body.is_empty()
                && let Ok(at) = messages.binary_search_by_key(&found.header.sequence, |message| message.head.sequence)
            {
                messages[at].lend(|message| match message.body == found.body {
                    true => agreement.offsets_ns.push(message.capture_ns.saturating_sub(found.header.capture_ns)),
                    false => agreement.different += 1,
                });
            }
        }
        Ok(agreement)
    }

    pub fn equal(&self) -> usize {
        self.offsets_ns.len()
    }

    pub fn clock(mut self) -> Clock {
        self.offsets_ns.sort_unstable();
        let Some(&median_ns) = self.offsets_ns.get(self.equal() / 2) else { return Clock::Same };
        if self.offsets_ns[0].abs_diff(self.offsets_ns[self.equal() - 1]) > SPREAD_NS_MAX {
            return Clock::Varies;
        }
        if median_ns.unsigned_abs() >= OFFSET_NS_MIN { Clock::Offset(median_ns) } else { Clock::Same }
    }
}
