//! The user and the capabilities of the process: it becomes an unprivileged user, and each thread drops its capabilities.
//!
//! Capabilities belong to threads. A start that needs them calls [`will_renounce`] first. Every thread that is started then calls
//! [`renounce`] as soon as it has what it needs. [`left`] shows whether a thread still has some.

use std::ffi::CString;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{Gid, Group, Uid, User};

/// A capability, by its number in `linux/capability.h`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum Capability {
    /// Listen on a port below 1024.
    NetBindService = 10,
    /// Attach XDP programs; socket buffers above the host's limit.
    NetAdmin = 12,
    /// AF_XDP and AF_PACKET sockets.
    NetRaw = 13,
    /// Lock more memory than the limit.
    IpcLock = 14,
    /// Read the name of another owner's XDP program, and replace it.
    SysAdmin = 21,
    /// Raise limits; pipes above the host's bound.
    SysResource = 24,
    /// The verifier needs it for an XDP program with pointer arithmetic.
    Perfmon = 38,
    /// Load programs and make maps.
    Bpf = 39,
}

/// The capabilities for the start. Nothing needs them after everything is open.
pub const TO_PREPARE: [Capability; 8] = [
    Capability::NetBindService,
    Capability::NetAdmin,
    Capability::NetRaw,
    Capability::IpcLock,
    Capability::SysAdmin,
    Capability::SysResource,
    Capability::Perfmon,
    Capability::Bpf,
];

/// The user and group to change to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The user's name.
    pub name: String,
    pub user: Uid,
    /// The first group.
    pub group: Gid,
}

/// Why the user or group is unknown.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// No such user or group on this host.
    #[error("this host has no {what} \"{name}\": create it (systemd-sysusers, useradd -r), or set another")]
    Unknown {
        /// `user` or `group`.
        what: &'static str,
        name: String,
    },
    /// The user data base did not answer.
    #[error("cannot look up {what} \"{name}\": {error}")]
    LookUp {
        /// `user` or `group`.
        what: &'static str,
        name: String,
        /// The system's word.
        error: io::Error,
    },
}

impl IdentityError {
    /// Whether it is about the group.
    pub fn is_group(&self) -> bool {
        let (IdentityError::Unknown { what, .. } | IdentityError::LookUp { what, .. }) = self;
        *what == "group"
    }
}

/// Looks up a user and a group by name. The default group is the user's own.
///
/// # Errors
/// As [`IdentityError`].
pub fn identity(user: &str, group: Option<&str>) -> Result<Identity, IdentityError> {
    let unknown = |what, name: &str| IdentityError::Unknown { what, name: name.to_string() };
    let failed = |what, name: &str, error: nix::Error| {
        let (name, error) = (name.to_string(), error.into());
        IdentityError::LookUp { what, name, error }
    };
    let known = User::from_name(user).map_err(|error| failed("user", user, error))?;
    let known = known.ok_or_else(|| unknown("user", user))?;
    let group = match group {
        None => known.gid,
        Some(name) => {
            let group = Group::from_name(name).map_err(|error| failed("group", name, error))?;
            group.ok_or_else(|| unknown("group", name))?.gid
        }
    };
    Ok(Identity { name: known.name, user: known.uid, group })
}

/// The user and the group that this process runs as.
pub fn own() -> (u32, u32) {
    (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw())
}

/// Whether this process runs as that user.
pub fn is(identity: &Identity) -> bool {
    nix::unistd::geteuid() == identity.user
}

/// Whether this process runs as root.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Until its drop, this thread of root uses files as another user (setfsuid(2)). Threads that it starts meanwhile keep that user.
pub struct FileUser {
    before: (Uid, Gid),
    _of_this_thread: std::marker::PhantomData<*const ()>,
}

impl FileUser {
    pub fn assume(user: u32, group: u32) -> FileUser {
        let before = (nix::unistd::setfsuid(user.into()), nix::unistd::setfsgid(group.into()));
        FileUser { before, _of_this_thread: std::marker::PhantomData }
    }
}

impl Drop for FileUser {
    fn drop(&mut self) {
        nix::unistd::setfsuid(self.before.0);
        nix::unistd::setfsgid(self.before.1);
    }
}

