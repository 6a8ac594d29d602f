//! The counters of the ledger's workers. Each worker writes its own.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};

use sluice_runtime::metrics::counter::{CounterReader, CounterWriter, counters};
use sluice_runtime::metrics::counter_table::counters;
use sluice_runtime::metrics::health::slow_clients::SlowClientsView;

use super::arrivals::Arrivals;
use super::client::upstreams::Trouble;
use super::node::NodeHealth;

counters! {
    /// Counters of a source worker.
    pub enum SourceCounter [] {
        counter ledgers as Ledgers("Complete ledgers from the source", "sluice_ledger_source_ledgers");
        counter bytes as Bytes("Bytes from the source", "sluice_ledger_source_bytes");
        counter chunks as Chunks("Chunks made from the source's bytes", "sluice_ledger_source_chunks");
        counter raw_chunks as RawChunks("Chunks sent uncompressed because the encoding policy chose this", "sluice_ledger_source_raw_chunks");
        counter raw_fallbacks as RawFallbacks("Chunks sent uncompressed because the encoders were too slow", "sluice_ledger_source_raw_fallbacks");
        counter hastened as Hastened("Chunks compressed at a faster level than the configured one, because the encoders were too slow", "sluice_ledger_source_hastened_chunks");
        counter waits as Waits("Times that reading from the source waited for the server", "sluice_ledger_source_waits");
        gauge emission_ns as EmissionNs("Time from the first to the last byte of the last ledger", "sluice_ledger_source_emission_seconds");
        gauge open as Open("Whether the source has begun a ledger and not finished it", "sluice_ledger_source_open");
        gauge latest as Latest("Last complete ledger from the source", "sluice_ledger_source_latest_sequence");
    }
}

counters! {
    /// Counters of an encoder.
    pub enum EncodeCounter ["queue"] {
        counter chunks as Chunks("Chunks compressed", "sluice_ledger_encoder_chunks");
        counter raw_bytes as RawBytes("Bytes of these chunks before compression", "sluice_ledger_encoder_raw_bytes");
        counter packed_bytes as PackedBytes("Bytes of these chunks after compression", "sluice_ledger_encoder_packed_bytes");
        counter unpacked as Unpacked("Chunks sent uncompressed because compression did not make them smaller", "sluice_ledger_encoder_unpacked_chunks");
        counter waits as Waits("Times that the encoder waited for the server", "sluice_ledger_encoder_waits");
    }
}

