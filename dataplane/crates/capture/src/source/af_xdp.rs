//! An AF_XDP queue as a source of frames for the queue worker.

use std::os::fd::RawFd;
use std::sync::{Arc, OnceLock};

use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::xdp::frame::{FrameArea, FrameToken};
use sluice_base::sys::xdp::socket::{SocketLoan, XskQueue, XskSettings};

use crate::queue_worker::FrameQueue;

/// Facts about an open queue, for the control thread.
#[derive(Clone, Copy, Debug)]
pub struct QueueFacts {
    /// The receive queue.
    pub queue: u32,
    /// The socket, for the map of the XDP program.
    pub socket: RawFd,
    /// Whether the socket got zero-copy.
    pub zero_copy: bool,
    /// Whether its memory uses huge pages.
    pub huge_pages: bool,
}

/// An AF_XDP queue. Its worker's thread opens it.
pub struct AfXdpQueue {
    interface: Interface,
    settings: XskSettings,
    queue: Option<XskQueue>,
    facts: Arc<OnceLock<QueueFacts>>,
    last_losses: [u64; 4],
}

impl AfXdpQueue {
    /// A queue of `interface`, not open yet. Opening it sets `facts`.
    pub fn new(interface: Interface, settings: XskSettings, facts: Arc<OnceLock<QueueFacts>>) -> AfXdpQueue {
        AfXdpQueue { interface, settings, queue: None, facts, last_losses: [0; 4] }
    }
}

impl FrameQueue for AfXdpQueue {
    fn open(&mut self) -> Result<Vec<RawFd>, String> {
        let queue = XskQueue::open(&self.interface, &self.settings).map_err(|error| error.to_string())?;
        let facts = QueueFacts {
            queue: queue.queue(),
            socket: queue.fd(),
            zero_copy: queue.zero_copy(),
            huge_pages: queue.huge_pages(),
        };
        assert!(self.facts.set(facts).is_ok(), "a queue is opened once");
        let fd = queue.fd();
        self.queue = Some(queue);
        Ok(vec![fd])
    }

    fn area(&self) -> FrameArea {
        self.queue.as_ref().expect("open").area()
    }

    #[inline]
    fn receive(&mut self, out: &mut Vec<FrameToken>, max: usize) -> usize {
        let queue = self.queue.as_mut().expect("open");
        queue.receive(max, |token| out.push(token))
    }

    fn count_arrived(&mut self) -> Option<usize> {
        Some(self.queue.as_mut().expect("open").count_arrived())
    }

    fn lend(&mut self, most: usize) -> Option<SocketLoan<'_>> {
        self.queue.as_mut().expect("open").lend(most)
    }

    fn give_back(&mut self, frames: usize) {
        self.queue.as_mut().expect("open").give_back(frames);
    }

    fn recycle(&mut self, token: FrameToken) {
        self.queue.as_mut().expect("open").recycle(token);
    }

    fn recycle_all(&mut self, tokens: std::vec::Drain<'_, FrameToken>) {
        self.queue.as_mut().expect("open").recycle_all(tokens);
    }

    fn refill(&mut self) {
        self.queue.as_mut().expect("open").refill();
    }

    fn losses(&mut self) -> [u64; 4] {
        let queue = self.queue.as_ref().expect("open");
        let counters = queue.counters();
        if let Ok(kernel) = queue.statistics() {
            self.last_losses = [
                kernel.rx_dropped + counters.oversize,
                kernel.rx_ring_full,
                kernel.rx_fill_ring_empty_descs,
                counters.unstamped,
            ];
        }
        self.last_losses
    }

    /// The upper half of the ring stays free for other feeds on the queue: an arbiter that has stopped must not cost them frames.
    fn has_room(&mut self) -> bool {
        self.queue.as_mut().expect("open").available() < self.settings.receive_ring / 2
    }

    fn tokens_max(&self) -> u32 {
        let jumbo = if self.settings.frames.multi_buffer { self.settings.jumbo_slots } else { 0 };
        self.settings.frame_count + jumbo
    }

    fn close(&mut self) {
        // Other workers may still have frames, so the area keeps the memory. Nothing is received any more.
        self.queue = None;
    }
}
