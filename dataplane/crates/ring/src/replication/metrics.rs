//! The counters of the ring's workers, and the ring job's metrics, status and health. Each worker writes its own counters.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::counter::{CounterReader, CounterWriter};
use sluice_runtime::metrics::counter_table::{self, add_json, counters, samples};
use sluice_runtime::metrics::health::slow_clients::{SlowClients, SlowClientsView};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::history::Count;
use sluice_runtime::metrics::loss::{self, Loss, LossKind};
use sluice_runtime::metrics::table::{Kind, Metric, Sample, Source, join_equal};

use crate::inspect::inspect;
use crate::mirror::receiver::{MirrorStatus, ReceiverCounters, Transport};
use crate::mirror::sender::{Delivery, Distance, SenderCounters, SessionStatus};
use crate::writer::report::counts;

/// A copy is behind if it lacks a record for this long. With the time of the health reason, that is 5 s.
const BEHIND_NS: i64 = 3 * NANOS_PER_SECOND;

/// The sessions of a serve, each with its distance if its mirror reports.
pub(crate) type Sessions = Vec<(SessionStatus, Option<Distance>)>;

/// The state of a serve worker, with the counters of its protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServeState {
    /// The counters of the protocol's state machine.
    pub machine: SenderCounters,
    /// A ring is attached.
    pub attached: bool,
    /// Its last published sequence.
    pub head: u64,
    /// A random number, new for each new ring; 0 if the producer gives none.
    pub incarnation: u64,
    /// Its producer is running: it holds the file's lock, and its heartbeat is fresh if it has one.
    pub producer_alive: bool,
    /// It holds the lock, but its heartbeat is old.
    pub producer_stalled: bool,
    /// Connections open.
    pub connections: usize,
    /// Accepts that the kernel refused (no descriptors, no memory).
    pub accepts_failed: u64,
    /// Failed attempts to open the ring. A ring that does not exist yet does not count.
    pub open_failures: u64,
    /// The worker has ended without a signal (`--once`).
    pub ended: bool,
}

counters! {
    /// Counters of one `[[ring.serve]]`.
    pub enum ServeCounter ["serve"] of ServeState {
        flag attached as Attached("Whether a ring is there to serve", "sluice_ring_serve_attached");
        gauge head as Head("Last published sequence number of the served ring", "sluice_ring_serve_head_sequence");
        hidden incarnation as Incarnation("Incarnation: a random number, new for each new ring");
        flag producer_alive as ProducerAlive("Whether the served ring's producer is running", "sluice_ring_serve_producer_alive");
        flag producer_stalled as ProducerStalled("Whether the producer's heartbeat is old", "sluice_ring_serve_producer_stalled");
        gauge connections as Connections("Open connections", "sluice_ring_serve_connections");
        hidden ended as Ended("Whether the worker has ended without a signal");
        counter accepts_failed as AcceptsFailed("Accepts that the kernel refused", "sluice_ring_serve_failed_accepts");
        counter open_failures as OpenFailures("Times that the ring could not be opened", "sluice_ring_serve_failed_opens");
    }
}

