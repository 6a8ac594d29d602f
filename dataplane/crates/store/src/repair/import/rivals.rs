//! Finds the rival of a new run: a stored run with the same traffic, but another clock, protocol or description.
//! The two cannot be compared message by message, so the import would store that traffic twice.
//!
//! A common time alone proves nothing: a group can carry several channels, and the clocks of two hosts differ.

use std::collections::BTreeSet;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_runtime::config::capture::protocols::own_form;
use xxhash_rust::xxh3::xxh3_128;

use super::deduplication::SourceRun;
use super::{Held, RecordKind, RecordMeta, StoreError};
use crate::NO_TIME;
use crate::read::snapshot::blocks::{Entry, since};
use crate::read::snapshot::{Extent, Page, RunName, Snapshot};
use crate::repair::CLOCKS_APART_NS;

/// So many of the waiting messages are compared with a stored run. That is one page of it.
const SAMPLE_MESSAGES: u64 = 256;
/// Two channels of a group can have fewer packets in common by chance, such as the first ones of a day.
const PACKETS_MIN: u64 = 4;
/// TAI is ahead of UTC by this since 2017.
const TAI_NS: i64 = 37 * NANOS_PER_SECOND;
/// Two clocks of one time scale differ by no more.
const SLACK_NS: i64 = CLOCKS_APART_NS.0;

/// How a new run resembles a stored one.
pub(super) enum Likeness {
    Rival(RunName),
    /// It equals that run at the distance of TAI. But it also equals others, as the loops of a snapshot group do, so this proves nothing.
    EqualLoop(RunName),
}

/// Whether two records so far apart can be copies from clocks of one time scale.
pub(super) fn is_on_time(apart_ns: i64) -> bool {
    apart_ns.saturating_abs() <= SLACK_NS
}

/// The same if one of the two clocks has TAI.
pub(super) fn is_in_tai(apart_ns: i64) -> bool {
    is_on_time(apart_ns.saturating_abs() - TAI_NS)
}

/// Whether the same packets can have got both keys under one protocol's name. Only a user's own description can have changed.
pub(super) fn may_be_one(a: SessionKey, b: SessionKey) -> bool {
    a == b || (a.protocol == b.protocol && a.group() == b.group() && own_form(a.protocol).is_some())
}

/// Counts packets by the changes of their capture time.
#[derive(Default)]
struct Packets {
    count: u64,
    last_ns: Option<i64>,
}

impl Packets {
    fn add(&mut self, capture_ns: i64) {
        self.count += u64::from(self.last_ns.replace(capture_ns) != Some(capture_ns));
    }
}

/// The waiting messages whose numbers a stored run has too.
#[derive(Default)]
struct Common {
    messages: u64,
    /// Empty messages are equal in each run, so they count as neither.
    equal: u64,
    different: u64,
    /// The different ones that are empty in one of the two, which has stored whole packets.
    divided: u64,
    /// Those with exactly the stored capture time.
    twins: u64,
    /// Those with about the stored time, and those at the distance of TAI.
    on_time: u64,
    in_tai: u64,
    equal_packets: Packets,
    twin_packets: Packets,
}

impl Common {
    fn is_equal(&self) -> bool {
        self.equal > 0 && self.different == 0
    }

    fn is_most(&self, messages: u64) -> bool {
        2 * messages > self.messages
    }
}

/// A stored run, and where the waiting messages lie in its time.
struct Neighbour {
    name: RunName,
    extent: Extent,
    /// From its first message to the first waiting one.
    ahead_ns: i64,
    stored_ns: i64,
    waiting_ns: i64,
}

impl Neighbour {
    /// The time that both share if the input's clock is ahead by `offset_ns`. It is negative if there is a pause between them.
    fn overlap_ns(&self, offset_ns: i64) -> i64 {
        let ahead_ns = self.ahead_ns.saturating_sub(offset_ns);
        ahead_ns.saturating_add(self.waiting_ns).min(self.stored_ns).saturating_sub(ahead_ns.max(0))
    }

    fn meets_in_tai(&self) -> bool {
        [TAI_NS, -TAI_NS].into_iter().any(|offset_ns| self.overlap_ns(offset_ns) >= -SLACK_NS)
    }

