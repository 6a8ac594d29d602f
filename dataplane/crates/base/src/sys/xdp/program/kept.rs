//! Keeps the XDP program attached during a restart. Most drivers reset the NIC when a program is attached or detached, but not
//! when one program replaces another. So the service manager keeps the link's descriptor (`FileDescriptorStoreMax=` in the
//! unit, `FDSTORE=1` in sd_notify(3)), and the next process puts its own program into the same link.
//!
//! It also keeps the sockets that have joined the multicast groups, so that no switch prunes the feed meanwhile.

use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use sd_notify::NotifyState;

use super::{BpfError, Reason, XdpMode, XdpProgram, link};
use crate::sys::net::interface::{Interface, XdpAttached};
use crate::sys::net::multicast;

/// Start of our descriptors' names in the service manager's store: `xdp-3`, `xdp-3-frags`.
const NAME_START: &str = "xdp-";
/// The end of the name when the program takes frames of several buffers. The kernel does not say it of a link, and some drivers
/// set up their rings by it.
const NAME_FRAGS: &str = "-frags";
/// The one name of all sockets with memberships.
const NAME_JOINS: &str = "xdp-joins";
/// Descriptors in one notification. The kernel takes at most 253 (`SCM_MAX_FD`).
const NOTIFIED_MAX: usize = 128;
/// The unit's RuntimeDirectory=, for commands that the service manager does not start.
const RUNTIME_DIRECTORY: &str = "/run/sluice";

/// The links of an earlier process that the service manager kept.
#[derive(Debug, Default)]
pub struct KeptLinks(Vec<KeptLink>);

#[derive(Debug)]
struct KeptLink {
    name: String,
    fd: OwnedFd,
}

impl KeptLinks {
    /// Takes the links that the service manager gave to this process. Only the first call finds any.
    pub fn received() -> KeptLinks {
        static TAKEN: AtomicBool = AtomicBool::new(false);
        if TAKEN.swap(true, Ordering::Relaxed) {
            return KeptLinks::default();
        }
        // It compares LISTEN_PID with this process, and sets close-on-exec.
        let given = match sd_notify::listen_fds_with_names() {
            Ok(given) => given,
            Err(error) => {
                crate::log::warn!(%error, "cannot read the service manager's descriptors: attaching the XDP programs again");
                return KeptLinks::default();
            }
        };
        let ours = given.filter(|(_, name)| name.starts_with(NAME_START));
        // SAFETY: the service manager gave these open descriptors to this process, and they are taken only once.
        KeptLinks(ours.map(|(fd, name)| KeptLink { name, fd: unsafe { OwnedFd::from_raw_fd(fd) } }).collect())
    }

    /// Detaches all remaining links: sluice no longer captures their interfaces.
    pub fn remove(self) {
        self.0.into_iter().for_each(KeptLink::remove);
    }

    /// The number of the earlier process's sockets that have joined `group` on the interface with this index.
    pub fn members(&self, interface: u32, group: IpAddr) -> usize {
        let sockets = self.0.iter().filter(|kept| kept.name == NAME_JOINS);
        sockets.filter(|kept| multicast::has_joined(kept.fd.as_fd(), group, interface)).count()
    }

    /// Ends the memberships of the earlier process. Call it after this one has joined. Returns whether there were any.
    pub fn remove_joins(&mut self) -> bool {
        let has_joins = self.0.extract_if(.., |kept| kept.name == NAME_JOINS).count() > 0;
        if has_joins {
            remove_from_store(NAME_JOINS);
        }
        has_joins
    }

    /// The link of interface `index`.
    fn take(&mut self, index: u32) -> Option<KeptLink> {
        let at = self.0.iter().position(|link| [name(index, false), name(index, true)].contains(&link.name))?;
        Some(self.0.swap_remove(at))
    }
}

impl KeptLink {
    /// Detaches it, and lets the service manager close its descriptor.
    fn remove(self) {
        // An error means that the link is detached already.
        let _ = link::detach(&self.fd);
        remove_from_store(&self.name);
    }
}

/// Lets the service manager close all descriptors of this name.
fn remove_from_store(name: &str) {
    let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)]);
}

/// Hands the sockets with memberships to the service manager, if there is one. They replace those that it has.
pub fn keep_joins(sockets: &[BorrowedFd<'_>]) {
    remove_from_store(NAME_JOINS);

    let store = |some| sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(NAME_JOINS)], some);
    if let Err(error) = sockets.chunks(NOTIFIED_MAX).try_for_each(store) {
        crate::log::warn!(%error, "the service manager does not keep the multicast groups: a restart will leave them");
    }
}

/// A link's name in the service manager's store.
fn name(index: u32, multi_buffer: bool) -> String {
    format!("{NAME_START}{index}{}", if multi_buffer { NAME_FRAGS } else { "" })
}

