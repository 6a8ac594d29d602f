//! The handshake with the source, and the choice of the local ring.

use core::net::{SocketAddr, SocketAddrV4};

use sluice_base::wire::mirror::reports::{END_NO_RING, ENDED, Ended, FEATURE_REPORTS, Head};
use sluice_base::wire::mirror::{
    Accept, Announce, EndReason, Ext, Greeting, HEADER_BYTES, Header, Proof, feature, file_bytes, geometry_flag, kind,
    same_layout,
};
use sluice_base::wire::ring::{Geometry, RingState};

use super::Receiver;
use super::fallback::Fallback;
use super::host::{MirrorHost, OpenFailed, OpenMode, ResumePoint};
use super::session::Phase;
use super::settings::Start;
use super::status::Transport;
use crate::mirror::auth::{Opener, Sealer, SessionKeys, TagKey, mirror_proof, source_proof_holds};
use crate::mirror::{CloseReason, InjectedBug, MirrorRing};

impl<H: MirrorHost> Receiver<H> {
    pub(super) fn on_frame(&mut self, header: &Header, frame: &[u8], now: i64) -> Result<(), CloseReason> {
        let payload = &frame[HEADER_BYTES..];
        if header.kind == kind::END {
            self.session.found_no_ring = header.count == END_NO_RING;
            self.awaits_ring |= self.session.found_no_ring;
            return Err(match EndReason::decode(header) {
                EndReason::SourceReplaced => CloseReason::SourceReplaced,
                EndReason::KeyRequired => CloseReason::KeyRequired,
                EndReason::Other => CloseReason::SourceEnded,
            });
        }
        match self.session.phase {
            Phase::Greeting => {
                let greeting = Greeting::decode(header, payload).map_err(|_| CloseReason::Protocol)?;
                let bytes = file_bytes(&greeting.geometry).map_err(|_| CloseReason::Protocol)?;
                if bytes > self.settings.ring_bytes_max {
                    return Err(CloseReason::GeometryLimit { bytes, bytes_max: self.settings.ring_bytes_max });
                }
                let extended = greeting.flags & geometry_flag::EXTENDED != 0;
                if self.settings.key.is_some() && !extended {
                    return Err(CloseReason::Unauthenticated);
                }
                self.session.transcript.add(frame);
                self.session.greeting = Some(greeting);
                self.repair.set_round_trip(now - self.session.connected_ns);
                match greeting.flags & geometry_flag::DATAGRAMS != 0 {
                    true => self.session.phase = Phase::Announce,
                    false if extended => self.session.phase = Phase::Ext,
                    false => self.begin(now)?,
                }
            }
            Phase::Announce => {
                self.session.announce = Some(Announce::decode(header, payload).map_err(|_| CloseReason::Protocol)?);
                self.session.transcript.add(frame);
                let extended = self.session.greeting.is_some_and(|g| g.flags & geometry_flag::EXTENDED != 0);
                match extended {
                    true => self.session.phase = Phase::Ext,
                    false => self.begin(now)?,
                }
            }
            Phase::Ext => {
                let ext = Ext::decode(header, payload).map_err(|_| CloseReason::Protocol)?;
                self.session.transcript.add(frame);
                self.session.ext = Some(ext);
                self.session.reports = ext.features & FEATURE_REPORTS != 0;
                match (&self.settings.key, ext.features & feature::KEYED != 0) {
                    (None, false) => self.after_extension(now)?,
                    (None, true) => return Err(CloseReason::KeyRequired),
                    (Some(_), false) => return Err(CloseReason::Unauthenticated),
                    (Some(key), true) => {
                        self.session.nonce = self.random.bytes();
                        let mac = mirror_proof(key, &self.session.transcript, &self.session.nonce);
                        let proof = Proof { nonce: self.session.nonce, mac };
                        self.session.outbox.extend_from_slice(&proof.encode());
                        self.session.phase = Phase::Accept;
                    }
                }
            }
            Phase::Accept => {
                self.on_accept(header, payload)?;
                self.after_extension(now)?;
            }
            Phase::Head if header.kind == ENDED && self.session.ended.len() < Ended::COUNT_MAX => {
                self.session.ended.push(Ended::decode(header, payload).map_err(|_| CloseReason::Protocol)?);
            }
            Phase::Head => {
                let head = Head::decode(header).map_err(|_| CloseReason::Protocol)?;
                self.begin(now)?;
                // Without an incarnation, only a lower head shows another ring.
                if head.sequence < self.heads.head() {
                    self.heads.clear();
                }
                self.session.fallback = Fallback::new(head.sequence, now);
                self.on_head(head, now);
            }
            Phase::Live => self.on_live_frame(header, payload, now)?,
            Phase::Down => return Err(CloseReason::Protocol),
        }
        Ok(())
    }

    fn after_extension(&mut self, now: i64) -> Result<(), CloseReason> {
        self.session.phase = Phase::Head;
        if self.session.reports { Ok(()) } else { self.begin(now) }
    }

    fn on_accept(&mut self, header: &Header, payload: &[u8]) -> Result<(), CloseReason> {
        let accept = Accept::decode(header, payload).map_err(|_| CloseReason::Protocol)?;
        let session = &mut self.session;
        let (Some(key), Some(ext)) = (&self.settings.key, &session.ext) else { return Err(CloseReason::Protocol) };
        let sealed = &accept.sealed_group_key;
        if !source_proof_holds(key, &session.transcript, &session.nonce, sealed, &accept.mac) {
            return Err(CloseReason::Unauthenticated);
        }
        let keys = SessionKeys::derive(key, &ext.nonce, &session.nonce);
        session.group_key = keys.mask(sealed);
        session.keys = Some(keys);
        Ok(())
    }