    /// For a run of the same session. One sender has one run at a time, but by another clock its neighbour can reach into it.
    fn is_rival_in_session(&self, common: &Common) -> bool {
        let overlap_ns = self.overlap_ns(0);
        let is_same_capture = common.is_most(common.twins) || (self.ahead_ns == 0 && overlap_ns > SLACK_NS);
        let is_at_once = overlap_ns > SLACK_NS
            && (common.is_equal() || (common.different > 0 && overlap_ns > self.waiting_ns.max(self.stored_ns) / 2));

        // The waiting messages of a busy feed cover only a moment. In two long runs, equal numbers are further apart.
        let keeps_pace = overlap_ns >= 0
            && self.stored_ns > 2 * SLACK_NS
            && common.messages == SAMPLE_MESSAGES
            && (common.is_most(common.on_time) || common.is_most(common.in_tai));

        // Only a user's own description can have divided the packets in another way.
        let is_divided_in_tai =
            common.divided > 0 && common.is_most(common.in_tai) && own_form(self.name.0.protocol).is_some();
        is_same_capture || is_at_once || keeps_pace || is_divided_in_tai
    }

    /// For a run on the same group with another key.
    fn is_rival_on_group(&self, common: &Common, has_other_protocol: bool) -> bool {
        let packets_min = if has_other_protocol { 1 } else { PACKETS_MIN };
        let is_same_capture = common.is_most(common.twins) && common.twin_packets.count >= packets_min;
        let has_same_messages = common.equal > common.different && common.equal_packets.count >= packets_min;
        is_same_capture || has_same_messages || (has_other_protocol && self.overlap_ns(0) > SLACK_NS)
    }

    /// Whether the store has it from only one group, so that another one can be its second side.
    fn has_one_group(&self, snapshot: &mut Snapshot) -> Result<bool, StoreError> {
        let groups = BTreeSet::from_iter(snapshot.groups(self.name)?.sides().map(|(_, group)| group));
        Ok(groups.len() == 1)
    }

    fn compare(&self, messages: &[&Held], snapshot: &mut Snapshot) -> Result<Common, StoreError> {
        let (mut common, mut page) = (Common::default(), Page::default());
        let empty_hash = xxh3_128(&[]);
        let numbers = self.extent.base..self.extent.next;
        let sample = messages.iter().filter(|held| numbers.contains(&held.meta.sequence));
        for held in sample {
            let Some(stored) = snapshot.message(self.name, &mut page, held.meta.sequence)? else { continue };
            common.messages += 1;
            if stored.hash != held.hash {
                common.different += 1;
                common.divided += u64::from(held.body_bytes == 0 || stored.hash == empty_hash);
            } else if held.body_bytes > 0 {
                common.equal += 1;
                common.equal_packets.add(stored.capture_ns);
            }

            if stored.capture_ns == held.meta.capture_ns {
                common.twins += 1;
                common.twin_packets.add(stored.capture_ns);
            }
            let apart_ns = since(&stored, &held.meta);
            common.on_time += u64::from(is_on_time(apart_ns));
            common.in_tai += u64::from(is_in_tai(apart_ns) && !have_send_times(&stored, &held.meta));
            if common.messages == SAMPLE_MESSAGES {
                break;
            }
        }
        Ok(common)
    }
}

/// The sender's clock is the same in all captures, so TAI cannot move these times.
fn have_send_times(stored: &Entry, meta: &RecordMeta) -> bool {
    stored.send_ns != NO_TIME && meta.send_ns != NO_TIME
}

