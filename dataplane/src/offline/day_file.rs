//! Reads a day file of Nasdaq's ITCH for a store or an answer. The position of a message is its sequence, and the file's name has the date.

use std::io;
use std::path::{Path, PathBuf};

use jiff::civil::Date;
use jiff::tz::TimeZone;
use sluice_base::sys::process::stop;
use sluice_base::units::{NANOS_PER_SECOND, Side, StreamId};
use sluice_base::wire::framing::marks::{Marks, Point};
use sluice_capture::source::day_file::DayFile;
use sluice_capture::source::file::SourceError;
use sluice_store::scan::Damage;
use sluice_store::{
    Answer, Codec, FileMessages, MessageFile, QueryResult, RecordKind, RecordMeta, Selection, StoreError, SyncPolicy,
    SyncSettings, SyncStore, whole_file,
};

use super::arbitrate::output::FLUSH_NS_OF_FILES;
use super::capture_file::has_cpus;
use super::shown::failure;
use super::{Exit, Failure, listen_for_stop, styled_bar};

/// The rule of New York since 2007. ITCH 5.0 is younger.
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;
/// Messages between two checks for a signal.
const CHECKED: u64 = 1 << 16;
/// A segment reserves its full size. So a small file gets segments of this size.
const SEGMENT_BYTES_MIN: u64 = 16 << 20;
const SYNC_EVERY_NS: i64 = NANOS_PER_SECOND / 4;

/// The first date in a name, such as `2020-01-30`. Nasdaq writes `01302020.NASDAQ_ITCH50`, `20200130.BX_ITCH_50` and `S013020-v50.txt`.
fn date_in(name: &str) -> Option<Date> {
    let date = |year: &str, month: &str, day: &str| {
        let year = year.parse::<i16>().ok()? + if year.len() == 2 { 2000 } else { 0 };
        Date::new(year, month.parse().ok()?, day.parse().ok()?).ok().filter(|_| (2007..2100).contains(&year))
    };
    let month_first = |digits: &str| date(&digits[4..], &digits[..2], &digits[2..4]);
    let numbers: Vec<&str> = name.split(|c: char| !c.is_ascii_digit()).collect();
    (0..numbers.len()).find_map(|first| match numbers[first..] {
        [year, month, day, ..] if [year, month, day].map(str::len) == [4, 2, 2] => date(year, month, day),
        [all, ..] if all.len() == 8 => month_first(all).or_else(|| date(&all[..4], &all[4..6], &all[6..])),
        [all, ..] if all.len() == 6 => month_first(all),
        _ => None,
    })
}

/// The date, and a letter for the two other exchanges whose files have this form. Their numbers of orders and stocks repeat.
fn session(name: &str, date: Date) -> String {
    let has = |word: &str| name.to_ascii_uppercase().split(|c: char| !c.is_ascii_alphabetic()).any(|own| own == word);
    let exchange = [("BX", "B"), ("PSX", "P")].into_iter().find(|(word, _)| has(word)).map_or("", |(_, letter)| letter);
    format!("{}{exchange}", date.strftime("%Y%m%d"))
}

/// The messages of a file, with their numbers and times.
struct Day {
    file: DayFile,
    key: String,
    midnight_ns: i64,
    /// The sequence and the time of the last message.
    sequence: u64,
    time_ns: i64,
    /// The event "end of messages" has come, and whether a message follows it.
    has_end: bool,
    has_more: bool,
    bar: indicatif::ProgressBar,
}

impl Day {
    fn open(path: &Path) -> Result<Day, Failure> {
        let shown = path.display();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let date = date_in(&name).ok_or_else(|| {
            let next = "give it a name such as 2020-01-30.itch";
            Failure::usage(format!("{shown}: ITCH messages have no date, and the name of this file has none: {next}"))
        })?;
        let midnight = TimeZone::posix(NEW_YORK).and_then(|zone| zone.to_timestamp(date.into()));
        let midnight_ns = midnight.expect("a date of this century").as_second() * NANOS_PER_SECOND;
        Ok(Day {
            file: DayFile::open(path).ok_or_else(|| Failure::host(format!("{shown} has changed: try again")))?,
            key: format!("moldudp64/{}/r0", session(&name, date)),
            midnight_ns,
            sequence: 0,
            time_ns: midnight_ns,
            has_end: false,
            has_more: false,
            bar: indicatif::ProgressBar::hidden(),
        })
    }

    fn show_progress(&mut self) {
        self.bar = styled_bar(0, "{wide_bar} {bytes}/{total_bytes} {eta}");
    }

