//! The data-quality report of a running process. A thread checks the day each second, writes the day's files each minute, and answers
//! `/report`.
//!
//! It has a thread of its own, because an fsync can take long. The control loop must not wait: it tells systemd that the process is
//! running.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use serde_json::{Value, json};
use sluice_base::sys::durable::{AtomicFile, Durability};
use sluice_base::sys::{clock, file, modes};
use sluice_capture::nic_clocks::NicClocks;
use sluice_capture::quality::clock_errors::ClockErrors;
use sluice_capture::quality::lost_here::LossRecorder;
use sluice_capture::quality::{
    ClockTerms, Day, DayCoverage, DayReport, PartEnd, QualityCounters, Recorder, RecorderSettings,
};
use sluice_capture::status::CaptureStatus;
use sluice_runtime::config::{Config, Feed, Stamp};
use sluice_runtime::metrics::process::ProcessMetrics;
use sluice_runtime::metrics::table::{Metric, Sample, Source, Sources};

use crate::appliance::exit::Failure;
use crate::appliance::report_verdicts::LiveStores;
use crate::appliance::time_limit::TimeLimit;

/// How often the thread checks the date, and the first message of each feed.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the day's files are written. A power failure loses this much of the report.
const WRITE_EVERY_NS: i64 = 60_000_000_000;
/// The prefix of the files' names.
const PREFIX: &str = "quality-";

const WRITTEN: Metric = Metric::counter("sluice_report_writes", &[], "Times that the day's report was written");
const FAILED: Metric =
    Metric::counter("sluice_report_failed_writes", &[], "Times that the day's report could not be written");
const AGE: Metric = Metric::gauge(
    "sluice_report_age_seconds",
    &[],
    "Time since the day's report was last written. It is written every minute",
);

/// How long `/report` waits for the files of the stores. `/healthz` waits with it, once in each stall of a disk.
const COVERAGE_LIMIT: Duration = Duration::from_secs(2);

pub fn metrics() -> Vec<Metric> {
    vec![WRITTEN, FAILED, AGE]
}

/// The directory of the files.
struct ReportArchive {
    directory: PathBuf,
    keep: usize,
    /// Locks the directory, because two processes must not write the same files.
    _lock: file::Lock,
}

/// The state that the thread, `/report` and the end of the process share.
struct Shared {
    capture: Arc<CaptureStatus>,
    vitals: Arc<ProcessMetrics>,
    nic_clocks: Arc<NicClocks>,
    /// The jobs whose losses the report lists.
    jobs: Sources,
    recorder: Mutex<Recorder>,
    /// Locked only while `recorder` is.
    losses: Mutex<LossRecorder>,
    archive: Option<ReportArchive>,
    stores: LiveStores,
    writes: AtomicU64,
    failures: AtomicU64,
    /// Time of the last write, monotonic ns, and whether the last try failed.
    written_ns: Mutex<(i64, bool)>,
}

/// Controls the thread. Call [`Reporter::finish`] at the end.
pub struct Reporter {
    shared: Arc<Shared>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

/// Answers `/report`.
pub struct ReportSource(Arc<Shared>, TimeLimit);

impl Reporter {
    /// As [`Reporter::start`], with the losses of all these jobs.
    pub(super) fn of_jobs(
        config: &Config,
        capture: Arc<CaptureStatus>,
        vitals: Arc<ProcessMetrics>,
        nic_clocks: Arc<NicClocks>,
        jobs: Sources,
    ) -> Result<Reporter, Failure> {
        let settings = RecorderSettings {
            day_begins_s: config.report.day_begins.seconds,
            stamps: config.feeds.iter().map(|feed| (feed.name.clone(), stamps(config, feed))).collect(),
            pid: std::process::id(),
            started_ns: vitals.started_utc_ns(),
        };
        let archive = config
            .report
            .dir
            .as_deref()
            .map(|directory| ReportArchive::open(directory, config.report.keep))
            .transpose()?;
        Reporter::spawn(settings, archive, LiveStores::of(config), capture, vitals, nic_clocks, jobs)
    }

