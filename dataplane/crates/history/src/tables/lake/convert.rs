//! Converts the segments of a store that a lake lacks. Threads read the slices, and the caller's thread writes the files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SendError, SyncSender, sync_channel};

use serde::Serialize;
use sluice_base::sys::process::signal;
use sluice_base::wire::framing::form::Form;
use sluice_base::wire::framing::segment::Protocol;
use sluice_runtime::config::capture::protocols::to_toml;
use sluice_store::coverage::{FileNotes, Span};
use sluice_store::scan::{Damage, ScanMode};
use sluice_store::segments::file_list::segment_name;
use sluice_store::{Answer, Reader, Segment, StoreError, parse_key, whole_file};
use xxhash_rust::xxh3::Xxh3;

use super::catalog::Declared;
use super::channels::{Messages, Naming, SampledFile, is_of_day_file};
use super::done::{Done, Notes, Written};
use super::edges::Edges;
use super::files::{FORMAT, Files, Finished};
use super::slice::{Fed, Names, Portion, RECORDS, SliceReader, slices};
use super::spool::{Spool, Spooled};
use super::{Lake, LakeError};
use crate::tables::columns::{OTHER, SYMBOLS};
use crate::tables::formats::parquet::ParquetFile;
use crate::tables::layout::{Layout, Source};
use crate::tables::message::Unread;
use crate::tables::schemas::Schemas;
use crate::tables::tally::Tally;

pub struct Conversion<'a> {
    pub lake: &'a Lake,
    /// The store or the file that is converted.
    pub input: &'a Path,
    pub box_name: &'a str,
    pub schemas: &'a Schemas,
    /// The losses of the store.
    pub losses: &'a [Span],
    pub threads: usize,
    /// Converts each segment, also if its tables then have less.
    pub force: bool,
    /// The name of a capture's only segment. Its own name changes with each run.
    pub name: Option<String>,
    /// Gets the records that are read, and all that will be.
    pub progress: &'a dyn Fn(u64, u64),
    pub is_over: &'a dyn Fn() -> bool,
}

#[derive(Default, Serialize)]
pub struct Converted {
    /// Segments.
    pub converted: u64,
    pub complete_before: u64,
    pub being_written: u64,
    /// What this run has written.
    pub files: u64,
    pub bytes: u64,
    pub rows: BTreeMap<String, u64>,
    /// The rows of the table `other`, by their reason.
    pub other: BTreeMap<&'static str, u64>,
    pub warnings: Vec<String>,
    #[serde(skip)]
    pub damage: Vec<Damage>,
    #[serde(skip)]
    tally: Tally,
}

/// A segment to convert.
struct Job {
    path: PathBuf,
    name: String,
    arrivals: (u64, u64),
    names: Names,
    /// Its note, without the counts.
    done: Done,
    earlier: Option<Done>,
}

/// A thread can hold the records of a whole slice of a file, about 25 MiB. The file's one reader keeps no more threads busy.
const FED_THREADS_MAX: usize = 8;
const FED_RECORDS: u64 = 1_024;

type Sent = Result<Portion, StoreError>;

