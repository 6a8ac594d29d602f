//! Whether the sides of a stream are copies of each other. A side that is not must not add messages or numbers.

use sluice_base::units::Side;
use sluice_base::wire::framing::segment::{Framing, Segment};

use super::{SideSet, Stream};
use crate::arbiter::fingerprints::{Comparison, Cursor, Fingerprints};
use crate::fingerprint::fingerprint;

/// A source with so much dissent is *apart*. One damaged packet does not reach this, once the sides have agreed.
const APART: u8 = 2;
/// The most dissent: three equal packets bring any source back.
const DISSENT_MAX: u8 = 4;

/// How the packets of one source compare with the stream.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::arbiter) struct Voice {
    /// Rises with each packet that differs, and falls with each that is equal.
    dissent: u8,
    /// A refused message that the stream did not have yet, with its fingerprint. So a source that leads can agree too.
    probe: Option<(u64, u64)>,
}

/// A side's own group in the session, or another group of that side.
#[derive(Clone, Copy, Debug)]
pub(in crate::arbiter) struct Speaker {
    pub side: Side,
    pub is_guest: bool,
}

/// What happens to a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::arbiter) enum Verdict {
    /// The stream takes it. So many of its messages are proved copies.
    Take { equal: u32 },
    /// This message differs. `other` is the side that it came from before, if that was probably another source.
    Differs { sequence: u64, other: Option<Side> },
    /// Its source is apart.
    Apart,
}

impl Stream {
    fn voice(&mut self, speaker: Speaker) -> &mut Voice {
        &mut self.sides[speaker.side.index()].voices[usize::from(speaker.is_guest)]
    }

    /// Changes the dissent of a source.
    pub(in crate::arbiter) fn dissent(&mut self, speaker: Speaker, by: i8) {
        let voice = self.voice(speaker);
        voice.dissent = voice.dissent.saturating_add_signed(by).min(DISSENT_MAX);
        self.calm = self.sides.iter().flat_map(|side| side.voices).all(|voice| voice.dissent == 0);
        self.apart = SideSet::default();
        for (side, _) in (0..).zip(&self.sides).filter(|(_, state)| state.voices[0].dissent >= APART) {
            self.apart.insert(Side(side));
        }
    }

    /// Whether the stream's messages are the past of `side` too.
    pub(in crate::arbiter) fn is_past_of(&self, side: Side) -> bool {
        let state = &self.sides[side.index()];
        state.voices[0].dissent == 0 && (self.agreed || state.wins > 0)
    }

    pub(in crate::arbiter) fn compare(&self, prints: &Fingerprints, segment: &Segment<'_>) -> Comparison {
        let found = prints.compare(self.owner, segment);
        // A block that another side has cut differently is stored whole under its first new number.
        let brings_new = segment.first + u64::from(segment.count) > self.counts.frontier;
        if matches!(segment.framing, Framing::Whole(_)) && brings_new && self.agreed {
            Comparison::default()
        } else {
            found
        }
    }

    /// Compares a packet with the stream, and notes what this shows about its source. `live` are the live sides.
    pub(in crate::arbiter) fn weigh(
        &mut self,
        prints: &Fingerprints,
        speaker: Speaker,
        segment: &Segment<'_>,
        live: SideSet,
    ) -> Verdict {
        let found = self.compare(prints, segment);
        if let Some(sequence) = found.other {
            return Verdict::Differs { sequence, other: self.blame(speaker, sequence, segment.reset) };
        }
        if found.equal > 0 && (speaker.is_guest || !self.sides[speaker.side.index()].detector.has(segment.first)) {
            self.agreed = true;
        }
        if self.calm {
            return Verdict::Take { equal: found.equal };
        }
        if found.equal > 0 {
            self.dissent(speaker, -1);
        }
        self.check_probe(prints, speaker);
        // A side that has agreed before is better than none.
        let alone = self.agreed && !speaker.is_guest && live.without(self.apart).is_empty();
        let is_copy = segment.count > 0 && found.equal == segment.count;
        if self.voice(speaker).dissent < APART || alone || is_copy {
            return Verdict::Take { equal: found.equal };
        }
        if let Some(body) = segment.messages().next().filter(|_| segment.first >= self.next) {
            self.voice(speaker).probe.get_or_insert((segment.first, fingerprint(body)));
        }
        Verdict::Apart
    }

    /// Compares the probe of a source, if the stream has passed its number.
    fn check_probe(&mut self, prints: &Fingerprints, speaker: Speaker) {
        let next = self.next;
        let Some((sequence, print)) = self.voice(speaker).probe.take_if(|(sequence, _)| *sequence < next) else {
            return;
        };
        match prints.get(self.owner, &mut Cursor::default(), sequence) {
            0 => {}
            known => self.dissent(speaker, if known == print { -1 } else { 1 }),
        }
    }

    /// A message differs: raises the dissent of one source. Returns the side of the other source; `None` if there is none.
    fn blame(&mut self, speaker: Speaker, sequence: u64, is_mark: bool) -> Option<Side> {
        let state = |side: Side| &self.sides[side.index()];
        let own = state(speaker.side);
        if is_mark || (!speaker.is_guest && own.detector.has(sequence)) {
            return None;
        }
        let others = self.entered.iter().filter(|&side| side != speaker.side || speaker.is_guest);
        let other = others.filter(|&side| state(side).detector.has(sequence)).max_by_key(|&side| state(side).wins)?;
        // Before the sides have agreed, the stream belongs to the one that has brought more.
        let is_elder = !self.agreed && !speaker.is_guest && own.wins > state(other).wins;
        let loser = if is_elder { Speaker { side: other, is_guest: false } } else { speaker };
        self.dissent(loser, if self.agreed { 1 } else { APART as i8 });
        Some(other)
    }

    /// Marks a source as apart, because its numbers are far from those of the stream.
    pub(in crate::arbiter) fn set_apart(&mut self, speaker: Speaker) {
        self.dissent(speaker, APART as i8);
    }

    /// Two sides that have both sent many packets, but no number in common and none between those of the other.
    pub(in crate::arbiter) fn strangers(&self) -> Option<[Side; 2]> {
        const PACKETS_MIN: u64 = 16;
        let detector = |side: Side| &self.sides[side.index()].detector;
        let busy = |&side: &Side| detector(side).counts().segments - detector(side).counts().heartbeats >= PACKETS_MIN;
        let sides = || self.entered.iter().filter(busy).filter(|_| !self.agreed);
        let above = |low: Side| sides().find(|&high| high != low && detector(high).base() > detector(low).expected());
        sides().find_map(|low| Some([low, above(low)?]))
    }
}
