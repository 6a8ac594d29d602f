//! Lets the node parse its configuration, with a database and buckets in a temporary directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use toml::Table;

use super::needs::STATE_KEYS;
use crate::ledger::node::log_parser::{Cause, Line, RecentLines};
use crate::sys::clock;
use crate::sys::process::privilege::Identity;
use crate::units::NANOS_PER_SECOND;

/// The real node took 0.1 s. It parses first, so one that runs longer has accepted the file.
const RUN_NS_MAX: i64 = 20 * NANOS_PER_SECOND;
const CHECK: Duration = Duration::from_millis(5);
/// The node logs some dozen lines, and its quorum.
const LOG_BYTES_MAX: u64 = 1 << 20;
/// The name that the node's errors quote.
const CONFIG: &str = "core_config";

/// Why the node refuses a configuration. It runs as `user`, or as this process.
pub(super) fn refusal(binary: &Path, mut table: Table, user: Option<&Identity>) -> io::Result<Option<String>> {
    for (key, value) in STATE_KEYS.into_iter().chain([("LOG_FILE_PATH", "")]) {
        table.insert(key.into(), value.into());
    }
    let directory = std::env::temp_dir().join(format!("sluice-node-{}", uuid::Uuid::new_v4()));
    // The file may hold a secret seed.
    DirBuilder::new().mode(0o700).create(&directory)?;
    let log = offline_info(binary, &table, &directory, user);
    let _ = fs::remove_dir_all(&directory);
    let mut recent = RecentLines::default();
    for line in BufReader::new(log?.take(LOG_BYTES_MAX)).split(b'\n') {
        recent.note(&Line::parse(&line?), 0);
    }
    // With a good file the node fails too, because it has no database.
    let failure = recent.explain("the node refuses it", 0);
    Ok((failure.cause == Cause::Configuration).then_some(failure.text))
}

/// Returns the node's log.
fn offline_info(binary: &Path, table: &Table, directory: &Path, user: Option<&Identity>) -> io::Result<File> {
    fs::write(directory.join(CONFIG), toml::to_string(table).map_err(io::Error::other)?)?;
    let mut command = Command::new(binary);
    command.args(["offline-info", "--conf", CONFIG]).current_dir(directory);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(directory.join("log"))?);
    let log = File::open(directory.join("log"))?;
    if let Some(identity) = user {
        for path in [&directory.join(CONFIG), directory] {
            std::os::unix::fs::chown(path, Some(identity.user.as_raw()), None)?;
        }
        command.uid(identity.user.as_raw()).gid(identity.group.as_raw());
    }
    let mut node = command.spawn()?;
    let end_ns = clock::monotonic_ns() + RUN_NS_MAX;
    while matches!(node.try_wait(), Ok(None)) && clock::monotonic_ns() < end_ns {
        clock::sleep(CHECK);
    }
    let _ = node.kill();
    node.wait()?;
    Ok(log)
}
