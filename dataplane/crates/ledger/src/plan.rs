//! Makes the ledger job's workers from the configuration: the source or the relay, its encoders, the server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::wire::ledger::SEQUENCE_MAX;
use sluice_base::wire::url_list;
use sluice_runtime::config::{Compress, Config, LedgerServe, LedgerSource, LedgerSpin, LedgerSync, Listen};
use sluice_runtime::metrics::counter::counters;
use sluice_runtime::runtime::link::{Doorbell, LinkReceiver, LinkSender, link};
use sluice_runtime::runtime::worker::Worker;

use super::archive::format::Bounds;
use super::archive::writer::{SyncPolicy, WriterSettings};
use super::archive::{Archive, ArchiveSettings, ArchiveStart, Numbering, Opened, Purpose, Reader};
use super::client::assemble::Limits;
use super::client::socket::tls::ClientTls;
use super::client::token as bearer;
use super::client::upstreams;
use super::counters::{FanoutCounter, FanoutView, fanout_metrics};
use super::encode::chunker::{ChunkLayout, ChunkSizes};
use super::encode::encode_worker::{EncodeParts, EncodeWorker};
use super::encode::item::SourceEvent;
use super::encode::load::{LedgerOpenFlag, SubscriberLoad};
use super::encode::message::Encoded;
use super::encode::policy::Policy;
use super::metrics::LedgerStatus;
use super::node::output::NodeOutput;
use super::node::{LastStored, NodeHealth};
use super::pool::Pool;
use super::ranges::Ranges;
use super::reload::Reload;
use super::server::fanout_worker::{
    ConnectionSettings, FanoutParts, FanoutSettings, FanoutWorker, SubscriberLimits, TokenCheck,
};
use super::server::subscriber::TimeLimits;
use super::source::captive::{self, CaptiveSettings};
use super::source::common_disk::CommonDisk;
use super::source::file::{self, FileSettings};
use super::source::generator::PayloadKind;
use super::source::pipe::{self, PipeSettings};
use super::source::relay_worker::{FillParts, RelayParts, RelayWorker};
use super::source::source_worker::{
    EncoderEnd, Gated, Restarter, SourceParts, SourceWorker, Supervisor, encoder_queue, order_items,
};
use super::source::start_when_ready::StartWhenReady;
use super::source::synthetic::{self as generator, SyntheticSettings};
use super::source::{Source, absent, network_of};

/// Bytes of chunk buffers that a server reuses: enough for several large ledgers, while some wait for the disk.
pub const POOL_BYTES: usize = 256 << 20;
/// Bytes of them that exist before the first ledger: enough for one of 14.5 MiB, raw and compressed.
pub const POOL_READY_BYTES: usize = 32 << 20;
/// Time limit for a connection to an upstream server: a client's default.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between an error of the disk and the next try.
const RETRY_NS: i64 = 200_000_000;

/// A source is silent after this time at the earliest.
const SILENT_NS_MIN: i64 = 60_000_000_000;

/// Time to stop in addition to `drain`: 5 s for a source's process, the rest to write the last ledgers.
pub const STOP_EXTRA: Duration = Duration::from_secs(10);

/// The ledger job before its start.
pub struct LedgerPlan {
    /// (core name, worker) in polling order: a core reads bytes and sends them in the same loop iteration.
    pub workers: Vec<(String, Box<dyn Worker>)>,
    /// For the control server.
    pub status: Arc<LedgerStatus>,
    /// Read again on SIGHUP.
    pub reload: Reload,
}

struct ServerLinks {
    order: LinkSender<SourceEvent>,
    order_end: LinkReceiver<SourceEvent>,
    packed: Vec<LinkSender<Encoded>>,
    packed_ends: Vec<LinkReceiver<Encoded>>,
}

/// Opens the archive and makes the workers of `[ledger.serve]`; `None` without that section. The source begins with its worker.
///
/// # Errors
/// One line for the user.
pub fn plan(config: &Config, doorbells: &BTreeMap<String, Arc<Doorbell>>) -> Result<Option<LedgerPlan>, String> {
    let Some(serve) = &config.ledger.serve else { return Ok(None) };
    serve_plan(config, serve, doorbells).map(Some).map_err(|what| format!("ledger.serve: {what}"))
}

