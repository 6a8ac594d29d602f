//! Checks the files of rings: their owner, their writer, and the space for new ones.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::sys::process::privilege;
use sluice_base::sys::process::privilege::Rights;
use sluice_base::sys::shared_memory::RingFile;
use sluice_base::units::{quoted_path, size_text};
use sluice_host::needs::{self, verdict};
use sluice_ring::feed::directory;
use sluice_runtime::config::{Config, Finding};

use super::start::Start;
use super::{HostProblems, Writer, holder};
use crate::appliance::exit::Exit;

/// Checks who can write or read each ring's file.
pub(super) fn check(config: &Config, start: &Start, writer: &Writer, problems: &mut HostProblems) {
    for feed in &config.feeds {
        let Some(path) = &feed.publish else { continue };
        let key = format!("feed \"{}\": publish", feed.name);
        let files = directory::replaced(feed);
        if files.iter().any(|file| is_written(&key, file, problems)) {
            continue;
        }
        let huge = |ring: &needs::RingRoom| RingFile::try_huge_pages(ring.directory(), ring.bytes).err();
        let ring = needs::rings(config).into_iter().find(|ring| ring.path == *path && feed.publish_huge_pages);
        if let Some(error) = ring.as_ref().and_then(huge) {
            let key = format!("feed \"{}\": publish_huge_pages", feed.name);
            problems.expected(key, format!("is true, but {error}; or set it to false"));
        }
        // As root, the process creates it before it gives up its rights.
        let foreign = || files.iter().find_map(|file| foreign(file, &writer.rights_at_start()?, writer));
        if let Some(what) = dangling(path).or_else(foreign) {
            problems.stop(key, what, Exit::Host);
        }
    }
    // A mirror creates its ring when it has a source, and a serve opens its ring when it exists. At that time the process has no
    // capability any more. Both try again without end.
    for mirror in &config.ring.mirrors {
        let key = format!("ring.mirror \"{}\": ring", mirror.name);
        if !is_written(&key, &mirror.ring, problems)
            && let Some(what) = foreign(&mirror.ring, &writer.rights(), writer)
        {
            problems.doubt(key, what);
        }
    }
    for serve in &config.ring.serves {
        let key = format!("ring.serve \"{}\": ring", serve.name);
        if let Some(setting) = start.service().and_then(|service| service.hiding(&serve.ring)) {
            let (ring, unit) = (serve.ring.display(), start.name());
            let what = format!(
                "is \"{ring}\", which {unit} hides ({setting}), so mirrors get nothing: put the ring into /dev/shm"
            );
            problems.stop(key, what, Exit::Host);
        } else if let (true, Err(barrier)) = (serve.ring.is_file(), writer.rights().may_read(&serve.ring)) {
            let (owner, path) = (privilege::user_name(barrier.owner), barrier.path.display());
            let what = format!(
                "is \"{}\", which user {} may not read: \"{path}\" belongs to user {owner}, mode {:o}; mirrors get nothing until its writer creates it with another mode",
                serve.ring.display(),
                writer.name(),
                barrier.mode
            );
            problems.doubt(key, what);
        }
    }
    room(config, problems);
}

/// Whether a process writes the ring. Reports it if so.
fn is_written(key: &str, path: &Path, problems: &mut HostProblems) -> bool {
    if !path.is_file() || !file::is_locked(path).unwrap_or(false) {
        return false;
    }
    let holder = holder::of_lock(path);
    let who = holder.as_ref().map_or_else(|| "another process".to_string(), ToString::to_string);
    let what = format!("is \"{}\", which {who} writes: stop that process, or set another file", path.display());
    problems.taken(key, what, holder);
    true
}

/// The problem of a symbolic link without a target: no ring can be created through it.
fn dangling(path: &Path) -> Option<String> {
    let shown = path.display();
    let dangles = path.is_symlink() && !path.exists();
    dangles.then(|| format!("is \"{shown}\", a link to a missing file: remove it with \"rm {}\"", quoted_path(path)))
}

/// The problem of a ring that another user left, if its file may not be replaced.
fn foreign(path: &Path, rights: &Rights, writer: &Writer) -> Option<String> {
    let found = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
    if rights.may_replace(path) {
        return None;
    }
    let (owner, mode, shown) = (privilege::user_name(found.uid()), found.mode() & 0o7777, path.display());
    let name = writer.name();
    Some(format!(
        "is \"{shown}\", an old file of user {owner} (mode {mode:o}) that no process writes; user {name} may not replace it: remove it with \"sudo rm {}\"",
        quoted_path(path)
    ))
}

/// Checks the space for new rings. They replace existing ones.
fn room(config: &Config, problems: &mut HostProblems) {
    let mut systems: BTreeMap<u64, (PathBuf, Vec<String>, u64, u64)> = BTreeMap::new();
    for ring in needs::rings(config) {
        let directory = ring.directory().to_path_buf();
        let Ok(device) = std::fs::metadata(&directory).map(|found| found.dev()) else { continue };
        let (_, keys, needed, there) = systems.entry(device).or_insert_with(|| (directory, Vec::new(), 0, 0));
        *needed = needed.saturating_add(ring.bytes);
        let feed = config.feeds.iter().find(|feed| feed.publish.as_ref() == Some(&ring.path));
        *there += feed.into_iter().flat_map(directory::replaced).map(|file| needs::taken_bytes(&file)).sum::<u64>();
        keys.push(ring.key);
    }
    for (directory, keys, needed, there) in systems.into_values() {
        let Ok(space) = file::space(&directory) else { continue };
        let Some(more) = verdict::rings_lack(needed, space.available_bytes, there) else {
            if verdict::rings_lack(needed.saturating_mul(2), space.available_bytes, there).is_some() {
                let (needed, at) = (size_text(needed), directory.display());
                let what = format!(
                    "needs {needed} in \"{at}\", which has no room for twice that: a restart fails while a reader holds the old ring; make the file system larger"
                );
                problems.warnings.push(Finding { key: keys.join(", "), what });
            }
            continue;
        };
        let word = quoted_path(&directory);
        let (at, free) = (directory.display(), needed - more);
        let mebibytes = space.total_bytes.saturating_add(more).div_ceil(1 << 20);
        problems.expected(
            keys.join(", "),
            format!(
                "needs {} in \"{at}\", which has {} free of {}: set a smaller publish_arena or publish_capacity, or make the file system larger with \"sudo mount -o remount,size={mebibytes}M {word}\" (in a container: --shm-size {mebibytes}m)",
                size_text(needed),
                size_text(free),
                size_text(space.total_bytes)
            ),
        );
    }
}
