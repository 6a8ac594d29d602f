//! The directories in which a running process creates files: their keys in the configuration, and who may write there. `check` checks
//! them, and `run` creates them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::sys::process::privilege;
use sluice_base::sys::process::privilege::{Barrier, Identity, Rights};
use sluice_base::units::quoted_path;
use sluice_base::wire::parts::parse_ring_name;
use sluice_runtime::config::{Config, Finding, LedgerSource};

/// `User=` of sluice.service.
pub(crate) const SERVICE_USER: &str = "sluice";

/// A directory, and its key in the configuration.
pub struct OutputDirectory {
    /// The key, as in a message.
    pub key: String,
    pub directory: PathBuf,
    /// The subdirectory that is created before the start; otherwise the directory itself.
    deepest: PathBuf,
    /// A ring's file. Only the mirror of a feed's part creates a ring's directory, and none above it.
    ring: Option<PathBuf>,
    is_of_mirrored_part: bool,
}

impl OutputDirectory {
    pub(super) fn new(key: impl Into<String>, directory: &Path) -> OutputDirectory {
        OutputDirectory {
            key: key.into(),
            directory: directory.into(),
            deepest: directory.into(),
            ring: None,
            is_of_mirrored_part: false,
        }
    }

    fn of_ring(key: String, ring: &Path) -> Option<OutputDirectory> {
        let folder = match ring.parent()? {
            empty if empty.as_os_str().is_empty() => Path::new("."),
            folder => folder,
        };
        (!ring.as_os_str().is_empty())
            .then(|| OutputDirectory { ring: Some(ring.into()), ..OutputDirectory::new(key, folder) })
    }
}

/// Directories that `run` creates if they are missing.
pub fn made(config: &Config) -> Vec<OutputDirectory> {
    let stores =
        config.stores.iter().map(|store| OutputDirectory::new(format!("store \"{}\": path", store.name), &store.path));
    let mut places: Vec<OutputDirectory> = stores.collect();
    places.extend(config.report.dir.as_deref().map(|directory| OutputDirectory::new("report: dir", directory)));
    if let Some(serve) = config.ledger.serve.as_ref().filter(|_| !config.serves_only_stored_ledgers()) {
        let deepest = serve.segments_dir();
        places.push(OutputDirectory { deepest, ..OutputDirectory::new("ledger.serve: data_dir", &serve.data_dir) });
        if serve.source == LedgerSource::Captive {
            places.push(OutputDirectory::new("ledger.serve: storage_dir", &serve.storage_dir()));
        }
    }
    places.retain(|place| !place.directory.as_os_str().is_empty());
    places
}

/// These, and the directories of rings.
pub fn written(config: &Config) -> Vec<OutputDirectory> {
    let published = config.feeds.iter().filter_map(|feed| {
        OutputDirectory::of_ring(format!("feed \"{}\": publish", feed.name), feed.publish.as_deref()?)
    });
    let mirrored = config.ring.mirrors.iter().filter_map(|mirror| {
        let place = OutputDirectory::of_ring(format!("ring.mirror \"{}\": ring", mirror.name), &mirror.ring)?;
        let part = mirror.ring.file_name().and_then(|name| parse_ring_name(name.to_str()?));
        Some(OutputDirectory { is_of_mirrored_part: part.is_some(), ..place })
    });
    made(config).into_iter().chain(published).chain(mirrored).collect()
}

/// Reasons why `run` would refuse the directories.
#[derive(Default)]
pub struct Refused {
    /// No user can create the directory.
    pub impossible: Vec<Finding>,
    /// The user of the process may not write there.
    pub denied: Vec<Finding>,
    /// The file system of this host is smaller than a limit in the configuration.
    pub too_small: Vec<Finding>,
}

