//! The source of a run between hosts: publishes into a ring and collects the readers' results.
//!
//! One thread accepts connections, each reader has a thread, and one thread produces. The others wait while it does.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sluice_base::measure::clock_offset::{Compared, Offset};
use sluice_base::measure::delivery::Counts;
use sluice_base::measure::percentiles::Distribution;
use sluice_base::sys::clock::{self, monotonic_ns};
use sluice_base::units::NANOS_PER_SECOND;

use super::control_protocol::{ANSWER_NS_MAX, ECHO_STAMPS, Kind, Link, MAGIC, NOT_READ, VERSION, compare};
use super::pace::{Published, SleepUntilDue, SpinUntilDue, produce};
use super::report::{Produced, RemoteReport, SourceReport};
use super::{CHECK, Load, SETTLE_NS, StressError, check_stop, new_run, pin, sized};
use crate::{RingProducer, RingSettings};

/// Most timed records of a run, at even distances: 32 MiB of timestamps here and in each reader.
pub(super) const SAMPLES_MAX: usize = 1 << 22;
/// Most readers. Their timestamps take half a GiB.
pub const READERS_MAX: usize = 16;
/// Most connections, including unknown clients.
const CONNECTIONS_MAX: usize = 64;
/// From the start message to the first record, so that all readers are reading by then.
const START_PAUSE: Duration = Duration::from_millis(200);
/// Longest time until a reader has sent its timestamps.
const ECHOES_NS_MAX: i64 = 120 * NANOS_PER_SECOND;
/// Longest wait for readers.
const WAIT_NS_MAX: i64 = 3_600 * NANOS_PER_SECOND;

#[derive(Clone, PartialEq, Debug)]
pub struct SourceSettings {
    /// The records to publish.
    pub load: Load,
    /// The ring to make.
    pub ring: PathBuf,
    /// Slots of the ring.
    pub capacity: u64,
    /// Where readers connect.
    pub listen: SocketAddr,
    /// Number of readers, 1 to [`READERS_MAX`].
    pub readers: usize,
    /// Longest wait for the readers.
    pub wait: Duration,
    /// The producer spins instead of sleeping.
    pub spin: bool,
    /// The producer's CPU.
    pub cpu: Option<usize>,
}

/// One record in this many is timed.
fn stride(total: u64) -> u64 {
    total.div_ceil(SAMPLES_MAX as u64).max(1)
}

/// Timed records of a run.
pub(super) fn samples(total: u64, stride: u64) -> usize {
    usize::try_from(total.div_ceil(stride)).unwrap_or(usize::MAX)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Gathering,
    Comparing,
    Running,
    Ended,
    /// The run has failed.
    Off,
}

struct State {
    phase: Phase,
    /// Readers that have a place.
    entered: usize,
    /// Of these, readers attached to their ring.
    ready: usize,
    /// Of these, readers whose clock is compared, or that failed.
    compared: usize,
    found: Vec<Result<RemoteReport, String>>,
}

/// The state that the threads share.
struct RunState<'a> {
    settings: &'a SourceSettings,
    run: u64,
    total: u64,
    stride: u64,
    stop: &'a AtomicBool,
    /// When the readers must be ready.
    until_ns: i64,
    state: Mutex<State>,
    changed: Condvar,
    /// One clock comparison at a time: probes of another one would make its round trips longer.
    comparing: Mutex<()>,
    /// When each timed record was published. Written by the producer, read after [`Phase::Ended`], which it sets under the
    /// lock of `state`: that orders them.
    stamps: Vec<AtomicI64>,
    connections: AtomicUsize,
}

