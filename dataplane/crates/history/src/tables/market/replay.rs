//! Applies the messages of one session in the order of their numbers, and each loss at its place.

use std::collections::BTreeMap;

use sluice_base::units::message_range;
use sluice_store::coverage::{Cause, Span};
use sluice_store::{RecordKind, StoreError};

use super::ahead::{Head, ReadAhead};
use super::calendar::Calendar;
use super::events::{Consumer, Market};
use super::rows::Moment;
use super::sessions::{Session, Window};
use super::tags::Tags;
use super::venues::Venue;
use crate::tables::layout::Layout;
use crate::tables::message::Unread;
use crate::tables::stream::Stream;
use crate::tables::tally::Tally;

pub(super) struct Replay {
    pub venue: Venue,
    tags: Tags,
    name: String,
    window: Window,
    /// From the store's verdict: the losses with numbers, by their last number.
    gaps: BTreeMap<u64, Span>,
    /// From the verdict: the latest loss without numbers. It can lie behind the last message.
    open_end: Option<Span>,
    /// From the verdict: the times whose stored messages can be wrong. The earliest is the last.
    doubts: Vec<Span>,
    is_before_restart: bool,
    /// See [`Session::until_ns`].
    until_ns: Option<i64>,
    /// The number after that of the last message.
    next: Option<u64>,
    /// The last message has ended the day.
    has_ended: bool,
    /// The reader has met damage since the last message.
    pub is_after_damage: bool,
    /// The messages of CME that no given schema has.
    pub unknown: u64,
}

impl Replay {
    /// `losses` are those of the whole store, by time.
    pub fn new(venue: Venue, name: &str, session: &Session, losses: &[Span]) -> Replay {
        let own = losses.iter().filter(|loss| session.runs.iter().any(|run| loss.stream.as_ref() == Some(&run.key)));
        let is_doubt = |loss: &&Span| loss.cause == Cause::NotProved && loss.stream.is_none();
        Replay {
            venue,
            tags: Tags::default(),
            name: name.escape_debug().to_string(),
            window: session.window,
            gaps: own.clone().filter_map(|loss| Some((loss.last?, loss.clone()))).collect(),
            open_end: own.clone().rfind(|loss| loss.last.is_none() && loss.cause != Cause::LateStart).cloned(),
            doubts: losses.iter().rev().filter(is_doubt).cloned().collect(),
            is_before_restart: session.runs.iter().any(|run| run.is_before_restart),
            until_ns: session.until_ns,
            next: None,
            has_ended: false,
            is_after_damage: false,
            unknown: 0,
        }
    }

    /// Loads the memory that the next messages will need.
    #[inline(always)]
    pub fn prefetch(&self, run: &ReadAhead, market: &Market) {
        if self.next.is_none_or(|next| next <= self.window.last) {
            self.venue.prefetch(run, market);
        }
    }

    /// Whether a gap before this message can hide the start of a day, after which ids and price scales mean something else.
    #[inline(always)]
    pub fn can_be_next_day(&self, head: &Head, stream: &Stream, market: &Market) -> bool {
        let is_after_gap = self.next.is_some_and(|next| head.sequence > next);
        let date = |ns| Calendar::new(false).date(ns);
        is_after_gap && !stream.has_session && !self.venue.is_cme() && date(head.sent_ns) > date(market.now.sent_ns)
    }

    /// Ends the old day at a gap. `head` is the first message after the gap, and belongs to a later day.
    /// The gap can contain orders, so the order books may now be wrong. They get the state `stale`.
    /// It also forgets the next expected sequence number. So `head` counts as the first message of a capture.
    pub fn end_day(&mut self, head: &Head, market: &mut Market) {
        let next = self.next.take().expect("a message is before the gap");
        self.lose_after_last(self.gap_cause(next, head.sequence - 1), market);
    }

    /// Applies a record. False if no later one is needed.
    #[inline]
    pub fn apply(
        &mut self,
        head: &Head,
        body: &[u8],
        stream: &Stream,
        layout: &Layout,
        market: &mut Market,
        tally: &mut Tally,
    ) -> Result<bool, StoreError> {
        match self.next {
            Some(next) if head.sequence == next => {}
            // Two parts have this message. The reader reports that as damage.
            Some(next) if head.sequence < next => return Ok(true),
            Some(next) => self.lose_after_last(self.gap_cause(next, head.sequence - 1), market),
            None if head.sequence == 1 && self.venue.begins_day(body) => {}
            None => self.lose(format!("late start: {} lacks {}", self.name, self.venue.day_marks()[0]), market),
        }

        let is_after = head.sequence > self.window.last;
        let is_selected = !is_after && self.window.first.is_some_and(|first| first <= head.sequence);
        let continues = match &mut market.consumer {
            Consumer::Trades(trades) => {
                trades.is_selected = is_selected;
                if is_after && !trades.awaits(head.sent_ns) {
                    return Ok(false);
                }
                true
            }
            Consumer::Book(_) if is_after => {
                if self.window.is_before_late && self.next == Some(head.sequence) {
                    let cause =
                        format!("message {} of {} came late, and can have been sent by then", head.sequence, self.name);
                    self.lose_after_last(cause, market);
                }
                return Ok(false);
            }
            Consumer::Book(books) => {
                if is_selected {
                    books.begin_selection();
                }
                head.sequence < self.window.last || self.window.times.is_some()
            }
        };

        let before_ns = self.next.map_or(head.capture_ns, |_| market.now.capture_ns);
        let Head { sequence, capture_ns, sent_ns, .. } = *head;
        market.now = Moment { run: stream.run, sequence, capture_ns, sent_ns, ..market.now };
        self.next = Some(sequence.saturating_add(1));
        self.is_after_damage = false;
        if is_after && !self.venue.can_amend(body) {
            return Ok(continues);
        }

        // A book of CME would trust the levels of such a message.
        let is_doubtful = !self.doubts.is_empty() && self.meets_doubt(before_ns, market);
        if is_doubtful && self.venue.is_cme() && matches!(market.consumer, Consumer::Book(_)) {
            return Ok(continues);
        }
        if !self.venue.apply(body, head.is_checked, market)? {
            self.apply_parts(body, stream, layout, market, tally)?;
        }
        self.has_ended = self.venue.ends_day(body);
        Ok(continues)
    }