/// Checks every directory for `user`, or for the user of this process.
pub fn look(config: &Config, user: Option<&Identity>) -> Refused {
    let writer = Writer::of(user);
    let mut refused = Refused::default();
    for place in written(config) {
        match nearest(&place) {
            Err(what) => refused.impossible.push(Finding { key: place.key, what }),
            Ok(nearest) => {
                refused.too_small.extend(too_small(config, &place, &nearest));
                let denied = writer.denied(&place, &nearest);
                refused.denied.extend(denied.map(|what| Finding { key: place.key, what }));
            }
        }
    }
    refused
}

/// Finds stores that must keep more free space than their file system has.
fn too_small(config: &Config, place: &OutputDirectory, nearest: &Path) -> Option<Finding> {
    let store = config.stores.iter().find(|store| store.path == place.directory)?;
    let total = file::space(nearest).ok()?.total_bytes;
    (store.free_min.0 > total).then(|| Finding {
        key: format!("store \"{}\": free_min", store.name),
        what: format!(
            "is {} bytes, but the file system of \"{}\" has only {total}: set a lower value",
            store.free_min.0,
            nearest.display()
        ),
    })
}

/// The nearest parent directory that exists.
pub(super) fn nearest(place: &OutputDirectory) -> Result<PathBuf, String> {
    let needed = place.directory.parent().filter(|_| place.is_of_mirrored_part).unwrap_or(&place.directory);
    if let Some(ring) = place.ring.as_deref().filter(|_| !Path::new(".").join(needed).is_dir()) {
        let (ring, folder) = (ring.display(), needed.display());
        return Err(format!(
            "is \"{ring}\", but the directory \"{folder}\" does not exist on this host: create it first"
        ));
    }
    let whole = std::path::absolute(&place.deepest).unwrap_or_else(|_| place.deepest.clone());
    let shown = place.directory.display();
    for at in whole.ancestors() {
        let other = match fs::metadata(at) {
            Ok(metadata) if metadata.is_dir() => return Ok(at.into()),
            Ok(_) if *at == *place.directory => {
                return Err(format!("is \"{shown}\", which is not a directory: set a directory"));
            }
            Ok(_) => "is not a directory".to_string(),
            // The path is below a file. A user who may not look there may not write there either, and the parent directory reports that.
            Err(error) if matches!(error.kind(), ErrorKind::NotADirectory | ErrorKind::PermissionDenied) => continue,
            Err(error) if error.kind() == ErrorKind::NotFound && fs::symlink_metadata(at).is_err() => continue,
            Err(error) if error.kind() == ErrorKind::NotFound => "is a link to a missing file".into(),
            Err(error) => error.to_string(),
        };
        return Err(format!("is \"{shown}\", but \"{}\" {other}: set a path that sluice can create", at.display()));
    }
    Err(format!("is \"{shown}\", but sluice cannot read any directory above it"))
}

enum Writer {
    /// This process with its present rights.
    Own,
    /// Another user, or this process without capabilities. Only owner and mode count.
    Judged(String, Rights),
}

impl Writer {
    fn of(user: Option<&Identity>) -> Writer {
        match user {
            Some(user) if !privilege::is(user) => Writer::Judged(user.name.clone(), Rights::of(user)),
            // Root without capabilities cannot write to the directories of others.
            _ if privilege::is_root() => Writer::Judged("root".into(), Rights::own()),
            _ => Writer::Own,
        }
    }

    /// The missing right, if there is one. `run` creates a missing directory before it gives up its rights, and then it belongs to the writer.
    fn denied(&self, place: &OutputDirectory, nearest: &Path) -> Option<String> {
        let there = nearest.starts_with(std::path::absolute(&place.directory).ok()?);
        if let Some(what) = read_only(nearest) {
            return Some(what);
        }
        if let Writer::Judged(name, rights) = self
            && let Err(barrier) = rights.may_run(nearest)
            && !(there && barrier.path == nearest)
        {
            return Some(unreachable(&place.directory, name, &barrier));
        }

        match self {
            Writer::Judged(name, rights) if there => {
                let (owner, mode) = rights.may_write(&place.directory).err()?;
                Some(words(&place.directory, name, owner, mode))
            }
            // The mirror creates it without privileges.
            Writer::Judged(name, rights) if place.is_of_mirrored_part => {
                let (owner, mode) = rights.may_write(nearest).err()?;
                Some(format!(
                    "{}: create {} for that user",
                    denied(nearest, name, owner, mode),
                    place.directory.display()
                ))
            }
            // The user who will start the process is unknown.
            Writer::Judged(..) if !privilege::is_root() => None,
            _ => {
                let (owner, mode) = privilege::may_write(nearest).err()?;
                Some(words(nearest, &privilege::user_name(privilege::own().0), owner, mode))
            }
        }
    }
}

