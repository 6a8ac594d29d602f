//! A restart under a service manager that keeps descriptors (`FileDescriptorStoreMax=`): the XDP program is exchanged, and the
//! attachment stays. The manager is this test's own.

mod gap;
mod groups;
mod manager;
mod reload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use sluice::internal::sys::net::interface::Interface;

use self::manager::Manager;
use crate::appliance::{Config, GROUP, PORT, Publisher, detached, emitted, number, output, streams, workspace};
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth, ip};
use crate::support::wait::until;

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
        until("the link is stored", || (manager.links() == [name.clone()]).then_some(()));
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
        assert_eq!(manager.links(), [name], "stored once");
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
        until("the link is stored", || (!manager.links().is_empty()).then_some(()));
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
        let stored = |name: String| until("it is stored", || (manager.links() == [name.clone()]).then_some(()));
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
