//! The rules of the ledger job's section.

use std::path::Path;

use sluice_base::wire::url_list;

use super::Findings;
use super::shared::lexical;
use crate::config::finding::Finding;
use crate::config::ledger::{Compress, LedgerServe, LedgerSource, LedgerSync};
use crate::config::limits::{CHUNK_MIN, SEQUENCE_MAX, WORKERS_MAX};
use crate::config::listen::port::needless_insecure;
use crate::config::root::Config;
use crate::values::Bytes;

mod rpc;

pub(super) fn check_ledger(config: &Config, findings: &mut Findings) {
    rpc::check_rpc(config, findings);
    let Some(serve) = &config.ledger.serve else { return };
    check_limits(serve, findings);
    check_cores(config, serve, findings);
    findings.found.extend(serve.access_keys().check(SECTION, serve.listen, findings.names));
    check_retention(serve, findings);
    check_sizes(serve, findings);
    check_pace(serve, findings);
    check_sequences(serve, findings);
    match serve.source {
        LedgerSource::Synthetic => {}
        LedgerSource::Captive => check_captive(serve, findings),
        LedgerSource::File => check_file(serve, findings),
        LedgerSource::Pipe => check_pipe(serve, findings),
        LedgerSource::Follow => check_follow(serve, findings),
    }
    check_other_sources(serve, findings);
    if serve.network_passphrase.as_deref().is_some_and(|passphrase| passphrase.trim().is_empty()) {
        findings.add(key("network_passphrase"), "is empty: write the network's passphrase, or remove the setting");
    }
}

fn check_limits(serve: &LedgerServe, findings: &mut Findings) {
    if let Some(count) = serve.retention {
        findings.limits(SECTION, SECTION, &[("retention", count.into())]);
    }
    let values = [
        ("segment_bytes", serve.segment_bytes.into()),
        ("backlog_bytes", serve.backlog_bytes.into()),
        ("start_ledger", serve.start_ledger.into()),
        ("pipe_size", serve.pipe_size.into()),
        ("emit_window", serve.emit_window.into()),
        ("cadence", serve.cadence.into()),
        ("synthetic_interval", serve.synthetic_interval.into()),
        ("upstream_flows", serve.upstream_flows.into()),
        ("chunk_size", serve.chunk_size.into()),
        ("compress_level", serve.compress_level.into()),
        ("compress_workers", serve.compress_workers.into()),
        ("flows_max", serve.flows_max.into()),
        ("subscribers_max", serve.subscribers_max.into()),
        ("subscribers_per_address_max", serve.subscribers_per_address_max.into()),
        ("dead_after", serve.dead_after.into()),
        ("drain", serve.drain.into()),
    ];
    findings.limits(SECTION, SECTION, &values);
    if let LedgerSync::Interval(interval) = serve.sync {
        findings.limits(SECTION, SECTION, &[("sync", interval.into())]);
    }
    if serve.source == LedgerSource::Synthetic {
        findings.limits(SECTION, SECTION, &[("synthetic_size", serve.synthetic_size.into())]);
    }
}

const SECTION: &str = "ledger.serve";

fn key(field: &str) -> String {
    format!("{SECTION}: {field}")
}

fn check_cores(config: &Config, serve: &LedgerServe, findings: &mut Findings) {
    if serve.core.is_empty() {
        findings.add(key("core"), "is missing: name the core of the fan-out, which sends to the subscribers");
    } else {
        findings.core(config, key("core"), &serve.core);
    }
    if let Some(core) = &serve.source_core {
        findings.core(config, key("source_core"), core);
    }
    for core in &serve.encoder_cores {
        findings.core(config, key("encoder_cores"), core);
    }
    if serve.encoder_cores.len() > WORKERS_MAX {
        findings.add(
            key("encoder_cores"),
            format!("names {}, but there are at most {WORKERS_MAX} encoders", serve.encoder_cores.len()),
        );
    }
}