/// The problem of a directory in which not even its owner can write.
pub(super) fn read_only(directory: &Path) -> Option<String> {
    file::is_read_only(directory).then(|| {
        format!("{}: its file system is read-only: set another directory, or mount it for writing", directory.display())
    })
}

/// The message for a directory below one that a user may not enter.
fn unreachable(directory: &Path, user: &str, barrier: &Barrier) -> String {
    let owner = privilege::user_name(barrier.owner);
    let who =
        if user == "root" { "sluice gives up root's privileges, and then".into() } else { format!("user {user}") };
    format!(
        "{who} cannot reach {}, because {} belongs to user {owner} (mode {:o}): set user = \"{owner}\" in [process], or set another directory",
        directory.display(),
        barrier.path.display(),
        barrier.mode
    )
}

/// The message for a directory that a user may not write to.
pub fn words(directory: &Path, user: &str, owner: u32, mode: u32) -> String {
    let (shown, name) = (quoted_path(directory), privilege::user_name(owner));
    let other = format!("run sluice as user {name} (process.user)");
    let remedy = match give_access(user, &name, "", "rwx") {
        Some(command) if user == name => format!("run \"{command} {shown}\""),
        Some(command) => format!("run \"{command} {shown}\", or {other}"),
        None => format!("{other}, or set another directory"),
    };
    format!("{}: {remedy}", denied(directory, user, owner, mode))
}

/// The same for sluice.service. Its user is fixed, so the directory must change.
pub(super) fn denied_for_service(directory: &Path, user: &str, owner: u32, mode: u32) -> String {
    let remedy = match give_access(user, &privilege::user_name(owner), "-R ", "rwX") {
        Some(command) => format!("run \"{command} {}\", or set another directory", quoted_path(directory)),
        None => "set another directory, or change User= of the unit".into(),
    };
    format!("{}: {remedy}", denied(directory, user, owner, mode))
}

fn denied(directory: &Path, user: &str, owner: u32, mode: u32) -> String {
    let (directory, owner) = (directory.display(), privilege::user_name(owner));
    format!("{directory}: user {user} may not create files there (it belongs to user {owner}, mode {mode:o})")
}

