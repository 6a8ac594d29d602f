//! `check` for the files of the ledger job: finds what `run` would refuse. Changes nothing.

use std::fs::File;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use sluice_base::sys::file::unread;
use sluice_base::units::{counted, quoted_path};
use sluice_runtime::access::open_secret;
use sluice_runtime::access::tokens::punctuation;
use sluice_runtime::config::{self, Config, Finding, KeyNames, LedgerServe, LedgerSource};
use sluice_runtime::disk::location::is_same;

use super::archive::format::network_of;
use super::archive::writer::retention_warning;
use super::client::socket::tls::ClientTls;
use super::client::url::Url;
use super::client::{files, token};
use super::reload::{Reload, ReloadError};
use super::source::captive::{self, CaptiveSettings};
use super::source::file;
use super::transfer::names;
use super::{archive, plan};

/// All errors in the files that `[ledger.serve]` names.
pub fn check_files(config: &Config) -> Vec<Finding> {
    let Some(serve) = &config.ledger.serve else { return Vec::new() };
    let mut findings = Vec::new();
    if let Err(errors) = Reload::load(serve) {
        findings.extend(errors.iter().map(of_secret));
        // An error in the certificate hides those in its key.
        if errors.iter().any(|error| ReloadError::key(error) == "cert") && serve.cert.is_some() {
            readable("key", serve.key.as_deref(), &mut findings);
        }
    }
    if serve.data_dir.exists() && !serve.data_dir.is_dir() {
        findings.push(finding(
            "data_dir",
            format!(
                "is \"{}\", which is not a directory: name a directory, or a path for a new one",
                serve.data_dir.display()
            ),
        ));
    }
    findings.extend(plain_ledgers(serve).map(|what| finding("data_dir", what)));
    match serve.source {
        LedgerSource::File => check_dump(serve, &mut findings),
        LedgerSource::Captive => check_captive(serve, &mut findings),
        LedgerSource::Follow => check_upstream(serve, &mut findings),
        LedgerSource::Synthetic | LedgerSource::Pipe => {}
    }
    findings
}

