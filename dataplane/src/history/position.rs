//! The position of a reader in a feed, stored in a file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Largest file: 4,096 streams with keys of 256 bytes.
const FILE_BYTES_MAX: u64 = 2 << 20;
/// Most streams in a position: as many as a ring can have. Only the newest are stored.
pub(super) const STREAMS_MAX: usize = 4_096;
/// The version of the file's format. Readers ignore keys that they do not know, so a new key needs no new version.
const VERSION: u32 = 1;

/// The position of a reader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    version: u32,
    /// The stream of the last message or gap that the reader returned.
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
        Position { version: VERSION, stream, sequence, capture_ns, streams, digest: None, arrival: None }
    }

    /// Continues by one record.
    pub(super) fn apply(&mut self, Move { key, next, moved }: &Move) {
        self.arrival = None;
        match (self.streams.iter().rposition(|stream| stream.key == **key), moved) {
            (Some(place), Moved::Ended) => drop(self.streams.remove(place)),
            (None, Moved::Ended) => {}
            (Some(place), _) => self.streams[place].next = *next,
            (None, _) => {
                self.streams.drain(..self.streams.len().saturating_sub(STREAMS_MAX - 1));
                self.streams.push(StreamPosition { key: key.to_string(), next: *next });
            }
        }
        if let Moved::Passed { capture_ns, digest } = *moved {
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
        let position: Position = serde_json::from_slice(&bytes)
            .map_err(|error| invalid(format!("is not a cursor file ({error}): choose another name, or delete it")))?;
        match position.version {
            VERSION => Ok(Some(position)),
            version => Err(invalid(format!("has version {version}, but this build reads only version {VERSION}"))),
        }
    }

    /// Writes the position. After a crash, the file has this position or the one before.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let mut name = path.as_os_str().to_os_string();
        name.push(".partial");
        let partial = PathBuf::from(name);
        let mut file = File::create(&partial)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_data()?;
        fs::rename(&partial, path)
    }
}
