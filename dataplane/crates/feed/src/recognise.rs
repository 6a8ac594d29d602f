//! Detects the protocol of the packets in a capture, with the reasons.
//!
//! Packets rarely name their protocol. Evidence for one: the lengths are right, the numbers continue, the send times match the capture.
//! Each multicast group is checked separately, because a capture can also have other traffic.

use core::net::SocketAddr;
use std::collections::{BTreeMap, HashMap};

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::framing::plan::FILL_BYTES_MAX;
use sluice_base::wire::framing::segment::{
    Framing, Messages, PlanId, Protocol, Segment, SegmentError, SegmentKind, SessionKey,
};
use sluice_base::wire::framing::{iextp, moldudp64};
use sluice_base::wire::packet::UdpView;

/// Packets of one group that are checked.
pub const SAMPLES_MAX: usize = 100;
/// Groups that are checked.
pub const GROUPS_MAX: usize = 64;
/// A send time this near to the capture time is evidence for a protocol.
const SEND_NEAR_NS: i64 = 86_400 * NANOS_PER_SECOND;
/// Send times of a market feed: the years 1990 to 2100.
const SEND_NS: std::ops::Range<i64> = 631_152_000 * NANOS_PER_SECOND..4_102_444_800 * NANOS_PER_SECOND;
/// The largest difference between the numbers of two packets: losses, and packets in a wrong order.
const STEP_MAX: u64 = 10_000;
/// The least evidence for a protocol: its numbers or its send times, and one more point.
const POINTS_MIN: u32 = 3;
/// Enough evidence to be sure of a protocol.
pub const POINTS_SURE: u32 = 5;

/// One UDP packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sample {
    /// Its destination.
    pub to: SocketAddr,
    /// Its capture time; 0 if it is unknown.
    pub capture_ns: i64,
    /// Its payload.
    pub payload: Vec<u8>,
}

impl Sample {
    /// The payload of a datagram.
    pub fn of(view: &UdpView<'_>, capture_ns: i64) -> Sample {
        Sample { to: SocketAddr::new(view.dst, view.dst_port), capture_ns, payload: view.payload.to_vec() }
    }
}

/// A protocol that matches.
#[derive(Clone, PartialEq, Debug)]
pub struct Fit {
    /// The protocol.
    pub protocol: Protocol,
    /// The evidence for it, as text.
    pub why: String,
    /// The amount of evidence for it.
    pub points: u32,
    /// The groups with matching packets.
    pub groups: Vec<SocketAddr>,
    reads: Vec<(SegmentKind, u64, u32)>,
}

/// The answer.
#[derive(Clone, PartialEq, Debug)]
pub enum Answer {
    /// None matches.
    None,
    /// One matches best. The protocols after it read these packets in the same way.
    One(Fit, Vec<Protocol>),
    /// Several match, but read the packets differently; or different groups have different protocols.
    Several(Vec<Fit>),
}

/// Tries each of `known` on every group of `samples`.
pub fn recognise(known: &[Protocol], samples: &[Sample]) -> Answer {
    let mut groups: BTreeMap<SocketAddr, Vec<&Sample>> = BTreeMap::new();
    samples.iter().for_each(|sample| groups.entry(sample.to).or_default().push(sample));
    let mut fits: Vec<Fit> = known.iter().filter_map(|protocol| fit_groups(*protocol, &groups)).collect();
    // First the protocol that matches more packets, then the one with more evidence.
    let weight = |fit: &Fit| u64::from(fit.points) * fit.reads.len() as u64;
    let Some(most) = fits.iter().map(weight).max() else { return Answer::None };
    let Some(at) = fits.iter().position(|fit| weight(fit) == most) else { return Answer::None };
    let first = fits.remove(at);
    let rivals = |fit: &Fit| weight(fit) == most && fit.reads != first.reads;
    let elsewhere =
        |fit: &Fit| fit.points >= POINTS_SURE && fit.groups.iter().all(|group| !first.groups.contains(group));
    if fits.iter().any(|fit| rivals(fit) || elsewhere(fit)) {
        fits.retain(|fit| rivals(fit) || elsewhere(fit));
        fits.insert(0, first);
        return Answer::Several(fits);
    }
    fits.retain(|fit| weight(fit) == most);
    Answer::One(first, fits.iter().map(|fit| fit.protocol).collect())
}