counters! {
    /// Counters of the protocol of one `[[ring.serve]]`.
    pub enum SenderCounter ["serve"] of SenderCounters {
        counter accepted as Accepted("Connections accepted", "sluice_ring_serve_accepted_connections");
        counter refused as Refused("Connections refused by a limit", "sluice_ring_serve_refused_connections");
        counter closed as Closed("Sessions ended by the source", "sluice_ring_serve_closed_connections");
        counter unauthenticated as Unauthenticated("Sessions ended because the client did not prove the key", "sluice_ring_serve_unauthenticated_connections");
        counter stream_records as StreamRecords("Records sent by TCP, without repairs", "sluice_ring_serve_stream_records");
        counter stream_bytes as StreamBytes("Bytes sent by TCP", "sluice_ring_serve_stream_bytes");
        counter datagram_heartbeats as DatagramHeartbeats("Heartbeats sent in datagrams, without copies", "sluice_ring_serve_datagram_heartbeats");
        counter datagram_records as DatagramRecords("Records sent in datagrams, without copies", "sluice_ring_serve_datagram_records");
        counter datagrams as Datagrams("Datagrams sent, with the copies to each destination", "sluice_ring_serve_datagrams");
        counter datagrams_failed as DatagramsFailed("Datagrams that the socket refused", "sluice_ring_serve_failed_datagrams");
        counter oversized_records as OversizedRecords("Records sent by TCP because they are too long for a datagram", "sluice_ring_serve_oversized_records");
        counter heartbeats as Heartbeats("Heartbeats sent by TCP", "sluice_ring_serve_heartbeats");
        counter naks as Naks("Repair requests", "sluice_ring_serve_naks");
        counter repaired_records as RepairedRecords("Records sent as repair", "sluice_ring_serve_repaired_records");
        counter naks_dropped as NaksDropped("Repair requests ignored: for records that do not exist, or too many at once", "sluice_ring_serve_dropped_naks");
        counter naks_delayed as NaksDelayed("Times that a repair waited for the rate limit", "sluice_ring_serve_delayed_naks");
        counter gaps as Gaps("Requested ranges that the ring had overwritten", "sluice_ring_serve_gaps");
        counter punches as Punches("PUNCH datagrams accepted", "sluice_ring_serve_punches");
        counter punches_dropped as PunchesDropped("PUNCH datagrams ignored: wrong, from an unknown client, or too many", "sluice_ring_serve_dropped_punches");
        counter punches_expired as PunchesExpired("Unicast destinations removed because they sent nothing for too long", "sluice_ring_serve_expired_punches");
        counter restarts as Restarts("Times that a new ring replaced the served one", "sluice_ring_serve_ring_restarts");
    }
}

/// The state of a mirror worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MirrorState {
    /// A connection exists.
    pub connected: bool,
    /// The handshake is done.
    pub live: bool,
    /// 0 none, 1 TCP stream, 2 multicast, 3 unicast.
    pub transport: u8,
    /// Next sequence of the local ring.
    pub next: u64,
    /// First sequence of the local ring's file.
    pub first: u64,
    /// Highest sequence that the source is known to have.
    pub source_head: u64,
    /// Records that the mirror is behind.
    pub lag: u64,
    /// Time since the last message of the source, ns; 2^64 − 1: there was none.
    pub heartbeat_age_ns: u64,
    /// Time since the last datagram, ns; 2^64 − 1: there was none.
    pub datagram_age_ns: u64,
    /// The source is silent.
    pub silent: bool,
    /// The source reports that its ring's producer has stopped or is stuck.
    pub producer_gone: bool,
    /// The source's incarnation.
    pub incarnation: u64,
    /// The session is authenticated.
    pub authenticated: bool,
    /// Early datagrams that wait for a missing one.
    pub held_datagrams: usize,
    /// Their bytes.
    pub held_bytes: usize,
    /// Attempts to connect that failed.
    pub connect_failures: u64,
    /// Time for which the copy is missing a record of the source, ns.
    pub lag_ns: u64,
    /// TCP replaces the datagrams.
    pub fallback: bool,
    /// Times that TCP has replaced them.
    pub fallbacks: u64,
    /// The worker has ended without a signal (`--once`).
    pub ended: bool,
}

impl MirrorState {
    pub(crate) fn of(status: &MirrorStatus, now: i64) -> MirrorState {
        MirrorState {
            connected: status.connected,
            live: status.live,
            transport: match status.transport {
                None => 0,
                Some(Transport::Stream) => 1,
                Some(Transport::Multicast(_)) => 2,
                Some(Transport::Unicast(_)) => 3,
            },
            next: status.next,
            first: status.first,
            source_head: status.source_head,
            lag: status.source_head.saturating_add(1).saturating_sub(status.next.max(1)),
            datagram_age_ns: status.datagram_ns.map_or(u64::MAX, |came| now.saturating_sub(came).max(0) as u64),
            heartbeat_age_ns: status.heard_ns.map_or(u64::MAX, |heard| now.saturating_sub(heard).max(0) as u64),
            silent: status.silent,
            producer_gone: status.producer_gone,
            incarnation: status.incarnation,
            authenticated: status.authenticated,
            held_datagrams: status.held_datagrams,
            held_bytes: status.held_bytes,
            ..MirrorState::default()
        }
    }
}

