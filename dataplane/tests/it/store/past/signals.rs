//! A signal ends each loop. Without it, each of these commands would take longer than the test waits.

use std::io::Read;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use sluice::ring::feed::follow::FeedFollower;
use sluice::ring::inspect::inspect;
use sluice::ring::{ConsumerSettings, StartAt};

use super::*;
use crate::support::Process;
use crate::support::command::SLUICE;
use crate::support::ring::mirrors::until;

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
    let mut command = Command::new(SLUICE);
    let mut tail =
        command.args(args).arg("oldest").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("starts");
    // The rest does not fit into the pipe.
    tail.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it prints");
    kill(nix::unistd::Pid::from_raw(tail.id() as i32), Signal::SIGINT).expect("our own process");
    until("it ends", || tail.try_wait().expect("our own process"));
    assert_eq!(tail.wait().expect("ended").code(), Some(3));
    let tail = Process::sluice(&[&args[..], &["9990", "--json"]].concat());
    until("it has printed all", || (Ranges::of_lines(&tail.log()) == "9990..10000").then_some(()));
    assert_eq!(tail.terminate(), Some(0));
}
