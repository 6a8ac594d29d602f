//! Limits for connections, and the handshake: HELLO, GEOMETRY, then perhaps a proof of the key.

use core::cmp::Reverse;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::collections::HashMap;

use sluice_base::wire::mirror::reports::{END_NO_RING, FEATURE_REPORTS, HELLO_REPORTS, Head};
use sluice_base::wire::mirror::{
    Accept, Announce, Ext, Greeting, Header, Hello, Proof, WANT_NEW, WANT_OLDEST, feature, geometry_flag, hello_flag,
    kind,
};

use super::Sender;
use super::session::{Phase, Report, Session};
use super::settings::ServeSettings;
use super::status::{Delivery, Refusal};
use crate::mirror::auth::{Opener, Random, SessionKeys, TagKey, mirror_proof_holds, source_proof};
use crate::mirror::datagram_sender::{LiveTarget, SessionId};
use crate::mirror::{CloseReason, ReadOutcome, SourceRing, head_of};

impl<R: SourceRing> Sender<R> {
    pub(super) fn refusal(&mut self, peer: SocketAddr) -> Option<Refusal> {
        let address = peer.ip().to_canonical();
        let (mut all, mut same, mut shaking) = (0, 0, 0);
        for session in self.slots.iter().flatten() {
            all += 1;
            same += usize::from(session.peer.ip().to_canonical() == address);
            shaking += usize::from(session.is_shaking());
        }
        if same >= self.settings.connections_per_address_max {
            return Some(Refusal::ConnectionsPerAddress { limit: self.settings.connections_per_address_max });
        }
        if shaking >= self.settings.handshakes_max
            && let Some(at) = self.handshake_to_end()
        {
            self.finish(at, CloseReason::HandshakeTimeout);
        }
        (all >= self.settings.connections_max).then_some(Refusal::Connections { limit: self.settings.connections_max })
    }

    /// The oldest handshake of the address that has most of them. A real mirror sends HELLO within milliseconds, so an
    /// address with many open handshakes loses its own.
    fn handshake_to_end(&self) -> Option<usize> {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for session in self.slots.iter().flatten().filter(|session| session.is_shaking()) {
            *counts.entry(session.peer.ip().to_canonical()).or_default() += 1;
        }
        let shaking = self.slots.iter().enumerate().filter_map(|(at, slot)| Some((at, slot.as_ref()?)));
        shaking
            .filter(|(_, session)| session.is_shaking())
            .min_by_key(|(_, session)| (Reverse(counts[&session.peer.ip().to_canonical()]), session.since_ns))
            .map(|(at, _)| at)
    }

    pub(super) fn on_hello(
        &mut self,
        at: usize,
        header: &Header,
        payload: &[u8],
        frame: &[u8],
    ) -> Result<(), CloseReason> {
        let hello = Hello::decode(header, payload).map_err(|_| CloseReason::Protocol)?;
        let keyed = self.settings.key.is_some();
        let extended = hello.flags & hello_flag::EXTENDED != 0 && (self.settings.extension || keyed);
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        let reports = extended && hello.flags & HELLO_REPORTS != 0;
        let Some(ring) = self.ring.as_mut() else {
            session.closing = Some(CloseReason::SourceEnded);
            if reports {
                session.outbox.extend(Header { kind: kind::END, count: END_NO_RING, ..Header::default() }.encode());
            }
            return Ok(());
        };
        (session.extended, session.reports) = (extended, reports);
        if keyed && !extended {
            return Err(CloseReason::Unauthenticated);
        }
        session.delivery = select(&self.settings, hello.flags, session.peer);
        let head = head_of(ring);
        let (mut first, ahead) = begin_at(hello.wanted, head, ring.first_kept().min(head + 1));
        // A hub's ring can begin anywhere. The sequences before its first record are no loss.
        if hello.wanted == WANT_OLDEST
            && ring.geometry().is_sparse()
            && let ReadOutcome::Absent { next } = ring.read(first, &mut Vec::new())
        {
            first = next.clamp(first, head + 1);
        }
        session.cursor = first;
        session.begins_with_gap = !matches!(hello.wanted, WANT_NEW | WANT_OLDEST) && hello.wanted < first;
        session.head_before = first - 1;
        let mut flags = if ahead { geometry_flag::AHEAD } else { 0 };
        if session.delivery != Delivery::Stream {
            flags |= geometry_flag::DATAGRAMS;
        }
        if extended {
            flags |= geometry_flag::EXTENDED;
        }
        let greeting = Greeting { geometry: *ring.geometry(), flags, first };
        session.outbox.extend_from_slice(&greeting.encode());
        if session.delivery != Delivery::Stream {
            session.token = fresh_token(&mut self.random, &self.tokens, extended);
            let announce = announce(&self.settings, session, self.session);
            session.outbox.extend_from_slice(&announce.encode());
        }
        let multicast = session.delivery == Delivery::Multicast;
        let number = if multicast { self.group_number } else { self.random.number() };
        if extended {
            session.nonce = self.random.bytes();
            let trailer = session.delivery != Delivery::Stream;
            let features = [
                (keyed, feature::KEYED),
                (trailer, feature::TRAILER),
                (reports, FEATURE_REPORTS),
                (ring.state().is_live, feature::LIVE),
                (ring.state().is_linked, feature::LINKED),
            ];
            let ext = Ext {
                incarnation: ring.incarnation(),
                session: number,
                token: session.token,
                nonce: session.nonce,
                features: features.into_iter().filter_map(|(has, feature)| has.then_some(feature)).sum(),
            };
            session.outbox.extend_from_slice(&ext.encode());
            session.tag = (session.delivery == Delivery::Unicast).then_some(TagKey::Number(number));
        }
        if keyed {
            session.transcript.add(frame);
            session.transcript.add(&session.outbox);
            session.phase = Phase::Proof;
        } else {
            self.go_live(at);
        }
        Ok(())
    }