counters! {
    /// Counters of one `[[ring.mirror]]`.
    pub enum MirrorCounter ["mirror"] of MirrorState {
        flag connected as Connected("Whether the source is connected", "sluice_ring_mirror_connected");
        flag live as Live("Whether records are being written", "sluice_ring_mirror_live");
        hidden transport as Transport("The transport: 0 none, 1 TCP, 2 multicast, 3 unicast");
        gauge next as Next("Next sequence number of the local ring", "sluice_ring_mirror_next_sequence");
        gauge first as First("First sequence number of the local ring's file");
        gauge source_head as SourceHead("Highest sequence number that the source is known to have", "sluice_ring_mirror_source_head_sequence");
        gauge lag as Lag("Records that the mirror is behind", "sluice_ring_mirror_lag_records");
        hidden heartbeat_age_ns as HeartbeatAge("Time since the last message of the source", "sluice_ring_mirror_heartbeat_age_seconds");
        hidden datagram_age_ns as DatagramAge("Time since the last datagram of the source", "sluice_ring_mirror_datagram_age_seconds");
        flag silent as Silent("Whether the source is silent", "sluice_ring_mirror_source_silent");
        flag producer_gone as ProducerGone("Whether the source reports that its ring's producer has stopped or is stuck", "sluice_ring_mirror_source_producer_gone");
        hidden incarnation as Incarnation("Incarnation of the source's ring");
        flag authenticated as Authenticated("Whether the source has proved the key", "sluice_ring_mirror_authenticated");
        hidden held_datagrams as HeldDatagrams("Early datagrams that wait for a missing one", "sluice_ring_mirror_held_datagrams");
        hidden held_bytes as HeldBytes("Bytes of these datagrams", "sluice_ring_mirror_held_bytes");
        counter connect_failures as ConnectFailures("Failed attempts to connect", "sluice_ring_mirror_failed_connects");
        hidden lag_ns as LagNs("Time for which the copy is missing a record of the source", "sluice_ring_mirror_lag_seconds");
        flag fallback as Fallback("Whether TCP replaces the datagrams", "sluice_ring_mirror_fallback");
        counter fallbacks as Fallbacks("Times that TCP replaced the datagrams", "sluice_ring_mirror_fallbacks");
        hidden ended as Ended("Whether the worker has ended without a signal");
    }
}