/// After this time without a new ledger the source is silent. This is the time of twelve ledgers at one every 5 s, or of ten at a slower
/// configured rate.
fn silent_ns(serve: &LedgerServe) -> i64 {
    let cadence = match serve.source {
        LedgerSource::Synthetic => serve.synthetic_interval.nanos(),
        LedgerSource::File => serve.cadence.nanos(),
        _ => 0,
    };
    SILENT_NS_MIN.max(cadence.saturating_mul(10))
}

fn serve_plan(
    config: &Config,
    serve: &LedgerServe,
    doorbells: &BTreeMap<String, Arc<Doorbell>>,
) -> Result<LedgerPlan, String> {
    let configured_start = serve.start_ledger;
    let only_stored = config.serves_only_stored_ledgers();
    let serve = &if only_stored { absent::settings(serve) } else { continuing(&with_own_numbers(serve)) };
    let mut reload =
        Reload::load(serve).map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))?;
    let bell = |core: &str| doorbells.get(core).cloned().ok_or_else(|| format!("there is no core \"{core}\""));
    let cut =
        ChunkSizes::new(serve.chunk_size.0 as usize, Some(serve.tail_size().0 as usize)).map_err(|e| e.to_string())?;
    let pool = Pool::new(cut.buffer_bytes(), (POOL_BYTES / cut.buffer_bytes()).max(1));
    let ways = ways(serve, &bell(&serve.core)?, order_capacity(serve));
    let layout = ChunkLayout { cut, pool: pool.clone() };
    let has_node = !only_stored && matches!(serve.source, LedgerSource::Captive | LedgerSource::Pipe);
    let node = has_node.then(|| NodeHealth::load(&serve.segments_dir(), config.restarts_node(), || last_stored(serve)));
    let source = match serve.source {
        _ if only_stored => Some(absent::source(serve)),
        LedgerSource::Follow => None,
        _ => Some(source(serve, configured_start, layout.clone(), node.as_ref())?),
    };
    let description = source.as_ref().map_or_else(|| followed(serve), |source| source.description());
    let network = source.as_ref().map_or_else(|| network_of(None), |s| s.network());
    let purpose = if only_stored { Purpose::OnlyRead } else { Purpose::Serve(numbering(serve)) };
    let mut archive = archive(serve, purpose, description.clone(), network)?;
    if let Some(node) = &node {
        archive.follow_node();
        let history = archive.history().clone();
        node.watch_ledgers(move || history.latest());
    }
    reload.bounds = (!only_stored).then(|| archive.bounds());
    let run = archive.run().to_string();
    let latest = archive.history().ranges().bounds().map(|(_, latest)| latest);
    let (books, mut view) = fanout_metrics(serve.core.clone(), description);
    view.ready_age_ns = config.ready.ledger_age_max.nanos();
    view.only_stored = only_stored;
    view.node.clone_from(&node);
    view.access = reload.access();
    view.data_dir = Some(serve.data_dir.clone());
    #[cfg(feature = "appliance")]
    if let Some(server) = super::json_rpc::RpcServer::start(config, &archive, passphrase(serve), &reload)? {
        view.rpc = Some(Arc::new(server));
    }
    let fanout_bell = bell(&serve.core)?;
    archive.history().wake_with(move || fanout_bell.event.signal());
    if let Some(gap) = archive.history().latest().and_then(|latest| gap_before_start(serve, latest.sequence)) {
        sluice_base::log::warn!("start_ledger {gap}");
    }
    let load = Arc::new(SubscriberLoad::default());
    let bounds = reload.bounds.clone();
    let mut status = LedgerStatus {
        fanout: view,
        source: None,
        relay: None,
        encoders: Vec::new(),
        bounds,
        silent_ns: silent_ns(serve),
    };
    let mut workers: Vec<(String, Box<dyn Worker>)> = Vec::new();
    let core = serve.source_core().to_string();
    match source {
        Some(source) => {
            let emitting = LedgerOpenFlag::default();
            let (ends, encoders) = encoders(serve, &bell, &pool, ways.packed, &emitting, &mut status)?;
            let source = held(source, serve, &status.fanout);
            let worker =
                source_worker(serve, source, cut, &pool, ways.order, ends, load.clone(), emitting, &mut status);
            let supervisor = node.map(|node| supervisor(serve, configured_start, layout, node, &archive));
            let worker = worker.supervised(supervisor.transpose()?);
            let archives =
                (serve.source == LedgerSource::Captive).then(|| captive::archives(&CaptiveSettings::of(serve)));
            let gated = (numbering(serve) == Numbering::Own)
                .then(|| Gated::new(archive.history(), passphrase(serve), archives.flatten(), serve.reset));
            let gated = gated.transpose().map_err(|error| format!("no thread for the source: {error}"))?;
            workers.push((core, Box::new(worker.gated(gated))));
            workers.extend(encoders);
        }
        None => {
            let worker = relay(serve, &archive, latest, pool, ways.order, &mut status)?;
            workers.push((core, Box::new(worker)));
        }
    }
    let fanout = FanoutWorker::new(FanoutParts {
        name: "ledger.serve".into(),
        listen: listen(serve.listen),
        order: ways.order_end,
        encoders: ways.packed_ends,
        settings: fanout_settings(serve),
        run,
        awaits_run: serve.source == LedgerSource::Follow && latest.is_none(),
        archive: Some(archive),
        tokens: tokens(&reload),
        #[cfg(feature = "ledger-tls")]
        tls: reload.tls.clone(),
        load,
        books,
    });
    let fanout = fanout.with_rpc(status.fanout.rpc.clone());
    let fanout = if serve.trial.stamp_drained { fanout.stamping_drained() } else { fanout };
    workers.push((serve.core.clone(), Box::new(fanout)));
    Ok(LedgerPlan { workers, status: Arc::new(status), reload })
}

