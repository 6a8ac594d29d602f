//! Turns the states of the parts' producers into the events of one feed, and follows the feed to its next rings.

use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};

use super::{Part, Parts, TURN_RECORDS};
use crate::consumer::{Received, RingChange, StartAt};
use crate::error::RingError;
use crate::feed::part_files::{fault, ring_files};
use crate::producer_liveness::Producer;

/// The cores of a service end one after the other. A part has failed if others still run after this time.
const END_NS: i64 = 2 * NANOS_PER_SECOND;
/// After this time, a reader has noticed every producer that ended together with the first one.
const NOTICE_NS: i64 = 250 * NANOS_PER_MILLI;
/// Time between two checks while a part has no producer.
const CHECK_EVERY_NS: i64 = 20 * NANOS_PER_MILLI;

/// What the reader knows and has reported of the producers.
#[derive(Debug)]
pub(super) struct Producers {
    reported: Producer,
    /// A part has a new state.
    is_changed: bool,
    /// Since when a part has ended, and the time of the next check.
    ended: Option<(i64, i64)>,
    /// Since when a part has ended while others have not.
    split_ns: Option<i64>,
    /// The parts whose end was reported as a fault, as bits.
    failed: u128,
}

impl Default for Producers {
    fn default() -> Producers {
        Producers { reported: Producer::Alive, is_changed: false, ended: None, split_ns: None, failed: 0 }
    }
}

impl Producers {
    /// All have ended, and the next event is a new ring.
    pub(super) fn ended() -> Producers {
        Producers { reported: Producer::Died, ended: Some((0, 0)), ..Producers::default() }
    }

    pub(super) fn note_change(&mut self) {
        self.is_changed = true;
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    #[inline]
    pub(super) fn needs_check(&self) -> bool {
        self.is_changed || self.ended.is_some()
    }
}

/// The state that an event of one ring reports.
pub(super) fn state_in<T>(event: &Received<T>) -> Option<Producer> {
    match event {
        Received::Record { .. } | Received::TimedOut => None,
        Received::Died => Some(Producer::Died),
        Received::Stalled => Some(Producer::Stalled),
        Received::Resumed => Some(Producer::Alive),
        Received::Replaced { .. } => Some(Producer::Replaced),
    }
}

impl Part {
    /// Whether its producer has ended, and all its records were read.
    fn has_ended(&self) -> bool {
        matches!(self.producer, Producer::Died | Producer::Replaced)
    }

    /// Adds what the reader lacks before the ring with the incarnation `next` to the sums.
    fn leave_for(&mut self, next: u64, sums: &mut (u64, u64)) -> RingChange {
        let change = self.ring.consumer.reader_mut().leave_for(next);
        self.count_losses(sums);
        change
    }

    fn is_running(&mut self) -> bool {
        !self.has_ended() && self.has_writer()
    }

    /// A ring reports the return of its mirror only after the records that have come since.
    fn has_writer(&mut self) -> bool {
        matches!(self.ring.consumer.producer(), Producer::Alive | Producer::Stalled)
    }
}

impl Parts {
    /// The next event of the complete feed.
    #[cold]
    pub(super) fn check_producers(&mut self, now_ns: i64) -> Result<Option<Received<()>>, RingError> {
        let (since_ns, due_ns) = self.producers.ended.unwrap_or((now_ns, now_ns));
        if !std::mem::take(&mut self.producers.is_changed) && now_ns < due_ns {
            return Ok(None);
        }
        let ended = self.parts.iter().enumerate().filter(|(_, part)| part.has_ended());
        let ended = ended.fold(0_u128, |bits, (place, _)| bits | 1 << place);
        let is_over = ended.count_ones() as usize == self.parts.len();
        self.producers.failed &= ended;
        self.producers.ended = (ended != 0 || is_over).then_some((since_ns, now_ns + CHECK_EVERY_NS));
        self.producers.split_ns = (ended != 0 && !is_over).then(|| self.producers.split_ns.unwrap_or(now_ns));

        let follows = self.follows();
        if follows && self.producers.ended.is_some() && self.follow(is_over, now_ns - since_ns)? {
            // Parts that are still old are noted again.
            self.producers = Producers { is_changed: true, failed: self.producers.failed, ..Producers::default() };
            return Ok(Some(Received::Replaced { followed: true, incarnation: self.incarnation() }));
        }

        let unreported = ended & !self.producers.failed;
        let has_failed = |(place, part): (usize, &mut Part)| unreported >> place & 1 != 0 && !part.has_writer();
        if self.producers.split_ns.is_some_and(|split_ns| now_ns - split_ns >= END_NS)
            && let Some(place) = self.parts.iter_mut().enumerate().position(has_failed)
            && self.parts.iter_mut().any(Part::is_running)
        {
            self.producers.failed |= 1 << place;
            let text = "the producer of this part has ended, while other parts continue: its streams are missing";
            return Err(fault(&self.parts[place].path, text.into()));
        }

        let has = |state| self.parts.iter().any(|part| part.producer == state);
        let found = match is_over {
            true if has(Producer::Replaced) && !follows => Producer::Replaced,
            // The reader follows soon.
            true if has(Producer::Replaced) => return Ok(None),
            true => Producer::Died,
            false if has(Producer::Stalled) || self.producers.failed != 0 => Producer::Stalled,
            // A part that stalled and then ended is not back.
            false if ended != 0 => return Ok(None),
            false => Producer::Alive,
        };
        Ok((std::mem::replace(&mut self.producers.reported, found) != found).then(|| match found {
            Producer::Alive => Received::Resumed,
            Producer::Stalled => Received::Stalled,
            Producer::Died => Received::Died,
            Producer::Replaced => Received::Replaced { followed: false, incarnation: self.incarnation() },
        }))
    }