impl XdpProgram {
    /// Attaches as [`XdpProgram::attach`] does, but in the link that an earlier process left, if there is one and it fits: the
    /// driver then does not reset the NIC. The service manager keeps the link for the next start.
    pub fn attach_kept(&mut self, kept: &mut KeptLinks) -> Result<XdpAttached, BpfError> {
        self.interface = self.interface.refresh()?;
        let interface = self.interface.name.clone();
        if let Some(link) = kept.take(self.interface.index) {
            match self.update(&link) {
                Ok(()) => {
                    crate::log::debug!(interface, "the XDP program takes the place of the earlier one");
                    self.kept = true;
                    let attached = self.attached_by(link.fd)?;
                    self.note();
                    return Ok(attached);
                }
                Err(reason) => {
                    crate::log::info!(interface, reason, "the XDP program is attached again");
                    link.remove();
                }
            }
        }
        let attached = self.attach()?;
        self.keep();
        Ok(attached)
    }

    /// Puts the program into a kept link, or gives the reason why it does not fit.
    fn update(&mut self, kept: &KeptLink) -> Result<(), String> {
        let info = link::info(&kept.fd).ok_or("the service manager's descriptor is not an XDP link")?;
        if info.interface != self.interface.index {
            return Err("the earlier program was detached".into());
        }
        let wanted = if self.settings.mode == XdpMode::Generic { XdpAttached::Generic } else { XdpAttached::Native };
        if self.interface.xdp != Some((wanted, info.program)) {
            return Err("the earlier program runs in another mode".into());
        }
        if kept.name != name(self.interface.index, self.settings.multi_buffer) {
            return Err("the new MTU needs another program".into());
        }
        let program = self.program_fd().map_err(|error| error.to_string())?;
        link::update(&kept.fd, program).map_err(|error| format!("the driver refuses to replace the program: {error}"))
    }

    /// Hands the link to the service manager, if there is one. One that stores nothing closes it, and this process is its only
    /// holder.
    fn keep(&mut self) {
        let Some(link) = self.link.as_ref().filter(|_| std::env::var_os("NOTIFY_SOCKET").is_some()) else { return };
        let name = name(self.interface.index, self.settings.multi_buffer);
        match sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(&name)], &[link.as_fd()]) {
            Ok(()) => {
                self.kept = true;
                self.note();
            }
            Err(error) => {
                let interface = &self.interface.name;
                crate::log::warn!(interface, %error, "the service manager does not keep the XDP program: a restart will reset the NIC");
            }
        }
    }

    /// Removes the sockets from the program, which stays attached. From now on it passes every frame to the kernel.
    pub fn release_sockets(&mut self) {
        if self.released.is_none() {
            self.released = Some(self.no_socket_counts());
        }
        self.shared.iter().for_each(|shared| shared.set_released(true));
        for queue in (0..self.inserted.len() as u32).filter(|queue| self.inserted[*queue as usize]) {
            // Fails if the socket is closed, and so removed already. An old kernel can refuse it, but has the shared word.
            let _ = self.sockets.unset(queue);
        }
    }

    /// The program's counter `no_socket` of every queue.
    pub(super) fn no_socket_counts(&self) -> Vec<u64> {
        (0..self.inserted.len() as u32).map(|queue| self.counted(queue, Reason::NoSocket).unwrap_or(0)).collect()
    }

    /// Frames without a socket among those that were `counted`. Frames before the start and after the end of the capture are not
    /// missing.
    pub(super) fn without_released(&self, queue: u32, counted: u64) -> u64 {
        let released = self.released.as_ref().and_then(|released| released.get(queue as usize));
        let before = self.before_sockets.get(queue as usize).copied().unwrap_or(0);
        released.map_or(counted, |released| counted.min(*released)).saturating_sub(before)
    }

    /// Writes the program's id to a file, for commands that may not ask the kernel for the program's owner.
    fn note(&self) {
        let Some((_, id)) = self.interface.xdp else { return };
        if let Err(error) = std::fs::write(note_of(&self.interface), id.to_string()) {
            crate::log::debug!(%error, "cannot write the id of the XDP program");
        }
    }
}

/// Whether program `id` on the interface is that of sluice's service, which may be running or between two starts.
pub fn is_own_program(interface: &Interface, id: u32) -> bool {
    std::fs::read_to_string(note_of(interface)).is_ok_and(|noted| noted.parse() == Ok(id))
}

fn note_of(interface: &Interface) -> PathBuf {
    let directories = std::env::var("RUNTIME_DIRECTORY").unwrap_or_default();
    // systemd.exec(5): several are separated by colons.
    let first = directories.split(':').next().filter(|first| !first.is_empty()).unwrap_or(RUNTIME_DIRECTORY);
    PathBuf::from(first).join(name(interface.index, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(name: &str) -> KeptLink {
        KeptLink { name: name.into(), fd: std::fs::File::open("/dev/null").expect("there").into() }
    }

    #[test]
    fn a_link_is_found_by_the_number_of_its_interface() {
        let mut links = KeptLinks(vec![kept("xdp-31"), kept("xdp-3-frags"), kept("xdp-4")]);
        assert_eq!(links.take(3).map(|link| link.name).as_deref(), Some("xdp-3-frags"));
        assert!(links.take(3).is_none() && links.take(1).is_none());
        assert_eq!(links.take(4).map(|link| link.name).as_deref(), Some("xdp-4"));
        assert_eq!(links.0.len(), 1);
    }
}