fn last_stored(serve: &LedgerServe) -> Option<LastStored> {
    let reader = Reader::on_demand(&serve.segments_dir()).ok()?;
    let last = reader.latest()?;
    Some(LastStored { hash: last.hash, stored_ns: reader.find(last.sequence)?.completed_ns })
}

/// After a restart a captive core continues after the stored ledgers. Its first ledger shows whether they are of its history.
fn continuing(serve: &LedgerServe) -> LedgerServe {
    let mut serve = serve.clone();
    if serve.source != LedgerSource::Captive || serve.reset {
        return serve;
    }
    let latest =
        Reader::on_demand(&serve.segments_dir()).map_or(0, |reader| reader.ranges().minus(reader.damaged()).newest().1);
    if latest >= serve.start_ledger.max(1) && latest < SEQUENCE_MAX {
        sluice_base::log::info!(
            start_ledger = serve.start_ledger,
            latest,
            "the node continues after the stored ledgers"
        );
        serve.start_ledger = latest + 1;
    }
    serve
}

/// The gap that the source's first ledger will leave after the `latest` real ledger, as a text about `start_ledger`.
pub(super) fn gap_before_start(serve: &LedgerServe, latest: u32) -> Option<String> {
    let start = first_ledger(serve);
    (start.saturating_sub(1) > latest).then(|| {
        let missing = Ranges::from_iter([(latest + 1, start - 1)]).to_string();
        let next = latest + 1;
        format!(
            "is {start}, but the latest stored ledger is {latest}: ledgers {missing} will be missing, as a gap; set it to {next} to continue without one"
        )
    })
}

/// A file that is renumbered to its own numbers gives real ledgers. It continues stored real ones, and is then played only once.
pub(super) fn with_own_numbers(serve: &LedgerServe) -> LedgerServe {
    let keeps_numbers = serve.source == LedgerSource::File
        && serve.renumber()
        && !serve.reset
        && serve.file_dir.as_deref().is_some_and(|path| file::begins_with(path, first_ledger(serve)))
        && Reader::open(&serve.segments_dir()).is_ok_and(|reader| reader.latest().is_some());
    LedgerServe { renumber: if keeps_numbers { Some(false) } else { serve.renumber }, ..serve.clone() }
}