fn check_retention(serve: &LedgerServe, findings: &mut Findings) {
    if serve.retention_bytes.0 != 0 && serve.retention_bytes.0 < serve.segment_bytes.0.saturating_mul(2) {
        findings.add(
            key("retention_bytes"),
            format!(
                "is {}, but must be 0B (no limit) or at least two segments ({}): raise it, or lower {}",
                serve.retention_bytes,
                Bytes(serve.segment_bytes.0.saturating_mul(2)),
                findings.names.key("segment_bytes")
            ),
        );
    }
    if matches!(serve.sync, LedgerSync::Interval(interval) if interval.0.is_zero()) {
        findings.add(key("sync"), "is 0s: write \"every-ledger\" to make each ledger durable when it is written");
    }
    if serve.data_dir.as_os_str().is_empty() {
        findings.add(key("data_dir"), "is empty: name the directory that keeps the ledgers");
    }
}

fn check_sizes(serve: &LedgerServe, findings: &mut Findings) {
    // The default fits every size of a chunk.
    let given = serve.tail_size != LedgerServe::TAIL_SIZE;
    if serve.tail_size < CHUNK_MIN || (given && serve.tail_size > serve.chunk_size) {
        let most = findings.names.key("chunk_size");
        findings.add(
            key("tail_size"),
            format!("is {}, but must be from {CHUNK_MIN} to {most} ({})", serve.tail_size, serve.chunk_size),
        );
    }
    if serve.compress_level == 0 {
        findings.add(key("compress_level"), "is 0, which means 3 for zstd: write the level that you want");
    }
}

fn check_pace(serve: &LedgerServe, findings: &mut Findings) {
    let paced = match serve.source {
        LedgerSource::File => Some(("cadence", serve.cadence)),
        LedgerSource::Synthetic => Some(("synthetic_interval", serve.synthetic_interval)),
        _ => None,
    };
    if let Some((name, every)) = paced
        && serve.emit_window > every
    {
        let name = findings.names.key(name);
        findings.add(
            key("emit_window"),
            format!(
                "is {}, but {name} is {every}: a ledger must be complete before the next one begins; lower it, or raise {name}",
                serve.emit_window
            ),
        );
    }
}

/// No range may pass the last possible sequence number.
fn check_sequences(serve: &LedgerServe, findings: &mut Findings) {
    if serve.start_ledger > SEQUENCE_MAX {
        return;
    }
    let (name, count) = match serve.source {
        LedgerSource::File if serve.renumber() => ("file_count", serve.file_count),
        LedgerSource::Synthetic => ("synthetic_count", serve.synthetic_count),
        _ => return,
    };
    let start = serve.start_ledger.max(1);
    let last = u64::from(start) + u64::from(count).saturating_sub(1);
    if last > u64::from(SEQUENCE_MAX) {
        findings.add(
            key(name),
            format!(
                "is {count}, which from {} {start} reaches ledger {last}, but the last that can be streamed is {SEQUENCE_MAX}: lower one of the two",
                findings.names.key("start_ledger")
            ),
        );
    }
}

fn check_captive(serve: &LedgerServe, findings: &mut Findings) {
    let source = findings.names.with("source", "captive");
    match serve.start_ledger {
        0 if serve.reset || serve.renumber() => {
            let other = findings.names.key(if serve.reset { "reset" } else { "renumber" });
            let what = "needs the first ledger: give one that the history archives have";
            findings.add(key("start_ledger"), format!("is 0, but {source} with {other} {what}"));
        }
        1 => findings.add(key("start_ledger"), "is 1, but the first ledger of a network has no meta: begin with 2"),
        _ => {}
    }
    if is_blank(serve.core_config.as_deref()) {
        findings.add(
            key("core_config"),
            format!("is missing, but {source} needs it: name stellar-core's configuration file"),
        );
    }
    for url in &serve.history_archive_urls {
        let rest = url.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme));
        // stellar-core splits its command at spaces, and can pass it to a shell.
        let plain = url.chars().all(|c| c.is_ascii_alphanumeric() || "-._~:/@%+=,".contains(c));
        if rest.is_none_or(|(_, rest)| rest.is_empty()) || !plain {
            findings.add(
                key("history_archive_urls"),
                format!("\"{url}\" is not the URL of a history archive: write https://HOST/PATH"),
            );
        }
    }
}