impl RunState<'_> {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Waits until `check` returns a value; `None` after `until_ns`.
    fn until<T>(&self, until_ns: i64, mut check: impl FnMut(&State) -> Option<T>) -> Result<Option<T>, StressError> {
        let mut state = self.state();
        loop {
            if let Some(found) = check(&state) {
                return Ok(Some(found));
            }
            if state.phase == Phase::Off {
                return Err(StressError::Failed("the test has failed".into()));
            }
            check_stop(self.stop)?;
            if monotonic_ns() > until_ns {
                return Ok(None);
            }
            state = self.changed.wait_timeout(state, CHECK).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn reach(&self, phase: Phase) -> Result<(), StressError> {
        self.until(i64::MAX, |state| (state.phase == phase).then_some(())).map(drop)
    }

    fn is_open(&self) -> bool {
        self.state().phase == Phase::Gathering && !self.stop.load(Ordering::Relaxed)
    }
}

/// Makes the ring, waits for the readers, publishes, and collects their results. `listening` gets the address for the readers.
/// `stop` ends the run early.
///
/// # Errors
/// Wrong settings, an address that cannot be used, missing readers, or `stop`. The report holds the error of a reader that
/// fails later.
pub fn run(
    settings: &SourceSettings,
    stop: &AtomicBool,
    listening: impl FnOnce(SocketAddr),
) -> Result<SourceReport, StressError> {
    settings.load.check()?;
    if !(1..=READERS_MAX).contains(&settings.readers) {
        let what = format!("--readers {}: must be 1 to {READERS_MAX}", settings.readers);
        return Err(StressError::Settings(what));
    }
    if !settings.capacity.is_power_of_two() {
        return Err(StressError::Settings(format!("--capacity {}: must be a power of two", settings.capacity)));
    }
    let failed = || StressError::io(format!("--listen {}", settings.listen));
    let listener = TcpListener::bind(settings.listen).map_err(failed())?;
    listener.set_nonblocking(true).map_err(failed())?;
    let address = listener.local_addr().map_err(failed())?;
    sized!(settings.load.size, run_sized(settings, stop, &listener, || listening(address)))
}

fn run_sized<const W: usize>(
    settings: &SourceSettings,
    stop: &AtomicBool,
    listener: &TcpListener,
    listening: impl FnOnce(),
) -> Result<SourceReport, StressError> {
    let ring = RingSettings { capacity: settings.capacity, ..RingSettings::default() };
    let producer = RingProducer::<[u64; W]>::create(&settings.ring, &ring)?;
    let total = settings.load.total();
    let stride = stride(total);
    let run = RunState {
        settings,
        run: new_run()?,
        total,
        stride,
        stop,
        until_ns: monotonic_ns() + settings.wait.as_nanos().min(WAIT_NS_MAX as u128) as i64,
        state: Mutex::new(State { phase: Phase::Gathering, entered: 0, ready: 0, compared: 0, found: Vec::new() }),
        changed: Condvar::new(),
        comparing: Mutex::new(()),
        stamps: (0..samples(total, stride)).map(|_| AtomicI64::new(NOT_READ)).collect(),
        connections: AtomicUsize::new(0),
    };
    listening();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while run.is_open() {
                let Ok((stream, peer)) = listener.accept() else {
                    clock::sleep(CHECK);
                    continue;
                };
                if run.connections.fetch_add(1, Ordering::Relaxed) >= CONNECTIONS_MAX {
                    run.connections.fetch_sub(1, Ordering::Relaxed);
                    continue;
                }
                let run = &run;
                scope.spawn(move || {
                    attend(run, stream, peer);
                    run.connections.fetch_sub(1, Ordering::Relaxed);
                });
            }
        });
        let produced = conduct(&run, producer);
        if produced.is_err() {
            run.change(|state| state.phase = Phase::Off);
        }
        produced
    })
}

fn conduct<const W: usize>(run: &RunState, mut producer: RingProducer<[u64; W]>) -> Result<SourceReport, StressError> {
    let settings = run.settings;
    let all = |count: fn(&State) -> usize| move |state: &State| (count(state) >= settings.readers).then_some(());
    if run.until(run.until_ns, all(|state| state.ready))?.is_none() {
        let State { ready, entered, .. } = *run.state();
        let what = format!(
            "{ready} of {} readers were ready within {:?} ({entered} connected): each needs a mirror of {} on its host",
            settings.readers,
            settings.wait,
            settings.ring.display()
        );
        return Err(StressError::Failed(what));
    }
    run.change(|state| state.phase = Phase::Comparing);
    run.until(i64::MAX, all(|state| state.compared))?;
    run.change(|state| state.phase = Phase::Running);
    let start_ns = monotonic_ns() + START_PAUSE.as_nanos() as i64;
    let pushed = std::thread::scope(|scope| {
        let thread = scope.spawn(|| publish(run, &mut producer, start_ns));
        thread.join().expect("the producer does not panic")
    })?;
    run.change(|state| state.phase = Phase::Ended);
    // The producer must keep its ring until the mirrors are repaired and the readers have finished.
    run.until(i64::MAX, all(|state| state.found.len()))?;
    let readers = std::mem::take(&mut run.state().found);
    Ok(SourceReport { produced: Produced::of(&settings.load, &pushed), readers })
}

fn publish<const W: usize>(
    run: &RunState,
    producer: &mut RingProducer<[u64; W]>,
    start_ns: i64,
) -> Result<Published, StressError> {
    let settings = run.settings;
    pin(settings.cpu)?;
    let note = |number: u64, stamp| {
        let index = number - 1;
        if index.is_multiple_of(run.stride) {
            run.stamps[(index / run.stride) as usize].store(stamp, Ordering::Relaxed);
        }
    };
    let what = (&settings.load, run.run, start_ns);
    match settings.spin {
        true => produce(producer, what, &mut SpinUntilDue, note, run.stop),
        false => produce(producer, what, &mut SleepUntilDue, note, run.stop),
    }
}

/// Handles one connection. Unknown clients are ignored. A reader that fails after the start is reported.
fn attend(run: &RunState, stream: TcpStream, peer: SocketAddr) {
    let link = match welcome(run, stream) {
        Ok(link) => link,
        Err(error) => return sluice_base::log::debug!(%peer, %error, "not a reader"),
    };
    let found = match compare_before(run, link) {
        Ok((link, before)) => gather(run, link, peer, before),
        Err(error) => {
            run.change(|state| state.compared += 1);
            Err(error)
        }
    };
    run.change(|state| state.found.push(found.map_err(|error| format!("{peer}: {error}"))));
}