/// Who numbers the source's ledgers.
pub(super) fn numbering(serve: &LedgerServe) -> Numbering {
    if serve.generates() { Numbering::Generated } else { Numbering::Own }
}

/// The passphrase that the source's ledgers must prove.
fn passphrase(serve: &LedgerServe) -> Option<String> {
    match serve.source {
        LedgerSource::Captive => Some(captive::description(&CaptiveSettings::of(serve))?.1),
        _ => serve.network_passphrase.clone(),
    }
}

/// Capacity of the link that brings a ledger's chunks to the server.
pub fn order_capacity(serve: &LedgerServe) -> usize {
    order_items(serve.chunk_size.0.max(1) as usize, serve.tail_size().0.max(1) as usize)
}

fn ways(serve: &LedgerServe, fanout: &Arc<Doorbell>, items: usize) -> ServerLinks {
    let (order, order_end) = link(items, fanout);
    let (packed, packed_ends) = serve.encoder_cores().iter().map(|_| link(items, fanout)).unzip();
    ServerLinks { order, order_end, packed, packed_ends }
}

/// With `node_restart`, it opens the source again after each end. A captive node continues after its last ledger.
fn supervisor(
    serve: &LedgerServe,
    configured_start: u32,
    layout: ChunkLayout,
    health: NodeHealth,
    archive: &Archive,
) -> Result<Supervisor, String> {
    let silent_ns = silent_ns(serve);
    if !health.restarts() {
        return Supervisor::new(None, health, silent_ns);
    }
    let is_captive = serve.source == LedgerSource::Captive;
    let paths = if is_captive { captive::state_paths(&CaptiveSettings::of(serve)) } else { Vec::new() };
    let disk = CommonDisk::new(archive.history().clone(), health.clone(), paths);
    let disk = disk.map_err(|error| format!("data_dir: {error}"))?;
    let serve = serve.clone();
    let node = health.clone();
    let open = Box::new(move |latest: Option<u32>| {
        let start_ledger = latest.map_or(serve.start_ledger, |latest| latest + 1);
        source(&LedgerServe { start_ledger, ..serve.clone() }, configured_start, layout.clone(), Some(&node))
    });
    Supervisor::new(Some(Restarter { open, disk }), health, silent_ns)
}

/// The configured source. A relay has none.
fn source(
    serve: &LedgerServe,
    configured_start: u32,
    layout: ChunkLayout,
    node: Option<&NodeHealth>,
) -> Result<Box<dyn Source>, String> {
    let start = serve.start_ledger.max(1);
    let passphrase = serve.network_passphrase.clone();
    let (pipe_bytes, cpus) = (serve.pipe_size.0 as usize, Vec::new());
    let source = match serve.source {
        LedgerSource::Synthetic => {
            let settings = SyntheticSettings {
                start,
                count: serve.synthetic_count,
                bytes: serve.synthetic_size.0,
                shape: shape(serve),
                window_ns: serve.emit_window.nanos(),
                interval_ns: serve.synthetic_interval.nanos(),
            };
            generator::open(&settings, layout)
        }
        LedgerSource::File => {
            let settings = FileSettings {
                path: serve.file_dir.clone().unwrap_or_default(),
                kept: Some(serve.segments_dir()),
                first: (!serve.renumber() && serve.start_ledger > 0).then_some(serve.start_ledger),
                count: serve.file_count,
                cycle: serve.renumber(),
                window_ns: serve.emit_window.nanos(),
                interval_ns: serve.cadence.nanos(),
                passphrase,
            };
            file::open(&settings, layout)
        }
        LedgerSource::Pipe => {
            let command = serve.pipe_cmd.clone().unwrap_or_default();
            let output = node.map(|node| NodeOutput::start(node, None)).transpose();
            let output = output.map_err(|error| format!("no thread for the node: {error}"))?;
            Ok(pipe::open_node(&PipeSettings { command, pipe_bytes, passphrase, cpus }, output))
        }
        LedgerSource::Captive => captive::open_node(&CaptiveSettings::of(serve), configured_start, node),
        LedgerSource::Follow => unreachable!("a relay has no source of its own"),
    };
    source.map_err(|error| error.to_string())
}