    /// Attaches to the new rings, if they are ready. Returns whether it did.
    ///
    /// A stream can continue in another part. So no new ring is read while an ended one still has records.
    fn follow(&mut self, is_over: bool, ended_ns: i64) -> Result<bool, RingError> {
        let is_replaced = |part: &Part| part.producer == Producer::Replaced;
        let files = match ring_files(&self.path) {
            Err(error) if error.is_not_yet() => return Ok(false),
            files => files?,
        };
        let is_same = files.iter().eq(self.parts.iter().map(|part| &part.path));
        let is_ready = match is_same {
            true if self.parts.iter().all(is_replaced) => true,
            true => ended_ns >= NOTICE_NS && self.parts.iter_mut().all(|part| part.has_ended() || part.is_running()),
            false => is_over,
        };
        let mut opened = Vec::new();
        for (place, file) in files.into_iter().enumerate().filter(|_| is_ready) {
            if !is_same || is_replaced(&self.parts[place]) {
                // Opening a ring takes long, so all must be there first.
                if !file.exists() {
                    return Ok(false);
                }
                opened.push((place, file));
            }
        }
        let open = |(place, file)| Part::open(file, StartAt::Oldest, &self.settings).map(|part| (place, part));
        let opened: Vec<(usize, Part)> = match opened.into_iter().map(open).collect::<Result<_, RingError>>() {
            Err(error) if error.is_not_yet() => return Ok(false),
            opened => opened?,
        };
        if opened.is_empty() {
            return Ok(false);
        }
        self.parts.iter().for_each(|part| self.earlier.add(&part.ring.keys));

        // With another number of parts, no new ring continues an old one.
        let mut of_all = None;
        if !is_same {
            for mut old in self.parts.drain(..) {
                of_all = Some(old.leave_for(0, &mut self.losses));
            }
        }
        opened.into_iter().for_each(|(place, part)| self.replace(place, part, of_all));
        self.parts.iter_mut().flat_map(|part| &mut part.streams).for_each(|stream| stream.has_message = false);
        self.turn = (0, TURN_RECORDS);
        Ok(true)
    }

    fn replace(&mut self, place: usize, mut part: Part, of_all: Option<RingChange>) {
        part.ring.earlier.clone_from(&self.earlier);
        let of_part = || self.parts.get_mut(place).map(|old| old.leave_for(part.ring.incarnation(), &mut self.losses));
        let change = of_all.or_else(of_part).unwrap_or(RingChange { old_next: 1, is_counted: false });

        let reader = part.ring.consumer.reader_mut();
        reader.change = Some(change);
        if change.start(&reader.view.geometry) != StartAt::Oldest {
            self.losses.0 = self.losses.0.wrapping_add(reader.cursor - 1);
            part.is_before_first = false;
        }

        match self.parts.get_mut(place) {
            Some(old) => *old = part,
            None => self.parts.push(part),
        }
    }
}
