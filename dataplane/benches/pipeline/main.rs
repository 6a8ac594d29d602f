//! Runs the real workers with packets from memory. Measures queue worker, arbiter worker and store worker together ([`capture`]), and the
//! speed of a store worker alone with preallocated tmpfs files.
//!
//! `store_worker/*` report wall time, or (`core_cpu`) the CPU time of the core's thread. The argument `two-cores` selects [`two_cores`].

// Only benchmarks may read the clock directly; the product uses `sys::clock`.
#![allow(clippy::disallowed_methods)]

mod capture;
#[path = "../../tests/support/data_folder.rs"]
mod data_folder;
// Its huge pages matter with many streams.
#[path = "../../src/allocator.rs"]
mod allocator;
mod feeder;
mod traffic;
mod two_cores;

use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group};
use nix::time::{ClockId, clock_gettime};
use sluice::internal::config::{self, Idle};
use sluice::internal::runtime::launch::{CorePlan, Launched, launch};
use sluice::internal::runtime::link::{Doorbell, link};
use sluice::internal::runtime::worker::Worker;
use sluice::internal::store::StampSource;
use sluice::internal::store::plan::{StoreParts, StoreView, store_worker};
use sluice::internal::sys::process::cpu;
use sluice::internal::sys::xdp::frame::{Areas, FramePool, FrameToken};

use self::feeder::{Feeder, Kind};

/// Frames of the source of a store: enough that it never waits for one.
const FRAMES: u32 = 4_096;
/// Space for the longest frame of the day, in separate cache lines.
const FRAME_BYTES: u32 = 2_048;
/// Nanoseconds between two packets' send times.
const SEND_STEP_NS: i64 = 1_000;
/// Time limit for a batch, which needs milliseconds. A longer wait is a failure.
const PATIENCE: Duration = Duration::from_secs(120);
/// The source waits when this many bytes of records are not stored yet: three quarters of the store's blocks. A NIC would not wait, but
/// a figure is valid only if all messages are stored.
const OUTSTANDING_BYTES: u64 = 12 << 20;

/// `cargo bench` passes `--bench`. Without it this is a small test run.
fn is_test() -> bool {
    !std::env::args().any(|arg| arg == "--bench") || std::env::args().any(|arg| arg == "--test")
}

/// CPU time of the calling thread, in user space and in the kernel.
fn thread_cpu() -> Duration {
    Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("every kernel has it"))
}

/// Where a store is.
#[derive(Clone, Copy, PartialEq)]
enum Medium {
    /// The disk does not change the result. But the kernel must clear and copy each page.
    Memory,
    /// The disk of the target folder, with direct writes.
    Disk,
}

impl Medium {
    fn folder(self) -> tempfile::TempDir {
        let shm = Path::new("/dev/shm");
        let is_memory = self == Medium::Memory && shm.is_dir();
        tempfile::tempdir_in(if is_memory { shm } else { Path::new(env!("CARGO_TARGET_TMPDIR")) }).expect("a folder")
    }
}

/// The CPU for the measurement: the last allowed one, because most interrupts use the first.
fn measured_cpu() -> usize {
    *cpu::allowed().last().expect("this process runs somewhere")
}

/// Commands from the measuring thread to a source on the core, and the answers.
struct Orders {
    packets: Sender<u64>,
    done: Receiver<Duration>,
    doorbell: Arc<Doorbell>,
}

impl Orders {
    fn new() -> (Orders, Source) {
        let doorbell = Doorbell::new().expect("an eventfd");
        let (packets, orders) = channel();
        let (done, answers) = channel();
        let source =
            Source { orders, done, begun: Duration::ZERO, left: 0, out: 0, sent: 0, pool: None, store: Arc::default() };
        (Orders { packets, done: answers, doorbell }, source)
    }

    /// Sends `packets` packets and waits until all frames are free again. Returns the CPU time of the core's thread.
    fn run(&self, packets: u64) -> Duration {
        self.packets.send(packets).expect("the source runs");
        self.doorbell.event.signal();
        self.done.recv_timeout(PATIENCE).expect("all frames are free again")
    }
}

/// A source in memory: its frames, and the packets still to send.
struct Source {
    orders: Receiver<u64>,
    done: Sender<Duration>,
    begun: Duration,
    left: u64,
    out: u64,
    sent: u64,
    pool: Option<FramePool>,
    store: StoreCell,
}

/// The store behind a source, if it is known yet.
type StoreCell = Arc<OnceLock<Arc<StoreView>>>;

impl Source {
    fn wanted(&mut self) -> u64 {
        if self.left == 0 {
            self.left = self.orders.try_recv().unwrap_or(0);
            if self.left > 0 {
                self.begun = thread_cpu();
            }
        }
        self.left
    }

    /// Whether the store has kept up with `records` records of so many bytes each.
    fn may_go_on(&self, records: u64, record_bytes: u64) -> bool {
        let stored = self.store.get().map_or(records, |store| store.stored());
        records.saturating_sub(stored) * record_bytes < OUTSTANDING_BYTES
    }

    /// Writes one frame; `None` while all frames are in use.
    fn mint(&mut self, write: impl FnOnce(&mut [u8]) -> (usize, i64)) -> Option<FrameToken> {
        let mut filling = self.pool.as_mut().expect("open").take()?;
        let (bytes, capture_ns) = write(filling.bytes());
        let token = filling.into_token(bytes, capture_ns);
        (self.left, self.out, self.sent) = (self.left - 1, self.out + 1, self.sent + 1);
        Some(token)
    }