/// For measurements: the source waits for subscribers, or does not report its end.
fn held(source: Box<dyn Source>, serve: &LedgerServe, view: &FanoutView) -> Box<dyn Source> {
    let trial = serve.trial;
    if trial.hold_for == 0 && !trial.stay {
        return source;
    }
    let (subscribers, wanted) = (view.counters(), u64::from(trial.hold_for));
    let ready = move || subscribers.get(FanoutCounter::Subscribers) >= wanted;
    Box::new(StartWhenReady::new(source, ready, trial.stay))
}

#[allow(clippy::too_many_arguments)] // The parts of one worker, each made elsewhere.
fn source_worker(
    serve: &LedgerServe,
    source: Box<dyn Source>,
    cut: ChunkSizes,
    pool: &Pool,
    order: LinkSender<SourceEvent>,
    encoders: Vec<EncoderEnd>,
    load: Arc<SubscriberLoad>,
    emitting: LedgerOpenFlag,
    status: &mut LedgerStatus,
) -> SourceWorker {
    let (writer, reader) = counters();
    status.source = Some(reader);
    let worker = SourceWorker::new(SourceParts {
        name: "ledger.serve source".into(),
        source,
        cut,
        pool: pool.clone(),
        buffers_ready: (POOL_READY_BYTES / cut.buffer_bytes()).max(2),
        order,
        encoders,
        policy: match serve.compress {
            Compress::Auto => Policy::Auto,
            Compress::Always => Policy::Always,
            Compress::Never => Policy::Never,
        },
        level: serve.compress_level,
        load,
        renumber: serve.renumber().then_some(serve.start_ledger.max(1)),
        spin_while_open: serve.spin == LedgerSpin::Open,
        drain_ns: serve.drain.nanos(),
        emitting,
        counters: writer,
    });
    let worker = worker.paced(serve.source == LedgerSource::File && serve.cadence.nanos() > 0);
    if serve.trial.whole { worker.giving_whole() } else { worker }
}

type Encoders = (Vec<EncoderEnd>, Vec<(String, Box<dyn Worker>)>);

fn encoders(
    serve: &LedgerServe,
    bell: &impl Fn(&str) -> Result<Arc<Doorbell>, String>,
    pool: &Pool,
    packed: Vec<LinkSender<Encoded>>,
    emitting: &LedgerOpenFlag,
    status: &mut LedgerStatus,
) -> Result<Encoders, String> {
    let (mut ends, mut workers): Encoders = (Vec::new(), Vec::new());
    for ((index, core), out) in serve.encoder_cores().into_iter().enumerate().zip(packed) {
        let (jobs, jobs_end) = link(encoder_queue(serve.chunk_size.0 as usize), &bell(core)?);
        let (writer, reader) = counters();
        status.encoders.push(reader.clone());
        ends.push(EncoderEnd { jobs, done: reader });
        let worker = EncodeWorker::new(EncodeParts {
            name: format!("ledger.serve encoder {index}"),
            jobs: jobs_end,
            out,
            pool: pool.clone(),
            level: serve.compress_level,
            spin_while_open: serve.spin == LedgerSpin::Open,
            emitting: emitting.clone(),
            counters: writer,
        });
        workers.push((core.to_string(), Box::new(worker)));
    }
    Ok((ends, workers))
}

/// The upstream without its query, which may have a token: logs and files show this text.
fn followed(serve: &LedgerServe) -> String {
    format!("follow {}", upstream_shown(serve))
}

/// The source's description and its network, without opening it; `None` if it cannot be opened.
pub fn source_of(serve: &LedgerServe) -> Option<(String, [u8; 8])> {
    let network = network_of(serve.network_passphrase.as_deref());
    Some(match serve.source {
        LedgerSource::Synthetic => (generator::description(shape(serve), serve.synthetic_size.0), network_of(None)),
        LedgerSource::File => (file::description(serve.file_dir.as_deref()?), network),
        LedgerSource::Pipe => (pipe::description(serve.pipe_cmd.as_deref()?), network),
        LedgerSource::Captive => {
            let (name, passphrase) = captive::description(&CaptiveSettings::of(serve))?;
            (name, network_of(Some(&passphrase)))
        }
        LedgerSource::Follow => (followed(serve), network_of(None)),
    })
}