counters! {
    /// Counters of the protocol of one `[[ring.mirror]]`.
    pub enum ReceiverCounter ["mirror"] of ReceiverCounters {
        counter connections as Connections("Connections made", "sluice_ring_mirror_connections");
        counter rings as Rings("Ring files created", "sluice_ring_mirror_rings");
        counter resumed as Resumed("Sessions that continued the local ring", "sluice_ring_mirror_resumed_sessions");
        counter records as Records("Records written", "sluice_ring_mirror_records");
        counter bytes as Bytes("Bytes of these records", "sluice_ring_mirror_record_bytes");
        counter frames as Frames("Frames received by TCP", "sluice_ring_mirror_frames");
        counter datagrams as Datagrams("Datagrams received", "sluice_ring_mirror_datagrams");
        counter duplicate_records as DuplicateRecords("Records received again", "sluice_ring_mirror_duplicate_records");
        counter repaired_records as RepairedRecords("Records written from repairs", "sluice_ring_mirror_repaired_records");
        counter held as Held("Datagrams that came early and were stored until the missing one came", "sluice_ring_mirror_early_datagrams");
        counter held_refused as HeldRefused("Early datagrams dropped at once: no room, or too far ahead", "sluice_ring_mirror_refused_early_datagrams");
        counter held_dropped as HeldDropped("Early datagrams dropped later, because the missing one did not come", "sluice_ring_mirror_dropped_early_datagrams");
        counter held_conflicts as HeldConflicts("Datagrams with other content than a stored one", "sluice_ring_mirror_conflicting_datagrams");
        counter naks as Naks("Repair requests", "sluice_ring_mirror_naks");
        counter naks_repeated as NaksRepeated("Repair requests that were repeated", "sluice_ring_mirror_repeated_naks");
        counter gaps as Gaps("Gaps in the local ring", "sluice_ring_mirror_gaps");
        counter gap_records as GapRecords("Records missing in these gaps", "sluice_ring_mirror_gap_records");
        counter punches as Punches("PUNCH datagrams sent", "sluice_ring_mirror_punches");
        counter heartbeats as Heartbeats("Heartbeats of the source", "sluice_ring_mirror_heartbeats");
        counter foreign as Foreign("Datagrams from another address than the source's", "sluice_ring_mirror_foreign_datagrams");
        counter other_session as OtherSession("Datagrams of another session", "sluice_ring_mirror_other_session_datagrams");
        counter malformed as Malformed("Datagrams that are no frame of this ring", "sluice_ring_mirror_malformed_datagrams");
        counter forged as Forged("Datagrams whose MAC is wrong", "sluice_ring_mirror_forged_datagrams");
        counter replayed as Replayed("Datagrams that came over a second after later ones", "sluice_ring_mirror_replayed_datagrams");
        counter unwritable_records as UnwritableRecords("Records that could not be written to the local ring", "sluice_ring_mirror_unwritable_records");
    }
}

/// The writing end of a serve worker's counters.
pub(crate) struct ServeMetricsWriter {
    pub(crate) state: CounterWriter<ServeCounter>,
    pub(crate) machine: CounterWriter<SenderCounter>,
    pub(crate) sessions: std::sync::Arc<Mutex<Sessions>>,
    pub(crate) slow: SlowClients,
}

impl ServeMetricsWriter {
    pub(crate) fn write(&mut self, state: &ServeState) {
        ServeCounter::write(&mut self.state, state);
        SenderCounter::write(&mut self.machine, &state.machine);
    }
}

/// The writing end of a mirror worker's counters.
pub(crate) struct MirrorMetricsWriter {
    pub(crate) state: CounterWriter<MirrorCounter>,
    pub(crate) machine: CounterWriter<ReceiverCounter>,
}

impl MirrorMetricsWriter {
    pub(crate) fn write(&mut self, state: &MirrorState, machine: &ReceiverCounters) {
        MirrorCounter::write(&mut self.state, state);
        ReceiverCounter::write(&mut self.machine, machine);
    }
}

/// The status of a running serve.
pub struct ServeView {
    /// Its name.
    pub name: String,
    /// The ring's file.
    pub ring: String,
    /// Its core.
    pub core: String,
    /// The address it listens on, with the port that the system chose for port 0.
    pub address: std::sync::Arc<std::sync::OnceLock<std::net::SocketAddr>>,
    pub(crate) state: CounterReader<ServeCounter>,
    pub(crate) machine: CounterReader<SenderCounter>,
    pub(crate) sessions: std::sync::Arc<Mutex<Sessions>>,
    pub(crate) slow: SlowClientsView,
    pub(crate) gap_times: Mutex<GapTimes>,
}

/// When a check first and last saw the gaps of a serve's mirrors grow, UTC ns.
#[derive(Clone, Copy, Default)]
pub(crate) struct GapTimes {
    gaps: u64,
    first_ns: Option<i64>,
    last_ns: Option<i64>,
}

/// The status of a running mirror.
pub struct MirrorView {
    /// Its name.
    pub name: String,
    /// The source.
    pub source: String,
    /// The local ring's file.
    pub ring: String,
    /// Its core.
    pub core: String,
    /// The result, if it ended without a signal: `Ok` if the source closed the connection (`--once`).
    pub end: std::sync::Arc<std::sync::OnceLock<Result<(), String>>>,
    pub(crate) state: CounterReader<MirrorCounter>,
    pub(crate) machine: CounterReader<ReceiverCounter>,
}

