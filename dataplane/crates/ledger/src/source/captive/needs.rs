//! The places and programs that a node's configuration names, and its defaults.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use toml::{Table, Value};

/// The keys for the node's state, with their defaults. These are in the storage directory.
pub(super) const STATE_KEYS: [(&str, &str); 2] = [("DATABASE", "sqlite3://stellar.db"), ("BUCKET_DIR_PATH", "buckets")];

/// The key of the node's own log file.
pub(super) const LOG_FILE: &str = "LOG_FILE_PATH";

/// Marks a line of the configuration that the script deletes for an older core.
pub(super) const FROM_PROTOCOL_23: &str = "# default from protocol 23";
/// The keys for events that stellar-rpc switches on, each with the end of its line. Core's own default is false.
const EVENT_KEYS: [(&str, &str); 4] = [
    ("EMIT_CLASSIC_EVENTS", FROM_PROTOCOL_23),
    ("BACKFILL_RESTORE_META", FROM_PROTOCOL_23),
    ("ENABLE_SOROBAN_DIAGNOSTIC_EVENTS", "# default"),
    ("EMIT_SOROBAN_TRANSACTION_META_EXT_V1", "# default"),
];

/// The text of a configuration, with the defaults for events.
pub(super) fn with_event_keys(table: &Table) -> Result<String, toml::ser::Error> {
    let events = EVENT_KEYS.iter().filter(|(key, _)| !table.contains_key(*key));
    // Before the first table.
    Ok(events.map(|(key, end)| format!("{key} = true {end}\n")).chain([toml::to_string(table)?]).collect())
}

/// SQLite's file, as a complete configuration names it. A database server has none.
pub(super) fn database_file(table: &Table) -> Option<&str> {
    table.get("DATABASE")?.as_str()?.strip_prefix("sqlite3://")
}

/// The absolute path of the file that a key names. The node runs in `storage`.
pub(super) fn path_of(table: &Table, key: &str, storage: &Path) -> Option<PathBuf> {
    let path = table.get(key)?.as_str().filter(|path| !path.is_empty())?;
    std::path::absolute(storage.join(path)).ok()
}

/// Each key for the node's state with its real path. A database server has none.
pub(super) fn state_paths(table: &Table, storage: &Path) -> [(&'static str, Option<PathBuf>); 2] {
    STATE_KEYS.map(|(key, default)| {
        let value = table.get(key).and_then(Value::as_str).unwrap_or(default);
        let path = if key == "DATABASE" { value.strip_prefix("sqlite3://") } else { Some(value) };
        (key, path.map(|path| resolved(&storage.join(path))))
    })
}

/// The keys whose state is outside the storage directory.
pub(super) fn keys_outside(table: &Table, storage: &Path) -> Vec<&'static str> {
    let is_outside = |path: Option<PathBuf>| path.is_none_or(|path| !path.starts_with(resolved(storage)));
    state_paths(table, storage).into_iter().filter_map(|(key, path)| is_outside(path).then_some(key)).collect()
}

/// A path without symbolic links and `..`. Its end may not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let mut real = PathBuf::new();
    for part in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        match part {
            Component::ParentDir => _ = real.pop(),
            part => real.push(part),
        }
        real = real.canonicalize().unwrap_or(real);
    }
    real
}

/// The command of each history archive. Stellar's own files have them in `[[VALIDATORS]]`.
pub(super) fn archive_commands(table: &Table) -> Vec<String> {
    let named = table.get("HISTORY").and_then(Value::as_table).into_iter().flat_map(Table::values);
    let validators = table.get("VALIDATORS").and_then(Value::as_array).into_iter().flatten();
    let commands = named.map(|archive| archive.get("get")).chain(validators.map(|validator| validator.get("HISTORY")));
    commands.filter_map(|command| Some(command?.as_str()?.to_string())).collect()
}

pub(super) fn is_program(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// Names the program of a download command, if a node with this `PATH` cannot start it.
pub(super) fn missing_program(command: &str, storage: &Path, path_variable: &std::ffi::OsStr) -> Option<String> {
    let name = command.split_whitespace().next()?;
    let is_found = match name.contains('/') {
        true => is_program(&storage.join(name)),
        false => std::env::split_paths(path_variable).any(|directory| is_program(&directory.join(name))),
    };
    (!is_found)
        .then(|| format!("the node needs {name} for its history archives, but it is not on the PATH: install it"))
}
