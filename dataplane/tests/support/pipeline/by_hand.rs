//! The workers of a capture on the test's thread, turn by turn.

use sluice::internal::capture::queue_worker::BATCH_FRAMES;
use sluice::internal::config::Feed;
use sluice::internal::feed::arbiter::publish::Publisher;
use sluice::internal::runtime::worker::{TAG_BITS, Turn};
use sluice::internal::store::plan::parts::open_store;
use sluice::internal::store::plan::start_compressor;
use sluice::internal::sys::io_uring::CoreRing;

use super::*;
use crate::support::wait::Deadline;

/// The workers of all cores, in the order of the cores' names. The configuration has one store.
pub struct ByHand {
    workers: Vec<Box<dyn Worker>>,
    /// For each worker, its core.
    cores: Vec<String>,
    ring: CoreRing,
    pub fault: Option<(u16, String)>,
    pub store: Arc<StoreView>,
    pub capture: CapturePlan,
    /// Otherwise the workers do not see each other, as on cores of their own.
    pub has_lanes: bool,
    /// The time of the next turns. `None`: that of the host.
    pub now: Option<i64>,
}

impl ByHand {
    /// `queues` has one queue for each interface.
    pub fn start(
        config: &Config,
        mut queues: Vec<MemoryQueue>,
        publisher: impl FnMut(&Feed) -> Option<Box<dyn Publisher>>,
    ) -> ByHand {
        let bells: BTreeMap<String, Arc<Doorbell>> =
            config.cores.iter().map(|core| (core.name.clone(), Doorbell::new().expect("an eventfd"))).collect();
        let counts: QueueCounts = config.interfaces.iter().map(|interface| (interface.name.clone(), 1)).collect();
        let open = |wanted: &sluice::internal::capture::plan::PlannedQueue| {
            let mut queue = queues.remove(0);
            queue.set_area(wanted.area);
            Ok(Box::new(queue) as Box<dyn FrameQueue>)
        };
        let filling = config.with_filling_cores();
        let mut channels = channels::of_config(&filling).expect("known protocols");
        let mut capture =
            plan(&filling, &counts, &bells, &BTreeMap::new(), &mut channels, open, publisher).expect("a good plan");
        let mut workers = std::mem::take(&mut capture.workers);
        let end = capture.stores.remove(0);
        let settings = &filling.stores[0];
        let parts = StoreParts {
            stamp_source: StampSource::Software,
            inputs: end.inputs,
            feeds: end.feeds,
            streams_max: config.feeds.iter().map(Feed::streams_max).max().expect("a feed"),
            returns: end.returns,
            areas: capture.areas.clone(),
            doorbell: bells[&settings.core].clone(),
            settings: settings.clone(),
        };
        let (mut writers, mut views) =
            open_store(settings, vec![(parts, Vec::new())], None, |_| Ok(Vec::new())).expect("a store");
        start_compressor(&mut writers, sluice::internal::sys::process::cpu::allowed()).expect("a thread");
        let disk_core = &config.stores[0].core;
        if *disk_core != settings.core {
            workers.push((disk_core.clone(), writers[0].split(&bells[disk_core]).expect("memory")));
        }
        workers.push((settings.core.clone(), Box::new(writers.remove(0))));
        workers.sort_by(|a, b| a.0.cmp(&b.0));
        let store = views.remove(0);
        let mut ring = CoreRing::new(256).expect("io_uring");
        ring.enable(&[], 0).expect("enabled");
        let (cores, workers) = workers.into_iter().unzip();
        let mut hand = ByHand { workers, cores, ring, fault: None, store, capture, has_lanes: true, now: None };
        for (place, worker) in hand.workers.iter_mut().enumerate() {
            let mut turn = Turn::new(clock::monotonic_ns(), &mut hand.ring, place as u16, &mut hand.fault);
            worker.start(&mut turn).expect("started");
        }
        hand
    }

    /// One turn of each worker, then submissions and completions: what a core's round is.
    pub fn round(&mut self) -> usize {
        let now = self.now.unwrap_or_else(clock::monotonic_ns);
        let mut work = 0;
        for place in 0..self.workers.len() {
            let (worker, later) = self.workers[place..].split_first_mut().expect("a worker");
            let mut turn = Turn::new(now, &mut self.ring, place as u16, &mut self.fault);
            if self.has_lanes {
                let on_its_core = self.cores[place + 1..].iter().filter(|core| **core == self.cores[place]).count();
                turn.later = &mut later[..on_its_core];
            }
            work += worker.turn(&mut turn);
        }
        self.ring.submit().expect("submitted");
        while let Some(completion) = self.ring.next_completion() {
            let place = (completion.user_data >> TAG_BITS) as u16;
            let tag = completion.user_data & ((1 << TAG_BITS) - 1);
            let mut turn = Turn::new(now, &mut self.ring, place, &mut self.fault);
            self.workers[usize::from(place)].complete(&mut turn, tag, completion.result);
        }
        work
    }

    /// Rounds until `count` packets of each queue have come, and nothing has moved for `idle_rounds`.
    pub fn until(&mut self, facts: &[Arc<Facts>], count: u64, idle_rounds: u32) {
        facts.iter().for_each(|facts| facts.released.store(count, std::sync::atomic::Ordering::Relaxed));
        self.until_released(facts, idle_rounds);
    }

    /// The frames that lanes have taken.
    pub fn in_lanes(&mut self) -> u64 {
        let arbiters = self.workers.iter_mut().filter_map(|worker| worker.as_any()?.downcast_ref::<ArbiterWorker>());
        arbiters.map(ArbiterWorker::frames_in_lanes).sum()
    }

    /// As [`ByHand::until`], for the packets that each queue has released.
    pub fn until_released(&mut self, facts: &[Arc<Facts>], idle_rounds: u32) {
        let has_all = |facts: &Arc<Facts>| {
            facts.get(|f| &f.left) == 0 || facts.get(|f| &f.redirected) >= facts.get(|f| &f.released)
        };
        let (deadline, mut idle) = (Deadline::new(), 0);
        loop {
            deadline.check("the packets pass");
            let work = self.round();
            let is_behind = facts.iter().any(|facts| facts.get(|f| &f.waiting) > 0);
            assert!(work >= BATCH_FRAMES || !is_behind, "after {work} items a core would nap, but frames wait");
            idle = if work == 0 { idle + 1 } else { 0 };
            if idle >= idle_rounds && facts.iter().all(has_all) {
                return;
            }
        }
    }

    /// The status of the stopped capture.
    pub fn into_status(self) -> CaptureStatus {
        let CapturePlan { queues, sides, feeds, damage, .. } = self.capture;
        let stores = [self.store];
        CaptureStatus::new(
            queues,
            sides,
            feeds,
            damage,
            Box::new(Vec::new),
            Vec::new(),
            Box::new(move || store_books(&stores)),
        )
    }

    /// Stops and drains the workers in their order.
    pub fn stop(&mut self) {
        let deadline = Deadline::new();
        for place in 0..self.workers.len() {
            let now = self.now.unwrap_or_else(clock::monotonic_ns);
            self.workers[place].stop(&mut Turn::new(now, &mut self.ring, place as u16, &mut self.fault));
            while !self.workers[place].drained() {
                deadline.check(format_args!("{} drains", self.workers[place].name()));
                self.round();
                std::thread::yield_now();
            }
        }
        self.workers.iter_mut().for_each(|worker| worker.finish());
        assert_eq!(self.fault, None);
    }
}
