//! Processes that are killed, stopped or without privileges.

use std::process::ChildStdin;

use nix::sys::signal::Signal;

use super::*;
use crate::support::Process;
use crate::support::wait::{until_ok, wait};

/// A process of its own that captures on the interface in `SLUICE_TEST_CHILD`, with rings of 64: it tells "attached",
/// then answers each line with "received redirected dropped". Started by the tests below inside their namespace.
#[test]
#[ignore = "started by other tests as their child process"]
fn child_process() {
    let Ok(interface) = std::env::var("SLUICE_TEST_CHILD") else { return };
    let veth = Veth { outside: "lo".into(), inside: interface };
    let change = |settings| XskSettings { frame_count: 128, fill_ring: 64, receive_ring: 64, ..settings };
    let mut rig = Rig::with(&veth, program_settings(), change);
    let (lines, questions) = std::sync::mpsc::channel();
    std::thread::spawn(move || std::io::stdin().lines().map_while(Result::ok).for_each(|line| drop(lines.send(line))));
    println!("attached");
    loop {
        if count_and_recycle(&mut rig) == 0 {
            clock::sleep(Duration::from_micros(200));
        }
        match questions.try_recv() {
            Ok(_) => {
                let redirected = rig.program.queue_counters(0).expect("readable").get(Reason::Redirected);
                let statistics = rig.queues[0].statistics().expect("readable");
                let lost = statistics.rx_dropped + statistics.rx_ring_full;
                println!("{} {redirected} {lost}", rig.queues[0].counters().received);
                std::io::stdout().flush().expect("a pipe");
            }
            Err(std::sync::mpsc::TryRecvError::Empty) => {}
            Err(std::sync::mpsc::TryRecvError::Disconnected) => return,
        }
    }
}

/// The child, and the dialogue with it.
struct Capture {
    process: Process,
    questions: ChildStdin,
    lines_read: usize,
}

impl Capture {
    fn start(veth: &Veth) -> Capture {
        Capture::start_as(veth, "xdp::socket::processes::child_process")
    }

    fn start_as(veth: &Veth, test: &str) -> Capture {
        let mut command = Command::new(std::env::current_exe().expect("this test"));
        command.args(["--exact", test, "--ignored", "--nocapture", "--test-threads=1"]);
        let mut process = Process::start(command.env("SLUICE_TEST_CHILD", &veth.inside).stdin(Stdio::piped()));
        let mut capture = Capture { questions: process.input(), process, lines_read: 0 };
        capture.line("attached");
        capture
    }

    /// The next line that contains `wanted`; the test harness writes lines of its own.
    fn line(&mut self, wanted: &str) -> String {
        let (at, line) = self.process.until(&format!("a line with {wanted:?}"), |child| {
            let printed = child.printed();
            let mut lines = printed.split_inclusive('\n').map(String::from).enumerate().skip(self.lines_read);
            lines.find(|(_, line)| line.ends_with('\n') && line.contains(wanted))
        });
        self.lines_read = at + 1;
        line
    }

    /// (received, redirected, lost) of the child.
    fn ask(&mut self) -> (u64, u64, u64) {
        writeln!(self.questions, "?").expect("the child reads");
        let line = self.line(" ");
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [received, redirected, lost] = numbers[..] else { panic!("three numbers, not {line:?}") };
        (received, redirected, lost)
    }

    /// Waits until the child has received or lost so many frames. Returns both numbers.
    #[track_caller]
    fn counted(&mut self, sent: u64) -> (u64, u64) {
        until_ok("each frame is counted", || match self.ask() {
            (received, redirected, lost) if redirected == sent && received + lost == sent => Ok((received, lost)),
            counts => Err(format!("(received, redirected, lost) = {counts:?} of {sent}")),
        })
    }
}

#[test]
fn a_killed_process_leaves_nothing_attached() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let capture = Capture::start(&veth);
        assert!(Interface::find(&veth.inside).expect("there").xdp.is_some());
        capture.process.kill();
        wait("nothing is attached", || Interface::find(&veth.inside).expect("there").xdp.is_none());
        // Idempotent start: the next one finds no trace.
        let mut rig = Rig::new(&veth);
        rig.sender.send(&numbered(1, 100));
        assert_eq!(rig.receive(1).len(), 1);
    });
}

#[test]
fn a_stopped_process_recovers_and_counts_the_lost_packets() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let mut capture = Capture::start(&veth);
        let sender = Raw::sender(&veth.outside);
        let send = |from: u32, to: u32| {
            for index in from..to {
                sender.send(&numbered(index, 100));
                clock::sleep(Duration::from_micros(100));
            }
        };
        send(0, 100);
        capture.process.halt();
        send(100, 1100);
        capture.process.signal(Signal::SIGCONT);
        let (before, lost) = capture.counted(1100);
        assert!(lost > 0, "1,000 frames do not fit rings of 64");
        send(1100, 1200);
        assert!(capture.counted(1200).0 > before, "it receives again");
    });
}

