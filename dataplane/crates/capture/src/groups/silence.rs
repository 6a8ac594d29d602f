//! The rule for silence: a member of a set is silent when the others were live for some time without it. No I/O.
//!
//! The verdict applies it to the groups of a side, and a store's manifest to the channels of a feed.

use sluice_runtime::config::capture::protocols::SILENT_HEARTBEATS;

/// One member at one check.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    /// A packet came since the last check.
    pub has_sent: bool,
    /// No packet is expected.
    pub is_excused: bool,
}

pub(super) struct Silences {
    after_ns: i64,
    /// The last check that found a packet of any member.
    live_ns: Option<i64>,
    /// For each member, how long the others were live since its last packet.
    alone_ns: Vec<i64>,
}

impl Silences {
    pub fn new(members: usize, after_ns: i64) -> Silences {
        Silences { after_ns, live_ns: None, alone_ns: vec![0; members] }
    }

    /// Takes each member's activity. `now_ns` is monotonic.
    pub fn check(&mut self, now_ns: i64, members: impl Iterator<Item = Activity> + Clone) {
        let is_live = members.clone().any(|member| member.has_sent);
        let before_ns = if is_live { self.live_ns.replace(now_ns) } else { None };
        // A pause of all members, such as a night, counts only as one heartbeat.
        let step_ns = before_ns.map_or(0, |before_ns| (now_ns - before_ns).min(self.after_ns / SILENT_HEARTBEATS));
        for (alone_ns, member) in self.alone_ns.iter_mut().zip(members) {
            *alone_ns = if member.has_sent || member.is_excused { 0 } else { *alone_ns + step_ns };
        }
    }

    /// For how long a member is silent, if it is.
    pub fn of(&self, member: usize) -> Option<i64> {
        Some(self.alone_ns[member]).filter(|alone_ns| *alone_ns >= self.after_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which member 1 is silent. `sends` gets a member and a second.
    fn silent_at(after: i64, excused_until: i64, sends: impl Fn(i64, i64) -> bool) -> Option<i64> {
        let mut silences = Silences::new(2, after);
        (0..100_000).find(|&now| {
            let activity = |member| Activity { has_sent: sends(member, now), is_excused: now <= excused_until };
            silences.check(now, (0..2).map(activity));
            silences.of(1).is_some()
        })
    }

    #[test]
    fn only_the_time_beside_live_members_counts() {
        assert_eq!(silent_at(10, 0, |member, now| member == 0 || now <= 5), Some(15));
        assert_eq!(silent_at(10, 0, |member, now| member == 0 && now >= 500), Some(510), "it never came");
        assert_eq!(silent_at(10, 700, |member, _| member == 0), Some(710), "from the opening");
        assert_eq!(silent_at(90, 0, |member, now| member == 0 && now % 30 == 0), Some(90), "beside heartbeats");
        let by_day = |member, now| !(900..50_011).contains(&now) && (member == 0 || now % 30 == 0);
        assert_eq!(silent_at(90, 0, by_day), None, "slow heartbeats around a night");
    }
}