/// Changes every thread to `identity`. No thread may have given up privileges before: the C library ends a process if some threads
/// cannot change. The calling thread keeps its capabilities in `kept`; all other threads lose theirs.
///
/// # Errors
/// Errors of `setgroups`, `setresgid`, `setresuid`, `capset`. The process must then end: only a part of the change may be done.
pub fn become_user(identity: &Identity, kept: &[Capability]) -> io::Result<()> {
    let name = CString::new(identity.name.as_str())?;
    control(libc::PR_SET_KEEPCAPS, 1)?;
    nix::unistd::initgroups(&name, identity.group)?;
    nix::unistd::setresgid(identity.group, identity.group, identity.group)?;
    nix::unistd::setresuid(identity.user, identity.user, identity.user)?;
    control(libc::PR_SET_KEEPCAPS, 0)?;
    let kept = kept.iter().fold(0, |mask, &capability| mask | 1 << capability as u32);
    set(kept & own_permitted()?)?;
    // After a change of user the process cannot read its own /proc/self, for example to count its descriptors.
    control(libc::PR_SET_DUMPABLE, 1)
}

static RENOUNCES: AtomicBool = AtomicBool::new(false);

/// Whether [`will_renounce`] was called.
pub fn renounces() -> bool {
    RENOUNCES.load(Ordering::Relaxed)
}

/// From now on threads can give up their capabilities, and started programs get none. This cannot be undone.
///
/// # Errors
/// As `prctl`.
pub fn will_renounce() -> io::Result<()> {
    RENOUNCES.store(true, Ordering::Relaxed);
    clear_ambient()?;
    control(libc::PR_SET_NO_NEW_PRIVS, 1)
}

/// The calling thread gives up all of its capabilities for ever. It needs an earlier call of [`will_renounce`]. Programs that the
/// thread starts get none either.
///
/// # Errors
/// Errors of `capset`, which never refuses to remove capabilities.
pub fn renounce() -> io::Result<()> {
    if renounces() { renounce_now() } else { Ok(()) }
}

/// As [`renounce`], without [`will_renounce`].
///
/// # Errors
/// As [`renounce`].
pub fn renounce_now() -> io::Result<()> {
    clear_ambient()?;
    control(libc::PR_SET_NO_NEW_PRIVS, 1)?;
    set(0)
}

fn clear_ambient() -> io::Result<()> {
    control(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL as libc::c_ulong)
}

/// A thread that still has capabilities.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Privileged {
    /// Its name.
    pub thread: String,
    /// Its effective, permitted and ambient ones, as bits.
    pub capabilities: u64,
}

/// The threads of this process that still have a capability. It leaves out the kernel's own workers of an io_uring: they keep the
/// capabilities of their creator, but run each request with the rights of the thread that made it.
///
/// # Errors
/// As reading `/proc/self/task`.
pub fn left() -> io::Result<Vec<Privileged>> {
    let mut left = Vec::new();
    for task in fs::read_dir("/proc/self/task")? {
        // A thread that ended meanwhile has none.
        let Ok(status) = fs::read_to_string(task?.path().join("status")) else { continue };
        let privileged = privileged(&status);
        if privileged.capabilities != 0 && !privileged.thread.starts_with("iou-") {
            left.push(privileged);
        }
    }
    Ok(left)
}

/// Reads `/proc/PID/task/TID/status`.
fn privileged(status: &str) -> Privileged {
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let bits = |name: &str| field(name).and_then(|hex| u64::from_str_radix(hex, 16).ok()).unwrap_or(0);
    let capabilities = bits("CapEff:") | bits("CapPrm:") | bits("CapAmb:");
    Privileged { thread: field("Name:").unwrap_or_default().to_string(), capabilities }
}

/// Creates a directory and its missing parents. `owner` owns the new ones.
///
/// # Errors
/// As `mkdir` and `chown`.
pub fn make_directory(path: &Path, owner: &Identity) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(above) = path.parent() {
        make_directory(above, owner)?;
    }
    fs::DirBuilder::new().mode(0o750).create(path)?;
    std::os::unix::fs::chown(path, Some(owner.user.as_raw()), Some(owner.group.as_raw()))
}

/// Whether this process can create files in a directory now; if not, the owner of the directory.
pub fn may_write(directory: &Path) -> Result<(), (u32, u32)> {
    let access = nix::unistd::AccessFlags::W_OK | nix::unistd::AccessFlags::X_OK;
    if nix::unistd::eaccess(directory, access).is_ok() {
        return Ok(());
    }
    let owner = fs::metadata(directory).map(|metadata| (metadata.uid(), metadata.mode() & 0o7777));
    Err(owner.unwrap_or_default())
}

