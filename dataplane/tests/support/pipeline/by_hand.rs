//! The workers of a capture on the test's thread, turn by turn.

use sluice::capture::queue_worker::BATCH_FRAMES;
use sluice::config::Feed;
use sluice::feed::arbiter::publish::Publisher;
use sluice::runtime::worker::{TAG_BITS, Turn};
use sluice::sys::io_uring::CoreRing;

use super::*;

/// The workers and the ring of one core. The configuration has one store.
pub struct ByHand {
    workers: Vec<Box<dyn Worker>>,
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
        let open = |wanted: &sluice::capture::plan::PlannedQueue| {
            let mut queue = queues.remove(0);
            queue.set_area(wanted.area);
            Ok(Box::new(queue) as Box<dyn FrameQueue>)
        };
        let mut capture = plan(config, &counts, &bells, open, publisher).expect("a good plan");
        let mut workers = std::mem::take(&mut capture.workers);
        let store = plan_stores(config, &bells, &mut capture, &mut workers, &Tampering::default()).remove(0);
        let mut ring = CoreRing::new(256).expect("io_uring");
        ring.enable(&[], 0).expect("enabled");
        let workers = workers.into_iter().map(|(_, worker)| worker).collect();
        let mut hand = ByHand { workers, ring, fault: None, store, capture, has_lanes: true, now: None };
        for (place, worker) in hand.workers.iter_mut().enumerate() {
            let mut turn = Turn::new(clock::monotonic_ns(), &mut hand.ring, place as u16, &mut hand.fault);
            worker.start(&mut turn).expect("started");
        }
        hand
    }

    /// One turn of each worker, then submissions and completions: what a core's round is.
    fn round(&mut self) -> usize {
        let now = self.now.unwrap_or_else(clock::monotonic_ns);
        let mut work = 0;
        for place in 0..self.workers.len() {
            let (worker, later) = self.workers[place..].split_first_mut().expect("a worker");
            let mut turn = Turn::new(now, &mut self.ring, place as u16, &mut self.fault);
            if self.has_lanes {
                turn.later = later;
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
        let mut idle = 0;
        for _ in 0..10_000_000_u64 {
            let work = self.round();
            let is_behind = facts.iter().any(|facts| facts.get(|f| &f.waiting) > 0);
            assert!(work >= BATCH_FRAMES || !is_behind, "after {work} items a core would nap, but frames wait");
            idle = if work == 0 { idle + 1 } else { 0 };
            if idle >= idle_rounds && facts.iter().all(|facts| facts.get(|f| &f.redirected) >= count) {
                return;
            }
        }
        panic!("{count} packets did not pass");
    }

    /// Stops and drains the workers in their order.
    pub fn stop(&mut self) {
        let end = clock::monotonic_ns() + WAIT_NS_MAX;
        for place in 0..self.workers.len() {
            let now = self.now.unwrap_or_else(clock::monotonic_ns);
            self.workers[place].stop(&mut Turn::new(now, &mut self.ring, place as u16, &mut self.fault));
            while !self.workers[place].drained() {
                assert!(clock::monotonic_ns() < end, "{} does not drain", self.workers[place].name());
                self.round();
                std::thread::yield_now();
            }
        }
        self.workers.iter_mut().for_each(|worker| worker.finish());
        assert_eq!(self.fault, None);
    }
}
