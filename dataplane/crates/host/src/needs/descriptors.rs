//! Descriptors and threads.

use sluice_runtime::config::{self, Config, LedgerSource};

use super::{Links, compressor};

/// Descriptors of a process without a job: standard streams, signals, network links, the control server with a client, the log and
/// the resolver. The same number again is for files that the C library opens for a moment.
const DESCRIPTORS_OF_NOTHING: u64 = 32;
/// Of a core: its doorbell, and its io_uring or two for epoll.
const DESCRIPTORS_OF_A_CORE: u64 = 3;
/// Of an interface: program, link, maps, memberships, the filter, and two for the clock's thread.
const DESCRIPTORS_OF_AN_INTERFACE: u64 = 14;
/// Of a feed: the doorbell of its losses, its ring.
const DESCRIPTORS_OF_A_FEED: u64 = 4;
/// Of a store: its two locks, the segment that is written, the next, the one that is sealed, a directory that is listed.
/// Of its manifest: three segments that wait, and the old and the new spans. Of its inbox: a lock, a file and a segment.
const DESCRIPTORS_OF_A_STORE: u64 = 15;
/// Of an upload: the segment, the record, four connections, and the runtime of the client. A command needs fewer.
const DESCRIPTORS_OF_A_DESTINATION: u64 = 12;
/// Of a serve or a mirror beside its connections: sockets for streams and datagrams, the ring, its folder.
const DESCRIPTORS_OF_A_RING: u64 = 8;
/// Of the ledger job beside its connections: the listener, the lock, segments that are written, sealed or read, a child's pipes.
const DESCRIPTORS_OF_LEDGERS: u64 = 64;
/// Of JSON-RPC beside the clients that read ledgers: the listener, a segment, 64 other connections, and segments for 16 of them.
const DESCRIPTORS_OF_RPC: u64 = 82;
/// Connections without a subscriber: health checks, and handshakes (`ledger::server::limits`).
const DESCRIPTORS_OF_STRANGERS: u64 = 512;

/// The most descriptors, by purpose.
pub fn descriptors(config: &Config, links: &Links) -> Vec<(String, u64)> {
    let mut rows = vec![
        ("the process itself".to_string(), DESCRIPTORS_OF_NOTHING),
        (
            sluice_base::units::counted(config.cores.len() as u64, "core"),
            config.cores.len() as u64 * DESCRIPTORS_OF_A_CORE,
        ),
    ];
    for interface in &config.interfaces {
        let each = if links.knows_queues(interface) { "its queues" } else { "one queue" };
        let count = DESCRIPTORS_OF_AN_INTERFACE + links.queues(interface);
        rows.push((format!("interface {}, {each}", interface.name), count));
    }
    for feed in &config.feeds {
        let files = feed.sides.iter().filter(|side| side.file.is_some()).count() as u64;
        let requests = u64::from(feed.recover.is_some());
        rows.push((
            format!("feed {}", feed.name),
            DESCRIPTORS_OF_A_FEED * feed.arbiter_cores().len() as u64 + files + requests,
        ));
    }
    for store in &config.stores {
        rows.push((format!("store {}", store.name), DESCRIPTORS_OF_A_STORE * config.writer_cores(store).len() as u64));
    }
    rows.extend(compressors(config).map(|(name, threads)| (name, threads as u64)));
    rows.extend(destinations(&config.in_parts()).map(|name| (name, DESCRIPTORS_OF_A_DESTINATION)));
    rows.extend(config.ring.mirrors.iter().map(|mirror| (format!("mirror {}", mirror.name), DESCRIPTORS_OF_A_RING)));
    for serve in &config.ring.serves {
        let count = DESCRIPTORS_OF_A_RING + mirror_descriptors(serve);
        rows.push((format!("serve {}, connections_max {}", serve.name, serve.connections_max), count));
    }
    if let Some(serve) = &config.ledger.serve {
        let count = DESCRIPTORS_OF_LEDGERS
            + DESCRIPTORS_OF_STRANGERS
            + u64::from(serve.subscribers_max)
            + u64::from(serve.upstream_flows)
            + watched_upstreams(serve) as u64;
        rows.push((format!("ledger server, subscribers_max {}", serve.subscribers_max), count));
    }
    if config.rpc.listen.is_some() {
        // A client that reads ledgers has a connection and a segment.
        let clients = config.rpc.clients_max;
        rows.push((format!("JSON-RPC, clients_max {clients}"), DESCRIPTORS_OF_RPC + 2 * u64::from(clients)));
    }
    rows
}

/// The compressors of all stores, with their most threads. Each thread has a doorbell.
fn compressors(config: &Config) -> impl Iterator<Item = (String, usize)> {
    compressor::stores(config)
        .map(|store| (format!("compressor of store {}", store.name), compressor::threads_max(config, store)))
}

/// The destinations of all stores. Each has a thread.
fn destinations(config: &Config) -> impl Iterator<Item = String> {
    config.stores.iter().flat_map(|store| {
        let kinds = [store.upload.is_some().then_some("upload"), (!store.on_seal.is_empty()).then_some("on_seal")];
        kinds
            .into_iter()
            .chain([store.tables.is_some().then_some("tables")])
            .flatten()
            .map(|kind| format!("{kind} of store {}", store.name))
    })
}