fn shape(serve: &LedgerServe) -> PayloadKind {
    if serve.synthetic_compressible { PayloadKind::Compressible } else { PayloadKind::Noise }
}

fn upstream_shown(serve: &LedgerServe) -> String {
    upstreams::parse(&serve.upstream_list()).map_or_else(|_| "an upstream".into(), |urls| urls[0].to_string())
}

fn relay(
    serve: &LedgerServe,
    archive: &Archive,
    latest: Option<u32>,
    pool: Pool,
    order: LinkSender<SourceEvent>,
    status: &mut LedgerStatus,
) -> Result<RelayWorker, String> {
    let urls = upstreams::parse(&serve.upstream_list()).map_err(|error| format!("upstream: {error}"))?;
    let tls = urls.iter().any(|url| url.tls).then(|| ClientTls::new(serve.upstream_ca.as_deref())).transpose();
    status.fanout.upstreams = urls.iter().map(ToString::to_string).collect();
    let token = serve.upstream_token_file.as_deref().map(bearer::read).transpose();
    let (writer, reader) = counters();
    status.relay = Some(reader);
    let authorization = token.map_err(|error| format!("upstream_token_file: {error}"))?;
    let fill = FillParts {
        history: archive.history().clone(),
        upstreams: url_list::split(&serve.upstream_list()).into_iter().map(String::from).collect(),
        authorization: authorization.clone(),
        token_file: serve.upstream_token_file.clone(),
        authorities: serve.upstream_ca.clone(),
        start: serve.start_ledger,
        bounds: archive.bounds(),
    };
    let parts = RelayParts {
        name: "ledger.serve relay".into(),
        tls: tls.map_err(|error| format!("upstream: {error}"))?,
        authorization,
        limits: Limits::default(),
        flows: serve.upstream_flows.max(1) as usize,
        start: serve.start_ledger,
        latest,
        run: archive.run().to_string(),
        dial_timeout: DIAL_TIMEOUT,
        dead_after: serve.dead_after.0,
        spin: serve.spin == LedgerSpin::Open,
        urls,
        fill: Some(fill),
        reset: serve.reset,
        order,
        pool,
        counters: writer,
    };
    RelayWorker::new(parts)
}

/// Opens the archive, and logs what is stored.
fn archive(serve: &LedgerServe, purpose: Purpose, source: String, network: [u8; 8]) -> Result<Archive, String> {
    let settings = ArchiveSettings {
        directory: serve.segments_dir(),
        keeper: WriterSettings {
            bounds: bounds(serve),
            segment_bytes: serve.segment_bytes.0,
            sync: match serve.sync {
                LedgerSync::Seal => SyncPolicy::Seal,
                LedgerSync::EveryLedger => SyncPolicy::EveryLedger,
                LedgerSync::Interval(interval) => SyncPolicy::Interval(interval.nanos()),
            },
            retry_ns: RETRY_NS,
        },
        source,
        network,
        start: first_ledger(serve),
        reset: serve.reset,
    };
    let (archive, opened) =
        Archive::open(&settings, purpose, clock::utc_ns()).map_err(|error| format!("data_dir: {error}"))?;
    log_opened(&settings.directory, purpose, &opened, &archive);
    Ok(archive)
}

/// The configured limits of the archive.
pub fn bounds(serve: &LedgerServe) -> Bounds {
    let age_ns = serve.retention_age.nanos();
    Bounds {
        ledgers_max: serve.retention,
        bytes_max: Some(serve.retention_bytes.0).filter(|&bytes| bytes > 0),
        age_ns_max: (age_ns > 0).then_some(age_ns),
    }
}

/// The first ledger of the source; 0 if it is not known yet.
fn first_ledger(serve: &LedgerServe) -> u32 {
    match serve.source {
        LedgerSource::Synthetic => serve.start_ledger.max(1),
        LedgerSource::Captive => serve.start_ledger,
        LedgerSource::File | LedgerSource::Pipe if serve.renumber() => serve.start_ledger.max(1),
        LedgerSource::File => serve.start_ledger,
        LedgerSource::Pipe | LedgerSource::Follow => 0,
    }
}