fn check_file(serve: &LedgerServe, findings: &mut Findings) {
    if is_blank(serve.file_dir.as_deref()) {
        let source = findings.names.with("source", "file");
        findings.add(
            key("file_dir"),
            format!("is missing, but {source} needs it: name a directory of ledger-<sequence>.xdr, or a framed file"),
        );
        return;
    }
    let Some(file_dir) = &serve.file_dir else { return };
    if lexical(file_dir) == lexical(&serve.segments_dir()) {
        findings.add(key("file_dir"), is_retention(file_dir));
    }
}

/// The error for a source that is the server's own directory.
pub fn is_retention(file_dir: &Path) -> String {
    format!(
        "is \"{}\", where this server stores its own ledgers: copy them to another directory, and name that one",
        file_dir.display()
    )
}

fn check_pipe(serve: &LedgerServe, findings: &mut Findings) {
    if serve.pipe_cmd.as_deref().is_none_or(|command| command.trim().is_empty()) {
        let source = findings.names.with("source", "pipe");
        findings.add(
            key("pipe_cmd"),
            format!("is missing, but {source} needs it: write the command that writes ledgers to its descriptor 3"),
        );
    }
}

fn check_follow(serve: &LedgerServe, findings: &mut Findings) {
    match serve.upstream_list().as_str() {
        "" => {
            let source = findings.names.with("source", "follow");
            let what = "needs it: write the server's URL, for example \"wss://core.example.net:8462\"";
            findings.add(key("upstream"), format!("is missing, but {source} {what}"));
        }
        list => {
            let urls = url_list::split(list);
            if urls.len() > url_list::URLS_MAX {
                let (count, most) = (urls.len(), url_list::URLS_MAX);
                findings.add(key("upstream"), format!("has {count} servers, but must have at most {most}"));
            }
            for url in urls {
                let scheme = url.split_once("://").filter(|(_, rest)| !rest.is_empty()).map(|(scheme, _)| scheme);
                if !scheme.is_some_and(|scheme| ["ws", "wss", "http", "https"].contains(&scheme)) {
                    findings.add(
                        key("upstream"),
                        format!("\"{url}\" is not the URL of a server: write ws://HOST:PORT or wss://HOST:PORT"),
                    );
                }
            }
        }
    }
    if serve.renumber == Some(true) {
        findings.add(key("renumber"), "is true, but a relay does not change ledgers: remove it");
    }
}

fn is_blank(path: Option<&Path>) -> bool {
    path.is_none_or(|path| path.as_os_str().is_empty())
}

/// Warnings for the ledger section: `run` starts anyway. This process may run on `cpus` CPUs.
pub(crate) fn warn_ledger(config: &Config, cpus: usize) -> Vec<Finding> {
    let names = config.names;
    let mut warnings = Findings { names, ..Findings::default() };
    rpc::warn_rpc(config, &mut warnings);
    if config.supervise.node_restart && !config.restarts_node() {
        warnings.add("supervise: node_restart", "has no effect: only the sources captive and pipe have a node");
    }
    let Some(serve) = &config.ledger.serve else { return warnings.found };
    warn_unused(serve, config.rpc.listen.is_some(), &mut warnings);
    let addresses = || [serve.listen].into_iter().chain(config.rpc.listen);
    let ports = Vec::from_iter(addresses().map(|listen| serve.access_keys().port(SECTION, listen)));
    warnings.found.extend(needless_insecure(SECTION, &ports));
    if serve.tokens.is_some() && serve.cert.is_none() && addresses().any(|listen| !listen.is_loopback()) {
        let (cert, tls_key) = (names.key("cert"), names.key("key"));
        let what = "are sent without encryption, and every reader of the network can use them";
        warnings.add(key("tokens"), format!("{what}: give {cert} and {tls_key}"));
    }
    // On two CPUs, the subscribers and their programs need the other one.
    if cpus > 2 && serve.source_core() == serve.core && !config.serves_only_stored_ledgers() {
        warnings.add(
            key("source_core"),
            format!(
                "is core \"{}\", which also sends to subscribers, and this host has {cpus} CPUs: give the source its own core",
                serve.core
            ),
        );
    }
    let encoders = serve.encoder_cores();
    if let Some(core) = encoders.iter().enumerate().find_map(|(i, core)| encoders[..i].contains(core).then_some(core)) {
        warnings.add(
            key("compress_workers"),
            format!(
                "sets more than one encoder on core \"{core}\", which is not faster than one: name more cores in {}",
                names.key("encoder_cores")
            ),
        );
    }
    warnings.found
}