/// The reason why a user cannot use a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Barrier {
    /// The file, or a directory above it.
    pub path: PathBuf,
    /// Its owner's user number.
    pub owner: u32,
    pub mode: u32,
}

/// A user's name, or its number where it has none.
pub fn user_name(user: u32) -> String {
    let known = User::from_uid(Uid::from_raw(user)).ok().flatten();
    known.map_or_else(|| user.to_string(), |known| known.name)
}

/// A group's name, or its number where it has none.
pub fn group_name(group: u32) -> String {
    let known = Group::from_gid(Gid::from_raw(group)).ok().flatten();
    known.map_or_else(|| group.to_string(), |known| known.name)
}

/// A user's home directory.
pub fn home(identity: &Identity) -> Option<PathBuf> {
    Some(User::from_uid(identity.user).ok()??.dir)
}

/// The rights of another user, calculated from owner, mode and ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rights {
    user: u32,
    groups: Vec<u32>,
}

impl Rights {
    /// A user's, without any capability.
    pub fn of(identity: &Identity) -> Rights {
        let name = CString::new(identity.name.as_str()).unwrap_or_default();
        let groups = nix::unistd::getgrouplist(&name, identity.group).unwrap_or_else(|_| vec![identity.group]);
        Rights { user: identity.user.as_raw(), groups: groups.into_iter().map(Gid::as_raw).collect() }
    }

    /// The rights of this process without any capability.
    pub fn own() -> Rights {
        let (user, group) = own();
        let groups = nix::unistd::getgroups().unwrap_or_default();
        Rights { user, groups: groups.into_iter().map(Gid::as_raw).chain([group]).collect() }
    }

    /// The rights of a user who owns no file, and has only this group.
    pub fn of_member(group: u32) -> Rights {
        Rights { user: u32::MAX, groups: vec![group] }
    }

    /// The same user with more groups.
    pub fn with_groups(mut self, groups: Vec<u32>) -> Rights {
        self.groups.extend(groups);
        self
    }

    pub fn groups(&self) -> &[u32] {
        &self.groups
    }

    /// Whether it may create files in a directory; if not, owner and mode of the obstacle.
    pub fn may_write(&self, directory: &Path) -> Result<(), (u32, u32)> {
        self.may_create(directory).map_err(|barrier| (barrier.owner, barrier.mode))
    }

    /// The same with the obstacle's path.
    pub fn may_create(&self, directory: &Path) -> Result<(), Barrier> {
        self.reaches(directory, 0o3)
    }

    /// Whether it may run a program or enter a directory; if not, the obstacle.
    pub fn may_run(&self, path: &Path) -> Result<(), Barrier> {
        self.reaches(path, 0o1)
    }

    /// Whether it may write a file and replace it with another one.
    pub fn may_replace(&self, path: &Path) -> bool {
        let Ok(file) = fs::metadata(path) else { return true };
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let Ok(directory) = fs::metadata(folder) else { return true };
        // In a directory with the sticky bit only the owners of the file and of the directory remove it (unlink(2)).
        let kept = directory.mode() & 0o1000 != 0 && ![file.uid(), directory.uid()].contains(&self.user);
        self.may_change(path) && !kept && self.may_write(folder).is_ok()
    }

    /// Whether it may read and write a file, by owner, mode and ACL. True for a missing file.
    pub fn may_change(&self, path: &Path) -> bool {
        fs::metadata(path).map_or(true, |file| self.may(path, &file, 0o6))
    }

    /// Whether it may read a file or a directory; if not, the obstacle.
    pub fn may_read(&self, path: &Path) -> Result<(), Barrier> {
        self.reaches(path, if path.is_dir() { 0o5 } else { 0o4 })
    }

    /// Whether it may enter each directory above `path`, and has the bits `needed` for `path` itself.
    fn reaches(&self, path: &Path, needed: u32) -> Result<(), Barrier> {
        let whole = fs::canonicalize(path).unwrap_or_else(|_| path.to_path_buf());
        let mut parts: Vec<&Path> = whole.ancestors().collect();
        parts.reverse();
        for part in parts {
            let Ok(found) = fs::metadata(part) else { continue };
            if !self.may(part, &found, if part == whole { needed } else { 0o1 }) {
                let path = if part == whole { path } else { part }.to_path_buf();
                return Err(Barrier { path, owner: found.uid(), mode: found.mode() & 0o7777 });
            }
        }
        Ok(())
    }

