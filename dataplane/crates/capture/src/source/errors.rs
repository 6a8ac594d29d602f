//! Errors of a source, and the damage in a capture file.

use std::io;

/// Most damaged places in the list, so that a bad file does not use much memory. The count includes all.
pub const DAMAGE_MAX: usize = 1_000;

/// The reason why a source has no (more) frames.
#[derive(thiserror::Error, Debug)]
pub enum SourceError {
    /// The file cannot be opened.
    #[error("{name}: cannot open: {source}")]
    Open {
        /// The path, or `standard input`.
        name: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The system could not read the file. Damaged data is another case.
    #[error("{name}: read failed at byte {offset} of the uncompressed stream: {source}")]
    Read {
        /// The path, or `standard input`.
        name: String,
        /// The position in the uncompressed stream.
        offset: u64,
        /// The error of the system.
        source: io::Error,
    },
    /// Not a capture file, or a variant that sluice does not read.
    #[error("{name}: {what}")]
    Format {
        /// The path, or `standard input`.
        name: String,
        /// Its real format, and what to do.
        what: String,
    },
    /// The input has no byte, also after decompression.
    #[error("{name}: {what}")]
    Empty {
        /// The path, or `standard input`.
        name: String,
        /// It names the compression, if there is one.
        what: String,
    },
    /// A live source failed.
    #[error("interface {interface}: {what}")]
    Live {
        /// The interface.
        interface: String,
        /// The failed action and the next step.
        what: String,
    },
}

/// A damaged place in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// Offset in the uncompressed stream, bytes.
    pub offset: u64,
    /// The damage, and the part that was skipped.
    pub what: String,
}

/// The damage so far.
#[derive(Default)]
pub(super) struct DamageLog {
    pub(super) list: Vec<Damage>,
    pub(super) count: u64,
}

impl DamageLog {
    pub(super) fn report(&mut self, offset: u64, what: String) {
        self.count += 1;
        if self.list.len() < DAMAGE_MAX {
            self.list.push(Damage { offset, what });
        }
    }

    /// Adds text to the last place, if it is at `offset`.
    pub(super) fn add(&mut self, offset: u64, what: &str) {
        if let Some(last) = self.list.last_mut().filter(|last| last.offset == offset) {
            last.what.push_str(what);
        }
    }
}
