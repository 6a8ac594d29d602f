//! Reads and decompresses a file on a second thread. The threads exchange whole buffers, so the bytes are not copied again.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use sluice_base::sys::process::signal;

/// Bytes of a piece. Each piece wakes a thread, so it has some thousand packets.
const PIECE_BYTES: usize = 512 << 10;
/// Free bytes before a piece, for the record that begins in the piece before it. Larger records cost a copy of the piece.
const ROOM_BYTES: usize = 16 << 10;
/// Most pieces that are read ahead.
const PIECES: usize = 4;

/// Bytes of the stream, in `buffer[unread]`.
#[derive(Default)]
struct Piece {
    buffer: Vec<u8>,
    unread: Range<usize>,
    /// After these bytes the stream ends, or has this error.
    last: Option<io::Result<()>>,
}

impl Piece {
    /// Fills `buffer` with calls of at most `call_bytes`.
    fn read(reader: &mut dyn Read, mut buffer: Vec<u8>, call_bytes: usize) -> Piece {
        buffer.resize(ROOM_BYTES + PIECE_BYTES, 0);
        let (mut end, mut last) = (ROOM_BYTES, None);
        while end < buffer.len() && last.is_none() {
            let room = (buffer.len() - end).min(call_bytes);
            match reader.read(&mut buffer[end..end + room]) {
                Ok(0) => last = Some(Ok(())),
                Ok(read) => end += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => last = Some(Err(error)),
            }
        }
        Piece { buffer, unread: ROOM_BYTES..end, last }
    }
}

/// A stream that another thread reads. That thread ends with the stream, or soon after this is dropped.
pub(super) struct Ahead {
    full: Receiver<Piece>,
    empty: SyncSender<Vec<u8>>,
    piece: Piece,
}

impl Ahead {
    /// Gives `reader` to a new thread. Returns it if the host refuses a thread.
    pub(super) fn start<R: Read + Send + 'static>(reader: R, call_bytes: usize) -> Result<Ahead, R> {
        let (give, given) = sync_channel::<R>(1);
        let (filled, full) = sync_channel(PIECES);
        let (empty, emptied) = sync_channel(PIECES);
        let work = move || {
            let Ok(mut reader) = given.recv() else { return };
            for buffer in std::iter::repeat_n(Vec::new(), PIECES - 1).chain(emptied) {
                let piece = Piece::read(&mut reader, buffer, call_bytes);
                let is_last = piece.last.is_some();
                if filled.send(piece).is_err() || is_last {
                    return;
                }
            }
        };
        // Without a thread, the channel has no receiver.
        let _ = signal::shielded(|| std::thread::Builder::new().name("sluice-read".into()).spawn(work));
        give.send(reader).map(|()| Ahead { full, empty, piece: Piece::default() }).map_err(|unsent| unsent.0)
    }

    /// Waits for the next piece, if the current one is used up.
    fn refill(&mut self) {
        if self.piece.unread.is_empty() && self.piece.last.is_none() {
            // The thread has ended if it has read the last piece.
            let _ = self.empty.send(std::mem::take(&mut self.piece.buffer));
            let failed =
                |_| Piece { last: Some(Err(io::Error::other("the reading thread failed"))), ..Piece::default() };
            self.piece = self.full.recv().unwrap_or_else(failed);
        }
    }

    /// Replaces `buffer` by one with `buffer[kept]` and the next bytes of the stream, and returns their place. With `None`,
    /// `buffer` stays as it is, and the caller must [read](Read::read).
    pub(super) fn exchange(&mut self, buffer: &mut Vec<u8>, kept: Range<usize>) -> Option<Range<usize>> {
        self.refill();
        let Range { start, end } = self.piece.unread;
        let begin = start.checked_sub(kept.len()).filter(|_| start < end)?;
        self.piece.buffer[begin..start].copy_from_slice(&buffer[kept]);
        std::mem::swap(buffer, &mut self.piece.buffer);
        self.piece.unread = 0..0;
        Some(begin..end)
    }
}

impl Read for Ahead {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.refill();
        if self.piece.unread.is_empty() {
            return self.piece.last.replace(Ok(())).unwrap_or(Ok(())).map(|()| 0);
        }
        let read = (&self.piece.buffer[self.piece.unread.clone()]).read(buffer)?;
        self.piece.unread.start += read;
        Ok(read)
    }
}
