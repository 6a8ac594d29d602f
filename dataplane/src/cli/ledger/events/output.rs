//! Standard output for lines that must survive a kill. A cursor may pass only lines that are safe.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_base::sys::poll::{self, PollEvents};

/// A pipe takes a write of up to this many bytes completely or not at all (pipe(7)).
const PIPE_BUF: usize = 4_096;
/// Time between two checks whether the reader of a pipe has read all.
const CHECK_EVERY: Duration = Duration::from_millis(1);

/// An offset in a file. The device is left out, because its number can change with a restart of the host.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct FileOffset {
    inode: u64,
    bytes: u64,
}

enum Kind {
    File,
    Pipe,
    /// A terminal or a socket; or there is no cursor.
    Other,
}

/// What an earlier process wrote after its last cursor.
struct Earlier {
    /// The output, opened for reading.
    file: File,
    at: u64,
    end: u64,
}

pub(super) struct Output {
    file: File,
    kind: Kind,
    earlier: Option<Earlier>,
}

impl Output {
    /// `left` is the offset that the cursor of an earlier process names.
    pub(super) fn open(has_cursor: bool, left: Option<FileOffset>) -> io::Result<Output> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let facts = file.metadata()?;
        let kind = match facts.file_type() {
            kind if has_cursor && kind.is_file() => Kind::File,
            kind if has_cursor && kind.is_fifo() => Kind::Pipe,
            _ => Kind::Other,
        };
        let log = File::from(io::stderr().as_fd().try_clone_to_owned()?).metadata()?;
        if matches!(kind, Kind::File) && (log.dev(), log.ino()) == (facts.dev(), facts.ino()) {
            tracing::warn!(
                "the log goes into the file of the events: after a kill, events can be repeated; give it another file"
            );
        }
        let left = left.filter(|left| facts.is_file() && left.inode == facts.ino() && left.bytes < facts.len());
        // A shell opens the output only for writing.
        let readable = |left: FileOffset| {
            Some(Earlier { file: File::open("/proc/self/fd/1").ok()?, at: left.bytes, end: facts.len() })
        };
        Ok(Output { file, kind, earlier: left.and_then(readable) })
    }

    /// Writes complete lines.
    pub(super) fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let mut rest = &lines[self.written_earlier(lines)?..];
        if !matches!(self.kind, Kind::Pipe) {
            return self.file.write_all(rest);
        }
        while !rest.is_empty() {
            // So a kill cuts no line, except one that is longer than a piece.
            let end = rest[..rest.len().min(PIPE_BUF)].iter().rposition(|&byte| byte == b'\n');
            let end = end.or_else(|| rest.iter().position(|&byte| byte == b'\n')).map_or(rest.len(), |end| end + 1);
            self.file.write_all(&rest[..end])?;
            rest = &rest[end..];
        }
        Ok(())
    }

    /// How many of these bytes the file already has at their offset. Writing the rest also completes a line that a kill has cut.
    fn written_earlier(&mut self, lines: &[u8]) -> io::Result<usize> {
        let Some(mut earlier) = self.earlier.take() else { return Ok(0) };
        let mut found = vec![0; (earlier.end - earlier.at).min(lines.len() as u64) as usize];
        if earlier.file.read_exact_at(&mut found, earlier.at).is_ok() && lines.starts_with(&found) {
            earlier.at += found.len() as u64;
            self.earlier = Some(earlier).filter(|earlier| earlier.at < earlier.end);
            return Ok(found.len());
        }
        // Another program wrote here, or the filters have changed. These bytes stay, and the events begin in a new line.
        tracing::warn!("the output has other lines after the cursor's place: events can be repeated");
        let mut last = *b"\n";
        if earlier.file.read_exact_at(&mut last, earlier.end - 1).is_ok() && last != *b"\n" {
            self.file.write_all(b"\n")?;
        }
        Ok(0)
    }

    /// Waits until the lines are on the disk, or the reader of the pipe has read them. For a file, returns the offset after them.
    pub(super) fn settle(&mut self) -> io::Result<Option<FileOffset>> {
        match self.kind {
            Kind::File => {
                self.file.sync_data()?;
                let facts = self.file.metadata()?;
                if facts.nlink() == 0 {
                    return Err(io::Error::other(
                        "the file was deleted: the cursor stays before the events that went into it",
                    ));
                }
                let bytes = self.earlier.as_ref().map_or(facts.len(), |earlier| earlier.at);
                return Ok(Some(FileOffset { inode: facts.ino(), bytes }));
            }
            Kind::Pipe => {
                while poll::unread_bytes(self.file.as_fd())? > 0 {
                    let is_closed = poll::wait([(self.file.as_fd(), PollEvents::Broken)], Some(CHECK_EVERY))? != 0;
                    if is_closed && poll::unread_bytes(self.file.as_fd())? > 0 {
                        return Err(ErrorKind::BrokenPipe.into());
                    }
                }
            }
            Kind::Other => {}
        }
        Ok(None)
    }
}
