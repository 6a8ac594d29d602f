//! Records and blobs in each transport, over slow paths and by any address.

use sluice::internal::ring::raw::RawWriter;

use super::*;

#[test]
fn every_transport_copies_the_ring() {
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, CAPACITY, 1);
        source.push(500, 0);
        let bind = tcp_address();
        let served = serve(&ring, &bind, &way.serve());
        let mirrored = mirror(&bind, &copy, "oldest", &[way.mirror(), &["--json"]].concat());
        let mut reader = Checker::attach(&copy, 1);
        reader.whole_until(500);
        assert_eq!(reader.first, Some(1), "{way:?}");
        source.push(10_000, 16);
        reader.whole_until(10_500);
        source.push(1, 0);
        reader.whole_until(10_501);
        way.assert_delivered(&terminate_json(mirrored), 1_000);
        assert_eq!(served.terminate(), Some(0), "{way:?}");
    }
}

#[test]
fn two_copies_of_each_datagram_are_one_record() {
    for way in [Way::Unicast, Way::Multicast] {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, CAPACITY, 2);
        let bind = tcp_address();
        let mut more = way.serve();
        more.extend(["--dup".into(), "2".into(), "--linger-us".into(), "50".into()]);
        let _served = serve(&ring, &bind, &more);
        let mut mirrored = mirror(&bind, &copy, "oldest", &[way.mirror(), &["--json"]].concat());
        mirrored.logs(way.told());
        source.push(2_000, 8);
        Checker::attach(&copy, 2).whole_until(2_000);
        let told = terminate_json(mirrored);
        way.assert_delivered(&told, 500);
        let again = told["duplicate_records"].as_u64().max(told["replayed"].as_u64());
        assert!(again > Some(20), "the second copies came: {told}");
    }
}

#[test]
fn a_hub_passes_on_what_it_mirrors() {
    let ways = [(Way::Tcp, Way::Unicast), (Way::Unicast, Way::Tcp), (Way::Multicast, Way::Multicast)];
    for (first, second) in ways {
        let (ring, hub, leaf) = (Shm::new("source"), Shm::new("hub"), Shm::new("leaf"));
        let mut source = Source::create(&ring, CAPACITY, 3);
        let (bind, site) = (tcp_address(), tcp_address());
        let _serve = serve(&ring, &bind, &first.serve());
        let mut hub_mirror = mirror(&bind, &hub, "oldest", &[first.mirror(), &["--json"]].concat());
        let _site = serve(&hub, &site, &second.serve());
        let mut leaf_mirror = mirror(&site, &leaf, "oldest", &[second.mirror(), &["--json"]].concat());
        hub_mirror.logs(first.told());
        leaf_mirror.logs(second.told());
        source.push(3_000, 16);
        let mut reader = Checker::attach(&leaf, 3);
        reader.whole_until(3_000);
        second.assert_delivered(&terminate_json(leaf_mirror), 500);
        first.assert_delivered(&terminate_json(hub_mirror), 500);
        assert_eq!(reader.first, Some(1), "{first:?} {second:?}");
    }
}

/// A mirror may begin at what is still there, at a sequence, or at what comes next.
#[test]
#[ignore = "slow"]
fn late_joiners_begin_where_they_ask() {
    for way in Way::ALL {
        let ring = Shm::new("source");
        let mut source = Source::create(&ring, 1_024, 4);
        source.push(5_000, 0);
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        for (from, first) in [("oldest", 0), ("4500", 4_500), ("latest", u64::MAX), ("17", 0)] {
            let copy = Shm::new("copy");
            let before = source.head();
            let _mirrored = mirror(&bind, &copy, from, way.mirror());
            until("the copy", || RawWriter::resume_point(&copy).filter(|point| point.next > before));
            source.push(1, 0);
            let mut reader = Checker::attach(&copy, 4);
            reader.whole_until(source.head());
            // The oldest of the copy is gone by the time the reader attaches, if the new record came first.
            let oldest = before - 1_023;
            let expected = first.clamp(oldest, before + 1);
            let seen = reader.first.expect("it read");
            assert!(
                seen == expected || (expected == oldest && seen == oldest + 1),
                "{way:?} {from}: {seen}, not {expected}"
            );
        }
    }
}

/// What a lap costs a mirror that is stopped is what it costs a reader of the source that is as slow.
#[test]
#[ignore = "slow"]
fn after_a_gap_readers_of_the_copy_are_as_lapped_as_readers_of_the_source() {
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, 1_024, 15);
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        let mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        source.push(100, 1);
        let mut remote = Checker::attach(&copy, 15);
        remote.whole_until(100);
        let mut local = Checker::attach(&ring, 15);
        local.whole_until(100);
        mirrored.halt();
        // More than the ring and, with datagrams, than the socket holds; in bursts, so that the serve keeps up.
        source.push(400_000, 512);
        mirrored.signal(Signal::SIGCONT);
        let head = source.head();
        remote.until(head);
        local.until(head);
        let got = |reader: &Checker| reader.ring.cursor() - 1 - 100 - reader.lapped();
        assert!(local.lapped() > 300_000, "{way:?}: {}", local.lapped());
        assert_eq!(got(&local) + local.lapped(), head - 100, "{way:?}");
        assert_eq!(got(&remote) + remote.lapped(), head - 100, "{way:?}: holes {:?}", remote.holes);
        let told: u64 = remote.holes.iter().map(|(from, to)| to - from + 1).sum();
        assert_eq!(remote.lapped(), told, "{way:?}");
    }
}

