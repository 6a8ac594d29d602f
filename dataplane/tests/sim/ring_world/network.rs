//! Events on hosts and network: connections, streams and datagrams.

use sluice::internal::ring::mirror::StreamPoll;
use sluice::internal::ring::mirror::receiver::StreamStep;
use sluice::internal::ring::mirror::sender::SendBudget;
use sluice::internal::wire::mirror::kind;
use sluice::internal::wire::mirror::reports::HELLO_REPORTS;

use super::*;

impl World {
    pub(super) fn handle(&mut self, event: Event) {
        match event {
            Event::WakeServe(serve) => {
                if self.serves[serve].wake_ns <= self.now {
                    self.serves[serve].wake_ns = i64::MAX;
                    self.service_serve(serve);
                }
            }
            Event::WakeMirror(mirror) => {
                if self.mirrors[mirror].wake_ns <= self.now {
                    self.mirrors[mirror].wake_ns = i64::MAX;
                    self.service_mirror(mirror);
                }
            }
            Event::Connect(mirror) => self.connect(mirror),
            Event::Accept(conn) => self.accept(conn),
            Event::Stream { conn, to_serve, bytes } => self.stream(conn, to_serve, &bytes),
            Event::Segment { conn, bytes } => self.send_segment(conn, bytes),
            Event::Sent { conn, to_serve } => {
                let (mirror, serve) = (self.conns[conn].mirror, self.conns[conn].serve);
                if to_serve {
                    self.conns[conn].to_serve.sending = false;
                    self.service_mirror(mirror);
                } else {
                    self.conns[conn].to_mirror.sending = false;
                    self.service_serve(serve);
                }
            }
            Event::Closed { conn, at_serve } => self.closed(conn, at_serve),
            Event::Datagram { mirror, from, bytes } => {
                let this = &mut self.mirrors[mirror];
                if !this.frozen {
                    let held = this.receiver.counters().held;
                    this.receiver.on_datagrams(from, &bytes, u16::MAX, self.now);
                    if this.receiver.counters().held > held {
                        let header = Header::decode(&bytes).expect("it was held");
                        this.early.push((header.sequence, header.sequence + u64::from(header.count)));
                    }
                    self.service_mirror(mirror);
                }
            }
            Event::Punch { serve, from, bytes } => {
                if !self.serves[serve].frozen {
                    self.serves[serve].sender.on_datagram(from, &bytes, self.now);
                    self.service_serve(serve);
                }
            }
            Event::Thaw { serve, mirror } => {
                if let Some(serve) = serve {
                    self.serves[serve].frozen = false;
                    self.refresh(serve);
                    let conns: Vec<usize> = self.serves[serve].conns.values().copied().collect();
                    for conn in conns {
                        self.read_at_serve(conn);
                    }
                }
                if let Some(mirror) = mirror {
                    self.mirrors[mirror].frozen = false;
                    if let Some(conn) = self.mirrors[mirror].conn {
                        self.read_at_mirror(conn);
                    }
                    self.service_mirror(mirror);
                }
            }
            Event::Heal(mirror) => {
                if let Some(conn) = self.mirrors[mirror].conn {
                    self.service_serve(self.conns[conn].serve);
                }
                self.service_mirror(mirror);
            }
            Event::Refresh(serve) => self.refresh(serve),
        }
    }

    /// A serve looks whether its path has another ring.
    fn refresh(&mut self, serve: usize) {
        let now = self.now;
        let this = &mut self.serves[serve];
        if this.frozen {
            return;
        }
        let ring = this.path.borrow().file.clone();
        if let Some(ring) = ring
            && !this.attached.as_ref().is_some_and(|old| old.is(&ring))
        {
            this.sender.attach(ring.clone(), now);
            // Plain sessions differ in one byte only, which repeats once in 256: this is a flaw of the protocol.
            while self.plan.is_plain() && self.bytes_used.contains(&this.sender.session_byte()) {
                this.sender.attach(ring.clone(), now);
            }
            self.bytes_used.push(this.sender.session_byte());
            this.attached = Some(ring);
            self.say(|| format!("serve {serve} attaches its ring"));
        }
        self.service_serve(serve);
    }

