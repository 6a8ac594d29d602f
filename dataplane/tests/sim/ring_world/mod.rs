//! The simulated hosts and network of the mirror machines: a virtual clock, an event queue, TCP as ordered streams that
//! never lose, UDP as it is.

mod bottleneck;
mod faults;
mod judge;
mod network;

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::rc::Rc;

use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand_pcg::Pcg64Mcg;
use sluice::internal::ring::mirror::auth::PresharedKey;
use sluice::internal::ring::mirror::receiver::{
    DEAD_NS, MirrorHost, MirrorSettings, OpenFailed, OpenMode, Receiver, ResumePoint, Start, Transport,
};
use sluice::internal::ring::mirror::sender::{Linger, MulticastSettings, Sender, ServeSettings, SessionId};
use sluice::internal::ring::mirror::{Datagrams, Destination, InjectedBug, SendOutcome, SourceRing};
use sluice::internal::wire::mirror::Header;
use sluice::internal::wire::ring::Geometry;

pub use self::bottleneck::Bottleneck;
use crate::support::ring::memory::{MemoryRing, geometry, record};

pub const US: i64 = 1_000;
pub const MS: i64 = 1_000_000;

/// The longest a mirror may take to be live and level after the faults stop: it sees a dead source after [`DEAD_NS`],
/// connects again (twice, if it has to begin again), behind a hub that had to do the same first.
pub const LIVE_AGAIN_NS: i64 = 2 * DEAD_NS + 4_000 * MS;
const RECONNECT_NS: i64 = 50 * MS;
const START_NS: i64 = 1_000_000_000;
const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 0, 1), 7401);
const TCP_PORT: u16 = 7400;
const UDP_PORT: u16 = 7403;

/// How one link behaves.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub delay_ns: i64,
    pub jitter_ns: i64,
    pub loss: f64,
    pub burst: f64,
    pub duplicate: f64,
    /// Longest datagram that arrives: beyond, silence.
    pub mtu: usize,
    /// Bytes of TCP a second.
    pub stream_bytes_per_second: i64,
    /// Whether TCP loses too: a lost segment comes a retransmission later, and what follows waits for it.
    pub stream_loss: bool,
    /// What a sender takes to learn of a lost segment, beyond the round trip.
    pub stream_repair_ns: i64,
    /// A queue on the way to the mirror, for TCP and datagrams together.
    pub bottleneck: Option<Bottleneck>,
}

/// What one seed is about.
#[derive(Clone, Debug)]
pub struct Plan {
    pub geometry: Geometry,
    pub mirrors: usize,
    /// Whether the last mirror follows the first instead of the source.
    pub hub: bool,
    pub serve: ServeSettings,
    pub mirror: Vec<MirrorSettings>,
    pub links: Vec<Link>,
    /// The producer gives its rings an incarnation.
    pub incarnations: bool,
    pub faults_ns: i64,
    pub forged: bool,
    pub blocks: bool,
    /// For each mirror: it does not ask for reports, like those of the releases. Not with a key, which covers HELLO.
    pub released: Vec<bool>,
}

