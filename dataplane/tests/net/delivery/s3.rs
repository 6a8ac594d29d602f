//! Uploads to a real S3 server, SeaweedFS: over a slow link, with an outage, and with kill -9.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use sluice::internal::sys::clock;

use super::link::Link;
use super::*;
use crate::ledger::s3::{curl, with_server};
use crate::support::wait::wait;

/// A link, a host that captures, and the size of its segments.
struct Trial {
    link: Arc<Link>,
    folder: tempfile::TempDir,
    side: Veth,
    store: String,
}

impl Trial {
    fn new(megabits: u64, segment: &str) -> Trial {
        let store = format!("segment = \"{segment}\"\nblock = \"128KiB\"\nupload = \"s3://lake/day\"");
        Trial {
            link: Link::to("127.0.0.1:8333", megabits * 1_000_000),
            folder: workspace(),
            side: Veth::new("a", 1, 1500),
            store,
        }
    }

    fn start(&self) -> Live {
        let keys = [("AWS_ACCESS_KEY_ID", "dummy"), ("AWS_SECRET_ACCESS_KEY", "dummy"), ("AWS_REGION", "us-east-1")];
        let server = [("AWS_ENDPOINT", self.link.url.as_str()), ("AWS_ALLOW_HTTP", "true"), ("NO_PROXY", "*")];
        Live::start(self.folder.path(), &self.side, &self.store, &[keys, server].concat())
    }

    /// Waits until the link has carried this many bytes.
    fn until_sent(&self, bytes: u64) {
        wait("the upload is under way", || self.link.bytes.load(Relaxed) >= bytes);
    }

    /// Waits for the uploads, stops, and compares each segment with its object. Returns the store's last status.
    fn finish(&self, live: Live, begun: Instant) -> Value {
        live.run.until("nothing waits", |status| status["stores"][0]["waiting_segments"] == 0);
        let (taken, mut report) = (begun.elapsed(), live.run.stop());
        let files = fs::read_dir(self.folder.path().join("store"))
            .expect("a store")
            .map(|entry| entry.expect("an entry").path());
        let mut sizes = Vec::new();
        for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "tri")) {
            let (name, bytes) = (path.file_name().expect("a name").display(), fs::read(&path).expect("readable"));
            // A server's 5xx or timeout says nothing about the object. curl does not repeat a 404.
            let copy = self.folder.path().join("object");
            let flags = ["--retry", "3", "--output", copy.to_str().expect("UTF-8")];
            let found = curl(&flags, &format!("lake/day/{name}")).and_then(|_| fs::read(&copy).ok());
            let size = found.as_ref().map(Vec::len);
            assert!(found.as_ref() == Some(&bytes), "{name}: the bucket gives {size:?} of {} bytes", bytes.len());
            sizes.push(bytes.len());
        }
        let (sent, failed) = (self.link.bytes.load(Relaxed), &destination(&report)["failed_tries"]);
        println!(
            "segments of {sizes:?} bytes arrived after {taken:.1?}; the link carried {sent} bytes; {failed} failed tries"
        );
        assert!(!sizes.is_empty());
        report["stores"][0].take()
    }
}

#[test]
fn segments_reach_s3_after_a_kill_and_an_outage_and_come_back() {
    with_server(|_| {
        let trial = Trial::new(10, "1MiB");
        let mut live = trial.start();
        live.seal(2);
        trial.until_sent(1_200_000);
        trial.link.is_down.store(true, Relaxed);
        live.run.process.kill();
        let (live, begun) = (trial.start(), Instant::now());
        live.run.until("a segment waits", |status| destination(status)["waiting_segments"].as_u64() > Some(0));
        trial.link.is_down.store(false, Relaxed);
        trial.finish(live, begun);
        // The server's start takes seconds, so both share it.
        restore::judge_and_restore_a_day();
    });
}

#[test]
#[ignore = "two minutes: cargo xtask deep delivery"]
fn a_large_segment_crosses_10_mbit_in_one_try() {
    with_server(|_| {
        let trial = Trial::new(10, "96MiB");
        let mut live = trial.start();
        live.seal(1);
        assert_eq!(trial.finish(live, Instant::now())["failed_handovers"], 0);
    });
}

#[test]
#[ignore = "four minutes: cargo xtask deep delivery"]
fn a_large_segment_survives_a_kill_and_an_outage_of_a_minute() {
    with_server(|_| {
        let trial = Trial::new(10, "96MiB");
        let mut live = trial.start();
        live.seal(1);
        trial.until_sent(10 << 20);
        live.run.process.kill();
        let (live, begun) = (trial.start(), Instant::now());
        // Four parts have arrived by then.
        trial.until_sent(trial.link.bytes.load(Relaxed) + (90 << 20));
        trial.link.is_down.store(true, Relaxed);
        clock::sleep(Duration::from_secs(60));
        println!("after the outage: {}", live.run.status()["health"]["reasons"]);
        trial.link.is_down.store(false, Relaxed);
        trial.finish(live, begun);
    });
}
