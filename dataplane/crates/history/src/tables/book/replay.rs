//! Applies the messages of one session in the order of their numbers, and each loss at its place.

use std::collections::BTreeMap;

use super::ahead::{Head, ReadAhead};
use super::levels::Books;
use super::rows::Moment;
use super::sessions::{Session, Window};
use super::tags::Tags;
use super::venue::Venue;
use crate::store::coverage::{Cause, Span};
use crate::store::{RecordKind, StoreError};
use crate::tables::layout::Layout;
use crate::tables::message::Unread;
use crate::tables::stream::Stream;
use crate::tables::tally::Tally;
use crate::units::message_range;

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
    /// The last message was the event "end of messages".
    has_ended: bool,
    /// The reader has met damage since the last message.
    pub is_after_damage: bool,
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
        }
    }

    /// Loads the memory that the next messages will need. Only ITCH has more than the CPU's cache holds.
    #[inline(always)]
    pub fn prefetch(&self, run: &ReadAhead, books: &Books) {
        if let Venue::Itch(itch) = &self.venue {
            itch.prefetch(run, books);
        }
    }

    /// Applies a record. False if the selection ends with it, or before it.
    #[inline]
    pub fn apply(
        &mut self,
        head: Head,
        body: &[u8],
        stream: &Stream,
        layout: &Layout,
        books: &mut Books,
        tally: &mut Tally,
    ) -> Result<bool, StoreError> {
        match self.next {
            Some(next) if head.sequence == next => {}
            // Two parts have this message. The reader reports that as damage.
            Some(next) if head.sequence < next => return Ok(true),
            Some(next) => self.lose_after_last(self.gap_cause(next, head.sequence - 1), books),
            None if head.sequence == 1 && self.venue.system_event(body) == Some(b'O') => {}
            None => self.lose(format!("late start: {} lacks the event \"start of messages\"", self.name), books),
        }
        if head.sequence > self.window.last {
            if self.window.is_before_late && self.next == Some(head.sequence) {
                let cause =
                    format!("message {} of {} came late, and can have been sent by then", head.sequence, self.name);
                self.lose_after_last(cause, books);
            }
            return Ok(false);
        }
        if self.window.first.is_some_and(|first| first <= head.sequence) {
            books.begin_selection();
        }
        let before_ns = self.next.map_or(head.capture_ns, |_| books.now.capture_ns);
        books.now = Moment { run: stream.run, sequence: head.sequence, capture_ns: head.capture_ns, ..books.now };
        self.next = Some(head.sequence.saturating_add(1));
        self.is_after_damage = false;
        self.has_ended = self.venue.system_event(body) == Some(b'C');
        let continues = head.sequence < self.window.last || self.window.times.is_some();
        if !self.doubts.is_empty() && self.meets_doubt(before_ns, books) && self.venue.is_cme() {
            return Ok(continues);
        }
        match &mut self.venue {
            Venue::Itch(itch) if head.is_checked => itch.apply(body, books)?,
            Venue::Deep(deep) if head.is_checked => deep.apply(body, books)?,
            _ => self.apply_parts(body, stream, layout, books, tally)?,
        }
        Ok(continues)
    }

    /// A packet of CME, or a message that has failed its check.
    #[inline(never)]
    fn apply_parts(
        &mut self,
        body: &[u8],
        stream: &Stream,
        layout: &Layout,
        books: &mut Books,
        tally: &mut Tally,
    ) -> Result<(), StoreError> {
        let mut result = Ok(());
        stream.parts(layout, RecordKind::Message, body, |part| {
            tally.note(&part);
            match (&mut self.venue, &part.message) {
                (Venue::Cme(cme), Ok(message)) if result.is_ok() => result = cme.apply(message, &mut self.tags, books),
                (venue, Ok(_)) => assert!(venue.is_cme(), "a decoded message of another venue has passed its check"),
                // These venues add types without a new version. A new version of CME can have other types for its book.
                (Venue::Itch(_) | Venue::Deep(_), Err(Unread::UnknownType)) => {}
                (_, Err(_)) => {
                    self.lose(format!("message {} of {} could not be decoded", books.now.sequence, self.name), books);
                }
            }
        });
        result
    }

    /// The store has no further message of the session.
    pub fn end(&mut self, books: &mut Books) {
        let Some(next) = self.next.filter(|_| !self.has_ended) else { return };
        let open_end = self.open_end.as_ref().filter(|loss| loss.to_ns >= books.now.capture_ns);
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
                    books.now.capture_ns = books.now.capture_ns.max(until_ns);
                }
                format!("{} ends without the event \"end of messages\"", self.name)
            }
        };
        self.lose_after_last(cause, books);
    }

    /// The verdict's losses leave out damage, because the reader returns it.
    fn gap_cause(&self, first: u64, last: u64) -> String {
        let gap = self.gaps.range(first..).next().filter(|(_, gap)| gap.first <= Some(last));
        let otherwise = if self.is_after_damage { Cause::Damaged } else { Cause::NotProved };
        let cause = gap.map_or(otherwise, |(_, gap)| gap.cause);
        format!("{}: {} of {}", cause.text(), message_range(first, last), self.name)
    }

    /// Marks each order book as stale if a time between the last two messages is "not proved".
    fn meets_doubt(&mut self, before_ns: i64, books: &mut Books) -> bool {
        let now_ns = books.now.capture_ns;
        while self.doubts.pop_if(|doubt| doubt.to_ns < before_ns.min(now_ns)).is_some() {}
        let Some(doubt) = self.doubts.last().filter(|doubt| doubt.from_ns <= now_ns) else { return false };
        self.lose(format!("{}: {}", doubt.cause.text(), doubt.detail), books);
        if let Venue::Cme(cme) = &mut self.venue {
            cme.distrust_counters();
        }
        true
    }

    /// A missing message can have come at any time after the last one. So the stale rows follow that one by 1 ns.
    fn lose_after_last(&mut self, cause: String, books: &mut Books) {
        books.now.sequence = books.now.sequence.saturating_add(1);
        books.now.capture_ns = books.now.capture_ns.saturating_add(1);
        let Moment { sequence, capture_ns, .. } = books.now;
        let Window { first, last, times, is_before_late } = self.window;
        if sequence > last && !is_before_late && times.is_none_or(|(_, to_ns)| to_ns < capture_ns) {
            return;
        }
        if first.is_some_and(|first| first <= sequence) && times.is_none_or(|(from_ns, _)| from_ns <= capture_ns) {
            books.begin_selection();
        }
        self.lose(cause, books);
    }

    #[cold]
    fn lose(&mut self, cause: String, books: &mut Books) {
        books.lose(self.venue.has_ordered_times().then_some(books.now.time_ns), cause.into());
        if let Venue::Cme(cme) = &mut self.venue {
            cme.lose();
        }
    }
}
