//! Copies of a feed on the same path: the same addresses, the same interface. Only their delay differs.
//!
//! Each copy has a message once. So a packet belongs to a copy that does not have it yet: the copy with the same delay, or the
//! one that it continues. So a message that arrived once is missing in exactly one copy.

use sluice_base::wire::framing::segment::{Segment, SegmentKind};

use super::gap::{GapScanner, GapSettings};
use super::intervals::{Intervals, Known, RANGES_MAX};
use super::session_runs::RESTART_NS_MIN;

/// Most copies that are separated. A further copy counts as duplicates of the last one.
const TWINS_MAX: usize = 8;
/// A delay is a copy's own within so many of its mean deviations.
const DEVIATIONS: i64 = 4;

/// The packets of one path, and of each copy on it.
#[derive(Debug)]
pub struct Twins {
    /// All segments as one side.
    pub whole: GapScanner,
    /// The copies; empty while nothing arrived twice.
    pub copies: Vec<GapScanner>,
    tracks: Vec<Track>,
    settings: GapSettings,
}

/// The messages of a copy, and its delay.
#[derive(Clone, Debug)]
struct Track {
    expected: u64,
    missing: Intervals,
    sent_ns: i64,
    /// The capture time of its last packet.
    captured_ns: i64,
    delay_ns: i64,
    deviation_ns: i64,
}

impl Twins {
    /// No packets yet.
    pub fn new(settings: GapSettings) -> Twins {
        Twins { whole: GapScanner::new(settings), copies: Vec::new(), tracks: Vec::new(), settings }
    }

    /// Counts one segment. Returns the copy that it was given to, from 0.
    #[inline(always)]
    pub fn on_segment(&mut self, segment: &Segment<'_>, capture_ns: i64) -> usize {
        let delay_ns = segment.send_ns.map_or(0, |sent_ns| capture_ns.saturating_sub(sent_ns));
        let copy = match &mut self.tracks[..] {
            [only] if only.expected == segment.first => {
                only.expected = segment.first.saturating_add(u64::from(segment.count));
                only.note_times(segment, capture_ns, delay_ns);
                0
            }
            _ => self.choose(segment, capture_ns, delay_ns),
        };
        self.whole.on_segment(segment, capture_ns);
        copy
    }

    /// The end of the input.
    pub fn finish(&mut self) {
        self.whole.finish();
        self.copies.iter_mut().for_each(GapScanner::finish);
    }

    /// Gives the segment to one of the copies. The first one that all copies hold already begins another copy.
    fn choose(&mut self, segment: &Segment<'_>, capture_ns: i64, delay_ns: i64) -> usize {
        if segment.end().is_none() {
            return 0;
        }
        let at = self.lacking(segment, capture_ns, delay_ns).unwrap_or_else(|| {
            if self.tracks.len() == 1 {
                self.copies.push(self.whole.clone());
            }
            if self.tracks.len() < TWINS_MAX {
                self.tracks.push(Track::new(segment, delay_ns));
                if self.tracks.len() > 1 {
                    self.copies.push(GapScanner::new(self.settings));
                }
            }
            self.tracks.len() - 1
        });
        self.tracks[at].take(segment, capture_ns, delay_ns);
        if let Some(copy) = self.copies.get_mut(at) {
            copy.on_segment(segment, capture_ns);
        }
        at
    }

    /// The copy that lacks the segment, or restarts with it.
    fn lacking(&self, segment: &Segment<'_>, capture_ns: i64, delay_ns: i64) -> Option<usize> {
        let best = |fits: &dyn Fn(&Track) -> bool| {
            let tracks = self.tracks.iter().enumerate().filter(|(_, track)| fits(track));
            tracks.min_by_key(|(_, track)| track.distance(segment, delay_ns)).map(|(at, _)| at)
        };
        let data = segment.kind == SegmentKind::Data;
        let lacking = best(&|track| !data || track.lacks(segment.first));
        lacking.or_else(|| best(&|track| track.restarts(segment, capture_ns)))
    }
}

impl Track {
    fn new(segment: &Segment<'_>, delay_ns: i64) -> Track {
        let missing = Intervals::new(RANGES_MAX);
        Track { expected: segment.first, missing, sent_ns: i64::MIN, captured_ns: i64::MAX, delay_ns, deviation_ns: 0 }
    }

    fn lacks(&self, sequence: u64) -> bool {
        sequence >= self.expected || self.missing.known(sequence, sequence + 1).0 == Known::Inside
    }

    /// Whether a packet with old numbers begins a new numbering. A send time shows it, or else a mark or a silence.
    fn restarts(&self, segment: &Segment<'_>, capture_ns: i64) -> bool {
        match segment.send_ns {
            Some(sent_ns) => segment.kind == SegmentKind::Data && sent_ns > self.sent_ns,
            None => {
                let is_mark = segment.reset && segment.end() != Some(self.expected);
                is_mark || capture_ns.saturating_sub(self.captured_ns) > RESTART_NS_MIN
            }
        }
    }

    /// Smaller is nearer: the delay is the copy's own, the segment continues it, the difference of the delays.
    fn distance(&self, segment: &Segment<'_>, delay_ns: i64) -> (bool, bool, u64) {
        let off = delay_ns.abs_diff(self.delay_ns);
        (off > (DEVIATIONS * self.deviation_ns) as u64, segment.first != self.expected, off)
    }

    fn take(&mut self, segment: &Segment<'_>, capture_ns: i64, delay_ns: i64) {
        let (first, end) = (segment.first, segment.first.saturating_add(u64::from(segment.count)));
        if first > self.expected {
            self.missing.push_above(self.expected, first - 1);
            self.expected = end;
        } else if first == self.expected {
            self.expected = end;
        } else if let (Known::Inside, until) = self.missing.known(first, end) {
            self.missing.remove(first, until);
            self.expected = self.expected.max(end);
        } else if self.restarts(segment, capture_ns) {
            self.missing.clear();
            self.expected = end;
        }
        self.note_times(segment, capture_ns, delay_ns);
    }

    #[inline(always)]
    fn note_times(&mut self, segment: &Segment<'_>, capture_ns: i64, delay_ns: i64) {
        self.sent_ns = self.sent_ns.max(segment.send_ns.unwrap_or(i64::MIN));
        self.captured_ns = capture_ns;
        // The running means of a round-trip timer (RFC 6298 §2).
        let off_ns = delay_ns.saturating_sub(self.delay_ns);
        self.delay_ns += off_ns / 8;
        self.deviation_ns += (off_ns.saturating_abs().min(i64::MAX / 16) - self.deviation_ns) / 4;
    }
}