/// A server without a source needs real ledgers of its network.
fn check_only_stored(serve: &LedgerServe, names: KeyNames) -> Option<String> {
    let reader = match archive::Reader::on_demand(&serve.segments_dir()) {
        Ok(reader) => Some(reader).filter(|reader| reader.latest().is_some()),
        Err(archive::DirectoryError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Some(format!("cannot be read: {error}")),
    };
    let Some(found) = reader.as_ref().and_then(|reader| Some(reader.run()?.network)) else {
        return Some(format!(
            "is \"{}\", which has no real ledgers, but JSON-RPC needs them: import some with \"sluice ledger import\", or name a {} of real ledgers",
            serve.data_dir.display(),
            names.key("source")
        ));
    };
    let asked = serve.network_passphrase.as_deref().map(|passphrase| network_of(Some(passphrase)));
    (found != [0; 8] && asked.is_some_and(|asked| asked != found))
        .then(|| format!("has ledgers of another network than {}", names.key("network_passphrase")))
}

/// Finds ledgers of `remote-core-poc`, which has one plain file for each. This server would not send them.
fn plain_ledgers(serve: &LedgerServe) -> Option<String> {
    let directory = serve.segments_dir();
    let names = std::fs::read_dir(&directory).ok().filter(|_| !serve.reset)?;
    let mut plain = None;
    for entry in names.flatten() {
        let name = entry.file_name();
        let name = name.to_str().unwrap_or_default();
        if archive::number_of(name).is_some() {
            return None;
        }
        plain = plain.max(files::sequence_of(name));
    }
    let (latest, data_dir) = (plain?, serve.data_dir.display());
    let passphrase = serve.network_passphrase.as_deref().unwrap_or("PASSPHRASE");
    Some(format!(
        "is \"{data_dir}\", which has ledgers up to {latest} of remote-core-poc: import them with: sluice ledger import \
         \"{data_dir}/ledgers\" --data-dir \"{data_dir}\" --network-passphrase \"{passphrase}\" (generated ones with --opaque), give another \
         directory, or begin without them with reset = true (--reset)"
    ))
}

/// The finding for an error of [`Reload`]. Its text begins with the key.
fn of_secret(error: &ReloadError) -> Finding {
    let (field, what) = (error.key(), error.to_string());
    finding(field, what.strip_prefix(&format!("{field} ")).unwrap_or(&what).into())
}

/// An error if the source cannot add to the stored ledgers.
pub fn check_kept(config: &Config) -> Vec<Finding> {
    let Some(serve) = config.ledger.serve.as_ref().filter(|serve| !serve.reset) else { return Vec::new() };
    if config.serves_only_stored_ledgers() {
        return check_only_stored(serve, config.names).into_iter().map(|what| finding("data_dir", what)).collect();
    }
    let serve = &plan::with_own_numbers(serve);
    // A source that cannot be opened is another finding.
    let Some((source, network)) = plan::source_of(serve) else { return Vec::new() };
    let Err(what) = archive::would_accept(&serve.segments_dir(), &source, &network, plan::numbering(serve)) else {
        return Vec::new();
    };
    vec![finding("data_dir", what)]
}

fn finding(field: &str, what: String) -> Finding {
    Finding { key: format!("ledger.serve: {field}"), what }
}

/// Warnings about stored ledgers: those that are missing or not served, and those that a start would delete.
fn warn_stored(serve: &LedgerServe, has_source: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if serve.reset {
        let what = "is true: another history or network at any start deletes all stored ledgers; remove the setting, and use \
                    \"sluice ledger reset\" to delete them once";
        findings.push(finding("reset", what.into()));
    }
    let Ok(reader) = archive::Reader::on_demand(&serve.segments_dir()) else { return findings };
    if let [first, ..] = reader.unreadable() {
        let (count, path) = (counted(reader.unreadable().len() as u64, "segment"), first.path.display());
        findings.push(finding("data_dir", format!("has {count} that cannot be served: {path}: {}", first.what)));
    }
    // Another check refuses a retention of 0.
    if has_source && serve.retention != Some(0) {
        let bounds = plan::bounds(serve).for_ledgers(reader.latest().is_some());
        let warning = retention_warning(reader.records(), &bounds, sluice_base::sys::clock::utc_ns());
        findings.extend(warning.map(|what| finding("retention", what)));
    }
    let Some(latest) = reader.latest() else { return findings };
    let gaps = reader.ranges().minus(reader.damaged()).gaps_with(reader.damaged());
    let stored = format!("has a gap: {}; \"sluice ledger import\" can fill it", gaps.as_missing());
    findings.extend((!gaps.is_empty()).then(|| finding("data_dir", stored)));
    findings.extend(plan::gap_before_start(serve, latest.sequence).map(|what| finding("start_ledger", what)));
    findings
}

/// Warnings: secrets that every user of the host may read, certificates that expire soon, gaps, and ledgers that would be deleted.
pub fn warn_files(config: &Config) -> Vec<Finding> {
    let Some(serve) = &config.ledger.serve else { return Vec::new() };
    let secrets = [
        ("key", serve.key.as_deref().filter(|_| serve.cert.is_some())),
        ("tokens", serve.tokens.as_deref()),
        ("upstream_token_file", serve.upstream_token_file.as_deref()),
    ];
    let of_follow = |field: &str| field.starts_with("upstream") && serve.source != LedgerSource::Follow;
    let secrets = secrets.into_iter().filter(|(field, _)| !of_follow(field));
    let secrets = secrets.filter_map(|(field, path)| Some(finding(field, open_secret(path?)?)));
    let secrets = secrets.chain(serve.tokens.as_deref().and_then(punctuation).map(|what| finding("tokens", what)));
    let certificates = [("cert", serve.cert.as_deref()), ("upstream_ca", serve.upstream_ca.as_deref())];
    let certificates = certificates.into_iter().filter(|(field, _)| !of_follow(field));
    let certificates = certificates.filter_map(|(field, path)| Some(finding(field, validity(path?)?)));
    let stored = warn_stored(serve, !config.serves_only_stored_ledgers());
    secrets.chain(certificates).chain(stored).chain(warn_node_paths(serve)).collect()
}

/// Names only the keys: the value of `DATABASE` can have a password.
fn warn_node_paths(serve: &LedgerServe) -> Option<Finding> {
    let keys = (serve.source == LedgerSource::Captive).then(|| captive::keys_outside(&CaptiveSettings::of(serve)))?;
    let what = "outside storage_dir: a rebuild for another ledger deletes that state, so no other node may use it; \
                damage, an import and \"sluice ledger reset\" cause no rebuild there; use relative paths";
    (!keys.is_empty()).then(|| finding("core_config", format!("has {} {what}", keys.join(" and "))))
}

/// A warning about the time for which a file's certificates are valid.
#[cfg(feature = "ledger-tls")]
fn validity(path: &Path) -> Option<String> {
    sluice_runtime::access::tls::validity::warning_now(path)
}

/// A build without TLS reads no certificates.
#[cfg(not(feature = "ledger-tls"))]
fn validity(_path: &Path) -> Option<String> {
    None
}

/// Checks the files of a captive core. Another check finds missing keys.
fn check_captive(serve: &LedgerServe, findings: &mut Vec<Finding>) {
    let before = findings.len();
    readable("core_config", serve.core_config.as_deref(), findings);
    let unread = findings.len() > before || serve.core_config.is_none();
    let settings =
        CaptiveSettings { config: serve.core_config.clone().filter(|_| !unread), ..CaptiveSettings::of(serve) };
    for (field, error) in captive::check(&settings) {
        let what = error.to_string();
        let what = what.trim_prefix("captive source: ");
        let what = what.strip_prefix(field).map_or(what, str::trim_start);
        findings.push(finding(field, what.into()));
    }
}

fn check_upstream(serve: &LedgerServe, findings: &mut Vec<Finding>) {
    if let Some(path) = serve.upstream_token_file.as_deref() {
        let before = findings.len();
        readable("upstream_token_file", Some(path), findings);
        if let (true, Err(error)) = (findings.len() == before, token::read(path)) {
            findings.push(finding("upstream_token_file", error.to_string()));
        }
    }
    let list = serve.upstream_list();
    let urls = sluice_base::wire::url_list::split(&list);
    let urls = urls.into_iter().filter(|url| url.contains("://")).map(Url::parse).collect::<Result<Vec<_>, _>>();
    let url = match urls.map(|urls| urls.into_iter().max_by_key(|url| url.tls)).transpose() {
        // Another check finds a missing or invalid URL.
        None => return readable("upstream_ca", serve.upstream_ca.as_deref(), findings),
        Some(Ok(url)) => url,
        Some(Err(error)) => {
            findings.push(finding("upstream", error.to_string()));
            return readable("upstream_ca", serve.upstream_ca.as_deref(), findings);
        }
    };
    let before = findings.len();
    readable("upstream_ca", serve.upstream_ca.as_deref(), findings);
    if url.tls && findings.len() == before {
        let field = if serve.upstream_ca.is_some() { "upstream_ca" } else { "upstream" };
        let error = ClientTls::new(serve.upstream_ca.as_deref()).err();
        findings.extend(error.map(|error| finding(field, error.to_string())));
    }
}

/// Checks `file_dir`. It must not be the directory that this server writes, under any name.
fn check_dump(serve: &LedgerServe, findings: &mut Vec<Finding>) {
    // Another check finds a missing key.
    let Some(file_dir) = serve.file_dir.as_deref().filter(|path| !path.as_os_str().is_empty()) else { return };
    let segments = serve.segments_dir();
    if is_same(file_dir, &segments) || is_same(&names::directory_of_ledgers(file_dir), &segments) {
        findings.push(finding("file_dir", config::is_retention(file_dir)));
        return;
    }
    match std::fs::metadata(file_dir) {
        Err(error) => findings.push(finding(
            "file_dir",
            format!(
                "is \"{}\": {error}; name a directory of ledger-<sequence>.xdr, or a framed file",
                file_dir.display()
            ),
        )),
        Ok(metadata) if metadata.file_type().is_fifo() => {
            let path = file_dir.display();
            let what = format!(
                "is \"{path}\", a pipe: use the source \"pipe\" with the command \"cat {} >&3\"",
                quoted_path(file_dir)
            );
            findings.push(finding("file_dir", what));
        }
        Ok(metadata) if !metadata.is_file() && !metadata.is_dir() => readable("file_dir", Some(file_dir), findings),
        Ok(_) => {
            let first = (!serve.renumber() && serve.start_ledger > 0).then_some(serve.start_ledger);
            findings.extend(file::check(file_dir, first).err().map(|what| finding("file_dir", what)));
        }
    }
}

fn readable(field: &str, path: Option<&Path>, findings: &mut Vec<Finding>) {
    let Some(path) = path.filter(|path| !path.as_os_str().is_empty()) else { return };
    let why = match std::fs::metadata(path) {
        // To open a pipe could block.
        Ok(metadata) if !metadata.is_file() => "is not a regular file: name the correct file".to_string(),
        Ok(_) => match File::open(path) {
            Ok(_) => return,
            Err(error) => format!("{error}; {}", unread(&error)),
        },
        Err(error) => format!("{error}; {}", unread(&error)),
    };
    findings.push(finding(field, format!("is \"{}\": {why}", path.display())));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(serve: LedgerServe, folder: &Path) -> Vec<String> {
        let config = Config { ledger: config::Ledger { serve: Some(serve) }, ..Config::default() };
        let findings = check_files(&config);
        findings.iter().map(|finding| finding.to_string().replace(&folder.display().to_string(), "DIR")).collect()
    }

    #[test]
    fn the_servers_own_archive_is_no_source_under_any_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        std::fs::create_dir_all(at("data/ledgers")).expect("makes");
        std::os::unix::fs::symlink(at("data"), at("link")).expect("links");
        let serve = |file_dir: &str| LedgerServe {
            source: LedgerSource::File,
            data_dir: at("data"),
            file_dir: Some(at(file_dir)),
            ..LedgerServe::new("c")
        };
        for name in ["data", "data/ledgers", "data/./ledgers/", "link/ledgers", "data/../link/ledgers"] {
            let text = format!(
                "config ledger.serve: file_dir: is \"DIR/{name}\", where this server stores its own ledgers: copy them to another directory, and name that one"
            );
            assert_eq!(findings(serve(name), folder.path()), [text]);
        }
        // Before the first run there are only names to compare.
        let early = LedgerServe { data_dir: at("new"), ..serve("new/ledgers") };
        assert!(findings(early, folder.path())[0].contains("stores its own ledgers"));
        let text = "config ledger.serve: file_dir: is \"DIR/none\": No such file or directory (os error 2); name a directory of ledger-<sequence>.xdr, or a framed file";
        assert_eq!(findings(serve("none"), folder.path()), [text]);
    }

    #[test]
    fn all_missing_files_are_found() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        std::fs::write(at("file"), "x").expect("writes");
        let serve = LedgerServe { data_dir: at("file"), tokens: Some(at("file")), ..LedgerServe::new("c") };
        assert_eq!(
            findings(serve, folder.path()),
            [
                "config ledger.serve: tokens: \"DIR/file\" line 1: 1 characters, but a token has from 16 to 1024: \"openssl rand -hex 32\" makes one",
                "config ledger.serve: data_dir: is \"DIR/file\", which is not a directory: name a directory, or a path for a new one",
            ]
        );
        let captive =
            LedgerServe { source: LedgerSource::Captive, core_config: Some(at("no")), ..LedgerServe::new("c") };
        let captive = LedgerServe { core_binary: Some(at("none")), ..captive };
        assert_eq!(
            findings(captive, folder.path()),
            [
                "config ledger.serve: core_config: is \"DIR/no\": No such file or directory (os error 2); create it, or correct the path",
                "config ledger.serve: core_binary: DIR/none is not a program",
            ]
        );
        let follow = LedgerServe {
            source: LedgerSource::Follow,
            upstream: vec!["wss://core.example.net".into()],
            upstream_token_file: Some(folder.path().into()),
            upstream_ca: Some(at("file")),
            ..LedgerServe::new("c")
        };
        let ca = "config ledger.serve: upstream_ca: DIR/file: it has no certificate: it must be a PEM file with one or more certificates";
        assert_eq!(
            findings(follow.clone(), folder.path()),
            ["config ledger.serve: upstream_token_file: is \"DIR\": is not a regular file: name the correct file", ca]
        );
        let follow =
            LedgerServe { upstream: vec!["wss://a:b@c".into()], upstream_token_file: Some(at("file")), ..follow };
        assert_eq!(
            findings(follow, folder.path()),
            [
                "config ledger.serve: upstream: stream URL \"wss://hidden@c\": it has a user name, which sluice never sends: write ws://host:port or wss://host:port"
            ]
        );
    }
}
