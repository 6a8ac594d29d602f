//! A reader that saves its position in a file, and continues there at the next start.

mod trail;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process_lock::ProcessLock;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::feed_record::FeedRecord;
use sluice_ring::consumer::anchored;
use sluice_ring::feed::follow::Followed;
use sluice_ring::{Received, Wait};

use self::trail::Trail;
use super::disk_thread::DiskThread;
use super::position::Beginning;
use super::reader::without_record;
use super::whole::HistoryReader;
use super::{Begin, HistoryError, HistorySettings, Position};

/// Time between two writes of the position.
const SAVE_EVERY_NS: i64 = NANOS_PER_SECOND;

/// Who decides when the position is written.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Save {
    /// The reader: each second on another thread, and when it is dropped. A record counts as processed when the caller asks for the next one.
    #[default]
    EachSecond,
    /// The caller, with [`CursorReader::save`] or [`CursorReader::save_through`].
    OnRequest,
}

/// A cursor file, and the lock of its owner.
struct CursorFile {
    path: PathBuf,
    /// Does the periodic writes. It is dropped before the lock.
    thread: Option<DiskThread<io::Result<()>>>,
    lock: ProcessLock,
}

fn failed(path: &Path, source: io::Error) -> HistoryError {
    HistoryError::Cursor { path: path.into(), source }
}

impl CursorFile {
    /// Becomes the owner of the file, and reads its position.
    fn open(path: &Path) -> io::Result<(CursorFile, Option<Position>)> {
        // A wrong name gets no lock file.
        Position::read(path)?;
        // Each write replaces the cursor file, so the lock needs a file of its own.
        let mut name = path.as_os_str().to_os_string();
        name.push(".lock");
        let lock = ProcessLock::take(Path::new(&name))?.map_err(|owner| {
            let who = match owner {
                0 => "another process".into(),
                owner if owner == std::process::id() => "another reader of this process".into(),
                owner => format!("process {owner}"),
            };
            let what = format!("is in use by {who}: close that reader, or give each reader its own file");
            io::Error::new(io::ErrorKind::ResourceBusy, what)
        })?;
        Ok((CursorFile { path: path.into(), thread: None, lock }, Position::read(path)?))
    }

    /// Whether a periodic write is still running. `waits`: wait for its end.
    fn is_writing(&mut self, waits: bool) -> Result<bool, HistoryError> {
        self.thread.take_if(|thread| !thread.is_alive());
        let Some(thread) = &mut self.thread else { return Ok(false) };
        thread.result(waits).transpose().map_err(|source| failed(&self.path, source))?;
        Ok(thread.is_busy())
    }

    /// Writes the position on another thread, if this process can have one.
    fn begin_write(&mut self, position: Position) -> Result<(), HistoryError> {
        if self.thread.is_none() && self.lock.is_owned() {
            self.thread = DiskThread::spawn("sluice-cursor").ok();
        }
        let Some(thread) = &mut self.thread else { return self.write(&position) };
        let path = self.path.clone();
        thread.start(move || position.write(&path));
        Ok(())
    }

    fn write(&mut self, position: &Position) -> Result<(), HistoryError> {
        // This write replaces the earlier one, so an error of that no longer matters.
        _ = self.is_writing(true);
        if !self.lock.is_owned() {
            let what = "belongs to the process that opened the reader: open the reader after the fork";
            return Err(failed(&self.path, io::Error::new(io::ErrorKind::ResourceBusy, what)));
        }
        position.write(&self.path).map_err(|source| failed(&self.path, source))
    }
}

/// A [`HistoryReader`] with a cursor file. After a crash, the next reader repeats the records since the last write, and misses none.
///
/// A cursor file has one owner: the reader that opened it, until it is dropped or its process ends. A forked child never writes the file.
pub struct CursorReader {
    reader: HistoryReader,
    file: Option<CursorFile>,
    /// The ticket of the last returned record, and of the last one that the caller has saved.
    returned: u64,
    saved: u64,
    /// Only with a file and [`Save::OnRequest`].
    trail: Option<Trail>,
    save: Save,
    written: Option<Position>,
    written_ns: i64,
    /// Records were returned, and do not count as processed yet.
    is_processing: bool,
    /// Records were processed since the last write, or that write has not ended yet.
    is_behind: bool,
    /// The file has [`Beginning::Live`], and no message has come yet.
    awaits_first: bool,
}

