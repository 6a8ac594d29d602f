//! Collects the small writes of an export, because the caller's writer can take a lock for each.

use std::io::{self, Write};

/// It stays in the CPU's second cache, and has some hundred frames.
const BATCH_BYTES: usize = 64 * 1024;

/// Unlike a `BufWriter`, it writes nothing when it is dropped. After a failed write, that would wait for a stalled client again.
pub(super) struct Batched<W> {
    out: W,
    waiting: Vec<u8>,
}

impl<W: Write> Batched<W> {
    pub fn new(out: W) -> Batched<W> {
        Batched { out, waiting: Vec::with_capacity(2 * BATCH_BYTES) }
    }

    #[inline(never)]
    fn write_waiting(&mut self) -> io::Result<()> {
        let written = self.out.write_all(&self.waiting);
        self.waiting.clear();
        written
    }
}

impl<W: Write> Write for Batched<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline(always)]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.waiting.extend_from_slice(bytes);
        if self.waiting.len() >= BATCH_BYTES { self.write_waiting() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_waiting()?;
        self.out.flush()
    }
}
