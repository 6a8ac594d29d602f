//! Finds files of first copies by the order of two groups' packets.
//!
//! Samples cannot show them if the numbers restart, because one number then has two messages. But the packets of both groups
//! together still count up without a repeat. Two channels do not, also if they are at equal numbers.

use sluice_base::wire::framing::segment::Segment;

/// The packets of a group that are remembered. Longer files have enough turns to outweigh a restart.
const PACKETS_MAX: usize = 256;

/// A packet with messages.
#[derive(Clone, Copy, Debug)]
struct Packet {
    capture_ns: i64,
    first: u64,
    end: u64,
    /// It can be the first packet of a run.
    begins_run: bool,
}

/// The first packets of a group.
#[derive(Debug, Default)]
pub(super) struct FirstPackets {
    packets: Vec<Packet>,
    /// The capture time of the first packet that is left out.
    cut_ns: Option<i64>,
}

/// How often each of two groups has continued exactly where the other one stood.
pub(super) type Handovers = [u64; 2];

impl FirstPackets {
    /// `salt` keeps the numbers of different sessions apart.
    #[inline]
    pub fn note(&mut self, segment: &Segment<'_>, salt: u64, capture_ns: i64) {
        if self.cut_ns.is_some() {
            return;
        }
        if self.packets.len() == PACKETS_MAX {
            self.cut_ns = Some(capture_ns);
            return;
        }

        let first = segment.first.wrapping_add(salt);
        let end = first.wrapping_add(u64::from(segment.count));
        let begins_run = segment.reset || segment.first <= segment.session.protocol.first_number();
        self.packets.push(Packet { capture_ns, first, end, begins_run });
    }

    /// The handovers, if the packets of both groups are one numbering with a restart.
    pub fn handovers_across_restart(&self, other: &FirstPackets) -> Option<Handovers> {
        let cut_ns = self.cut_ns.into_iter().chain(other.cut_ns).min();
        let mut merged = Vec::new();
        for (group, own) in [self, other].into_iter().enumerate() {
            let known = own.packets.iter().filter(|packet| cut_ns.is_none_or(|cut_ns| packet.capture_ns < cut_ns));
            merged.extend(known.map(|packet| (group, packet)));
        }
        merged.sort_by_key(|(_, packet)| (packet.capture_ns, packet.first));

        let mut handovers = Handovers::default();
        let mut restarts = 0;
        let mut gaps = 0;
        for (&(giver, earlier), &(taker, later)) in merged.iter().zip(merged.iter().skip(1)) {
            if later.first == earlier.end {
                handovers[taker] += u64::from(giver != taker);
            } else if later.begins_run && (giver == taker || !earlier.begins_run) {
                // Two groups that begin a run one after the other are two channels.
                restarts += 1;
            } else if later.first > earlier.end {
                gaps += 1;
            } else {
                return None;
            }
        }

        (restarts > 0 && handovers[0] + handovers[1] > 2 * gaps).then_some(handovers)
    }
}