    fn connect(&mut self, mirror: usize) {
        let now = self.now;
        if self.mirrors[mirror].conn.is_some() {
            return;
        }
        if self.mirrors[mirror].frozen || self.partitioned[mirror] > now {
            return self.at(RECONNECT_NS, Event::Connect(mirror));
        }
        let conn = self.conns.len();
        let serve = self.mirrors[mirror].source;
        let (to_mirror, to_serve) = (Flow::default(), Flow::default());
        self.conns.push(Conn {
            mirror,
            serve,
            session: None,
            up: true,
            to_mirror,
            to_serve,
            mirror_input: Vec::new(),
            serve_input: Vec::new(),
            ring: None,
        });
        let source = SocketAddr::new(self.serves[serve].ip, TCP_PORT);
        let this = &mut self.mirrors[mirror];
        this.conn = Some(conn);
        this.early.clear();
        this.dropped_before = this.receiver.counters().held_dropped;
        this.receiver.connected(source, now);
        let delay = self.plan.links[mirror].delay_ns;
        self.conns[conn].to_serve.arrives_ns = now + delay;
        self.at(delay, Event::Accept(conn));
        self.service_mirror(mirror);
    }

    fn accept(&mut self, conn: usize) {
        let (mirror, serve) = (self.conns[conn].mirror, self.conns[conn].serve);
        if !self.conns[conn].up {
            return;
        }
        if self.serves[serve].frozen {
            // The kernel has accepted; the process looks later.
            return self.at(10 * MS, Event::Accept(conn));
        }
        let this = &mut self.serves[serve];
        match this.sender.accept(self.mirrors[mirror].address, self.now) {
            Ok(session) => {
                this.conns.insert(session, conn);
                self.conns[conn].session = Some(session);
                self.service_serve(serve);
                self.read_at_serve(conn);
            }
            Err(_) => self.at(0, Event::Closed { conn, at_serve: false }),
        }
    }

    fn closed(&mut self, conn: usize, at_serve: bool) {
        let (mirror, serve) = (self.conns[conn].mirror, self.conns[conn].serve);
        self.conns[conn].up = false;
        if at_serve {
            if let Some(session) = self.conns[conn].session.take()
                && self.serves[serve].conns.remove(&session).is_some()
            {
                self.serves[serve].sender.on_closed(session);
                self.service_serve(serve);
            }
            return;
        }
        if self.mirrors[mirror].conn == Some(conn) {
            self.mirrors[mirror].conn = None;
            self.mirrors[mirror].receiver.disconnected(self.now);
            self.at(RECONNECT_NS, Event::Connect(mirror));
        }
    }

    /// Stream bytes arrived in a socket's buffer.
    pub(super) fn stream(&mut self, conn: usize, to_serve: bool, bytes: &[u8]) {
        let this = &mut self.conns[conn];
        if !this.up {
            return;
        }
        if to_serve {
            this.serve_input.extend_from_slice(bytes)
        } else {
            this.mirror_input.extend_from_slice(bytes)
        }
        match to_serve {
            true => self.read_at_serve(conn),
            false => self.read_at_mirror(conn),
        }
    }

    fn read_at_serve(&mut self, conn: usize) {
        let serve = self.conns[conn].serve;
        let Some(session) = self.conns[conn].session else { return };
        if self.serves[serve].frozen || self.conns[conn].serve_input.is_empty() {
            return;
        }
        let bytes = std::mem::take(&mut self.conns[conn].serve_input);
        // The session is about the ring that was there when HELLO was read.
        if self.conns[conn].ring.is_none() {
            self.conns[conn].ring = self.serves[serve].attached.clone();
        }
        self.serves[serve].sender.on_bytes(session, &bytes, self.now);
        self.service_serve(serve);
    }

    fn read_at_mirror(&mut self, conn: usize) {
        let (mirror, now) = (self.conns[conn].mirror, self.now);
        if self.mirrors[mirror].conn != Some(conn) || self.mirrors[mirror].frozen {
            return;
        }
        let input = std::mem::take(&mut self.conns[conn].mirror_input);
        let mut used = 0;
        loop {
            match self.mirrors[mirror].receiver.on_bytes(&input[used..], now) {
                StreamStep::Frame { bytes } => used += bytes,
                StreamStep::Need { .. } => break,
                StreamStep::Close(reason) => {
                    self.say(|| format!("mirror {mirror} closes: {reason}"));
                    return self.hang_up(conn);
                }
            }
        }
        self.conns[conn].mirror_input = input[used..].to_vec();
        self.service_mirror(mirror);
    }