impl SourceRun {
    /// Compares the waiting messages that lie outside the run's pieces with the stored runs around them.
    pub(super) fn find_likeness(
        &self,
        records: &[&Held],
        snapshot: &mut Snapshot,
    ) -> Result<Option<Likeness>, StoreError> {
        if let Some(run) = self.divided_otherwise {
            return Ok(Some(Likeness::Rival((self.session, run))));
        }

        let is_outside = |held: &&Held| self.pieces.iter().all(|piece| !piece.stored.contains(&held.meta.sequence));
        let messages = records.iter().copied().filter(|held| held.meta.kind == RecordKind::Message);
        let messages = Vec::from_iter(messages.filter(is_outside));
        let Some((first, last)) = messages.first().zip(messages.last()) else { return Ok(None) };

        let neighbours = self.neighbours(&first.meta, &last.meta, snapshot)?;
        let mut equal_in_tai = None;
        for neighbour in &neighbours {
            let (session, _) = neighbour.name;
            let is_own = session == self.session;
            let may_have_tai = !(is_own && have_send_times(&neighbour.extent.first, &first.meta));
            if neighbour.overlap_ns(0) < 0 && !(may_have_tai && neighbour.meets_in_tai()) {
                continue;
            }

            // The other side of a channel has its own group. Under another name or number, only its messages show it.
            let is_on_group = is_own || self.shares_group(neighbour.name, snapshot)?;
            let has_other_protocol = session.protocol != self.session.protocol;
            let has_own_name = own_form(session.protocol).is_some() || own_form(self.session.protocol).is_some();
            let may_be_renamed = has_other_protocol && has_own_name;
            let may_be_other_side = self.is_renumbered(session) && neighbour.has_one_group(snapshot)?;
            if !is_on_group && !may_be_renamed && !may_be_other_side {
                continue;
            }

            let common = neighbour.compare(&messages, snapshot)?;
            let is_rival = match (is_own, is_on_group) {
                (true, _) => neighbour.is_rival_in_session(&common),
                (false, true) if self.is_new() => neighbour.is_rival_on_group(&common, has_other_protocol),
                (false, _) => common.is_equal() && common.equal_packets.count >= PACKETS_MIN,
            };
            if is_rival {
                return Ok(Some(Likeness::Rival(neighbour.name)));
            }
            if is_own && common.is_equal() && common.is_most(common.in_tai) {
                equal_in_tai = Some(neighbour.name);
            }
        }

        let Some(name) = equal_in_tai else { return Ok(None) };
        for other in neighbours.iter().filter(|other| other.name.0 == self.session && other.name != name) {
            if other.compare(&messages, snapshot)?.is_equal() {
                return Ok(Some(Likeness::EqualLoop(name)));
            }
        }
        Ok(Some(Likeness::Rival(name)))
    }

    /// The stored runs with messages around this time that can have the same packets, also by a clock with TAI.
    fn neighbours(
        &self,
        first: &RecordMeta,
        last: &RecordMeta,
        snapshot: &mut Snapshot,
    ) -> Result<Vec<Neighbour>, StoreError> {
        let times = (first.capture_ns, last.capture_ns);
        snapshot.load_extents(times.0, times.1)?;
        // The runs of its own session can be the pieces that it continues.
        let is_new = self.is_new();
        let may_share = |other: &SessionKey| match *other == self.session {
            true => is_new,
            false => {
                other.protocol != self.session.protocol
                    || self.is_renumbered(*other)
                    || may_be_one(self.session, *other)
            }
        };

        let mut neighbours = Vec::new();
        for session in Vec::from_iter(snapshot.sessions().filter(may_share)) {
            let around = |offset_ns: i64| {
                let moved = (times.0.saturating_add(offset_ns), times.1.saturating_add(offset_ns));
                snapshot.candidates(session, [moved, (NO_TIME, NO_TIME)])
            };
            let runs = BTreeSet::from_iter([-TAI_NS, 0, TAI_NS].into_iter().flat_map(around));

            for name in runs.into_iter().map(|run| (session, run)) {
                if !snapshot.is_near(name, times) {
                    continue;
                }
                let extent = snapshot.extent(name)?.filter(|extent| extent.first.kind == RecordKind::Message);
                let Some(extent) = extent else { continue };

                // Another description can read another send time.
                let ahead_ns = match session == self.session {
                    true => since(&extent.first, first),
                    false => first.capture_ns.saturating_sub(extent.first.capture_ns),
                };
                let stored_ns = extent.last.capture_ns.saturating_sub(extent.first.capture_ns);
                let waiting_ns = times.1.saturating_sub(times.0);
                neighbours.push(Neighbour { name, extent, ahead_ns, stored_ns, waiting_ns });
            }
        }
        Ok(neighbours)
    }

    /// Whether a session differs from this run's only in the channel's number. An earlier import that has shown less of a channel,
    /// such as only its other side, can have given it another one.
    fn is_renumbered(&self, other: SessionKey) -> bool {
        other != self.session && other.in_group(0) == self.session.in_group(0)
    }

    fn shares_group(&self, name: RunName, snapshot: &mut Snapshot) -> Result<bool, StoreError> {
        let stored = snapshot.groups(name)?;
        Ok(self.side_groups.sides().any(|(_, own)| stored.sides().any(|(_, group)| group == own)))
    }
}
