//! A file that is no store, but has the messages of one stream in their order. It gives the same batches as a store.

use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};

use crate::store::segments::scan::Damage;
use crate::store::{Batch, Located, Selection, Step, StoreError};
use crate::wire::tri::{RecordHeader, RecordKind};

/// About the records of a chunk.
const BATCH_RECORDS: usize = 512;

/// Its messages count from 1.
pub trait MessageFile: Debug + Send + Sync {
    /// The key of its stream.
    fn key(&self) -> &str;

    /// No message has a time outside these.
    fn times(&self) -> (i64, i64);

    /// Begins a reading at the first message.
    fn open(&self) -> Result<Box<dyn FileMessages>, StoreError>;
}

/// One reading of a [`MessageFile`].
pub trait FileMessages: Send {
    /// Gives so many messages to `batch`, or fewer at the end of the file.
    fn read(&mut self, messages: usize, batch: &mut FileBatch) -> Result<(), StoreError>;

    /// After the last message: why the file is not whole.
    fn damage(&self) -> Option<Damage>;
}

/// The messages of a file that are in memory.
#[derive(Default)]
pub struct FileBatch {
    records: Vec<Located>,
    bytes: Vec<u8>,
    /// All messages so far.
    messages: u64,
}

impl FileBatch {
    #[inline(always)]
    pub fn push(&mut self, capture_ns: i64, body: &[u8]) {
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
            messages.read(records_max.min(BATCH_RECORDS), &mut self.batch)?;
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
