//! Queue, arbiter and store on each core, with cold frames.
//!
//! The measuring thread takes the part of the NIC. It fills a whole receive ring, which is far larger than a core's caches. Then the cores
//! take these frames, and only that is measured. The packets are from a real day. Without this data they are generated.
//!
//! `rx_arbiter*` is the CPU time of the process without the measuring thread; with `_core`, of the core's thread alone.

use std::os::fd::RawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use nix::time::{ClockId, clock_gettime};
use sluice::internal::capture::plan::{CapturePlan, PlannedQueue, channels, plan};
use sluice::internal::capture::queue_worker::FrameQueue;
use sluice::internal::capture::stats::{ArbiterCounter, QueueCounter};
use sluice::internal::config::{self, Config, Idle};
use sluice::internal::runtime::launch::{CorePlan, Launched, launch};
use sluice::internal::runtime::link::Doorbell;
use sluice::internal::store::StampSource;
use sluice::internal::store::plan::{StoreParts, StoreView, store_worker};
use sluice::internal::sync::prefetch::prefetch;
use sluice::internal::sys::process::cpu;
use sluice::internal::sys::xdp::frame::{FrameArea, FramePool, FrameToken};

use super::traffic::{ADDRESSES, PORT, Template, Traffic, templates};
use super::{FRAME_BYTES, Medium, PATIENCE, assert_complete, is_test, store_section, thread_cpu};

/// A round begins when at most so many messages are not stored yet. Then the store's blocks have room for the round.
const UNSTORED_MAX: u64 = 30_000;

/// Frames of a queue: the default ring of a core that naps, 128 MiB.
pub fn frames() -> u32 {
    if is_test() { 2_048 } else { 65_536 }
}

/// CPU time of all other threads of this process, with the kernel's io workers.
fn others_cpu() -> Duration {
    let own = thread_cpu();
    Duration::from(clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).expect("every kernel has it")) - own
}

/// The frames of a round when all are free again, the core's CPU time for them, and the time of its end.
type Done = (Vec<FrameToken>, Duration, Instant);

/// A receive queue in memory.
struct MemoryQueue {
    area: FrameArea,
    rounds: Receiver<Vec<FrameToken>>,
    done: Sender<Done>,
    waiting: std::vec::IntoIter<FrameToken>,
    free: Vec<FrameToken>,
    begun: Duration,
}

impl MemoryQueue {
    fn begin_round(&mut self) {
        if self.waiting.len() == 0
            && let Ok(round) = self.rounds.try_recv()
        {
            self.free.reserve(round.len());
            (self.waiting, self.begun) = (round.into_iter(), thread_cpu());
        }
    }
}

impl FrameQueue for MemoryQueue {
    fn open(&mut self) -> Result<Vec<RawFd>, String> {
        Ok(Vec::new())
    }

    fn area(&self) -> FrameArea {
        self.area.clone()
    }

    /// Loads the beginning of each frame, as an AF_XDP queue does.
    fn receive(&mut self, out: &mut Vec<FrameToken>, max: usize) -> usize {
        self.begin_round();
        let count = self.waiting.len().min(max);
        self.waiting.as_slice()[..count].iter().for_each(|token| prefetch(&self.area.packet(token)[..1]));
        out.extend(self.waiting.by_ref().take(count));
        count
    }

    fn recycle(&mut self, token: FrameToken) {
        self.free.push(token);
    }

    fn refill(&mut self) {
        if self.free.len() == frames() as usize {
            let _ = self.done.send((std::mem::take(&mut self.free), thread_cpu() - self.begun, Instant::now()));
        }
    }

    fn losses(&mut self) -> [u64; 4] {
        [0; 4]
    }

    fn tokens_max(&self) -> u32 {
        frames()
    }
}

/// The measuring thread's end of a queue.
struct Nic {
    pool: FramePool,
    traffic: Traffic,
    rounds: Sender<Vec<FrameToken>>,
    done: Receiver<Done>,
    doorbell: Arc<Doorbell>,
}

impl Nic {
    fn fill(&mut self) -> Vec<FrameToken> {
        let frame = || {
            let mut filling = self.pool.take()?;
            let (bytes, capture_ns) = self.traffic.write(filling.bytes());
            Some(filling.into_token(bytes, capture_ns))
        };
        std::iter::from_fn(frame).collect()
    }
}

#[derive(Clone, Copy)]
pub struct Layout {
    pub cores: usize,
    /// So many of the last CPUs stay free.
    pub free_cpus: usize,
    pub sides: usize,
    pub groups: u16,
    pub store: Option<Medium>,
}

