//! Lets the node try the configuration that a start writes: it makes a database and buckets in a temporary directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process::privilege::Identity;
use sluice_base::sys::process::spawn;
use sluice_base::units::NANOS_PER_SECOND;
use toml::Table;

use super::needs::{FROM_PROTOCOL_23, LOG_FILE, STATE_KEYS, path_of, with_event_keys};
use crate::node::log_parser::{Line, RecentLines};

/// The real node took 0.1 s. It checks its settings first, so one that runs longer has accepted the file.
const RUN_NS_MAX: i64 = 20 * NANOS_PER_SECOND;
const CHECK: Duration = Duration::from_millis(5);
/// The node logs some dozen lines, and its quorum.
const LOG_BYTES_MAX: u64 = 1 << 20;
/// The name that the node's errors quote.
const CONFIG: &str = "core_config";
/// The key of a file that the node reads at each start, relative to its directory.
const CORRUPTION_FILE: &str = "PATH_TO_PROTOCOL_23_CORRUPTION_FILE";
/// Succeeds if the node could append to the file `$1`. It creates nothing.
const CAN_APPEND: &str =
    r#"if [ -e "$1" ]; then [ -w "$1" ] && [ ! -d "$1" ]; else [ -d "${1%/*}/" ] && [ -w "${1%/*}/" ]; fi"#;

/// The end of a command.
struct Ended {
    has_failed: bool,
    output: String,
}

/// Why the node refuses a configuration. It runs as `user`, or as this process. `storage` is its directory at a real start.
pub(super) fn refusal(
    binary: &Path,
    mut table: Table,
    storage: &Path,
    user: Option<&Identity>,
) -> io::Result<Option<String>> {
    // A check must not write to the node's log. So the node gets the path only if it will fail there, and say so.
    let log_file =
        path_of(&table, LOG_FILE, storage).filter(|path| !can_append(path, storage, user)).unwrap_or_default();
    table.insert(LOG_FILE.into(), log_file.to_string_lossy().as_ref().into());
    if let Some(path) = path_of(&table, CORRUPTION_FILE, storage) {
        table.insert(CORRUPTION_FILE.into(), path.to_string_lossy().as_ref().into());
    }
    for (key, value) in STATE_KEYS {
        table.insert(key.into(), value.into());
    }

    let directory = std::env::temp_dir().join(format!("sluice-node-{}", uuid::Uuid::new_v4()));
    // The file may hold a secret seed.
    DirBuilder::new().mode(0o700).create(&directory)?;
    let ended = new_db(binary, &table, &directory, user);
    let _ = fs::remove_dir_all(&directory);
    let Ended { has_failed, output } = ended?;

    let mut recent = RecentLines::default();
    for line in output.lines() {
        recent.note(&Line::parse(line.as_bytes()), 0);
    }
    Ok(has_failed.then(|| recent.explain("the node refuses it", 0).text))
}

fn can_append(path: &Path, storage: &Path, user: Option<&Identity>) -> bool {
    // The first start creates the storage directory. Another check judges that.
    if !path.exists() && std::path::absolute(storage).is_ok_and(|storage| path.parent() == Some(&storage)) {
        return true;
    }

    let mut test = spawn::command("/bin/sh");
    test.args(["-c", CAN_APPEND, "sh"]).arg(path).current_dir("/");
    as_user(&mut test, user).status().is_ok_and(|status| status.success())
}

fn as_user<'a>(command: &'a mut Command, user: Option<&Identity>) -> &'a mut Command {
    if let Some(identity) = user {
        command.uid(identity.user.as_raw()).gid(identity.group.as_raw());
    }
    command.stdin(Stdio::null())
}

/// `offline-info` would not do: without a database it ends before the node's last checks of its settings.
fn new_db(binary: &Path, table: &Table, directory: &Path, user: Option<&Identity>) -> io::Result<Ended> {
    // Root opens no path in the directory after it belongs to the user.
    let mut config = File::create_new(directory.join(CONFIG))?;
    let version_log = File::create_new(directory.join("version"))?;
    let log = File::create_new(directory.join("log"))?;
    if let Some(identity) = user {
        for path in [&directory.join(CONFIG), directory] {
            std::os::unix::fs::chown(path, Some(identity.user.as_raw()), None)?;
        }
    }
    let version = run(spawn::command(binary).arg("version").current_dir(directory), &version_log, user)?;
    // As in start.sh: an older node refuses these keys.
    let protocol = |line: &str| line.trim().strip_prefix("ledger protocol version:")?.trim().parse::<u32>().ok();
    let is_old = version.output.lines().find_map(protocol).is_some_and(|protocol| protocol < 23);
    let text = with_event_keys(table).map_err(io::Error::other)?;
    for line in text.lines().filter(|line| !is_old || !line.ends_with(FROM_PROTOCOL_23)) {
        writeln!(config, "{line}")?;
    }
    run(spawn::command(binary).args(["new-db", "--conf", CONFIG, "--console"]).current_dir(directory), &log, user)
}

/// The command's output passes through the empty file `log`.
fn run(command: &mut Command, log: &File, user: Option<&Identity>) -> io::Result<Ended> {
    let mut node = as_user(command, user).stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
    let end_ns = clock::monotonic_ns() + RUN_NS_MAX;
    while matches!(node.try_wait(), Ok(None)) && clock::monotonic_ns() < end_ns {
        clock::sleep(CHECK);
    }
    let has_failed = node.try_wait()?.is_some_and(|status| !status.success());
    let _ = node.kill();
    node.wait()?;

    let mut output = vec![0; log.metadata()?.len().min(LOG_BYTES_MAX) as usize];
    log.read_exact_at(&mut output, 0)?;
    Ok(Ended { has_failed, output: String::from_utf8_lossy(&output).into() })
}
