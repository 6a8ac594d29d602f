//! Programs that call server, mirror and sender themselves.

use super::*;
use crate::support::wait::Deadline;

/// The library's stepped server and mirror: a step never waits, and moves at most 32 datagrams and one frame.
#[test]
fn mirror_step_bound() {
    use sluice::internal::config::{Mirror as MirrorConfig, MirrorStart, Serve};
    use sluice::internal::ring::replication::step::{Mirror, Server};

    for way in Way::ALL {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let mut source = Source::create(&ring, 1 << 16, 16);
        let mut settings = Serve::new("s", "", ring.0.clone(), "127.0.0.1:0".parse().expect("an address"));
        match way {
            Way::Tcp => {}
            Way::Unicast => settings.udp = Some(crate::support::ring::mirrors::udp_port()),
            Way::Multicast => {
                settings.multicast = Some(crate::support::ring::mirrors::group().parse().expect("a group"));
                settings.interface = std::net::Ipv4Addr::LOCALHOST;
            }
        }
        let mut server = Server::new(&settings).expect("binds");
        let mut wanted = MirrorConfig::new("m", "", server.address().to_string(), copy.0.clone());
        wanted.from = MirrorStart::Oldest;
        wanted.unicast = way == Way::Unicast;
        wanted.interface = std::net::Ipv4Addr::LOCALHOST;
        let mut mirror = Mirror::new(&wanted).expect("made");
        let deadline = Deadline::new();
        let (mut datagrams_most, mut frames_most) = (0, 0);
        while mirror.status().next < 40_001 {
            deadline.check(format_args!("{way:?}: {:?} {:?}", mirror.status(), server.counters()));
            if mirror.status().live && source.head() < 40_000 {
                source.push(2_000, 0);
            }
            for _ in 0..40 {
                server.step().expect("steps");
            }
            let before = *mirror.counters();
            mirror.step().expect("steps");
            let after = mirror.counters();
            datagrams_most = datagrams_most.max(after.datagrams - before.datagrams);
            frames_most = frames_most.max(after.frames - before.frames);
        }
        assert!(datagrams_most <= 32 && frames_most <= 1, "{way:?}: {datagrams_most} datagrams, {frames_most} frames");
        match way {
            Way::Tcp => assert_eq!(datagrams_most, 0),
            _ => assert!(datagrams_most > 1, "{way:?}: the bound was not reached for"),
        }
        Checker::attach(&copy, 16).whole_until(40_000);
        mirror.wait(Duration::from_millis(1)).expect("waits");
        server.wait(Duration::from_millis(1)).expect("waits");
    }
}

/// The producer's own thread sends the datagrams; the server does the rest.
#[test]
fn an_inline_producer_sends_its_own_datagrams() {
    use sluice::internal::config::{Mirror as MirrorConfig, MirrorStart, Serve};
    use sluice::internal::ring::RingProducer;
    use sluice::internal::ring::replication::step::{Mirror, Server};

    for way in [Way::Unicast, Way::Multicast] {
        let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
        let settings = RingSettings { capacity: CAPACITY, ..RingSettings::default() };
        let producer = RingProducer::<crate::support::ring::mirrors::Tick>::create(&ring, &settings).expect("makes");
        let mut settings = Serve::new("s", "", ring.0.clone(), "127.0.0.1:0".parse().expect("an address"));
        match way {
            Way::Unicast => settings.udp = Some(crate::support::ring::mirrors::udp_port()),
            _ => {
                settings.multicast = Some(crate::support::ring::mirrors::group().parse().expect("a group"));
                settings.interface = std::net::Ipv4Addr::LOCALHOST;
            }
        }
        let mut server = Server::new(&settings).expect("binds");
        server.step().expect("steps");
        let inline = server.inline().expect("opens").expect("a UDP transport");
        assert!(server.inline().expect("opens").is_none(), "once");
        let mut producer = producer.with_sender(inline);
        let mut wanted = MirrorConfig::new("m", "", server.address().to_string(), copy.0.clone());
        wanted.from = MirrorStart::Oldest;
        wanted.unicast = way == Way::Unicast;
        wanted.interface = std::net::Ipv4Addr::LOCALHOST;
        let mut mirror = Mirror::new(&wanted).expect("made");
        let deadline = Deadline::new();
        while mirror.status().next < 5_001 {
            deadline.check(format_args!("{way:?}: {:?} {:?}", mirror.status(), server.counters()));
            let head = producer.sequence();
            if mirror.status().live && head < 5_000 {
                producer.push(&crate::support::ring::mirrors::tick(17, head + 1));
            }
            server.step().expect("steps");
            mirror.step().expect("steps");
        }
        Checker::attach(&copy, 17).whole_until(5_000);
        let counters = producer.sender().counters().expect("no other thread uses it");
        assert!(counters.datagrams > 1_000, "{way:?}: {counters:?}");
        // The server's heartbeats continue without records.
        let heard = mirror.counters().heartbeats;
        until("heartbeats of an idle producer", || {
            server.step().expect("steps");
            mirror.step().expect("steps");
            (mirror.counters().heartbeats > heard + 2).then_some(())
        });
    }
}

