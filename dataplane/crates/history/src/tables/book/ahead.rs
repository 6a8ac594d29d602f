//! Reads the messages of a run on a second thread. The first thread updates the order books meanwhile.

use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};

use crate::store::scan::Damage;
use crate::store::{Answer, QueryResult, RecordKind, Selection, StoreError};

/// A batch ends at this many messages, or bytes.
const BATCH_MESSAGES: usize = 8_192;
const BATCH_BYTES: usize = 256 << 10;
const BATCHES_AHEAD: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct Head {
    pub sequence: u64,
    pub capture_ns: i64,
    bytes: usize,
}

pub(super) enum Item<'a> {
    Message(Head, &'a [u8]),
    Damage(Box<Damage>),
    End,
}

#[derive(Default)]
struct Batch {
    heads: std::vec::IntoIter<Head>,
    bodies: Vec<u8>,
    /// The offset of the next body.
    at: usize,
    /// It comes after the messages.
    last: Option<Result<Item<'static>, StoreError>>,
}

/// When it is dropped, the thread ends after its present batch.
pub(super) struct ReadAhead {
    /// The lock only keeps a `TableAnswer` shareable between threads.
    batches: Mutex<Receiver<Batch>>,
    batch: Batch,
}

impl ReadAhead {
    /// Selects the stream with this key in `reader`, in the order of its numbers.
    pub fn start(store: &Path, reader: Arc<Mutex<Answer>>, key: &str) -> Result<ReadAhead, StoreError> {
        let mut answer = reader.lock().expect("no reader has panicked");
        answer.select(&Selection::of_stream(key))?;
        answer.order_by_numbers()?;
        drop(answer);
        let (sender, batches) = sync_channel(BATCHES_AHEAD);
        let read = move || {
            let mut answer = reader.lock().expect("no reader has panicked");
            loop {
                let batch = read_batch(&mut answer);
                let is_last = matches!(batch.last, Some(Ok(Item::End)));
                if sender.send(batch).is_err() || is_last {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("sluice-book".into()).spawn(read);
        thread.map_err(|source| StoreError::io("start a thread for", store, source))?;
        Ok(ReadAhead { batches: Mutex::new(batches), batch: Batch::default() })
    }

    /// It must not be called after [`Item::End`].
    #[inline(always)]
    pub fn step(&mut self) -> Result<Item<'_>, StoreError> {
        loop {
            if let Some(head) = self.batch.heads.next() {
                self.batch.at += head.bytes;
                return Ok(Item::Message(head, &self.batch.bodies[self.batch.at - head.bytes..self.batch.at]));
            }
            if let Some(last) = self.batch.last.take() {
                return last;
            }
            self.batch = self.batches.get_mut().expect("never locked").recv().expect("the thread sends its end");
        }
    }
}

fn read_batch(answer: &mut Answer) -> Batch {
    let mut heads = Vec::with_capacity(BATCH_MESSAGES);
    let mut bodies = Vec::with_capacity(2 * BATCH_BYTES);
    let mut last = None;
    while last.is_none() && heads.len() < BATCH_MESSAGES && bodies.len() < BATCH_BYTES {
        match answer.step_with_envelope(false) {
            Ok(Some((QueryResult::Record(found), _))) if found.header.kind == RecordKind::Message => {
                let bytes = found.body.len();
                heads.push(Head { sequence: found.header.sequence, capture_ns: found.header.capture_ns, bytes });
                bodies.extend_from_slice(found.body);
            }
            Ok(Some((QueryResult::Record(_), _))) => {}
            Ok(Some((QueryResult::Damage(damage), _))) => last = Some(Ok(Item::Damage(damage))),
            Ok(None) => last = Some(Ok(Item::End)),
            Err(error) => last = Some(Err(error)),
        }
    }
    Batch { heads: heads.into_iter(), bodies, at: 0, last }
}
