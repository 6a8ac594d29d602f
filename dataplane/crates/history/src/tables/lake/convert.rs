//! Converts the segments of a store that a lake lacks. Threads read the slices, and the caller's thread writes the files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use super::catalog::Declared;
use super::channels::{Naming, is_of_day_file};
use super::done::{Done, Notes, Written};
use super::edges::Edges;
use super::files::{FORMAT, Files, Finished};
use super::slice::{Names, Portion, SliceReader, slices};
use super::spool::{Spool, Spooled};
use super::{Lake, LakeError};
use crate::config::capture::protocols::to_toml;
use crate::store::coverage::Span;
use crate::store::scan::Damage;
use crate::store::segments::file_list::segment_name;
use crate::store::{Answer, Segment, StoreError, parse_key, whole_file};
use crate::sys::process::signal;
use crate::tables::columns::{OTHER, SYMBOLS};
use crate::tables::formats::parquet::ParquetFile;
use crate::tables::layout::{Layout, Source};
use crate::tables::message::Unread;
use crate::tables::schemas::Schemas;
use crate::tables::tally::Tally;
use crate::wire::framing::form::Form;
use crate::wire::framing::segment::Protocol;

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
        let (mut jobs, mut records) = (Vec::new(), 0);
        for (reader, segment) in
            answer.readers().flat_map(|reader| reader.segments().iter().map(move |segment| (reader, segment)))
        {
            if segment.summary.records == 0 {
                continue;
            }
            // A run that is slow could replace the files of the complete segment.
            if !segment.sealed && reader.is_live() {
                result.being_written += 1;
                continue;
            }
            self.check_stop()?;
            let mut job = self.job(segment, of_schemas.clone());
            job.earlier = notes.read(&job.name)?;
            match job.earlier.as_ref().filter(|_| !self.force) {
                Some(earlier) if earlier.segment != job.done.segment => {
                    let what = format!("{} has another segment with the name {}", self.lake.name(), job.name);
                    return Err(StoreError::Unsupported(format!("{what}: give this store another --box")).into());
                }
                Some(earlier) if is_current(earlier, &job.done, segment) && notes.has_files(&job.name, earlier)? => {
                    result.complete_before += 1;
                }
                _ => {
                    match naming.names(&job.path, &job.name, job.earlier.as_ref()) {
                        Ok(names) => {
                            job.done.is_damaged = !names.faults.is_empty();
                            result.damage.extend(names.faults.into_iter().map(|fault| of_segment(&job, fault)));
                            job.names = names.by_key.into();
                        }
                        // The conversion reports it.
                        Err(LakeError::Store(error)) if is_of_one_segment(&error) => {}
                        Err(error) => return Err(error),
                    }
                    records += segment.summary.records;
                    jobs.push(job);
                }
            }
        }
        self.convert_all(&jobs, &layout, &Edges::new(self.losses, answer.streams()), records, &mut notes, &mut result)?;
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

    fn job(&self, segment: &Segment, mut decoder: Xxh3) -> Job {
        let protocols = segment.summary.streams.iter().filter_map(|stream| Some(parse_key(&stream.key)?.0.protocol));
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
        for stream in segment.summary.streams.iter().filter(|stream| is_of_day_file(&stream.key)) {
            decoder.update(stream.key.as_bytes());
        }
        let own = segment_name(segment.info.number, &segment.info.uuid).trim_end_matches(".tri").to_string();
        let uuid = uuid::Uuid::from_bytes(segment.info.uuid).to_string();
        let (name, id) = self.name.clone().map_or((own, uuid), |name| (name.clone(), name));
        let done = Done { segment: id, decoder: format!("{:016x}", decoder.digest()), ..Done::default() };
        Job {
            path: segment.path.clone(),
            name,
            arrivals: segment.summary.arrivals,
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
        edges: &Edges<'_>,
        records: u64,
        notes: &mut Notes<'_>,
        result: &mut Converted,
    ) -> Result<(), LakeError> {
        let all = jobs.iter().flat_map(|job| slices(job.arrivals).map(move |slice| (job, slice)));
        let threads = all.clone().take(self.threads).count();
        std::thread::scope(|scope| {
            let mut receivers: Vec<Receiver<Sent>> = Vec::new();
            for thread in 0..threads {
                let ((sender, receiver), own) = (sync_channel(1), all.clone().skip(thread).step_by(threads));
                let work = move || read_slices(own, layout, &sender);
                let started = signal::shielded(|| {
                    std::thread::Builder::new().name("sluice-tables".into()).spawn_scoped(scope, work)
                });
                started.map_err(|source| StoreError::io("start a thread for", Path::new("the tables"), source))?;
                receivers.push(receiver);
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
fn is_current(earlier: &Done, now: &Done, segment: &Segment) -> bool {
    earlier.decoder == now.decoder && !earlier.is_damaged && earlier.records >= segment.summary.records
}

fn of_segment(job: &Job, what: String) -> Damage {
    whole_file(&job.path, 0, what)
}

/// Sends the portions of each slice. An error takes the place of its last portion.
fn read_slices<'a>(slices: impl Iterator<Item = (&'a Job, (u64, u64))>, layout: &Arc<Layout>, out: &SyncSender<Sent>) {
    let mut open: Option<(&Path, SliceReader)> = None;
    for (Job { path, names, .. }, slice) in slices {
        let known = open.take().filter(|(known, _)| *known == path).map(|(_, reader)| Ok(reader));
        let read = known.unwrap_or_else(|| SliceReader::open(path, layout, names)).and_then(|mut reader| {
            let is_wanted = reader.read(slice, |portion| out.send(Ok(portion)).is_ok())?;
            open = Some((path, reader));
            Ok(is_wanted)
        });
        if !read.unwrap_or_else(|error| out.send(Err(error)).is_ok()) {
            return;
        }
    }
}
