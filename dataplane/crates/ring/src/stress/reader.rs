//! The reader of a run between hosts: reads the mirror's ring and notes when each record came.
//!
//! It sends these timestamps to the source after the run: during the run they would take CPU and link from the records.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sluice_base::measure::delivery::Counts;
use sluice_base::sys::clock::{self, monotonic_ns};

use super::control_protocol::{ANSWER_NS_MAX, ECHO_STAMPS, Kind, Link, MAGIC, NOT_READ, VERSION, answer};
use super::report::ReaderReport;
use super::run_reader::RunReader;
use super::source::{SAMPLES_MAX, samples};
use super::{NUMBER, SECONDS_MAX, SIZES, StressError, check_stop, pin, sized};
use crate::{ConsumerSettings, RingConsumer, StartAt, Wait};

/// Longest wait for the source's next step: it may be waiting for other readers, and probes each of them.
const STEP_NS_MAX: i64 = 600_000_000_000;
/// Longest wait for the end of a run: twice the longest run, because a producer may be late.
const RUN_NS_MAX: i64 = 2 * SECONDS_MAX as i64 * 1_000_000_000;
/// Pause between two attempts to connect or to attach.
const AGAIN: Duration = Duration::from_millis(20);

#[derive(Clone, PartialEq, Debug)]
pub struct ReaderSettings {
    /// The mirror's ring. It need not exist yet.
    pub ring: PathBuf,
    /// Where the source listens.
    pub source: SocketAddr,
    /// Longest wait for the source and for the ring.
    pub wait: Duration,
    /// The reader spins instead of sleeping.
    pub spin: bool,
    /// The reading thread's CPU.
    pub cpu: Option<usize>,
    /// Added to this reader's clock (tests).
    pub clock_ahead_ns: i64,
    /// A record that counts as lost (tests).
    pub planted_loss: Option<u64>,
}

/// The run that the source has announced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct AnnouncedRun {
    run: u64,
    size: u32,
    total: u64,
    stride: u64,
}

impl AnnouncedRun {
    /// Checks the announced numbers: they decide how much memory this reader takes.
    fn of(words: &[u64]) -> Result<AnnouncedRun, StressError> {
        let plan = AnnouncedRun {
            run: words[0],
            size: words[1].min(u64::from(u32::MAX)) as u32,
            total: words[2],
            stride: words[3],
        };
        let fits = plan.stride > 0 && plan.total > 0 && samples(plan.total, plan.stride) <= SAMPLES_MAX;
        match SIZES.contains(&plan.size) && fits {
            true => Ok(plan),
            false => Err(StressError::Failed(format!("the source announced an impossible run: {plan:?}"))),
        }
    }
}

/// Reads one run. `stop` ends it early.
///
/// # Errors
/// No source or no ring in time, a source that breaks the protocol, or `stop`.
pub fn run(settings: &ReaderSettings, stop: &AtomicBool) -> Result<ReaderReport, StressError> {
    let until = monotonic_ns().saturating_add(settings.wait.as_nanos().min(STEP_NS_MAX as u128) as i64);
    let mut link = Link::new(connect(settings, until, stop)?, stop)?;
    link.send(Kind::Hello, &[MAGIC, VERSION])?;
    let plan = AnnouncedRun::of(&link.expect(Kind::Welcome, 4, monotonic_ns() + ANSWER_NS_MAX)?)?;
    sized!(plan.size, read_run(settings, &plan, &mut link, until, stop))
}