    fn update_progress(&self) {
        let (read, all) = self.file.progress();
        self.bar.set_length(all.unwrap_or(read));
        self.bar.set_position(read);
    }

    /// As [`Day::next`], for a store.
    #[inline(always)]
    fn message(&mut self) -> Result<Option<(RecordMeta, &[u8])>, Failure> {
        if self.sequence.is_multiple_of(CHECKED) {
            self.update_progress();
            if stop::asked() {
                return Err(Failure { message: "interrupted".into(), exit: Exit::Damage });
            }
        }
        let sequence = self.sequence + 1;
        Ok(self.next()?.map(|(time_ns, body)| (RecordMeta::message(StreamId(0), Side::A, sequence, time_ns), body)))
    }

    /// The next message, with its time.
    #[inline(always)]
    fn next(&mut self) -> Result<Option<(i64, &[u8])>, SourceError> {
        let Some(message) = self.file.message()? else { return Ok(None) };
        // They are of another day, whose date is unknown.
        if self.has_end {
            self.has_more = true;
            return Ok(None);
        }
        // Each message has its time since midnight in bytes 5 to 10 (TotalView-ITCH 5.0, §1).
        let own = message.get(5..11).map(|bytes| bytes.iter().fold(0, |high, byte| high << 8 | i64::from(*byte)));
        self.time_ns = own.filter(|own| *own < DAY_NS).map_or(self.time_ns, |own| self.midnight_ns + own);
        self.sequence += 1;
        self.has_end = message.len() == 12 && (message[0], message[11]) == (b'S', b'C');
        Ok(Some((self.time_ns, message)))
    }

    /// Reads the messages that the store has already. They must be the beginning of the file, or begin with all of it.
    fn skip_stored(&mut self, out: &Path) -> Result<(), Failure> {
        let key = self.key.clone();
        let refusal = |what: String| Failure::usage(format!("{} has {key}, {what}: give another --out", out.display()));
        let mut answer = Answer::as_stored(out, &Default::default()).map_err(failure)?;
        if answer.streams().iter().all(|stream| stream.key != key) {
            return Ok(());
        }
        answer.select(&Selection::of_stream(&key)).map_err(failure)?;
        while let Some(result) = answer.step().map_err(failure)? {
            let QueryResult::Record(found) = result else { continue };
            if found.header.kind != RecordKind::Message {
                continue;
            }
            let Some((RecordMeta { sequence, .. }, message)) = self.message()? else { break };
            if found.header.sequence != sequence {
                return Err(refusal(format!("but its message {sequence} is deleted or damaged")));
            }
            if found.body != message {
                return Err(refusal(format!("from another file that differs at message {sequence}")));
            }
        }
        Ok(())
    }

    /// Appends the messages that the store lacks, and returns their number.
    fn append_to(&mut self, store: &mut SyncStore, path: &Path, out: &Path) -> Result<u64, Failure> {
        if out.is_dir() {
            self.skip_stored(out)?;
        }
        let known = self.sequence;
        let times = (self.midnight_ns, self.midnight_ns + DAY_NS);
        store.notes().import_begins(self.key.clone(), path.display().to_string(), times).map_err(failure)?;
        store.stream_begin_key(StreamId(0), &self.key);
        while let Some((meta, message)) = self.message()? {
            store.append(&meta, message).map_err(failure)?;
        }
        store.flush().map_err(failure)?;
        if store.counters().stored_data != store.counters().appended_data {
            return Err(Failure::host(format!("the store in {} is missing messages: make room there", out.display())));
        }
        let notes = store.notes();
        let end = self.has_end.then_some(Point { next: self.sequence + 1, at_ns: self.time_ns });
        notes.mark(&self.key, Marks { end, ..Marks::default() });
        for import in notes.imports().iter().filter(|import| import.id == self.key) {
            notes.import_ends(import);
        }
        Ok(self.sequence - known)
    }

    /// After the last message: why the day is not complete.
    fn fault(&self) -> Option<String> {
        let more = self.has_more.then(|| "more messages follow the event \"end of messages\"".into());
        let no_end = || (!self.has_end).then(|| "it ends before the event \"end of messages\"".into());
        let what: String = more.or_else(|| self.file.damage()).or_else(no_end)?;
        Some(format!("the reading ends after message {}: {what}", self.sequence))
    }
}

/// A day file in place of a store.
#[derive(Clone, Debug)]
pub(crate) struct DaySource {
    path: PathBuf,
    key: String,
    midnight_ns: i64,
    shows_progress: bool,
}