/// By IPv6 (always the stream: datagrams are IPv4), and a source by its name.
#[test]
fn a_source_has_any_address_or_a_name() {
    let ring = Shm::new("source");
    let mut source = Source::create(&ring, CAPACITY, 19);
    source.push(100, 0);
    let port = tcp_address().rsplit(':').next().expect("a port").to_string();
    for way in Way::ALL {
        let served = serve(&ring, &format!("[::]:{port}"), &[way.serve(), vec!["--insecure".into()]].concat());
        for from in [format!("[::1]:{port}"), format!("127.0.0.1:{port}"), format!("localhost:{port}")] {
            let copy = Shm::new("copy");
            let mut mirrored = mirror(&from, &copy, "oldest", way.mirror());
            Checker::attach(&copy, 19).whole_until(100);
            let way = if from.starts_with('[') { Way::Tcp } else { way };
            mirrored.logs(way.told());
        }
        assert_eq!(served.terminate(), Some(0));
    }
}

/// Blobs of every length, those that no datagram carries among them; lengths, flags and bytes are the source's.
#[test]
#[ignore = "slow"]
fn blobs_are_copied_in_every_transport() {
    use sluice::internal::ring::{BlobConsumer, BlobProducer, ConsumerSettings, StartAt};

    const LENGTHS: [usize; 9] = [0, 1, 63, 64, 1_400, 1_500, 9_000, 64_000, 200_000];
    let blob = |sequence: u64| -> Vec<u8> {
        let length = LENGTHS[sequence as usize % LENGTHS.len()];
        (0..length).map(|at| (at as u64 ^ sequence.wrapping_mul(31)) as u8).collect()
    };
    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let settings = RingSettings { capacity: 256, ..RingSettings::default() };
        let mut source = BlobProducer::<[u64; 2]>::create(&ring, &settings, 16 << 20).expect("makes");
        let mut push = |count: u64| {
            for _ in 0..count {
                let next = source.sequence() + 1;
                source.push(&[next, !next], next as u32, &blob(next)).expect("it fits");
                std::thread::sleep(Duration::from_micros(300));
            }
            source.sequence()
        };
        push(30);
        let bind = tcp_address();
        let _served = serve(&ring, &bind, &way.serve());
        let _mirrored = mirror(&bind, &copy, "oldest", way.mirror());
        let open = || BlobConsumer::<[u64; 2]>::open(&copy, StartAt::Oldest, &ConsumerSettings::default()).ok();
        let mut reader = until("the copy", open);
        let last = push(200);
        let (mut expected, mut bytes) = (1, Vec::new());
        until("every blob", || {
            while let Some(record) = reader.try_recv(&mut bytes) {
                assert_eq!(record.sequence, expected, "{way:?}");
                assert_eq!((record.meta, record.flags), ([expected, !expected], expected as u32), "{way:?}");
                assert_eq!(bytes, blob(expected), "{way:?}: blob {expected}");
                expected += 1;
            }
            (expected > last).then_some(())
        });
    }
}

/// A relay that lets the source's bytes through at so many per second; each of its buffers is short.
fn slow_path(to: &str, bytes_per_second: usize) -> String {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback");
    let address = listener.local_addr().expect("bound").to_string();
    let to = to.to_string();
    std::thread::spawn(move || {
        for mirror in listener.incoming() {
            let (Ok(mut mirror), Ok(mut source)) = (mirror, TcpStream::connect(&to)) else { continue };
            nix::sys::socket::setsockopt(&source, nix::sys::socket::sockopt::RcvBuf, &(32 << 10)).expect("an option");
            let (mut from, mut back) = (mirror.try_clone().expect("a handle"), source.try_clone().expect("a handle"));
            std::thread::spawn(move || std::io::copy(&mut from, &mut back));
            std::thread::spawn(move || {
                let mut bytes = vec![0; bytes_per_second / 100];
                while let Ok(count @ 1..) = source.read(&mut bytes)
                    && mirror.write_all(&bytes[..count]).is_ok()
                {
                    std::thread::sleep(Duration::from_micros(1_000_000 * count as u64 / bytes_per_second as u64));
                }
                let _ = mirror.shutdown(std::net::Shutdown::Both);
            });
        }
    });
    address
}

/// A record that is on its way for longer than silence may last.
#[test]
#[ignore = "slow"]
fn a_long_blob_comes_over_a_slow_path() {
    use sluice::internal::ring::{BlobConsumer, BlobProducer, ConsumerSettings, StartAt};

    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let settings = RingSettings { capacity: 16, ..RingSettings::default() };
    let mut source = BlobProducer::<u64>::create(&ring, &settings, 32 << 20).expect("makes");
    let blob: Vec<u8> = (0..12_u32 << 20).map(|at| (at >> 8 ^ at) as u8).collect();
    source.push(&7, 1, &blob).expect("it fits");
    let bind = tcp_address();
    let _served = serve(&ring, &bind, &[]);
    until("it listens", || std::net::TcpStream::connect(&bind).ok());
    // 8 s of it, and the limits are 5 s.
    let _mirrored = mirror(&slow_path(&bind, 3 << 19), &copy, "oldest", &[]);
    let open = || BlobConsumer::<u64>::open(&copy, StartAt::Oldest, &ConsumerSettings::default()).ok();
    let (mut reader, mut bytes) = (until("the copy", open), Vec::new());
    let record = until("the blob", || reader.try_recv(&mut bytes));
    assert_eq!((record.sequence, record.meta, record.flags), (1, 7, 1));
    assert!(bytes == blob);
}
