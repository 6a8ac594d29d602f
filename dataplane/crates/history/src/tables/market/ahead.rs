//! Reads and checks the messages of a run on a second thread. The first thread applies their events meanwhile.

use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use sluice_base::sync::prefetch::prefetch_after;
use sluice_base::sys::process::signal;
use sluice_base::wire::tri::RecordHeader;
use sluice_store::scan::Damage;
use sluice_store::{Answer, RecordKind, Selection, StoreError};

use crate::tables::layout::Layout;
use crate::tables::stream::{Stream, send_time};

/// A batch ends at this many messages, or bytes. Few small batches leave the CPU's cache to the books.
const BATCH_MESSAGES: usize = 2_048;
const BATCH_BYTES: usize = 64 << 10;
const BATCHES_AHEAD: usize = 4;
/// A batch is in the cache of the other thread's CPU. This is about 40 messages.
const PREFETCH_BYTES: usize = 1_280;

/// The start of a message, with the ids and the side of each venue's orders.
pub(super) type Peeked = [u8; 40];

pub(super) struct Head {
    pub sequence: u64,
    pub capture_ns: i64,
    /// The packet's send time, or else its capture time.
    pub sent_ns: i64,
    /// It is one message, and has passed the [`Check`].
    pub is_checked: bool,
    /// The offsets of its body in the batch.
    start: u32,
    end: u32,
}

pub(super) enum Item<'a> {
    Message(&'a Head, &'a [u8]),
    Damage(Box<Damage>),
    End,
}

#[derive(Default)]
struct Batch {
    heads: Vec<Head>,
    bodies: Vec<u8>,
    /// It comes after the messages.
    last: Option<Result<Item<'static>, StoreError>>,
}

impl Batch {
    fn has_room(&self) -> bool {
        self.last.is_none() && self.heads.len() < BATCH_MESSAGES && self.bodies.len() < BATCH_BYTES
    }

    /// Adds the messages. One copy takes all their bodies, and the bytes between them.
    fn push(&mut self, read: &sluice_store::Batch<'_>) {
        let [first, last] = [0, read.records.len() - 1].map(|index| read.records[index].body());
        let at = |byte: usize| (self.bodies.len() + byte - first.start) as u32;
        let messages = read.records.iter().filter(|record| record.header.kind == RecordKind::Message);
        self.heads.extend(messages.map(|record| {
            let (RecordHeader { sequence, capture_ns, .. }, body) = (record.header, record.body());
            let sent_ns = send_time(&record.header).unwrap_or(capture_ns);
            Head { sequence, capture_ns, sent_ns, is_checked: false, start: at(body.start), end: at(body.end) }
        }));
        self.bodies.extend_from_slice(&read.bytes[first.start..last.end]);
    }

    #[inline(always)]
    fn body(&self, head: &Head) -> &[u8] {
        &self.bodies[head.start as usize..head.end as usize]
    }
}

/// The schema of a venue whose rules read plain bytes. Its check of lengths and values would take a quarter of the first thread's time.
pub(super) struct Check {
    stream: Stream,
    layout: Arc<Layout>,
    /// The type bytes whose values can all be used, and for each of them a length that has passed.
    any_values: &'static [u8],
    passed: [usize; 256],
}

impl Check {
    pub fn new(stream: Stream, layout: Arc<Layout>, any_values: &'static [u8]) -> Check {
        Check { stream, layout, any_values, passed: [0; 256] }
    }

    fn mark(&mut self, batch: &mut Batch) {
        for head in &mut batch.heads {
            let body = &batch.bodies[head.start as usize..head.end as usize];
            let Some(passed) = body.first().map(|kind| &mut self.passed[usize::from(*kind)]) else { continue };
            head.is_checked = *passed == body.len();
            if !head.is_checked && self.stream.is_message(&self.layout, body) {
                head.is_checked = true;
                if self.any_values.contains(&body[0]) {
                    *passed = body.len();
                }
            }
        }
    }
}

/// When it is dropped, the thread ends after its present batch.
pub(super) struct ReadAhead {
    /// The lock only keeps a `TableAnswer` shareable between threads.
    batches: Mutex<Receiver<Batch>>,
    batch: Batch,
    /// The index of the next message in `batch`.
    next: usize,
    /// It is dropped after `batches`, whose end stops the thread.
    _thread: Joined,
}

/// The next run uses the same reader. A thread that still ran would take some of its messages.
struct Joined(Option<JoinHandle<()>>);

impl Drop for Joined {
    fn drop(&mut self) {
        // A panic of the thread shows at the reader's lock.
        _ = self.0.take().map(JoinHandle::join);
    }
}

impl ReadAhead {
    /// Selects the stream with this key in `reader`, in the order of its numbers.
    pub fn start(
        store: &Path,
        reader: Arc<Mutex<Answer>>,
        key: &str,
        mut check: Option<Check>,
    ) -> Result<ReadAhead, StoreError> {
        let mut answer = reader.lock().expect("no reader has panicked");
        answer.select(&Selection::of_stream(key))?;
        answer.order_by_numbers()?;
        drop(answer);

        let (sender, batches) = sync_channel(BATCHES_AHEAD);
        let read = move || {
            loop {
                let heads = Vec::with_capacity(BATCH_MESSAGES);
                let mut batch = Batch { heads, bodies: Vec::with_capacity(2 * BATCH_BYTES), last: None };
                read_store(&mut reader.lock().expect("no reader has panicked"), &mut batch);
                if let Some(check) = &mut check {
                    check.mark(&mut batch);
                }
                let is_last = matches!(batch.last, Some(Ok(Item::End)));
                if sender.send(batch).is_err() || is_last {
                    return;
                }
            }
        };
        let thread = signal::shielded(|| std::thread::Builder::new().name("sluice-market".into()).spawn(read));
        let thread = thread.map_err(|source| StoreError::io("start a thread for", store, source))?;
        Ok(ReadAhead { batches: Mutex::new(batches), batch: Batch::default(), next: 0, _thread: Joined(Some(thread)) })
    }

    /// The bytes from the start of the message that comes so many steps after the next one, if they are in the same batch.
    /// They can be more than the message, so that no branch depends on its length.
    #[inline(always)]
    pub fn peek(&self, steps: usize) -> Option<&Peeked> {
        self.batch.bodies.get(self.batch.heads.get(self.next + steps)?.start as usize..)?.first_chunk()
    }

    /// It must not be called after [`Item::End`].
    #[inline(always)]
    pub fn step(&mut self) -> Result<Item<'_>, StoreError> {
        while self.next == self.batch.heads.len() {
            if let Some(last) = self.batch.last.take() {
                return last;
            }
            self.batch = self.batches.get_mut().expect("never locked").recv().expect("the thread sends its end");
            self.next = 0;
        }
        let head = &self.batch.heads[self.next];
        let body = self.batch.body(head);
        prefetch_after(head, PREFETCH_BYTES);
        prefetch_after(body, PREFETCH_BYTES);
        self.next += 1;
        Ok(Item::Message(head, body))
    }
}

fn read_store(answer: &mut Answer, batch: &mut Batch) {
    while batch.has_room() {
        match answer.next_batch(BATCH_MESSAGES - batch.heads.len()) {
            Ok(Some(Ok(read))) => batch.push(&read),
            Ok(Some(Err(damage))) => batch.last = Some(Ok(Item::Damage(damage))),
            Ok(None) => batch.last = Some(Ok(Item::End)),
            Err(error) => batch.last = Some(Err(error)),
        }
    }
}
