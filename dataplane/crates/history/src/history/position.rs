//! The position of a reader in a feed, stored in a file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use sluice_base::sys::durable::{self, Durability};
use sluice_base::text_file;
use sluice_store::parts::PARTS_MAX;

/// Largest file: 9,216 streams with keys of 256 bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Most streams in a position: as many as a ring can have. Only the newest are stored.
pub(super) const STREAMS_MAX: usize = 4_096;
/// The version of the file's format. Readers ignore keys that they do not know, so a new key needs no new version.
const VERSION: u32 = 1;
/// The version for a feed with parts. A reader of version 1 would continue in one part only, so it must refuse the file.
const VERSION_PARTS: u32 = 2;
/// The version for a [`Beginning`]. It has no last message, which readers of the other versions need.
const VERSION_BEGINNING: u32 = 3;
/// Most ended streams in a position. They matter while a part's place is before their end, and if a repair stores them again.
pub(super) const ENDED_MAX: usize = 1_024;

/// The position of a reader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    version: u32,
    /// The stream of the last message or gap that the reader returned. A late fill or a repaired message that came in its place does not
    /// count. A gap of messages that neither the ring nor the store has counts only as the first record.
    pub stream: String,
    /// Its sequence; for a gap, the last one.
    pub sequence: u64,
    /// Its capture time, UTC ns.
    pub capture_ns: i64,
    /// The streams that have not ended.
    pub streams: Vec<StreamPosition>,
    /// A checksum of the last record, if it is a message. It shows a store that has another message under the same number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) digest: Option<u32>,
    /// An arrival index before which the reader has returned everything. If retention stops exactly there, nothing is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) arrival: Option<u64>,
    /// The place in each part of the store. Records after it can have been returned too: the streams show that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) parts: Vec<PartPosition>,
    /// The streams that ended last, oldest first. Up to 0.7.0, only a position with parts had them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ended: Option<Vec<StreamPosition>>,
    /// By key, the first sequence that the reader has returned of a named stream. Only a repair below it is missed without a gap.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) first: BTreeMap<String, u64>,
    /// Imported messages before this capture time are not wanted, unless the position names their stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) since_ns: Option<i64>,
    /// With [`Beginning::Oldest`]: the arrival indexes that retention had deleted in all parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deleted: Option<u64>,
    /// Further ended streams, as releases up to 0.8.0 wrote them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) repaired: Vec<StreamPosition>,
    /// How far the reader has returned or reported the repairs in each part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) searched: Vec<SearchedPart>,
    /// With parts: streams that the position does not have begin at this capture time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) from_ns: Option<i64>,
    /// Only if no message is before the position. `stream` is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) begin: Option<Beginning>,
}

/// Where a reader began.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Beginning {
    Oldest,
    /// In the stream that the position has.
    Sequence(u64),
    Time(i64),
    /// At the position's `from_ns`, or else at its `parts`. Its `capture_ns` was the latest time in the store.
    Live,
}

/// The position of a reader in one part of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct PartPosition {
    /// The number of the part; `None` for the store's own directory.
    pub part: Option<usize>,
    /// An arrival index before which the reader has returned everything.
    pub arrival: u64,
    /// When the part's newest segment was made. It shows a part that was emptied and written again.
    pub created_ns: Option<i64>,
    /// The part had no later record.
    pub at_end: bool,
}

impl PartPosition {
    pub fn of_empty(part: Option<usize>) -> PartPosition {
        PartPosition { part, arrival: 0, created_ns: None, at_end: true }
    }
}

/// The arrival index of a part before which a reader knows all repairs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct SearchedPart {
    pub part: Option<usize>,
    pub arrival: u64,
}

/// What a position has about the parts of a store. It stays right for all later records.
pub(super) struct Checkpoint {
    pub parts: Vec<PartPosition>,
    pub from_ns: Option<i64>,
}

/// The change of a position by one record.
pub(super) struct Move {
    pub key: Arc<str>,
    /// The next sequence of the stream.
    pub next: u64,
    pub moved: Moved,
}

/// The effect of a record on its stream.
pub(super) enum Moved {
    Begun,
    /// A message or a gap.
    Passed {
        capture_ns: i64,
        digest: Option<u32>,
    },
    Ended,
}

/// The position of a reader in one stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamPosition {
    /// Its key.
    pub key: String,
    /// The next sequence.
    pub next: u64,
}