    /// A packet of CME, or a message that has failed its check.
    #[inline(never)]
    fn apply_parts(
        &mut self,
        body: &[u8],
        stream: &Stream,
        layout: &Layout,
        market: &mut Market,
        tally: &mut Tally,
    ) -> Result<(), StoreError> {
        if matches!(self.venue, Venue::Pitch(_) | Venue::Pillar(_)) {
            tally.unread[Unread::Bad(None).place()] += 1;
            self.lose_undecoded(market);
            return Ok(());
        }

        let mut result = Ok(());
        stream.parts(layout, RecordKind::Message, body, |part| {
            tally.note(&part);
            match (&mut self.venue, &part.message) {
                (Venue::Cme(cme), Ok(message)) if result.is_ok() => result = cme.apply(message, &mut self.tags, market),
                (venue, Ok(_)) => assert!(venue.is_cme(), "a decoded message of another venue has passed its check"),
                // These venues add types without a new version. A new version of CME can have other types for its book.
                (Venue::Itch(_) | Venue::Iex(_), Err(Unread::UnknownType)) => {}
                (_, Err(unread)) => {
                    self.unknown += u64::from(!matches!(unread, Unread::Bad(_)));
                    self.lose_undecoded(market);
                }
            }
        });
        result
    }

    fn lose_undecoded(&mut self, market: &mut Market) {
        self.lose(format!("message {} of {} could not be decoded", market.now.sequence, self.name), market);
    }

    /// The store has no further message of the session.
    pub fn end(&mut self, market: &mut Market) {
        let Some(next) = self.next.filter(|_| !self.has_ended) else { return };
        let open_end = self.open_end.as_ref().filter(|loss| loss.to_ns >= market.now.capture_ns);
        let cause = match (self.gaps.range(next..).next(), open_end) {
            (Some((last, _)), _) => self.gap_cause(next, *last),
            _ if self.is_after_damage => format!("{}: the end of {}", Cause::Damaged.text(), self.name),
            (None, Some(loss)) => format!("{}: the end of {}: {}", loss.cause.text(), self.name, loss.detail),
            (None, None) if self.is_before_restart => format!("the numbers of {} begin again", self.name),
            // CME has no event that ends its messages.
            (None, None) if self.venue.is_cme() => return,
            (None, None) => {
                // A snapshot up to this time stays `complete`, so a running store still has its newest one.
                if let Some(until_ns) = self.until_ns {
                    market.now.capture_ns = market.now.capture_ns.max(until_ns);
                }
                format!("{} ends without {}", self.name, self.venue.day_marks()[1])
            }
        };
        self.lose_after_last(cause, market);
    }

    /// The verdict's losses leave out damage, because the reader returns it.
    fn gap_cause(&self, first: u64, last: u64) -> String {
        let gap = self.gaps.range(first..).next().filter(|(_, gap)| gap.first <= Some(last));
        let otherwise = if self.is_after_damage { Cause::Damaged } else { Cause::NotProved };
        let cause = gap.map_or(otherwise, |(_, gap)| gap.cause);
        format!("{}: {} of {}", cause.text(), message_range(first, last), self.name)
    }

    /// Marks each order book as stale if a time between the last two messages is "not proved".
    fn meets_doubt(&mut self, before_ns: i64, market: &mut Market) -> bool {
        let now_ns = market.now.capture_ns;
        while self.doubts.pop_if(|doubt| doubt.to_ns < before_ns.min(now_ns)).is_some() {}
        let Some(doubt) = self.doubts.last().filter(|doubt| doubt.from_ns <= now_ns) else { return false };
        self.lose(format!("{}: {}", doubt.cause.text(), doubt.detail), market);
        if let Venue::Cme(cme) = &mut self.venue {
            cme.distrust_counters();
        }
        true
    }

    /// A missing message can have come at any time after the last one. So the stale rows follow that one by 1 ns.
    fn lose_after_last(&mut self, cause: String, market: &mut Market) {
        market.now.sequence = market.now.sequence.saturating_add(1);
        market.now.capture_ns = market.now.capture_ns.saturating_add(1);
        let Moment { sequence, capture_ns, .. } = market.now;
        let Window { first, last, times, is_before_late } = self.window;
        if sequence > last && !is_before_late && times.is_none_or(|(_, to_ns)| to_ns < capture_ns) {
            return;
        }
        if let Consumer::Book(books) = &mut market.consumer
            && first.is_some_and(|first| first <= sequence)
            && times.is_none_or(|(from_ns, _)| from_ns <= capture_ns)
        {
            books.begin_selection();
        }
        self.lose(cause, market);
    }

    #[cold]
    fn lose(&mut self, cause: String, market: &mut Market) {
        market.lose(self.venue.has_ordered_times().then_some(market.now.time_ns), cause.into());
        self.venue.lose(market);
    }
}
