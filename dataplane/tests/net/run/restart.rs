//! A restart under a service manager that keeps descriptors (`FileDescriptorStoreMax=`): the XDP program is exchanged, and the
//! attachment stays. The manager is this test's own.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use sluice::sys::net::interface::Interface;

use crate::appliance::{Config, GROUP, PORT, Publisher, Run, detached, emitted, number, output, streams, workspace};
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth, ip};
use crate::support::wait::until;

/// Descriptors by their names, as `FDSTORE=1` and `FDSTOREREMOVE=1` leave them.
type Store = BTreeMap<String, OwnedFd>;

/// Plays systemd: its notification socket, and its store of descriptors.
struct Manager {
    folder: PathBuf,
    store: Arc<Mutex<Store>>,
    ended: Arc<AtomicBool>,
    listener: Option<JoinHandle<()>>,
}

impl Manager {
    fn new(folder: &Path) -> Manager {
        let socket = UnixDatagram::bind(folder.join("notify")).expect("a socket");
        socket.set_read_timeout(Some(Duration::from_millis(20))).expect("settable");
        let (store, ended) = (Arc::<Mutex<Store>>::default(), Arc::<AtomicBool>::default());
        let (kept, end) = (store.clone(), ended.clone());
        let listener = std::thread::spawn(move || {
            while !end.load(Ordering::Relaxed) {
                if let Some((words, descriptors)) = receive(&socket) {
                    obey(&words, descriptors, &mut kept.lock().expect("no panic"));
                }
            }
        });
        Manager { folder: folder.into(), store, ended, listener: Some(listener) }
    }

    /// Starts the service with the stored descriptor, if there is one: as number 3, by its name.
    fn start(&self, config: &Config) -> Run {
        let ours = tied_in(&self.folder, &["run", config.write(&self.folder), "--report", "report.json"]);
        let store = self.store.lock().expect("no panic");
        let mut command = match store.iter().next() {
            None => ours,
            Some((name, fd)) => {
                let fd = fd.try_clone().expect("a descriptor");
                let mut shell = Command::new("sh");
                shell.args(["-c", "export LISTEN_PID=$$; exec \"$@\" 3<&0 </dev/null", "sh"]);
                shell.arg(ours.get_program()).args(ours.get_args()).current_dir(&self.folder).stdin(fd);
                shell.envs([("LISTEN_FDS", "1"), ("LISTEN_FDNAMES", name)]);
                shell
            }
        };
        drop(store);
        command.env("SLUICE_LOG", "info").env("NOTIFY_SOCKET", self.folder.join("notify"));
        command.env("RUNTIME_DIRECTORY", &self.folder);
        Run::spawn(&self.folder, command)
    }

    /// Names of what is stored.
    fn names(&self) -> Vec<String> {
        self.store.lock().expect("no panic").keys().cloned().collect()
    }

    /// The link's number and its program's, as the kernel has them of the one stored descriptor.
    fn link(&self) -> (u32, u32) {
        let store = self.store.lock().expect("no panic");
        let fd = store.values().next().expect("one is stored").as_raw_fd();
        let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{fd}")).expect("open");
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        (field("link_id:").expect("a link"), field("prog_id:").expect("a link"))
    }

    /// What `systemctl stop` does when the process has ended.
    fn release(&self) {
        self.store.lock().expect("no panic").clear();
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        let _ = self.listener.take().expect("once").join();
    }
}

/// The next notification with its descriptors.
fn receive(socket: &UnixDatagram) -> Option<(String, Vec<OwnedFd>)> {
    let mut bytes = [0_u8; 4096];
    let mut space = nix::cmsg_space!([RawFd; 4]);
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
    let name = words.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap_or("stored").to_owned();
    if words.lines().any(|line| line == "FDSTOREREMOVE=1") {
        store.remove(&name);
    }
    if words.lines().any(|line| line == "FDSTORE=1") {
        let [fd] = <[OwnedFd; 1]>::try_from(descriptors).expect("one descriptor");
        assert!(store.insert(name, fd).is_none(), "the name is stored once");
    }
}

/// Sends 100,000 messages a second until the test ends it; returns their number.
fn send_on(interface: &str, ended: &Arc<AtomicBool>) -> JoinHandle<u64> {
    let (sender, ended) = (Raw::sender(interface), ended.clone());
    std::thread::spawn(move || {
        let (mut publisher, started) = (Publisher::new(7, 40), Instant::now());
        while !ended.load(Ordering::Relaxed) {
            let due = started.elapsed().as_micros() as u64 / 10;
            (publisher.next..due).for_each(|_| sender.send(&publisher.frame(1)));
            std::thread::sleep(Duration::from_micros(200));
        }
        publisher.next - 1
    })
}

