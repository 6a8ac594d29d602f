//! Files that the user of the process cannot read or change, and directories that another process has locked.

use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::sys::process::privilege;
use sluice_base::units::{quoted_path, size_text};
use sluice_host::needs;
use sluice_host::needs::verdict::{self, Disk, DiskSpace};
use sluice_runtime::config::{Config, Finding, LedgerSource, SourceKind};
use sluice_runtime::metrics::fields::counted;

use super::service::paths::Use;
use super::start::Start;
use super::{HostProblems, Writer, holder};
use crate::appliance::directories::{self, give_access};
use crate::appliance::exit::Exit;

/// The most directory entries that are checked.
pub(super) const ENTRIES_MAX: usize = 100_000;

/// Checks who can read each file, and who uses each directory.
pub(super) fn check(config: &Config, start: &Start, writer: &Writer, problems: &mut HostProblems) {
    for (key, path, how) in read(config) {
        if let Some(what) = refused(&path, how, start, writer) {
            problems.stop(key, what, Exit::Host);
        } else if let Some(service) = start.service().filter(|_| how == Use::ReadSecret) {
            problems.warnings.extend(service.shares_secret(&path, &writer.name()).map(|what| Finding { key, what }));
        }
    }
    programs(config, start, writer, problems);
    outputs(config, start, writer, problems);
    room(config, problems);
    for (key, directory) in locked(config) {
        if !start.service().is_some_and(|service| service.gets(&directory)) {
            foreign(&key, &directory, writer, problems);
        }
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

/// Why the process cannot use a file.
pub(super) fn refused(path: &Path, how: Use, start: &Start, writer: &Writer) -> Option<String> {
    let (user, rights) = (writer.name(), writer.rights());
    if let Some(service) = start.service() {
        let opens_all = how != Use::Run && writer.rights_at_start().is_none() && service.hiding(path).is_none();
        return service.refuses(path, how, (&user, &rights)).filter(|_| !opens_all);
    }
    // The check of the file has opened it with the rights of this process.
    let is_tried = matches!(writer, Writer::Own) && how != Use::Run;
    let barrier = how.barrier(&rights, path).filter(|_| !is_tried)?;
    let (owner, at) = (privilege::user_name(barrier.owner), barrier.path.display());
    let remedy = match give_access(&user, &owner, "", "rX").filter(|_| how != Use::Run) {
        Some(command) => format!("run \"{command} {}\"", quoted_path(&barrier.path)),
        None => "change its group or its mode".into(),
    };
    Some(format!(
        "is \"{}\", which user {user}{} may not {}{}: it belongs to user {owner}, mode {:o}; {remedy}",
        path.display(),
        if matches!(writer, Writer::User(_)) { " (process.user)" } else { "" },
        how.verb(),
        if barrier.path == path { String::new() } else { format!(" at \"{at}\"") },
        barrier.mode
    ))
}

/// The program of the ledger node.
fn programs(config: &Config, start: &Start, writer: &Writer, problems: &mut HostProblems) {
    let problem = |program: &Path| match program.try_exists() {
        Ok(false) => {
            Some(format!("is \"{}\", which does not exist: install it, or correct the path", program.display()))
        }
        _ => refused(program, Use::Run, start, writer),
    };
    let Some(serve) = &config.ledger.serve else { return };
    // The service has looked up a plain name in its own PATH. The caller can have another one.
    let unfound = serve.core_binary.as_deref().filter(|name| name.is_relative() && start.service().is_some());
    if let (LedgerSource::Captive, Some(name)) = (serve.source, unfound) {
        let what = format!("is \"{}\", which is not in the PATH of {}: write its path", name.display(), start.name());
        return problems.expected("ledger.serve: core_binary", what);
    }
    let (key, program) = match serve.source {
        // The check of the file reports a missing one.
        LedgerSource::Captive => ("core_binary", serve.core_binary.as_deref().filter(|program| program.exists())),
        LedgerSource::Pipe => ("pipe_cmd", serve.pipe_cmd.as_deref().and_then(first_program)),
        _ => return,
    };
    if !Path::new("/bin/sh").exists() {
        problems
            .expected(format!("ledger.serve: {key}"), "is started by /bin/sh, which does not exist: install a shell");
    }
    if let Some(what) = program.and_then(problem) {
        problems.expected(format!("ledger.serve: {key}"), what);
    }
}

/// The program of a shell command, if the command begins with its plain absolute path.
fn first_program(command: &str) -> Option<&Path> {
    let word = command.split_whitespace().find(|word| *word != "exec")?;
    let is_plain = word.chars().all(|character| character.is_alphanumeric() || "/._-+".contains(character));
    (word.starts_with('/') && is_plain).then(|| Path::new(word))
}

/// The directories in which the service writes. For the caller, the check of the file has tried them.
fn outputs(config: &Config, start: &Start, writer: &Writer, problems: &mut HostProblems) {
    let Some(service) = start.service() else { return };
    let (user, rights) = (writer.name(), writer.rights());
    for place in directories::written(config) {
        if let Some(what) = service.cannot_write(&place, (&user, &rights)) {
            problems.stop(place.key, what, Exit::Host);
        }
    }
}

/// Stores and ledger archives whose file system is too small or too full. `run` starts, and loses data when the disk is full.
fn room(config: &Config, problems: &mut HostProblems) {
    for need in verdict::disks(config) {
        let whole = std::path::absolute(need.directory).unwrap_or_else(|_| need.directory.into());
        let Some(at) = whole.ancestors().find(|at| at.is_dir()) else { continue };
        let Ok(space) = file::space(at) else { continue };
        let (free, total, at) = (space.available_bytes, space.total_bytes, at.display());
        let own = needs::stored_bytes(need.directory);
        let (key, what) = match verdict::disk(&need, DiskSpace { free, total, own }) {
            Disk::Fits => continue,
            Disk::Short { missing } => {
                let (segment, free, missing) = (size_text(need.segment), size_text(free), size_text(missing));
                let needs = if need.free_min == 0 { "two segments" } else { "two segments and free_min" };
                let what = format!(
                    "is {segment}, but the file system of \"{at}\" has {free} free: {needs} need {missing} more; set a smaller segment, or free some space"
                );
                (need.segment_key, what)
            }
            Disk::LimitTooHigh { room } => {
                let (keep, room) = (size_text(need.keep), size_text(room));
                (
                    need.keep_key,
                    format!(
                        "is {keep}, but segments can have only {room} in the file system of \"{at}\": set a lower limit"
                    ),
                )
            }
        };
        problems.warnings.push(Finding { key: format!("{}: {key}", need.section), what });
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
    // The next holder of a lock replaces its file.
    let mut foreign = files.filter(|path| !rights.may_change(path) && !is_lock(path) && !is_left_by_repair(path));
    let Some(first) = foreign.next() else { return };
    let (count, user, shown) = (1 + foreign.count(), writer.name(), directory.display());
    let owner = std::fs::metadata(&first).map_or(0, |file| std::os::unix::fs::MetadataExt::uid(&file));
    let owner = privilege::user_name(owner);
    let remedy = match give_access(&user, &owner, "-R ", "rwX") {
        Some(command) => format!("run \"{command} {}\"", quoted_path(directory)),
        None => format!("run sluice as user {owner}"),
    };
    let what = format!(
        "\"{shown}\" has {} that user {user} may not change (the first, \"{}\", belongs to user {owner}): {}; {remedy}",
        counted(count as u64, "file"),
        first.file_name().unwrap_or_default().display(),
        if ends { "run stops at the first one" } else { "files that an earlier process left open stay incomplete" }
    );
    match ends {
        true => problems.stop(key, what, Exit::Host),
        false => problems.doubt(key, what),
    }
}

/// `ledger reset` and `ledger take-back` leave these files, often as root. A server never opens them.
fn is_left_by_repair(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == "node-reset" || name.as_encoded_bytes().starts_with(b"taken-back-"))
}

pub(super) fn is_lock(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".sluice."))
}

/// Files that the process reads after it has changed its user.
fn read(config: &Config) -> Vec<(String, PathBuf, Use)> {
    let mut files = Vec::new();
    let mut add = |key: String, path: Option<&Path>, how: Use| {
        files.extend(path.filter(|path| path.exists()).map(|path| (key, path.to_path_buf(), how)));
    };
    for feed in &config.feeds {
        for side in feed.sides.iter().filter(|side| side.source == SourceKind::File) {
            add(format!("feed \"{}\" side \"{}\": file", feed.name, side.name), side.file.as_deref(), Use::Read);
        }
    }
    for serve in &config.ring.serves {
        add(format!("ring.serve \"{}\": key_file", serve.name), serve.key_file.as_deref(), Use::ReadSecret);
    }
    for mirror in &config.ring.mirrors {
        add(format!("ring.mirror \"{}\": key_file", mirror.name), mirror.key_file.as_deref(), Use::ReadSecret);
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
            let is_secret = matches!(key, "key" | "tokens" | "upstream_token_file");
            add(format!("ledger.serve: {key}"), path.as_deref(), if is_secret { Use::ReadSecret } else { Use::Read });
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