/// A step of a server sends at most 32 datagrams and one frame, however many mirrors wait for how much.
#[test]
fn server_step_bound() {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use sluice::internal::config::Serve;
    use sluice::internal::ring::replication::step::Server;
    use sluice::internal::wire::mirror::{HEADER_BYTES, Header, Hello, WANT_NEW, WANT_OLDEST, hello_flag, kind};

    let ring = Shm::new("source");
    let mut source = Source::create(&ring, CAPACITY, 1);
    source.push(10_000, 0);
    let mut settings = Serve::new("s", "", ring.0.clone(), "127.0.0.1:0".parse().expect("an address"));
    settings.udp = Some(crate::support::ring::mirrors::udp_port());
    let mut server = Server::new(&settings).expect("binds");
    let connect = |server: &mut Server, wanted: u64, flags: u8| {
        let mut socket = TcpStream::connect(server.address()).expect("connects");
        socket.write_all(&Hello { wanted, flags }.encode()).expect("writes");
        socket.set_nonblocking(true).expect("an option");
        (socket, Vec::<u8>::new(), 0u64)
    };
    server.step().expect("steps");
    let mut streams: Vec<_> = (0..8).map(|_| connect(&mut server, WANT_OLDEST, 0)).collect();
    let mut silent: Vec<_> = (0..8).map(|_| connect(&mut server, WANT_NEW, hello_flag::UNICAST)).collect();
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").expect("the loopback");
    let deadline = Deadline::new();
    let mut punched = 0;
    while streams.iter().any(|(.., records)| *records < 10_000) || server.counters().datagram_records < 5_000 {
        deadline.check(format_args!("{:?}", server.counters()));
        if punched == silent.len() && source.head() < 15_000 {
            source.push(500, 0);
        }
        let before = *server.counters();
        server.step().expect("steps");
        let after = *server.counters();
        assert!(after.datagrams - before.datagrams <= 32, "{before:?} {after:?}");
        assert!(after.stream_records - before.stream_records <= 256, "{before:?} {after:?}");
        for (socket, bytes, records) in &mut streams {
            let mut more = [0; 65_536];
            while let Ok(count @ 1..) = socket.read(&mut more) {
                bytes.extend_from_slice(&more[..count]);
            }
            let mut at = 0;
            while let Ok(header) = Header::decode(&bytes[at..])
                && bytes.len() - at >= header.frame_bytes()
            {
                *records += if header.kind == kind::DATA { u64::from(header.count) } else { 0 };
                at += header.frame_bytes();
            }
            bytes.drain(..at);
        }
        for (socket, bytes, told) in silent.iter_mut().filter(|(.., told)| *told == 0) {
            let mut more = [0; 256];
            if let Ok(count @ 1..) = socket.read(&mut more) {
                bytes.extend_from_slice(&more[..count]);
            }
            if let Some(payload) = bytes.get(2 * HEADER_BYTES + 48..2 * HEADER_BYTES + 64) {
                let token = u32::from_le_bytes(payload[10..14].try_into().expect("four bytes"));
                let punch = Header::bare(kind::PUNCH, payload[9], u64::from(token)).encode();
                udp.send_to(&punch, ("127.0.0.1", settings.udp.expect("set"))).expect("sends");
                (*told, punched) = (1, punched + 1);
            }
        }
    }
}

/// Both ends change between plain system calls and the io_uring: at a full socket, and at each sleep.
#[test]
fn a_stream_stays_complete_through_full_sockets_and_sleeps() {
    use sluice::internal::config::{Mirror as MirrorConfig, Serve};
    use sluice::internal::ring::replication::step::{Mirror, Server};

    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let mut source = Source::create(&ring, 1 << 18, 18);
    let mut server =
        Server::new(&Serve::new("s", "", ring.0.clone(), "127.0.0.1:0".parse().expect("an address"))).expect("binds");
    let mut mirror =
        Mirror::new(&MirrorConfig::new("m", "", server.address().to_string(), copy.0.clone())).expect("made");
    until("the handshake", || {
        server.step().expect("steps");
        mirror.step().expect("steps");
        mirror.status().live.then_some(())
    });
    // 11 MB: the sockets hold 4 MiB and a window.
    source.push(200_000, 0);
    until("a full socket", || {
        let before = server.counters().stream_records;
        (0..200).for_each(|_| _ = server.step().expect("steps"));
        (server.counters().stream_records == before).then_some(())
    });
    let deadline = Deadline::new();
    for turn in 0.. {
        deadline.check(format_args!("{:?} {:?}", mirror.status(), server.counters()));
        match mirror.status().next {
            201_001.. => break,
            next if next > source.head() => source.push(1, 0),
            _ => {}
        }
        server.step().expect("steps");
        match turn % 5 {
            0 => mirror.wait(Duration::ZERO).expect("waits"),
            _ => _ = mirror.step().expect("steps"),
        }
    }
    Checker::attach(&copy, 18).whole_until(201_000);
    assert_eq!((server.counters().stream_records, mirror.counters().gaps), (201_000, 0));
}