/// The command, without its path, that gives `user` access to a file of `owner`. The owner itself lacks only the `rights`.
/// `None`: the file must keep its owner. Root gets no file of another user, and the user of the service loses none.
pub(super) fn give_access(user: &str, owner: &str, flags: &str, rights: &str) -> Option<String> {
    match user == owner {
        true => Some(format!("sudo chmod {flags}u+{rights}")),
        false => (user != "root" && owner != SERVICE_USER).then(|| format!("sudo chown {flags}{user}")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use sluice_runtime::config;

    use super::*;

    fn stores(folder: &Path, paths: &[&str]) -> Config {
        let cores = (0..paths.len()).map(|at| format!("[[core]]\nname = \"c{at}\"\ncpu = {at}\n"));
        let store = |(at, path): (usize, &&str)| {
            let path = folder.join(path);
            format!("[[store]]\nname = \"s{at}\"\ncore = \"c{at}\"\npath = \"{}\"\n", path.display())
        };
        let stores = paths.iter().enumerate().map(store);
        config::parse(&cores.chain(stores).collect::<String>()).expect("parses")
    }

    #[test]
    fn the_advice_is_chmod_for_the_owner_and_chown_for_other_users() {
        let message = |user| words(Path::new("/data"), user, 0, 0o555);
        assert!(message("root").ends_with("run \"sudo chmod u+rwx /data\""), "{}", message("root"));
        assert!(message("alice").contains("run \"sudo chown alice /data\", or run sluice as user root"));
    }

    #[test]
    fn no_advice_gives_a_directory_to_root_or_takes_it_from_the_service() {
        let nobody = privilege::identity("nobody", None).expect("every host has it").user.as_raw();
        let text = words(Path::new("/data"), "root", nobody, 0o750);
        assert!(text.ends_with(": run sluice as user nobody (process.user), or set another directory"), "{text}");
        assert_eq!(give_access("nobody", SERVICE_USER, "", "rwx"), None);
    }

    #[test]
    fn a_path_that_can_never_be_made_is_told_with_what_is_in_its_way() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("file"), "").expect("writes");
        std::os::unix::fs::symlink("nowhere", folder.path().join("link")).expect("links");
        let paths = ["new/deep", "file", "file/below/it", "link", "link/below", "."];
        let refused = look(&stores(folder.path(), &paths), None).impossible;
        let here = folder.path().display().to_string();
        let message: Vec<String> = refused.iter().map(|finding| finding.to_string().replace(&here, "DIR")).collect();
        assert_eq!(
            message,
            [
                "config store \"s1\": path: is \"DIR/file\", which is not a directory: set a directory",
                "config store \"s2\": path: is \"DIR/file/below/it\", but \"DIR/file\" is not a directory: set a path that sluice can create",
                "config store \"s3\": path: is \"DIR/link\", but \"DIR/link\" is a link to a missing file: set a path that sluice can create",
                "config store \"s4\": path: is \"DIR/link/below\", but \"DIR/link\" is a link to a missing file: set a path that sluice can create",
            ]
        );
    }

    #[test]
    fn a_store_that_is_to_leave_more_free_than_there_is_is_told() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut config = stores(folder.path(), &["new", "other"]);
        config.stores[0].free_min.0 = 1 << 60;
        config.stores[1].free_min.0 = 1;
        let message = look(&config, None).too_small;
        assert_eq!(message.len(), 1, "{message:?}");
        assert_eq!(message[0].key, "store \"s0\": free_min");
        assert!(message[0].what.contains(": set a lower value"), "{message:?}");
    }

    #[test]
    fn what_the_user_to_be_may_not_write_is_told_with_its_owner() {
        let folder = tempfile::tempdir().expect("a folder");
        let user = privilege::identity("nobody", None).expect("every host has it");
        std::fs::create_dir(folder.path().join("closed")).expect("makes");
        std::fs::create_dir(folder.path().join("open")).expect("makes");
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).expect("sets");
        std::fs::set_permissions(folder.path().join("open"), std::fs::Permissions::from_mode(0o777)).expect("sets");
        let config = stores(folder.path(), &["closed", "open", "new"]);
        let refused = look(&config, Some(&user)).denied;
        assert_eq!(refused.len(), 1, "{refused:?}");
        assert_eq!(refused[0].key, "store \"s0\": path");
        assert!(
            refused[0].what.contains("closed: user nobody may not create files there (it belongs to user "),
            "{refused:?}"
        );
        // A directory that it may not enter either.
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o700)).expect("sets");
        assert_eq!(look(&stores(folder.path(), &["open"]), Some(&user)).denied.len(), 1);
    }

    #[test]
    fn the_directories_of_a_captive_node_are_among_those_that_are_made() {
        let text =
            "[ledger.serve]\ncore = \"c\"\nsource = \"captive\"\ndata_dir = \"/d\"\nstorage_dir = \"/elsewhere\"\n";
        let config = config::parse(text).expect("parses");
        let made: Vec<PathBuf> = made(&config).into_iter().map(|place| place.directory).collect();
        assert_eq!(made, [PathBuf::from("/d"), "/elsewhere".into()]);
    }
}