    /// The handshake is complete: opens the ring, unless it has another history.
    fn begin(&mut self, now: i64) -> Result<(), CloseReason> {
        let greeting = self.session.greeting.expect("begins after GEOMETRY");
        let Greeting { geometry, first, .. } = greeting;
        self.choose_transport()?;
        let incarnation = self.session.ext.map_or(0, |ext| ext.incarnation);

        let fault = self.settings.fault;
        let same_history = |point: &ResumePoint| {
            let same = incarnation != 0 && incarnation == point.incarnation;
            same || fault == InjectedBug::SpliceHistories
        };
        let resume = self.session.resume;
        // The request did not depend on the file.
        let asked = matches!(self.settings.start, Start::Oldest | Start::Sequence(_)) && !self.begun;
        match resume {
            Some(point) if same_history(&point) && same_layout(&point.geometry, &geometry) => {
                self.adopt(&geometry, &point, incarnation, OpenMode::Adopt)?;
                self.skip_to(first);
                // Readers see the gap even if the source is idle.
                self.publish();
                self.counters.resumed += 1;
            }
            Some(point)
                if !asked
                    && (incarnation != 0
                        || greeting.flags & geometry_flag::AHEAD != 0
                        || !same_layout(&point.geometry, &geometry)
                        || (!self.begun && self.settings.start == Start::Latest)) =>
            {
                // `first` belongs to another history: ask again for all records.
                self.start_over = true;
                return Err(CloseReason::OtherHistory);
            }
            // The history is unknown. A new file marks that it may be another one.
            _ => {
                let had_copy = self.close_copy(incarnation, now);
                if incarnation != self.incarnation {
                    self.heads.clear();
                }

                self.ring = None;
                let ring = self.host.open(&geometry, first, incarnation, OpenMode::Fresh);
                self.ring = Some(ring.map_err(|OpenFailed| CloseReason::RingFailed)?);
                self.first = first;
                self.ring_end = None;
                self.counters.rings += 1;

                // The mirror has waited for this ring, or has copied an earlier one. So it has asked for all of it.
                let wants_all = !self.begun && !matches!(self.settings.start, Start::Sequence(_));
                if self.session.reports && (self.start_over || (wants_all && (self.awaits_ring || had_copy))) {
                    self.count_missed_beginning(first, geometry.is_sparse(), had_copy);
                }
            }
        }

        // Only reports prove an end, and only an incarnation tells two rings apart.
        let is_counted = self.session.reports && incarnation != 0;
        let has = |feature: u32| self.session.ext.is_some_and(|ext| ext.features & feature != 0);
        let (is_live, is_linked) = (has(feature::LIVE), is_counted && has(feature::LINKED));
        if let Some(ring) = self.ring.as_mut() {
            ring.mark(RingState { is_live, is_counted, is_linked, ..RingState::default() });
        }
        self.mark_end();

        (self.geometry, self.incarnation) = (geometry, incarnation);
        (self.begun, self.start_over, self.awaits_ring) = (true, false, false);
        // With a trailer only the source and its group can make datagrams: held ones can be trusted.
        self.repair.reset(self.session.opener.is_some());
        if self.session.reports && matches!(self.session.transport, Some(Transport::Multicast(_))) {
            self.repair.share_link();
        }
        if !self.session.reports {
            self.heads.clear();
        }
        self.session.source_head = first - 1;
        self.session.settle = true;
        self.session.heard_ns = Some(now);
        self.session.phase = Phase::Live;
        Ok(())
    }

    pub(super) fn adopt(
        &mut self,
        geometry: &Geometry,
        point: &ResumePoint,
        incarnation: u64,
        mode: OpenMode,
    ) -> Result<(), CloseReason> {
        if self.ring.is_none() {
            let ring = self.host.open(geometry, point.next, incarnation, mode);
            let ring = self.ring.insert(ring.map_err(|OpenFailed| CloseReason::RingFailed)?);
            self.ring_end = ring.marked().has_ended.then(|| ring.next() - 1);
            self.first = point.next;
        }
        Ok(())
    }

    fn choose_transport(&mut self) -> Result<(), CloseReason> {
        let session = &mut self.session;
        let source = session.source.ok_or(CloseReason::Protocol)?;
        let Some(announce) = session.announce else {
            session.transport = Some(Transport::Stream);
            return Ok(());
        };
        session.session = announce.session;
        session.token = session.ext.map_or(u64::from(announce.token), |ext| ext.token);
        let unicast = announce.group.is_unspecified();
        session.transport = Some(match unicast {
            true => Transport::Unicast(SocketAddr::new(source.ip(), announce.port)),
            false => Transport::Multicast(SocketAddrV4::new(announce.group, announce.port)),
        });
        session.datagram_transport = session.transport;
        let trailer = session.ext.is_some_and(|ext| ext.features & feature::TRAILER != 0);
        let tag = match (&session.keys, session.ext) {
            (Some(_), _) if !trailer => return Err(CloseReason::Unauthenticated),
            (Some(keys), _) if unicast => Some(TagKey::Keyed(keys.to_mirror)),
            (Some(_), _) => Some(TagKey::Keyed(session.group_key)),
            (None, Some(ext)) if trailer => Some(TagKey::Number(ext.session)),
            _ => None,
        };
        session.opener = tag.map(Opener::new);
        session.punch_sealer = session.keys.as_ref().map(|keys| Sealer::new(TagKey::Keyed(keys.to_source)));
        Ok(())
    }
}