/// The cores use the last CPUs, because most interrupts use the first.
fn configuration(layout: Layout, store: &Path) -> Config {
    let names: Vec<String> = (0..layout.cores).map(|core| format!("c{core}")).collect();
    let cores = names.iter().zip(cpu::allowed().into_iter().rev().skip(layout.free_cpus));
    let mut text: String = cores.map(|(name, cpu)| format!("[[core]]\nname = {name:?}\ncpu = {cpu}\n")).collect();
    let one = "core = \"c0\"";
    let (of_feed, of_store) = if layout.cores == 1 { (one.into(), one) } else { (format!("cores = {names:?}"), "") };
    text += &format!("[[interface]]\nname = \"memory\"\ncores = {names:?}\n");
    text += &format!("[[feed]]\nname = \"bench\"\nprotocol = \"iex-tp\"\n{of_feed}\n");
    text += if layout.store.is_some() { "store = \"bench\"\n" } else { "" };
    for (name, address) in ["A", "B"].iter().zip(ADDRESSES).take(layout.sides) {
        let groups: Vec<String> = (PORT..PORT + layout.groups).map(|port| format!("{address}:{port}")).collect();
        text += &format!("[[feed.side]]\nname = {name:?}\ninterface = \"memory\"\ngroups = {groups:?}\n");
    }
    if let Some(medium) = layout.store {
        text += &store_section(store, of_store, medium);
    }
    config::parse(&text).expect("a configuration")
}

/// The times of some rounds.
#[derive(Default)]
pub struct Times {
    pub elapsed: Duration,
    process: Duration,
    cores: Duration,
}

/// Running cores, each with one queue that gets the groups of its part.
pub struct Rig {
    nics: Vec<Nic>,
    launched: Launched,
    stores: Vec<Arc<StoreView>>,
    planned: CapturePlan,
    _folder: tempfile::TempDir,
}

impl Rig {
    pub fn new(templates: &Arc<[Template]>, layout: Layout) -> Rig {
        let folder = layout.store.unwrap_or(Medium::Memory).folder();
        let config = configuration(layout, &folder.path().join("store"));
        let bells = config.cores.iter().map(|core| (core.name.clone(), Doorbell::new().expect("an eventfd")));
        let (bells, mut nics): (std::collections::BTreeMap<_, _>, _) = (bells.collect(), Vec::new());
        let open = |queue: &PlannedQueue| {
            let (pool, (rounds, from_nic), (to_nic, done)) =
                (FramePool::new(queue.area, frames(), FRAME_BYTES), channel(), channel());
            let traffic =
                Traffic::new(templates, layout.sides, (queue.queue as u16..layout.groups).step_by(layout.cores));
            let (area, waiting, free, begun) = (pool.area(), Vec::new().into_iter(), Vec::new(), Duration::ZERO);
            nics.push(Nic { pool, traffic, rounds, done, doorbell: bells[&format!("c{}", queue.queue)].clone() });
            Ok(Box::new(MemoryQueue { area, rounds: from_nic, done: to_nic, waiting, free, begun })
                as Box<dyn FrameQueue>)
        };
        let counts = [("memory".to_string(), layout.cores as u32)].into();
        let mut channels = channels::of_config(&config).expect("known protocols");
        let mut planned =
            plan(&config, &counts, &bells, &Default::default(), &mut channels, open, |_| None).expect("a plan");
        let (mut workers, mut stores) = (std::mem::take(&mut planned.workers), Vec::new());
        // The threads that a store starts get these CPUs.
        let (everywhere, own) = (cpu::allowed(), config.cores.iter().map(|core| core.cpu).collect::<Vec<_>>());
        cpu::allow(&own).expect("allowed");
        for (end, settings) in planned.stores.drain(..).zip(config.in_parts().stores) {
            let core = settings.core.clone();
            let parts = StoreParts {
                settings,
                stamp_source: StampSource::Software,
                inputs: end.inputs,
                feeds: end.feeds,
                streams_max: config.feeds[0].streams_max(),
                returns: end.returns,
                areas: planned.areas.clone(),
                doorbell: bells[&core].clone(),
            };
            let (worker, view) = store_worker(parts).expect("a store");
            workers.push((core, worker));
            stores.push(view);
        }
        let cores = config.cores.iter().map(|core| CorePlan {
            name: core.name.clone(),
            cpu: Some(core.cpu),
            idle: Idle::Park,
            io_cpus: vec![core.cpu],
            doorbell: bells[&core.name].clone(),
            workers: workers.extract_if(.., |(name, _)| *name == core.name).map(|(_, worker)| worker).collect(),
        });
        let launched = launch(cores.collect()).expect("cores");
        cpu::allow(&everywhere).expect("as before");
        launched.go();
        let mut rig = Rig { nics, launched, stores, planned, _folder: folder };
        // Not measured: the first segment, the first block, and the start of the streams.
        Rig::run(std::slice::from_mut(&mut rig), 1);
        rig
    }

