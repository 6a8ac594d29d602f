//! The capture on a difficult host: isolated CPUs, a stalled disk, a bad cable.
#![allow(unsafe_code)]

use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::sys::signal::Signal;
use nix::sys::socket::{setsockopt, sockopt};
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::sys::process::cpu;

use super::loop_disk::LoopDisk;
use crate::appliance::{CONTROL, Config, Publisher, Run, done, emitted, get, output, queues, stored, workspace};
use crate::support::command::{text, tied_in};
use crate::support::netns::{self, Raw, Veth, command};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::{until, wait};

/// The id and the CPUs of the thread with this name.
fn thread(run: &Run, name: &str) -> (String, String) {
    let tasks = fs::read_dir(format!("/proc/{}/task", run.id())).expect("it runs").flatten();
    let mut all = tasks.filter_map(|task| fs::read_to_string(task.path().join("status")).ok());
    let status = all.find(|status| status.starts_with(&format!("Name:\t{name}\n"))).expect("the thread");
    let field = |key| status.lines().find_map(|line| line.strip_prefix(key)).expect("the field").to_string();
    (field("Pid:\t"), field("Cpus_allowed_list:\t"))
}

#[test]
fn a_core_takes_an_isolated_cpu_and_returns_to_it() {
    netns::run(|| {
        let [first, .., last] = cpu::allowed()[..] else { return crate::support::skip("it needs two CPUs", true) };
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let directory = folder.path();
        let config = Config { sides: vec![&veth.inside], ..Config::default() }.write(directory);
        // With `isolcpus`, every process inherits such a mask.
        cpu::allow(&[first]).expect("allowed");
        done(directory, &["check", "--here", "--as", "caller", config]);
        let doctor = text(&output(directory, &["doctor", "--as", "caller", config]).stdout);
        assert!(doctor.contains("ok    cpu.allowed"), "{doctor}");
        let mut run = Run::spawn(directory, tied_in(directory, &["run", config, "--report", "report.json"]));
        let (id, cpus) = thread(&run, "sluice-work");
        assert_eq!([cpus, thread(&run, "sluice-control").1], [last, first].map(|cpu| cpu.to_string()));
        // The kernel does this when a CPU goes offline.
        command("taskset", &format!("-cp {first},{last} {id}"));
        run.logs("pinned to its CPU again");
        assert_eq!(thread(&run, "sluice-work").1, last.to_string());
        run.stop();
    });
}

/// Makes other processes wait when they open a file, until the result is dropped. A frozen file system still answers reads.
fn block_readers(path: &Path) -> File {
    const F_SETSIG: libc::c_int = 10;
    let file = until("it exists", || File::open(path).ok());
    // SAFETY: both commands take a number.
    let set = |what, to: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), what, to) } == 0;
    // The owner of a lease gets a signal, and this one is ignored.
    wait("no other process has the file open", || set(F_SETSIG, libc::SIGURG) && set(libc::F_SETLEASE, libc::F_WRLCK));
    file
}

#[test]
fn a_stalled_disk_is_a_health_reason_and_stops_no_answer() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let directory = folder.path();
        let Some(disk) = LoopDisk::ext4(&directory.join("store"), "64M") else { return };
        let store = "segment = \"4MiB\"\nflush = \"50ms\"";
        let mut run = Run::start(directory, &Config { sides: vec![&veth.inside], store, ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 60));
        sender.send(&publisher.frame(10));
        run.until("stored", |status| status["stores"][0]["stored"] == 10);

        let stall = (block_readers(&disk.0.join("segments.spans")), disk.freeze());
        sender.send(&publisher.frame(10));
        // The answer must come within the time limit of a user's client.
        let report =
            sluice::internal::metrics::client::get(CONTROL.parse().expect("an address"), "/report").expect("answers");
        assert!(report.contains("the disk did not answer in time"), "{report}");
        run.logs("store_stalled");
        let health = run.status()["health"].to_string();
        assert!(health.contains("the disk of store does not answer") && get("/metrics").is_ok(), "{health}");
        run.signal(Signal::SIGHUP);
        run.logs("SIGHUP: ");
        sender.send(&publisher.frame(10));
        run.until("the capture continues", |status| emitted(status) == 30);

        drop(stall);
        run.until("the stall ends", |status| !status["health"].to_string().contains("it is frozen\""));
        run.stop();
        assert_eq!(stored(directory, "store").values().map(|bodies| bodies.len()).sum::<usize>(), 30);
    });
}

#[test]
fn frames_that_the_nic_counts_as_errors_are_lost_on_this_host() {
    netns::run(|| {
        let add = "link add name nic up type vxlan id 1 dstport 4789".split(' ');
        if !std::process::Command::new("ip").args(add).status().expect("iproute2 is there").success() {
            return crate::support::skip("it needs VXLAN", false);
        }
        // VXLAN counts an error if the outer header reports congestion, and the inner one has no ECN.
        let socket = UdpSocket::bind("127.0.0.1:0").expect("binds");
        setsockopt(&socket, sockopt::Ipv4Tos, &3).expect("any user may");
        let packet = [&[8, 0, 0, 0, 0, 0, 1, 0][..], &Publisher::new(7, 60).frame(1)].concat();
        let bad_frame = || assert!(socket.send_to(&packet, "127.0.0.1:4789").is_ok());
        bad_frame();
        let folder = workspace();
        let mut run = Run::start(folder.path(), &Config { sides: vec!["nic"], ..Config::default() });
        (0..3).for_each(|_| bad_frame());
        run.until("only the new errors count", |status| status["capture"]["lost_here"][0]["frames"] == 3);
        run.logs("(nic_error): the NIC counts frames as errors: check the cable");
    });
}

#[test]
fn damaged_frames_of_any_length_end_nothing() {
    const FRAMES: u64 = 2_000;
    /// The headers of Ethernet, IPv4 and UDP. The XDP program needs these bytes to find the group.
    const ADDRESS_BYTES: usize = 38;
    netns::run(|| {
        let (folder, veth, ring) = (workspace(), Veth::new("v", 1, 9000), Shm::new("damaged"));
        let feed = &format!("link = 1024\nhold = \"5ms\"\nrecord = \"both\"\npublish = \"{}\"", ring.text());
        let interface = "ring = 1024\ntrailer = \"metamako\"";
        let mut run =
            Run::start(folder.path(), &Config { sides: vec![&veth.inside], interface, feed, ..Config::default() });
        let (sender, mut publisher, mut random) =
            (Raw::sender(&veth.outside), Publisher::new(7, 60), Pcg64Mcg::seed_from_u64(5));
        for sent in 1..=FRAMES {
            publisher.body_bytes = [10, 200, 2_900][random.random_range(0..3)];
            let mut frame = publisher.frame(random.random_range(0..=3));
            let from = random.random_range(ADDRESS_BYTES..90);
            let byte = [0, 0xff, 0x7f, 0x80, random.random()][random.random_range(0..5)];
            frame.iter_mut().skip(from).take(random.random_range(0..=8)).for_each(|old| *old = byte);
            if random.random_bool(0.2) {
                frame.resize(random.random_range(42..=9_014), byte);
            }
            sender.send(&frame);
            if sent % 250 == 0 {
                let dropped = crate::appliance::dropped_before(&veth);
                run.until("received", |status| queues(status, &veth.inside, "received") + dropped == sent);
            }
        }
        assert_eq!(run.ended(), None, "{}", run.log());
        run.stop();
    });
}
