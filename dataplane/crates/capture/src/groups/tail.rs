//! The rule for a channel that falls silent before its end. No later number shows a gap, but it may lack messages. No I/O.

use std::collections::{BTreeSet, VecDeque};

use sluice_base::units::NANOS_PER_SECOND;

use super::day::COUNTED_NS;

/// The most silent ends that a feed remembers. The stores keep all.
const ENDS_MAX: usize = 16;
/// The channels of one outage begin their next sessions within this time.
const TOGETHER_NS: i64 = 60 * NANOS_PER_SECOND;

/// One channel at one check.
#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    pub has_sent: bool,
    pub has_ended: bool,
    pub is_quiet: bool,
    /// Its streams since the start.
    pub streams: u64,
}

/// Channels that were silent at the same end.
pub(super) struct SilentEnd {
    /// The check that found it (monotonic).
    pub found_ns: i64,
    /// Otherwise the silence lasted until the next session.
    pub is_close: bool,
    /// Indexes of the feed's channels.
    pub channels: BTreeSet<usize>,
}

/// A silence that the next packet decides: if that continues the stream, its number shows each loss.
#[derive(Clone, Copy)]
struct Undecided {
    found_ns: i64,
    is_listed: bool,
    streams: u64,
    returned_ns: Option<i64>,
}

#[derive(Clone, Default)]
struct Tail {
    /// The last check at which it owed no packet.
    settled_ns: Option<i64>,
    /// It has sent since the opening, and since its last end mark.
    is_in_session: bool,
    had_end_mark: bool,
    streams: u64,
    undecided: Option<Undecided>,
}

pub(super) struct Tails {
    silent_after_ns: i64,
    has_hours: bool,
    channels: Vec<Tail>,
    /// The oldest first.
    pub ends: VecDeque<SilentEnd>,
    was_open: bool,
}

impl Tails {
    pub fn new(channels: usize, silent_after_ns: i64, has_hours: bool) -> Tails {
        let channels = vec![Tail::default(); channels];
        Tails { silent_after_ns, has_hours, channels, ends: VecDeque::new(), was_open: false }
    }

    /// Takes each channel's state. `now_ns` is monotonic.
    pub fn check(&mut self, now_ns: i64, is_open: bool, channels: impl Iterator<Item = Seen>) {
        let closes = std::mem::replace(&mut self.was_open, is_open) && !is_open;
        for (channel, seen) in channels.enumerate().filter(|(_, seen)| !seen.is_quiet) {
            let tail = &mut self.channels[channel];
            let is_overdue = now_ns - *tail.settled_ns.get_or_insert(now_ns) >= self.silent_after_ns;
            let misses_close = is_overdue && closes && !seen.has_sent && !seen.has_ended;
            // Without hours and end marks, each night would look like an outage.
            let returns = is_overdue && seen.has_sent && tail.is_in_session && (self.has_hours || tail.had_end_mark);
            if misses_close || returns {
                let streams = tail.streams;
                tail.undecided.get_or_insert(Undecided {
                    found_ns: now_ns,
                    is_listed: misses_close,
                    streams,
                    returned_ns: None,
                });
            }
            let decided = tail.note(now_ns, is_open, seen);
            match decided {
                Some(silence) if silence.streams == seen.streams => self.withdraw(channel, silence.found_ns),
                Some(silence) if !silence.is_listed => self.list(channel, now_ns, false),
                _ => {}
            }
            if misses_close {
                self.list(channel, now_ns, true);
            }
        }
    }

    fn list(&mut self, channel: usize, now_ns: i64, is_close: bool) {
        let together_ns = if is_close { 0 } else { TOGETHER_NS };
        match self.ends.back_mut().filter(|end| end.is_close == is_close && now_ns - end.found_ns <= together_ns) {
            Some(end) => _ = end.channels.insert(channel),
            None => self.ends.push_back(SilentEnd { found_ns: now_ns, is_close, channels: [channel].into() }),
        }
        if self.ends.len() > ENDS_MAX {
            self.ends.pop_front();
        }
    }

    fn withdraw(&mut self, channel: usize, from_ns: i64) {
        for end in self.ends.iter_mut().filter(|end| end.found_ns >= from_ns) {
            end.channels.remove(&channel);
        }
        self.ends.retain(|end| !end.channels.is_empty());
    }
}

impl Tail {
    /// Returns a silence as soon as the count of streams has the packet after it.
    fn note(&mut self, now_ns: i64, is_open: bool, seen: Seen) -> Option<Undecided> {
        let is_excused = seen.has_ended || !is_open;
        if seen.has_sent || is_excused {
            self.settled_ns = Some(now_ns);
            self.is_in_session = !is_excused;
        }
        self.had_end_mark |= seen.has_ended;
        self.streams = seen.streams;
        let silence = self.undecided.as_mut()?;
        silence.returned_ns = silence.returned_ns.or(seen.has_sent.then_some(now_ns));
        let is_counted = now_ns - silence.returned_ns? >= COUNTED_NS;
        self.undecided.take_if(|_| is_counted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A character is a second: `N` begins a stream, `x` continues it, and `E` ends it. `|` closes or opens the feed.
    fn silent_ends(has_hours: bool, seconds: &str) -> Vec<bool> {
        let mut tails = Tails::new(1, 4 * NANOS_PER_SECOND, has_hours);
        let mut seen = Seen::default();
        let mut is_open = true;
        for (second, event) in (0..).zip(seconds.chars()) {
            is_open ^= event == '|';
            seen.has_sent = event.is_alphabetic();
            seen.has_ended = event == 'E' || (seen.has_ended && event != 'N' && !(event == '|' && is_open));
            seen.streams += u64::from(event == 'N');
            tails.check(second * NANOS_PER_SECOND, is_open, std::iter::once(seen));
        }
        tails.ends.iter().map(|end| end.is_close).collect()
    }

    #[test]
    fn only_a_silence_that_no_number_can_prove_is_listed() {
        for good in ["Nxx.|.....|.....Nxx", "NxE.....|..|.....Nxx", "Nx.....xxx|", "Nx.....|..|xxx", "NxxNxxx"] {
            assert_eq!(silent_ends(true, good), [false; 0], "{good}");
        }
        for silent in ["Nx.....|", ".....|", "Nx.....|..|Nxxx", "NxE|.|.....|", "Nx.....|.|Nxx.....|.|xxx"] {
            assert_eq!(silent_ends(true, silent), [true], "{silent}");
        }
        assert_eq!(silent_ends(true, "Nx.....Nxx"), [false]);
        assert_eq!(silent_ends(false, "NxE.....Nx.....Nxx"), [false]);
        assert_eq!(silent_ends(false, "Nx.....Nxx"), [false; 0]);
    }
}
