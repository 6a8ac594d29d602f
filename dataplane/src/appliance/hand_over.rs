//! The destinations of a store's sealed segments: its `upload`, and its `on_seal` command.

use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use crate::appliance::exit::Failure;
use crate::config::{Finding, Store};
use crate::ledger::transfer::location::Location;
use crate::store::handover::{Deliver, Destination, Label, command_within};

/// Most links in a path, as in the kernel.
const LINKS_MAX: u32 = 40;

/// The destinations of a store.
///
/// # Errors
/// The value of `upload` is wrong.
pub fn destinations(store: &Store) -> Result<Vec<Destination>, Failure> {
    let mut destinations = Vec::new();
    if let Some(url) = &store.upload {
        let place = Location::for_files(url);
        let place = place.map_err(|error| Failure::usage(format!("store \"{}\": {error}", store.name)))?;
        let (label, deliver) = (upload_label(&place), upload(place, store.path.clone()));
        destinations.push(Destination { label, deliver, is_command: false, has_time_limit: true });
    }
    if let Some(label) = command_label(store) {
        let limit = Some(store.on_seal_timeout.0).filter(|limit| !limit.is_zero());
        let deliver = command_within(store.on_seal.clone(), limit);
        destinations.push(Destination { label, deliver, is_command: true, has_time_limit: limit.is_some() });
    }
    Ok(destinations)
}

pub fn upload_label(place: &Location) -> Label {
    let (target, server) = place.identity();
    Label::new("upload", &target, &format!("{target}\0{server}"))
}

pub fn command_label(store: &Store) -> Option<Label> {
    Some(Label::new("on_seal", store.on_seal.first()?, &store.on_seal.join("\0")))
}

fn upload(place: Location, store: PathBuf) -> Deliver {
    Box::new(move |segment, patience| {
        // A link or a mount can change after the start.
        if let Some(directory) = place.directory().filter(|directory| is_within(directory, &store)) {
            return Err(format!("{} leads into the store itself", directory.display()));
        }
        let name = segment.file_name().unwrap_or_default().to_string_lossy();
        let sent = place.send_file(&name, segment, &|| patience.is_over(), &|| patience.progress());
        sent.map_err(|error| error.to_string())
    })
}

/// Why `run` would refuse the value of `upload`.
pub fn refused(store: &Store) -> Option<Finding> {
    let error = Location::parse(store.upload.as_deref()?).err()?;
    Some(Finding {
        key: format!("store \"{}\": upload", store.name),
        what: format!("is not a valid destination: {error}"),
    })
}

/// Whether `inner` is `outer` or below it, also through links and bind mounts. Neither has to exist.
pub fn is_within(inner: &Path, outer: &Path) -> bool {
    let inode = |path: &Path| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let (inner, outer) = (resolved(inner), resolved(outer));
    inner.starts_with(&outer) || inode(&outer).is_some_and(|own| inner.ancestors().any(|at| inode(at) == Some(own)))
}

/// The absolute path without links. Unlike `canonicalize`, it follows a link to a directory that does not exist yet.
fn resolved(path: &Path) -> PathBuf {
    fn follow(mut done: PathBuf, rest: &Path, links: &mut u32) -> PathBuf {
        for component in rest.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => drop(done.pop()),
                name => done.push(name),
            }
            if let (Ok(target), true) = (std::fs::read_link(&done), *links < LINKS_MAX) {
                *links += 1;
                done.pop();
                done = follow(done, &target, links);
            }
        }
        done
    }
    follow(std::env::current_dir().unwrap_or_default(), path, &mut 0)
}