/// How well a protocol matches its groups.
fn fit_groups(protocol: Protocol, groups: &BTreeMap<SocketAddr, Vec<&Sample>>) -> Option<Fit> {
    let each = groups.iter().filter_map(|(group, samples)| fit(protocol, *group, samples));
    each.reduce(|mut all, one| {
        if one.points > all.points {
            (all.points, all.why) = (one.points, one.why);
        }
        all.groups.extend(one.groups);
        all.reads.extend(one.reads);
        all
    })
}

fn fit(protocol: Protocol, group: SocketAddr, samples: &[&Sample]) -> Option<Fit> {
    let (evidence, reads) = examine(protocol, samples, false);
    let points = evidence.points()?;
    Some(Fit { protocol, why: evidence.message(), points, groups: vec![group], reads })
}

/// Whether a group may have a protocol that another group has shown. Losses, jumps and some foreign packets do not speak against it.
pub fn admits(protocol: Protocol, group: SocketAddr, samples: &[Sample]) -> bool {
    may_have(protocol, group, samples, false)
}

/// As [`admits`], for a protocol that the user has named. Its sessions can then have any name.
pub fn admits_named(protocol: Protocol, group: SocketAddr, samples: &[Sample]) -> bool {
    may_have(protocol, group, samples, true)
}

fn may_have(protocol: Protocol, group: SocketAddr, samples: &[Sample], is_named: bool) -> bool {
    let samples: Vec<&Sample> = samples.iter().filter(|sample| sample.to == group).collect();
    let (found, _) = examine(protocol, &samples, is_named);
    let steps = found.continues + found.near_number;
    let signs = found.in_time > found.out_of_time || found.exact_length > 0 || found.filled > 0;
    found.read + found.unnumbered > found.broken
        && found.filled >= found.unfilled
        && (steps > found.far_number || (signs && found.in_time >= found.out_of_time))
        && (found.continues + found.rises > 0 || signs)
}

fn examine(protocol: Protocol, samples: &[&Sample], is_named: bool) -> (Evidence, Vec<(SegmentKind, u64, u32)>) {
    let (mut evidence, mut reads) = (Evidence::default(), Vec::new());
    let mut expected: HashMap<SessionKey, u64> = HashMap::new();
    let mut heartbeats: HashMap<SessionKey, u64> = HashMap::new();
    for sample in samples {
        let own = match protocol {
            Protocol::IexTp => iextp::recognise(&sample.payload),
            Protocol::MoldUdp64 => moldudp64::recognise(&sample.payload),
            Protocol::Described(plan) => {
                // Of several packets in a datagram, the last one must end with it.
                let packets = std::iter::successors(Some(&sample.payload[..]), |payload| protocol.next(payload));
                let (count, last) = packets.fold((0, &sample.payload[..]), |(count, _), packet| (count + 1, packet));
                evidence.exact_length += if plan.get().length_fits(last) == Some(true) { count } else { 0 };
                true
            }
            _ => true,
        };
        for segment in protocol.segments(&sample.payload) {
            match segment {
                // Names of sessions are letters and digits.
                Ok(segment) if !is_named && (!own || segment.session.session_text().contains('\\')) => {
                    evidence.broken += 1
                }
                Ok(segment) => {
                    evidence.read += 1;
                    reads.push((segment.kind, segment.first, segment.count));
                    evidence.weigh(&segment, sample.capture_ns);
                    if segment.kind == SegmentKind::Data {
                        let next = segment.first.saturating_add(u64::from(segment.count));
                        if let Some(before) = expected.insert(segment.session, next) {
                            evidence.step(before, segment.first);
                        }
                    } else if !expected.contains_key(&segment.session) {
                        let before = heartbeats.insert(segment.session, segment.first);
                        evidence.moved_heartbeats += u32::from(before.is_some_and(|before| before != segment.first));
                    }
                }
                Err(SegmentError::Unnumbered) => evidence.unnumbered += 1,
                Err(_) => evidence.broken += 1,
            }
        }
    }
    (evidence, reads)
}

/// The evidence for and against a protocol, in packets.
#[derive(Default)]
struct Evidence {
    read: u32,
    broken: u32,
    unnumbered: u32,
    /// Messages with lengths of their own fill the packet exactly, or not.
    filled: u32,
    unfilled: u32,
    /// Capture and send time of the first packet.
    first_ns: Option<(i64, i64)>,
    /// Send times that lie near the capture time, or keep pace with it: a recording that is played again.
    in_time: u32,
    out_of_time: u32,
    /// The stated length is that of the datagram.
    exact_length: u32,
    continues: u32,
    near_number: u32,
    far_number: u32,
    /// Near numbers that are higher, as after a loss.
    rises: u32,
    /// Heartbeats with another number than the one before, in a session without any message.
    moved_heartbeats: u32,
}

