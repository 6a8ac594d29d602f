//! libpcap as a source of frames for the queue worker, for hosts without AF_XDP. Each frame is copied twice.

use std::os::fd::RawFd;

use sluice_base::sys::clock;
use sluice_base::sys::xdp::frame::{FrameArea, FramePool, FrameToken};
use sluice_base::units::AreaId;
use sluice_base::wire::packet::LinkType;

use super::live::{LiveSettings, LiveSource};
use crate::queue_worker::FrameQueue;

/// An interface with libpcap, as one queue.
pub struct LibpcapQueue {
    interface: String,
    settings: LiveSettings,
    area: AreaId,
    frames: u32,
    frame_bytes: u32,
    open: Option<(LiveSource, FramePool)>,
    oversize: u64,
    /// Time of the stop, UTC ns, and how many packets may still follow: as many as fit into the kernel's buffer.
    stopped: Option<(i64, u32)>,
    /// Packets that found no space in the kernel's buffer. libpcap's other counter repeats the NIC's, which the links have.
    lost: Wrapping,
}

/// A 64-bit total of one of libpcap's 32-bit counters.
#[derive(Clone, Copy, Default)]
struct Wrapping {
    seen: u32,
    total: u64,
}

impl Wrapping {
    fn update(&mut self, now: u32) -> u64 {
        self.total += u64::from(now.wrapping_sub(std::mem::replace(&mut self.seen, now)));
        self.total
    }
}

/// Longest delay of a packet in the kernel, which passes packets on in groups: 1 ms by libpcap (`tp_retire_blk_tov`), and one tick of a
/// kernel with 100 ticks a second.
const SETTLE_NS: i64 = 20_000_000;

/// Most packets that are taken after the stop: the kernel's buffer, full of the smallest frames.
fn left_max(settings: &LiveSettings) -> u32 {
    settings.buffer_bytes / 64
}

impl LibpcapQueue {
    /// `interface` with `frames` frames of `frame_bytes` bytes. `filter` is a filter of libpcap; empty: all packets.
    pub fn new(
        interface: &str,
        area: AreaId,
        frames: u32,
        frame_bytes: u32,
        promiscuous: bool,
        filter: String,
    ) -> Self {
        LibpcapQueue {
            interface: interface.to_string(),
            // A turn never waits.
            settings: LiveSettings { promiscuous, filter, wait_ms: 0, ..LiveSettings::default() },
            area,
            frames,
            frame_bytes,
            open: None,
            oversize: 0,
            stopped: None,
            lost: Wrapping::default(),
        }
    }
}

impl FrameQueue for LibpcapQueue {
    fn open(&mut self) -> Result<Vec<RawFd>, String> {
        let source = LiveSource::open(&self.interface, &self.settings).map_err(|error| error.to_string())?;
        let fd = source.fd();
        self.open = Some((source, FramePool::new(self.area, self.frames, self.frame_bytes)));
        Ok(vec![fd])
    }

    fn area(&self) -> FrameArea {
        self.open.as_ref().expect("open").1.area()
    }

    fn receive(&mut self, out: &mut Vec<FrameToken>, max: usize) -> usize {
        let (source, pool) = self.open.as_mut().expect("open");
        let mut taken = 0;
        while taken < max && self.stopped.is_none_or(|(_, left)| left > 0) {
            // Without a free frame, the packets wait in the kernel's buffer.
            let Some(mut filling) = pool.take() else { break };
            // The control thread detects an interface that is gone. Here it only has no more packets.
            let Ok(Some(packet)) = source.next() else {
                let token = filling.into_token(0, 0);
                pool.give_back(token);
                break;
            };
            if let Some((at_ns, left)) = &mut self.stopped {
                // Packets from before the stop are stored. Later packets do not belong to this run.
                *left = if packet.capture_ns > *at_ns { 0 } else { *left - 1 };
                if packet.capture_ns > *at_ns {
                    let token = filling.into_token(0, 0);
                    pool.give_back(token);
                    break;
                }
            }
            if packet.data.len() > filling.bytes().len() {
                self.oversize += 1;
                let token = filling.into_token(0, 0);
                pool.give_back(token);
                continue;
            }
            filling.bytes()[..packet.data.len()].copy_from_slice(packet.data);
            out.push(filling.into_token(packet.data.len(), packet.capture_ns));
            taken += 1;
        }
        taken
    }

    fn recycle(&mut self, token: FrameToken) {
        self.open.as_mut().expect("open").1.give_back(token);
    }

    fn refill(&mut self) {}

    fn losses(&mut self) -> [u64; 4] {
        if let Some((source, _)) = &mut self.open
            && let Ok(counts) = source.counts()
        {
            self.lost.update(counts.dropped);
        }
        [self.oversize, self.lost.total, 0, 0]
    }

    fn stop(&mut self) {
        self.stopped = Some((clock::utc_ns(), left_max(&self.settings)));
    }

    fn settle_ns(&self) -> i64 {
        SETTLE_NS
    }

    fn tokens_max(&self) -> u32 {
        self.frames
    }

    fn link_type(&self) -> LinkType {
        self.open.as_ref().map_or(LinkType::Ethernet, |(source, _)| source.link())
    }
}
