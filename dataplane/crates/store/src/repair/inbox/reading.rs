//! The thread that reads the inbox of a part. It checks a file, leaves out what the part has got meanwhile, and passes on the rest.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::marks::{Lag, Marks, Point};
use xxhash_rust::xxh3::Xxh3;

use super::format::{self, HEAD_BYTES, Head, NAME, PREFIX_BYTES, RECORDS_AT, Record, SERVED_NAME, Table};
use super::stored_since::read_since;
use crate::coverage::Notes;
use crate::streams::seen_ranges::SeenRanges;
use crate::write::segment_files::Notify;
use crate::{RecordKind, StoreError, is_unplaced, known_runs};

/// Time between two looks for a file.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The writer copies so many bytes in one turn of its core.
const BATCH_BYTES: usize = 128 << 10;
/// How long the manifest may take for the marks, and the time between two looks at it.
const SAVE_NS_MAX: i64 = 30 * NANOS_PER_SECOND;
const SAVE_LOOK_EVERY: Duration = Duration::from_millis(5);

/// A task for the writer. Each has one reply, after its blocks are written.
pub(super) enum Task {
    /// A repair begins, with the streams of its table.
    Begin(Vec<(Arc<str>, u64)>),
    /// Encoded records.
    Append(Vec<u8>),
    /// Seal the segment. This syncs it, and gives it to the destinations.
    Seal,
}

pub(super) struct Reply {
    /// The messages of this repair so far, or why it cannot continue.
    pub result: Result<u64, &'static str>,
    /// Its memory is freed outside the core.
    pub _task: Task,
}

enum Halt {
    /// The writer ends. The file stays for the next one.
    Stopped,
    Failed(String),
}

impl From<StoreError> for Halt {
    fn from(error: StoreError) -> Halt {
        Halt::Failed(error.to_string())
    }
}

impl From<io::Error> for Halt {
    fn from(error: io::Error) -> Halt {
        match error.kind() {
            ErrorKind::UnexpectedEof => damaged(),
            _ => Halt::Failed(format!("cannot read {NAME}: {error}")),
        }
    }
}

fn damaged() -> Halt {
    Halt::Failed(format!("{NAME} is damaged, or of a newer version"))
}

/// Takes no link, because the answer is written into the file.
fn open_regular(path: &Path) -> Result<File, Halt> {
    let named = Some(path.symlink_metadata()?).filter(fs::Metadata::is_file).ok_or_else(damaged)?;
    let file = file::open_existing(path)?;
    let opened = file.metadata()?;
    if opened.dev() == named.dev() && opened.ino() == named.ino() { Ok(file) } else { Err(damaged()) }
}

pub(super) struct Reading {
    pub part: PathBuf,
    pub notes: Arc<Notes>,
    pub tasks: Sender<Task>,
    pub replies: Receiver<Reply>,
    pub notify: Notify,
    pub body_bytes_max: usize,
}

/// Shows commands that a part has an inbox. It fails on a full disk, and while a command tests the lock.
pub(super) fn announce(part: &Path) -> Option<file::Lock> {
    file::lock_name(&part.join(SERVED_NAME)).ok().flatten()
}

impl Reading {
    pub fn run(&self, mut served: Option<file::Lock>) {
        let path = self.part.join(NAME);
        loop {
            served = served.or_else(|| announce(&self.part));
            if path.symlink_metadata().is_ok() {
                match self.take(&path) {
                    Ok(messages) => sluice_base::log::info!(store = %self.part.display(), messages, "repaired"),
                    Err(Halt::Failed(why)) => {
                        sluice_base::log::warn!(store = %self.part.display(), "a repair failed: {why}")
                    }
                    Err(Halt::Stopped) => return,
                }
                if let Err(error) = fs::remove_file(&path)
                    && error.kind() != ErrorKind::NotFound
                {
                    return sluice_base::log::warn!(
                        "cannot delete {}: {error}; repairs need a restart",
                        path.display()
                    );
                }
            }
            if self.pause(LOOK_EVERY).is_err() {
                return;
            }
        }
    }

