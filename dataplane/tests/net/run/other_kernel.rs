//! Kernels whose abilities differ from this host's, or from their number. `other_kernel.c` imitates them.

use std::path::Path;

use sluice::internal::sys::clock;

use crate::appliance::{Config, Publisher, Run, done, emitted, workspace};
use crate::support::Process;
use crate::support::command::tied_in;
use crate::support::netns::{self, Raw, Veth, command};

/// Builds the library, and returns its path.
fn library(directory: &Path) -> String {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/net/run/other_kernel.c");
    let library = format!("{}/other_kernel.so", directory.display());
    command("cc", &format!("-Wall -Werror -shared -fPIC {source} -o {library}"));
    library
}

fn start(directory: &Path, veth: &Veth, change: (&str, &str)) -> Run {
    let config = Config { sides: vec![&veth.inside], ..Config::default() };
    Run::start_in(directory, &config, &[("LD_PRELOAD", &library(directory)), ("SLUICE_LOG", "info"), change])
}

#[test]
fn jumbo_frames_are_captured_with_the_number_of_rhel_9() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 9000);
        std::fs::write(folder.path().join("release"), "5.14.0-503.40.1.el9_5.x86_64\n").expect("writable");
        let run = start(folder.path(), &veth, ("KERNEL_RELEASE", "release"));
        Raw::sender(&veth.outside).send(&Publisher::new(7, 1000).frame(8));
        run.until("the frame is captured", |status| emitted(status) == 8);
        assert_eq!(run.stop()["capture"]["interfaces"][0]["multi_buffer"], true);
    });
}

#[test]
fn each_command_finds_a_real_lack_and_names_an_mtu_that_works() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        let veth = Veth::new("v", 1, 9000);
        let file = Config { sides: vec![&veth.inside], ..Config::default() }.write(directory);
        let library = library(directory);
        for args in [&["check", "--here", file][..], &["doctor", file], &["run", file]] {
            let variables = [("LD_PRELOAD", library.as_str()), ("NO_MULTI_BUFFER", "1")];
            let output = Process::run(tied_in(directory, args).envs(variables));
            let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
            let is_told = text.contains("this kernel refuses them") && text.contains("mtu 3498");
            assert!(!output.status.success() && is_told, "{args:?}: {text}");
        }
        start(directory, &Veth::new("w", 1, 3498), ("NO_MULTI_BUFFER", "1")).stop();
    });
}

#[test]
fn a_driver_is_woken_where_a_receive_does_not_wake_it() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let mut run = start(folder.path(), &veth, ("DRIVER_SLEEPS", "1"));
        run.logs("the driver is awake");
        run.stop();
    });
}

#[test]
fn stored_times_do_not_depend_on_the_tai_offset() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let run = start(folder.path(), &veth, ("TAI_OFFSET", "1000"));
        let before_ns = clock::utc_ns();
        Raw::sender(&veth.outside).send(&Publisher::new(7, 10).frame(1));
        run.until("the frame is captured", |status| emitted(status) == 1);
        let sent = before_ns..clock::utc_ns();
        run.stop();

        let rows = done(folder.path(), &["store", "query", "store", "--format", "jsonl"]);
        let mut parsed = rows.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
        let message = parsed.find(|row| row["kind"] == "message").expect("it is stored");
        assert!(sent.contains(&message["capture_ns"].as_i64().expect("a time")), "{sent:?}: {rows}");
    });
}

#[test]
fn the_start_waits_for_a_late_thread_to_give_up_its_capabilities() {
    netns::run(|| {
        let (folder, veth) = (workspace(), Veth::new("v", 1, 1500));
        let config = Config { sides: vec![&veth.inside], store: "on_seal = ['/bin/true']", ..Config::default() };
        let library = library(folder.path());
        let run = Run::start_in(folder.path(), &config, &[("LD_PRELOAD", &library), ("SLOW_THREAD", "store-handover")]);
        run.until("it runs", |status| status["health"]["stage"] == "running");
        run.stop();
    });
}