impl Plan {
    pub fn random(g: &mut Pcg64Mcg, fault: InjectedBug) -> Plan {
        let capacity = [16, 64, 256][g.random_range(0..3usize)];
        let geometry = geometry(capacity, g.random_bool(0.3));
        let mirrors = g.random_range(1..=3usize);
        let hub = mirrors > 1 && g.random_bool(0.4);
        let key = g.random_bool(0.25).then(|| PresharedKey::new(b"sixteen bytes or more").expect("long enough"));
        let transport = g.random_range(0..4);
        let serve = ServeSettings {
            multicast: (transport & 1 != 0).then_some(MulticastSettings { group: GROUP, ttl: 1 }),
            unicast_port: (transport & 2 != 0).then_some(UDP_PORT),
            datagram_bytes: [160, 472, 1472][g.random_range(0..3usize)],
            copies: [1, 1, 2][g.random_range(0..3usize)],
            batch_records: [2, 16, 256][g.random_range(0..3usize)],
            linger: [Linger::Auto, Linger::Auto, Linger::Fixed(0), Linger::Fixed(300)][g.random_range(0..4usize)],
            // Each beat is an event: a real millisecond would make the rest of a seed vanish between them.
            heartbeat_datagram_ns: 20 * MS,
            handshake_ns_max: 400 * MS,
            extension: key.is_some() || g.random_bool(0.8),
            key: key.clone(),
            fault,
            ..ServeSettings::default()
        };
        let mirror = (0..mirrors).map(|_| MirrorSettings {
            start: [Start::Latest, Start::Oldest, Start::Resume][g.random_range(0..3usize)],
            prefer_unicast: g.random_bool(0.5),
            extension: g.random_bool(0.85),
            key: key.clone(),
            held_datagrams_max: [4, 64, 8192][g.random_range(0..3usize)],
            held_bytes_max: [4 << 10, 1 << 20][g.random_range(0..2usize)],
            handshake_ns_max: 400 * MS,
            silent_datagrams_ns: 250 * MS,
            fault,
            ..MirrorSettings::default()
        });
        let mirror = mirror.collect();
        let links = (0..mirrors).map(|_| Link {
            delay_ns: [20 * US, 200 * US, 5 * MS, 40 * MS][g.random_range(0..4usize)],
            jitter_ns: [0, 10 * US, MS][g.random_range(0..3usize)],
            loss: [0.0, 0.01, 0.1, 0.4][g.random_range(0..4usize)],
            burst: [0.0, 0.0, 0.02][g.random_range(0..3usize)],
            duplicate: [0.0, 0.05][g.random_range(0..2usize)],
            mtu: [1472, 1472, 300][g.random_range(0..3usize)],
            stream_bytes_per_second: [100_000, 10_000_000, 1 << 40][g.random_range(0..3usize)],
            stream_loss: g.random_bool(0.3),
            // Too few segments follow for fast retransmission: the stack's shortest timeout.
            stream_repair_ns: 200 * MS,
            bottleneck: g.random_bool(0.2).then_some(Bottleneck { bytes_per_second: 30_000, queue_ns: 50 * MS }),
        });
        let links = links.collect();
        Plan {
            geometry,
            mirrors,
            hub,
            serve,
            mirror,
            links,
            incarnations: g.random_bool(0.85),
            faults_ns: g.random_range(300..1500) * MS,
            forged: g.random_bool(0.3),
            blocks: g.random_bool(0.2),
            released: (0..mirrors).map(|_| key.is_none() && g.random_bool(0.2)).collect(),
        }
    }
}

impl Plan {
    /// Some session is as the peer's are.
    fn is_plain(&self) -> bool {
        !self.serve.extension || self.mirror.iter().any(|settings| !settings.extension)
    }
}

/// What was reached, summed over seeds.
#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    pub records: u64,
    pub gaps: u64,
    pub naks: u64,
    pub repaired: u64,
    pub held: u64,
    pub duplicates: u64,
    pub resumed: u64,
    pub files: u64,
    pub producer_restarts: u64,
    pub serve_restarts: u64,
    pub mirror_restarts: u64,
    pub freezes: u64,
    pub partitions: u64,
    pub forged: u64,
    pub foreign: u64,
    pub multicast: u64,
    pub unicast: u64,
    pub stream: u64,
    pub hub_records: u64,
    pub authenticated: u64,
    pub blocked: u64,
    /// Times that TCP replaced the datagrams of a mirror.
    pub fallbacks: u64,
    /// Packets that a full queue dropped.
    pub queue_drops: u64,
    pub events: u64,
    pub level_after_ms_max: u64,
}

impl Tally {
    pub fn add(&mut self, other: &Tally) {
        let level = self.level_after_ms_max.max(other.level_after_ms_max);
        for (mine, theirs) in self.fields().into_iter().zip({ *other }.fields()) {
            *mine.1 += *theirs.1;
        }
        self.level_after_ms_max = level;
    }

    /// What no seed reached.
    pub fn missing(mut self) -> Vec<&'static str> {
        self.fields().into_iter().filter(|(_, count)| **count == 0).map(|(name, _)| name).collect()
    }

    fn fields(&mut self) -> [(&'static str, &mut u64); 25] {
        [
            ("records", &mut self.records),
            ("gaps", &mut self.gaps),
            ("naks", &mut self.naks),
            ("repaired", &mut self.repaired),
            ("held", &mut self.held),
            ("duplicates", &mut self.duplicates),
            ("resumed", &mut self.resumed),
            ("files", &mut self.files),
            ("producer restarts", &mut self.producer_restarts),
            ("serve restarts", &mut self.serve_restarts),
            ("mirror restarts", &mut self.mirror_restarts),
            ("freezes", &mut self.freezes),
            ("partitions", &mut self.partitions),
            ("forged", &mut self.forged),
            ("foreign", &mut self.foreign),
            ("multicast", &mut self.multicast),
            ("unicast", &mut self.unicast),
            ("stream", &mut self.stream),
            ("hub records", &mut self.hub_records),
            ("authenticated", &mut self.authenticated),
            ("blocked", &mut self.blocked),
            ("fall-backs", &mut self.fallbacks),
            ("queue drops", &mut self.queue_drops),
            ("events", &mut self.events),
            ("level after", &mut self.level_after_ms_max),
        ]
    }
}