    /// Waits, unless the writer ends.
    fn pause(&self, time: Duration) -> Result<(), Halt> {
        match self.replies.recv_timeout(time) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Err(RecvTimeoutError::Disconnected) => Err(Halt::Stopped),
            Ok(_) => unreachable!("each task has one reply"),
        }
    }

    fn ask(&self, task: Task) -> Result<u64, Halt> {
        self.tasks.send(task).map_err(|_| Halt::Stopped)?;
        (self.notify)();
        self.replies.recv().map_err(|_| Halt::Stopped)?.result.map_err(|why| Halt::Failed(why.into()))
    }

    /// Appends a file, and writes the answer into it. The command still has it open.
    fn take(&self, path: &Path) -> Result<u64, Halt> {
        let file = open_regular(path)?;
        let mut head = [0; HEAD_BYTES];
        file::read_at(&file, &mut head, 0)?;
        let head = Head::parse(&head).ok_or_else(damaged)?;
        let answer = match self.append(&file, &head) {
            Ok(messages) => Ok(messages),
            Err(Halt::Failed(why)) => Err(why),
            Err(Halt::Stopped) => return Err(Halt::Stopped),
        };
        // Without an answer, the command refers to the log.
        let _ = file::write_all_at(&file, &format::encode_answer(answer.clone()), HEAD_BYTES as u64);
        answer.map_err(Halt::Failed)
    }

    fn append(&self, file: &File, head: &Head) -> Result<u64, Halt> {
        let table = self.check(file, head)?;
        // From here on, the writer notes the live records of these streams. All earlier ones are in the segments.
        self.ask(Task::Begin(table.shared_streams()))?;
        let mut streams = self.streams_of(&table)?;
        // A doubt must be durable before its records are. And an upload needs the marks at the seal.
        table.marks.iter().for_each(|(key, points)| self.notes.mark(key, points.marks()));
        for (key, edges) in &table.gap_edges {
            let gap_edges = edges.iter().map(|&(next, at_ns)| Point { next, at_ns }).collect();
            self.notes.mark(key, Marks { gap_edges, ..Marks::default() });
        }
        for &(ref key, next, at_ns, millis) in &table.lags {
            let lags = vec![Lag { from: Point { next, at_ns }, millis }];
            self.notes.mark(key, Marks { lags, ..Marks::default() });
        }
        table.damaged.iter().for_each(|&(packets, times)| self.notes.kept_damaged(packets, times));
        self.save_notes()?;
        let mut batch = Vec::new();
        self.each_record(file, head, &mut |record, _| {
            streams.get_mut(record.meta.stream.0 as usize).ok_or_else(damaged)?.keep_missing(record, &mut batch);
            if batch.len() >= BATCH_BYTES {
                self.ask(Task::Append(std::mem::take(&mut batch)))?;
            }
            Ok(())
        })?;
        self.ask(Task::Append(batch))?;
        let messages = self.ask(Task::Seal)?;
        if !table.repaired_laps.is_empty() {
            table.repaired_laps.iter().for_each(|&times| self.notes.lap_repaired(times));
            self.save_notes()?;
        }
        if !table.ended_imports.is_empty() {
            table.ended_imports.iter().for_each(|import| self.notes.import_ends(import));
            self.notes.imports_end_at(0);
            self.save_notes()?;
        }
        Ok(messages)
    }

    /// Reads the whole file, so that a damaged one changes nothing.
    fn check(&self, file: &File, head: &Head) -> Result<Table, Halt> {
        let mut checksum = Xxh3::new();
        self.each_record(file, head, &mut |_, bytes| {
            checksum.update(bytes);
            Ok(())
        })?;
        let mut table = vec![0; head.table_bytes as usize];
        file::read_at(file, &mut table, RECORDS_AT + head.records_bytes)?;
        checksum.update(&table);
        Table::parse(&table).filter(|_| checksum.digest() == head.checksum).ok_or_else(damaged)
    }

    /// Gives each record with its bytes.
    fn each_record(
        &self,
        mut file: &File,
        head: &Head,
        take: &mut impl FnMut(Record<'_>, &[u8]) -> Result<(), Halt>,
    ) -> Result<(), Halt> {
        file.seek(SeekFrom::Start(RECORDS_AT))?;
        let mut input = BufReader::with_capacity(BATCH_BYTES, file).take(head.records_bytes);
        let mut bytes = Vec::new();
        let mut since_look = 0;
        while input.limit() > 0 {
            bytes.resize(PREFIX_BYTES, 0);
            input.read_exact(&mut bytes)?;
            let (_, length) = Record::parse_prefix(&bytes).ok_or_else(damaged)?;
            bytes.resize(length, 0);
            input.read_exact(&mut bytes[PREFIX_BYTES..])?;
            let (record, _) = Record::parse(&bytes).ok_or_else(damaged)?;
            if record.body.len() > self.body_bytes_max {
                return Err(Halt::Failed("a record is longer than a block: raise block".into()));
            }
            take(record, &bytes)?;
            since_look += length;
            if since_look >= BATCH_BYTES {
                since_look = 0;
                self.pause(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    fn streams_of(&self, table: &Table) -> Result<Vec<Stream>, StoreError> {
        let keys = table.streams.iter().map(|(key, _)| key.as_str());
        let mut stored = keys.clone().map(|key| (key, SeenRanges::default())).collect();
        read_since(&self.part, table.first_segment, &mut stored)?;
        let known = keys.clone().any(is_unplaced).then(|| known_runs(&self.part)).transpose()?;
        let stream = |(key, below): &(String, u64)| Stream {
            stored: stored.remove(key.as_str()).unwrap_or_default(),
            below: *below,
            next_frame: known.as_ref().map_or(0, |known| known.next_raw(key)),
            is_only_filled: false,
        };
        Ok(table.streams.iter().map(stream).collect())
    }

    /// Waits until the manifest has all notes.
    fn save_notes(&self) -> Result<(), Halt> {
        let until = clock::monotonic_ns() + SAVE_NS_MAX;
        self.notes.ask_to_save();
        while !self.notes.is_saved() {
            if clock::monotonic_ns() > until {
                return Err(Halt::Failed("the manifest cannot be written".into()));
            }
            self.pause(SAVE_LOOK_EVERY)?;
        }
        Ok(())
    }
}

/// A stream of the file.
struct Stream {
    /// What it has got since the comparison: from the capture, or from this file before a kill.
    stored: SeenRanges,
    /// As in [`Table::streams`].
    below: u64,
    /// The part has its unplaced packets below this number.
    next_frame: u64,
    /// All its records lie below its base. It then neither begins nor ends, because it can be live.
    is_only_filled: bool,
}

impl Stream {
    fn keep_missing(&mut self, record: Record<'_>, batch: &mut Vec<u8>) {
        if record.meta.kind == RecordKind::StreamBegin {
            self.is_only_filled = (1..=record.meta.sequence).contains(&self.below);
        }
        match record.meta.kind {
            RecordKind::StreamBegin | RecordKind::StreamEnd if self.is_only_filled => {}
            RecordKind::Raw if record.meta.sequence < self.next_frame => {}
            _ => self.stored.rest_of(&record.meta, record.body, &mut |&meta, body| {
                Record { meta, body, envelope: record.envelope }.encode(batch);
            }),
        }
    }
}