    fn may(&self, path: &Path, metadata: &fs::Metadata, needed: u32) -> bool {
        if let (true, Some(list)) = (metadata.uid() != self.user, crate::sys::file::access_list(path)) {
            return self.is_listed(&list, metadata.gid(), needed);
        }
        let bits = match (metadata.uid() == self.user, self.groups.contains(&metadata.gid())) {
            (true, _) => metadata.mode() >> 6,
            (false, true) => metadata.mode() >> 3,
            (false, false) => metadata.mode(),
        };
        bits & needed == needed
    }

    /// The answer of an ACL to a user who does not own the file (acl(5), "Access check algorithm").
    fn is_listed(&self, list: &[u8], file_group: u32, needed: u32) -> bool {
        // linux/posix_acl.h
        const USER: u16 = 0x02;
        const FILE_GROUP: u16 = 0x04;
        const GROUP: u16 = 0x08;
        const MASK: u16 = 0x10;
        const OTHER: u16 = 0x20;
        // linux/posix_acl_xattr.h: a version of 4 bytes, then entries with kind, rights and number.
        let entries = list.get(4..).unwrap_or_default().as_chunks::<8>().0;
        let answers = |counts: &dyn Fn(u16, u32) -> bool| -> Vec<bool> {
            let answer = |&[a, b, rights, _, c, d, e, f]: &[u8; 8]| {
                let counts = counts(u16::from_le_bytes([a, b]), u32::from_le_bytes([c, d, e, f]));
                counts.then_some(u32::from(rights) & needed == needed)
            };
            entries.iter().filter_map(answer).collect()
        };
        let mut own = answers(&|kind, number| kind == USER && number == self.user);
        if own.is_empty() {
            own = answers(&|kind, number| match kind {
                FILE_GROUP => self.groups.contains(&file_group),
                _ => kind == GROUP && self.groups.contains(&number),
            });
        }
        match own.is_empty() {
            true => answers(&|kind, _| kind == OTHER).contains(&true),
            false => own.contains(&true) && !answers(&|kind, _| kind == MASK).contains(&false),
        }
    }
}

/// The limits of this process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Bytes of locked memory; `u64::MAX`: no bound, or none that binds it.
    pub locked_bytes: u64,
    /// Open files.
    pub descriptors: u64,
}

/// The bounds up to which [`raise_limits`] raises those of this process.
pub fn limits() -> Limits {
    let hard = |resource| getrlimit(resource).map_or(u64::MAX, |(_, hard)| hard);
    let has = |capability: Capability| own_permitted().is_ok_and(|bits| bits >> capability as u32 & 1 == 1);
    let unbound = has(Capability::IpcLock) || has(Capability::SysResource);
    let locked_bytes = if unbound { u64::MAX } else { hard(Resource::RLIMIT_MEMLOCK) };
    Limits { locked_bytes, descriptors: hard(Resource::RLIMIT_NOFILE) }
}

/// Removes the limit on locked memory and raises the limit on descriptors, as far as this process may.
pub fn raise_limits() {
    raise(Resource::RLIMIT_MEMLOCK, libc::RLIM_INFINITY);
    raise_descriptor_limit();
}

/// Raises the limit on descriptors to the hard limit.
pub fn raise_descriptor_limit() {
    raise(Resource::RLIMIT_NOFILE, 0);
}

/// Raises the limit to `hard_max` if allowed, else to the current hard limit.
fn raise(resource: Resource, hard_max: libc::rlim_t) {
    let Ok((_, hard)) = getrlimit(resource) else { return };
    let wanted = hard.max(hard_max);
    let _ = setrlimit(resource, wanted, wanted).or_else(|_| setrlimit(resource, hard, hard));
}

/// Locks the pages that are in memory now, and the other pages of current mappings at their first use. Later mappings are not
/// locked: with `MCL_FUTURE` and a limit of 8 MiB, not even a thread could start.
///
/// # Errors
/// As `mlockall`: the limit, RLIMIT_MEMLOCK.
pub fn lock_memory() -> io::Result<()> {
    Ok(mlockall(MlockAllFlags::from_bits_retain(libc::MCL_CURRENT | libc::MCL_ONFAULT))?)
}

