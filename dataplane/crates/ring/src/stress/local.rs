//! A run on one host: producer, server, mirror and reader in one process, over sockets of this host.
//!
//! Each of the four has a thread. Four threads that spin need four CPUs. With fewer CPUs there are two threads: the producer also
//! steps the server, and the reader also steps the mirror.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use sluice_base::measure::delivery::Counts;
use sluice_base::measure::percentiles::time_histogram;
use sluice_base::sys::clock::{self, monotonic_ns};

pub use super::local_settings::{LocalSettings, Transport};
use super::pace::{Published, SleepUntilDue, SpinUntilDue, WaitUntilDue, produce};
use super::report::{CopyCounters, LocalReport, Produced};
use super::run_reader::RunReader;
use super::{CHECK, DUE, STAMP, StressError, check_stop, new_run, pin, sized};
use crate::replication::inline::InlineUdp;
use crate::replication::step::{Mirror, Server};
use crate::{ConsumerSettings, InlineSender, RingConsumer, RingProducer, RingSettings, StartAt, Wait};

/// Longest time until sockets, the mirror's ring and the reader are ready.
const SETUP_NS_MAX: i64 = 10_000_000_000;

/// Runs the test. `stop` ends it early.
///
/// # Errors
/// Wrong settings, an error of the host, or `stop`.
pub fn run(settings: &LocalSettings, stop: &AtomicBool) -> Result<LocalReport, StressError> {
    settings.check()?;
    sized!(settings.load.size, run_sized(settings, stop))
}

/// The ring files, deleted at the end of the run.
struct Paths {
    source: PathBuf,
    copy: PathBuf,
}

impl Drop for Paths {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.source);
        let _ = std::fs::remove_file(&self.copy);
        crate::link::remove_note(&self.source);
    }
}

/// The state that the threads share.
struct RunState<'a> {
    settings: &'a LocalSettings,
    paths: &'a Paths,
    /// Identity of this run's records.
    id: u64,
    stop: &'a AtomicBool,
    /// Where the server listens.
    address: OnceLock<SocketAddr>,
    /// The mirror gets records.
    live: AtomicBool,
    /// The reader is on its ring.
    attached: AtomicBool,
    /// When the first record is due; 0 until that is known.
    start_ns: AtomicI64,
    /// The last record; 0 until it is published.
    last: AtomicU64,
    /// The reader has finished, or a thread has failed.
    over: AtomicBool,
    /// The mirror has ended, so the server may end too.
    unmirrored: AtomicBool,
    failure: Mutex<Option<StressError>>,
}

impl RunState<'_> {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire) || self.stop.load(Ordering::Relaxed)
    }

    /// The server runs as long as the mirror: the mirror's connection would break otherwise.
    fn serves(&self) -> bool {
        !self.is_over() || !self.unmirrored.load(Ordering::Acquire)
    }

    /// Takes a thread's result. An error ends the run.
    fn end<T>(&self, result: Result<T, StressError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
                failure.get_or_insert(error);
                self.over.store(true, Ordering::Release);
                None
            }
        }
    }

    /// Repeats `check` until it returns a value. `what` names it in the error of a wait that takes too long.
    fn until<T>(
        &self,
        what: &str,
        mut check: impl FnMut() -> Result<Option<T>, StressError>,
    ) -> Result<T, StressError> {
        let end = monotonic_ns() + SETUP_NS_MAX;
        loop {
            if let Some(found) = check()? {
                return Ok(found);
            }
            if self.is_over() {
                return Err(StressError::Stopped);
            }
            if monotonic_ns() > end {
                return Err(StressError::Failed(format!("{what}: not ready after {} s", SETUP_NS_MAX / 1_000_000_000)));
            }
        }
    }

    fn is_ready(&self) -> bool {
        let mirrored = self.settings.mirror.is_some();
        if mirrored && !self.settings.join_after.is_zero() {
            return self.address.get().is_some();
        }
        self.attached.load(Ordering::Acquire) && (!mirrored || self.live.load(Ordering::Acquire))
    }

    /// When the mirror may connect; `None` until that is known.
    fn joins_ns(&self) -> Option<i64> {
        if self.settings.join_after.is_zero() {
            return Some(0);
        }
        let start = self.start_ns.load(Ordering::Acquire);
        (start != 0).then(|| start + self.settings.join_after.as_nanos() as i64)
    }
}