/// The upstreams of a relay that have a thread and a connection to watch them. A single one has none.
fn watched_upstreams(serve: &config::LedgerServe) -> usize {
    let count = serve.upstream.iter().flat_map(|list| list.split(',')).count();
    if count > 1 { count } else { 0 }
}

/// Each mirror has a connection, and with unicast a socket for its datagrams.
fn mirror_descriptors(serve: &config::Serve) -> u64 {
    u64::from(serve.connections_max) * (1 + u64::from(serve.udp.is_some()))
}

/// Those of the descriptors that are for the connections of clients.
pub fn connections(config: &Config) -> u64 {
    let rings = config.ring.serves.iter().map(mirror_descriptors);
    let ledgers = config.ledger.serve.iter().map(|serve| DESCRIPTORS_OF_STRANGERS + u64::from(serve.subscribers_max));
    rings.chain(ledgers).sum()
}

/// The names of the process's own threads. A store's core adds at most four io workers. A mirror adds one when it has made its
/// ring. Without io_uring each served ring adds one.
pub fn threads(config: &Config) -> Vec<String> {
    let compressors = compressors(config);
    let config = &config.in_parts();
    let working = config.cores.iter().map(|core| core.name.as_str()).filter(|core| config::has_work(config, core));
    let mut threads: Vec<String> = ["main", "log", "control"].map(String::from).to_vec();
    threads.extend((!config.feeds.is_empty()).then(|| "report".to_string()));
    let is_judged = |feed: &config::Feed| feed.hours.is_some() && feed.stores_live_messages();
    threads.extend(config.feeds.iter().any(is_judged).then(|| "verdict of the last day".to_string()));
    let stamped = config.interfaces.iter().filter(|interface| interface.through == config::Through::AfXdp);
    threads.extend(stamped.map(|interface| format!("clock of interface {}", interface.name)));
    threads.extend(working.map(|core| format!("core {core}")));
    threads.extend(config.stores.iter().map(|store| format!("files of store {}", store.name)));
    threads.extend(config.stores.iter().map(|store| format!("manifest of store {}", store.name)));
    let is_live = |store: &&config::Store| {
        let feeds = config.feeds.iter().filter(|feed| feed.store.as_ref() == Some(&store.name));
        feeds.flat_map(|feed| &feed.sides).all(|side| side.source != config::SourceKind::File)
    };
    threads.extend(config.stores.iter().filter(is_live).map(|store| format!("inbox of store {}", store.name)));
    threads.extend(compressors.flat_map(|(name, threads)| std::iter::repeat_n(name, threads)));
    threads.extend(destinations(config));
    let published = config.feeds.iter().filter(|feed| feed.publish.is_some());
    threads.extend(published.map(|feed| format!("ring file of feed {}", feed.name)));
    let named = |source: &str| source.parse::<std::net::SocketAddr>().is_err();
    let mirrors = config.ring.mirrors.iter().filter(|mirror| named(&mirror.source));
    threads.extend(mirrors.map(|mirror| format!("resolver of mirror {}", mirror.name)));
    let archive = ["ledger disk 1", "ledger disk 2"].map(String::from);
    threads.extend(config.ledger.serve.iter().flat_map(|_| archive.clone()));
    let servers = config.feeds.iter().filter_map(|feed| Some((&feed.name, &feed.recover.as_ref()?.server)));
    threads.extend(servers.filter(|(_, server)| named(server)).map(|(feed, _)| format!("resolver of feed {feed}")));
    match config.ledger.serve.as_ref().map(|serve| serve.source) {
        Some(LedgerSource::File | LedgerSource::Synthetic) => threads.push("player of ledgers".into()),
        Some(LedgerSource::Follow) => {
            threads.extend(["resolver of the upstream", "filler of gaps"].map(String::from));
            let watched = config.ledger.serve.as_ref().map_or(0, watched_upstreams);
            threads.extend((2..=watched).map(|upstream| format!("resolver of upstream {upstream}")));
            threads.extend((1..=watched).map(|upstream| format!("watch of upstream {upstream}")));
        }
        Some(LedgerSource::Captive | LedgerSource::Pipe) => {
            threads.extend(["reader of the node's log", "supervisor of the node"].map(String::from));
        }
        _ => {}
    }
    let is_gated = |serve: &&config::LedgerServe| {
        !matches!(serve.source, LedgerSource::Synthetic | LedgerSource::Follow) && !serve.renumber()
    };
    threads.extend(config.ledger.serve.iter().filter(is_gated).map(|_| "referee of ledgers".to_string()));
    let has_token =
        |serve: &&config::LedgerServe| serve.source == LedgerSource::Follow && serve.upstream_token_file.is_some();
    threads.extend(config.ledger.serve.iter().filter(has_token).map(|_| "reader of the token".to_string()));
    threads.extend(config.rpc.listen.map(|_| "JSON-RPC, and one more for each of its clients".to_string()));
    threads
}
