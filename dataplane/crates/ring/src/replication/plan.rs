//! Makes the ring job's workers from the configuration.

use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use sluice_base::sys::file::{open_to_all, unread};
use sluice_base::sys::net::dns::Resolver;
use sluice_base::sys::random;
use sluice_base::sys::shared_memory::{RingFile, ShmError};
use sluice_base::units::quoted_path;
use sluice_base::wire::ring::MAGIC;
use sluice_runtime::config::{self, Config, Finding, Idle, MirrorStart};
use sluice_runtime::metrics::counter::counters;
use sluice_runtime::metrics::health::slow_clients::{SlowClients, SlowClientsView};
use sluice_runtime::runtime::worker::Worker;

use super::metrics::{MirrorMetricsWriter, MirrorView, PublishedView, RingStatus, ServeMetricsWriter, ServeView};
use super::mirror_worker::{Host, MirrorParts, MirrorWorker};
use super::serve_worker::{ServeParts, ServeWorker};
use crate::existing::source_number;
use crate::mirror::auth::PresharedKey;
use crate::mirror::receiver::{MirrorSettings, Start};
use crate::mirror::sender::{Linger, MulticastSettings, ServeSettings};
use crate::raw::RawSettings;

/// Longest key file: no key is that long.
const KEY_FILE_BYTES_MAX: u64 = 1_024;

/// One serve repairs for all sessions as much as for this many at their full `repair_rate`: more would delay the live
/// records.
const REPAIR_SESSIONS: u64 = 2;

/// Sessions that the serve's core can list without an allocation.
const SESSIONS_SHOWN: usize = 64;

/// The workers of the ring job.
#[derive(Default)]
pub struct RingPlan {
    /// (core name, worker) in polling order: mirrors before serves, so that a hub forwards records in the same loop
    /// iteration.
    pub workers: Vec<(String, Box<dyn Worker>)>,
    /// For the control thread.
    pub status: RingStatus,
}

/// Builds the workers of every `[[ring.mirror]]` and `[[ring.serve]]`.
///
/// # Errors
/// One line for the user: a key file that cannot be read, mostly.
pub fn plan(config: &Config) -> Result<RingPlan, String> {
    let mut plan = RingPlan::default();
    for mirror in &config.ring.mirrors {
        let (worker, view) = mirror_worker(mirror, false, false)?;
        plan.workers.push((mirror.core.clone(), Box::new(worker)));
        plan.status.mirrors.push(view);
    }
    for serve in &config.ring.serves {
        // A core that never sleeps needs no wake-up, so the ring may be read-only.
        let sleeps = config.cores.iter().any(|core| core.name == serve.core && core.idle == Idle::Park);
        let serve = config::Serve { futex: serve.futex && sleeps, ..serve.clone() };
        let (worker, view) = plan_serve(&serve, false)?;
        plan.workers.push((serve.core.clone(), worker));
        plan.status.serves.push(view);
    }
    let published = |feed: &config::Feed| Some(PublishedView { feed: feed.name.clone(), ring: feed.publish.clone()? });
    plan.status.published = config.in_parts().feeds.iter().filter_map(published).collect();
    Ok(plan)
}

/// The worker of one serve; with `once` it serves one connection and ends.
///
/// # Errors
/// As [`plan`].
pub fn plan_serve(serve: &config::Serve, once: bool) -> Result<(Box<dyn Worker>, ServeView), String> {
    let (worker, view) = serve_worker(serve, once)?;
    Ok((Box::new(worker), view))
}

/// The worker of one mirror; with `once` it ends with its first connection. It also ends if the local ring has records
/// of another source.
///
/// # Errors
/// As [`plan`].
pub fn plan_mirror(mirror: &config::Mirror, once: bool) -> Result<(Box<dyn Worker>, MirrorView), String> {
    let (worker, view) = mirror_worker(mirror, once, true)?;
    Ok((Box::new(worker), view))
}

pub(crate) fn serve_worker(serve: &config::Serve, once: bool) -> Result<(ServeWorker, ServeView), String> {
    let name = format!("ring.serve {}", serve.name);
    let key = serve.key_file.as_deref().map(read_key).transpose().map_err(|what| format!("{name}: {what}"))?;
    let (state, state_reader) = counters();
    let (machine, machine_reader) = counters();
    let sessions = Arc::new(Mutex::new(Vec::with_capacity(SESSIONS_SHOWN)));
    let address = Arc::new(OnceLock::new());
    let view = ServeView {
        name: serve.name.clone(),
        ring: serve.ring.display().to_string(),
        core: serve.core.clone(),
        address: address.clone(),
        state: state_reader,
        machine: machine_reader,
        sessions: sessions.clone(),
        slow: SlowClientsView::default(),
        gap_times: Mutex::default(),
    };
    let worker = ServeWorker::new(ServeParts {
        settings: serve_settings(serve, key),
        name,
        ring: serve.ring.clone(),
        bind: serve.bind,
        interface: serve.interface,
        futex: serve.futex,
        dead_after: serve.dead_after.0,
        once,
        seed: seed()?,
        metrics: ServeMetricsWriter { state, machine, sessions, slow: SlowClients::new(view.slow.clone()) },
        address,
    });
    Ok((worker, view))
}