/// Ends the run if this thread panics.
struct PanicGuard<'a>(&'a AtomicBool);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.store(true, Ordering::Release);
        }
    }
}

/// Reports the end of the mirror, also after an error.
struct MirrorEndGuard<'a>(&'a AtomicBool);

impl Drop for MirrorEndGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

#[derive(Default)]
struct Results {
    pushed: Option<Published>,
    datagrams: u64,
    copied: Option<CopyCounters>,
    read: Option<ReadResult>,
}

/// The reader's counters and times.
struct ReadResult {
    counts: Counts,
    latency: Histogram<u64>,
    from_schedule: Histogram<u64>,
}

fn run_sized<const W: usize>(settings: &LocalSettings, stop: &AtomicBool) -> Result<LocalReport, StressError> {
    let name = |what: &str| settings.folder.join(format!("sluice-stress-{}-{what}", std::process::id()));
    let paths = Paths { source: name("source"), copy: name("copy") };
    let _ = std::fs::remove_file(&paths.copy);
    let run = RunState {
        settings,
        paths: &paths,
        id: new_run()?,
        stop,
        address: OnceLock::new(),
        live: AtomicBool::new(false),
        attached: AtomicBool::new(false),
        start_ns: AtomicI64::new(0),
        last: AtomicU64::new(0),
        over: AtomicBool::new(false),
        unmirrored: AtomicBool::new(false),
        failure: Mutex::new(None),
    };
    let ring = RingSettings { capacity: settings.capacity, ..RingSettings::default() };
    let producer = RingProducer::<[u64; W]>::create(&paths.source, &ring)?;
    let results = match (settings.mirror, settings.has_four_threads()) {
        (None, _) => without_mirror(&run, producer),
        (Some(_), true) => four_threads(&run, producer),
        (Some(_), false) => two_threads(&run, producer),
    };
    if let Some(failure) = run.failure.lock().unwrap_or_else(PoisonError::into_inner).take() {
        return Err(failure);
    }
    check_stop(stop)?;
    Ok(report(settings, &results))
}

fn report(settings: &LocalSettings, results: &Results) -> LocalReport {
    let (pushed, read) = (results.pushed.as_ref().expect("no failure"), results.read.as_ref().expect("no failure"));
    let copied = results.copied.map(|copied| CopyCounters { datagrams: results.datagrams, ..copied });
    let mirror = copied.map_or((1, 0), |copied| (copied.first, copied.undeclared));
    LocalReport {
        mirror: settings.mirror.map(Transport::label),
        produced: Produced::of(&settings.load, pushed),
        counts: read.counts,
        delivery: read.counts.delivery(Some(mirror), pushed.count),
        copied,
        latency: (&read.latency).into(),
        latency_from_schedule: (&read.from_schedule).into(),
    }
}

fn without_mirror<const W: usize>(run: &RunState, producer: RingProducer<[u64; W]>) -> Results {
    std::thread::scope(|scope| {
        let source = scope.spawn(move || {
            let _fuse = PanicGuard(&run.over);
            run.end(produce_alone(run, producer).map(|(pushed, _)| pushed))
        });
        let reader = scope.spawn(|| {
            let _fuse = PanicGuard(&run.over);
            run.end(read_alone::<W>(run, &run.paths.source, 2))
        });
        let pushed = source.join().expect("the producer does not panic");
        Results { pushed, read: reader.join().expect("the reader does not panic"), ..Results::default() }
    })
}

