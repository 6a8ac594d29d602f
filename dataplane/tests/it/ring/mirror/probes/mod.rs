//! Attacks on mirrors (`docs/formats/mirror.md`): each costs bounded memory and time, and does not affect other mirrors.

mod groups;
mod keys;
mod mirror;
mod punches;
mod server;
mod silence;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use sluice::internal::ring::mirror::datagram_sender::PUNCH_NS_MAX;
use sluice::internal::ring::mirror::receiver::{
    MirrorHost, MirrorSettings, OpenFailed, OpenMode, Receiver, ResumePoint, StreamStep,
};
use sluice::internal::ring::mirror::sender::{MulticastSettings, Sender, ServeSettings, SessionId};
use sluice::internal::ring::mirror::{
    CloseReason, Datagrams, Destination, MirrorRing, SendOutcome, SourceRing, StreamPoll,
};
use sluice::internal::wire::mirror::{
    Greeting, HEADER_BYTES, Header, Hello, Nak, WANT_NEW, WANT_OLDEST, hello_flag, kind,
};
use sluice::internal::wire::ring::Geometry;

use crate::support::ring::memory::{FIXED_PAYLOAD_BYTES, MemoryRing, geometry, record};
use sluice::internal::ring::mirror::sender::SendBudget;

const FRAME_BUDGET: SendBudget =
    SendBudget { bytes: sluice::internal::wire::mirror::STREAM_FRAME_BYTES, frames: usize::MAX };

const MS: i64 = 1_000_000;
const SECOND: i64 = 1_000 * MS;
const SOURCE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 7400);
const SOURCE_UDP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 7403);
const MIRROR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)), 50_000);
const FOREIGN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 66)), 7403);

/// What was sent, and where.
#[derive(Default)]
struct Wire(Vec<(Destination, Vec<u8>)>);

impl Datagrams for Wire {
    fn send(&mut self, to: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome {
        let segment = segment_bytes.map_or(bytes.len(), usize::from);
        self.0.extend(bytes.chunks(segment).map(|datagram| (to, datagram.to_vec())));
        SendOutcome::Sent
    }
}

#[derive(Default)]
struct Host {
    opened: usize,
    bytes: u64,
}

impl MirrorHost for Host {
    type Ring = MemoryRing;

    fn resume_point(&mut self) -> Option<ResumePoint> {
        None
    }

    fn open(
        &mut self,
        geometry: &Geometry,
        first: u64,
        incarnation: u64,
        _: OpenMode,
    ) -> Result<MemoryRing, OpenFailed> {
        self.opened += 1;
        self.bytes += geometry.capacity * u64::from(geometry.element_size);
        Ok(MemoryRing::new(geometry.mirrored(), first, incarnation))
    }
}

fn plain_serve() -> ServeSettings {
    ServeSettings { extension: false, ..ServeSettings::default() }
}

fn unicast_serve() -> ServeSettings {
    ServeSettings { unicast_port: Some(7403), ..ServeSettings::default() }
}

fn source(capacity: u64, records: u64) -> MemoryRing {
    let ring = MemoryRing::new(geometry(capacity, false), 1, 5);
    ring.produce(1, records);
    ring
}

fn serving(settings: ServeSettings, ring: &MemoryRing) -> Sender<MemoryRing> {
    let mut sender = Sender::new(settings, [7; 32]);
    sender.attach(ring.clone(), 0);
    sender
}

/// As [`serving`], with one of the peer's mirrors in the group.
fn serving_group(settings: ServeSettings, ring: &MemoryRing) -> Sender<MemoryRing> {
    let mut sender = serving(settings, ring);
    let id = say_hello(&mut sender, MIRROR, WANT_NEW, 0, 0);
    stream(&mut sender, id, 0);
    sender
}

fn mirroring(settings: MirrorSettings) -> Receiver<Host> {
    Receiver::new(settings, Host::default(), [8; 32])
}

/// All that a session's stream has to say now.
fn stream(sender: &mut Sender<MemoryRing>, id: SessionId, now: i64) -> (Vec<u8>, StreamPoll) {
    let mut out = Vec::new();
    loop {
        match sender.poll_stream(id, FRAME_BUDGET, &mut out, now) {
            StreamPoll::Data => {}
            end => return (out, end),
        }
    }
}

fn frames(mut bytes: &[u8]) -> Vec<Header> {
    let mut frames = Vec::new();
    while let Ok(header) = Header::decode(bytes) {
        frames.push(header);
        bytes = &bytes[header.frame_bytes()..];
    }
    frames
}

fn say_hello(sender: &mut Sender<MemoryRing>, peer: SocketAddr, wanted: u64, flags: u8, now: i64) -> SessionId {
    let id = sender.accept(peer, now).expect("there is room");
    sender.on_bytes(id, &Hello { wanted, flags }.encode(), now);
    id
}

/// The token and session byte that a plain mirror gets.
fn announced(greeting: &[u8]) -> (u32, u8) {
    let payload = &greeting[HEADER_BYTES + 48 + HEADER_BYTES..];
    (u32::from_le_bytes(payload[10..14].try_into().unwrap()), payload[9])
}

/// A source and a mirror with nothing between them.
struct Pair {
    sender: Sender<MemoryRing>,
    receiver: Receiver<Host>,
    id: SessionId,
    now: i64,
    /// Datagrams that the network loses: the test decides.
    lose: fn(&Header) -> bool,
    sent: Vec<Header>,
    naks: Vec<(u64, u64)>,
    /// The network loses every PUNCH.
    deaf: bool,
}

impl Pair {
    fn new(serve: ServeSettings, mirror: MirrorSettings, ring: &MemoryRing) -> Pair {
        let mut sender = serving(serve, ring);
        let mut receiver = mirroring(mirror);
        let id = sender.accept(MIRROR, 0).unwrap();
        receiver.connected(SOURCE, 0);
        let mut pair =
            Pair { sender, receiver, id, now: 0, lose: |_| false, sent: Vec::new(), naks: Vec::new(), deaf: false };
        pair.settle();
        pair
    }