impl Conversion<'_> {
    /// Converts the segments of an answer with the default selection.
    pub fn run(&self, answer: &mut Answer) -> Result<Converted, LakeError> {
        let Declared { layout, schemas: mut of_schemas, warnings } =
            self.lake.declare(self.schemas, answer.streams(), self.force)?;
        of_schemas.update(&FORMAT.to_le_bytes());
        let (layout, mut naming) =
            (Arc::new(layout), Naming::new(self.lake, self.box_name, answer, self.name.is_some(), self.force)?);
        let mut notes = Notes::new(self.lake, self.box_name);
        let mut result = Converted { damage: answer.known_damage(), warnings, ..Converted::default() };
        result.damage.retain(|damage| !damage.is_of_raw_frames());
        let mut inputs = Vec::new();
        for reader in answer.readers() {
            for segment in reader.segments().iter().filter(|segment| segment.summary.records > 0) {
                // A run that is slow could replace the files of the complete segment.
                match !segment.sealed && reader.is_live() {
                    true => result.being_written += 1,
                    false => inputs.push(Some(segment)),
                }
            }
        }
        inputs.extend(answer.notes().message_file().map(|_| None));

        let (mut jobs, mut records) = (Vec::new(), 0);
        for segment in inputs {
            self.check_stop()?;
            let mut job = self.job(answer, segment, of_schemas.clone());
            let mut own_records = segment.map_or(0, |segment| segment.summary.records);
            job.earlier = notes.read(&job.name)?;
            if let Some(earlier) = job.earlier.as_ref().filter(|_| !self.force) {
                if earlier.segment != job.done.segment {
                    let what = format!("{} has another segment with the name {}", self.lake.name(), job.name);
                    return Err(StoreError::Unsupported(format!("{what}: give this store another --box")).into());
                }
                if is_current(earlier, &job.done, own_records) && notes.has_files(&job.name, earlier)? {
                    result.complete_before += 1;
                    continue;
                }
            }

            let messages = match segment {
                Some(_) => Reader::open_part(&job.path, ScanMode::Index, None).map(|it| Messages::Segment(it.into())),
                None => {
                    let file = SampledFile::read(answer, self.is_over)?;
                    own_records = file.messages();
                    job.arrivals = (0, own_records.saturating_sub(1));
                    Ok(Messages::File(Box::new(file)))
                }
            };
            match messages.map_err(LakeError::from).and_then(|it| naming.names(it, &job.name, job.earlier.as_ref())) {
                Ok(names) => {
                    job.done.is_damaged = !names.faults.is_empty();
                    result.damage.extend(names.faults.into_iter().map(|fault| of_segment(&job, fault)));
                    job.names = names.by_key.into();
                }
                // The conversion reports it.
                Err(LakeError::Store(error)) if is_of_one_segment(&error) => {}
                Err(error) => return Err(error),
            }
            records += own_records;
            jobs.push(job);
        }

        self.convert_all(&jobs, &layout, answer, records, &mut notes, &mut result)?;
        let reasons = Unread::LABELS.into_iter().zip(result.tally.unread);
        result.other = reasons.filter(|(_, rows)| *rows > 0).collect();
        result.warnings.extend(result.tally.warnings(&layout, true));
        // A damaged part can be in several slices, and the store knows some before.
        let mut seen = BTreeSet::new();
        result.damage.retain(|damage| damage.records != Some(0) && seen.insert(damage.to_string()));
        Ok(result)
    }

    fn check_stop(&self) -> Result<(), LakeError> {
        if (self.is_over)() { Err(LakeError::Interrupted) } else { Ok(()) }
    }

    /// Without a segment, the job is the file of the answer.
    fn job(&self, answer: &Answer, segment: Option<&Segment>, mut decoder: Xxh3) -> Job {
        let keys: Vec<&str> = match segment {
            Some(segment) => segment.summary.streams.iter().map(|stream| &*stream.key).collect(),
            None => answer.streams().iter().map(|stream| &*stream.key).collect(),
        };
        let protocols = keys.iter().filter_map(|key| Some(parse_key(key)?.0.protocol));
        let plans: BTreeSet<Protocol> = protocols.collect();
        let form = |protocol| {
            let Protocol::Described(plan) = protocol else { return None };
            // These settings change no row.
            Some(to_toml(&Form { end_message: None, end_message_bytes: 0, daily: None, ..plan.get().form().clone() }))
        };
        plans
            .into_iter()
            .filter_map(form)
            .collect::<BTreeSet<String>>()
            .iter()
            .for_each(|form| decoder.update(form.as_bytes()));
        // The same bytes give other rows after a day file is renamed.
        keys.iter().filter(|key| is_of_day_file(key)).for_each(|key| decoder.update(key.as_bytes()));

        let (name, id) = match segment.filter(|_| self.name.is_none()) {
            Some(Segment { info, .. }) => {
                let name = segment_name(info.number, &info.uuid).trim_end_matches(".tri").to_string();
                (name, uuid::Uuid::from_bytes(info.uuid).to_string())
            }
            None => self.name.clone().zip(self.name.clone()).expect("a file has a name"),
        };
        let done = Done { segment: id, decoder: format!("{:016x}", decoder.digest()), ..Done::default() };
        Job {
            path: segment.map_or(answer.path(), |segment| &segment.path).into(),
            name,
            arrivals: segment.map_or((0, 0), |segment| segment.summary.arrivals),
            names: Names::default(),
            done,
            earlier: None,
        }
    }

    /// Thread `n` reads each slice whose number leaves the remainder `n`. So the caller knows who has the next one.
    fn convert_all(
        &self,
        jobs: &[Job],
        layout: &Arc<Layout>,
        answer: &mut Answer,
        records: u64,
        notes: &mut Notes<'_>,
        result: &mut Converted,
    ) -> Result<(), LakeError> {
        let all = jobs.iter().flat_map(|job| slices(job.arrivals).map(move |slice| (job, slice)));
        let (edges, file_notes) = (&Edges::new(self.losses, answer.streams()), &answer.notes().clone());
        let is_fed = file_notes.message_file().is_some();
        let threads = all.clone().take(if is_fed { self.threads.min(FED_THREADS_MAX) } else { self.threads }).count();
        std::thread::scope(|scope| {
            let start = |work: Box<dyn FnOnce() + Send>| {
                let thread = std::thread::Builder::new().name("sluice-tables".into());
                let started = signal::shielded(|| thread.spawn_scoped(scope, work));
                started.map_err(|source| StoreError::io("start a thread for", Path::new("the tables"), source))
            };
            let (mut receivers, mut feeds) = (Vec::<Receiver<Sent>>::new(), Vec::new());
            for thread in 0..threads {
                let ((sender, receiver), own) = (sync_channel(1), all.clone().skip(thread).step_by(threads));
                // One thread has no other to wait for, so its records stay in the CPU's cache.
                let (feed, fed) = sync_channel(if threads == 1 { 16 } else { (RECORDS / FED_RECORDS) as usize });
                start(Box::new(move || read_slices(own, (layout, file_notes), &fed, &sender)))?;
                receivers.push(receiver);
                feeds.push(feed);
            }
            if is_fed {
                let slices = all.clone().map(|(_, slice)| slice);
                start(Box::new(move || _ = feed_slices(answer, slices, &feeds)))?;
            }

            let (mut turns, mut read) = (receivers.iter().cycle(), 0);
            for job in jobs {
                let (mut files, mut done) = (
                    Files::new(
                        layout,
                        self.name.as_deref().unwrap_or_default(),
                        job.names.clone(),
                        edges,
                        Spool::new(&self.lake.place, self.input)?,
                    ),
                    job.done.clone(),
                );
                let (mut tally, mut failed) = (Tally::default(), None);
                for receiver in slices(job.arrivals).map(|_| turns.next().expect("a thread")) {
                    loop {
                        self.check_stop()?;
                        let mut portion = match receiver.recv().expect("a thread sends all its slices") {
                            Ok(portion) => portion,
                            // The other threads would wait for the rest of the file.
                            Err(error) if is_fed => return Err(error.into()),
                            Err(error) => break failed = Some(error),
                        };
                        let ends_slice = portion.ends_slice;
                        (done.records, read) = (done.records + portion.records, read + portion.records);
                        done.is_damaged |= portion.damage.iter().any(|damage| damage.records != Some(0));
                        result.damage.append(&mut portion.damage);
                        tally.add(std::mem::take(&mut portion.tally));
                        files.add(portion)?;
                        (self.progress)(read, records);
                        if ends_slice {
                            break;
                        }
                    }
                }
                if tally.hiding > 0 {
                    done.is_damaged = true;
                    result.damage.push(of_segment(job, Tally::hidden(tally.hiding)));
                }
                match failed {
                    Some(error) if is_of_one_segment(&error) => {
                        result.damage.push(of_segment(job, format!("it is not converted: {error}")));
                    }
                    Some(error) => return Err(error.into()),
                    None if self.publish(job, done, (layout, files.finish()?), notes, result)? => {
                        result.tally.add(tally)
                    }
                    None => {}
                }
            }
            Ok(())
        })
    }

    /// Gives the files their names, and writes the note. False if the files of an earlier run stay.
    fn publish(
        &self,
        job: &Job,
        mut done: Done,
        (layout, files): (&Layout, Vec<Finished>),
        notes: &mut Notes<'_>,
        result: &mut Converted,
    ) -> Result<bool, LakeError> {
        let Lake { place, feed } = self.lake;
        done.decoded = files.iter().filter(|file| file.table > SYMBOLS).map(|file| file.rows).sum();
        let has_more = |earlier: &&Done| earlier.records > done.records || earlier.decoded > done.decoded;
        if let Some(earlier) = job.earlier.as_ref().filter(has_more).filter(|_| !self.force) {
            let (now, before) = (done.decoded, earlier.decoded);
            let what =
                format!("its earlier tables stay, because they have more ({before} decoded messages, now {now})");
            result.damage.push(of_segment(job, format!("{what}; --force replaces them")));
            return Ok(false);
        }
        let folder =
            |table: usize, date: &str| format!("{}/date={date}/box={}", layout.tables[table].name, self.box_name);
        let key = |folder: &str| format!("{feed}/{folder}/{}.parquet", job.name);
        // A run that was killed can have left a file of `other`, but no note.
        let mut replaced: BTreeSet<String> = files.iter().map(|file| folder(OTHER, &file.date)).collect();
        replaced.extend(job.earlier.iter().flat_map(|earlier| earlier.files.keys().cloned()));
        if let Some(trades) =
            files.iter().find(|file| ["trade", "order_executed"].contains(&&*layout.tables[file.table].name))
        {
            self.begin_breaks(layout, &trades.date)?;
        }
        for Finished { table, date, rows, content } in files {
            let folder = folder(table, &date);
            content.publish(place, &key(&folder), self.is_over).or_else(|error| self.check_stop().and(Err(error)))?;
            (result.files, result.bytes) = (result.files + 1, result.bytes + content.bytes());
            *result.rows.entry(layout.tables[table].name.clone()).or_default() += rows;
            done.files.insert(folder, Written { rows, bytes: content.bytes() });
        }
        // The rows of these files are in the new ones.
        for folder in replaced.iter().filter(|folder| !done.files.contains_key(*folder)) {
            if notes.has_file(folder, &job.name)? {
                place.remove(&key(folder))?;
            }
        }
        place.sync_folders_of(done.files.keys().map(|folder| key(folder)))?;
        notes.write(&job.name, &done)?;
        result.converted += 1;
        Ok(true)
    }

    /// Gives the table of broken trades a file without rows. Otherwise SQL that is older than the first break would keep broken trades.
    fn begin_breaks(&self, layout: &Layout, date: &str) -> Result<(), LakeError> {
        let mut built_in = layout.families.iter().filter(|family| matches!(family.source, Source::BuiltIn(_)));
        let Some(template) = built_in.find_map(|family| family.template(b'B'.into(), None)) else { return Ok(()) };
        let (Lake { place, feed }, table) = (self.lake, &layout.tables[template.table]);
        let folder = format!("{feed}/{}", table.name);
        if self.lake.has_file(&folder, 2)? {
            return Ok(());
        }
        let spool = Spool::new(place, self.input)?;
        let file = ParquetFile::new(table, Spooled::new(&spool)).and_then(ParquetFile::finish);
        let key = format!("{folder}/date={date}/box={}/empty.parquet", self.box_name);
        file.map_err(|source| spool.failed(source))?.publish(place, &key, self.is_over)
    }
}

