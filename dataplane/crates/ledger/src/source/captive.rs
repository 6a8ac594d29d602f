//! stellar-core as a source: the server starts it with its own configuration, and forwards ledgers while core writes
//! them.

use std::ffi::{OsStr, OsString};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use sluice_base::sys::durable::{AtomicFile, Durability};
use sluice_base::sys::modes;
use sluice_base::sys::process::privilege::Identity;
use sluice_base::text_file;
use sluice_runtime::config::LedgerServe;
use toml::{Table, Value};

use self::needs::{
    FROM_PROTOCOL_23, STATE_KEYS, archive_commands, database_file, is_program, missing_program, with_event_keys,
};
use super::pipe::{PipeSource, SourceCommand, cpus};
use super::{Source, SourceError, described};
use crate::meta_stream::chain::Hex;
use crate::node::archives::Archives;
use crate::node::log_parser::{Cause, Failure};
use crate::node::output::NodeOutput;
use crate::node::{NodeHealth, marks};

mod needs;
mod trial;

/// The default name of core's program.
pub const BINARY: &str = "stellar-core";
/// Core's configuration, in the storage directory.
const CONFIG: &str = "captive-core.cfg";
/// An empty file in the storage directory, while core's database is known to be missing or incomplete.
const UNBUILT: &str = "captive-core.unbuilt";

/// Starts core. It continues from its database if that is not too far ahead. The server then ignores the ledgers before the first one.
const SCRIPT: &str = include_str!("captive/start.sh");
/// Runs in its place if the disk has no room for the configuration. So the server starts, and makes room as after any such end.
const SCRIPT_OF_FULL_DISK: &str = r#"echo "$2: No space left on device" >&2; exit 1"#;

/// A captive core.
#[derive(Clone, Debug)]
pub struct CaptiveSettings {
    /// The program; `None`: `stellar-core` on the PATH.
    pub binary: Option<PathBuf>,
    /// Core's own configuration.
    pub config: Option<PathBuf>,
    /// History archives in addition to those of the configuration.
    pub archives: Vec<String>,
    /// Core's working directory. It is created if it does not exist.
    pub storage: PathBuf,
    /// The first ledger; 0: the one after the latest checkpoint.
    pub start: u32,
    /// The network's passphrase, which the configuration must have too; `None`: that of the configuration.
    pub passphrase: Option<String>,
    /// Size of the pipe in bytes.
    pub pipe_bytes: usize,
    /// The CPUs on which core may run; empty: those of the thread that opens the source.
    pub cpus: Vec<usize>,
}

impl CaptiveSettings {
    /// The settings of a configuration.
    pub fn of(serve: &LedgerServe) -> CaptiveSettings {
        CaptiveSettings {
            binary: serve.core_binary.clone(),
            config: serve.core_config.clone(),
            archives: serve.history_archive_urls.clone(),
            storage: serve.storage_dir(),
            start: serve.start_ledger,
            passphrase: serve.network_passphrase.clone(),
            pipe_bytes: serve.pipe_size.0 as usize,
            cpus: Vec::new(),
        }
    }
}

/// How a captive core would be started.
#[derive(Debug)]
pub struct Prepared {
    binary: PathBuf,
    /// The configuration without the defaults for events.
    table: Table,
    config: String,
    passphrase: String,
}

fn refused(what: impl std::fmt::Display) -> SourceError {
    SourceError(format!("captive source: {what}"))
}

/// Checks everything that a captive core needs, and changes nothing.
///
/// # Errors
/// The error names the missing or wrong key.
pub fn prepare(settings: &CaptiveSettings) -> Result<Prepared, SourceError> {
    if settings.start == 1 {
        return Err(refused("start_ledger = 1: the first ledger of a network has no meta: begin with 2"));
    }
    let config = settings.config.as_ref();
    let config = config.ok_or_else(|| refused("core_config is missing: the path of stellar-core's configuration"))?;
    let binary = find_binary(settings.binary.as_deref())?;
    let text =
        text_file::read(config).map_err(|error| refused(format!("core_config {}: {error}", config.display())))?;
    let mut table: Table = text
        .parse()
        .map_err(|error| refused(format!("core_config {} is not valid TOML: {error}", config.display())))?;
    let passphrase = passphrase(&table, settings.passphrase.as_deref(), config)?;
    if !table.contains_key("QUORUM_SET") && !table.contains_key("VALIDATORS") {
        sluice_base::log::warn!(config = %config.display(), "neither QUORUM_SET nor VALIDATORS: core has no validators to follow");
    }
    if settings.start == 2 {
        // After new-db core is at ledger 1. Without this, a run from there applies the buckets of the latest checkpoint
        // and begins behind it.
        table.insert("CATCHUP_COMPLETE".into(), Value::Boolean(true));
    }
    if settings.start == 0 {
        // Both would move the beginning of a new database.
        table.remove("CATCHUP_COMPLETE");
        table.remove("CATCHUP_RECENT");
    }
    let config = complete(&mut table, &passphrase, &settings.archives, config)?;
    Ok(Prepared { binary, table, config, passphrase })
}

