//! Follows a channel across a new name or a corrected description of its protocol, which give its streams other keys.
//!
//! The new sessions become later sessions of the old channel. So a channel that is silent after the change is still expected.

use std::collections::{BTreeMap, HashMap};

use sluice_base::wire::framing::form::Form;
use sluice_base::wire::framing::segment::{Protocol, SessionKey};

use super::facts::{CapturePeriod, Question};
use super::session::Session;
use crate::streams::keys::protocol_of;
use crate::{parse_key, session_key, without_run};

/// The sessions on some groups that have one channel id. Those that send at the same time are still different channels.
pub(super) struct Family {
    /// The name in the keys of its latest session.
    pub protocol: String,
    /// By their first packets.
    pub sessions: Vec<Session>,
    /// `None` if no description reads its key.
    latest: Option<SessionKey>,
    /// The first packet of that session.
    latest_ns: i64,
}

/// Sorts the sessions of the same groups. `periods` are in order.
pub(super) fn families(sessions: Vec<Session>, periods: &[CapturePeriod], question: &Question) -> Vec<Family> {
    let mut by_id = BTreeMap::<_, Vec<Session>>::new();
    for session in sessions {
        let id = read_key(&session, periods).map(|key| (key.message_protocol(), key.channel));
        by_id.entry((protocol_of(&session.key).to_owned(), id)).or_default().push(session);
    }

    let mut all = Vec::from_iter(by_id.into_iter().map(|((name, _), sessions)| Family::new(name, sessions, periods)));
    if all.iter().any(|family| family.description() != all[0].description()) {
        join_with_successors(&mut all, periods, question);
    }

    for family in &mut all {
        family.sessions.sort_by(|a, b| {
            (a.times.from_ns, a.first, a.next, &a.key).cmp(&(b.times.from_ns, b.first, b.next, &b.key))
        });
    }
    all
}

/// An earlier release has kept no description. If only the name has changed since then, the present one reads the key.
fn read_key(session: &Session, periods: &[CapturePeriod]) -> Option<SessionKey> {
    let renamed = || {
        let present = periods.last()?.protocol.filter(|_| session.keeps_marks)?;
        parse_key(&session.key.replacen(protocol_of(&session.key), present.name(), 1))
    };
    Some(parse_key(&session.key).or_else(renamed)?.0)
}

fn form_of(protocol: Protocol) -> Option<&'static Form> {
    if let Protocol::Described(plan) = protocol { Some(plan.get().form()) } else { None }
}

fn has_channel_id(protocol: Protocol) -> bool {
    form_of(protocol).map_or(matches!(protocol, Protocol::IexTp | Protocol::T7Fast), |form| !form.channel.is_none())
}

/// The periods in which a session has begun, ended or run.
fn periods_of<'a>(session: &Session, periods: &'a [CapturePeriod]) -> &'a [CapturePeriod] {
    let begun = &periods[..periods.partition_point(|period| period.times.from_ns <= session.times.to_ns)];
    &begun[begun.partition_point(|period| period.times.to_ns < session.times.from_ns)..]
}

/// Moves the sessions of each family to the next one that has replaced it.
fn join_with_successors(all: &mut [Family], periods: &[CapturePeriod], question: &Question) {
    // A flag that leaves out an old name must not leave out the new channel.
    let names = Vec::from_iter(question.without.iter().chain(&question.quiet).map(String::as_str));
    let is_named = |own: &Session| names.contains(&own.key.as_str()) || names.contains(&without_run(&own.key));

    let mut order = Vec::from_iter(0..all.len());
    order.sort_by_key(|&at| all[at].latest_ns);
    let mut by_id = HashMap::<Option<u32>, Vec<usize>>::new();
    order.iter().for_each(|&at| by_id.entry(all[at].channel_id()).or_default().push(at));

    for &old in &order {
        let candidates = match all[old].channel_id() {
            None => [Some(&order), None],
            id => [by_id.get(&id), by_id.get(&None)],
        };
        let successors = candidates.into_iter().flatten().flatten().filter(|&&at| all[at].replaces(&all[old], periods));
        let Some(&new) = successors.min_by_key(|&&at| all[at].latest_ns) else { continue };

        if !all[old].sessions.iter().any(is_named) {
            let sessions = std::mem::take(&mut all[old].sessions);
            all[new].take(sessions, periods);
        }
    }
}

impl Family {
    fn new(protocol: String, sessions: Vec<Session>, periods: &[CapturePeriod]) -> Family {
        let latest = sessions.iter().max_by_key(|session| session.times.from_ns).expect("a family has a session");
        Family { protocol, latest: read_key(latest, periods), latest_ns: latest.times.from_ns, sessions }
    }

    fn description(&self) -> (&str, Option<Protocol>) {
        (&self.protocol, self.latest.map(|key| key.protocol))
    }

    fn channel_id(&self) -> Option<u32> {
        self.latest.filter(|key| has_channel_id(key.protocol)).map(|key| key.channel)
    }

    fn replaces(&self, old: &Family, periods: &[CapturePeriod]) -> bool {
        // Raw frames have no rules.
        let is_feed = old.sessions.iter().all(|session| session.rules.is_some());
        if !is_feed
            || self.latest.is_none()
            || self.latest_ns <= old.latest_ns
            || self.description() == old.description()
        {
            return false;
        }

        // An import can have detected a wrong protocol. So only a configuration gives a channel another name.
        let mut configured =
            self.sessions.iter().flat_map(|own| periods_of(own, periods)).filter_map(|own| own.protocol);
        self.protocol == old.protocol || configured.any(|protocol| protocol.name() == self.protocol)
    }

    /// Adds older sessions. They get the ids of this description, because a numbering can continue across the change.
    fn take(&mut self, sessions: Vec<Session>, periods: &[CapturePeriod]) {
        let own = self.latest.expect("only a known description replaces another");
        for mut session in sessions {
            // Two old channels must not get one id, or one would prove the time of the other.
            let stays_apart = |old: &SessionKey| {
                (has_channel_id(own.protocol) || !has_channel_id(old.protocol))
                    && own.protocol.names_session() == old.protocol.names_session()
            };
            if let Some(old) = read_key(&session, periods).filter(stays_apart) {
                session.id = session_key(&SessionKey { session: old.session, ..own }.in_group(0));
            }
            self.sessions.push(session);
        }
    }
}

/// For each channel of a family: the time from which it is no longer expected.
///
/// A wrong `channel` or `session` divides one channel into several. After the correction, only one of them continues.
pub(super) fn ends(channels: &[Vec<Session>], periods: &[CapturePeriod]) -> Vec<Option<i64>> {
    let last_periods = Vec::from_iter(channels.iter().map(|sessions| periods_of(sessions.last()?, periods).last()));
    let newest = last_periods.iter().flatten().max_by_key(|period| period.times).and_then(|period| period.protocol);

    let end = |last: &Option<&CapturePeriod>| {
        let old = form_of((*last)?.protocol?)?;
        let joins = |new: &Form| {
            (!old.channel.is_none() && new.channel.is_none()) || (!old.session.is_none() && old.session != new.session)
        };
        newest.and_then(form_of).filter(|new| joins(new))?;

        let mut later = periods.iter().filter(|period| Some(period.times) > last.map(|last| last.times));
        Some(later.find(|period| period.protocol.and_then(form_of).is_some_and(joins))?.times.from_ns)
    };
    last_periods.iter().map(end).collect()
}
