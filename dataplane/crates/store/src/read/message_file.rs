//! Gives the messages of a [`MessageFile`] in the same batches as those of a store.

use std::sync::{Mutex, PoisonError};

use sluice_base::wire::tri::{RecordHeader, RecordKind};

use crate::segments::message_file::{FileMessages, MessageFile};
use crate::{Batch, Located, Selection, Step, StoreError};

/// About the records of a chunk.
const BATCH_RECORDS: usize = 512;

/// The messages of a file that are in memory.
#[derive(Default)]
struct FileBatch {
    records: Vec<Located>,
    bytes: Vec<u8>,
    /// All messages so far.
    messages: u64,
}

impl FileBatch {
    #[inline(always)]
    fn push(&mut self, capture_ns: i64, body: &[u8]) {
        let length = body.len() as u32;
        let event = RecordHeader::of_event(RecordKind::Message, self.messages + 1, capture_ns);
        let header = RecordHeader { body_bytes: length, wire_bytes: length, ..event };
        self.records.push(Located::new(0, self.messages, header, self.bytes.len()));
        self.bytes.extend_from_slice(body);
        self.messages += 1;
    }
}

pub(super) struct FileReading {
    /// `None` at the end. The lock only keeps an answer shareable between threads.
    messages: Option<Mutex<Box<dyn FileMessages>>>,
    times: Option<(i64, i64)>,
    batch: FileBatch,
}

impl FileReading {
    /// Without an index, a file can only leave out times.
    pub fn new(file: &dyn MessageFile, selection: &Selection) -> Result<FileReading, StoreError> {
        assert!(selection.sequence.is_none() && selection.arrival.is_none(), "such a selection needs a store");
        let messages = (!selection.unplaced).then(|| file.open()).transpose()?.map(Mutex::new);
        Ok(FileReading { messages, times: selection.time, batch: FileBatch::default() })
    }

    pub fn is_at_end(&self) -> bool {
        self.messages.is_none()
    }

    #[inline(never)]
    pub fn next_batch(&mut self, records_max: usize) -> Result<Option<Step<'_>>, StoreError> {
        self.batch.records.clear();
        while self.batch.records.is_empty() {
            let Some(messages) = &mut self.messages else { return Ok(None) };
            let messages = messages.get_mut().unwrap_or_else(PoisonError::into_inner);
            self.batch.bytes.clear();
            messages.read(records_max.min(BATCH_RECORDS), &mut |capture_ns, body| self.batch.push(capture_ns, body))?;
            if self.batch.records.is_empty() {
                let damage = messages.damage();
                self.messages = None;
                return Ok(damage.map(|damage| Err(Box::new(damage))));
            }
            if let Some((from_ns, to_ns)) = self.times {
                self.batch.records.retain(|record| (from_ns..=to_ns).contains(&record.header.capture_ns));
            }
        }
        Ok(Some(Ok(Batch::new(&self.batch.records, &self.batch.bytes, None))))
    }
}
