//! A forked child changes nothing of its parent's producer or reader. The C++ test of the library has the cases of a killed producer.
#![allow(unsafe_code)]

use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid};
use sluice::internal::ring::inspect::inspect;
use sluice::internal::ring::{ConsumerSettings, Producer, RingConsumer, RingProducer, RingSettings, StartAt};

use crate::support::in_own_process;
use crate::support::ring::lines::{Line, line, small};
use crate::support::ring::mirrors::Shm;
use crate::support::wait::until;

/// Runs `child` in a forked child, which then ends.
fn fork(child: impl FnOnce()) -> Pid {
    // SAFETY: the process has no other test's thread, and the C library's allocator works after a fork.
    match unsafe { nix::unistd::fork() }.expect("a process") {
        ForkResult::Parent { child } => child,
        // SAFETY: the call takes a number.
        ForkResult::Child => unsafe { libc::_exit(catch_unwind(AssertUnwindSafe(child)).is_err().into()) },
    }
}

fn ends_well(child: Pid) {
    assert_eq!(waitpid(child, None), Ok(WaitStatus::Exited(child, 0)));
}

#[test]
fn a_child_leaves_the_ring_and_the_reader_of_its_parent() {
    // In a process of its own, because a child would keep the descriptors of other tests open.
    in_own_process(fork_beside_a_ring);
}

fn fork_beside_a_ring() {
    let ring = Shm::new("forks");
    let open = || RingConsumer::<Line>::open(&ring, StartAt::Oldest, &ConsumerSettings::default()).expect("a ring");
    let mut producer = RingProducer::<Line>::create(&ring, &RingSettings { lossless: true, ..small(8) }).ok();
    let mut reader = Some(open());
    (1..=4).for_each(|sequence| _ = producer.as_mut().expect("made").push(&line(sequence)));
    let state = || {
        let state = inspect(&ring).expect("the file is there");
        (state.producer, state.readers.iter().map(|reader| (reader.pid, reader.cursor)).collect::<Vec<_>>())
    };
    let parents = (Producer::Alive, vec![(std::process::id(), 1)]);

    ends_well(fork(|| drop((producer.take(), reader.take()))));
    assert_eq!(state(), parents);

    ends_well(fork(|| {
        let mut reader = reader.take().expect("opened");
        assert_eq!((reader.try_recv(), reader.try_recv()), (Some(line(1)), Some(line(2))));
        assert_eq!(state().1[1], (std::process::id(), 3), "a child that reads has an entry of its own");
    }));
    assert_eq!(state(), parents);

    // A reader ends without a destructor, and its child stays until the pipe is closed.
    let (mut stay, end) = std::io::pipe().expect("a pipe");
    let mut end = Some(end);
    ends_well(fork(|| {
        std::mem::forget(open());
        fork(|| {
            drop(end.take());
            _ = stay.read(&mut [0]);
        });
    }));
    assert_eq!(state().1.len(), 2);
    until("the entry is free", || (producer.as_mut().expect("made").prune_readers() == 1).then_some(()));
    assert_eq!(state(), parents);
}