impl ServeView {
    /// One counter of the worker.
    pub fn get(&self, counter: ServeCounter) -> u64 {
        self.state.get(counter)
    }

    fn sessions(&self) -> Sessions {
        self.sessions.lock().map(|sessions| sessions.clone()).unwrap_or_default()
    }

    fn check_gaps(&self) -> GapTimes {
        let mut times = self.gap_times.lock().expect("another thread panicked while it held this lock");
        let gaps = self.machine.get(SenderCounter::Gaps);
        if gaps > times.gaps {
            let now = Some(clock::utc_ns());
            *times = GapTimes { gaps, first_ns: times.first_ns.or(now), last_ns: now };
        }
        *times
    }

    /// As JSON.
    pub fn status(&self) -> Value {
        let (sessions, head) = (self.sessions(), self.state.get(ServeCounter::Head));
        let times = self.check_gaps();
        let mut status = json!({
            "name": self.name, "ring": self.ring, "core": self.core,
            "first_gap_ns": times.first_ns, "last_gap_ns": times.last_ns,
            "address": self.address.get().map(ToString::to_string),
            "incarnation": format!("{:016x}", self.state.get(ServeCounter::Incarnation)),
            "sessions": sessions.iter().map(|(of, distance)| session(of, *distance, head)).collect::<Vec<_>>(),
            "slow_clients": self.slow.json(),
        });
        add_json(ServeCounter::FIELDS, &self.state, &mut status);
        add_json(SenderCounter::FIELDS, &self.machine, &mut status);
        status
    }
}

/// The records that a mirror lacks. Without reports, only those that its TCP stream has not sent are known.
fn lag(session: &SessionStatus, distance: Option<Distance>, head: u64) -> Option<u64> {
    let unsent = (session.delivery == Some(Delivery::Stream)).then(|| (head + 1).saturating_sub(session.next));
    distance.map(|distance| distance.records).or(unsent)
}

fn seconds(ns: i64) -> f64 {
    ns as f64 / 1e9
}

fn session(session: &SessionStatus, distance: Option<Distance>, head: u64) -> Value {
    json!({
        "peer": session.peer.to_string(),
        "delivery": session.delivery.map(|delivery| match delivery {
            Delivery::Stream => "tcp",
            Delivery::Multicast => "multicast",
            Delivery::Unicast => "udp",
        }),
        "datagrams_to": session.datagrams_to.map(|to| to.to_string()),
        "next": distance.map_or(session.next, |distance| distance.next),
        "lag": lag(session, distance, head),
        "lag_seconds": distance.map(|distance| seconds(distance.age_ns)),
        "fallback": distance.is_some_and(|distance| distance.is_fallback),
        "extended": session.extended,
        "authenticated": session.authenticated,
    })
}

impl MirrorView {
    /// One counter of the worker.
    pub fn get(&self, counter: MirrorCounter) -> u64 {
        self.state.get(counter)
    }

    /// One counter of the protocol.
    pub fn machine(&self, counter: ReceiverCounter) -> u64 {
        self.machine.get(counter)
    }

    /// As JSON.
    pub fn status(&self) -> Value {
        let get = |counter| self.state.get(counter);
        let age = |counter| Some(get(counter)).filter(|&ns| ns != u64::MAX).map(|ns| ns as f64 / 1e9);
        let readers = readers(Path::new(&self.ring));
        let mut status = json!({
            "name": self.name, "source": self.source, "ring": self.ring, "core": self.core,
            "readers": readers.map(|(count, _)| count), "slowest_reader_lag": readers.map(|(_, lag)| lag),
            "restored_files": counts::of(Path::new(&self.ring)).restored,
            "transport": match get(MirrorCounter::Transport) { 1 => "tcp", 2 => "multicast", 3 => "udp", _ => "none" },
            "datagram_age_seconds": age(MirrorCounter::DatagramAge),
            "lag_seconds": seconds(get(MirrorCounter::LagNs) as i64),
            "heartbeat_age_seconds": age(MirrorCounter::HeartbeatAge),
            "incarnation": format!("{:016x}", get(MirrorCounter::Incarnation)),
            "held_now": {"datagrams": get(MirrorCounter::HeldDatagrams), "bytes": get(MirrorCounter::HeldBytes)},
        });
        add_json(MirrorCounter::FIELDS, &self.state, &mut status);
        add_json(ReceiverCounter::FIELDS, &self.machine, &mut status);
        status
    }
}

