//! Sealed segments that wait for their destination during a live capture: health, retention, a full disk, and the stop.

mod link;
mod restore;
mod s3;

use std::fs;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::appliance::{Config, Publisher, Run, done, get, output, workspace};
use crate::support::netns::{self, Raw, Veth};
use crate::support::wait::until;

const SEGMENT: &str = "segment = \"512KiB\"\nblock = \"128KiB\"\ndirect = false";

/// A capture, and the sender of its feed.
struct Live {
    run: Run,
    sender: Raw,
    publisher: Publisher,
}

impl Live {
    fn start(folder: &Path, side: &Veth, store: &str, variables: &[(&str, &str)]) -> Live {
        let config = Config {
            sides: vec![&side.inside],
            store,
            feed: "link = 1024\nside_timeout = \"10min\"",
            ..Config::default()
        };
        let run = Run::start_in(folder, &config, variables);
        Live { run, sender: Raw::sender(&side.outside), publisher: Publisher::new(1, 1_000) }
    }

    /// Sends about 100 kB at a time, until this many segments are sealed.
    fn seal(&mut self, segments: u64) {
        while self.run.status()["stores"][0]["sealed_segments"].as_u64() < Some(segments) {
            (0..100).for_each(|_| self.sender.send(&self.publisher.frame(1)));
            self.run.until("the store has them", |status| status["stores"][0]["appended"] == self.publisher.next - 1);
        }
    }

    /// Waits until the process is unhealthy for this reason. Returns the reason's text.
    #[track_caller]
    fn unhealthy(&self, label: &str) -> String {
        let reason = |status: &Value| {
            let reasons = status["health"]["reasons"].as_array().expect("reasons");
            reasons.iter().find(|reason| reason["reason"] == label).map(|reason| reason["what"].to_string())
        };
        let status = self.run.until(label, |status| reason(status).is_some());
        assert!(status["health"]["healthy"] == false && get("/healthz").is_err());
        reason(&status).expect("found before")
    }
}

fn destination(status: &Value) -> &Value {
    &status["stores"][0]["destinations"][0]
}

/// Mounts a file system of 4 MiB at `store`, for this thread and its children.
fn small_disk(folder: &Path) {
    unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace for this thread");
    netns::command("mount", "--make-rprivate /");
    fs::create_dir(folder.join("store")).expect("writable");
    netns::command("mount", &format!("-t tmpfs -o size=4m tmpfs {}/store", folder.display()));
}

#[test]
fn a_failing_destination_is_unhealthy_and_loses_segments_only_to_a_full_disk() {
    let folder = workspace();
    let path = folder.path().to_path_buf();
    netns::run(move || {
        small_disk(&path);
        let side = Veth::new("a", 1, 1500);
        let store = format!("{SEGMENT}\nretain = \"1MiB\"\non_seal = [\"/bin/false\"]\ndeliver_within = \"500ms\"");
        let mut live = Live::start(&path, &side, &store, &[]);
        live.seal(3);
        assert!(live.unhealthy("delivery_failing").contains("on_seal (/bin/false) is missing "));
        until("the metrics and stat have every sealed segment", || {
            let sealed = &live.run.status()["stores"][0]["sealed_segments"];
            let gauge =
                format!("sluice_store_destination_waiting_segments{{store=\"main\",destination=\"on_seal\"}} {sealed}");
            let stat = String::from_utf8_lossy(&output(&path, &["stat", "config.toml"]).stdout).into_owned();
            (get("/metrics").ok()?.contains(&gauge)
                && stat.contains(&format!("on_seal (/bin/false): 0 delivered, {sealed} waiting")))
            .then_some(())
        });
        assert_eq!(live.run.status()["stores"][0]["deleted_segments"], 0);
        live.seal(12);
        assert!(live.unhealthy("store_failing").contains("deleted before upload, on_seal or tables"));
        let (report, log) = live.run.stop_by(Signal::SIGTERM);
        let store = &report["stores"][0];
        assert_eq!((&store["lost"], &store["missed_segments"]), (&0.into(), &store["deleted_segments"]));
        assert!(log.contains("will never get") && log.contains("is still missing"), "{log}");
    });
}

#[test]
fn files_wait_for_a_slow_destination_on_a_small_disk() {
    let folder = workspace();
    let path = folder.path().to_path_buf();
    netns::run(move || {
        small_disk(&path);
        done(&path, &["feed", "generate", "--protocol", "deep", "--messages", "120000", "--out", "a.pcapng"]);
        fs::create_dir(path.join("copies")).expect("writable");
        let command = r#"on_seal = ["/bin/sh", "-c", "until [ -e gate ]; do sleep 0.1; done; cp $0 copies"]"#;
        let file = "[[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"a.pcapng\"\ncore = \"rx\"";
        let store = format!("{SEGMENT}\nblocks_in_flight = 4\nretain = \"1MiB\"\n{command}");
        let mut run = Run::start(&path, &Config { store: &store, feed: file, ..Config::default() });
        run.until("the disk is nearly full", |status| {
            status["stores"][0]["free_bytes"].as_u64() < Some(1 << 20) && destination(status)["late"] == true
        });
        fs::write(path.join("gate"), "").expect("writable");
        assert_eq!(run.wait().code(), Some(0));
        let rows = done(&path, &["store", "query", "copies"]);
        assert!(rows.matches(",message,").count() >= 120_000);
    });
}

#[test]
fn a_hanging_command_is_noticed_and_a_stop_waits_for_it() {
    netns::run(|| {
        let (folder, side) = (workspace(), Veth::new("a", 1, 1500));
        let command = r#"on_seal = ["/bin/sh", "-c", "until [ -e gate ]; do sleep 0.1; done"]"#;
        let mut live = Live::start(folder.path(), &side, &format!("{SEGMENT}\n{command}"), &[]);
        live.seal(1);
        live.run.until("the command runs", |status| !destination(status)["running_seconds"].is_null());
        live.seal(live.run.status()["stores"][0]["sealed_segments"].as_u64().expect("a count") + 3);
        live.run.until("it is late", |status| {
            destination(status)["late"] == true
                && status["stores"][0]["waiting_segments"] == status["stores"][0]["sealed_segments"]
        });
        live.run.signal(Signal::SIGTERM);
        // This line comes after the cores have ended, so `drain` does not limit the deliveries.
        live.run.logs("delivering the last segments for at most 30 s");
        fs::write(folder.path().join("gate"), "").expect("writable");
        assert_eq!(live.run.wait().code(), Some(0));
        let report: Value =
            serde_json::from_slice(&fs::read(folder.path().join("report.json")).expect("written")).expect("JSON");
        let store = &report["stores"][0];
        assert_eq!((&store["waiting_segments"], &store["handed_segments"]), (&0.into(), &store["sealed_segments"]));
    });
}

#[test]
fn a_store_that_free_min_empties_is_unhealthy() {
    let folder = workspace();
    let path = folder.path().to_path_buf();
    netns::run(move || {
        small_disk(&path);
        fs::write(path.join("store/of another program"), vec![0; 1 << 20]).expect("room");
        let side = Veth::new("a", 1, 1500);
        let mut live = Live::start(&path, &side, &format!("{SEGMENT}\nfree_min = \"3MiB\"\nupload = \"copies\""), &[]);
        live.seal(1);
        assert!(live.unhealthy("store_short").contains("the store covers only "));
        assert!(get("/metrics").expect("answers").contains("sluice_store_short{store=\"main\"} 1"));
        assert_eq!(
            live.run.stop()["stores"][0]["missed_segments"],
            0,
            "a destination that works gets each segment first"
        );
    });
}