    fn spawn(
        settings: RecorderSettings,
        archive: Option<ReportArchive>,
        stores: LiveStores,
        capture: Arc<CaptureStatus>,
        vitals: Arc<ProcessMetrics>,
        nic_clocks: Arc<NicClocks>,
        jobs: Sources,
    ) -> Result<Reporter, Failure> {
        let shared = Arc::new(Shared {
            capture,
            vitals,
            nic_clocks,
            jobs,
            recorder: Mutex::new(Recorder::new(settings)),
            losses: Mutex::default(),
            archive,
            stores,
            writes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            written_ns: Mutex::new((clock::monotonic_ns(), false)),
        });
        shared.take_up();
        let (stop, stopped) = bounded(0);
        let run = {
            let shared = Arc::clone(&shared);
            move || shared.run(&stopped)
        };
        let thread = std::thread::Builder::new()
            .name("sluice-report".into())
            .spawn(run)
            .map_err(|error| Failure::host(format!("report thread: {error}")))?;
        Ok(Reporter { shared, stop, thread: Some(thread) })
    }

    /// The part that answers `/report`.
    pub fn source(&self) -> Arc<ReportSource> {
        Arc::new(ReportSource(Arc::clone(&self.shared), TimeLimit::default()))
    }

    /// Writes the day's last report, after all workers have stopped.
    pub fn finish(mut self) {
        self.end();
        self.shared.write(PartEnd::Stopped);
    }

    fn end(&mut self) {
        let (stop, _) = bounded(0);
        drop(std::mem::replace(&mut self.stop, stop));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.end();
    }
}

impl Shared {
    /// Checks the date and writes files until the sender is dropped.
    fn run(&self, stopped: &Receiver<()>) {
        // The first time at once: so the report shows even a process that is killed early.
        let mut write_at = clock::monotonic_ns();
        while stopped.recv_timeout(LOOK_EVERY) == Err(crossbeam_channel::RecvTimeoutError::Timeout) {
            let over = {
                let mut recorder = self.recorder.lock().expect("another thread panicked while it held this lock");
                recorder.look(self.capture.stamps_ns().into_iter());
                self.note_clock_errors();
                recorder.day_at(clock::utc_ns()) != recorder.day()
            };
            let now = clock::monotonic_ns();
            if over {
                self.roll();
            } else if now >= write_at {
                self.write(PartEnd::Running);
                self.revise_yesterday();
            } else {
                continue;
            }
            write_at = now + WRITE_EVERY_NS;
        }
    }

    fn counts(&self) -> QualityCounters {
        let (feeds, unstamped) = self.capture.quality();
        let view = self.vitals.clock();
        let clock = ClockTerms {
            steps: view.steps as i64,
            stepped_ns: view.stepped_ns as i64,
            looks: view.looks as i64,
            synchronized_looks: view.synchronized_looks as i64,
            tai_known_looks: view.tai_known_looks as i64,
            unstamped_frames: unstamped as i64,
        };
        QualityCounters { feeds, clock, tai_offset_s: (view.tai_offset_s != 0).then_some(view.tai_offset_s) }
    }

    /// Adds the clocks' errors since the last call to those of the day, and returns these.
    fn note_clock_errors(&self) -> ClockErrors {
        let bound_ns = self.vitals.clock().discipline.and_then(|discipline| discipline.known_bound_ns());
        let errors = &mut self.losses().clock_errors;
        errors.join(ClockErrors {
            host_bound_ns: bound_ns,
            host_was_unbounded: bound_ns.is_none(),
            nic_distances_ns: self.nic_clocks.take_largest_ns(),
        });
        errors.clone()
    }

    fn losses(&self) -> MutexGuard<'_, LossRecorder> {
        self.losses.lock().expect("another thread panicked while it held this lock")
    }

    fn report(&self, end: PartEnd, coverage: impl FnOnce(Day) -> Vec<DayCoverage>) -> DayReport {
        // Under the same lock. Otherwise, counters from before midnight could miss messages with which the next day began.
        let mut recorder = self.recorder.lock().expect("another thread panicked while it held this lock");
        let (counts, restarts) = (self.counts(), self.capture.restarts());
        recorder.set_restarts(&restarts);
        let not_running = self.losses().not_running_of_day(&restarts);
        let day = recorder.report(&counts, clock::utc_ns(), end);
        let lost_here = self.losses().of_day(&self.capture.host_losses());
        let (unplaced, today) = (self.losses().unplaced_of_day(self.capture.unplaced()), recorder.day());
        let groups = self.losses().groups_of_day(&self.capture.group_totals());
        let losses = self.losses().list_of_day(&self.jobs.losses());
        let clock_errors = self.note_clock_errors();
        let lines = self.losses().lines_of_day(self.capture.lines_of_day());
        drop(recorder);
        DayReport {
            lines,
            clock_errors,
            lost_here,
            not_running,
            unplaced,
            groups,
            losses,
            coverage: coverage(today),
            ..day
        }
    }

