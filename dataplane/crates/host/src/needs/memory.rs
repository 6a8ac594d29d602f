//! Memory by worker. Unknown sizes, such as that of a source's ring, count with their limit in the configuration.

use sluice_base::sys::xdp::frame::FrameToken;
use sluice_capture::file_worker::FileWorker;
use sluice_capture::received::RxItem;
use sluice_capture::recover_worker::RecoverWorker;
use sluice_feed::arbiter::output::StoreItem;
use sluice_ledger::archive::format::RECORD_HEADER_BYTES;
use sluice_ledger::archive::{INDEX_BYTES_PER_LEDGER, OUTSIDE_BYTES_MAX, sealed_ledgers};
use sluice_ledger::plan::{POOL_BYTES, POOL_READY_BYTES};
#[cfg(feature = "appliance")]
use sluice_ledger::rpc_connections_bytes;
use sluice_ring::feed::publish_worker::LinkSize;
use sluice_runtime::config::{self, Config, Feed, LedgerServe, LedgerSource, Through};
use sluice_store::Packer;

use super::{Links, arbiter, compressor};

/// A record of a published feed: its descriptor, its metadata, its sequence word (docs/formats/ring.md).
const PUBLISHED_RECORD_BYTES: u64 = 64;
/// Memory of a serve's connection that is behind: one frame.
const SERVE_CONNECTION_BYTES: u64 = 1 << 20;
/// The program, its stacks, answers of the control server, and free memory of the allocator. Measured: 60 to 100 MiB.
pub(super) const PROCESS_BYTES: u64 = 128 << 20;
/// Smaller sums are not in the list: counters, histograms, descriptor rings.
const SHOWN_BYTES_MIN: u64 = 1 << 20;

