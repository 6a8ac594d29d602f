//! AF_XDP on veth pairs: received packets, counted losses, attach and detach.
//!
//! Assertions are identities and contents, not zero loss: the machine may be busy.

mod descriptors;
mod large;
mod processes;
mod receive;
mod setup;

use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::{Interface, NicError, XdpAttached};
use sluice::internal::sys::net::multicast::Memberships;
use sluice::internal::sys::xdp::frame::{FrameArea, FrameToken};
use sluice::internal::sys::xdp::frame_size::FrameChoice;
use sluice::internal::sys::xdp::program::{BpfError, Destination, Reason, XdpMode, XdpProgram, XdpSettings};
use sluice::internal::sys::xdp::socket::{XskQueue, XskSettings};
use sluice::internal::units::{AreaId, NANOS_PER_SECOND};

use crate::support::frames::Udp;
use crate::support::netns;
use crate::support::netns::{Raw, Veth, default_frames, ip};
use crate::support::wait::Deadline;

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
const PORT: u16 = 10_378;

/// Frames that must not come are waited for this long.
const SILENCE: Duration = Duration::from_millis(50);

/// A captured interface: its program, and its queues with the areas that their tokens point into.
struct Rig {
    program: XdpProgram,
    queues: Vec<XskQueue>,
    areas: Vec<FrameArea>,
    sender: Raw,
    outside: Interface,
}

/// One received packet.
#[derive(Debug)]
struct Packet {
    queue: u32,
    capture_ns: i64,
    bytes: Vec<u8>,
}

fn program_settings() -> XdpSettings {
    let destinations = vec![Destination { address: GROUP.into(), port: PORT }];
    XdpSettings { destinations, stamp: true, ..XdpSettings::default() }
}

fn queue_settings(queue: u32, frames: FrameChoice) -> XskSettings {
    XskSettings {
        frame_count: 4096,
        fill_ring: 1024,
        receive_ring: 1024,
        ..XskSettings::new(queue, AreaId(queue as u16), frames)
    }
}

impl Rig {
    fn new(veth: &Veth) -> Rig {
        Rig::with(veth, program_settings(), |settings| settings)
    }

    /// Opens every queue of the pair's inside end, inserts the sockets, attaches.
    fn with(veth: &Veth, settings: XdpSettings, change: impl Fn(XskSettings) -> XskSettings) -> Rig {
        let inside = Interface::find(&veth.inside).expect("just made");
        let frames = default_frames(&inside);
        let settings = XdpSettings { multi_buffer: frames.multi_buffer, ..settings };
        let mut program = XdpProgram::load(&inside, &settings).expect("loads as root");
        let count = inside.rx_queues().expect("readable");
        let queues: Vec<XskQueue> = (0..count)
            .map(|queue| XskQueue::open(&inside, &change(queue_settings(queue, frames))).expect("a free queue"))
            .collect();
        for queue in &queues {
            program.insert_socket(queue.queue(), queue.fd()).expect("a queue of the interface");
        }
        program.attach().expect("attaches on veth");
        Rig {
            areas: queues.iter().map(XskQueue::area).collect(),
            outside: Interface::find(&veth.outside).expect("just made"),
            sender: Raw::sender(&veth.outside),
            program,
            queues,
        }
    }

    /// What waits on all queues now, as tokens.
    fn tokens(&mut self) -> Vec<FrameToken> {
        let mut tokens = Vec::new();
        for queue in &mut self.queues {
            queue.receive(usize::MAX, |token| tokens.push(token));
        }
        tokens
    }

    /// Copies the tokens' packets out and takes the tokens home.
    fn copy_out(&mut self, tokens: Vec<FrameToken>) -> Vec<Packet> {
        let mut packets = Vec::new();
        for token in tokens {
            let area = token.area.0 as usize;
            let bytes = self.areas[area].packet(&token).to_vec();
            packets.push(Packet { queue: area as u32, capture_ns: token.capture_ns, bytes });
            self.queues[area].recycle(token);
        }
        packets
    }

    /// Receives until `count` packets are there, then makes sure that no more come.
    fn receive(&mut self, count: usize) -> Vec<Packet> {
        let mut packets = Vec::new();
        let deadline = Deadline::new();
        let mut silence = Instant::now() + SILENCE;
        while packets.len() < count || Instant::now() < silence {
            deadline.check(format_args!("{count} packets come, not {}", packets.len()));
            let tokens = self.tokens();
            if tokens.is_empty() {
                std::thread::yield_now();
                continue;
            }
            packets.extend(self.copy_out(tokens));
            silence = Instant::now() + SILENCE;
        }
        packets
    }

    /// The conservation of frames, per queue: redirected = received + rx_dropped + rx_ring_full.
    #[track_caller]
    fn check_identity(&self) {
        for queue in &self.queues {
            let counters = self.program.queue_counters(queue.queue()).expect("readable");
            let statistics = queue.statistics().expect("readable");
            let received = queue.counters().received;
            assert_eq!(
                counters.get(Reason::Redirected),
                received + statistics.rx_dropped + statistics.rx_ring_full,
                "queue {}: redirected = received {received} + {statistics:?}",
                queue.queue()
            );
        }
    }

    /// And over the wire: sent = what the sender's end dropped + what the program saw.
    #[track_caller]
    fn check_sent(&self, sent: u64) {
        let dropped = self.outside.statistics().expect("readable").tx_dropped;
        let seen: u64 = self.program.counters().expect("readable").iter().map(|queue| queue.seen()).sum();
        assert_eq!(sent, dropped + seen, "sent = dropped by the sending end {dropped} + seen {seen}");
    }
}

/// Frame `index`, from one of 64 source ports, so that all queues get some.
fn numbered(index: u32, bytes: usize) -> Vec<u8> {
    let mut payload = index.to_be_bytes().to_vec();
    payload.resize(bytes, index as u8);
    Udp { source_port: 40_000 + (index % 64) as u16, ..Udp::to(GROUP, PORT, &payload) }.frame()
}

fn count_and_recycle(rig: &mut Rig) -> u64 {
    let tokens = rig.tokens();
    let count = tokens.len() as u64;
    for token in tokens {
        rig.queues[token.area.0 as usize].recycle(token);
    }
    count
}