fn control(option: libc::c_int, value: libc::c_ulong) -> io::Result<()> {
    // SAFETY: none of the options used here takes a pointer.
    match unsafe { libc::prctl(option, value, 0, 0, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// `struct __user_cap_header_struct`.
#[repr(C)]
struct Header {
    version: u32,
    /// 0: the calling thread.
    pid: i32,
}

/// `struct __user_cap_data_struct`; version 3 takes two, for 64 bits.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Data {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// `_LINUX_CAPABILITY_VERSION_3`.
const VERSION: u32 = 0x2008_0522;

fn own_permitted() -> io::Result<u64> {
    let mut header = Header { version: VERSION, pid: 0 };
    let mut data = [Data::default(); 2];
    // SAFETY: the kernel reads the header and writes two data blocks, as version 3 says.
    match unsafe { libc::syscall(libc::SYS_capget, &raw mut header, data.as_mut_ptr()) } {
        0 => Ok(u64::from(data[0].permitted) | u64::from(data[1].permitted) << 32),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The calling thread has these, effective and permitted, and none is passed on.
fn set(capabilities: u64) -> io::Result<()> {
    let mut header = Header { version: VERSION, pid: 0 };
    let half = |bits: u64| Data { effective: bits as u32, permitted: bits as u32, inheritable: 0 };
    let data = [half(capabilities), half(capabilities >> 32)];
    // SAFETY: the kernel reads the header and two data blocks, as version 3 says.
    match unsafe { libc::syscall(libc::SYS_capset, &raw mut header, data.as_ptr()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_threads_status_tells_what_it_has_left() {
        let status = "Name:\tsluice-rx\nUmask:\t0022\nCapInh:\t0000000000000001\nCapPrm:\t000000c000003000\n\
                      CapEff:\t0000000000000000\nCapBnd:\t000001ffffffffff\nCapAmb:\t0000000000000400\n";
        let bits = 1_u64 << 39 | 1 << 38 | 1 << 13 | 1 << 12 | 1 << 10;
        assert_eq!(privileged(status), Privileged { thread: "sluice-rx".into(), capabilities: bits });
        assert_eq!(privileged("Name:\tx\n").capabilities, 0);
    }

    #[test]
    fn a_thread_gives_up_its_own_and_no_other_threads() {
        let before = own_permitted().expect("capget");
        let after = std::thread::spawn(|| {
            renounce_now().expect("gives up");
            own_permitted().expect("capget")
        });
        assert_eq!(after.join().expect("ends"), 0);
        assert_eq!(own_permitted().expect("capget"), before);
    }

    #[test]
    fn an_access_list_opens_a_file_only_for_those_that_it_names() {
        // user::rw-, user:7:r--, user:8:---, group::r--, group:9:rw-, mask::r--, other::---
        let entries = [(1, 6, 0), (2, 4, 7), (2, 0, 8), (4, 4, 0), (8, 6, 9), (0x10, 4, 0), (0x20, 0, 0)];
        let entries = entries.iter().flat_map(|&(kind, rights, number)| [kind, 0, rights, 0, number, 0, 0, 0]);
        let list: Vec<u8> = [2, 0, 0, 0].into_iter().chain(entries).collect();
        for (user, group, needed, allowed) in
            [(7, 1, 4, true), (6, 1, 4, false), (6, 5, 4, true), (8, 5, 4, false), (6, 9, 4, true), (6, 9, 6, false)]
        {
            let rights = Rights { user, groups: vec![group] };
            assert_eq!(rights.is_listed(&list, 5, needed), allowed, "{user} {group} {needed}");
        }
    }

    #[test]
    fn whoever_is_not_there_is_named() {
        let unknown = identity("nobody-of-this-name", None).expect_err("no such user");
        assert!(unknown.to_string().contains("no user \"nobody-of-this-name\""), "{unknown}");
        let root = identity("root", None).expect("everybody has root");
        assert!(root.user.is_root() && root.group.as_raw() == 0);
        let unknown = identity("root", Some("no-such-group")).expect_err("no such group");
        assert!(unknown.to_string().contains("no group"), "{unknown}");
    }

    #[test]
    fn a_directory_that_is_not_ones_own_is_told_with_its_owner() {
        let folder = tempfile::tempdir().expect("a folder");
        assert_eq!(may_write(folder.path()), Ok(()));
        let own = Identity { name: "own".into(), user: Uid::current(), group: Gid::current() };
        let deep = folder.path().join("a/b/c");
        make_directory(&deep, &own).expect("made");
        make_directory(&deep, &own).expect("is there");
        assert_eq!(fs::metadata(&deep).expect("there").mode() & 0o777, 0o750);
        assert_eq!(may_write(&folder.path().join("none")), Err((0, 0)));
    }
}