    /// Ends the day: writes its last report, and begins the next day with the same counters.
    fn roll(&self) {
        let mut recorder = self.recorder.lock().expect("another thread panicked while it held this lock");
        let (counts, losses) = (self.counts(), self.capture.host_losses());
        let (now, old) = (clock::utc_ns(), recorder.day());
        let (lost_here, unplaced) = (self.losses().of_day(&losses), self.capture.unplaced());
        let restarts = self.capture.restarts();
        recorder.set_restarts(&restarts);
        let not_running = self.losses().not_running_of_day(&restarts);
        let totals = self.capture.group_totals();
        let groups = self.losses().groups_of_day(&totals);
        let list = self.jobs.losses();
        let list_of_day = self.losses().list_of_day(&list);
        let clock_errors = self.note_clock_errors();
        let lines = self.losses().lines_of_day(self.capture.lines_of_day());
        self.capture.begin_day();
        let day = recorder.report(&counts, now, PartEnd::DayOver);
        let report = DayReport {
            lines,
            clock_errors,
            lost_here,
            not_running,
            unplaced: self.losses().unplaced_of_day(unplaced.clone()),
            groups,
            losses: list_of_day,
            ..day
        };
        recorder.begin(counts, now);
        self.losses().begin(losses, unplaced, restarts, totals, list);
        tracing::info!(day = %old, next = %recorder.day(), "the day is over: its data-quality report is complete");
        drop(recorder);
        self.take_up();
        if self.archive.is_some() {
            self.put(&DayReport { coverage: self.stores.coverage(old), ..report });
        }
    }

    /// Updates the verdicts in yesterday's files. A trading day can end after its report, and the nightly job repairs it still later.
    fn revise_yesterday(&self) {
        let Some(archive) = &self.archive else { return };
        let today = self.recorder.lock().expect("another thread panicked while it held this lock").day();
        let day = Day(today.0 - 1);

        let Ok(bytes) = std::fs::read(file_of(&archive.directory, day, "json")) else { return };
        let Ok(mut report) = serde_json::from_slice::<DayReport>(&bytes) else { return };
        if self.stores.revise(day, &mut report.coverage) {
            self.put(&report);
        }
    }

    /// Reads the files that earlier processes wrote of the day. Renames files that cannot be read.
    /// It holds no lock while it waits for the disk.
    fn take_up(&self) {
        let Some(archive) = &self.archive else { return };
        let recorder = || self.recorder.lock().expect("another thread panicked while it held this lock");
        let path = file_of(&archive.directory, recorder().day(), "json");
        let Ok(bytes) = std::fs::read(&path) else { return };
        let taken = recorder().take_up(&bytes).map(|earlier| self.losses().take_up(earlier));
        if let Err(error) = taken {
            let aside = path.with_extension("json.bad");
            let kept = std::fs::rename(&path, &aside);
            let kept = kept.map_or_else(|error| format!("not kept: {error}"), |()| "kept".into());
            let (path, aside) = (path.display(), aside.display());
            tracing::warn!(%path, %aside, kept, error, "cannot read the day's report: started a new one");
        }
    }

    fn write(&self, end: PartEnd) {
        if self.archive.is_some() {
            self.put(&self.report(end, |day| self.stores.coverage(day)));
        }
    }

    /// Writes a day's files. Logs the first of several failures, and the next success.
    fn put(&self, report: &DayReport) {
        let Some(archive) = &self.archive else { return };
        let result = archive.put(report);
        let mut written = self.written_ns.lock().expect("another thread panicked while it held this lock");
        let failed_before = std::mem::replace(&mut written.1, result.is_err());
        let directory = archive.directory.display();
        match result {
            Ok(()) => {
                written.0 = clock::monotonic_ns();
                self.writes.fetch_add(1, Ordering::Relaxed);
                if failed_before {
                    tracing::info!(%directory, "the data-quality report can be written again");
                }
            }
            Err(error) => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                if !failed_before {
                    tracing::error!(%directory, error, "cannot write the data-quality report; sluice tries again every minute");
                }
            }
        }
    }
}