fn connect(settings: &ReaderSettings, until_ns: i64, stop: &AtomicBool) -> Result<TcpStream, StressError> {
    loop {
        let error = match TcpStream::connect_timeout(&settings.source, Duration::from_secs(1)) {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        check_stop(stop)?;
        if monotonic_ns() > until_ns {
            return Err(StressError::io(format!("--source {}", settings.source))(error));
        }
        clock::sleep(AGAIN);
    }
}

fn attach<const W: usize>(
    settings: &ReaderSettings,
    until_ns: i64,
    stop: &AtomicBool,
) -> Result<RingConsumer<[u64; W]>, StressError> {
    // The file may still be the ring of an earlier run: follow the mirror to its new ring.
    let consumer = ConsumerSettings { follow: true, ..ConsumerSettings::default() };
    loop {
        let error = match RingConsumer::open(&settings.ring, StartAt::Oldest, &consumer) {
            Ok(ring) => return Ok(ring),
            Err(error) => error,
        };
        check_stop(stop)?;
        if monotonic_ns() > until_ns {
            return Err(error.into());
        }
        clock::sleep(AGAIN);
    }
}

fn read_run<const W: usize>(
    settings: &ReaderSettings,
    plan: &AnnouncedRun,
    link: &mut Link<'_>,
    until_ns: i64,
    stop: &AtomicBool,
) -> Result<ReaderReport, StressError> {
    let ring = attach::<W>(settings, until_ns, stop)?;
    let now = || monotonic_ns().wrapping_add(settings.clock_ahead_ns);
    // Written here, so that no page fault happens during the run.
    let mut stamps = vec![NOT_READ; samples(plan.total, plan.stride)];
    link.send(Kind::Ready, &[])?;
    must_be(Kind::Start, answer(link, now, monotonic_ns() + STEP_NS_MAX)?)?;
    let (last, over) = (AtomicU64::new(0), AtomicBool::new(false));
    let (counts, last) = std::thread::scope(|scope| {
        let reading = scope.spawn(|| read(settings, plan, ring, &mut stamps, (&last, &over)));
        let ended = link.expect(Kind::Ended, 1, monotonic_ns() + RUN_NS_MAX);
        match &ended {
            Ok(words) => last.store(words[0].clamp(1, plan.total), Ordering::Release),
            Err(_) => over.store(true, Ordering::Release),
        }
        let counts = reading.join().expect("the reader does not panic");
        ended.and(counts.map(|counts| (counts, last.load(Ordering::Acquire))))
    })?;
    link.send(Kind::Counts, &words(&counts))?;
    must_be(Kind::Fetch, answer(link, now, monotonic_ns() + STEP_NS_MAX)?)?;
    for (chunk, index) in stamps.chunks(ECHO_STAMPS).zip(0..) {
        let mut echo = vec![index * ECHO_STAMPS as u64];
        echo.extend(chunk.iter().map(|stamp| *stamp as u64));
        link.send(Kind::Echo, &echo)?;
    }
    link.send(Kind::Bye, &[])?;
    link.expect(Kind::Bye, 0, monotonic_ns() + STEP_NS_MAX)?;
    Ok(ReaderReport { counts, delivery: counts.delivery(None, last) })
}

fn must_be(kind: Kind, (found, _): (Kind, Vec<u64>)) -> Result<(), StressError> {
    if found == kind {
        return Ok(());
    }
    Err(StressError::Failed(format!("the source sent {found:?} instead of {kind:?}")))
}

/// Reads until the run is over.
fn read<const W: usize>(
    settings: &ReaderSettings,
    plan: &AnnouncedRun,
    ring: RingConsumer<[u64; W]>,
    stamps: &mut [i64],
    (last, over): (&AtomicU64, &AtomicBool),
) -> Result<Counts, StressError> {
    pin(settings.cpu)?;
    let wait = if settings.spin { Wait::Spin } else { Wait::default() };
    let mut reader = RunReader::new(ring, plan.run, settings.planted_loss);
    let mut note = |record: &[u64; W], now: i64| {
        let index = record[NUMBER] - 1;
        if index.is_multiple_of(plan.stride)
            && let Some(stamp) = stamps.get_mut((index / plan.stride) as usize)
        {
            *stamp = now.wrapping_add(settings.clock_ahead_ns);
        }
    };
    while !over.load(Ordering::Acquire) && !reader.read(Some(wait), last, &mut note)? {}
    Ok(reader.check.counts)
}

/// The counters in the order of a [`Kind::Counts`] frame.
fn words(counts: &Counts) -> [u64; 9] {
    [
        counts.first,
        counts.last,
        counts.received,
        counts.holes,
        counts.lapped,
        counts.skipped,
        counts.reordered,
        counts.wrong,
        counts.foreign,
    ]
}
