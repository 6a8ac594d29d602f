//! Workers that lose items, write slowly or block, to show that the tests notice it.

use std::sync::atomic::Ordering;

use sluice::internal::feed::arbiter::output::StoreItem;
use sluice::internal::runtime::lending::LendingStore;
use sluice::internal::runtime::link::{LinkReceiver, LinkSender};
use sluice::internal::runtime::worker::Turn;
use sluice::internal::sys::xdp::frame::FrameToken;

use super::*;

/// Takes every n-th item that it may take out of a link, and its token out of the world.
pub(super) struct Thief<T> {
    pub(super) from: LinkReceiver<T>,
    pub(super) to: LinkSender<T>,
    pub(super) may: fn(&T) -> bool,
    pub(super) every: u64,
    pub(super) seen: u64,
    pub(super) stage: u8,
    pub(super) stopped: bool,
}

impl<T: Send> Worker for Thief<T> {
    fn name(&self) -> &str {
        "thief"
    }

    fn stage(&self) -> u8 {
        self.stage
    }

    fn start(&mut self, _: &mut Turn<'_>) -> Result<Vec<i32>, String> {
        Ok(Vec::new())
    }

    fn turn(&mut self, _: &mut Turn<'_>) -> usize {
        let mut work = 0;
        while let Some(item) = self.from.pop() {
            work += 1;
            self.seen += u64::from((self.may)(&item));
            if !(self.may)(&item) || !self.seen.is_multiple_of(self.every) {
                assert!(self.to.push(item).is_ok(), "the robbed link is full");
            }
        }
        self.to.flush();
        work
    }

    fn stop(&mut self, _: &mut Turn<'_>) {
        self.stopped = true;
    }

    fn drained(&self) -> bool {
        // It still takes its turns, before the next worker.
        self.stopped && self.from.is_empty()
    }
}

pub(super) fn rob(
    from: LinkReceiver<StoreItem<FrameToken>>,
    every: u64,
    bells: &BTreeMap<String, Arc<Doorbell>>,
    workers: &mut Vec<(String, Box<dyn Worker>)>,
) -> LinkReceiver<StoreItem<FrameToken>> {
    let (to, robbed) = link(1 << 16, &bells["disk"]);
    let may = |item: &StoreItem<FrameToken>| matches!(item, StoreItem::Frame { .. } | StoreItem::Copies { .. });
    workers.push(("disk".into(), Box::new(Thief { from, to, may, every, seen: 0, stage: 1, stopped: false })));
    robbed
}

/// A disk that completes nothing while it stalls, and reports its writes afterwards.
pub(super) struct SlowDisk {
    pub(super) inner: Box<dyn Worker>,
    pub(super) stalls: Arc<AtomicBool>,
    pub(super) held: Vec<(u64, i32)>,
}

impl Worker for SlowDisk {
    fn as_store(&mut self) -> Option<&mut dyn LendingStore> {
        self.inner.as_store()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }

    fn stage(&self) -> u8 {
        self.inner.stage()
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<i32>, String> {
        self.inner.start(turn)
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        if !self.stalls.load(Ordering::Relaxed) {
            for (tag, result) in self.held.drain(..) {
                self.inner.complete(turn, tag, result);
            }
        }
        self.inner.turn(turn)
    }

    fn complete(&mut self, turn: &mut Turn<'_>, tag: u64, result: i32) {
        if self.stalls.load(Ordering::Relaxed) {
            self.held.push((tag, result));
        } else {
            self.inner.complete(turn, tag, result);
        }
    }

    fn deadline(&self) -> Option<i64> {
        self.inner.deadline()
    }

    fn stop(&mut self, turn: &mut Turn<'_>) {
        self.inner.stop(turn);
    }

    fn drained(&self) -> bool {
        self.inner.drained()
    }

    fn finish(&mut self) {
        self.inner.finish();
    }
}

/// Keeps its core from making a turn.
pub(super) struct Blocker(pub(super) Arc<AtomicBool>);

impl Worker for Blocker {
    fn name(&self) -> &str {
        "blocker"
    }

    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, _: &mut Turn<'_>) -> Result<Vec<i32>, String> {
        Ok(Vec::new())
    }

    fn turn(&mut self, _: &mut Turn<'_>) -> usize {
        while self.0.load(Ordering::Relaxed) {
            clock::sleep(Duration::from_millis(1));
        }
        0
    }

    fn stop(&mut self, _: &mut Turn<'_>) {}

    fn drained(&self) -> bool {
        true
    }
}