#[test]
fn a_restart_exchanges_the_program_and_keeps_the_attachment() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("a", 1, 1500);
        let manager = Manager::new(folder.path());
        let interface = "ring = 4096\nframes = 16384\nzero_copy = \"off\"";
        let config = Config { sides: vec![&veth.inside], interface, store_alone: true, ..Config::default() };
        let run = manager.start(&config);
        let name = format!("xdp-{}", Interface::find(&veth.inside).expect("there").index);
        until("the link is stored", || (manager.names() == [name.clone()]).then_some(()));
        let ended = Arc::<AtomicBool>::default();
        let sending = send_on(&veth.outside, &ended);
        run.until("messages come", |status| emitted(status) > 10_000);
        let first = manager.link();
        let stopped = Instant::now();
        let before = run.stop();
        let queue = &before["capture"]["xdp"][0]["frames"];
        assert_eq!(queue["no_socket"], 0, "what came after the end is the kernel's: {queue}");
        assert_eq!(manager.link(), first, "the old program stays while sluice does not run");
        let run = manager.start(&config);
        let away = stopped.elapsed();
        let second = manager.link();
        assert_eq!(second.0, first.0, "the same link");
        assert_ne!(second.1, first.1, "another program");
        assert_eq!(Interface::find(&veth.inside).expect("there").xdp.map(|(_, id)| id), Some(second.1));
        run.until("messages come again", |status| emitted(status) > 10_000);
        ended.store(true, Ordering::Relaxed);
        let sent = sending.join().expect("it sends");
        let after = run.stop();
        let bound = |report, key| number(&streams(report)[0], key);
        // The second process continues the run. Its first gap has the frames of the restart.
        let (last, gap) = (bound(&before, "frontier"), &streams(&after)[0]["gaps"][0]);
        assert_eq!((bound(&after, "base"), gap[0].as_u64()), (last, Some(last)));
        let next = gap[1].as_u64().expect("the last number of the gap") + 1;
        println!(
            "restart: {} of {sent} frames lost at 100,000 frames/s = {:.1} ms; the process was away for {away:?}",
            next - last,
            (next - last) as f64 / 100.0
        );
        assert!(last < next && next < sent, "{last} {next} {sent}");
        assert_eq!(manager.names(), [name], "stored once");
        manager.release();
        detached(&veth.inside);
    });
}

#[test]
fn without_a_process_frames_go_to_the_kernel_and_the_saved_program_is_known() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("a", 1, 1500);
        let manager = Manager::new(folder.path());
        let config = Config { sides: vec![&veth.inside], ..Config::default() };
        let run = manager.start(&config);
        let (sender, kernel) = (Raw::sender(&veth.outside), Raw::listening(&veth.inside));
        let frame = Udp::to(GROUP, PORT, b"to whom?").frame();
        let reaches_kernel = |frame: &[u8]| {
            while kernel.heard().is_some() {}
            sender.send(frame);
            let deadline = Instant::now() + Duration::from_millis(300);
            while Instant::now() < deadline {
                if kernel.heard().is_some_and(|heard| heard == frame) {
                    return true;
                }
            }
            false
        };
        assert!(!reaches_kernel(&frame), "the socket takes it");
        until("the link is stored", || (!manager.names().is_empty()).then_some(()));
        let first = manager.link();
        run.process.kill();
        // The kernel releases the sockets of a killed process a little later.
        until("the program stays, and finds no socket", || reaches_kernel(&frame).then_some(()));
        // What ExecStartPre= runs: it has neither the link nor the right to ask whose program it is.
        let checked =
            Process::run(tied_in(folder.path(), &["check", "config.toml"]).env("RUNTIME_DIRECTORY", folder.path()));
        let told = String::from_utf8(checked.stdout).expect("text");
        assert!(!told.contains("XDP program"), "{told}");
        let other = output(folder.path(), &["check", "config.toml"]);
        let told = String::from_utf8_lossy(&other.stdout);
        assert!(
            told.contains("XDP program") && told.contains("is already attached"),
            "another's would be named: {told}"
        );
        let run = manager.start(&config);
        assert_eq!(manager.link().0, first.0, "after a crash too");
        run.stop();
        manager.release();
        detached(&veth.inside);
    });
}

#[test]
fn a_saved_link_that_does_not_match_is_detached() {
    netns::run(|| {
        let folder = workspace();
        let [one, two] = ["a", "b"].map(|name| Veth::new(name, 1, 1500));
        let manager = Manager::new(folder.path());
        let index = |veth: &Veth| Interface::find(&veth.inside).expect("there").index;
        let stored = |name: String| until("it is stored", || (manager.names() == [name.clone()]).then_some(()));
        let config = Config { sides: vec![&one.inside], ..Config::default() };
        manager.start(&config).stop();
        stored(format!("xdp-{}", index(&one)));
        let first = manager.link().0;

        let generic = "ring = 1024\nframes = 8192\nzero_copy = \"off\"\nmode = \"generic\"";
        let mut run = manager.start(&Config { interface: generic, ..config.clone() });
        stored(format!("xdp-{}", index(&one)));
        assert_ne!(manager.link().0, first, "another mode");
        run.logs("the earlier program runs in another mode");
        run.stop();

        [&one.outside, &one.inside].iter().for_each(|link| ip(&format!("link set {link} mtu 9000")));
        let run = manager.start(&config);
        stored(format!("xdp-{}-frags", index(&one)));
        run.stop();

        let run = manager.start(&Config { sides: vec![&two.inside], ..Config::default() });
        stored(format!("xdp-{}", index(&two)));
        assert_eq!(Interface::find(&one.inside).expect("there").xdp, None, "it is not captured any more");
        run.stop();

        ip(&format!("link del {}", two.outside));
        let three = Veth::new("c", 1, 1500);
        let run = manager.start(&Config { sides: vec![&three.inside], ..Config::default() });
        stored(format!("xdp-{}", index(&three)));
        run.stop();
        manager.release();
        detached(&three.inside);
    });
}