const SERVE: &[&str] = &["serve"];
const MIRROR: &[&str] = &["mirror"];
const FEED: &[&str] = &["feed"];

const STREAM_SESSIONS: Metric =
    Metric::gauge("sluice_ring_serve_stream_sessions", SERVE, "Mirrors that receive records by TCP");
const DATAGRAM_SESSIONS: Metric =
    Metric::gauge("sluice_ring_serve_datagram_sessions", SERVE, "Mirrors that receive records in datagrams");
const STREAM_LAG: [Metric; 2] = [
    Metric::gauge("sluice_ring_serve_median_stream_lag_records", SERVE, "Records that the median TCP mirror is behind"),
    Metric::gauge(
        "sluice_ring_serve_slowest_stream_lag_records",
        SERVE,
        "Records that the slowest TCP mirror is behind",
    ),
];
const MIRROR_LAG: [Metric; 2] = [
    Metric::gauge(
        "sluice_ring_serve_slowest_mirror_lag_records",
        SERVE,
        "Records that the slowest mirror is behind, with any transport",
    ),
    Metric::gauge(
        "sluice_ring_serve_slowest_mirror_lag_seconds",
        SERVE,
        "Time for which the slowest mirror is missing a record; mirrors that do not report their position are not counted",
    ),
];
const READERS: [Metric; 2] = [
    Metric::gauge("sluice_ring_published_readers", FEED, "Running registered readers of the feed's ring"),
    Metric::gauge("sluice_ring_mirror_readers", MIRROR, "Running registered readers of the local ring"),
];
const READER_LAG: [Metric; 2] = [
    Metric::gauge(
        "sluice_ring_published_slowest_reader_lag_records",
        FEED,
        "Records that the slowest registered reader of the feed's ring has not read; other readers are not counted",
    ),
    Metric::gauge(
        "sluice_ring_mirror_slowest_reader_lag_records",
        MIRROR,
        "Records that the slowest registered reader of the local ring has not read; other readers are not counted",
    ),
];

const RESTORED: [Metric; 2] = [
    Metric::counter(
        "sluice_ring_published_restored_files",
        FEED,
        "Times that the file of the feed's ring was made again, because it was deleted or replaced",
    ),
    Metric::counter(
        "sluice_ring_mirror_restored_files",
        MIRROR,
        "Times that the file of the local ring was made again, because it was deleted or replaced",
    ),
];

/// Every metric of the job.
pub fn metrics() -> Vec<Metric> {
    [
        counter_table::metrics(ServeCounter::FIELDS),
        counter_table::metrics(SenderCounter::FIELDS),
        vec![STREAM_SESSIONS, DATAGRAM_SESSIONS],
        STREAM_LAG.to_vec(),
        MIRROR_LAG.to_vec(),
        counter_table::metrics(MirrorCounter::FIELDS),
        counter_table::metrics(ReceiverCounter::FIELDS),
        READERS.to_vec(),
        READER_LAG.to_vec(),
        RESTORED.to_vec(),
    ]
    .concat()
}

/// The number of running registered readers, and how far the slowest one is behind; `None` if there is no ring.
fn readers(ring: &Path) -> Option<(usize, u64)> {
    let ring = inspect(ring).ok()?;
    let behind = ring.readers.iter().filter(|reader| reader.active && reader.exists);
    let behind: Vec<u64> = behind.map(|reader| (ring.head + 1).saturating_sub(reader.cursor)).collect();
    Some((behind.len(), behind.into_iter().max().unwrap_or(0)))
}