counters! {
    /// Counters of a relay.
    pub enum RelayCounter [] {
        counter connections as Connections("Connections to the upstream server", "sluice_ledger_relay_connections");
        counter disconnects as Disconnects("Connections that were lost", "sluice_ledger_relay_disconnects");
        counter ledgers as Ledgers("Ledgers checked and passed on", "sluice_ledger_relay_ledgers");
        counter bytes as Bytes("Bytes of the messages of these ledgers", "sluice_ledger_relay_bytes");
        counter restarts as Restarts("Times that an unfinished ledger started again", "sluice_ledger_relay_restarts");
        counter waits as Waits("Times that reading from the upstream server waited for this server", "sluice_ledger_relay_waits");
        counter gaps as Gaps("Times that the upstream server had deleted the next ledger", "sluice_ledger_relay_gaps");
        counter runs as Runs("Times that the upstream server streamed another run", "sluice_ledger_relay_other_runs");
        gauge flows as Flows("Connections that share the chunks of each ledger", "sluice_ledger_relay_flows");
        gauge connected as Connected("Whether the upstream server is connected", "sluice_ledger_relay_connected");
        gauge latest as Latest("Last ledger that was passed on completely", "sluice_ledger_relay_latest_sequence");
        gauge upstream as Upstream("Position of the connected upstream server in the list, from 1; 0: none", "sluice_ledger_relay_upstream");
        counter changes_lost as ChangesLost("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "lost");
        counter changes_silent as ChangesSilent("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "silent");
        counter changes_behind as ChangesBehind("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "behind");
        counter changes_ended as ChangesEnded("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "ended");
        counter changes_lacks_ledger as ChangesLacks("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "lacks_ledger");
        counter changes_other_history as ChangesOtherHistory("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "other_history");
        counter changes_failed as ChangesFailed("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "failed");
    }
}

impl RelayCounter {
    /// The counter of changes of the upstream for this reason.
    pub(crate) fn of_change(trouble: Trouble) -> RelayCounter {
        match trouble {
            Trouble::Lost => RelayCounter::ChangesLost,
            Trouble::Silent => RelayCounter::ChangesSilent,
            Trouble::Behind => RelayCounter::ChangesBehind,
            Trouble::Ended => RelayCounter::ChangesEnded,
            Trouble::Lacks(_) => RelayCounter::ChangesLacks,
            Trouble::OtherRun | Trouble::OtherHistory => RelayCounter::ChangesOtherHistory,
            Trouble::Failed => RelayCounter::ChangesFailed,
        }
    }
}

counters! {
    /// Counters of the server.
    pub enum FanoutCounter [] of struct FanoutCounters {
        gauge oldest as Oldest("Oldest stored ledger; 0: none", "sluice_ledger_oldest_sequence");
        gauge latest as Latest("Latest stored ledger; 0: none", "sluice_ledger_latest_sequence");
        gauge durable as Durable("Latest ledger that is durable on disk; 0: none", "sluice_ledger_durable_sequence");
        gauge subscribers as Subscribers("Subscribers", "sluice_ledger_subscribers");
        gauge live as Live("Subscribers that receive the live ledger", "sluice_ledger_live_subscribers");
        gauge connections as Connections("Open connections of all kinds", "sluice_ledger_connections");
        gauge median_lag as MedianLag("Ledgers that the median subscriber is behind, measured at the end of each ledger", "sluice_ledger_subscriber_median_lag_ledgers");
        gauge p99_lag as P99Lag("Ledgers that 99 of 100 subscribers are behind at most", "sluice_ledger_subscriber_p99_lag_ledgers");
        gauge slowest_lag as SlowestLag("Ledgers that the slowest subscriber is behind", "sluice_ledger_subscriber_slowest_lag_ledgers");
        gauge memory_bytes as MemoryBytes("Memory of complete ledgers that are not written to disk yet", "sluice_ledger_unwritten_bytes");
        gauge sending_bytes as SendingBytes("Bytes on their way to subscribers", "sluice_ledger_sending_bytes");
        gauge slowest as Slowest("Speed of the slowest live subscriber; 0: not known", "sluice_ledger_slowest_bytes_per_second");
        counter ledgers as Ledgers("Ledgers published", "sluice_ledger_published_ledgers");
        counter chunks as Chunks("Chunks published", "sluice_ledger_published_chunks");
        counter raw_bytes as RawBytes("Bytes of these chunks before compression", "sluice_ledger_published_raw_bytes");
        counter packed_bytes as PackedBytes("Bytes of these chunks as they are sent", "sluice_ledger_published_packed_bytes");
        counter sent_bytes as SentBytes("Bytes sent to clients", "sluice_ledger_sent_bytes");
        counter sends as Sends("Send operations", "sluice_ledger_sends");
        counter partial_sends as PartialSends("Send operations that sent only a part", "sluice_ledger_partial_sends");
        counter live_abandons as LiveAbandons("Live ledgers that a subscriber was too slow for; it gets them again from the stored ledgers", "sluice_ledger_live_abandons");
        counter raw_fallbacks as RawFallbacks("Chunks sent uncompressed because encoding was too slow", "sluice_ledger_raw_fallbacks");
        counter restarts as Restarts("Times that an unfinished ledger started again", "sluice_ledger_restarts");
        counter resets as Resets("Times that retention was reset", "sluice_ledger_resets");
        counter unwritten_dropped as UnwrittenDropped("Ledgers deleted by the retention limit before they were written to disk", "sluice_ledger_dropped_unwritten_ledgers");
        counter write_timeouts as WriteTimeouts("Connections closed because the client read nothing for too long", "sluice_ledger_write_timeouts");
        counter request_timeouts as RequestTimeouts("Connections closed because no complete request came in time", "sluice_ledger_request_timeouts");
        counter accepted as Accepted("Connections accepted", "sluice_ledger_accepted_connections");
        counter accepts_failed as AcceptsFailed("Accepts that the kernel refused", "sluice_ledger_failed_accepts");
        counter refused_connections as RefusedConnections("Connections refused", "sluice_ledger_refused_connections" reason "connections");
        counter refused_address_connections as RefusedAddressConnections("Connections refused", "sluice_ledger_refused_connections" reason "address_connections");
        counter refused_subscribers as RefusedSubscribers("Connections refused", "sluice_ledger_refused_connections" reason "subscribers");
        counter refused_early as RefusedEarly("Connections refused", "sluice_ledger_refused_connections" reason "upstream_unknown");
        counter refused_address as RefusedAddress("Connections refused", "sluice_ledger_refused_connections" reason "address_subscribers");
        counter refused_token as RefusedToken("Connections refused", "sluice_ledger_refused_connections" reason "token");
        counter refused_request as RefusedRequest("Connections refused", "sluice_ledger_refused_connections" reason "request");
        counter refused_tls as RefusedTls("Connections refused", "sluice_ledger_refused_connections" reason "tls");
        counter replay_reads as ReplayReads("Reads of stored ledgers", "sluice_ledger_replay_reads");
        counter replay_bytes as ReplayBytes("Bytes read for replays", "sluice_ledger_replay_bytes");
        counter damaged_reads as DamagedReads("Reads of stored ledgers that failed or returned wrong data, and were repeated", "sluice_ledger_damaged_reads");
        counter lost_ledgers as LostLedgers("Stored ledgers that could not be read, and are no longer served", "sluice_ledger_lost_ledgers");
        counter written as Written("Ledgers written to disk", "sluice_ledger_written_ledgers");
        counter written_bytes as WrittenBytes("Bytes written to disk", "sluice_ledger_written_bytes");
        counter passed_over as PassedOver("Ledgers not written because the retention limit had deleted them", "sluice_ledger_passed_over_ledgers");
        counter no_space as NoSpace("Failed disk operations", "sluice_ledger_failed_writes" reason "no_space");
        counter disk_failed as DiskFailed("Failed disk operations", "sluice_ledger_failed_writes" reason "io");
        counter deleted_segments as DeletedSegments("Segments deleted", "sluice_ledger_deleted_segments");
    }
}

/// The stored history, as metrics and health show it.
pub(super) trait HistoryView: Send + Sync {
    /// The first and the last ledger of each gap.
    fn gaps(&self) -> Vec<(u32, u32)>;
    /// The files that are not served, each with the reason.
    fn unserved(&self) -> Vec<(String, String)>;
    /// How often a gap began or grew since the start.
    fn new_gaps(&self) -> u64;
    /// The close time of the latest real ledger, in seconds since the Unix epoch.
    fn close_time(&self) -> Option<u64>;
    /// The finding and the repair, if an upstream has proved the last ledger wrong.
    fn wrong_ledger(&self) -> Option<String>;
}

/// The JSON-RPC server, for the metrics and for the stop.
pub(super) trait RpcView: Send + Sync {
    fn samples(&self, out: &mut Vec<sluice_runtime::metrics::table::Sample>);
    fn status(&self) -> serde_json::Value;
    /// Accepts no more clients, and ends each page after its current ledger.
    fn stop(&self);
    /// Whether no answer is being sent, and no request is expected.
    fn is_idle(&self) -> bool;
    /// The answers that are being sent, or wait for their turn.
    fn answers(&self) -> usize;
}

/// How the server's work ended.
pub type Ending = Result<(), String>;

/// The writing end of a fan-out's counters, address, result and run.
pub struct FanoutMetricsWriter {
    pub(super) counters: CounterWriter<FanoutCounter>,
    pub(super) address: Arc<OnceLock<SocketAddr>>,
    pub(super) end: Arc<OnceLock<Ending>>,
    pub(super) run: Arc<Mutex<String>>,
    pub(super) history: Arc<OnceLock<Box<dyn HistoryView>>>,
    pub(super) slow: SlowClientsView,
    pub(super) arrivals: Arc<Arrivals>,
}

/// The reading end of a fan-out's counters.
pub struct FanoutView {
    /// Its core.
    pub core: String,
    /// The kind of source.
    pub source: String,
    /// The address it listens on, with the port that the system chose for port 0.
    pub address: Arc<OnceLock<SocketAddr>>,
    /// The result after the source has ended and all clients are disconnected; `Err` if the source failed.
    pub end: Arc<OnceLock<Ending>>,
    run: Arc<Mutex<String>>,
    pub(super) counters: CounterReader<FanoutCounter>,
    pub(super) history: Arc<OnceLock<Box<dyn HistoryView>>>,
    pub(super) slow: SlowClientsView,
    pub(super) arrivals: Arc<Arrivals>,
    /// The process is not ready while the latest ledger closed longer ago, ns; 0: no limit.
    pub(super) ready_age_ns: i64,
    /// The addresses of a relay's upstreams, without secrets.
    pub(super) upstreams: Vec<String>,
    /// The server has no source.
    pub(super) only_stored: bool,
    /// Where the ledgers are stored.
    pub(super) data_dir: Option<std::path::PathBuf>,
    /// The source is a node.
    pub(super) node: Option<NodeHealth>,
    /// The certificate and the tokens in use.
    pub(super) access: sluice_runtime::access::Access,
    /// It runs as long as this view exists.
    pub(super) rpc: Option<Arc<dyn RpcView>>,
}

/// Both ends of a fan-out's counters.
pub fn fanout_metrics(core: String, source: String) -> (FanoutMetricsWriter, FanoutView) {
    let (writer, reader) = counters();
    let (address, end, run) = (Arc::default(), Arc::default(), Arc::<Mutex<String>>::default());
    let history = Arc::<OnceLock<Box<dyn HistoryView>>>::default();
    let slow = SlowClientsView::default();
    let arrivals = Arc::<Arrivals>::default();
    let writer = FanoutMetricsWriter {
        arrivals: arrivals.clone(),
        slow: slow.clone(),
        history: history.clone(),
        counters: writer,
        address: Arc::clone(&address),
        end: Arc::clone(&end),
        run: run.clone(),
    };
    (
        writer,
        FanoutView {
            core,
            source,
            address,
            end,
            run,
            counters: reader,
            history,
            slow,
            arrivals,
            ready_age_ns: 0,
            upstreams: Vec::new(),
            only_stored: false,
            data_dir: None,
            node: None,
            access: Default::default(),
            rpc: None,
        },
    )
}

impl FanoutView {
    /// Another reader of its counters.
    pub fn counters(&self) -> CounterReader<FanoutCounter> {
        self.counters.clone()
    }

    /// One counter.
    pub fn get(&self, counter: FanoutCounter) -> u64 {
        self.counters.get(counter)
    }

    /// The run as it is announced.
    pub fn run(&self) -> String {
        self.run.lock().map(|run| run.clone()).unwrap_or_default()
    }
}