/// A mirror's files, which outlive the process.
#[derive(Default)]
pub struct Disk {
    pub file: Option<MemoryRing>,
    pub earlier: Vec<MemoryRing>,
    /// A new file was begun and not judged yet.
    fresh: Option<u64>,
}

pub struct Host(Rc<RefCell<Disk>>);

impl MirrorHost for Host {
    type Ring = MemoryRing;

    fn resume_point(&mut self) -> Option<ResumePoint> {
        let disk = self.0.borrow();
        let ring = disk.file.as_ref()?;
        let next = ring.head() + 1;
        Some(ResumePoint { next, incarnation: ring.incarnation(), geometry: *SourceRing::geometry(ring) })
    }

    fn open(
        &mut self,
        geometry: &Geometry,
        first: u64,
        incarnation: u64,
        mode: OpenMode,
    ) -> Result<MemoryRing, OpenFailed> {
        let mut disk = self.0.borrow_mut();
        if mode != OpenMode::Fresh {
            return disk.file.clone().ok_or(OpenFailed);
        }
        let ring = MemoryRing::new(geometry.mirrored(), first, incarnation);
        if let Some(old) = disk.file.replace(ring.clone()) {
            disk.earlier.push(old);
        }
        disk.fresh = Some(first);
        Ok(ring)
    }
}

/// What a machine sent in one poll.
struct Wire<'a> {
    sent: &'a mut Vec<(Destination, Vec<u8>)>,
    random: &'a mut Pcg64Mcg,
    blocks: bool,
    blocked: &'a mut u64,
}

impl Datagrams for Wire<'_> {
    fn send(&mut self, to: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome {
        let segment = segment_bytes.map_or(bytes.len(), usize::from);
        assert!(bytes.len() <= 65_507 && bytes.len().div_ceil(segment) <= 64, "no GSO send takes this");
        if segment > 1472 {
            return SendOutcome::TooLong;
        }
        if self.blocks && self.random.random_bool(0.1) {
            *self.blocked += 1;
            return SendOutcome::WouldBlock;
        }
        self.sent.extend(bytes.chunks(segment).map(|datagram| (to, datagram.to_vec())));
        SendOutcome::Sent
    }
}

struct Serve {
    sender: Sender<MemoryRing>,
    ip: IpAddr,
    /// The ring that it should serve, as the path says.
    path: Rc<RefCell<Disk>>,
    attached: Option<MemoryRing>,
    frozen: bool,
    wake_ns: i64,
    conns: BTreeMap<SessionId, usize>,
}

struct Mirror {
    receiver: Receiver<Host>,
    disk: Rc<RefCell<Disk>>,
    settings: MirrorSettings,
    source: usize,
    address: SocketAddr,
    conn: Option<usize>,
    frozen: bool,
    wake_ns: i64,
    gaps_judged: usize,
    started_before: bool,
    /// UDP lost until then (a burst).
    deaf_until_ns: i64,
    authenticated: bool,
    /// What was held back in this session, and how many held datagrams were given up before it.
    early: Vec<(u64, u64)>,
    dropped_before: u64,
    /// When the queue of its bottleneck is empty.
    queue_empty_ns: i64,
    transport: Option<Transport>,
}

/// One direction of a connection.
#[derive(Clone, Copy, Default)]
struct Flow {
    sending: bool,
    busy_until_ns: i64,
    arrives_ns: i64,
}

struct Conn {
    mirror: usize,
    serve: usize,
    session: Option<SessionId>,
    up: bool,
    to_mirror: Flow,
    to_serve: Flow,
    mirror_input: Vec<u8>,
    serve_input: Vec<u8>,
    /// The ring that the session began with.
    ring: Option<MemoryRing>,
}