/// The samples of a ring that this process writes.
fn ring_samples(which: usize, name: &str, ring: &Path, out: &mut Vec<Sample>) {
    out.push(RESTORED[which].sample(&[name], counts::of(ring).restored as f64));
    let Some((count, lag)) = readers(ring) else { return };
    out.push(READERS[which].sample(&[name], count as f64));
    out.push(READER_LAG[which].sample(&[name], lag as f64));
}

impl ServeView {
    fn samples(&self, out: &mut Vec<Sample>) {
        let name = self.name.as_str();
        samples(ServeCounter::FIELDS, &self.state, &[name], out);
        samples(SenderCounter::FIELDS, &self.machine, &[name], out);
        let (sessions, head) = (self.sessions(), self.state.get(ServeCounter::Head));
        let lag = |(session, distance): &(SessionStatus, Option<Distance>)| lag(session, *distance, head);
        let age_ns = sessions.iter().filter_map(|(_, distance)| Some(distance.as_ref()?.age_ns)).max();
        out.push(MIRROR_LAG[0].sample(&[name], sessions.iter().filter_map(lag).max().unwrap_or(0) as f64));
        out.push(MIRROR_LAG[1].sample(&[name], seconds(age_ns.unwrap_or(0))));
        let streams = sessions.iter().filter(|(session, _)| session.delivery == Some(Delivery::Stream));
        let mut lags: Vec<u64> = streams.filter_map(lag).collect();
        lags.sort_unstable();
        let datagrams = sessions.iter().filter(|(session, _)| session.delivery.is_some()).count() - lags.len();
        let lag = [lags.get(lags.len() / 2), lags.last()].map(|lag| lag.copied().unwrap_or(0));
        out.push(STREAM_SESSIONS.sample(&[name], lags.len() as f64));
        out.push(DATAGRAM_SESSIONS.sample(&[name], datagrams as f64));
        for (metric, lag) in STREAM_LAG.iter().zip(lag) {
            out.push(metric.sample(&[name], lag as f64));
        }
    }
}

impl MirrorView {
    fn samples(&self, out: &mut Vec<Sample>) {
        let name = self.name.as_str();
        samples(MirrorCounter::FIELDS, &self.state, &[name], out);
        samples(ReceiverCounter::FIELDS, &self.machine, &[name], out);
        ring_samples(1, name, Path::new(&self.ring), out);
    }
}

/// The ring of a feed.
pub struct PublishedView {
    /// The feed.
    pub feed: String,
    /// The ring's file.
    pub ring: PathBuf,
}

/// The ring job's source of metrics and status.
#[derive(Default)]
pub struct RingStatus {
    /// Every serve.
    pub serves: Vec<ServeView>,
    /// Every mirror.
    pub mirrors: Vec<MirrorView>,
    /// Every feed's ring.
    pub published: Vec<PublishedView>,
}

impl RingStatus {
    /// Whether there is nothing to show.
    pub fn is_empty(&self) -> bool {
        self.serves.is_empty() && self.mirrors.is_empty() && self.published.is_empty()
    }
}