/// When memory is allocated, and its kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Before the first packet, and always locked.
    Locked,
    /// Before the first packet.
    Reserved,
    /// Before the first packet, as a file of shared memory.
    Shared,
    /// Only when it is needed. This is the limit.
    AtMost,
    /// When it is needed, as a file of shared memory. This is the limit.
    SharedAtMost,
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Kind::Locked => "pinned",
            Kind::Reserved => "reserved",
            Kind::Shared => "shared",
            Kind::AtMost => "at most",
            Kind::SharedAtMost => "shared, at most",
        }
    }

    /// Whether it is allocated before the first packet.
    pub fn is_at_start(self) -> bool {
        matches!(self, Kind::Locked | Kind::Reserved | Kind::Shared)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Memory {
    /// The worker, as in `run --explain`.
    pub worker: String,
    /// Its purpose.
    pub what: &'static str,
    pub bytes: u64,
    pub kind: Kind,
}

/// Memory by worker, in the order of the file. `links` has the known facts about its interfaces.
pub fn memory(config: &Config, links: &Links) -> Vec<Memory> {
    let mut rows = Vec::new();
    let mut row = |worker: String, what, bytes, kind| rows.push(Memory { worker, what, bytes, kind });
    row("process".into(), "program, stacks, allocator", PROCESS_BYTES, Kind::AtMost);
    for interface in &config.interfaces {
        let bytes = links.sum(config, interface, |queue| links.umem_bytes(queue));
        let (name, kind) = match interface.through {
            Through::AfXdp => ("UMEM", Kind::Locked),
            Through::Libpcap => ("frames", Kind::Reserved),
        };
        let each = if links.knows_queues(interface) { "" } else { " (each queue)" };
        row(format!("rx {}{each}", interface.name), name, bytes, kind);
    }
    for feed in &config.feeds {
        feed_memory(config, feed, links, &mut row);
    }
    for store in &config.stores {
        let blocks = u64::from(store.blocks_in_flight) * store.block.0 * config.writer_cores(store).len() as u64;
        row(format!("store {}", store.name), "blocks", blocks, Kind::Locked);
    }
    for store in compressor::stores(config) {
        let name = format!("store {}", store.name);
        row(name.clone(), "copies for the compressor", compressor::copies_bytes(config, store), Kind::Reserved);
        let context = compressor::context_bytes(store.zstd, store.block.0);
        row(name.clone(), "zstd context", context, Kind::AtMost);
        let buffers = Packer::BUFFERS * compressor::threads_max(config, store) as u64;
        row(name.clone(), "columns for the compressor", store.block.0.saturating_mul(buffers), Kind::AtMost);
        if let further @ 1.. = compressor::threads_max(config, store) as u64 - 1 {
            row(
                name,
                "further compressor threads",
                store.block.0.saturating_add(context).saturating_mul(further),
                Kind::AtMost,
            );
        }
    }
    for mirror in &config.ring.mirrors {
        let name = format!("mirror {}", mirror.name);
        row(name.clone(), "its copy of the ring", mirror.geometry_max.0, Kind::SharedAtMost);
        row(name, "datagrams behind a gap", mirror.hold_back.0, Kind::AtMost);
    }
    for serve in &config.ring.serves {
        let behind = u64::from(serve.connections_max) * SERVE_CONNECTION_BYTES;
        row(format!("serve {}", serve.name), "connections that are behind", behind, Kind::AtMost);
    }
    if let Some(serve) = &config.ledger.serve {
        ledger_memory(serve, &mut row);
        let index_bytes = indexed_ledgers(config, serve) * INDEX_BYTES_PER_LEDGER;
        row("ledger fan-out".into(), "index of stored ledgers", index_bytes, Kind::AtMost);
    }
    #[cfg(feature = "appliance")]
    if config.rpc.listen.is_some() {
        row("JSON-RPC".into(), "ledgers of running answers", config.rpc.memory_max.0, Kind::AtMost);
        row("JSON-RPC".into(), "stacks and requests", rpc_connections_bytes(config.rpc.clients_max), Kind::AtMost);
    }
    // The limit for locked memory can be far below 1 MiB.
    rows.retain(|row| row.bytes >= SHOWN_BYTES_MIN || row.kind == Kind::Locked);
    rows
}

fn feed_memory(config: &Config, feed: &Feed, links: &Links, row: &mut impl FnMut(String, &'static str, u64, Kind)) {
    let name = format!("arbiter {}", feed.name);
    let (arbiter, parts) = (arbiter::memory(feed), feed.arbiter_cores().len() as u64);
    row(name.clone(), "reorder window", parts * arbiter.window_bytes, Kind::Reserved);
    row(name.clone(), "fingerprints", parts * arbiter.fingerprints_bytes, Kind::Reserved);
    row(name.clone(), "streams", parts * arbiter.streams_bytes_max, Kind::AtMost);
    let copies = u64::from(feed.copy_frames) * u64::from(config::COPY_FRAME_BYTES);
    row(name.clone(), "copy pool", parts * copies, Kind::Reserved);
    row(name.clone(), "links", parts * links_bytes(config, feed, links), Kind::Reserved);
    if feed.recover.is_some() {
        row(format!("recover {}", feed.name), "frames", RecoverWorker::MEMORY_BYTES, Kind::Reserved);
    }
    if feed.publish_core.is_some() {
        row(name.clone(), "links to publish_core", parts * LinkSize::of(feed).bytes(), Kind::Reserved);
    }
    if feed.publish.is_some() {
        row(name, "published ring", published_bytes(feed), Kind::Shared);
    }
    if feed.is_files() {
        let frames = FileWorker::FRAMES as u64 * u64::from(config::COPY_FRAME_BYTES);
        row(format!("files {}", feed.name), "frames", frames, Kind::Reserved);
    }
}

/// Bytes of the rings that a feed publishes in: records and bodies.
pub fn published_bytes(feed: &Feed) -> u64 {
    let each = feed.publish_capacity.saturating_mul(PUBLISHED_RECORD_BYTES).saturating_add(feed.publish_arena.0);
    each.saturating_mul(feed.ring_files().len().max(1) as u64)
}

/// The links to and from a feed's arbiter, with those that return free frames.
fn links_bytes(config: &Config, feed: &Feed, links: &Links) -> u64 {
    let token = size_of::<FrameToken>() as u64;
    let (link, mut bytes) = (u64::from(feed.link), u64::from(feed.copy_frames) * token);
    let homes = 1 + u64::from(feed.store.is_some());
    let of_it = |name: &str| feed.sides.iter().any(|side| side.interface.as_deref() == Some(name));
    for interface in config.interfaces.iter().filter(|interface| of_it(&interface.name)) {
        let forward = u64::from(feed.queue_link()) * size_of::<RxItem>() as u64;
        bytes += links.sum(config, interface, |queue| forward + homes * u64::from(queue.frames) * token);
    }
    if feed.is_files() {
        bytes += link * size_of::<RxItem>() as u64 + homes * FileWorker::FRAMES as u64 * token;
    }
    if feed.store.is_some() {
        bytes += link * size_of::<StoreItem<FrameToken>>() as u64;
    }
    bytes
}

/// Most ledgers in a server's index. A start reads all stored ones, before retention deletes any.
/// Without a limit the index grows with the store, so only its beginning can be planned.
fn indexed_ledgers(config: &Config, serve: &LedgerServe) -> u64 {
    let count = u64::from(serve.retention.unwrap_or(LedgerServe::GENERATED_RETENTION));
    let retained = match serve.retention_bytes.0 {
        _ if config.serves_only_stored_ledgers() => 0,
        0 => count,
        bytes => count.min(bytes / RECORD_HEADER_BYTES as u64),
    };
    retained.max(sealed_ledgers(&serve.segments_dir()))
}

fn ledger_memory(serve: &LedgerServe, row: &mut impl FnMut(String, &'static str, u64, Kind)) {
    let name = || "ledger fan-out".to_string();
    row(name(), "chunk buffers", POOL_READY_BYTES as u64, Kind::Reserved);
    row(name(), "more chunk buffers", (POOL_BYTES - POOL_READY_BYTES) as u64, Kind::AtMost);
    row(name(), "ledgers that wait for the disk", serve.backlog_bytes.0, Kind::AtMost);
    row(name(), "stored ledgers for subscribers", OUTSIDE_BYTES_MAX, Kind::AtMost);
    if serve.source == LedgerSource::Synthetic {
        row("ledger source".into(), "ledgers generated in advance", 2 * serve.synthetic_size.0, Kind::Reserved);
    }
}

/// Bytes of these kinds.
pub fn total(rows: &[Memory], kinds: impl Fn(Kind) -> bool) -> u64 {
    rows.iter().filter(|row| kinds(row.kind)).map(|row| row.bytes).fold(0, u64::saturating_add)
}

/// Locked bytes: frames and blocks, or all memory that exists when the process is ready.
pub fn locked(config: &Config, rows: &[Memory]) -> u64 {
    total(rows, |kind| kind == Kind::Locked || (config.process.lock_memory && kind.is_at_start()))
}