    /// A mirror closes its connection.
    fn hang_up(&mut self, conn: usize) {
        let delay = self.plan.links[self.conns[conn].mirror].delay_ns;
        self.closed(conn, false);
        self.at(delay, Event::Closed { conn, at_serve: true });
    }

    /// Polls all that a serve has, and carries it away.
    pub(super) fn service_serve(&mut self, serve: usize) {
        let now = self.now;
        if self.serves[serve].frozen {
            return;
        }
        while let Some((session, reason)) = self.serves[serve].sender.next_closed(now) {
            self.end_session(serve, session, &reason.to_string());
        }
        let conns: Vec<(SessionId, usize)> = self.serves[serve].conns.iter().map(|(&id, &conn)| (id, conn)).collect();
        // As in the serve worker.
        let room = SendBudget { bytes: 64 << 10, frames: usize::MAX };
        for (session, conn) in conns {
            while !self.conns[conn].to_mirror.sending {
                let mut out = Vec::new();
                match self.serves[serve].sender.poll_stream(session, room, &mut out, now) {
                    StreamPoll::Data => self.carry(conn, false, out),
                    StreamPoll::Idle => break,
                    StreamPoll::Close(reason) => {
                        self.end_session(serve, session, &reason.to_string());
                        break;
                    }
                }
            }
        }
        let mut sent = Vec::new();
        let mut wire = Wire {
            sent: &mut sent,
            random: &mut self.g,
            blocks: self.plan.blocks && self.faults,
            blocked: &mut self.tally.blocked,
        };
        self.serves[serve].sender.poll_datagrams(now, &mut wire, 64);
        for (to, bytes) in sent {
            self.scatter(serve, to, bytes);
        }
        let this = &mut self.serves[serve];
        let blocked = this.sender.is_datagram_blocked();
        let deadline = if blocked { Some(now + 50 * US) } else { this.sender.deadline() };
        if let Some(at) = deadline.map(|at| at.max(now + 10 * US))
            && at < this.wake_ns
        {
            this.wake_ns = at;
            self.at(at - now, Event::WakeServe(serve));
        }
    }

    fn end_session(&mut self, serve: usize, session: SessionId, reason: &str) {
        if let Some(conn) = self.serves[serve].conns.remove(&session) {
            self.say(|| format!("serve {serve} ends mirror {}'s session: {reason}", self.conns[conn].mirror));
            self.conns[conn].session = None;
            // What is on its way arrives first.
            let arrives_ns = self.conns[conn].to_mirror.arrives_ns;
            let delay = self.plan.links[self.conns[conn].mirror].delay_ns;
            self.at((arrives_ns - self.now).max(delay) + 1, Event::Closed { conn, at_serve: false });
        }
    }

    fn service_mirror(&mut self, mirror: usize) {
        let now = self.now;
        if self.mirrors[mirror].frozen {
            return;
        }
        if let Some(conn) = self.mirrors[mirror].conn {
            while !self.conns[conn].to_serve.sending {
                let mut out = Vec::new();
                match self.mirrors[mirror].receiver.poll_stream(&mut out, now) {
                    StreamPoll::Data => self.carry(conn, true, out),
                    StreamPoll::Idle => break,
                    StreamPoll::Close(reason) => {
                        self.say(|| format!("mirror {mirror} closes: {reason}"));
                        self.hang_up(conn);
                        break;
                    }
                }
            }
        }
        let mut sent = Vec::new();
        let mut wire = Wire { sent: &mut sent, random: &mut self.g, blocks: false, blocked: &mut self.tally.blocked };
        self.mirrors[mirror].receiver.poll_datagrams(now, &mut wire);
        for (_, bytes) in sent {
            let (serve, from) = (self.mirrors[mirror].source, self.mirrors[mirror].address);
            if let Some(delay) = self.udp_delay(mirror, bytes.len()) {
                self.at(delay, Event::Punch { serve, from, bytes });
            }
        }
        self.feed_hub(mirror);
        let this = &mut self.mirrors[mirror];
        let before = std::mem::replace(&mut this.transport, this.receiver.transport());
        let had_datagrams = matches!(before, Some(Transport::Unicast(_) | Transport::Multicast(_)));
        self.tally.fallbacks += u64::from(had_datagrams && this.transport == Some(Transport::Stream));
        this.authenticated |= this.receiver.status(now).authenticated;
        if let Some(at) = this.receiver.deadline().map(|at| at.max(now + 10 * US))
            && at < this.wake_ns
        {
            this.wake_ns = at;
            self.at(at - now, Event::WakeMirror(mirror));
        }
    }

