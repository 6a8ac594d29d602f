//! The first programs of the manual read a live capture through a restart and a crash, and get each message once.

use std::fs;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::appliance::{Config, GROUP, PORT, Run, workspace};
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::mold::{body, numbers, packet};
use crate::support::netns::{self, Raw, Veth};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::wait;

/// The sequences that a program has printed. Each line of a message ends with `SEQUENCE: N bytes`.
fn sequences(strategy: &Process) -> Vec<u64> {
    let text = strategy.printed();
    let messages = text.lines().filter(|line| line.ends_with(" bytes") && !line.ends_with(": 0 bytes"));
    messages.filter_map(|line| line.split_once(':')?.0.rsplit(' ').next()?.parse().ok()).collect()
}

/// Builds the first programs of `c.md` and `rust.md`, and the former with a poll in place of its read.
fn build(directory: &Path, ring: &str) -> [PathBuf; 3] {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let first = |page: &str, fence: &str| {
        let page = fs::read_to_string(root.join("docs").join(page)).expect("the manual");
        let program = page.split(fence).nth(1).and_then(|rest| rest.split("```").next()).expect("a program");
        program.replace("/dev/shm/deep", ring)
    };
    let in_c = first("c.md", "```c\n");
    let polling = in_c.replace(
        "sluice_feed_read(&feed, &message, 100000000)",
        "(sluice_pause(100000), sluice_feed_poll(&feed, &message))",
    );
    assert_ne!(in_c, polling);

    let cc = || {
        let mut cc = Command::new("cc");
        cc.args(["-std=c11", "-Wall", "-Wextra", "-Werror", "-I"]).arg(root.join("include"));
        cc
    };
    // Only the crate of the rings is linked, which is quicker.
    let in_rust = first("rust.md", "```rust,no_run\n") + "mod sluice { pub use sluice_ring as ring; }\n";
    [("read.c", in_c, cc()), ("poll.c", polling, cc()), ("first.rs", in_rust, rustc())].map(
        |(name, text, mut compiler)| {
            let source = directory.join(name);
            let program = source.with_extension("");
            fs::write(&source, text).expect("writable");
            assert!(compiler.arg(&source).arg("-o").arg(&program).status().expect("a compiler").success(), "{name}");
            program
        },
    )
}

/// The compiler, with the library that cargo has built last before this test.
fn rustc() -> Command {
    let test = std::env::current_exe().expect("a path");
    let built = |path: &PathBuf| path.metadata().and_then(|file| file.modified()).ok();
    let list = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());

    // Cargo puts each crate into `build/PACKAGE/HASH/out`.
    let build = test.ancestors().nth(4).expect("cargo's folder");
    let folders: Vec<PathBuf> = list(build.into()).flat_map(list).map(|unit| unit.join("out")).collect();
    let files = list(build.join("sluice-ring")).flat_map(|unit| list(unit.join("out")));
    let libraries = files.filter(|path| path.extension().is_some_and(|extension| extension == "rlib"));
    let library = libraries.filter(|path| built(path) <= built(&test)).max_by_key(built).expect("a library");

    let mut rustc = Command::new(Path::new(env!("CARGO")).with_file_name("rustc"));
    rustc
        .arg("--edition=2024")
        .args(folders.iter().map(|folder| format!("-Ldependency={}", folder.display())))
        .arg(format!("--extern=sluice_ring={}", library.display()));
    rustc
}

#[test]
fn each_message_comes_once_through_a_restart_and_a_crash() {
    netns::run(|| {
        let (folder, side, ring) = (workspace(), Veth::new("a", 1, 1500), Shm::new("strategies"));
        let (directory, path) = (folder.path(), ring.text());
        let programs = build(directory, path);

        let server = UdpSocket::bind("127.0.0.1:17000").expect("a free port");
        server.set_read_timeout(Some(Duration::from_millis(5))).expect("a timeout");
        let feed = format!(
            "link = 1024\npublish = \"{path}\"\npublish_arena = \"1MiB\"\nhold = \"5s\"\nrecover = {{ server = \"127.0.0.1:17000\" }}"
        );
        // So the crash loses all that the second capture has published.
        let store = "segment = \"8MiB\"\nflush = \"60s\"";
        let config = Config { sides: vec![&side.inside], feed: &feed, store, ..Config::default() };
        fs::write(directory.join("config.toml"), config.text().replace("\"iex-tp\"", "\"moldudp64\""))
            .expect("writable");

        let start = |program: &PathBuf| Process::start(Command::new(program).stdin(Stdio::null()));
        let mut strategies = None;
        for first in [1, 21, 41] {
            let run = Run::spawn(directory, tied_in(directory, &["run", "config.toml", "--report", "report.json"]));
            let strategies = strategies.get_or_insert_with(|| programs.each_ref().map(start));
            let sender = Raw::sender(&side.outside);
            [first, first + 10]
                .iter()
                .for_each(|&at| sender.send(&Udp::to(GROUP, PORT, &packet(at, 10, body)).frame()));

            wait("each program has the last message", || {
                let mut request = [0; 20];
                if let Ok((_, capture)) = server.recv_from(&mut request) {
                    let (from, count) = numbers(&request);
                    server.send_to(&packet(from, count.min(10), body), capture).expect("sent");
                }
                strategies.iter().all(|strategy| sequences(strategy).contains(&(first + 19)))
            });
            if first == 21 {
                run.process.kill();
            } else {
                run.stop();
            }
        }

        for (strategy, program) in strategies.iter().flatten().zip(&programs) {
            assert_eq!(sequences(strategy), Vec::from_iter(1..=60), "{}", program.display());
        }
    });
}