    fn home(&mut self, token: FrameToken) {
        self.pool.as_mut().expect("open").give_back(token);
        self.out -= 1;
        if self.left == 0 && self.out == 0 {
            let _ = self.done.send(thread_cpu() - self.begun);
        }
    }
}

/// A store with enough blocks for a late write, and a size limit, so that its medium does not fill up.
fn store_section(path: &Path, core: &str, medium: Medium) -> String {
    let direct = medium == Medium::Disk;
    let (segment, retain) = if is_test() { ("8MiB", "32MiB") } else { ("256MiB", "1GiB") };
    format!(
        "[[store]]\nname = \"bench\"\npath = {path:?}\n{core}\ndirect = {direct}\nsegment = \"{segment}\"\n\
         retain = \"{retain}\"\nblocks_in_flight = 64\n"
    )
}

/// Workers that run on one pinned core.
struct Rig {
    orders: Orders,
    launched: Option<Launched>,
    store: Arc<StoreView>,
    _folder: tempfile::TempDir,
}

impl Rig {
    /// A store worker behind a source of prepared frames.
    fn store(kind: Kind, body: usize, io_cpus: &[usize]) -> Rig {
        let folder = Medium::Memory.folder();
        let config = config::parse(&format!(
            "[[core]]\nname = \"core\"\ncpu = 0\n{}",
            store_section(&folder.path().join("store"), "core = \"core\"", Medium::Memory)
        ))
        .expect("a configuration");
        let (orders, source) = Orders::new();
        let behind = source.store.clone();
        let (to_store, input) = link(FRAMES as usize, &orders.doorbell);
        let (home, returns) = link(FRAMES as usize, &orders.doorbell);
        let areas = Areas::new(1);
        let feeder = Feeder { source, areas: areas.clone(), to_store, returns, kind, body, begun: false };
        let parts = StoreParts {
            settings: config.stores[0].clone(),
            stamp_source: StampSource::Software,
            inputs: vec![input],
            feeds: vec!["bench".into()],
            streams_max: 4,
            returns: vec![Some(home)],
            areas,
            doorbell: orders.doorbell.clone(),
        };
        let (worker, view) = store_worker(parts).expect("a store");
        let _ = behind.set(view.clone());
        let launched = Rig::launch(&orders, vec![Box::new(feeder), worker], io_cpus);
        Rig { orders, launched: Some(launched), store: view, _folder: folder }
    }

    fn launch(orders: &Orders, workers: Vec<Box<dyn Worker>>, io_cpus: &[usize]) -> Launched {
        let core = CorePlan {
            name: "core".into(),
            cpu: Some(measured_cpu()),
            idle: Idle::Park,
            io_cpus: io_cpus.to_vec(),
            doorbell: orders.doorbell.clone(),
            workers,
        };
        let launched = launch(vec![core]).expect("a core");
        launched.go();
        // Not measured: the first segment, the first block, and the start of the streams.
        orders.run(1_000);
        launched
    }

    /// Stops all workers. Fails if any message was lost.
    fn finish(mut self) {
        let launched = self.launched.take().expect("running");
        assert_eq!(launched.fault(), None);
        launched.stop(PATIENCE).expect("every worker drains");
        assert_complete(&self.store);
    }
}

fn assert_complete(store: &StoreView) {
    let status = store.status();
    assert_eq!(status["lost"], 0, "messages were lost, so the figure is not valid: {status}");
    assert_eq!(status["stored"], status["appended"], "{status}");
}

fn store(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("store_worker");
    group.sample_size(20).measurement_time(Duration::from_secs(4));
    let everywhere = cpu::allowed();
    let others: Vec<usize> = everywhere.iter().copied().filter(|&cpu| cpu != measured_cpu()).collect();
    for (kind, kind_name) in [(Kind::Message, "message"), (Kind::Raw, "raw")] {
        for body in [149, 1024] {
            // With one CPU, the core, the file thread and the kernel's workers share it. Otherwise the last two use other
            // CPUs; this case is also measured by the CPU time of the core's thread alone.
            for (one_cpu, by_core, cpu_name) in
                [(true, false, "one_cpu"), (false, false, "own_core"), (false, true, "core_cpu")]
            {
                if kind == Kind::Raw && cpu_name != "own_core" {
                    continue;
                }
                let mut rig = None;
                let records = if is_test() { 1_000 } else { (64 << 20) / body as u64 };
                group.throughput(Throughput::Bytes(records * body as u64));
                group.bench_function(format!("{kind_name}/{body}/{cpu_name}"), |bencher| {
                    let rig = rig.get_or_insert_with(|| {
                        cpu::allow(&if one_cpu { vec![measured_cpu()] } else { everywhere.clone() }).expect("allowed");
                        Rig::store(kind, body, if one_cpu { &[] } else { &others })
                    });
                    bencher.iter_custom(|iterations| {
                        let started = Instant::now();
                        let core = rig.orders.run(records * iterations);
                        if by_core { core } else { started.elapsed() }
                    });
                });
                rig.into_iter().for_each(Rig::finish);
                cpu::allow(&everywhere).expect("as before");
            }
        }
    }
    group.finish();
}

criterion_group!(benches, capture::pipeline, store);

fn main() {
    if std::env::args().any(|arg| arg == two_cores::NAME) {
        return two_cores::measure();
    }
    benches();
    if is_test() {
        two_cores::measure();
    }
}