    /// A mirror's ring is a hub's source.
    fn feed_hub(&mut self, mirror: usize) {
        let Some(hub) = self.serves.get(1) else { return };
        if !Rc::ptr_eq(&hub.path, &self.mirrors[mirror].disk) {
            return;
        }
        let file = hub.path.borrow().file.clone();
        let replaced = file.is_some_and(|file| !hub.attached.as_ref().is_some_and(|old| old.is(&file)));
        if replaced {
            let delay = self.random(0..100) * MS;
            return self.at(delay, Event::Refresh(1));
        }
        self.service_serve(1);
    }

    /// Puts stream bytes on their way.
    fn carry(&mut self, conn: usize, to_serve: bool, mut bytes: Vec<u8>) {
        let mirror = self.conns[conn].mirror;
        let link = self.plan.links[mirror];
        if to_serve && self.plan.released[mirror] && bytes[0] == kind::HELLO {
            bytes[28] &= !HELLO_REPORTS;
        }
        if !to_serve && link.bottleneck.is_some() {
            self.conns[conn].to_mirror.sending = true;
            return self.send_segment(conn, bytes);
        }
        let now = self.now;
        let mut lost = 0;
        while link.stream_loss && self.g.random_bool(link.loss.min(0.5)) {
            lost += 1;
        }
        let jitter = self.random(0..=link.jitter_ns);
        let flow = if to_serve { &mut self.conns[conn].to_serve } else { &mut self.conns[conn].to_mirror };
        let took = bytes.len() as i64 * 1_000_000_000 / link.stream_bytes_per_second;
        let begins = flow.busy_until_ns.max(now).max(self.partitioned[mirror]);
        flow.busy_until_ns = begins + took;
        // Each loss costs the delay of the acknowledgement that shows it, and the delay of the repair.
        let repair = lost * (2 * link.delay_ns + link.stream_repair_ns);
        flow.arrives_ns = flow.arrives_ns.max(flow.busy_until_ns + link.delay_ns + jitter + repair);
        flow.sending = true;
        let (sent, arrives) = (flow.busy_until_ns - now, flow.arrives_ns - now);
        self.at(arrives, Event::Stream { conn, to_serve, bytes });
        self.at(sent, Event::Sent { conn, to_serve });
    }

    /// `None`: lost.
    fn udp_delay(&mut self, mirror: usize, bytes: usize) -> Option<i64> {
        let link = self.plan.links[mirror];
        if self.partitioned[mirror] > self.now || self.mirrors[mirror].deaf_until_ns > self.now || bytes > link.mtu {
            return None;
        }
        if link.burst > 0.0 && self.g.random_bool(link.burst) {
            self.mirrors[mirror].deaf_until_ns = self.now + self.random(1..8) * MS;
            return None;
        }
        if self.g.random_bool(link.loss) {
            return None;
        }
        Some(link.delay_ns + self.random(0..=link.jitter_ns))
    }

    /// Carries a serve's datagram to whom it reaches.
    fn scatter(&mut self, serve: usize, to: Destination, bytes: Vec<u8>) {
        let from = SocketAddr::new(self.serves[serve].ip, UDP_PORT);
        for mirror in 0..self.mirrors.len() {
            let this = &self.mirrors[mirror];
            let reached = match to {
                // One group for hub and source alike: mirrors of the other hear it too, and must not believe it.
                Destination::Multicast => {
                    this.receiver.transport() == Some(Transport::Multicast(GROUP)) && this.address.ip() != from.ip()
                }
                Destination::Unicast(address) => address == this.address,
            };
            if !reached {
                continue;
            }
            let copies = 1 + usize::from(self.g.random_bool(self.plan.links[mirror].duplicate));
            for _ in 0..copies {
                if let Some(delay) = self.udp_delay(mirror, bytes.len())
                    && let Some(queued) = self.enqueue_datagram(mirror, bytes.len())
                {
                    self.at(delay + queued, Event::Datagram { mirror, from, bytes: bytes.clone() });
                }
            }
        }
    }
}