/// Waits until the client is known as a reader and attached to its ring.
fn welcome<'a>(run: &'a RunState, stream: TcpStream) -> Result<Link<'a>, StressError> {
    let mut link = Link::new(stream, run.stop)?;
    let hello = link.expect(Kind::Hello, 2, monotonic_ns() + ANSWER_NS_MAX)?;
    if hello != [MAGIC, VERSION] {
        return Err(StressError::Failed(format!("unknown magic {:#x} or version {}", hello[0], hello[1])));
    }
    let mut entered = false;
    run.change(|state| {
        entered = state.phase == Phase::Gathering && state.entered < run.settings.readers;
        state.entered += usize::from(entered);
    });
    if !entered {
        link.send(Kind::Busy, &[])?;
        return Err(StressError::Failed("all readers are connected already".into()));
    }
    let ready = be_ready(run, &mut link);
    run.change(|state| match ready {
        Ok(()) => state.ready += 1,
        // Its place is free again.
        Err(_) => state.entered -= 1,
    });
    ready.map(|()| link)
}

fn be_ready(run: &RunState, link: &mut Link<'_>) -> Result<(), StressError> {
    link.send(Kind::Welcome, &[run.run, u64::from(run.settings.load.size), run.total, run.stride])?;
    link.expect(Kind::Ready, 0, run.until_ns).map(drop)
}

fn compare_before<'a>(run: &RunState, mut link: Link<'a>) -> Result<(Link<'a>, Offset), StressError> {
    run.reach(Phase::Comparing)?;
    let before = compare_alone(run, &mut link)?;
    run.change(|state| state.compared += 1);
    Ok((link, before))
}

fn compare_alone(run: &RunState, link: &mut Link<'_>) -> Result<Offset, StressError> {
    let _alone = run.comparing.lock().unwrap_or_else(PoisonError::into_inner);
    compare(link)
}

/// Collects the result of one reader.
fn gather(run: &RunState, mut link: Link<'_>, peer: SocketAddr, before: Offset) -> Result<RemoteReport, StressError> {
    run.until(i64::MAX, |state| matches!(state.phase, Phase::Running | Phase::Ended).then_some(()))?;
    link.send(Kind::Start, &[])?;
    run.reach(Phase::Ended)?;
    link.send(Kind::Ended, &[run.total])?;
    // It may still have a full ring to read, and then waits for missing records.
    let counts = link.expect(Kind::Counts, 9, monotonic_ns() + 10 * SETTLE_NS + ANSWER_NS_MAX)?;
    let after = compare_alone(run, &mut link)?;
    let clock = Compared { before, after };
    let one_way: Distribution = echoes(run, &mut link, &clock)?.into_iter().collect();
    link.send(Kind::Bye, &[])?;
    let counts = checked(run, &counts)?;
    let delivery = counts.delivery(None, run.total);
    let one_way = (&one_way).into();
    Ok(RemoteReport { peer: peer.to_string(), counts, delivery, clock, stride: run.stride, one_way })
}

/// A reader's counters, if they are possible.
fn checked(run: &RunState, words: &[u64]) -> Result<Counts, StressError> {
    let counts = Counts {
        first: words[0],
        last: words[1],
        received: words[2],
        holes: words[3],
        lapped: words[4],
        skipped: words[5],
        reordered: words[6],
        wrong: words[7],
        foreign: words[8],
    };
    let spans = counts.last.checked_sub(counts.first).is_some_and(|span| span < run.total);
    let fits = counts.last <= run.total && counts.received <= run.total && counts.holes <= run.total;
    let begins = counts.first > 0 || counts.received == 0;
    match spans && fits && begins {
        true => Ok(counts),
        false => Err(StressError::Failed(format!("impossible counters: {counts:?} of {} records", run.total))),
    }
}

/// The delay of each timed record, ns, from the reader's timestamps and ours.
fn echoes(run: &RunState, link: &mut Link<'_>, clock: &Compared) -> Result<Vec<i64>, StressError> {
    link.send(Kind::Fetch, &[])?;
    let until = monotonic_ns() + ECHOES_NS_MAX;
    let mut taken = Vec::with_capacity(run.stamps.len());
    let mut next = 0;
    loop {
        let (kind, words) = link.receive(until)?;
        match (kind, words.split_first()) {
            (Kind::Bye, None) => return Ok(taken),
            (Kind::Echo, Some((&first, echoed))) if first == next && echoed.len() <= ECHO_STAMPS => {
                next += echoed.len() as u64;
                let Some(published) = run.stamps.get(first as usize..next as usize) else {
                    return Err(StressError::Failed(format!("it sent timestamps of records after {}", run.total)));
                };
                let pairs = published.iter().zip(echoed).filter(|(_, echo)| **echo as i64 != NOT_READ);
                taken.extend(pairs.map(|(published, &echo)| {
                    let published = published.load(Ordering::Relaxed);
                    clock.ours(echo as i64, published).saturating_sub(published)
                }));
            }
            (kind, _) => return Err(StressError::Failed(format!("it sent {kind:?} instead of timestamps"))),
        }
    }
}