impl CursorReader {
    /// Opens a feed as [`HistoryReader::open`] does. If `file` has a position, the reader continues there, and `begin` has no effect.
    /// Otherwise this call writes the beginning to `file`, with each kind of [`Save`].
    ///
    /// # Errors
    /// As [`HistoryReader::open`]; or `file` exists, but is no cursor file; or it cannot be written; or another reader has it
    /// ([`io::ErrorKind::ResourceBusy`]).
    pub fn open(
        ring: &Path,
        store: &Path,
        begin: &Begin,
        settings: HistorySettings,
        file: Option<&Path>,
        save: Save,
    ) -> Result<CursorReader, HistoryError> {
        let opened =
            file.map(|path| CursorFile::open(&anchored(path)).map_err(|source| failed(path, source))).transpose()?;
        let (mut file, mut written) = opened.map_or((None, None), |(file, written)| (Some(file), written));
        let after = written.clone().map(Begin::After);
        let reader = HistoryReader::open(ring, store, after.as_ref().unwrap_or(begin), settings)?;
        let last = reader.position_or_beginning();
        if let Some(file) = file.as_mut().filter(|_| written.is_none()) {
            file.write(written.insert(reader.first_position(begin)?))?;
        }
        Ok(CursorReader {
            reader,
            trail: (file.is_some() && save == Save::OnRequest).then(|| Trail::new(last, 0)),
            awaits_first: written.as_ref().is_some_and(|position| position.begin == Some(Beginning::Live)),
            file,
            returned: 0,
            saved: 0,
            save,
            written,
            written_ns: clock::monotonic_ns(),
            is_processing: false,
            is_behind: false,
        })
    }

    /// The reader, for its warnings and counters.
    pub fn reader(&self) -> &HistoryReader {
        &self.reader
    }

    /// Waits for the next record, at most `timeout`: see [`HistoryReader::recv`]. All records before it count as processed.
    ///
    /// # Errors
    /// As [`HistoryReader::recv`]; or the cursor file cannot be written.
    pub fn recv(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, HistoryError> {
        self.confirm();
        if (self.file.is_none() || self.save != Save::EachSecond) && self.advance_in_batch() {
            return Ok(self.reader.current());
        }

        let begun = clock::monotonic_ns();
        let mut now_ns = begun;
        loop {
            let due = self.due(|| now_ns);
            if due.is_some_and(|due| due.is_zero()) {
                self.begin_write()?;
                now_ns = clock::monotonic_ns();
                continue;
            }
            let left = timeout.saturating_sub(Duration::from_nanos((now_ns - begun) as u64));
            let part = due.map_or(left, |due| due.min(left));
            match self.advance(wait, part, now_ns)? {
                Received::Record { .. } => break,
                Received::TimedOut if part < left => now_ns = clock::monotonic_ns(),
                event => {
                    if self.save == Save::EachSecond
                        && matches!(event, Received::Died | Received::Replaced { followed: false, .. })
                    {
                        // The caller may stop here. After an error the position is written later.
                        _ = self.write();
                    }
                    return Ok(without_record(&event));
                }
            }
        }
        Ok(self.reader.current())
    }

    fn advance(&mut self, wait: Wait, timeout: Duration, now_ns: i64) -> Result<Received<()>, HistoryError> {
        let got = self.reader.advance(wait, timeout, now_ns)?;
        match got {
            Received::Record { .. } => self.note_record(),
            Received::Died if self.file.is_some() => {
                // After an error the position is still right. The next reader may only report a loss that it cannot rule out.
                _ = self.reader.find_the_end();
                self.is_behind = true;
            }
            _ => {}
        }
        Ok(got)
    }

    #[inline]
    fn advance_in_batch(&mut self) -> bool {
        self.reader.advance_in_batch().then(|| self.note_record()).is_some()
    }

    #[inline]
    fn note_record(&mut self) {
        self.returned += 1;
        self.is_processing = true;
        if self.awaits_first {
            self.note_first();
        }
        if let Some(trail) = &mut self.trail {
            trail.add(self.reader.last_move());
            if let Some(checkpoint) = self.reader.newer_checkpoint(&mut trail.edition) {
                trail.add_checkpoint(checkpoint);
            }
        }
    }

    /// Moves the beginning back to the first message, if that has an earlier time. For example, `ring play` publishes a store's past.
    #[cold]
    fn note_first(&mut self) {
        let Received::Record { record, .. } = self.reader.current() else { return };
        self.awaits_first = !matches!(record.record, Some(FeedRecord::Message | FeedRecord::Gap));
        if let (Some(file), Some(position), Some(key)) = (&mut self.file, &mut self.written, record.stream)
            && !self.awaits_first
            && Some(record.meta.capture_ns) <= position.from_ns.max(Some(position.capture_ns))
            && position.begin_stream(key, record.meta.sequence)
        {
            // An error would take the place of the record. The next write reports it.
            _ = file.write(position);
        }
    }

    /// As [`CursorReader::recv`], but the last records do not count as processed yet: the caller collects a batch.
    ///
    /// # Errors
    /// As [`HistoryReader::recv`].
    pub fn recv_more(&mut self, wait: Wait, timeout: Duration) -> Result<Received<Followed<'_>>, HistoryError> {
        if self.advance_in_batch() {
            return Ok(self.reader.current());
        }
        Ok(match self.advance(wait, timeout, clock::monotonic_ns())? {
            Received::Record { .. } => self.reader.current(),
            event => without_record(&event),
        })
    }

    /// All returned records are processed, and the caller reads no more. Writes the position, unless the caller decides when.
    ///
    /// # Errors
    /// The cursor file cannot be written.
    pub fn finish(&mut self) -> Result<(), HistoryError> {
        self.confirm();
        if self.save == Save::EachSecond { self.write() } else { Ok(()) }
    }

