//! Produced records, restarts and faults.

use sluice::internal::wire::mirror::kind;

use super::*;

impl World {
    /// One thing that goes wrong, or records that are produced.
    pub fn random_event(&mut self) {
        let mirror = self.random(0..self.mirrors.len());
        match self.random(0..100) {
            0..55 => self.produce_a_little(),
            55..60 => {
                // More than the ring holds: a mirror that is behind is lapped.
                let capacity = self.plan.geometry.capacity;
                let count = self.random(capacity / 2..capacity * 2);
                self.produce(count);
            }
            60..66 => {
                let length = [1, 30, 300][self.random(0..3usize)] * MS;
                self.say(|| format!("mirror {mirror} is cut off for {} ms", length / MS));
                self.partitioned[mirror] = self.now + length;
                self.tally.partitions += 1;
                self.at(length, Event::Heal(mirror));
            }
            66..71 => {
                let length = self.random(1..40) * MS;
                self.mirrors[mirror].deaf_until_ns = self.now + length;
            }
            71..75 => {
                let conn = self.mirrors[mirror].conn;
                if let Some(conn) = conn {
                    self.say(|| format!("mirror {mirror}'s connection is reset"));
                    self.at(0, Event::Closed { conn, at_serve: true });
                    self.at(0, Event::Closed { conn, at_serve: false });
                }
            }
            75..80 => {
                self.tally.producer_restarts += 1;
                self.restart_producer();
                let count = self.random(0..30);
                self.produce(count);
            }
            80..85 => {
                let serve = self.random(0..self.serves.len());
                self.restart_serve(serve);
            }
            85..90 => self.restart_mirror(mirror),
            90..94 => {
                let length = [20, 300, 700][self.random(0..3usize)] * MS;
                self.tally.freezes += 1;
                if self.random(0..2) == 0 {
                    let serve = self.random(0..self.serves.len());
                    self.say(|| format!("serve {serve} is frozen for {} ms", length / MS));
                    self.serves[serve].frozen = true;
                    self.at(length, Event::Thaw { serve: Some(serve), mirror: None });
                } else {
                    self.say(|| format!("mirror {mirror} is frozen for {} ms", length / MS));
                    self.mirrors[mirror].frozen = true;
                    self.at(length, Event::Thaw { serve: None, mirror: Some(mirror) });
                }
            }
            94..97 => {
                // The NAT forgot: another port.
                let port = self.random(40_000..60_000);
                self.mirrors[mirror].address.set_port(port);
            }
            _ => self.forge(mirror),
        }
    }

    pub fn stop_faults(&mut self) {
        self.faults = false;
        self.faults_ended_ns = self.now;
        for (mirror, link) in self.plan.links.iter_mut().enumerate() {
            (link.loss, link.burst, link.duplicate, link.stream_loss) = (0.0, 0.0, 0.0, false);
            (link.stream_bytes_per_second, link.bottleneck) = (1 << 40, None);
            self.partitioned[mirror] = 0;
        }
        self.say(|| "faults end".into());
        for serve in 0..self.serves.len() {
            self.at(0, Event::Thaw { serve: Some(serve), mirror: None });
        }
        for mirror in 0..self.mirrors.len() {
            self.mirrors[mirror].deaf_until_ns = 0;
            self.at(0, Event::Thaw { serve: None, mirror: Some(mirror) });
            self.at(0, Event::Heal(mirror));
        }
    }

    pub fn produce_a_little(&mut self) {
        let count = self.random(1..=12);
        self.produce(count);
    }

    pub fn produce(&mut self, count: u64) {
        let ring = self.source.borrow().file.clone().expect("the producer made it");
        ring.produce(self.history, count);
        if let Some(watch) = &mut self.watch {
            watch.produced_ns.resize(ring.head() as usize + 1, self.now);
        }
        self.say(|| format!("produced {count}, head {}", ring.head()));
        self.service_serve(0);
    }

    pub fn restart_producer(&mut self) {
        self.history += 1;
        let incarnation = if self.plan.incarnations { 1000 + self.history } else { 0 };
        let ring = MemoryRing::new(self.plan.geometry, 1, incarnation);
        self.say(|| format!("the producer begins history {}", self.history));
        let old = self.source.borrow_mut().file.replace(ring);
        self.source.borrow_mut().earlier.extend(old);
        let delay = self.random(0..100) * MS;
        self.at(delay, Event::Refresh(0));
    }

    fn restart_serve(&mut self, serve: usize) {
        self.say(|| format!("serve {serve} is restarted"));
        self.tally.serve_restarts += 1;
        let seed = self.g.random();
        let gone = &mut self.serves[serve];
        let conns: Vec<usize> = std::mem::take(&mut gone.conns).into_values().collect();
        gone.sender = Sender::new(self.plan.serve.clone(), seed);
        gone.attached = None;
        // A host that vanished sends no reset: the mirror has to notice by itself.
        let silent = self.random(0..4) == 0;
        for conn in conns {
            self.conns[conn].session = None;
            if !silent {
                self.conns[conn].up = false;
                self.at(0, Event::Closed { conn, at_serve: false });
            }
        }
        let delay = self.random(0..60) * MS;
        self.at(delay, Event::Refresh(serve));
    }

    fn restart_mirror(&mut self, mirror: usize) {
        self.say(|| format!("mirror {mirror} is restarted"));
        self.tally.mirror_restarts += 1;
        let seed = self.g.random();
        self.note_counters(mirror);
        let this = &mut self.mirrors[mirror];
        this.settings.start = Start::Resume;
        this.receiver = Receiver::new(this.settings.clone(), Host(this.disk.clone()), seed);
        (this.wake_ns, this.frozen) = (i64::MAX, false);
        if let Some(conn) = this.conn.take() {
            self.conns[conn].up = false;
            self.at(0, Event::Closed { conn, at_serve: true });
        }
        let delay = self.random(1..60) * MS;
        self.at(delay, Event::Connect(mirror));
    }

    /// Datagrams from other hosts.
    fn forge(&mut self, mirror: usize) {
        if !self.plan.forged || !self.faults {
            return;
        }
        let (serve, source_ip) = (self.mirrors[mirror].source, self.serves[self.mirrors[mirror].source].ip);
        let next = self.mirrors[mirror].disk.borrow().file.as_ref().map_or(1, MemoryRing::next_sequence);
        let arena = self.plan.geometry.has_arena();
        let lie = record(99, next, arena);
        let header =
            Header { kind: kind::DATA, flags: self.g.random(), count: 1, bytes: lie.len() as u32, sequence: next };
        let foreign = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 9, 9, 9)), UDP_PORT);
        for session in 0..=255u8 {
            let mut bytes = Header { flags: session, ..header }.encode().to_vec();
            bytes.extend_from_slice(&lie);
            self.at(0, Event::Datagram { mirror, from: foreign, bytes: bytes.clone() });
            let this = &self.mirrors[mirror];
            let extended = this.settings.extension && self.plan.serve.extension;
            if self.plan.serve.key.is_some() || extended {
                // With a key, or in a session with a 64-bit number, even the right address proves nothing.
                bytes.extend_from_slice(&[1; 16]);
                let from = SocketAddr::new(source_ip, UDP_PORT);
                self.at(0, Event::Datagram { mirror, from, bytes });
            }
        }
        let token: u64 = self.g.random_range(0..1 << 16);
        let punch = Header::bare(kind::PUNCH, self.g.random(), token).encode().to_vec();
        self.at(0, Event::Punch { serve, from: foreign, bytes: punch });
    }
}