/// With `refusal_ends` it ends if the local ring must not be replaced; without, it tries again until the file is gone.
pub(crate) fn mirror_worker(
    mirror: &config::Mirror,
    once: bool,
    refusal_ends: bool,
) -> Result<(MirrorWorker, MirrorView), String> {
    let name = format!("ring.mirror {}", mirror.name);
    let key = mirror.key_file.as_deref().map(read_key).transpose().map_err(|what| format!("{name}: {what}"))?;
    let (state, state_reader) = counters();
    let (machine, machine_reader) = counters();
    let end = Arc::new(OnceLock::new());
    let view = MirrorView {
        name: mirror.name.clone(),
        source: mirror.source.clone(),
        ring: mirror.ring.display().to_string(),
        core: mirror.core.clone(),
        end: end.clone(),
        state: state_reader,
        machine: machine_reader,
    };
    let host = Host {
        path: mirror.ring.clone(),
        settings: RawSettings {
            keep: true,
            huge_pages: mirror.huge_pages,
            numa_node: mirror.numa_node,
            heartbeat: true,
            ..RawSettings::default()
        },
        source: source_number(&mirror.source),
        failure: None,
        refused: false,
        begun: false,
    };
    let parts = MirrorParts {
        settings: mirror_settings(mirror, key),
        source: mirror.source.clone(),
        interface: mirror.interface,
        reconnect: mirror.reconnect.0,
        reconnect_max: mirror.reconnect_max.0,
        receive_buffer: mirror.receive_buffer.0 as usize,
        once,
        refusal_ends,
        seed: seed()?,
        resolver: Resolver::new(&mirror.source)?,
        metrics: MirrorMetricsWriter { state, machine },
        end,
        name,
    };
    Ok((MirrorWorker::new(parts, host), view))
}

fn seed() -> Result<[u8; 32], String> {
    random::bytes().map_err(|error| format!("getrandom: {error}"))
}

fn serve_settings(serve: &config::Serve, key: Option<PresharedKey>) -> ServeSettings {
    ServeSettings {
        multicast: serve.multicast.map(|group| MulticastSettings { group, ttl: serve.ttl }),
        unicast_port: serve.udp,
        datagram_bytes: serve.mtu as usize,
        copies: serve.dup,
        batch_records: serve.batch.min(u32::from(u16::MAX)) as u16,
        linger: match serve.linger {
            config::Linger::Auto => Linger::Auto,
            config::Linger::Fixed(time) => Linger::Fixed(u32::try_from(time.as_micros()).unwrap_or(u32::MAX)),
        },
        key,
        connections_max: serve.connections_max as usize,
        connections_per_address_max: serve.connections_per_address_max as usize,
        handshake_ns_max: serve.hello_timeout.nanos(),
        nak_bytes_per_second: serve.repair_rate.0,
        nak_bytes_per_second_all: serve.repair_rate.0.saturating_mul(REPAIR_SESSIONS),
        punches_per_second: serve.punch_rate,
        ..ServeSettings::default()
    }
}

fn mirror_settings(mirror: &config::Mirror, key: Option<PresharedKey>) -> MirrorSettings {
    MirrorSettings {
        start: match mirror.from {
            MirrorStart::Latest => Start::Latest,
            MirrorStart::Oldest => Start::Oldest,
            MirrorStart::Resume => Start::Resume,
            MirrorStart::Sequence(sequence) => Start::Sequence(sequence),
        },
        prefer_unicast: mirror.unicast,
        key,
        ring_bytes_max: mirror.geometry_max.0,
        held_bytes_max: mirror.hold_back.0 as usize,
        datagrams_from: mirror.datagrams_from.clone(),
        silent_datagrams_ns: mirror.silence.nanos(),
        silent_stream_ns: mirror.silence_stream.nanos(),
        ..MirrorSettings::default()
    }
}

