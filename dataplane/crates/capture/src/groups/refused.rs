//! The rule for a channel whose latest packets were refused: no later number shows a gap, but it may lack messages. No I/O.

use serde::Serialize;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::refused::Refused;

use super::{Group, GroupWatch, Watched, named};

/// The most time between two copies of a packet.
const COPY_NS: i64 = NANOS_PER_SECOND;

/// The refusals of one group, by kind.
#[derive(Default)]
pub(super) struct Refusals {
    /// The times of each queue at the last check.
    checked_ns: Vec<[i64; Refused::ALL.len()]>,
    /// The capture time of the last one, unless an accepted packet followed it.
    latest_ns: [Option<i64>; Refused::ALL.len()],
}

/// Refused packets of a channel that no side has made up for.
#[derive(Clone, Copy)]
pub struct Doubt {
    pub cause: Refused,
    /// The capture time of the last one.
    pub last_ns: i64,
    /// The other side's copy or the right sender's heartbeat should have come by now.
    pub is_due: bool,
    first_ns: i64,
    /// The check that found it (monotonic).
    found_ns: i64,
}

/// The channels that may lack messages for one cause, as an entry of `/status`.
#[derive(Serialize)]
pub(crate) struct Doubted {
    #[serde(skip)]
    pub cause: Refused,
    pub line: String,
    pub first_ns: i64,
    pub last_ns: i64,
}

impl Group {
    /// Only new refusals are compared with new packets: the clock can step back.
    fn read_refusals(&mut self, is_open: bool) {
        let accepted_ns = self.last.filter(|_| self.has_sent).map(|(_, capture_ns)| capture_ns);
        let Refusals { checked_ns, latest_ns } = &mut self.refusals;
        checked_ns.resize(self.heard.len(), Default::default());
        for (cause, latest_ns) in Refused::ALL.into_iter().zip(latest_ns) {
            let new = self.heard.iter().zip(&mut *checked_ns).filter_map(|((heard, _), checked_ns)| {
                let at_ns = heard.refused_ns(cause);
                (std::mem::replace(&mut checked_ns[cause as usize], at_ns) != at_ns).then_some(at_ns)
            });
            // An end mark is repeated, but the next session can have a new sender.
            let counts = if cause == Refused::Sender { is_open } else { !self.session.has_ended() };
            *latest_ns = match new.max().filter(|_| counts) {
                Some(at_ns) => (at_ns != 0 && Some(at_ns) >= accepted_ns).then_some(at_ns),
                None => latest_ns.filter(|_| !self.has_sent),
            };
        }
    }

    /// The cause and the time of a refusal after its last accepted packet.
    pub(super) fn refused(&self) -> Option<(Refused, i64)> {
        self.refusals().next()
    }

    fn refusals(&self) -> impl Iterator<Item = (Refused, i64)> {
        let latest =
            Refused::ALL.into_iter().filter_map(|cause| Some((cause, self.refusals.latest_ns[cause as usize]?)));
        latest.filter(|refusal| !self.covers(*refusal))
    }

    /// Whether it accepted a packet at about that time, or later. A side that ends with damage has no good copy of the end.
    fn covers(&self, (cause, at_ns): (Refused, i64)) -> bool {
        let is_damaged = cause == Refused::Checksum && self.refusals.latest_ns[cause as usize].is_some();
        !is_damaged && self.last.is_some_and(|(_, accepted_ns)| accepted_ns >= at_ns.saturating_sub(COPY_NS))
    }
}

impl Watched {
    pub(super) fn read_refusals(&mut self, now_ns: i64, silent_after_ns: i64) {
        let mut copies = vec![Vec::new(); self.channels.len()];
        for group in self.sides.iter_mut().flat_map(|side| &mut side.groups) {
            group.read_refusals(self.is_open);
            copies[group.channel].push(&*group);
        }
        for (channel, groups) in self.channels.iter_mut().zip(copies) {
            let refusals = groups.iter().flat_map(|group| group.refusals());
            let open = refusals.filter(|refusal| !groups.iter().any(|group| group.covers(*refusal)));
            let before = channel.doubt.filter(|_| !channel.has_sent);
            channel.doubt =
                open.max_by_key(|&(cause, at_ns)| (cause == Refused::Checksum, at_ns)).map(|(cause, last_ns)| {
                    let (first_ns, found_ns) =
                        before.map_or((last_ns, now_ns), |doubt| (doubt.first_ns, doubt.found_ns));
                    let wait_ns = if cause == Refused::Sender { silent_after_ns } else { 2 * COPY_NS };
                    Doubt {
                        cause,
                        last_ns,
                        is_due: channel.is_silent || now_ns - found_ns >= wait_ns,
                        first_ns,
                        found_ns,
                    }
                });
        }
    }
}

impl GroupWatch {
    /// The channels that may lack messages, in one entry of `/status` for each cause.
    pub(crate) fn doubts(&self) -> Vec<Doubted> {
        let watched = self.watched();
        let entry = |cause: Refused| {
            let doubt =
                |group: &Group| watched.channels[group.channel].doubt.filter(|it| it.is_due && it.cause == cause);
            let groups = watched.groups().filter(|group| doubt(group).is_some() && group.refused().is_some());
            let groups = named(groups.map(|group| group.address))?;
            Some(Doubted {
                cause,
                line: format!("{groups}: {}", cause.text()),
                first_ns: watched.groups().filter_map(doubt).map(|doubt| doubt.first_ns).min()?,
                last_ns: watched.groups().filter_map(doubt).map(|doubt| doubt.last_ns).max()?,
            })
        };
        Refused::ALL.into_iter().filter_map(entry).collect()
    }

    /// For each side, why the latest packets of one of its groups were refused.
    pub(crate) fn refused_sides(&self) -> Vec<Option<Refused>> {
        self.watched().sides.iter().map(|side| Some(side.groups.iter().find_map(Group::refused)?.0)).collect()
    }

    /// The same for one of the silent groups.
    pub(crate) fn refused_silent(&self) -> Option<Refused> {
        Some(self.watched().groups().filter(|group| group.silence_ns.is_some()).find_map(Group::refused)?.0)
    }
}
