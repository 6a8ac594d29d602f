//! The records that a user asks for. Commands, HTTP, C and Python give it the same meaning.

use std::collections::BTreeSet;

use sluice_runtime::config::capture::hours::SiteHours;

use crate::coverage::AskedDay;
use crate::read::reader::find_stream;
use crate::{RAW_PREFIX, Reader, Select, StoreError, StreamInfo, UNPLACED_PREFIX, Wanted, is_unplaced, selects};

/// Selects records. The default selects all, except unplaced packets and the raw frames of a feed whose messages are stored too.
/// All ranges include their ends.
///
/// A selection inside a gap has no record, and is partial:
///
/// ```
/// # mod sluice { pub use sluice_base::units; pub mod store { pub use sluice_store::*; } }
/// use sluice::store::{Answer, RecordKind, RecordMeta, Selection, SyncSettings, SyncStore};
/// use sluice::units::{Side, StreamId};
///
/// let folder = tempfile::tempdir()?;
/// let mut store = SyncStore::create(folder.path(), SyncSettings::default())?;
/// store.stream_begin_key(StreamId(0), "moldudp64/DAY/r0");
/// let message = |sequence, capture_ns| RecordMeta::message(StreamId(0), Side::A, sequence, capture_ns);
/// store.append(&message(1, 100), b"tick")?;
/// store.append(&RecordMeta { kind: RecordKind::Gap, ..message(2, 900) }, &8_u64.to_le_bytes())?;
/// store.append(&message(9, 900), b"tick")?;
/// store.close()?;
///
/// let mut selection = Selection::default();
/// selection.time = Some((400, 500));
/// let damage = Answer::open(folder.path(), &selection)?.known_damage();
/// assert!(damage[0].to_string().contains("messages 2 to 8"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Selection {
    /// One stream: its key, or a part that only this key or the runs of one numbering contain. A multicast group with its port selects all runs of its channel.
    pub stream: Option<String>,
    /// Sequences. They need `stream`, unless the store has only one.
    pub sequence: Option<(u64, u64)>,
    /// Capture times, UTC ns. Not together with `sequence`. It also has the messages that came later to fill a gap of this time.
    pub time: Option<(i64, i64)>,
    /// Arrival indexes, to continue an earlier answer. Not together with `stream`, `sequence` or `time`.
    pub arrival: Option<(u64, u64)>,
    /// The unplaced packets instead of the messages.
    pub unplaced: bool,
    /// The original frames of all sides instead of the messages. `stream` then selects those that were sent to its channel.
    #[doc(hidden)]
    pub raw: bool,
    /// A trading day, in place of `time`. Each channel gets its own range for it.
    #[doc(hidden)]
    pub day: Option<AskedDay>,
    /// They win over the stored trading hours.
    #[doc(hidden)]
    pub hours: Option<SiteHours>,
    /// The whole keys of several streams, in place of `stream`. Only `time` can go with them.
    #[doc(hidden)]
    pub runs: BTreeSet<String>,
}

impl Selection {
    /// All records of one stream.
    #[doc(hidden)]
    pub fn of_stream(key: impl Into<String>) -> Selection {
        Selection { stream: Some(key.into()), ..Selection::default() }
    }

    /// All records from one capture time to another.
    #[doc(hidden)]
    pub fn between(first_ns: i64, last_ns: i64) -> Selection {
        Selection { time: Some((first_ns, last_ns)), ..Selection::default() }
    }

    /// Whether it selects messages up to a time, so that some of them can have come later.
    pub(super) fn can_have_late_end(&self) -> bool {
        !self.unplaced && !self.raw && self.time.is_some_and(|(_, to_ns)| to_ns != i64::MAX)
    }

    /// Selects the segments to open.
    pub(crate) fn wanted(&self) -> Wanted {
        let stream = if self.unplaced { Some(UNPLACED_PREFIX.into()) } else { self.stream.clone() };
        Wanted { stream, sequence: self.sequence, time: self.time }
    }

    /// The stream that the selection names, or the only one that its sequences can mean.
    pub(crate) fn stream_among(&self, streams: &[StreamInfo]) -> Result<Option<usize>, StoreError> {
        let known =
            BTreeSet::from_iter(streams.iter().map(|stream| &stream.key).filter(|&key| self.runs.contains(key)));
        if let Some(unknown) = self.runs.iter().find(|run| !known.contains(run)) {
            return Err(StoreError::Unsupported(format!(
                "the store has no run {unknown:?}: give the whole name of a stream"
            )));
        }

        let refusal = |text: &str| Err(StoreError::Unsupported(text.into()));
        let asks_unplaced = self.unplaced || self.stream.as_deref().is_some_and(is_unplaced);

        // A text that fits a feed's messages and its raw frames means the messages.
        let text = self.stream.as_deref().unwrap_or_default();
        let is_raw = |key: &str| key.starts_with(RAW_PREFIX);
        let fits_messages = |key: &str| !is_raw(key) && !is_unplaced(key) && selects(key, text);
        let means_messages = !self.raw && streams.iter().any(|stream| fits_messages(&stream.key));
        let is_selected = |stream: usize| {
            let key = &streams[stream].key;
            is_unplaced(key) == asks_unplaced && !(means_messages && is_raw(key))
        };
        match self {
            Selection { sequence: Some(_), time: Some(_), .. } => {
                refusal("give either sequence numbers or times, not both")
            }
            Selection { arrival: Some(_), stream, sequence, time, .. }
                if stream.is_some() || sequence.is_some() || time.is_some() =>
            {
                refusal("give arrival indexes without a stream, sequence numbers or times")
            }
            Selection { stream: Some(wanted), .. } => match streams.iter().position(|stream| stream.key == *wanted) {
                Some(stream) => Ok(Some(stream)),
                None => find_stream(streams, wanted, is_selected).map(Some),
            },
            Selection { sequence: Some(_), .. } if (0..streams.len()).any(is_selected) => {
                find_stream(streams, "", is_selected).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The query for a reader. `stream` is the result of [`Selection::stream_among`], as a place in the reader's list.
    pub(crate) fn select(&self, reader: &Reader, stream: Option<usize>) -> Select {
        if let Some((first, last)) = self.arrival {
            // Later, a record can still come before one that is there. A user who continues after the last one would miss it.
            let settled = if reader.is_live() { reader.settled().0.saturating_sub(1) } else { u64::MAX };
            return Select::Arrival { first, last: last.min(settled) };
        }
        let (first, last) = self.sequence.unwrap_or((0, u64::MAX));
        match (self.time, stream) {
            (Some((from, to)), stream) => Select::Time { from, to, stream },
            (None, Some(stream)) => Select::Sequence { stream, first, last },
            // With sequences, the store has no stream of the selected kind. Its damage may have had one.
            (None, None) => Select::All,
        }
    }
}