    /// Runs all rigs at the same time. In a round, each core takes a whole ring.
    pub fn run(rigs: &mut [Rig], rounds: u64) -> Times {
        let (mut times, before) = (Times::default(), others_cpu());
        for _ in 0..rounds {
            let mut nics: Vec<&mut Nic> = rigs.iter_mut().flat_map(|rig| &mut rig.nics).collect();
            let filled: Vec<_> = nics.iter_mut().map(|nic| nic.fill()).collect();
            let began = Instant::now();
            nics.iter().zip(filled).for_each(|(nic, frames)| nic.rounds.send(frames).expect("the queue runs"));
            nics.iter().for_each(|nic| nic.doorbell.event.signal());
            let done: Vec<Done> =
                nics.iter().map(|nic| nic.done.recv_timeout(PATIENCE).expect("the frames return")).collect();
            times.elapsed += done.iter().map(|(.., ended)| *ended - began).max().expect("a core");
            for (nic, (frames, cpu, _)) in nics.into_iter().zip(done) {
                frames.into_iter().rev().for_each(|token| nic.pool.give_back(token));
                times.cores += cpu;
            }
            for (nic, store) in rigs.iter().flat_map(|rig| rig.nics.iter().zip(&rig.stores)) {
                while nic.traffic.messages - store.stored() > UNSTORED_MAX {
                    assert!(began.elapsed() < PATIENCE, "the store is behind: {}", store.status());
                    std::thread::sleep(Duration::from_micros(200));
                }
            }
        }
        Times { process: others_cpu() - before, ..times }
    }

    /// Stops all workers. Fails if any message was lost.
    pub fn finish(self) {
        assert_eq!(self.launched.fault(), None);
        self.launched.stop(PATIENCE).expect("every worker drains");
        for (nic, store) in self.nics.iter().zip(&self.stores) {
            assert_complete(store);
            assert_eq!(store.stored(), nic.traffic.messages);
        }
        assert!(self.planned.queues.iter().all(|queue| queue.counters.get(QueueCounter::LinkFull) == 0));
        for feed in &self.planned.feeds {
            let lost = [ArbiterCounter::LostLinkFull, ArbiterCounter::LostCopyPool, ArbiterCounter::LostRaw];
            assert_eq!(lost.map(|counter| feed.counters.get(counter)), [0; 3]);
        }
    }
}

/// The end of a figure's name, and its time.
type Figure = (&'static str, fn(Times) -> Duration);

pub fn pipeline(criterion: &mut Criterion) {
    const CPU: [Figure; 2] = [("", |times| times.process), ("_core", |times| times.cores)];
    let templates: Arc<[Template]> = templates().into();
    let (messages, bytes) = templates.iter().fold((0, 0), |sum, t| (sum.0 + t.count, sum.1 + t.frame.len()));
    let number = templates.len() as f64;
    println!("packets of {:.2} messages and {:.0} bytes", messages as f64 / number, bytes as f64 / number);
    let mut group = criterion.benchmark_group("pipeline");
    group.sample_size(20).measurement_time(Duration::from_secs(6));
    group.throughput(Throughput::Elements(frames().into()));
    let memory = Some(Medium::Memory);
    for (name, (sides, groups, store), figures) in [
        ("rx_arbiter/two_sides", (2, 1, None), &CPU[..1]),
        ("rx_arbiter_store/one_side", (1, 1, memory), &CPU),
        ("rx_arbiter_store/two_sides", (2, 1, memory), &CPU),
        ("rx_arbiter_store/500_streams", (2, 500, memory), &CPU),
    ] {
        let (layout, mut rig) = (Layout { cores: 1, free_cpus: 0, sides, groups, store }, None);
        for (end, time) in figures {
            group.bench_function(format!("{name}{end}"), |bencher| {
                let rig = rig.get_or_insert_with(|| Rig::new(&templates, layout));
                bencher.iter_custom(|rounds| time(Rig::run(std::slice::from_mut(rig), rounds)));
            });
        }
        rig.into_iter().for_each(Rig::finish);
    }
    group.finish();
}
