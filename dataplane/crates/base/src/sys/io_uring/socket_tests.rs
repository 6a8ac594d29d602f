//! Sockets on the loopback, and futexes, on the ring. Both backends must give the same results.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use super::{Completion, CoreRing};
use crate::sys::net::tcp;

fn rings() -> [CoreRing; 2] {
    super::tests::rings().map(|mut ring| {
        ring.enable(&[], 0).expect("enables");
        ring
    })
}

/// Waits for the completion with this `user_data`, at most 10 s.
fn wait(ring: &mut CoreRing, user_data: u64) -> Completion {
    for _ in 0..100 {
        while let Some(completion) = ring.next_completion() {
            if completion.user_data == user_data {
                return completion;
            }
        }
        ring.submit_and_wait(Some(Duration::from_millis(100))).expect("waits");
    }
    panic!("no completion of {user_data}");
}

#[test]
fn a_connection_is_accepted_read_written_and_closed() {
    for mut ring in rings() {
        let listener = tcp::listen(&"127.0.0.1:0".parse().expect("an address")).expect("listens");
        let address = tcp::local_address(listener.as_fd()).expect("bound");
        ring.accept(listener.as_fd(), 1).expect("queues");
        for round in 0..3 {
            let mut client = TcpStream::connect(address).expect("connects");
            assert!(wait(&mut ring, 1).outcome().is_ok());
            let socket: OwnedFd = ring.take_descriptor().expect("a connection");
            assert!(ring.take_descriptor().is_none(), "once");
            if !ring.more() {
                ring.accept(listener.as_fd(), 1).expect("queues");
            }
            client.write_all(b"hello").expect("writes");
            ring.receive(socket.as_fd(), Vec::with_capacity(64), 64, 2).expect("queues");
            assert_eq!(wait(&mut ring, 2).outcome(), Ok(5));
            let mut bytes = ring.take_bytes().expect("the buffer");
            assert_eq!(bytes, b"hello");
            bytes.extend_from_slice(&vec![round; 3 << 20]);
            let length = bytes.len();
            let sent = length - 5;
            let reader = std::thread::spawn(move || {
                let mut all = Vec::new();
                client.read_to_end(&mut all).expect("reads");
                all
            });
            ring.send(socket.as_fd(), bytes, 5..length, 3).expect("queues");
            assert_eq!(wait(&mut ring, 3).outcome(), Ok(sent as u32), "a send is complete");
            assert_eq!(ring.take_bytes().map(|bytes| bytes.len()), Some(sent + 5));
            ring.receive(socket.as_fd(), Vec::with_capacity(64), 64, 4).expect("queues");
            ring.submit().expect("submits");
            tcp::shutdown(socket.as_fd(), Shutdown::Both);
            assert_eq!(wait(&mut ring, 4).outcome(), Ok(0), "a shutdown ends a receive");
            assert_eq!(reader.join().expect("reads"), vec![round; sent]);
        }
    }
}

#[test]
fn a_connect_succeeds_fails_and_is_cancelled() {
    for mut ring in rings() {
        let listener = tcp::listen(&"127.0.0.1:0".parse().expect("an address")).expect("listens");
        let address = tcp::local_address(listener.as_fd()).expect("bound");
        let socket = tcp::stream(&address).expect("a socket");
        ring.connect(socket.as_fd(), &address, 1).expect("queues");
        assert_eq!(wait(&mut ring, 1).result, 0);
        drop(listener);
        let refused = tcp::stream(&address).expect("a socket");
        ring.connect(refused.as_fd(), &address, 2).expect("queues");
        assert!(wait(&mut ring, 2).result < 0);
        ring.receive(socket.as_fd(), Vec::with_capacity(8), 8, 3).ok();
        assert!(!ring.cancel(9, 4).expect("queues"), "no such request");
        // The reset of the listener's end may come first; either way the receive ends.
        let _ = ring.cancel(3, 4).expect("queues");
        wait(&mut ring, 3);
        assert!(ring.take_bytes().is_some());
    }
}

#[test]
fn a_receive_and_a_send_wait_on_one_socket_and_a_broken_send_reports_its_bytes() {
    for mut ring in rings() {
        let (left, mut right) = UnixStream::pair().expect("a pair");
        ring.receive(left.as_fd(), Vec::with_capacity(8), 8, 1).expect("queues");
        ring.send(left.as_fd(), vec![0; 64 << 20], 0..64 << 20, 2).expect("queues");
        ring.submit().expect("submits");
        assert_eq!(ring.next_completion(), None);
        right.write_all(b"abc").expect("writes");
        assert_eq!(wait(&mut ring, 1).outcome(), Ok(3));
        drop(right);
        assert!((1..64 << 20).contains(&wait(&mut ring, 2).result));
    }
}