/// Retention can delete a segment meanwhile. The others are still converted.
fn is_of_one_segment(error: &StoreError) -> bool {
    error.is_not_found() || matches!(error, StoreError::Format { .. })
}

/// Whether an earlier conversion has all that a new one would give.
fn is_current(earlier: &Done, now: &Done, records: u64) -> bool {
    earlier.decoder == now.decoder && !earlier.is_damaged && earlier.records >= records
}

fn of_segment(job: &Job, what: String) -> Damage {
    whole_file(&job.path, 0, what)
}

/// Reads a file, and gives each slice to the thread whose turn it is. It ends early when that thread has gone.
fn feed_slices(
    file: &mut Answer,
    slices: impl Iterator<Item = (u64, u64)>,
    threads: &[SyncSender<Fed>],
) -> Result<(), SendError<Fed>> {
    for ((mut next, last), thread) in slices.zip(threads.iter().cycle()) {
        let mut result = Ok(());
        while next <= last && result.is_ok() {
            match file.next_batch((last - next).saturating_add(1).min(FED_RECORDS) as usize) {
                Ok(Some(Ok(batch))) => {
                    next += batch.records.len() as u64;
                    thread.send(Fed::Records(batch.records.to_vec(), batch.bytes.to_vec()))?;
                }
                Ok(Some(Err(damage))) => thread.send(Fed::Damage(damage))?,
                Ok(None) => break,
                Err(error) => result = Err(error),
            }
        }
        thread.send(Fed::End(result))?;
    }
    Ok(())
}

/// Sends the portions of each slice. An error takes the place of its last portion.
fn read_slices<'a>(
    slices: impl Iterator<Item = (&'a Job, (u64, u64))>,
    (layout, notes): (&Arc<Layout>, &FileNotes),
    fed: &Receiver<Fed>,
    out: &SyncSender<Sent>,
) {
    let mut open: Option<(&Path, SliceReader)> = None;
    for (Job { path, names, .. }, slice) in slices {
        let known = open.take().filter(|(known, _)| *known == path).map(|(_, reader)| Ok(reader));
        let read = known.unwrap_or_else(|| SliceReader::open(path, notes, layout, names)).and_then(|mut reader| {
            let is_wanted = reader.read(slice, fed, |portion| out.send(Ok(portion)).is_ok())?;
            open = Some((path, reader));
            Ok(is_wanted)
        });
        if !read.unwrap_or_else(|error| out.send(Err(error)).is_ok()) {
            return;
        }
    }
}
