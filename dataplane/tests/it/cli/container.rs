//! The program in a container: as process 1, with limits, with a new host name, and without a shell or a CPU of its own.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::command::{SLUICE, json, sluice_line, text};
use crate::support::{Process, control, skip};

const NAMESPACES: [&str; 5] = ["--map-root-user", "--mount", "--uts", "--pid", "--kill-child"];

/// A folder with a capture, and `a.toml`, whose cores have no `cpu`.
struct Container(tempfile::TempDir);

impl Container {
    /// The arguments are more keys for these sections.
    fn new(core: &str, feed: &str, store: &str) -> Option<Container> {
        if !Command::new("unshare").args(NAMESPACES).arg("true").output().is_ok_and(|tried| tried.status.success()) {
            skip("this user may not create namespaces (unshare)", false);
            return None;
        }
        let folder = tempfile::tempdir().expect("a folder");
        assert!(
            sluice_line(folder.path(), "feed generate --protocol deep --messages 200 --out a.pcapng").status.success()
        );
        let control = control("listen = '127.0.0.1:0'");
        let config = format!(
            "{control}[[core]]\nname = \"c\"\n{core}\n[[core]]\nname = \"d\"\n\
             [[feed]]\nname = \"f\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nstore = \"s\"\n{feed}\n\
             [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"a.pcapng\"\ncore = \"c\"\n\
             [[store]]\nname = \"s\"\npath = \"s\"\ncore = \"d\"\nsegment = \"512KiB\"\nblock = \"128KiB\"\n\
             blocks_in_flight = 8\n{store}\n"
        );
        fs::write(folder.path().join("a.toml"), config).expect("written");
        Some(Container(folder))
    }

    fn command(&self, setup: &str, line: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(NAMESPACES).args(["sh", "-ec", &format!("{setup}\nexec \"$0\" {line}"), SLUICE]);
        command.current_dir(self.0.path()).env_remove("SLUICE_LOG").stdin(Stdio::null());
        command
    }

    fn run(&self, setup: &str, line: &str) -> Output {
        Process::run(&mut self.command(setup, line))
    }
}

#[test]
fn a_capture_needs_no_cpu_no_shell_and_only_64_mib_of_shared_memory() {
    let Some(container) = Container::new("", "publish = \"/dev/shm/ring\"", "tables = \"lake\"") else { return };
    for name in ["first", "second"] {
        let setup = format!("hostname {name}; mount -t tmpfs -o size=64M none /dev/shm; mount -t tmpfs none /bin");
        let output = container.run(&setup, "run a.toml --json");
        assert!(output.status.success() && text(&output.stderr).contains("publish_arena: is 16MiB"), "{output:?}");
        assert_eq!(json(&output)["appliance"]["cores"][0].get("cpu"), Some(&serde_json::Value::Null));
    }
    let listed = |path| fs::read_dir(path).expect("a folder").map(|entry| entry.expect("an entry").path());
    let boxes: Vec<_> = listed(container.0.path().join("lake/f/ranges")).flat_map(listed).collect();
    assert!(!boxes.is_empty() && boxes.iter().all(|path| path.ends_with("box=first")), "{boxes:?}");
}

#[test]
fn sigterm_ends_process_1() {
    let Some(container) = Container::new("", "", "") else { return };
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    server.set_nonblocking(true).expect("sets");
    let line = format!("ledger follow ws://{} --retry-for 0s", server.local_addr().expect("bound"));
    let mut outer = Process::start(&mut container.command("", &line));
    let _connection = outer.until("the client's connection", |_| server.accept().ok());
    let parent = format!("\nPPid:\t{}\n", outer.id());
    let numbers = fs::read_dir("/proc").expect("a folder").flatten();
    let mut numbers = numbers.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_inner =
        |number: &i32| fs::read_to_string(format!("/proc/{number}/status")).is_ok_and(|all| all.contains(&parent));
    kill(Pid::from_raw(numbers.find(is_inner).expect("it runs")), Signal::SIGTERM).expect("sent");
    assert_eq!(outer.wait().code(), Some(143));
}

#[test]
fn the_limits_of_the_control_group_are_judged() {
    let Some(container) = Container::new("idle = \"spin\"", "", "") else { return };
    // A full group of 1 GiB with half a CPU, in the files of both versions.
    let group = |cached: u64| {
        format!(
            "mount -t tmpfs none /sys/fs/cgroup; (cd /sys/fs/cgroup; mkdir memory cpu
             echo 1073741824 | tee memory.max memory.current memory/memory.limit_in_bytes > memory/memory.usage_in_bytes
             echo active_file {cached} > memory.stat; echo total_active_file {cached} > memory/memory.stat
             echo 50000 100000 > cpu.max; echo 50000 > cpu/cpu.cfs_quota_us; echo 100000 > cpu/cpu.cfs_period_us)"
        )
    };
    for (cached, line, is_fine, part) in [
        (1 << 30, "check --here a.toml", true, "only 50 % of a CPU"),
        (1 << 20, "check --here a.toml", false, "only 1 MiB free below its memory limit"),
        (1 << 20, "doctor a.toml", false, "1 MiB available below the memory limit"),
        (1 << 20, "run a.toml", true, "only 1 MiB free below its memory limit"),
    ] {
        let output = container.run(&group(cached), line);
        let all = text(&output.stdout) + &text(&output.stderr);
        assert!(output.status.success() == is_fine && all.contains(part), "{line}: {all}");
    }
}

#[test]
fn the_doctor_tries_io_uring() {
    let refuse = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/refuse.py");
    let Ok(output) = Command::new("python3").args([refuse, "EPERM", SLUICE, "doctor"]).output() else {
        return skip("no python3", true);
    };
    assert!(text(&output.stdout).contains("warn  kernel.io_uring: the backend is epoll"), "{output:?}");
}