fn four_threads<const W: usize>(run: &RunState, producer: RingProducer<[u64; W]>) -> Results {
    let (give, take) = sync_channel(1);
    std::thread::scope(|scope| {
        let source = scope.spawn(move || {
            let _fuse = PanicGuard(&run.over);
            run.end(match run.settings.inline {
                true => await_inline(run, &take).and_then(|inline| produce_inline(run, producer.with_sender(inline))),
                false => produce_alone(run, producer).map(|(pushed, _)| (pushed, 0)),
            })
        });
        let serve = scope.spawn(move || {
            let _fuse = PanicGuard(&run.over);
            run.end(serve(run, &give))
        });
        let mirror = scope.spawn(|| {
            let _fuse = PanicGuard(&run.over);
            run.end(mirror(run))
        });
        let reader = scope.spawn(|| {
            let _fuse = PanicGuard(&run.over);
            run.end(read_alone::<W>(run, &run.paths.copy, 3))
        });
        let reason = "no thread of a run panics";
        let (pushed, inline) = source.join().expect(reason).unzip();
        Results {
            pushed,
            datagrams: serve.join().expect(reason).unwrap_or_default() + inline.unwrap_or_default(),
            copied: mirror.join().expect(reason),
            read: reader.join().expect(reason),
        }
    })
}

/// Producer and server share a thread, and so do mirror and reader.
fn two_threads<const W: usize>(run: &RunState, producer: RingProducer<[u64; W]>) -> Results {
    std::thread::scope(|scope| {
        let source = scope.spawn(move || {
            let _fuse = PanicGuard(&run.over);
            run.end(produce_and_serve(run, producer))
        });
        let reader = scope.spawn(|| {
            let _fuse = PanicGuard(&run.over);
            run.end(mirror_and_read::<W>(run))
        });
        let (pushed, datagrams) = source.join().expect("the producer does not panic").unzip();
        let (copied, read) = reader.join().expect("the reader does not panic").unzip();
        Results { pushed, datagrams: datagrams.unwrap_or_default(), copied, read }
    })
}

/// Publishes the load as soon as mirror and reader are ready.
fn publish<const W: usize, S: InlineSender>(
    run: &RunState,
    producer: &mut RingProducer<[u64; W], S>,
    idle: &mut impl WaitUntilDue,
) -> Result<Published, StressError> {
    run.until("the mirror and its reader", || {
        idle.idle(1_000_000)?;
        Ok(run.is_ready().then_some(()))
    })?;
    // Later than now, so that the other threads know it first.
    let start_ns = monotonic_ns() + 2_000_000;
    run.start_ns.store(start_ns, Ordering::Release);
    let pushed = produce(producer, (&run.settings.load, run.id, start_ns), idle, |_, _| {}, run.stop)?;
    run.last.store(pushed.count, Ordering::Release);
    Ok(pushed)
}

fn produce_alone<const W: usize, S: InlineSender>(
    run: &RunState,
    mut producer: RingProducer<[u64; W], S>,
) -> Result<(Published, RingProducer<[u64; W], S>), StressError> {
    pin(run.settings.cpu(0))?;
    let pushed = match run.settings.spin {
        true => publish(run, &mut producer, &mut SpinUntilDue),
        false => publish(run, &mut producer, &mut SleepUntilDue),
    }?;
    while !run.is_over() {
        clock::sleep(Duration::from_millis(1));
    }
    Ok((pushed, producer))
}

/// Returns also how many datagrams the producer sent.
fn produce_inline<const W: usize>(
    run: &RunState,
    producer: RingProducer<[u64; W], InlineUdp>,
) -> Result<(Published, u64), StressError> {
    let (pushed, mut producer) = produce_alone(run, producer)?;
    Ok((pushed, sent(&mut producer)))
}