impl DaySource {
    pub fn new(path: &Path, shows_progress: bool) -> Result<DaySource, Failure> {
        let Day { key, midnight_ns, .. } = Day::open(path)?;
        Ok(DaySource { path: path.into(), key, midnight_ns, shows_progress })
    }
}

impl MessageFile for DaySource {
    fn key(&self) -> &str {
        &self.key
    }

    fn times(&self) -> (i64, i64) {
        (self.midnight_ns, self.midnight_ns + DAY_NS)
    }

    fn open(&self) -> Result<Box<dyn FileMessages>, StoreError> {
        let day = Day::open(&self.path).map_err(|failure| StoreError::Unsupported(failure.message))?;
        Ok(Box::new(Reading { day, source: self.clone(), has_ended: false }))
    }
}

struct Reading {
    day: Day,
    source: DaySource,
    has_ended: bool,
}

impl FileMessages for Reading {
    fn read(&mut self, messages: usize, each: &mut dyn FnMut(i64, &[u8])) -> Result<(), StoreError> {
        let before = self.day.sequence / CHECKED;
        for _ in 0..if self.has_ended { 0 } else { messages } {
            let read =
                self.day.next().map_err(|error| StoreError::io("read", &self.source.path, io::Error::other(error)));
            let Some((time_ns, body)) = read? else {
                self.has_ended = true;
                self.day.bar.finish_and_clear();
                return Ok(());
            };
            each(time_ns, body);
        }

        // A look at the first messages needs no thread, and no bar.
        if self.day.sequence / CHECKED > before {
            if before == 0 && has_cpus(2) {
                self.day.file.read_ahead();
            }
            if before == 0 && self.source.shows_progress {
                self.day.show_progress();
            }
            self.day.update_progress();
        }
        Ok(())
    }

    fn damage(&self) -> Option<Damage> {
        self.day.fault().map(|what| whole_file(&self.source.path, 0, what))
    }
}

pub(crate) struct Stored {
    /// The messages of the file, and those that the store lacked.
    pub read: u64,
    pub appended: u64,
    /// [`Exit::Damage`] if the file lacks its end.
    pub exit: Exit,
}

/// Adds a day to a store's directory, or writes it as one `.tri` file. `zstd` is a level, or 0.
pub(crate) fn store(path: &Path, out: &Path, zstd: i32) -> Result<Stored, Failure> {
    let mut day = Day::open(path)?;
    day.show_progress();
    listen_for_stop()?;
    if sluice_store::has_parts(out) {
        return Err(Failure::usage(format!("{} has several parts: give day files their own store", out.display())));
    }
    let mut settings = SyncSettings::default();
    // The disk works during the import. Otherwise the seal of a segment would wait for all its bytes.
    if !super::own_files::is_segment(out) {
        settings.sync = SyncPolicy::Interval(SYNC_EVERY_NS);
    }
    if zstd > 0 {
        settings.codec = Codec::Zstd;
        settings.zstd_level = zstd;
    }
    if let (_, Some(bytes)) = day.file.progress() {
        settings.flush_ns = FLUSH_NS_OF_FILES;
        settings.segment_bytes = bytes.saturating_mul(8).clamp(SEGMENT_BYTES_MIN, settings.segment_bytes);
    }
    let mut store = SyncStore::create(out, settings).map_err(failure)?;
    if has_cpus(2) {
        day.file.read_ahead();
        store.pack_on_thread();
    }
    let appended = day.append_to(&mut store, path, out);
    day.bar.finish_and_clear();
    let closed = store.close().map_err(failure);
    let appended = appended?;
    closed?;

    let fault = day.fault().inspect(|what| eprintln!("sluice: {}: {what}", path.display()));
    Ok(Stored { read: day.sequence, appended, exit: if fault.is_some() { Exit::Damage } else { Exit::Done } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_of_nasdaq_gives_its_session() {
        for (name, want) in [
            ("01302020.NASDAQ_ITCH50.gz", Some("20200130")),
            ("12302019.NASDAQ_ITCH50", Some("20191230")),
            ("20191230.BX_ITCH_50.gz", Some("20191230B")),
            ("20200130.PSX_ITCH_50", Some("20200130P")),
            ("S081321-v50.txt.gz", Some("20210813")),
            ("2025-07-17_093012.itch", Some("20250717")),
            ("itch50_05_15.gz", None),
            ("13302020.NASDAQ_ITCH50", None),
            ("itch50", None),
        ] {
            assert_eq!(date_in(name).map(|date| session(name, date)).as_deref(), want, "{name}");
        }
    }
}