    fn step(&mut self) -> Option<CloseReason> {
        let mut out = Vec::new();
        if let StreamPoll::Close(reason) = self.receiver.poll_stream(&mut out, self.now) {
            return Some(reason);
        }
        for header in frames(&out) {
            if header.kind == kind::NAK {
                let nak = Nak::decode(&header, &out[out.len() - 8..]).unwrap();
                self.naks.push((nak.first, nak.last));
            }
        }
        self.sender.on_bytes(self.id, &out, self.now);
        let mut punches = Wire::default();
        self.receiver.poll_datagrams(self.now, &mut punches);
        for (_, bytes) in punches.0.into_iter().filter(|_| !self.deaf) {
            self.sender.on_datagram(MIRROR, &bytes, self.now);
        }
        let (bytes, end) = stream(&mut self.sender, self.id, self.now);
        let mut rest = &bytes[..];
        while let StreamStep::Frame { bytes } = self.receiver.on_bytes(rest, self.now) {
            rest = &rest[bytes..];
        }
        let mut wire = Wire::default();
        self.sender.poll_datagrams(self.now, &mut wire, 64);
        for (_, bytes) in wire.0 {
            let header = Header::decode(&bytes).unwrap();
            self.sent.push(header);
            if !(self.lose)(&header) {
                self.receiver.on_datagrams(SOURCE_UDP, &bytes, u16::MAX, self.now);
            }
        }
        match end {
            StreamPoll::Close(reason) => Some(reason),
            _ => None,
        }
    }

    /// Lets both talk for a while: 200 steps of 100 µs.
    fn settle(&mut self) {
        for _ in 0..200 {
            self.step();
            self.now += MS / 10;
        }
    }

    fn written(&self) -> u64 {
        self.receiver.ring().map_or(0, |ring| ring.head())
    }

    fn assert_true(&self) {
        let wrong = self.receiver.ring().unwrap().log(|log| log.wrong.clone());
        assert!(wrong.is_empty(), "{wrong:?}");
    }
}

/// Gives a mirror a source's bytes; what it did with them.
fn fed(receiver: &mut Receiver<Host>, bytes: &[u8]) -> StreamStep {
    let mut rest = bytes;
    loop {
        match receiver.on_bytes(rest, 0) {
            StreamStep::Frame { bytes } => rest = &rest[bytes..],
            end => return end,
        }
    }
}