#[derive(Debug)]
enum Event {
    WakeServe(usize),
    WakeMirror(usize),
    Connect(usize),
    Accept(usize),
    Stream {
        conn: usize,
        to_serve: bool,
        bytes: Vec<u8>,
    },
    /// The sender gives the next segment of these bytes to the bottleneck.
    Segment {
        conn: usize,
        bytes: Vec<u8>,
    },
    Sent {
        conn: usize,
        to_serve: bool,
    },
    Closed {
        conn: usize,
        at_serve: bool,
    },
    Datagram {
        mirror: usize,
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    Punch {
        serve: usize,
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    Thaw {
        serve: Option<usize>,
        mirror: Option<usize>,
    },
    Heal(usize),
    Refresh(usize),
}

struct Timed(i64, u64, Event);

impl PartialEq for Timed {
    fn eq(&self, other: &Timed) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}

impl Eq for Timed {}

impl PartialOrd for Timed {
    fn partial_cmp(&self, other: &Timed) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Timed {
    fn cmp(&self, other: &Timed) -> std::cmp::Ordering {
        (self.0, self.1).cmp(&(other.0, other.1))
    }
}

/// All hosts of one seed.
pub struct World {
    pub plan: Plan,
    g: Pcg64Mcg,
    now: i64,
    events: BinaryHeap<Reverse<Timed>>,
    order: u64,
    /// The source's path: its ring and those before.
    source: Rc<RefCell<Disk>>,
    history: u64,
    serves: Vec<Serve>,
    mirrors: Vec<Mirror>,
    conns: Vec<Conn>,
    /// Until when a mirror's link carries nothing.
    partitioned: Vec<i64>,
    faults: bool,
    tell: bool,
    tally: Tally,
    faults_ended_ns: i64,
    /// When each record was produced, and how long it took to mirror 0, if that is watched.
    watch: Option<Watch>,
    bytes_used: Vec<u8>,
}

#[derive(Default)]
pub struct Watch {
    produced_ns: Vec<i64>,
    seen: u64,
    pub latencies_ns: Vec<i64>,
}

impl World {
    pub fn new(mut g: Pcg64Mcg, plan: Plan, tell: bool) -> World {
        let source = Rc::new(RefCell::new(Disk::default()));
        let mut serves = vec![(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), source.clone())];
        let mut mirrors = Vec::new();
        for at in 0..plan.mirrors {
            let disk = Rc::new(RefCell::new(Disk::default()));
            let ip = IpAddr::V4(Ipv4Addr::new(10, 1, at as u8, 1));
            let follows_hub = plan.hub && at + 1 == plan.mirrors;
            if plan.hub && at == 0 {
                serves.push((ip, disk.clone()));
            }
            let settings = plan.mirror[at].clone();
            mirrors.push(Mirror {
                receiver: Receiver::new(settings.clone(), Host(disk.clone()), g.random()),
                disk,
                settings,
                source: usize::from(follows_hub),
                address: SocketAddr::new(ip, 40_000),
                conn: None,
                frozen: false,
                wake_ns: i64::MAX,
                gaps_judged: 0,
                started_before: false,
                deaf_until_ns: 0,
                authenticated: false,
                early: Vec::new(),
                dropped_before: 0,
                queue_empty_ns: 0,
                transport: None,
            });
        }
        let serves = serves.into_iter().map(|(ip, path)| Serve {
            sender: Sender::new(plan.serve.clone(), g.random()),
            ip,
            path,
            attached: None,
            frozen: false,
            wake_ns: i64::MAX,
            conns: BTreeMap::new(),
        });
        let mut world = World {
            now: START_NS,
            events: BinaryHeap::new(),
            order: 0,
            history: 0,
            serves: serves.collect(),
            partitioned: vec![0; mirrors.len()],
            mirrors,
            conns: Vec::new(),
            faults: true,
            tell,
            tally: Tally::default(),
            faults_ended_ns: 0,
            watch: None,
            bytes_used: Vec::new(),
            source,
            plan,
            g,
        };
        world.restart_producer();
        for mirror in 0..world.mirrors.len() {
            let delay = world.random(0..20) * MS;
            world.at(delay, Event::Connect(mirror));
        }
        world
    }

    pub fn random<T: SampleUniform>(&mut self, range: impl SampleRange<T>) -> T {
        self.g.random_range(range)
    }

    pub fn now(&self) -> i64 {
        self.now - START_NS
    }

    fn say(&self, what: impl FnOnce() -> String) {
        if self.tell {
            eprintln!("{:>12} {}", self.now() / US, what());
        }
    }

    fn at(&mut self, delay_ns: i64, event: Event) {
        self.order += 1;
        self.events.push(Reverse(Timed(self.now + delay_ns.max(0), self.order, event)));
    }

    /// Runs all that happens before `until` (since the beginning).
    pub fn run(&mut self, until: i64) -> Result<(), String> {
        let until = START_NS + until;
        while let Some(Reverse(next)) = self.events.peek()
            && next.0 < until
        {
            let Some(Reverse(Timed(at, _, event))) = self.events.pop() else { break };
            self.now = at;
            self.tally.events += 1;
            if self.tally.events > 400_000 {
                return Err("400,000 events: something turns in circles".into());
            }
            self.handle(event);
            self.measure();
            self.judge()?;
        }
        self.now = until;
        Ok(())
    }
}
