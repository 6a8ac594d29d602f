//! Checks the files, directories and devices of a configuration for the service: its sandbox first, then its user's rights.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use sluice_base::sys::file;
use sluice_base::sys::process::privilege::{self, Barrier, Rights};
use sluice_base::units::{quoted, quoted_path};

use super::sandbox::Access;
use super::{Service, UNIT};
use crate::appliance::directories::{self, OutputDirectory};

/// How the service uses an existing file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Use {
    Read,
    /// Reads a key or a token, which no other user may read.
    ReadSecret,
    Run,
}

impl Use {
    pub fn barrier(self, rights: &Rights, path: &Path) -> Option<Barrier> {
        match self {
            Use::Read | Use::ReadSecret => rights.may_read(path).err(),
            Use::Run => rights.may_run(path).err(),
        }
    }

    pub fn verb(self) -> &'static str {
        match self {
            Use::Read | Use::ReadSecret => "read",
            Use::Run => "run",
        }
    }
}

/// The advice that lets only this user read a file. The unit's sandbox keeps the service from changing it.
fn keep_private(path: &Path, user: &str) -> String {
    let word = quoted_path(path);
    format!("run \"sudo chown {user} {word} && sudo chmod 400 {word}\"")
}

impl Service {
    /// Whether systemd creates this directory before the start.
    pub fn makes(&self, directory: &Path) -> bool {
        self.sandbox.managed.iter().any(|(made, _)| made == directory)
    }

    /// Whether systemd gives the path to the unit's user before the start. It changes the owner of a complete tree, but only if its
    /// top has another owner (systemd.exec(5), `StateDirectory=`).
    pub(crate) fn gets(&self, path: &Path) -> bool {
        let own = (self.user.user.as_raw(), self.user.group.as_raw());
        let is_own = |top: &Path| std::fs::metadata(top).is_ok_and(|found| (found.uid(), found.gid()) == own);
        self.sandbox.managed.iter().any(|(top, _)| path.starts_with(top) && !is_own(top))
    }

