//! For how long an end mark excuses the silence of its group. No I/O.

use sluice_runtime::values::day::DAY_NS;

/// The present session of one group. Times are those of checks, and monotonic.
#[derive(Default)]
pub(super) struct Session {
    streams: u64,
    began_ns: Option<i64>,
    marked_ns: Option<i64>,
    /// The feed has gone on to its next trading day.
    is_old: bool,
}

/// The feed begins a trading day.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct NewDay {
    /// The time of the end mark before it, if there was one.
    after_ns: Option<i64>,
}

impl Session {
    /// Takes the group's streams since the start. Each session after its first one begins a day.
    pub fn check(&mut self, now_ns: i64, streams: u64, is_marked: bool) -> Option<NewDay> {
        let before = std::mem::replace(&mut self.streams, streams);
        self.began_ns = self.began_ns.or((streams > 0).then_some(now_ns));
        if is_marked {
            self.marked_ns.get_or_insert(now_ns);
        } else if self.marked_ns.is_some() || (1..streams).contains(&before) {
            (self.began_ns, self.is_old) = (Some(now_ns), false);
            return Some(NewDay { after_ns: self.marked_ns.take() });
        }
        None
    }

    /// Channels can roll over in turn. So a session also gets old if it ran through the whole break of another one.
    pub fn pass(&mut self, now_ns: i64, day: NewDay) {
        // The first packet after a night can be the end mark itself.
        let was_marked = self.marked_ns.is_some_and(|marked_ns| marked_ns < now_ns);
        self.is_old |= was_marked || (self.began_ns.is_some() && self.began_ns < day.after_ns);
    }

    /// Without trading hours, the next session is due 24 hours after this one began. So a feed that stays dead is noticed.
    /// With hours it is due at the next opening. Hours without a pause have none, so they allow 24 hours after the end mark.
    pub fn expire(&mut self, now_ns: i64, has_hours: bool) {
        let since_ns = if has_hours { self.marked_ns } else { self.marked_ns.and(self.began_ns) };
        self.is_old |= since_ns.is_some_and(|since_ns| now_ns - since_ns >= DAY_NS);
    }

    pub fn has_ended(&self) -> bool {
        self.marked_ns.is_some() && !self.is_old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_NS: i64 = DAY_NS / 24;

    /// The first hour at which a session from hour 1 to hour 9 no longer counts as ended.
    fn due_at(has_hours: bool) -> Option<i64> {
        let mut session = Session::default();
        (1..100).find(|&hour| {
            session.check(hour * HOUR_NS, 1, hour >= 9);
            session.expire(hour * HOUR_NS, has_hours);
            hour >= 9 && !session.has_ended()
        })
    }

    #[test]
    fn an_end_mark_excuses_a_feed_for_one_night() {
        assert_eq!(due_at(false), Some(1 + 24));
        assert_eq!(due_at(true), Some(9 + 24), "if the hours have no pause");
    }
}
