//! ringfire's server and mirror, without a linger.

use std::time::Duration;

use ringfire::{BlobConsumer, BlobProducer, Mirror, ReplicaServer};

use crate::product::*;

const DATAGRAM_BYTES: usize = 1472;

#[derive(Clone, Copy)]
pub struct Ringfire(pub Transport);

struct Remote {
    mirror: Mirror,
    reader: BlobConsumer<Meta>,
    body: [u8; BODY_BYTES_MAX],
}

impl Product for Ringfire {
    /// With a longer backlog, its datagrams overflow the socket, and the repair collapses.
    fn window(self) -> u64 {
        if self.0 == Transport::Udp { 8_192 } else { SLOTS / 2 }
    }

    fn writer(self) -> impl FnMut(&Meta, &[u8]) -> bool {
        let mut ring = BlobProducer::<Meta>::create(SOURCE_RING, SLOTS, ARENA_BYTES as usize).expect("a ring");
        move |meta, body| ring.push(meta, body).is_ok()
    }

    fn send(self, spins: bool) {
        let server =
            patiently(|| ReplicaServer::bind(SOURCE_RING, SERVER).ok()).spin(spins).linger(Some(Duration::ZERO));
        let server = if self.0 == Transport::Udp { server.unicast(UDP_PORT, DATAGRAM_BYTES) } else { server };
        server.run().expect("the server runs");
    }

    fn receiver(self) -> impl Receiver {
        let mirror = patiently(|| {
            Mirror::builder().spin(true).unicast(self.0 == Transport::Udp).connect(SERVER, COPY_RING).ok()
        });
        Remote { mirror, reader: BlobConsumer::attach(COPY_RING).expect("a copy"), body: [0; BODY_BYTES_MAX] }
    }
}

impl Receiver for Remote {
    fn poll(&mut self, mut each: impl FnMut(&Meta, &[u8])) {
        assert!(self.mirror.step().expect("the mirror runs"), "the server has closed the connection");

        let mut meta = Meta::default();
        while let Some(bytes) = self.reader.recv(&mut meta, &mut self.body).expect("a short body") {
            each(&meta, &self.body[..bytes]);
        }
    }
}