impl Evidence {
    fn weigh(&mut self, segment: &Segment<'_>, capture_ns: i64) {
        // Of kept payloads the capture time is not known.
        if let (Some(send_ns), true) = (segment.send_ns, capture_ns != 0) {
            self.time(send_ns, capture_ns);
        }
        if segment.kind != SegmentKind::Data {
            return;
        }
        let framing = match (segment.session.protocol, segment.framing) {
            // The messages of one number, as the form cuts them.
            (Protocol::Described(plan), Framing::Whole(_)) => plan.get().messages(),
            (_, framing) => Some(framing),
        };
        let Some(framing) = framing else { return };
        let mut messages = Messages::new(segment.block, framing);
        let count = messages.by_ref().count();
        let unpacks = |plan: PlanId| plan.get().unpack(segment.block, &mut Vec::new()).is_some();
        let filled = (count > 0 && messages.rest().len() <= FILL_BYTES_MAX)
            || matches!(segment.session.protocol, Protocol::Described(plan) if unpacks(plan));
        *(if filled { &mut self.filled } else { &mut self.unfilled }) += 1;
    }

    fn time(&mut self, send_ns: i64, capture_ns: i64) {
        let (first_capture_ns, first_send_ns) = *self.first_ns.get_or_insert((capture_ns, send_ns));
        let passed_ns = capture_ns.saturating_sub(first_capture_ns);
        let off_ns = send_ns.saturating_sub(first_send_ns).saturating_sub(passed_ns).saturating_abs();
        let near = capture_ns.abs_diff(send_ns) <= SEND_NEAR_NS as u64;
        let paced = passed_ns >= 5 * NANOS_PER_MILLI && off_ns <= 2 * NANOS_PER_MILLI + passed_ns / 10;
        if near || (paced && SEND_NS.contains(&send_ns)) {
            self.in_time += 1;
        } else if passed_ns >= 5 * NANOS_PER_MILLI || !SEND_NS.contains(&send_ns) {
            self.out_of_time += 1;
        }
    }

    fn step(&mut self, expected: u64, first: u64) {
        let place = match first.abs_diff(expected) {
            0 => &mut self.continues,
            1..STEP_MAX => &mut self.near_number,
            _ => &mut self.far_number,
        };
        *place += 1;
        self.rises += u32::from(first > expected && first - expected < STEP_MAX);
    }

    /// More evidence gives more points. Evidence against the protocol gives none.
    fn points(&self) -> Option<u32> {
        let against = |bad: u32, good: u32| 20 * bad > good && bad > 0;
        let steps = self.continues + self.near_number;
        let continues = self.continues > 1 && 2 * self.continues > self.near_number;
        // A group with many losses: its numbers only rise, and its send times or its lengths are right.
        let is_sound = self.in_time > 0 || (self.filled > 0 && self.exact_length > 0);
        let is_lossy = is_sound && !against(self.near_number - self.rises, steps);
        if against(self.broken, self.read)
            || against(self.unfilled, self.filled)
            || against(self.out_of_time, self.in_time)
            || against(self.far_number, steps)
            // The count is read from a wrong place, where another protocol has a 0.
            || (steps == 0 && self.moved_heartbeats > 3)
            || (steps > 3 && !continues && !is_lossy)
        {
            return None;
        }
        let exact = self.exact_length > 0 && 2 * self.exact_length > self.read;
        let points = 4 * u32::from(self.in_time > 0)
            + 2 * u32::from(self.filled > 0)
            + 2 * u32::from(continues)
            + u32::from(exact);
        (self.read > 0 && points >= POINTS_MIN).then_some(points)
    }

    fn message(&self) -> String {
        let reasons = [
            (self.continues > 1, "the sequence numbers continue from packet to packet"),
            (self.in_time > 0, "the send times match the capture"),
            (self.filled > 0, "the messages fill the packets"),
            (self.exact_length > 0, "the lengths are right"),
        ];
        let why: Vec<&str> = reasons.iter().filter(|(holds, _)| *holds).map(|(_, why)| *why).collect();
        why.join(", ")
    }
}