impl Position {
    pub(super) fn new(stream: String, sequence: u64, capture_ns: i64, streams: Vec<StreamPosition>) -> Position {
        Position {
            version: VERSION,
            stream,
            sequence,
            capture_ns,
            streams,
            ended: Some(Vec::new()),
            ..Position::default()
        }
    }

    pub(super) fn into_beginning(self, beginning: Beginning) -> Position {
        Position { version: VERSION_BEGINNING, begin: Some(beginning), ..self }
    }

    /// Adds a stream that the position does not have. Returns whether it did.
    pub(super) fn begin_stream(&mut self, key: &str, next: u64) -> bool {
        let is_new = self.streams.iter().all(|stream| stream.key != key);
        if is_new {
            self.apply(&Move { key: key.into(), next, moved: Moved::Begun });
        }
        is_new
    }

    /// The same position in a feed with parts.
    pub(super) fn in_parts(mut self, checkpoint: Checkpoint) -> Position {
        self.set_checkpoint(checkpoint);
        self
    }

    pub(super) fn set_checkpoint(&mut self, Checkpoint { parts, from_ns }: Checkpoint) {
        self.version = self.version.max(VERSION_PARTS);
        self.parts = parts;
        self.from_ns = from_ns;
    }

    pub(super) fn has_parts(&self) -> bool {
        self.version == VERSION_PARTS
    }

    /// Continues by one record.
    pub(super) fn apply(&mut self, Move { key, next, moved }: &Move) {
        self.arrival = None;
        let open = self.streams.iter().rposition(|stream| stream.key == **key);
        if open.is_none() || matches!(moved, Moved::Ended) {
            let ended = self.ended.get_or_insert_default();
            ended.retain(|stream| stream.key != **key);
            if matches!(moved, Moved::Ended) {
                ended.drain(..ended.len().saturating_sub(ENDED_MAX - 1));
                ended.push(StreamPosition { key: key.to_string(), next: *next });
            }
        }
        match (open, moved) {
            (Some(place), Moved::Ended) => drop(self.streams.remove(place)),
            (None, Moved::Ended) => {}
            (Some(place), _) => self.streams[place].next = *next,
            (None, _) => {
                self.streams.drain(..self.streams.len().saturating_sub(STREAMS_MAX - 1));
                self.streams.push(StreamPosition { key: key.to_string(), next: *next });
            }
        }
        if let Moved::Passed { capture_ns, digest } = *moved {
            if self.begin.take().is_some() {
                self.deleted = None;
                self.version = if self.parts.is_empty() { VERSION } else { VERSION_PARTS };
            }
            (**key).clone_into(&mut self.stream);
            (self.sequence, self.capture_ns, self.digest) = (next.saturating_sub(1), capture_ns, digest);
        }
    }

    /// Reads a position; `None` if there is no file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a position.
    pub fn read(path: &Path) -> io::Result<Option<Position>> {
        let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
        let bytes = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(file) if !file.is_file() || file.len() > FILE_BYTES_MAX => {
                return Err(invalid("is not a cursor file: choose another name".into()));
            }
            metadata => metadata.and_then(|_| fs::read(path))?,
        };
        let no_cursor =
            |why: String| invalid(format!("is not a cursor file ({why}): choose another name, or delete it"));
        let text =
            text_file::decode(&bytes).exact().map_err(|error| no_cursor(format!("invalid text at {}", error.place)))?;
        let position: Position = serde_json::from_str(&text).map_err(|error| no_cursor(error.to_string()))?;
        match position.version {
            _ if position.parts.iter().any(|part| part.part >= Some(PARTS_MAX)) => {
                Err(invalid(format!("is not a cursor file: a store has at most {PARTS_MAX} parts")))
            }
            VERSION | VERSION_PARTS => Ok(Some(position)),
            VERSION_BEGINNING if position.begin.is_some() => Ok(Some(position)),
            VERSION_BEGINNING => Err(invalid("has version 3, but no key \"begin\": delete it".into())),
            version => Err(invalid(format!("has version {version}, but this build reads only versions 1 to 3"))),
        }
    }

    /// Writes the position. After a crash, the file has this position or the one before.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        // A reader can save after each record, so only the first write syncs the directory.
        // An earlier position only repeats records. Without the file, the next reader could miss some.
        let durability = if path.exists() { Durability::Data } else { Durability::DataAndName };
        durable::write(path, ".partial", &serde_json::to_vec(self)?, durability)
    }
}