/// The configured source of a feed's timestamps.
fn stamps(config: &Config, feed: &Feed) -> &'static str {
    let is_used = |name: &String| feed.sides.iter().any(|side| side.interface.as_ref() == Some(name));
    let interfaces = config.interfaces.iter().filter(|interface| is_used(&interface.name));
    let sources = interfaces.map(|interface| match (interface.trailer, interface.stamp) {
        (Some(_), _) => "trailer",
        (None, Stamp::Hardware) => "hardware",
        (None, _) => "software",
    });
    sources.reduce(|one, other| if one == other { one } else { "mixed" }).unwrap_or("file")
}

/// The path of a day's file.
pub fn file_of(directory: &Path, day: Day, extension: &str) -> PathBuf {
    directory.join(format!("{PREFIX}{day}.{extension}"))
}

/// The days with a report in a directory, oldest first.
pub fn days(directory: &Path) -> std::io::Result<Vec<Day>> {
    let mut days = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let name = entry?.file_name();
        let day: Option<Day> = name.to_str().and_then(|name| name.strip_circumfix(PREFIX, ".json")?.parse().ok());
        days.extend(day);
    }
    days.sort_unstable();
    Ok(days)
}

impl ReportArchive {
    fn open(directory: &Path, keep: u32) -> Result<ReportArchive, Failure> {
        let failed = |what: &str, error: &dyn std::fmt::Display| {
            let shown = directory.display();
            Failure::host(format!(
                "report.dir = \"{shown}\": {what}: {error}; set a directory that sluice can write to, or remove the setting"
            ))
        };
        modes::create_top_folder(directory).map_err(|error| failed("cannot create it", &error))?;
        let lock = file::lock_exclusive(directory).map_err(|error| failed("cannot lock it", &error))?;
        let lock = lock.ok_or_else(|| failed("it is in use", &"another sluice process writes its reports there"))?;
        let archive = ReportArchive { directory: directory.to_path_buf(), keep: keep as usize, _lock: lock };
        // Fails now, not at midnight, if the directory is not writable.
        let probe = directory.join(".probe");
        replace(&probe, b"").map_err(|error| failed("cannot write to it", &error))?;
        let _ = std::fs::remove_file(&probe);
        Ok(archive)
    }

    /// Writes both files of a day, then deletes the oldest days. After an error, the old files stay.
    fn put(&self, report: &DayReport) -> Result<(), String> {
        let day: Day = report.day.parse()?;
        for (extension, text) in [("json", report.json()), ("txt", report.text())] {
            let path = file_of(&self.directory, day, extension);
            replace(&path, text.as_bytes()).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        let days = days(&self.directory).map_err(|error| error.to_string())?;
        for day in days.iter().take(days.len().saturating_sub(self.keep)) {
            for extension in ["json", "txt"] {
                let _ = std::fs::remove_file(file_of(&self.directory, *day, extension));
            }
        }
        Ok(())
    }
}

/// Replaces a file by `bytes`. After a power cut, the file is either the old one or the new one.
fn replace(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".new");
    let mut new = AtomicFile::create(&path.with_file_name(name))?;
    std::io::Write::write_all(new.file(), bytes)?;
    new.commit(path, Durability::DataAndName).map(drop)
}

impl Source for ReportSource {
    fn samples(&self, out: &mut Vec<Sample>) {
        if self.0.archive.is_none() {
            return;
        }
        let written_ns = self.0.written_ns.lock().expect("another thread panicked while it held this lock").0;
        out.push(WRITTEN.sample(&[], self.0.writes.load(Ordering::Relaxed) as f64));
        out.push(FAILED.sample(&[], self.0.failures.load(Ordering::Relaxed) as f64));
        out.push(AGE.sample(&[], (clock::monotonic_ns() - written_ns).max(0) as f64 / 1e9));
    }

    fn status(&self) -> (&'static str, Value) {
        let day = self.0.recorder.lock().expect("another thread panicked while it held this lock").day();
        let status = json!({
            "dir": self.0.archive.as_ref().map(|archive| &archive.directory), "day": day.to_string(),
            "writes": self.0.writes.load(Ordering::Relaxed), "failed_writes": self.0.failures.load(Ordering::Relaxed),
        });
        ("report", status)
    }

    fn report(&self) -> Option<Value> {
        let ReportSource(shared, reading) = self;
        let own = Arc::clone(shared);
        let coverage = |day| {
            reading.run(COVERAGE_LIMIT, move || own.stores.coverage(day)).unwrap_or_else(|| shared.stores.unknown())
        };
        serde_json::to_value(shared.report(PartEnd::Running, coverage)).ok()
    }
}

