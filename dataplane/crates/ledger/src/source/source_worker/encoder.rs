//! The source's view of an encoder: how many bytes wait for it.

use super::EncoderEnd;
use crate::counters::EncodeCounter;
use crate::encode::item::EncodeJob;

/// The source's data about an encoder.
pub(super) struct Encoder {
    end: EncoderEnd,
    given: u64,
    /// Sizes of the chunks that it got, in a ring. The ring is longer than its queue and the chunk at work.
    sizes: Box<[u32]>,
    /// How many chunks it has finished, and the bytes of the others.
    done: u64,
    waiting_bytes: u64,
}

impl Encoder {
    pub(super) fn new(end: EncoderEnd) -> Encoder {
        let sizes = vec![0; 2 * end.jobs.capacity()].into();
        let done = end.done.get(EncodeCounter::Chunks);
        Encoder { end, given: done, sizes, done, waiting_bytes: 0 }
    }

    /// Bytes that it still has to compress.
    pub(super) fn waiting_bytes(&mut self) -> u64 {
        let done = self.end.done.get(EncodeCounter::Chunks).min(self.given);
        while self.done < done {
            self.waiting_bytes -= u64::from(self.sizes[self.done as usize % self.sizes.len()]);
            self.done += 1;
        }
        self.waiting_bytes
    }

    /// Gives it a chunk. Returns the chunk if its queue is full.
    pub(super) fn give(&mut self, job: EncodeJob) -> Result<(), EncodeJob> {
        let bytes = job.chunk.payload().len() as u32;
        // A chunk that the encoder took but did not report yet also counts. More chunks than `sizes` has cannot wait, but check it.
        if self.given - self.done >= self.sizes.len() as u64 {
            return Err(job);
        }
        self.end.jobs.push(job)?;
        self.sizes[self.given as usize % self.sizes.len()] = bytes;
        self.given += 1;
        self.waiting_bytes += u64::from(bytes);
        self.end.jobs.flush();
        Ok(())
    }
}
