//! Finds data that its group can change. Each reader of rings is in the service's group, and version 0.4.0 let that group write.
//!
//! A site can want this, so it is only a warning.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sluice_base::sys::modes::STICKY;
use sluice_base::sys::process::privilege::{self, Rights};
use sluice_base::units::quoted_path;
use sluice_runtime::config::{Config, Finding};
use sluice_runtime::disk::location::Location;
use sluice_store::plan::parts::existing;

use super::Writer;
use super::destinations::ANSWER;
use super::files::{ENTRIES_MAX, is_lock};
use super::start::Start;
use crate::appliance::directories::{self, OutputDirectory, give_access};
use crate::appliance::time_limit::TimeLimit;

/// One warning for each such folder of the configuration. A file system that does not answer is not judged.
pub(crate) fn warnings(config: &Config, start: &Start) -> Vec<Finding> {
    let writer = Writer::of(config, start);
    let judge = |place: OutputDirectory| {
        let user = writer.name();
        let folder = place.directory;
        let what = TimeLimit::default().run(ANSWER, move || warning(&folder, &user))??;
        Some(Finding { key: place.key, what })
    };
    data_folders(config, start).into_iter().filter_map(judge).collect()
}

fn data_folders(config: &Config, start: &Start) -> Vec<OutputDirectory> {
    let mut folders = directories::made(config);
    for store in &config.stores {
        let key = |field: &str| format!("store \"{}\": {field}", store.name);
        // A part can be a link to another disk, which `chmod -R` does not follow.
        let parts = existing(store).unwrap_or_default().into_iter().map(|part| part.path);
        let linked = parts.filter(|part| *part != store.path && part.is_symlink());
        folders.extend(linked.map(|part| OutputDirectory::new(key("path"), &part)));
        for (field, url) in [("upload", &store.upload), ("tables", &store.tables)] {
            if let Some(Ok(Location::Directory(folder))) = url.as_deref().map(Location::for_files) {
                folders.push(match start.service() {
                    Some(service) => service.output(key(field), &folder),
                    None => OutputDirectory::new(key(field), &folder),
                });
            }
        }
    }
    folders
}

/// The text for one folder in which `user` writes.
fn warning(named: &Path, user: &str) -> Option<String> {
    let folder = named.canonicalize().ok()?;
    let found = folder.metadata().ok()?;
    let member = Rights::of_member(found.gid());
    let shown = folder.display();
    let mut commands = Vec::new();
    if has_writable_entry(&folder, &member) {
        // A user who writes only as a member must become the owner first.
        let owner = privilege::user_name(found.uid());
        let chown = give_access(user, &owner, "-R ", "").filter(|_| owner != user);
        commands.extend(chown.map(|chown| format!("{chown} {}", quoted_path(&folder))));
        commands.push(format!("sudo chmod -R go-w {}", quoted_path(&folder)));
    }
    let verb = if commands.is_empty() { "rename" } else { "change or delete" };
    let parents = writable_parents([&folder, &std::path::absolute(named).ok()?], &member);
    // The sticky bit leaves all other uses of a shared parent as they are, except for removing the entries of others.
    commands.extend(parents.iter().map(|parent| format!("sudo chmod +t {}", quoted_path(parent))));
    let group = privilege::group_name(found.gid());
    (!commands.is_empty()).then(|| {
        format!("each member of group {group} can {verb} \"{shown}\": to end this, run \"{}\"", commands.join(" && "))
    })
}

/// Checks the folder, and at most [`ENTRIES_MAX`] entries below it.
fn has_writable_entry(top: &Path, member: &Rights) -> bool {
    let mut waiting = vec![top.to_path_buf()];
    let mut room = ENTRIES_MAX;
    while let Some(path) = waiting.pop() {
        // Retention can delete a file meanwhile, and a missing file counts as writable.
        if member.may_change(&path) && path.exists() {
            return true;
        }
        for entry in fs::read_dir(&path).into_iter().flatten().flatten().take(room) {
            room -= 1;
            if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) && !is_lock(&entry.path()) {
                waiting.push(entry.path());
            }
        }
    }
    false
}

/// The folders above these paths in which a member can rename any entry.
fn writable_parents(paths: [&Path; 2], member: &Rights) -> BTreeSet<PathBuf> {
    let parents = paths.into_iter().flat_map(|path| path.ancestors().skip(1)).flat_map(Path::canonicalize);
    let is_plain = |parent: &Path| parent.metadata().is_ok_and(|found| found.mode() & STICKY == 0);
    parents.filter(|parent| is_plain(parent) && member.may_change(parent)).collect()
}