impl Source for RingStatus {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.serves.iter().for_each(|view| view.samples(out));
        self.mirrors.iter().for_each(|view| view.samples(out));
        // A feed on several cores has a ring for each. A reader of the feed reads all of them.
        let mut rings = Vec::new();
        self.published.iter().for_each(|view| ring_samples(0, &view.feed, &view.ring, &mut rings));
        out.extend(join_equal(rings, |sample, other| match sample.kind {
            Kind::Counter => sample.value + other,
            Kind::Gauge => sample.value.max(other),
        }));
    }

    fn status(&self) -> (&'static str, Value) {
        let serves: Vec<Value> = self.serves.iter().map(ServeView::status).collect();
        let mirrors: Vec<Value> = self.mirrors.iter().map(MirrorView::status).collect();
        let published = self.published.iter().map(|view| {
            let readers = readers(&view.ring);
            json!({
                "feed": view.feed, "ring": view.ring, "readers": readers.map(|(count, _)| count),
                "slowest_reader_lag": readers.map(|(_, lag)| lag), "restored_files": counts::of(&view.ring).restored,
            })
        });
        ("ring", json!({"serve": serves, "mirror": mirrors, "published": published.collect::<Vec<_>>()}))
    }

    fn counts(&self, out: &mut Vec<Count>) {
        for mirror in &self.mirrors {
            let total = mirror.machine.get(ReceiverCounter::Records);
            out.push(Count { chart: "mirrored", name: mirror.name.clone(), total });
        }
    }

    fn losses(&self, out: &mut Vec<Loss>) {
        out.extend(self.mirrors.iter().map(MirrorView::loss));
        out.extend(
            self.serves.iter().map(|serve| Loss::new(LossKind::ServedGap, &serve.name, serve.check_gaps().gaps)),
        );
    }

    fn health(&self, _now: i64, out: &mut Vec<Sign>) {
        let mut losses = Vec::new();
        self.losses(&mut losses);
        loss::signs(&losses, out);
        for serve in &self.serves {
            serve.health(out);
        }
        for mirror in &self.mirrors {
            mirror.health(out);
        }
        let copies = self.mirrors.iter().map(|view| Path::new(&view.ring));
        for ring in self.published.iter().map(|view| view.ring.as_path()).chain(copies) {
            if let Some(error) = counts::of(ring).missing {
                let what = format!("a ring's file is gone, and new readers cannot find the ring: {error}");
                out.push(Sign::new(HealthReason::RingMissing, SignRule::Holds, ring.display().to_string(), what));
            }
        }
    }
}

impl ServeView {
    fn health(&self, out: &mut Vec<Sign>) {
        let get = |counter| self.state.get(counter);
        let what = |what: &str| format!("serve \"{}\": {what}", self.name);
        if get(ServeCounter::Attached) == 0 {
            let what = what(&format!("there is no ring at {}", self.ring));
            out.push(Sign::new(HealthReason::ServeWithoutRing, SignRule::Holds, self.name.clone(), what));
        // A producer of another program (no incarnation) may not lock its file. Then its state is not known.
        } else if get(ServeCounter::ProducerAlive) == 0 && get(ServeCounter::Incarnation) != 0 {
            let what = what(match get(ServeCounter::ProducerStalled) {
                0 => "its ring's producer is gone",
                _ => "its ring's producer does not respond",
            });
            out.push(Sign::new(HealthReason::ProducerGone, SignRule::Holds, self.name.clone(), what));
        }
        let distances =
            self.sessions().into_iter().filter_map(|(session, distance)| Some((distance?.age_ns, session.peer)));
        if let Some((BEHIND_NS.., peer)) = distances.max() {
            let what = what(&format!("its mirror at {} is behind", peer.ip()));
            out.push(Sign::new(HealthReason::ServedMirrorBehind, SignRule::Holds, self.name.clone(), what));
        }
    }
}

impl MirrorView {
    /// The records that its copy lacks since the start.
    #[doc(hidden)]
    pub fn loss(&self) -> Loss {
        Loss::new(LossKind::MirrorGap, &self.name, self.machine.get(ReceiverCounter::GapRecords))
    }

    fn health(&self, out: &mut Vec<Sign>) {
        let get = |counter| self.state.get(counter);
        let mut say = |reason, shape, what: String| {
            out.push(Sign::new(reason, shape, self.name.clone(), format!("mirror \"{}\": {what}", self.name)));
        };
        if self.get(MirrorCounter::LagNs) as i64 >= BEHIND_NS {
            let what = format!("its copy is behind {}: the path is too narrow, or drops long packets", self.source);
            say(HealthReason::MirrorBehind, SignRule::Holds, what);
        }
        if get(MirrorCounter::Live) == 0 {
            let what = format!("it has no session with {}", self.source);
            say(HealthReason::MirrorDisconnected, SignRule::Holds, what);
        } else if get(MirrorCounter::Silent) == 1 {
            say(HealthReason::MirrorStale, SignRule::Holds, format!("its source {} is silent", self.source));
        } else if get(MirrorCounter::ProducerGone) == 1 {
            let what = format!("the producer behind {} is gone or stalls", self.source);
            say(HealthReason::MirrorStale, SignRule::Holds, what);
        }
    }
}