/// Datagrams that the producer sent. The server uses the same sockets, and is idle by then.
fn sent<const W: usize>(producer: &mut RingProducer<[u64; W], InlineUdp>) -> u64 {
    let counters = (0..100).find_map(|_| producer.sender().counters());
    counters.map_or(0, |counters| counters.datagrams)
}

fn await_inline(run: &RunState, from: &Receiver<InlineUdp>) -> Result<InlineUdp, StressError> {
    run.until("the server's sockets", || Ok(from.recv_timeout(CHECK).ok()))
}

/// Makes the server, and the producer's sender for `--inline`.
fn begin_server(run: &RunState) -> Result<(Server, Option<InlineUdp>), StressError> {
    let mut server = Server::new(&run.settings.serve(&run.paths.source)?)?;
    let inline = match run.settings.inline {
        false => None,
        true => Some(run.until("the server's ring", || {
            server.step()?;
            Ok(server.inline()?)
        })?),
    };
    let _ = run.address.set(server.address());
    Ok((server, inline))
}

/// Serves until the run is over. Returns how many datagrams the server sent.
fn serve(run: &RunState, give: &SyncSender<InlineUdp>) -> Result<u64, StressError> {
    pin(run.settings.cpu(1))?;
    let (mut server, inline) = begin_server(run)?;
    if let Some(inline) = inline {
        // The channel has room for it.
        let _ = give.send(inline);
    }
    while run.serves() {
        if server.step()? == 0 && !run.settings.spin {
            server.wait(CHECK)?;
        }
    }
    Ok(server.counters().datagrams)
}

fn produce_and_serve<const W: usize>(
    run: &RunState,
    producer: RingProducer<[u64; W]>,
) -> Result<(Published, u64), StressError> {
    pin(run.settings.cpu(0))?;
    let (mut server, inline) = begin_server(run)?;
    // The producer must keep its ring until the reader has finished.
    match inline {
        Some(inline) => {
            let mut producer = producer.with_sender(inline);
            let pushed = publish(run, &mut producer, &mut server)?;
            step_until_over(run, &mut server)?;
            Ok((pushed, server.counters().datagrams + sent(&mut producer)))
        }
        None => {
            let mut producer = producer;
            let pushed = publish(run, &mut producer, &mut server)?;
            step_until_over(run, &mut server)?;
            Ok((pushed, server.counters().datagrams))
        }
    }
}

fn step_until_over(run: &RunState, server: &mut Server) -> Result<(), StressError> {
    while run.serves() {
        server.step()?;
    }
    Ok(())
}

/// Makes the mirror when the server is ready and `join_after` has passed.
fn begin_mirror(run: &RunState) -> Result<Mirror, StressError> {
    let address = run.until("the server", || {
        clock::sleep(Duration::from_millis(1));
        Ok(run.address.get().copied())
    })?;
    let joins = run.until("the producer's start", || {
        clock::sleep(Duration::from_millis(1));
        Ok(run.joins_ns())
    })?;
    while monotonic_ns() < joins && !run.is_over() {
        let left = (joins - monotonic_ns()).max(0) as u64;
        clock::sleep(Duration::from_nanos(left).min(CHECK));
    }
    Ok(Mirror::new(&run.settings.mirror(address, &run.paths.copy))?)
}

fn check_live(run: &RunState, mirror: &Mirror, live: &mut bool) {
    if !*live && mirror.status().live {
        *live = true;
        run.live.store(true, Ordering::Release);
    }
}

fn copied(mirror: &Mirror) -> CopyCounters {
    let (counters, status) = (mirror.counters(), mirror.status());
    let passed = status.next.saturating_sub(status.first);
    CopyCounters {
        first: status.first,
        undeclared: passed.saturating_sub(counters.records + counters.gap_records),
        naks: counters.naks,
        repaired: counters.repaired_records,
        gaps: counters.gaps,
        gap_records: counters.gap_records,
        duplicates: counters.duplicate_records,
        early: counters.held,
        datagrams: 0,
        connections: counters.connections,
    }
}