/// Reads a pre-shared key's file.
///
/// # Errors
/// It cannot be read, is longer than 1,024 bytes, or holds fewer than 16.
pub fn read_key(path: &Path) -> Result<PresharedKey, String> {
    let failed = |what: String| format!("key_file \"{}\": {what}", path.display());
    let file = std::fs::File::open(path).map_err(|error| failed(format!("{error}; {}", unread(&error))))?;
    let mut bytes = Vec::new();
    file.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| failed(error.to_string()))?;
    if bytes.len() as u64 > KEY_FILE_BYTES_MAX {
        return Err(failed(format!("is longer than {KEY_FILE_BYTES_MAX} bytes, so it is not a key")));
    }
    PresharedKey::new(&bytes).map_err(|error| failed(error.to_string()))
}

/// Why `run` would refuse files of the ring job: a wrong key file, or another file at a ring's path.
pub fn check_files(config: &Config) -> Vec<Finding> {
    let serves = config.ring.serves.iter().map(|serve| ("serve", &serve.name, &serve.key_file));
    let mirrors = config.ring.mirrors.iter().map(|mirror| ("mirror", &mirror.name, &mirror.key_file));
    serves
        .chain(mirrors)
        .filter_map(|(kind, name, path)| {
            let what = read_key(path.as_deref()?).err()?;
            let what = what.strip_prefix("key_file ").map_or(what.clone(), String::from);
            Some(Finding { key: format!("ring.{kind} \"{name}\": key_file"), what })
        })
        .chain(
            ring_files(config)
                .filter(|(_, path)| RingFile::is_refused(path, MAGIC))
                .map(|(key, path)| Finding { key, what: ShmError::NoRing(path).to_string() }),
        )
        .collect()
}

/// The files that become rings, with the keys that name them.
fn ring_files(config: &Config) -> impl Iterator<Item = (String, std::path::PathBuf)> {
    #[cfg(feature = "cli")]
    let files = crate::feed::directory::replaced;
    #[cfg(not(feature = "cli"))]
    let files = config::Feed::ring_files;
    let feeds = config
        .feeds
        .iter()
        .flat_map(move |feed| files(feed).into_iter().map(|path| (format!("feed \"{}\": publish", feed.name), path)));
    let copies = config
        .ring
        .mirrors
        .iter()
        .map(|mirror| (format!("ring.mirror \"{}\": ring", mirror.name), mirror.ring.clone()));
    feeds.chain(copies)
}

/// Warnings about files of the ring job: keys that every user of the host may read.
pub fn warn_files(config: &Config) -> Vec<Finding> {
    let serves = config.ring.serves.iter().map(|serve| ("serve", &serve.name, &serve.key_file));
    let mirrors = config.ring.mirrors.iter().map(|mirror| ("mirror", &mirror.name, &mirror.key_file));
    let open = serves.chain(mirrors).filter_map(|(kind, name, path)| {
        let path = path.as_deref()?;
        let word = quoted_path(path);
        let (mode, path) = (open_to_all(path)?, path.display());
        let key = format!("ring.{kind} \"{name}\": key_file");
        Some(Finding {
            key,
            what: format!("\"{path}\": has mode {mode:03o}: every user of this host may use it; chmod 600 {word}"),
        })
    });
    open.collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_that_is_not_a_ring_is_an_error() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("capture.pcap");
        std::fs::write(&path, "a capture").expect("writes");
        let mut config = Config::default();
        config.ring.mirrors.push(config::Mirror::new("m", "c", "127.0.0.1:1", path));
        let failed = check_files(&config);
        assert_eq!(failed.len(), 1, "{failed:?}");
        assert_eq!(failed[0].key, "ring.mirror \"m\": ring");
        assert!(failed[0].what.contains("is not a ring"), "{failed:?}");
    }

    #[test]
    fn wrong_key_files_are_refused_by_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("key");
        let mut config = Config::default();
        config.ring.serves.push(config::Serve {
            key_file: Some(path.clone()),
            ..config::Serve::new("s", "c", "/x".into(), std::net::SocketAddr::from(([0, 0, 0, 0], 1)))
        });
        for (bytes, part) in [(None, "No such file"), (Some(8), "needs 16"), (Some(2_000), "longer than 1024")] {
            if let Some(bytes) = bytes {
                std::fs::write(&path, vec![b'k'; bytes]).expect("writes");
            }
            let failed = check_files(&config);
            assert!(failed.len() == 1 && failed[0].to_string().contains(part), "{part}: {failed:?}");
            assert_eq!(failed[0].key, "ring.serve \"s\": key_file");
        }
        std::fs::write(&path, "0123456789abcdef\n").expect("writes");
        assert_eq!(check_files(&config), []);
        assert!(plan(&config).is_ok());
        for (mode, failed) in [(0o600, 0), (0o644, 1)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("sets");
            assert_eq!(warn_files(&config).len(), failed, "{mode:o}");
        }
    }
}
