//! A signal ends each loop. Without it, each of these commands would take longer than the test waits.

use std::io::Read;
use std::process::Stdio;

use nix::sys::signal::Signal;
use sluice::internal::ring::feed::follow::FeedFollower;
use sluice::internal::ring::inspect::inspect;
use sluice::internal::ring::{ConsumerSettings, StartAt};

use super::*;
use crate::support::Process;
use crate::support::command::command_in;
use crate::support::wait::until;

fn long_store() -> Site {
    let site = Site::new();
    site.segment(FIRST_DAY).messages(1..=10_000).close();
    site
}

#[test]
fn a_signal_ends_a_replay_at_each_pace() {
    let site = long_store();
    for (pace, head) in [(&["--rate", "200"][..], 5), (&["--speed", "0.2"], 5), (&["--flat-out"], 200)] {
        let ring = Shm::new("past-signal");
        let args = ["ring", "play", site.path(), ring.text(), "--capacity", "256", "--arena", "1MiB", "--readers", "1"];
        let player = Process::sluice(&[&args, pace].concat());
        // This reader takes nothing, so it blocks a player that waits for it.
        let _reader = until("the ring is there", || {
            FeedFollower::open(&ring, StartAt::Oldest, &ConsumerSettings::default()).ok()
        });
        until("it plays", || inspect(&ring).ok().filter(|seen| seen.head >= head));
        assert_eq!((player.terminate(), ring.exists()), (Some(3), false), "{pace:?}");
    }
}

#[test]
fn a_signal_ends_tail_with_3_only_while_it_is_in_the_past() {
    let site = long_store();
    let args = ["ring", "tail", NO_RING, "--store", site.path(), "--follow", "--from"];
    let mut tail = Process::start_to(command_in(site.folder.path(), &args).arg("oldest"), Stdio::piped());
    // The rest does not fit into the pipe.
    let mut pipe = tail.output();
    pipe.read_exact(&mut [0]).expect("it prints");
    tail.signal(Signal::SIGINT);
    assert_eq!(tail.wait().code(), Some(3));
    let mut tail = Process::sluice(&[&args[..], &["9990", "--json"]].concat());
    tail.until("it has printed all", |tail| (Ranges::of_lines(&tail.printed()) == "9990..10000").then_some(()));
    assert_eq!(tail.terminate(), Some(0));
}
