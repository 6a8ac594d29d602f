//! The places and programs that a node's configuration names.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use toml::{Table, Value};

/// The keys for the node's state, with their defaults. These are in the storage directory.
pub(super) const STATE_KEYS: [(&str, &str); 2] = [("DATABASE", "sqlite3://stellar.db"), ("BUCKET_DIR_PATH", "buckets")];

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
