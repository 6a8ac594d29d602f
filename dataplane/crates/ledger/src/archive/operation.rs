//! The disk operations of the archive's writer.

use crate::buffer::Replay;

/// An operation on a segment file. [`super::writer::ArchiveWriter::on_done`] takes its result before the next one comes.
#[derive(Clone, Debug)]
pub enum DiskOperation {
    /// Create the segment's file with these bytes, replace one that an earlier try left, and make its name durable.
    Create {
        /// Its number.
        segment: u64,
        /// Its header.
        header: Vec<u8>,
    },
    /// Write a record at `offset`: `head`, then each frame as it is.
    Write {
        /// The segment.
        segment: u64,
        /// Where.
        offset: u64,
        /// The record's header and index.
        head: Vec<u8>,
        /// Its frames.
        frames: Replay,
    },
    /// Make the segment's data durable.
    Sync {
        /// The segment.
        segment: u64,
    },
    /// Write the table at `end`, cut the file after it, and make this durable.
    Seal {
        /// The segment.
        segment: u64,
        /// Where its records end.
        end: u64,
        /// The table.
        table: Vec<u8>,
    },
    /// Delete the segment's file. A reader that has it open can continue.
    Delete {
        /// The segment.
        segment: u64,
    },
}

impl DiskOperation {
    /// The segment's number.
    pub fn segment(&self) -> u64 {
        match self {
            DiskOperation::Create { segment, .. }
            | DiskOperation::Write { segment, .. }
            | DiskOperation::Sync { segment }
            | DiskOperation::Seal { segment, .. }
            | DiskOperation::Delete { segment } => *segment,
        }
    }

    /// For a log line.
    pub fn name(&self) -> &'static str {
        match self {
            DiskOperation::Create { .. } => "create",
            DiskOperation::Write { .. } => "write",
            DiskOperation::Sync { .. } => "sync",
            DiskOperation::Seal { .. } => "seal",
            DiskOperation::Delete { .. } => "delete",
        }
    }
}

/// Why an operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskError {
    /// No space: the oldest segment is deleted if that frees space, and the operation is tried again.
    NoSpace,
    /// Anything else, as an errno: the writer begins another segment.
    Io(i32),
}