    pub(super) fn on_proof(&mut self, at: usize, header: &Header, payload: &[u8]) -> Result<(), CloseReason> {
        let proof = Proof::decode(header, payload).map_err(|_| CloseReason::Protocol)?;
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        let key = self.settings.key.as_ref().expect("this phase exists only with a key");
        if !mirror_proof_holds(key, &session.transcript, &proof.nonce, &proof.mac) {
            return Err(CloseReason::Unauthenticated);
        }
        let keys = SessionKeys::derive(key, &session.nonce, &proof.nonce);
        let sealed_group_key = keys.mask(&self.group_key);
        let mac = source_proof(key, &session.transcript, &proof.nonce, &sealed_group_key);
        session.outbox.extend_from_slice(&Accept { mac, sealed_group_key }.encode());
        session.authenticated = true;
        session.transcript.clear();
        if session.delivery == Delivery::Unicast {
            session.tag = Some(TagKey::Keyed(keys.to_mirror));
            session.punch_opener = Some(Opener::new(TagKey::Keyed(keys.to_source)));
        }
        self.go_live(at);
        Ok(())
    }

    fn go_live(&mut self, at: usize) {
        let session = self.slots[at].as_mut().expect("the caller has checked the index");
        session.phase = Phase::Live;
        self.counters.gaps += u64::from(session.begins_with_gap);
        if session.reports {
            // These short frames leave before any record. So they pass a path that drops long packets.
            let head = self.ring.as_ref().map_or(0, head_of);
            session.outbox.extend(self.ended.iter().flat_map(|ended| ended.encode()));
            session.outbox.extend(Head::at(head).encode());
            session.named_head = (head, session.since_ns);
            session.report = Report { next: session.cursor, at_ns: i64::MIN, ..Report::default() };
        }
        match session.delivery {
            Delivery::Unicast => {
                self.tokens.insert(session.token, session.id);
            }
            Delivery::Multicast => {
                session.in_live = true;
                let (id, trailer) = (session.id, session.extended);
                self.update_live(id, Some(LiveTarget::Member { trailer }));
            }
            Delivery::Stream => {}
        }
    }
}

/// How a mirror with these HELLO flags gets its records. Datagrams are IPv4, because MULTICAST has room for no other
/// address: a mirror on IPv6 cannot receive them.
fn select(settings: &ServeSettings, hello_flags: u8, peer: SocketAddr) -> Delivery {
    if peer.ip().to_canonical().is_ipv6() {
        return Delivery::Stream;
    }
    let can = hello_flags & hello_flag::UNICAST != 0;
    let prefers = hello_flags & hello_flag::PREFER_UNICAST != 0;
    match (settings.unicast_port, settings.multicast) {
        (Some(_), multicast) if can && (prefers || multicast.is_none()) => Delivery::Unicast,
        (_, Some(_)) => Delivery::Multicast,
        _ => Delivery::Stream,
    }
}

/// The first sequence for a mirror, and whether the requested one does not exist yet.
fn begin_at(wanted: u64, head: u64, oldest: u64) -> (u64, bool) {
    match wanted {
        WANT_NEW => (head + 1, false),
        WANT_OLDEST => (oldest, false),
        wanted if wanted > head + 1 => (head + 1, true),
        wanted => (wanted.max(oldest), false),
    }
}

/// An unused token: 64 bits for mirrors of ours, else the 32 that MULTICAST has room for.
fn fresh_token(random: &mut Random, taken: &HashMap<u64, SessionId>, extended: bool) -> u64 {
    loop {
        let token = if extended { random.number() } else { random.number() & u64::from(u32::MAX) };
        if token != 0 && !taken.contains_key(&token) {
            return token;
        }
    }
}

fn announce(settings: &ServeSettings, session: &Session, session_byte: u8) -> Announce {
    let datagram_bytes = u16::try_from(settings.datagram_bytes).unwrap_or(u16::MAX);
    // A mirror of ours gets its token in EXT; half of it here would only help an attacker to guess it.
    let token = if session.extended { 0 } else { session.token as u32 };
    let unicast = (Ipv4Addr::UNSPECIFIED, settings.unicast_port.unwrap_or(0), 0);
    let multicast = settings.multicast.map(|m| (*m.group.ip(), m.group.port(), m.ttl));
    let (group, port, ttl) = match session.delivery {
        Delivery::Unicast => unicast,
        _ => multicast.unwrap_or(unicast),
    };
    let token = if session.delivery == Delivery::Unicast { token } else { 0 };
    Announce { group, port, datagram_bytes, ttl, session: session_byte, token }
}