/// Mirrors until the run is over.
fn mirror(run: &RunState) -> Result<CopyCounters, StressError> {
    let _unmirrored = MirrorEndGuard(&run.unmirrored);
    pin(run.settings.cpu(2))?;
    let mut mirror = begin_mirror(run)?;
    let mut live = false;
    while !run.is_over() {
        if mirror.step()? == 0 && !run.settings.spin {
            mirror.wait(CHECK)?;
        }
        check_live(run, &mirror, &mut live);
    }
    Ok(copied(&mirror))
}

/// The reader, and the times that it has measured so far.
struct TimedReader<const W: usize> {
    reader: RunReader<W>,
    latency: Histogram<u64>,
    from_schedule: Histogram<u64>,
}

impl<const W: usize> TimedReader<W> {
    /// Attaches; `None` if the ring does not exist yet.
    fn open(run: &RunState, path: &Path) -> Option<TimedReader<W>> {
        let ring = RingConsumer::open(path, StartAt::Oldest, &ConsumerSettings::default()).ok()?;
        let reader = RunReader::new(ring, run.id, run.settings.planted_loss);
        run.attached.store(true, Ordering::Release);
        Some(TimedReader { reader, latency: time_histogram(), from_schedule: time_histogram() })
    }

    /// As [`RunReader::read`], and times each record.
    #[inline]
    fn read(&mut self, run: &RunState, wait: Option<Wait>) -> Result<bool, StressError> {
        let TimedReader { reader, latency, from_schedule } = self;
        reader.read(wait, &run.last, |record, now| {
            latency.saturating_record(now.saturating_sub(record[STAMP] as i64).max(0) as u64);
            from_schedule.saturating_record(now.saturating_sub(record[DUE] as i64).max(0) as u64);
        })
    }

    fn finish(self) -> ReadResult {
        let TimedReader { reader, latency, from_schedule } = self;
        ReadResult { counts: reader.check.counts, latency, from_schedule }
    }
}

/// Reads until the run is over for the reader, and so for all.
fn read_alone<const W: usize>(run: &RunState, path: &Path, role: usize) -> Result<ReadResult, StressError> {
    pin(run.settings.cpu(role))?;
    let mut reader = await_ring::<W>(run, path)?;
    let wait = if run.settings.spin { Wait::Spin } else { Wait::default() };
    while !run.is_over() && !reader.read(run, Some(wait))? {}
    run.over.store(true, Ordering::Release);
    Ok(reader.finish())
}

/// Waits until the mirror has joined and its ring exists.
fn await_ring<const W: usize>(run: &RunState, path: &Path) -> Result<TimedReader<W>, StressError> {
    while run.joins_ns().is_none_or(|at| monotonic_ns() < at) && !run.is_over() {
        clock::sleep(Duration::from_millis(1));
    }
    run.until("the mirror's ring", || {
        clock::sleep(Duration::from_micros(200));
        Ok(TimedReader::<W>::open(run, path))
    })
}

fn mirror_and_read<const W: usize>(run: &RunState) -> Result<(CopyCounters, ReadResult), StressError> {
    let _unmirrored = MirrorEndGuard(&run.unmirrored);
    pin(run.settings.cpu(2))?;
    let mut mirror = begin_mirror(run)?;
    let mut live = false;
    let mut reader = run.until("the mirror's ring", || {
        mirror.step()?;
        Ok(TimedReader::<W>::open(run, &run.paths.copy))
    })?;
    while !run.is_over() {
        mirror.step()?;
        let over = reader.read(run, None)?;
        check_live(run, &mirror, &mut live);
        if over {
            break;
        }
    }
    let copied = copied(&mirror);
    run.over.store(true, Ordering::Release);
    Ok((copied, reader.finish()))
}