#[cfg(test)]
#[path = "../../tests/support/wait.rs"]
mod test_wait;

#[cfg(test)]
mod tests {
    use super::*;

    fn report(day: &str) -> DayReport {
        let started = format!("{day}T12:00:00.000000000Z");
        let started_ns = sluice_runtime::values::time(&started).expect("a moment");
        let settings = RecorderSettings { day_begins_s: 0, stamps: Vec::new(), pid: 1, started_ns };
        Recorder::new(settings).report(&QualityCounters::default(), started_ns + 5, PartEnd::Running)
    }

    #[test]
    fn the_oldest_days_go_and_a_directory_has_one_writer() {
        let directory = tempfile::tempdir().expect("a directory");
        let archive = ReportArchive::open(directory.path(), 2).expect("free");
        let second = ReportArchive::open(directory.path(), 2).err().expect("locked");
        assert!(second.message.contains("another sluice process"), "{}", second.message);
        for day in ["2026-11-28", "2026-11-29", "2026-11-30", "2026-11-30"] {
            archive.put(&report(day)).expect("writes");
        }
        let kept: Vec<String> = days(directory.path()).expect("reads").iter().map(Day::to_string).collect();
        assert_eq!(kept, ["2026-11-29", "2026-11-30"]);
        let mut names: Vec<String> = std::fs::read_dir(directory.path())
            .expect("reads")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("text"))
            .filter(|name| name != file::LOCK_NAME)
            .collect();
        names.sort();
        assert_eq!(
            names,
            ["quality-2026-11-29.json", "quality-2026-11-29.txt", "quality-2026-11-30.json", "quality-2026-11-30.txt"]
        );
    }

    /// A capture without feeds.
    fn nothing() -> Arc<CaptureStatus> {
        let (queues, sides, feeds, damage) = Default::default();
        let (programs, counts) = (Box::new(Vec::new), Box::new(Vec::new));
        Arc::new(CaptureStatus::new(queues, sides, feeds, damage, programs, Vec::new(), counts))
    }

    #[test]
    fn a_day_that_is_over_is_written_and_the_next_begins() {
        let directory = tempfile::tempdir().expect("a directory");
        let vitals = Arc::new(ProcessMetrics::new([], false, || [0; 3]));
        // For this clock, it started yesterday.
        let started_ns = vitals.started_utc_ns() - 86_400_000_000_000;
        let settings = RecorderSettings { day_begins_s: 0, stamps: Vec::new(), pid: 7, started_ns };
        let (yesterday, today) = (Day::at(started_ns, 0), Day::at(vitals.started_utc_ns(), 0));
        // At midnight it reads the files that an earlier process wrote of today. It reads those of yesterday at once.
        let archive = ReportArchive::open(directory.path(), 9).expect("free");
        for day in [yesterday, today] {
            archive.put(&report(&day.to_string())).expect("writes");
        }
        let reporter = Reporter::spawn(
            settings,
            Some(archive),
            LiveStores::default(),
            nothing(),
            vitals,
            Arc::default(),
            Sources::default(),
        )
        .expect("a thread");
        let read = |day: Day| -> DayReport {
            let text = std::fs::read_to_string(file_of(directory.path(), day, "json")).expect("reads");
            serde_json::from_str(&text).expect("a report")
        };
        test_wait::wait("the day rolls", || read(yesterday).parts.len() >= 2);
        reporter.finish();
        let ends = |day: Day| read(day).parts.iter().map(|part| part.end).collect::<Vec<_>>();
        assert_eq!(ends(yesterday), [PartEnd::BrokenOff, PartEnd::DayOver]);
        // (If midnight has passed since, today's file is also complete.)
        assert_eq!(ends(today)[0], PartEnd::BrokenOff);
        assert!(matches!(ends(today)[1], PartEnd::Stopped | PartEnd::DayOver), "{:?}", ends(today));
    }

    #[test]
    fn a_file_is_the_old_one_until_it_is_the_new_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("a.json");
        replace(&path, b"old").expect("writes");
        // A power cut during a write leaves another file, and the report does not use it.
        std::fs::write(directory.path().join(".a.json.new"), b"ne").expect("writes");
        assert_eq!(std::fs::read(&path).expect("reads"), b"old");
        replace(&path, b"new").expect("writes");
        assert_eq!(std::fs::read(&path).expect("reads"), b"new");
        assert!(days(directory.path()).expect("reads").is_empty());
    }
}