/// Opens everything on the interface in `SLUICE_TEST_CHILD` and prints the error, or "opened".
#[test]
#[ignore = "started by other tests as their child process"]
fn child_opens() {
    let Ok(interface) = std::env::var("SLUICE_TEST_CHILD") else { return };
    let inside = Interface::find(&interface).expect("needs no privilege");
    let frames = default_frames(&inside);
    let frame_count = std::env::var("SLUICE_TEST_FRAMES").expect("set").parse().expect("a number");
    let settings = XskSettings { frame_count, huge_pages: false, ..queue_settings(0, frames) };
    let opened = XdpProgram::load(&inside, program_settings()).map_err(|error| error.to_string()).and_then(|program| {
        let queue = XskQueue::open(&inside, &settings).map_err(|error| error.to_string())?;
        Ok((program, queue))
    });
    let attached = opened.and_then(|(mut program, queue)| {
        program.insert_socket(0, queue.fd()).and_then(|()| program.attach()).map_err(|error| error.to_string())
    });
    println!("told: {}", attached.map_or_else(|error| error, |_| "opened".into()));
}

/// What each set of capabilities lacks is what the message names.
#[test]
fn errors_name_the_missing_capability_and_the_memory_limit() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        if Command::new("setpriv").arg("--version").stdout(Stdio::null()).status().is_err() {
            return crate::support::skip("no setpriv (util-linux)", false);
        }
        // A copy that another user may run: the build directory need not be readable for all.
        let program = tempfile::Builder::new().prefix("sluice-net-test").tempdir_in("/tmp").expect("a directory");
        let path = program.path().join("net");
        std::fs::copy(std::env::current_exe().expect("this test"), &path).expect("copies");
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(program.path(), open).expect("ours");
        let few = "2048";
        // More than any default limit (8 MiB at most): 32 MiB.
        let many = "16384";
        for (capabilities, frames, expected) in [
            ("", few, "missing CAP_BPF, CAP_PERFMON, CAP_NET_ADMIN, CAP_NET_RAW"),
            ("net_admin,net_raw", few, "missing CAP_BPF, CAP_PERFMON:"),
            ("bpf,perfmon,net_raw", few, "missing CAP_NET_ADMIN:"),
            ("bpf,perfmon,net_admin", few, "missing CAP_NET_RAW:"),
            ("bpf,perfmon,net_admin,net_raw", many, "is above the memory-lock limit"),
            ("bpf,perfmon,net_admin,net_raw,ipc_lock", many, "opened"),
        ] {
            let told = opened_with(&path, &veth, capabilities, frames);
            assert!(told.contains(expected), "with {capabilities:?} and {frames} frames: {told}");
        }
        // Linux 6.18 refuses the program without CAP_PERFMON, and 7.3 accepts it.
        let told = opened_with(&path, &veth, "bpf,net_admin,net_raw", few);
        assert!(told == "opened" || told.contains("missing CAP_PERFMON:"), "{told}");
    });
}

fn opened_with(program: &std::path::Path, veth: &Veth, capabilities: &str, frames: &str) -> String {
    let kept: String =
        capabilities.split(',').filter(|name| !name.is_empty()).map(|name| format!(",+{name}")).collect();
    let mut prlimit = Command::new("prlimit");
    prlimit
        .args(["--memlock=8388608:8388608", "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"])
        .args([format!("--inh-caps=-all{kept}"), format!("--ambient-caps=-all{kept}")])
        .arg(program)
        .args(["--exact", "xdp::socket::processes::child_opens", "--ignored", "--nocapture", "--test-threads=1"])
        .env("SLUICE_TEST_CHILD", &veth.inside)
        .env("SLUICE_TEST_FRAMES", frames);
    let done = Process::run(prlimit.stdin(Stdio::null()));
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    let told = text.lines().find_map(|line| line.split_once("told: ")).map(|(_, told)| told.to_owned());
    told.unwrap_or_else(|| panic!("{text}\n{}", String::from_utf8_lossy(&done.stderr)))
}

/// Captures on the interface in `SLUICE_TEST_CHILD` after giving up every privilege, and prints what it counted.
#[test]
#[ignore = "started by other tests as their child process"]
fn child_without_privileges() {
    let Ok(interface) = std::env::var("SLUICE_TEST_CHILD") else { return };
    let mut rig = Rig::new(&Veth { outside: "lo".into(), inside: interface });
    nix::unistd::setuid(nix::unistd::Uid::from_raw(65_534)).expect("as root");
    let status = std::fs::read_to_string("/proc/self/status").expect("readable");
    assert!(status.lines().any(|line| line == "CapEff:\t0000000000000000"), "{status}");
    println!("attached");
    let packets = rig.receive(10).len();
    let counted = rig.program.queue_counters(0).expect("needs no privilege").get(Reason::Redirected);
    rig.check_identity();
    drop(rig);
    println!("{packets} {counted} 0");
    std::io::stdin().lines().next();
}

#[test]
fn without_privileges_it_still_receives_counts_and_detaches() {
    netns::run(|| {
        let veth = Veth::new("v", 1, 1500);
        let mut capture = Capture::start_as(&veth, "xdp::socket::processes::child_without_privileges");
        let sender = Raw::sender(&veth.outside);
        (0..10).for_each(|index| sender.send(&numbered(index, 100)));
        assert!(capture.line(" 0").contains("10 10 0"));
        assert_eq!(Interface::find(&veth.inside).expect("there").xdp, None, "detached while the process lives");
    });
}