/// The keys of `core_config`. Another check reports a file that cannot be read.
fn own_keys(settings: &CaptiveSettings) -> Table {
    let text = settings.config.as_ref().filter(|path| path.is_file()).and_then(|path| text_file::read(path).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// The keys of `core_config` that put the node's state outside the storage directory.
pub(crate) fn keys_outside(settings: &CaptiveSettings) -> Vec<&'static str> {
    needs::keys_outside(&own_keys(settings), &settings.storage)
}

/// The paths of the node's database and buckets.
pub(crate) fn state_paths(settings: &CaptiveSettings) -> Vec<PathBuf> {
    needs::state_paths(&own_keys(settings), &settings.storage).into_iter().filter_map(|(_, path)| path).collect()
}

/// The node's own log file, if it has one.
pub fn log_file(settings: &CaptiveSettings) -> Option<PathBuf> {
    needs::path_of(&own_keys(settings), needs::LOG_FILE, &settings.storage)
}

/// The node's history archives; `None` if it would be refused.
pub(crate) fn archives(settings: &CaptiveSettings) -> Option<Archives> {
    Some(archives_in(&prepare(settings).ok()?.table, &settings.storage))
}

fn archives_in(table: &Table, storage: &Path) -> Archives {
    // `HistoryManager::getCheckpointFrequency`.
    let is_fast = table.get("ARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING") == Some(&Value::Boolean(true));
    Archives {
        commands: archive_commands(table),
        storage: storage.into(),
        checkpoint_ledgers: if is_fast { 8 } else { 64 },
    }
}

/// Why a node that passes [`check`] cannot work on this host, with this `PATH`. Runs the node, as `user` if one is given.
pub fn check_host(settings: &CaptiveSettings, path_variable: &OsStr, user: Option<&Identity>) -> Vec<String> {
    let Ok(Prepared { binary, table, .. }) = prepare(settings) else { return Vec::new() };
    let commands = archive_commands(&table).into_iter().chain(["gzip".into()]);
    let mut problems: Vec<String> =
        commands.filter_map(|command| missing_program(&command, &settings.storage, path_variable)).collect();
    problems.sort();
    problems.dedup();
    let untried = |error| Some(format!("cannot be tried with {} in a temporary directory: {error}", binary.display()));
    problems.extend(trial::refusal(&binary, table, &settings.storage, user).unwrap_or_else(untried));
    problems
}

/// The source's description, and its network's passphrase; `None` if it would be refused.
pub fn description(settings: &CaptiveSettings) -> Option<(String, String)> {
    let binary = find_binary(settings.binary.as_deref()).ok()?;
    let config = settings.config.as_ref()?;
    let table: Table = text_file::read(config).ok()?.parse().ok()?;
    let passphrase = passphrase(&table, settings.passphrase.as_deref(), config).ok()?;
    Some((described("captive", &binary.to_string_lossy()), passphrase))
}

/// All reasons to refuse a captive core, each with its key. As [`prepare`], but without `start` and missing keys, which
/// the configuration file alone shows.
pub fn check(settings: &CaptiveSettings) -> Vec<(&'static str, SourceError)> {
    let mut refusals: Vec<(&'static str, SourceError)> = Vec::new();
    refusals.extend(find_binary(settings.binary.as_deref()).err().map(|error| ("core_binary", error)));
    let Some(path) = &settings.config else { return refusals };
    let read = |error: &dyn std::fmt::Display| ("core_config", refused(format!("{}: {error}", path.display())));
    let mut table = match text_file::read(path) {
        Err(error) => return [refusals, vec![read(&error)]].concat(),
        Ok(text) => match text.parse::<Table>() {
            Err(error) => return [refusals, vec![read(&format!("is not valid TOML: {error}"))]].concat(),
            Ok(table) => table,
        },
    };
    let asked = settings.passphrase.as_deref();
    match passphrase(&table, asked, path) {
        Err(error) => refusals.push(("network_passphrase", error)),
        Ok(passphrase) => {
            let completed = complete(&mut table, &passphrase, &settings.archives, path);
            refusals.extend(completed.err().map(|error| ("core_config", error)));
        }
    }
    refusals
}

/// A source that runs stellar-core. Creates its storage directory and writes its configuration there.
///
/// # Errors
/// As [`prepare`], and the storage directory's.
pub fn open(settings: &CaptiveSettings) -> Result<Box<dyn Source>, SourceError> {
    open_node(settings, 0, None)
}

/// As [`open`]. A node that is far before the configured `start_ledger` is rebuilt, and replays nothing.
pub(crate) fn open_node(
    settings: &CaptiveSettings,
    start_ledger: u32,
    health: Option<&NodeHealth>,
) -> Result<Box<dyn Source>, SourceError> {
    let Prepared { binary, table, config, passphrase } = prepare(settings)?;
    let config = with_peer_port(config)?;
    let storage = std::path::absolute(&settings.storage).unwrap_or_else(|_| settings.storage.clone());
    let path = storage.join(CONFIG);
    let script = match mark_first_start(&storage, &path, &table).and_then(|()| write_config(&path, &config)) {
        Ok(()) => SCRIPT,
        Err(error) if error.kind() == ErrorKind::StorageFull && storage.is_dir() && health.is_some() => {
            SCRIPT_OF_FULL_DISK
        }
        Err(error) => return Err(refused(format!("storage_dir {}: {error}", storage.display()))),
    };
    let reset = health.and_then(|health| std::path::absolute(health.directory().join(marks::RESET)).ok());
    let mut arguments: Vec<OsString> = vec!["-c".into(), script.into(), "captive-core".into()];
    arguments.extend([binary.clone().into(), path.into(), settings.start.to_string().into()]);
    arguments.extend([UNBUILT.into(), FROM_PROTOCOL_23.into(), start_ledger.to_string().into()]);
    arguments.extend([reset.unwrap_or_default().into(), needs::keys_outside(&table, &storage).join(" and ").into()]);
    let good_hash = health.and_then(NodeHealth::hash_since_reset).map(|hash| Hex(&hash).to_string());
    arguments.extend([database_file(&table).unwrap_or_default().into(), good_hash.unwrap_or_default().into()]);
    let archives = archives_in(&table, &storage);
    let output = health.map(|health| listen(health, archives)).transpose()?;
    let command = SourceCommand {
        kind: "captive",
        name: binary.to_string_lossy().into_owned(),
        program: "/bin/sh".into(),
        arguments,
        directory: Some(storage),
        pipe_bytes: settings.pipe_bytes,
        cpus: cpus(&settings.cpus),
        passphrase: Some(passphrase),
        first: Some(settings.start).filter(|&start| start > 0),
        output,
    };
    Ok(Box::new(PipeSource::new(command)))
}

/// Starts the reader of the node's log. A node that can start no download would only wait, so that is a failure at once.
fn listen(health: &NodeHealth, archives: Archives) -> Result<NodeOutput, SourceError> {
    let missing = |command: &String| missing_program(command, &archives.storage, &std::env::var_os("PATH")?);
    let all_missing: Option<Vec<String>> = archives.commands.iter().map(missing).collect();
    if let Some(text) = all_missing.and_then(|mut texts| texts.pop()) {
        sluice_base::log::error!("{text}");
        health.fail(Failure { cause: Cause::Archive, text });
    }
    NodeOutput::start(health, Some(archives)).map_err(|error| refused(format!("no thread: {error}")))
}

/// Adds an unused port for other nodes to the configuration. Core listens on 11625 by default, so a second core on the host would fail.
/// Core does not accept port 0.
fn with_peer_port(config: String) -> Result<String, SourceError> {
    if config.parse::<Table>().is_ok_and(|table| table.contains_key("PEER_PORT")) {
        return Ok(config);
    }
    let free = std::net::TcpListener::bind(("0.0.0.0", 0)).and_then(|listener| listener.local_addr());
    let port = free.map_err(|error| refused(format!("no free port for PEER_PORT: {error}")))?.port();
    // Before the first table.
    Ok(format!("PEER_PORT = {port}\n{config}"))
}

/// The program as an absolute path: core runs in another directory.
fn find_binary(binary: Option<&Path>) -> Result<PathBuf, SourceError> {
    let name = binary.unwrap_or(Path::new(BINARY));
    if name.components().count() > 1 {
        let path = std::path::absolute(name).unwrap_or_else(|_| name.to_path_buf());
        return match is_program(&path) {
            true => Ok(path),
            false => Err(refused(format!("core_binary {} is not a program", name.display()))),
        };
    }
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let mut found = std::env::split_paths(&paths).map(|directory| directory.join(name));
    let found = found.find(|path| is_program(path));
    found.ok_or_else(|| refused(format!("core_binary {} is not on the PATH: write its path", name.display())))
}

/// The network's passphrase: configuration and request must agree.
fn passphrase(table: &Table, asked: Option<&str>, path: &Path) -> Result<String, SourceError> {
    let own = match table.get("NETWORK_PASSPHRASE") {
        None => None,
        Some(Value::String(text)) if !text.is_empty() => Some(text.as_str()),
        Some(_) => return Err(refused(format!("{}: NETWORK_PASSPHRASE is not a text", path.display()))),
    };
    match (own, asked) {
        (Some(own), Some(asked)) if own != asked => Err(refused(format!(
            "network_passphrase is \"{asked}\", but {} has NETWORK_PASSPHRASE = \"{own}\": another network",
            path.display()
        ))),
        (Some(passphrase), _) | (None, Some(passphrase)) => Ok(passphrase.into()),
        (None, None) => {
            Err(refused(format!("{} has no NETWORK_PASSPHRASE, and network_passphrase is missing", path.display())))
        }
    }
}

/// The configuration for core: its own keys, the archives, and the keys that a captive core needs.
fn complete(table: &mut Table, passphrase: &str, archives: &[String], path: &Path) -> Result<String, SourceError> {
    for forbidden in ["METADATA_OUTPUT_STREAM", "NODE_IS_VALIDATOR"] {
        let harmless = table.get(forbidden).is_none_or(|value| *value == Value::Boolean(false));
        if !harmless {
            let what = "is not for a captive core: remove it";
            return Err(refused(format!("{}: {forbidden} {what}", path.display())));
        }
    }
    let defaults = [
        ("NETWORK_PASSPHRASE", Value::String(passphrase.into())),
        // Log lines go to our output, not to a file.
        (needs::LOG_FILE, Value::String(String::new())),
        // No control port by default: a second core on the host would find it in use.
        ("HTTP_PORT", Value::Integer(0)),
    ];
    for (key, value) in defaults.into_iter().chain(STATE_KEYS.map(|(key, path)| (key, path.into()))) {
        table.entry(key).or_insert(value);
    }
    let history = table.entry("HISTORY").or_insert_with(|| Value::Table(Table::new()));
    let Value::Table(history) = history else {
        return Err(refused(format!("{}: HISTORY is not a table", path.display())));
    };
    for (index, archive) in archives.iter().enumerate() {
        let mut entry = Table::new();
        entry.insert("get".into(), Value::String(fetch(archive)?));
        history.insert(format!("sluice{index}"), Value::Table(entry));
    }
    if history.is_empty() {
        table.remove("HISTORY");
    }
    if archive_commands(table).is_empty() {
        let what = "history_archive_urls is missing, and there is no HISTORY in";
        return Err(refused(format!("{what} {}: core catches up from a history archive", path.display())));
    }
    with_event_keys(table).map_err(|error| refused(format!("{}: {error}", path.display())))
}

/// The command with which core fetches a file of an archive. Core splits it at its spaces, and may run it in a shell.
fn fetch(archive: &str) -> Result<String, SourceError> {
    let plain = archive.chars().all(|c| c.is_ascii_alphanumeric() || "-._~:/@%+=,".contains(c));
    let web = archive.starts_with("https://") || archive.starts_with("http://");
    if !plain || !web {
        return Err(refused(format!("history_archive_urls: \"{archive}\" is not a plain http or https URL")));
    }
    Ok(format!("curl -sf {}/{{0}} -o {{1}}", archive.trim_end_matches('/')))
}

/// Creates the storage directory, and notes there if core cannot have a database: it never ran, and SQLite's file is missing.
fn mark_first_start(storage: &Path, path: &Path, table: &Table) -> std::io::Result<()> {
    modes::create_top_folder(storage)?;
    match !path.exists() && database_file(table).is_some_and(|file| !storage.join(file).exists()) {
        true => modes::create_file(&storage.join(UNBUILT)).map(drop),
        false => Ok(()),
    }
}

fn write_config(path: &Path, config: &str) -> std::io::Result<()> {
    // It may hold a secret seed.
    let mut new = AtomicFile::create_with_mode(&path.with_extension("cfg.tmp"), 0o600)?;
    new.file().write_all(b"# Written by sluice from core_config. Change that file, not this one.\n")?;
    new.file().write_all(config.as_bytes())?;
    new.commit(path, Durability::None).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const CORE_CONFIG: &str = r#"
NETWORK_PASSPHRASE = "Made Up Network ; 2026"
UNSAFE_QUORUM = true

[[HOME_DOMAINS]]
HOME_DOMAIN = "example.org"
QUALITY = "MEDIUM"

[[VALIDATORS]]
NAME = "one"
HOME_DOMAIN = "example.org"
PUBLIC_KEY = "GDKXE2OZMJIPOSLNA6N6F2BVCI3O777I2OOC4BV7VOYUEHYX7RTRYA7Y"
ADDRESS = "127.0.0.1:11625"
"#;

    fn settings(directory: &Path, config: &str) -> CaptiveSettings {
        let path = directory.join("core.cfg");
        fs::write(&path, config).expect("written");
        CaptiveSettings {
            binary: Some("/bin/true".into()),
            config: Some(path),
            archives: vec!["https://history.example.org/core_1/".into()],
            storage: directory.join("storage/captive-core"),
            start: 100,
            passphrase: None,
            pipe_bytes: 1 << 20,
            cpus: Vec::new(),
        }
    }

    fn refusal(settings: &CaptiveSettings) -> String {
        prepare(settings).expect_err("refused").to_string()
    }

    #[test]
    fn a_configuration_is_completed_and_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let settings = settings(directory.path(), CORE_CONFIG);
        let source = open(&settings).expect("a source");
        assert_eq!(source.description(), "captive /bin/true");
        assert_eq!(source.network(), super::super::network_of(Some("Made Up Network ; 2026")));
        let path = settings.storage.join(CONFIG);
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        let table: Table = fs::read_to_string(path).expect("readable").parse().expect("TOML");
        let text = |key: &str| table[key].as_str().map(String::from);
        assert_eq!(text("DATABASE").as_deref(), Some("sqlite3://stellar.db"));
        assert_eq!(text("NETWORK_PASSPHRASE").as_deref(), Some("Made Up Network ; 2026"));
        assert_eq!((table["HTTP_PORT"].as_integer(), table["UNSAFE_QUORUM"].as_bool()), (Some(0), Some(true)));
        assert!(table["PEER_PORT"].as_integer().is_some_and(|port| port > 0 && port != 11_625), "a port of its own");
        assert!(!table.contains_key("CATCHUP_COMPLETE"));
        let get = table["HISTORY"]["sluice0"]["get"].as_str();
        assert_eq!(get, Some("curl -sf https://history.example.org/core_1/{0} -o {1}"));
        assert_eq!(table["VALIDATORS"].as_array().map(Vec::len), Some(1));

        let own = format!(
            "DATABASE = \"sqlite3://own.db\"\nHTTP_PORT = 11626\n{CORE_CONFIG}\n[HISTORY.own]\nget = \"cp /a/{{0}} {{1}}\"\n"
        );
        let settings = CaptiveSettings { archives: Vec::new(), ..self::settings(directory.path(), &own) };
        let table: Table = prepare(&settings).expect("complete by itself").config.parse().expect("TOML");
        assert_eq!(table["DATABASE"].as_str(), Some("sqlite3://own.db"), "its own keys stay");
        assert_eq!(
            (table["HTTP_PORT"].as_integer(), table["HISTORY"].as_table().map(Table::len)),
            (Some(11626), Some(1))
        );
    }

    #[test]
    fn errors_name_the_missing_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let settings = settings(directory.path(), CORE_CONFIG);
        assert!(prepare(&settings).is_ok());
        assert!(!settings.storage.exists(), "a check changes nothing");
        let changed = |change: fn(&mut CaptiveSettings)| {
            let mut settings = settings.clone();
            change(&mut settings);
            refusal(&settings)
        };
        assert!(changed(|settings| settings.start = 1).contains("begin with 2"));
        assert!(changed(|settings| settings.config = None).contains("core_config is missing"));
        assert!(changed(|settings| settings.config = Some("/no/such.cfg".into())).contains("/no/such.cfg"));
        assert!(changed(|settings| settings.archives.clear()).contains("history_archive_urls is missing"));
        assert!(
            changed(|settings| settings.binary = Some("/no/such/core".into())).contains("core_binary /no/such/core")
        );
        assert!(changed(|settings| settings.binary = Some("no-such-core-anywhere".into())).contains("not on the PATH"));
        assert!(changed(|settings| settings.binary = Some("/etc/passwd".into())).contains("is not a program"));
        for archive in ["ftp://x", "https://x/$(reboot)", "https://x y", "https://x;y", "https://x'"] {
            let settings = CaptiveSettings { archives: vec![archive.into()], ..settings.clone() };
            assert!(refusal(&settings).contains("not a plain http or https URL"), "{archive}");
        }
        let on_path = CaptiveSettings { binary: Some("sh".into()), ..settings };
        assert!(prepare(&on_path).expect("on the PATH").binary.is_absolute());
    }

    #[test]
    fn a_check_reports_all_errors_with_their_keys() {
        let directory = tempfile::tempdir().expect("a directory");
        let settings = settings(directory.path(), CORE_CONFIG);
        assert!(check(&settings).is_empty());
        let keys = |settings: &CaptiveSettings| check(settings).iter().map(|(key, _)| *key).collect::<Vec<_>>();
        let bad = CaptiveSettings {
            binary: Some("/no/such/core".into()),
            passphrase: Some("Another".into()),
            ..settings.clone()
        };
        assert_eq!(keys(&bad), ["core_binary", "network_passphrase"]);
        assert_eq!(keys(&CaptiveSettings { config: Some("/no/such".into()), ..bad }), ["core_binary", "core_config"]);
        let validator = self::settings(directory.path(), &format!("NODE_IS_VALIDATOR = true\n{CORE_CONFIG}"));
        assert_eq!(keys(&validator), ["core_config"]);
        assert!(!settings.storage.exists(), "a check changes nothing");
    }

    #[test]
    fn the_passphrase_is_read_and_compared() {
        let directory = tempfile::tempdir().expect("a directory");
        let with = |config: &str, asked: Option<&str>| {
            let settings = settings(directory.path(), config);
            prepare(&CaptiveSettings { passphrase: asked.map(String::from), ..settings })
                .map(|prepared| prepared.passphrase)
                .map_err(|error| error.to_string())
        };
        let own = "Made Up Network ; 2026";
        assert_eq!(with(CORE_CONFIG, None).as_deref(), Ok(own));
        assert_eq!(with(CORE_CONFIG, Some(own)).as_deref(), Ok(own));
        let mismatch = with(CORE_CONFIG, Some("Another")).expect_err("another network");
        assert!(mismatch.contains("\"Another\"") && mismatch.contains(own), "{mismatch}");
        assert_eq!(with("", Some("Given")).as_deref(), Ok("Given"), "completed");
        assert!(with("", None).expect_err("none").contains("has no NETWORK_PASSPHRASE"));
        for config in ["NETWORK_PASSPHRASE = 7", "NETWORK_PASSPHRASE = \"\"", "[NETWORK_PASSPHRASE]"] {
            assert!(with(config, None).expect_err(config).contains("is not a text"), "{config}");
        }
        assert_eq!(with("NETWORK_PASSPHRASE='a \"quoted\" one' # comment", None).as_deref(), Ok("a \"quoted\" one"));
        assert!(with("NETWORK_PASSPHRASE = ", None).expect_err("no TOML").contains("is not valid TOML"));
        for line in ["METADATA_OUTPUT_STREAM = \"x\"", "NODE_IS_VALIDATOR = true"] {
            let error = with(&format!("{line}\n{CORE_CONFIG}"), None).expect_err(line);
            assert!(error.contains("is not for a captive core"), "{error}");
        }
        assert!(with(&format!("NODE_IS_VALIDATOR = false\n{CORE_CONFIG}"), None).is_ok());
    }
}
