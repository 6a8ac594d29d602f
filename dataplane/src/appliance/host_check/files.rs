//! Files that the user of the process cannot read or change, and directories that another process has locked.

use std::path::{Path, PathBuf};

use super::{HostProblems, Writer, holder};
use crate::appliance::directories::give_access;
use crate::appliance::exit::Exit;
use crate::config::{Config, Finding, LedgerSource, SourceKind};
use crate::metrics::fields::counted;
use crate::needs;
use crate::sys::file;
use crate::sys::process::privilege;

/// The most directory entries that are checked.
const ENTRIES_MAX: usize = 100_000;

/// Checks who can read each file, and who uses each directory.
pub(super) fn look(config: &Config, writer: &Writer, problems: &mut HostProblems) {
    if let Writer::User(user) = writer {
        let rights = writer.rights();
        for (key, path) in read(config) {
            if let Err(barrier) = rights.may_read(&path) {
                let (shown, owner) = (path.display(), privilege::user_name(barrier.owner));
                let command = give_access(&user.name, &owner, "", "rX");
                let at =
                    if barrier.path == path { String::new() } else { format!(" at \"{}\"", barrier.path.display()) };
                problems.stop(
                    key,
                    format!(
                        "is \"{shown}\", which user {0} (process.user) may not read{at}: it belongs to user {owner}, mode {1:o}; run \"{command} {2}\"",
                        user.name,
                        barrier.mode,
                        barrier.path.display()
                    ),
                    Exit::Host,
                );
            }
        }
    }
    room(config, problems);
    for (key, directory) in locked(config) {
        foreign(&key, &directory, writer, problems);
        if file::is_locked(&directory).unwrap_or(false) {
            let holder = holder::of_lock(&directory);
            let who = holder.as_ref().map_or_else(|| "another process".to_string(), ToString::to_string);
            problems.taken(
                key,
                format!(
                    "is \"{}\", which {who} uses: stop that process, or set another directory",
                    directory.display()
                ),
                holder,
            );
        }
    }
}

/// Stores whose file system has no space for a segment, even after retention has deleted old ones. They would lose everything.
fn room(config: &Config, problems: &mut HostProblems) {
    for store in &config.stores {
        let whole = std::path::absolute(&store.path).unwrap_or_else(|_| store.path.clone());
        let Some(at) = whole.ancestors().find(|at| at.is_dir()) else { continue };
        let Ok(space) = file::space(at) else { continue };
        let bounded = store.retain.0 != 0 || store.free_min.0 != 0;
        let has = if bounded { space.total_bytes } else { space.available_bytes };
        if has >= store.segment.0 {
            continue;
        }
        let what = format!(
            "is {}, but the file system of \"{}\" has {} {}: sluice stores nothing until there is space for one segment; set a smaller segment, or free some space",
            store.segment,
            at.display(),
            needs::shown_free(has),
            if bounded { "in total" } else { "free" }
        );
        problems.warnings.push(Finding { key: format!("store \"{}\": segment", store.name), what });
    }
}

/// Files in a directory of sluice that it may not change, because another user ran sluice there before.
fn foreign(key: &str, directory: &Path, writer: &Writer, problems: &mut HostProblems) {
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    // The archive of ledgers opens every segment for writing, with the first rights of the process. A store skips a file that it cannot
    // open after the process has given up its rights.
    let ends = key.starts_with("ledger.serve");
    let rights = if ends { writer.rights_at_start() } else { Some(writer.rights()) };
    let Some(rights) = rights else { return };
    let files = entries.flatten().take(ENTRIES_MAX).map(|entry| entry.path()).filter(|path| path.is_file());
    let mut foreign = files.filter(|path| !rights.may_change(path));
    let Some(first) = foreign.next() else { return };
    let (count, user, shown) = (1 + foreign.count(), writer.name(), directory.display());
    let owner = std::fs::metadata(&first).map_or(0, |file| std::os::unix::fs::MetadataExt::uid(&file));
    let owner = privilege::user_name(owner);
    let command = give_access(&user, &owner, "-R ", "rwX");
    let what = format!(
        "\"{shown}\" has {} that user {user} may not change (the first, \"{}\", belongs to user {owner}): {}; run \"{command} {shown}\"",
        counted(count as u64, "file"),
        first.file_name().unwrap_or_default().display(),
        if ends { "run stops at the first one" } else { "files that an earlier process left open stay incomplete" }
    );
    match ends {
        true => problems.stop(key, what, Exit::Host),
        false => problems.warnings.push(Finding { key: key.to_string(), what }),
    }
}

/// Files that the process reads after it has changed its user.
fn read(config: &Config) -> Vec<(String, PathBuf)> {
    let mut files = Vec::new();
    let mut add = |key: String, path: Option<&Path>| {
        files.extend(path.filter(|path| path.exists()).map(|path| (key, path.to_path_buf())));
    };
    for feed in &config.feeds {
        for side in feed.sides.iter().filter(|side| side.source == SourceKind::File) {
            add(format!("feed \"{}\" side \"{}\": file", feed.name, side.name), side.file.as_deref());
        }
    }
    for serve in &config.ring.serves {
        add(format!("ring.serve \"{}\": key_file", serve.name), serve.key_file.as_deref());
    }
    for mirror in &config.ring.mirrors {
        add(format!("ring.mirror \"{}\": key_file", mirror.name), mirror.key_file.as_deref());
    }
    if let Some(serve) = &config.ledger.serve {
        let follows = serve.source == LedgerSource::Follow;
        for (key, path) in [
            ("cert", &serve.cert),
            ("key", &serve.key),
            ("tokens", &serve.tokens),
            ("upstream_token_file", &serve.upstream_token_file.clone().filter(|_| follows)),
            ("upstream_ca", &serve.upstream_ca.clone().filter(|_| follows)),
            ("core_config", &serve.core_config.clone().filter(|_| serve.source == LedgerSource::Captive)),
            ("file_dir", &serve.file_dir.clone().filter(|_| serve.source == LedgerSource::File)),
        ] {
            add(format!("ledger.serve: {key}"), path.as_deref());
        }
    }
    files
}

/// Directories that `run` locks.
fn locked(config: &Config) -> Vec<(String, PathBuf)> {
    let stores = config.stores.iter().map(|store| (format!("store \"{}\": path", store.name), store.path.clone()));
    let ledgers = config.ledger.serve.iter().map(|serve| ("ledger.serve: data_dir".to_string(), serve.segments_dir()));
    let reports = config.report.dir.iter().map(|directory| ("report: dir".to_string(), directory.clone()));
    stores.chain(ledgers).chain(reports).filter(|(_, directory)| directory.is_dir()).collect()
}