    /// The setting that hides a path from the service.
    pub(crate) fn hiding(&self, path: &Path) -> Option<&'static str> {
        match self.sandbox.access(path) {
            Access::Hidden(setting) => Some(setting),
            Access::Open | Access::ReadOnly(_) => None,
        }
    }

    /// Why a user with these rights cannot use a file inside the unit.
    pub(crate) fn refuses(&self, path: &Path, how: Use, user: (&str, &Rights)) -> Option<String> {
        let shown = path.display();
        if let Some(setting) = self.hiding(path) {
            let place = if how == Use::Run { "/usr/local/bin" } else { "/etc/sluice or /var/lib/sluice" };
            return Some(format!("is \"{shown}\", which {UNIT} hides ({setting}): move it, for example to {place}"));
        }
        let barrier = how.barrier(user.1, path).filter(|_| !self.gets(path))?;
        let remedy = match how == Use::ReadSecret && barrier.path == path {
            true => format!(": {}", keep_private(path, user.0)),
            false => self.opened(&barrier, path),
        };
        Some(format!("is \"{shown}\", which user {} may not {}{remedy}", user.0, how.verb()))
    }

    /// A warning if the unit's group can read a key or a token. The check of the file reports one that all users can read.
    pub(crate) fn shares_secret(&self, path: &Path, user: &str) -> Option<String> {
        let is_shared = Rights::of_member(self.user.group.as_raw()).may_read(path).is_ok();
        if !is_shared || file::open_to_all(path).is_some() {
            return None;
        }

        let (shown, group, remedy) = (path.display(), self.group(), keep_private(path, user));
        Some(format!(
            "is \"{shown}\", which each member of the group {group} can read, such as a reader of rings: {remedy}"
        ))
    }

    /// The obstacle, and the command that opens it for the unit's group. The owner stays, so the service cannot change the file.
    fn opened(&self, barrier: &Barrier, path: &Path) -> String {
        let word = quoted_path(&barrier.path);
        let (at, owner, mode) = (barrier.path.display(), privilege::user_name(barrier.owner), barrier.mode);
        let which = if barrier.path == path { "it".into() } else { format!("\"{at}\"") };
        let command = match barrier.owner == self.user.user.as_raw() {
            true => format!("sudo chmod u+rX {word}"),
            false => format!("sudo chgrp {} {word} && sudo chmod g+rX {word}", self.group()),
        };
        format!(": {which} belongs to user {owner}, mode {mode:o}; run \"{command}\"")
    }

    fn group(&self) -> String {
        self.unit.value("Group").map_or_else(|| self.user.group.to_string(), String::from)
    }

    /// Why the sandbox keeps the service from writing into a directory.
    pub(crate) fn protects(&self, directory: &Path) -> Option<String> {
        let shown = directory.display();
        match self.sandbox.access(directory) {
            Access::Open => None,
            Access::Hidden(setting @ "PrivateTmp=yes") => Some(format!(
                "\"{shown}\" is private to {UNIT} ({setting}): no other program sees it, and each stop deletes it; use a directory in /var/lib/sluice"
            )),
            Access::Hidden(setting) => Some(format!(
                "{UNIT} hides \"{shown}\" ({setting}): use a directory in /var/lib/sluice, or on another disk"
            )),
            Access::ReadOnly(setting) => Some(format!(
                "\"{shown}\" is read-only in {UNIT} ({setting}): add \"ReadWritePaths={}\" with \"sudo systemctl edit {UNIT}\"",
                quoted(&shown.to_string())
            )),
        }
    }

    /// As [`Service::cannot_write`], for `upload` or `tables`. With `-`, systemd starts the capture also while that disk is missing.
    pub(crate) fn cannot_deliver(&self, directory: &Path, user: (&str, &Rights)) -> Option<String> {
        let place = self.output(String::new(), directory);
        let Access::ReadOnly(setting) = self.sandbox.access(&place.directory) else {
            return self.cannot_write(&place, user);
        };

        let shown = place.directory.display();
        let line = format!("ReadWritePaths={}", quoted(&format!("-{shown}")));
        Some(match place.directory.try_exists() {
            // Then the line has no effect, so the unit may have it already.
            Ok(false) => format!(
                "\"{shown}\" does not exist, and its place is read-only in {UNIT} ({setting}): mount its disk or create it; the unit needs \"{line}\""
            ),
            _ => format!(
                "\"{shown}\" is read-only in {UNIT} ({setting}): add \"{line}\" with \"sudo systemctl edit {UNIT}\""
            ),
        })
    }

    /// A warning if the unit cannot start without a destination, although none of the `needed` directories is in the same path.
    pub(crate) fn depends_on(&self, destination: &Path, needed: &[OutputDirectory]) -> Option<String> {
        let destination = self.directory.join(destination);
        let is_needed = |path: &Path| needed.iter().any(|place| place.directory.starts_with(path));
        let path = self.sandbox.required.iter().find(|path| destination.starts_with(path) && !is_needed(path))?;

        let (shown, optional) = (path.display(), quoted(&format!("-{}", path.display())));
        Some(format!(
            "{UNIT} does not start while \"{shown}\" is missing, so nothing is captured: change its line to \"ReadWritePaths={optional}\""
        ))
    }

    /// Why the service cannot create files in a directory. The unit's user creates a missing directory; `user` then writes there.
    pub(crate) fn cannot_write(&self, place: &OutputDirectory, user: (&str, &Rights)) -> Option<String> {
        if let Some(what) = self.protects(&place.directory) {
            return Some(what);
        }
        // The check of the file reports a path that no user can create.
        let nearest = directories::nearest(place).ok().filter(|_| !self.gets(&place.directory))?;
        if let Some(what) = directories::read_only(&nearest) {
            return Some(what);
        }
        let (name, group) = (user.0, self.group());
        if !nearest.starts_with(&place.directory) {
            let barrier = self.rights.may_create(&nearest).err().filter(|_| !self.has("CAP_DAC_OVERRIDE"))?;
            let (shown, at) = (place.directory.display(), barrier.path.display());
            return Some(match barrier.path == nearest {
                true => format!(
                    "\"{shown}\" does not exist, and user {name} may not create it in \"{at}\": run \"sudo install -d -o {name} -g {group} -m 750 {}\"",
                    quoted_path(&place.directory)
                ),
                false => format!("user {name} may not reach \"{shown}\"{}", self.opened(&barrier, &place.directory)),
            });
        }
        [&place.directory, &nearest].into_iter().find_map(|directory| {
            let barrier = user.1.may_create(directory).err()?;
            Some(match barrier.path == *directory {
                true => directories::denied_for_service(directory, name, barrier.owner, barrier.mode),
                false => {
                    format!("user {name} may not reach \"{}\"{}", directory.display(), self.opened(&barrier, directory))
                }
            })
        })
    }

    /// Another directory in which the service writes.
    pub(crate) fn output(&self, key: String, directory: &Path) -> OutputDirectory {
        OutputDirectory::new(key, &self.directory.join(directory))
    }

    /// Why systemd cannot enter the working directory.
    pub(crate) fn cannot_enter(&self) -> Option<String> {
        let is_required = self.unit.value("WorkingDirectory").is_some_and(|text| !text.starts_with('-'));
        if !is_required || self.makes(&self.directory) {
            return None;
        }
        match self.directory.try_exists() {
            Ok(false) => Some(format!("is \"{}\", which does not exist: create it", self.directory.display())),
            _ => self.refuses(&self.directory, Use::Read, (&self.user.name, &self.rights)),
        }
    }

    /// Why the sandbox keeps the service from reading the clock of a NIC.
    pub(crate) fn closes_clock(&self, device: &Path) -> Option<String> {
        let (setting, line) = match self.hiding(device) {
            Some(setting) => (setting, format!("BindReadOnlyPaths={}", device.display())),
            None if self.sandbox.may_read_device(device, "ptp") => return None,
            None => ("DeviceAllow=", "DeviceAllow=char-ptp r".into()),
        };
        Some(format!("{UNIT} keeps it closed ({setting}): add \"{line}\" with \"sudo systemctl edit {UNIT}\""))
    }

    /// Why the service cannot read its configuration. Another file is only a candidate, and gets its rights when it is installed.
    pub(crate) fn refuses_config(&self, path: &Path) -> Option<String> {
        let path = path.canonicalize().ok().filter(|path| self.reads(path) && !self.has("CAP_DAC_OVERRIDE"))?;
        self.refuses(&path, Use::Read, (&self.user.name, &self.rights))
    }
}
