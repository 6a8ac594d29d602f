//! sluice's server and mirror, stepped through the library.

use std::sync::atomic::{AtomicU64, Ordering};

use sluice::config;
use sluice::ring::replication::step::{Mirror, Server};
use sluice::ring::{BlobConsumer, BlobProducer, ConsumerSettings, RingSettings, StartAt};

use crate::product::*;

/// A step sends only one frame. With so many records, that has the 64 KiB which `ring serve` sends at a time.
const FRAME_RECORDS: u32 = 700;

static TCP_RECORDS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy)]
pub struct Sluice(pub Transport);

struct Remote {
    mirror: Mirror,
    reader: BlobConsumer<Meta>,
    body: Vec<u8>,
}

impl Product for Sluice {
    fn writer(self) -> impl FnMut(&Meta, &[u8]) -> bool {
        let settings = RingSettings { capacity: SLOTS, ..RingSettings::default() };
        let mut ring = BlobProducer::<Meta>::create(SOURCE_RING.as_ref(), &settings, ARENA_BYTES).expect("a ring");
        move |meta, body| ring.push(meta, 0, body).is_ok()
    }

    fn send(self, spins: bool) {
        let mut settings = config::Serve::new("bench", "", SOURCE_RING.into(), SERVER.parse().expect("an address"));
        settings.udp = (self.0 == Transport::Udp).then_some(UDP_PORT);
        settings.batch = FRAME_RECORDS;
        settings.insecure = true;

        let mut server = Server::new(&settings).expect("a server");
        loop {
            if server.step().expect("the server runs") == 0 && !spins {
                std::thread::yield_now();
            }
            TCP_RECORDS.store(server.counters().stream_records + server.counters().repaired_records, Ordering::Relaxed);
        }
    }

    fn tcp_records(self) -> Option<u64> {
        Some(TCP_RECORDS.load(Ordering::Relaxed)).filter(|_| self.0 == Transport::Udp)
    }

    fn receiver(self) -> impl Receiver {
        let mut mirror =
            Mirror::new(&config::Mirror::new("bench", "", SERVER.to_string(), COPY_RING.into())).expect("a mirror");
        patiently(|| {
            mirror.step().expect("the mirror runs");
            mirror.status().live.then_some(())
        });

        let reader = BlobConsumer::open(COPY_RING.as_ref(), StartAt::Oldest, &ConsumerSettings::default());
        Remote { mirror, reader: reader.expect("a copy"), body: Vec::with_capacity(BODY_BYTES_MAX) }
    }
}

impl Receiver for Remote {
    fn poll(&mut self, mut each: impl FnMut(&Meta, &[u8])) {
        self.mirror.step().expect("the mirror runs");
        while let Some(record) = self.reader.try_recv(&mut self.body) {
            each(&record.meta, &self.body);
        }
    }
}