    /// Writes the position after the last returned record now.
    ///
    /// # Errors
    /// The cursor file cannot be written.
    pub fn save(&mut self) -> Result<(), HistoryError> {
        self.confirm();
        self.write().map(|()| self.note_saved())
    }

    /// As [`CursorReader::save`], but it does not wait for the disk. A later call reports an error.
    #[doc(hidden)]
    pub fn begin_save(&mut self) -> Result<(), HistoryError> {
        self.confirm();
        self.begin_write().map(|()| self.note_saved())
    }

    fn note_saved(&mut self) {
        self.saved = self.returned;
        if let Some(trail) = &mut self.trail {
            *trail = Trail::new(self.reader.position_or_beginning(), self.returned);
        }
    }

    /// The number of records returned so far. It is the ticket of the last one for [`CursorReader::save_through`].
    pub fn returned(&self) -> u64 {
        self.returned
    }

    /// Writes the position after the record with this ticket, although later ones were returned. The position never moves back: a
    /// ticket before a saved one has no effect. At most 1,048,576 records may have followed it.
    ///
    /// Use it with [`Save::OnRequest`]. With [`Save::EachSecond`], earlier records count as processed anyway, and are saved too.
    ///
    /// # Errors
    /// The cursor file cannot be written; or no record has this ticket, or too many have followed it.
    pub fn save_through(&mut self, ticket: u64) -> Result<(), HistoryError> {
        if ticket == self.returned {
            return self.save();
        }
        let Some(file) = self.file.as_mut().filter(|_| ticket > self.saved) else { return Ok(()) };
        if ticket > self.returned {
            let what = format!("record {ticket} cannot be saved: the reader has returned only {}", self.returned);
            return Err(failed(&file.path, io::Error::new(io::ErrorKind::InvalidInput, what)));
        }
        let Some(trail) = &mut self.trail else { return self.write() };
        if let Some(position) = trail.after(ticket).map_err(|source| failed(&file.path, source))? {
            let position = self.reader.with_repairs(position);
            file.write(&position)?;
            self.written = Some(position);
        }
        self.saved = ticket;
        Ok(())
    }

    /// Whether the next call of [`CursorReader::recv`] neither waits nor uses a file.
    pub fn is_at_hand(&self) -> bool {
        self.reader.is_at_hand() && self.due(clock::monotonic_ns).is_none_or(|due| !due.is_zero())
    }

    /// From now on, the reader continues with each new ring, as with [`ConsumerSettings::following`](sluice_ring::ConsumerSettings::following).
    /// This also works after [`Received::Replaced`], which then comes again with `followed`.
    pub fn follow(&mut self) {
        self.reader.follow();
    }

    /// Whether it reads the store now.
    pub fn is_in_store(&self) -> bool {
        self.reader.is_in_store()
    }

    fn confirm(&mut self) {
        if std::mem::take(&mut self.is_processing) {
            self.reader.confirm();
            self.is_behind = true;
        }
    }

    /// The time until the position must be written. `None`: there is nothing to write.
    fn due(&self, now_ns: impl FnOnce() -> i64) -> Option<Duration> {
        let writes = self.is_behind && self.file.is_some() && self.save == Save::EachSecond;
        writes.then(|| {
            let left = self.written_ns + SAVE_EVERY_NS - now_ns();
            Duration::from_nanos(left.max(0) as u64)
        })
    }

    /// The position after the last processed record, unless the file has it.
    fn unwritten(&self) -> Option<Position> {
        let mut position = self.file.as_ref().filter(|_| self.is_behind).and_then(|_| self.reader.confirmed())?;
        position.arrival = self.reader.read_to().filter(|_| !self.is_processing);
        (self.written.as_ref() != Some(&position)).then_some(position)
    }

    /// As [`CursorFile::is_writing`]. After an error, the position is written again.
    fn is_writing(&mut self, waits: bool) -> Result<bool, HistoryError> {
        self.file.as_mut().map_or(Ok(false), |file| file.is_writing(waits)).inspect_err(|_| self.written = None)
    }

    fn begin_write(&mut self) -> Result<(), HistoryError> {
        self.written_ns = clock::monotonic_ns();
        if self.is_writing(false)? {
            return Ok(());
        }

        match (self.unwritten(), &mut self.file) {
            (Some(position), Some(file)) => {
                file.begin_write(position.clone())?;
                self.written = Some(position);
            }
            _ => self.is_behind = false,
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), HistoryError> {
        self.written_ns = clock::monotonic_ns();
        _ = self.is_writing(true);
        if let (Some(position), Some(file)) = (self.unwritten(), &mut self.file) {
            file.write(&position)?;
            self.written = Some(position);
        }
        self.is_behind = false;
        Ok(())
    }
}

impl Drop for CursorReader {
    fn drop(&mut self) {
        if self.save == Save::EachSecond {
            // The file keeps an earlier position: the next reader repeats some records.
            _ = self.write();
        }
    }
}
