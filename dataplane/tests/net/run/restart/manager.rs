//! Plays systemd: its notification socket, and its store of descriptors.
#![allow(unsafe_code)]

use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};

use crate::appliance::{Config, Run};
use crate::support::command::tied_in;

/// Descriptors with their names, as `FDSTORE=1` and `FDSTOREREMOVE=1` leave them.
type Store = Vec<(String, OwnedFd)>;

/// `SD_LISTEN_FDS_START` of sd_listen_fds(3).
const FIRST_FD: RawFd = 3;
/// The test's own notifications: the listener answers the first, and ends at the second.
const PING: &str = "PING";
const END: &str = "END";

pub struct Manager {
    folder: PathBuf,
    store: Arc<Mutex<Store>>,
    answers: Receiver<()>,
    listener: Option<JoinHandle<()>>,
}

impl Manager {
    pub fn new(folder: &Path) -> Manager {
        let socket = UnixDatagram::bind(folder.join("notify")).expect("a socket");
        let (store, (answer, answers)) = (Arc::<Mutex<Store>>::default(), mpsc::channel());
        let kept = store.clone();
        let listener = std::thread::spawn(move || {
            loop {
                let Some((words, descriptors)) = receive(&socket) else { continue };
                match words.as_str() {
                    PING => answer.send(()).expect("the manager waits"),
                    END => return,
                    _ => obey(&words, descriptors, &mut kept.lock().expect("no panic")),
                }
            }
        });
        Manager { folder: folder.into(), store, answers, listener: Some(listener) }
    }

    fn notify(&self, words: &str) {
        let socket = UnixDatagram::unbound().expect("a socket");
        socket.send_to(words.as_bytes(), self.folder.join("notify")).expect("the listener runs");
    }

    /// The store, after all notifications that were sent until now.
    fn store(&self) -> MutexGuard<'_, Store> {
        self.notify(PING);
        self.answers.recv().expect("the listener runs");
        self.store.lock().expect("no panic")
    }

    /// Starts the service, and waits until it is ready.
    pub fn start(&self, config: &Config) -> Run {
        Run::spawn(&self.folder, self.command(config))
    }

    /// The service's command, with the stored descriptors.
    pub fn command(&self, config: &Config) -> Command {
        let ours = tied_in(&self.folder, &["run", config.write(&self.folder), "--report", "report.json"]);
        let mut command = Command::new("sh");
        command.args(["-c", "export LISTEN_PID=$$; exec \"$@\" </dev/null", "sh"]);
        command.arg(ours.get_program()).args(ours.get_args()).current_dir(&self.folder);
        command.env("SLUICE_LOG", "info").env("NOTIFY_SOCKET", self.folder.join("notify"));
        command.env("RUNTIME_DIRECTORY", &self.folder);

        pass(&self.store(), &mut command);
        command
    }

    /// The names of all stored descriptors.
    pub fn names(&self) -> Vec<String> {
        self.store().iter().map(|(name, _)| name.clone()).collect()
    }

    /// The names of the stored XDP links.
    pub fn links(&self) -> Vec<String> {
        self.store().iter().filter(|(_, fd)| link_of(fd).is_some()).map(|(name, _)| name.clone()).collect()
    }

    /// The number of the one stored link, and that of its program.
    pub fn link(&self) -> (u32, u32) {
        self.store().iter().find_map(|(_, fd)| link_of(fd)).expect("a link is stored")
    }

    /// What `systemctl stop` does when the process has ended.
    pub fn release(&self) {
        self.store().clear();
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.notify(END);
        let _ = self.listener.take().expect("once").join();
    }
}

/// The kernel's numbers of a link and its program.
fn link_of(fd: &OwnedFd) -> Option<(u32, u32)> {
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_raw_fd())).expect("open");
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    field("link_id:").zip(field("prog_id:"))
}

/// Gives the stored descriptors to a command, as sd_listen_fds(3) describes.
fn pass(store: &Store, command: &mut Command) {
    if store.is_empty() {
        return;
    }
    let names = Vec::from_iter(store.iter().map(|(name, _)| name.as_str()));
    command.env("LISTEN_FDS", names.len().to_string()).env("LISTEN_FDNAMES", names.join(":"));

    // The copies lie above the numbers that the child gets, so none is overwritten before its turn.
    let copy = |(_, fd): &(String, OwnedFd)| {
        let number = fcntl(fd, FcntlArg::F_DUPFD_CLOEXEC(FIRST_FD + store.len() as RawFd)).expect("a descriptor");
        // SAFETY: the kernel has just made it.
        unsafe { OwnedFd::from_raw_fd(number) }
    };
    let copies = Vec::from_iter(store.iter().map(copy));
    let renumber = move || {
        for (number, fd) in (FIRST_FD..).zip(&copies) {
            // SAFETY: the child uses none of the replaced descriptors.
            nix::errno::Errno::result(unsafe { libc::dup2(fd.as_raw_fd(), number) })?;
        }
        Ok(())
    };
    // SAFETY: it only calls dup2, which signal-safety(7) allows.
    unsafe { command.pre_exec(renumber) };
}

/// The next notification with its descriptors.
fn receive(socket: &UnixDatagram) -> Option<(String, Vec<OwnedFd>)> {
    let mut bytes = [0_u8; 4096];
    let mut space = nix::cmsg_space!([RawFd; 253]);
    let mut buffers = [IoSliceMut::new(&mut bytes)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut buffers, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC).ok()?;
    let mut descriptors = Vec::new();
    for control in message.cmsgs().expect("not cut off") {
        if let ControlMessageOwned::ScmRights(given) = control {
            // SAFETY: the kernel made these descriptors for this process.
            descriptors.extend(given.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    let length = message.bytes;
    Some((String::from_utf8_lossy(&bytes[..length]).into_owned(), descriptors))
}

fn obey(words: &str, descriptors: Vec<OwnedFd>, store: &mut Store) {
    let name = words.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap_or("stored");
    if words.lines().any(|line| line == "FDSTOREREMOVE=1") {
        store.retain(|(stored, _)| stored != name);
    }
    if words.lines().any(|line| line == "FDSTORE=1") {
        store.extend(descriptors.into_iter().map(|fd| (name.to_owned(), fd)));
    }
}