fn log_opened(directory: &Path, purpose: Purpose, opened: &Opened, archive: &Archive) {
    let run = archive.run();
    let directory = directory.display();
    let done = if purpose == Purpose::OnlyRead { "skipped" } else { "cut" };
    for torn in &opened.torn {
        let file = torn.path.display();
        sluice_base::log::warn!(%directory, %file, bytes = torn.bytes, at = torn.at, why = %torn.what, "{done} an incomplete last record of a segment");
    }
    for unreadable in &opened.unreadable {
        let file = unreadable.path.display();
        sluice_base::log::warn!(%directory, %file, why = %unreadable.what, "a segment is not served; its file stays");
    }
    match &opened.began {
        ArchiveStart::New => sluice_base::log::info!(%directory, %run, "no stored ledgers yet"),
        ArchiveStart::GoesOn => {
            let (oldest, latest) = archive.history().ranges().bounds().unwrap_or_default();
            sluice_base::log::info!(%directory, %run, oldest, latest, "continuing after the stored ledgers");
        }
        ArchiveStart::Reset { found, latest } => {
            sluice_base::log::warn!(
                %directory, %run, before = %found, latest,
                "retention reset: the source does not continue after the stored ledgers; deleted them"
            );
        }
    }
    if opened.left_out > 0 {
        sluice_base::log::warn!(%directory, ledgers = opened.left_out, "some stored ledgers are not served: they are generated, and of another run or before a gap");
    }
}

fn fanout_settings(serve: &LedgerServe) -> FanoutSettings {
    FanoutSettings {
        audience: ConnectionSettings {
            gate: SubscriberLimits {
                subscribers_max: serve.subscribers_max as usize,
                per_address_max: serve.subscribers_per_address_max as usize,
                flows_max: serve.flows_max,
            },
            time: TimeLimits::default(),
            dead_after: serve.dead_after.0,
        },
        backlog_bytes: serve.backlog_bytes.0,
        drain_ns: serve.drain.nanos(),
        spin: serve.spin == LedgerSpin::Open,
    }
}

fn tokens(reload: &Reload) -> Option<TokenCheck> {
    let mut tokens = reload.tokens.clone()?;
    Some(Box::new(move |authorization, token| tokens.authorized(authorization, token)))
}

/// The address to bind. A port alone means every address of this host, IPv4 and IPv6.
fn listen(listen: Listen) -> SocketAddr {
    let candidates = listen.candidates();
    let ipv6 = Path::new("/proc/net/if_inet6").exists();
    let usable = candidates.iter().find(|address| address.is_ipv4() || ipv6);
    *usable.unwrap_or(&candidates[0])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::IMPORTED;
    use crate::transfer::recorder::Recorder;

    #[test]
    fn a_node_continues_after_the_stored_ledgers() {
        let folder = tempfile::tempdir().expect("a directory");
        let asked = |start_ledger, reset| LedgerServe {
            source: LedgerSource::Captive,
            start_ledger,
            reset,
            data_dir: folder.path().into(),
            ..LedgerServe::default()
        };
        let starts = |serve: LedgerServe| continuing(&serve).start_ledger;
        assert_eq!(starts(asked(5, false)), 5, "no stored ledgers");
        let settings = ArchiveSettings {
            directory: asked(5, false).segments_dir(),
            keeper: WriterSettings::default(),
            source: IMPORTED.into(),
            network: [7; 8],
            start: 5,
            reset: false,
        };
        let (mut recorder, _) = Recorder::open(&settings).expect("opens");
        (5..=9).for_each(|sequence| recorder.put(sequence, b"ledger").expect("put"));
        recorder.close().1.expect("finished");
        assert_eq!([starts(asked(5, false)), starts(asked(9, false))], [10, 10]);
        assert_eq!(starts(asked(5, true)), 5, "the stored ledgers are to be deleted");
        assert_eq!([starts(asked(10, false)), starts(asked(12, false))], [10, 12], "later than the stored ledgers");
        assert_eq!(starts(LedgerServe { source: LedgerSource::Synthetic, ..asked(5, false) }), 5, "no node");
    }
}