#[test]
fn a_request_on_a_closed_socket_takes_nothing_from_the_next_one_with_its_number() {
    for mut ring in rings() {
        let (old, _old_peer) = UnixStream::pair().expect("a pair");
        let (new, mut peer) = UnixStream::pair().expect("a pair");
        let mut socket = OwnedFd::from(old);
        ring.receive(socket.as_fd(), Vec::with_capacity(8), 8, 1).expect("queues");
        ring.submit().expect("submits");
        nix::unistd::dup2(&new, &mut socket).expect("replaces it");
        ring.receive(socket.as_fd(), Vec::with_capacity(8), 8, 2).expect("queues");
        ring.submit().expect("submits");
        peer.write_all(b"abc").expect("writes");
        assert_eq!(wait(&mut ring, 2).outcome(), Ok(3));
    }
}

#[test]
fn a_regular_file_is_readable_at_once_and_a_failed_sync_has_its_error() {
    for mut ring in rings() {
        let file = tempfile::tempfile().expect("a file");
        ring.poll_once(file.as_fd(), 1).expect("queues");
        assert_eq!(wait(&mut ring, 1).result, i32::from(libc::POLLIN));
        let (pipe, _) = std::io::pipe().expect("a pipe");
        ring.sync_data(pipe.as_fd(), 2).expect("queues");
        assert_eq!(wait(&mut ring, 2).outcome(), Err(libc::EINVAL));
    }
}

#[test]
fn a_dropped_ring_cancels_its_requests() {
    for mut ring in rings() {
        let (left, right) = nix::sys::socket::socketpair(
            nix::sys::socket::AddressFamily::Unix,
            nix::sys::socket::SockType::Stream,
            None,
            nix::sys::socket::SockFlag::empty(),
        )
        .expect("a pair");
        for tag in 0..4 {
            ring.receive(left.as_fd(), Vec::with_capacity(4096), 4096, tag).expect("queues");
        }
        ring.submit().expect("submits");
        drop(ring);
        nix::unistd::write(&right, &[7; 100]).expect("writes");
        let mut late = [0; 100];
        assert_eq!(nix::unistd::read(&left, &mut late).expect("reads"), 100, "the cancelled receives take no bytes");
    }
}

#[test]
#[ignore = "needs Linux 6.7: cargo xtask test"]
fn a_futex_wait_ends_with_a_wake_and_at_once_when_the_word_has_changed() {
    for mut ring in rings() {
        if !ring.knows_futex_wait() {
            crate::skipped::skip("this kernel does not know the futex wait of io_uring", false);
            continue;
        }
        // Each ring gets another address, because the thread of a cancelled wait stays for a while.
        let word: &AtomicU32 = Box::leak(Box::new(AtomicU32::new(5)));
        ring.futex_wait(word, 4, 1).expect("queues");
        assert_eq!(wait(&mut ring, 1).outcome(), Err(libc::EAGAIN));
        ring.futex_wait(word, 5, 2).expect("queues");
        ring.submit_and_wait(Some(Duration::from_millis(1))).expect("waits");
        assert!(ring.next_completion().is_none());
        // SAFETY: the word exists, and a wake does not read it.
        let wake = || unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAKE, i32::MAX) };
        let pause = |_: &u32| crate::sys::clock::sleep(Duration::from_millis(1));
        assert!((0..10_000).inspect(pause).any(|_| wake() == 1), "nothing waits on the word");
        assert_eq!(wait(&mut ring, 2).result, 0);
        ring.futex_wait(word, 5, 3).expect("queues");
        ring.cancel_wait(3, 4).expect("queues");
        assert_eq!(wait(&mut ring, 3).outcome(), Err(libc::ECANCELED));
    }
}

#[test]
fn no_completion_is_lost_when_the_queue_is_full() {
    for mut ring in rings() {
        let pairs: Vec<_> = (0..100).map(|_| UnixStream::pair().expect("a pair")).collect();
        for (at, (left, _)) in pairs.iter().enumerate() {
            ring.receive(left.as_fd(), Vec::with_capacity(8), 8, at as u64).expect("queues");
        }
        ring.submit().expect("submits");
        for (_, right) in &pairs {
            (&*right).write_all(b"x").expect("writes");
        }
        // 16 requests make room for 32 completions.
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..1_000 {
            ring.submit().expect("submits");
            while let Some(completion) = ring.next_completion() {
                assert_eq!((completion.result, ring.take_bytes().expect("bytes").as_slice()), (1, &b"x"[..]));
                seen.insert(completion.user_data);
            }
            if seen.len() == pairs.len() {
                break;
            }
            crate::sys::clock::sleep(Duration::from_millis(1));
        }
        assert_eq!(seen.len(), pairs.len());
    }
}

#[test]
fn no_user_data_takes_the_buffer_of_another_request() {
    for mut ring in rings() {
        let (socket, mut peer) = UnixStream::pair().expect("a pair");
        ring.receive(socket.as_fd(), Vec::with_capacity(64), 64, 1).expect("queues");
        assert!(ring.poll_once(peer.as_fd(), 0xFFFE << 48).is_err());

        peer.write_all(b"hello").expect("writes");
        assert_eq!(wait(&mut ring, 1).outcome(), Ok(5));
    }
}