/// A key that names the ledgers of another source, or tunes that source.
struct KeyOfOtherSource {
    name: &'static str,
    source: LedgerSource,
    /// The server would send other ledgers than the user has named.
    is_error: bool,
}

fn keys_of_other_sources(serve: &LedgerServe) -> Vec<KeyOfOtherSource> {
    use LedgerSource::{Captive, File, Follow, Pipe, Synthetic};
    let origins = [
        ("core_binary", serve.core_binary.is_some(), Captive),
        ("core_config", serve.core_config.is_some(), Captive),
        ("file_dir", serve.file_dir.is_some(), File),
        ("pipe_cmd", serve.pipe_cmd.is_some(), Pipe),
        ("upstream", !serve.upstream.is_empty(), Follow),
    ];
    let details = [
        ("history_archive_urls", !serve.history_archive_urls.is_empty(), Captive),
        ("storage_dir", serve.storage_dir.is_some(), Captive),
        ("upstream_token_file", serve.upstream_token_file.is_some(), Follow),
        ("upstream_ca", serve.upstream_ca.is_some(), Follow),
    ];

    // Generated ledgers are the default, so beside them even a detail shows that `source` was forgotten.
    let mut keys = Vec::new();
    for (table, is_error) in [(&origins[..], true), (&details[..], serve.source == Synthetic)] {
        let unused = table.iter().filter(|(_, is_given, source)| *is_given && *source != serve.source);
        keys.extend(unused.map(|&(name, _, source)| KeyOfOtherSource { name, source, is_error }));
    }
    keys
}

fn check_other_sources(serve: &LedgerServe, findings: &mut Findings) {
    let names = findings.names;
    for other in keys_of_other_sources(serve).iter().filter(|other| other.is_error) {
        let (needed, chosen) = (names.with("source", other.source), names.with("source", serve.source));
        let what =
            format!("needs {needed}, but the server has {chosen}: set {needed}, or remove {}", names.key(other.name));
        findings.add(key(other.name), what);
    }
}

/// Keys that the selected source does not use, and that do no harm.
fn warn_unused(serve: &LedgerServe, has_rpc: bool, warnings: &mut Findings) {
    use LedgerSource::{Captive, File, Pipe};
    let names = warnings.names;
    let mut unused = |name: &str, users: &[LedgerSource]| {
        let users = Vec::from_iter(users.iter().map(|source| names.with("source", source))).join(" or ");
        let chosen = names.with("source", serve.source);
        warnings.add(key(name), format!("has no effect: only {users} uses it, but the configuration has {chosen}"));
    };

    for other in keys_of_other_sources(serve).iter().filter(|other| !other.is_error) {
        unused(other.name, &[other.source]);
    }
    let with_passphrase = [Captive, File, Pipe];
    if serve.network_passphrase.is_some() && !has_rpc && !with_passphrase.contains(&serve.source) {
        unused("network_passphrase", &with_passphrase);
    }

    if serve.source == Pipe && serve.start_ledger > 0 && !serve.renumber() {
        let captive = warnings.names.with("source", Captive);
        let what =
            format!("has no effect: the pipe's command chooses its first ledger; {captive} can begin at this one");
        warnings.add(key("start_ledger"), what);
    }
    if !serve.encoder_cores.is_empty() && serve.encoder_cores().is_empty() {
        let why = match serve.compress {
            Compress::Never => "chunks are never compressed",
            _ => "a relay does not compress chunks again",
        };
        warnings.add(key("encoder_cores"), format!("is given, but {why}: there are no encoders"));
    }
}

#[cfg(test)]
mod tests;
