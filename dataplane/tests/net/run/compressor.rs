//! `zstd` in a live capture: a compressor that is behind, or has no CPU, costs no message.

use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::Value;
use sluice::internal::sys::process::cpu;

use crate::appliance::{Config, Publisher, Run, check_store, done, emitted, get, number, workspace};
use crate::run::stall::Held;
use crate::support::Process;
use crate::support::command::{tied_in, tied_program};
use crate::support::netns::{self, Raw, Veth};
use crate::support::wait::until;

const THREAD: &str = "store-zstd";
const RUN: [&str; 4] = ["run", "config.toml", "--report", "report.json"];
/// Messages of 1,000 bytes that nearly fill a block.
const BLOCK_MESSAGES: u64 = 120;

/// Writes a configuration with one core, on the first CPU.
fn configure(directory: &Path, veth: &Veth) {
    let store = "segment = \"64MiB\"\nblock = \"128KiB\"\nblocks_in_flight = 16\nflush = \"100ms\"\nzstd = 1";
    let text = Config { sides: vec![&veth.inside], store, ..Config::default() }.text();
    let second = format!("[[core]]\nname = \"work\"\ncpu = {}\n", cpu::allowed().last().expect("a CPU"));
    let text = text.replace(&second, "").replace("\"work\"", "\"rx\"");
    std::fs::write(directory.join("config.toml"), text).expect("writable");
}

/// Sends the messages of so many blocks, each when half of the pool is free. So a slow disk cannot fail a test.
fn send(run: &Run, veth: &Veth, publisher: &mut Publisher, blocks: u64) {
    let sender = Raw::sender(&veth.outside);
    for _ in 0..blocks {
        (0..BLOCK_MESSAGES).for_each(|_| sender.send(&publisher.frame(1)));
        let sent = publisher.next - 1;
        let has_room = |status: &Value| number(&status["stores"][0], "stored") + 8 * BLOCK_MESSAGES >= sent;
        run.until("the store has room", |status| emitted(status) == sent && has_room(status));
    }
}

/// Waits until all messages are written. Returns the store's status.
fn written(run: &Run, publisher: &Publisher) -> Value {
    run.until("all is written", |status| status["stores"][0]["stored"] == publisher.next - 1)["stores"][0].take()
}

/// The CPUs of each compressor.
fn compressors(run: &Run) -> Vec<Vec<usize>> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", run.id())).expect("it runs").flatten();
    let own =
        tasks.filter(|task| std::fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == THREAD));
    let cpus = |task: std::fs::DirEntry| {
        let id = task.file_name().to_string_lossy().parse().expect("a number");
        let set = nix::sched::sched_getaffinity(nix::unistd::Pid::from_raw(id)).expect("it runs");
        cpu::allowed().into_iter().filter(|cpu| set.is_set(*cpu) == Ok(true)).collect()
    };
    own.map(cpus).collect()
}

#[test]
fn a_halted_compressor_holds_up_no_burst_no_flush_and_no_stop() {
    if cpu::allowed().len() < 2 {
        crate::support::skip("it needs two CPUs", true);
        return;
    }
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        configure(directory, &veth);
        let mut run = Run::spawn(directory, tied_in(directory, &RUN));
        assert_eq!(compressors(&run), [&cpu::allowed()[1..]]);

        let mut publisher = Publisher::new(7, 1_000);
        let held = Held::new(run.id(), THREAD);
        send(&run, &veth, &mut publisher, 33);
        let store = written(&run, &publisher);
        assert!(number(&store, "uncompressed_blocks") >= 32 && store["compressed_blocks"] == 0, "{store}");
        assert!(get("/metrics").expect("answers").contains("sluice_store_uncompressed_blocks_total{store=\"main\"}"));
        drop(held);
        until("it compresses again", || {
            send(&run, &veth, &mut publisher, 2);
            (number(&written(&run, &publisher), "compressed_blocks") > 0).then_some(())
        });

        // The process cannot be reaped until the thread that holds its compressor has ended.
        let stop = || -> Value {
            let _held = Held::new(run.id(), THREAD);
            send(&run, &veth, &mut publisher, 2);
            run.signal(Signal::SIGTERM);
            until("its report", || serde_json::from_slice(&std::fs::read(directory.join("report.json")).ok()?).ok())
        };
        let report = std::thread::scope(|scope| scope.spawn(stop).join().expect("no panic"));
        assert_eq!(run.wait().code(), Some(0));
        assert_eq!(report["stores"][0]["stored"], publisher.next - 1);
        check_store(&report, directory);
        done(directory, &["store", "verify", "store"]);
    });
}

#[test]
fn without_a_free_cpu_run_warns_and_compresses_nothing() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 1500);
        configure(directory, &veth);
        let first = cpu::allowed()[0].to_string();
        let on_one_cpu = |args: &[&str]| {
            let args = [&["-c", &first, env!("CARGO_BIN_EXE_sluice")], args].concat();
            tied_program(Path::new("taskset"), directory, &args)
        };
        let check = Process::run(&mut on_one_cpu(&["check", "config.toml"]));
        let mut run = Run::spawn(directory, on_one_cpu(&RUN));
        let warning = "no free CPU for the compressor";
        assert!(check.status.success() && String::from_utf8_lossy(&check.stdout).contains(warning), "{check:?}");
        run.logs(warning);
        assert!(compressors(&run).is_empty());

        send(&run, &veth, &mut Publisher::new(7, 1_000), 3);
        let report = run.stop();
        let store = &report["stores"][0];
        assert!(store["uncompressed_blocks"] == store["written_blocks"] && store["lost"] == 0, "{store}");
        check_store(&report, directory);
    });
}
