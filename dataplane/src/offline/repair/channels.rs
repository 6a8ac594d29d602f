//! Pairs the source's channels with those of the store, and finds a source whose clock is far off.
//!
//! A repair adds to no other channel, because the store would expect that one on each later day.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::Path;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_feed::channels::known::KnownChannel;
use sluice_runtime::config::capture::protocols::own_form;
use sluice_store::coverage::{Channel, Report, Span, addresses};
use sluice_store::parse_key;
use sluice_store::read::catalog::Catalog;
use sluice_store::read::known_channels;
use sluice_store::repair::difference::runs::{Run, Runs, Stretch, common, count, widened};
use sluice_store::repair::difference::window::{OVERLAP, Overlap};
use sluice_store::streams::descriptions;
use sluice_store::streams::undescribed;

use super::offer::{OfferedChannel, shares_group};
use super::sample::{self, Agreement, Clock};
use super::source::{Request, Source};
use crate::offline::arbitrate::error::MergeError;

/// The least equal messages that prove a copy. Different channels can begin their day with the same few messages.
const EQUAL_MIN: usize = 4;
/// A clock in local time is at most 14 hours from UTC.
const OFFSET_NS_MAX: i64 = 15 * 3_600 * NANOS_PER_SECOND;
/// So many runs of a channel are searched for common messages, the longest first.
const SEARCHED_RUNS: usize = 16;

/// A channel of the source that the store has too.
pub(super) struct Pair {
    pub offered: OfferedChannel,
    /// The store's groups of the channel.
    pub groups: String,
    /// Its protocol in the store, and its number in the keys of new streams. `None`: the streams keep the source's keys.
    pub stored_as: Option<(String, u16)>,
    /// That number for each protocol and description that the channel has had in the store.
    pub numbers: HashMap<Protocol, u16>,
    /// The names of the store's channels that have the same groups and sessions, but belong to other feeds.
    twins: Vec<String>,
}

impl Pair {
    /// For a store without any channel.
    pub fn unchanged(offered: OfferedChannel) -> Pair {
        Pair { groups: offered.groups.clone(), offered, stored_as: None, numbers: HashMap::new(), twins: Vec::new() }
    }

    /// Whether a channel of the store's verdict is this one.
    pub fn has(&self, own: &Channel) -> bool {
        if !own.groups.is_empty() {
            let number = |name: &str| session_of(name).map(name_of);
            let is_twin = self.twins.iter().any(|twin| number(twin) == number(&own.channel));
            return shares_group(&own.groups, &self.groups) && !is_twin;
        }
        let name = self.stored_as.clone().or_else(|| self.offered.sessions().next().map(name_of));
        name.is_some() && newest_session(own).map(name_of) == name
    }

    pub fn spans_in<'a>(&self, report: &'a Report) -> impl Iterator<Item = &'a Span> {
        report.channels.iter().filter(|own| self.has(own)).flat_map(|own| &own.spans)
    }
}

fn name_of(session: SessionKey) -> (String, u16) {
    (session.protocol.name().into(), session.group())
}

fn newest_session(channel: &Channel) -> Option<SessionKey> {
    session_of(&channel.channel)
}

fn session_of(name: &str) -> Option<SessionKey> {
    Some(parse_key(&format!("{name}/r0"))?.0)
}

/// A channel of the store.
struct Own<'a> {
    channel: &'a Channel,
    /// Also those that it had earlier.
    groups: BTreeSet<SocketAddr>,
    stored_as: Option<(String, u16)>,
    numbers: HashMap<Protocol, u16>,
    runs: Runs,
    sessions: BTreeSet<SessionKey>,
}

impl<'a> Own<'a> {
    fn new(channel: &'a Channel, known: &[KnownChannel]) -> Own<'a> {
        let newest = newest_session(channel);
        let mut groups: BTreeSet<SocketAddr> = addresses(&channel.groups).filter_map(|to| to.parse().ok()).collect();
        let sharing = Vec::from_iter(known.iter().filter(|known| known.all_groups().any(|own| groups.contains(own))));
        let fitting =
            sharing.iter().copied().filter(|known| newest.is_none_or(|own| own.protocol.name() == known.protocol));
        // Two feeds can have the same groups.
        let known =
            fitting.max_by_key(|known| (!known.feed.is_empty(), newest.is_some_and(|own| own.group() == known.number)));
        groups.extend(known.into_iter().flat_map(KnownChannel::all_groups));

        let stored_as = known.map(|known| (known.protocol.clone(), known.number)).or(newest.map(name_of));
        let runs = Runs::of_spans(channel.spans.iter(), 0);
        let sessions = runs.all().iter().filter_map(|run| run.session).collect();

        // A later entry wins. A configured protocol counts before its first packet.
        let of_runs = runs.all().iter().filter_map(|run| run.session).map(|own| (own.protocol, own.group()));
        let configured =
            sharing.iter().filter(|known| !known.feed.is_empty()).map(|known| (&known.protocol, known.number));
        let named = configured.chain(stored_as.iter().map(|(name, number)| (name, *number)));
        let numbers =
            of_runs.chain(named.filter_map(|(name, number)| Some((descriptions::named(name)?, number)))).collect();
        Own { channel, groups, stored_as, numbers, runs, sessions }
    }

    /// Whether another feed has stored one of its sessions from the same groups.
    fn is_twin_of(&self, other: &Own<'_>) -> bool {
        let is_shared = |own: &SessionKey| other.sessions.iter().any(|theirs| theirs.in_group(0) == own.in_group(0));
        self.stored_as != other.stored_as
            && shares_group(&self.channel.groups, &other.channel.groups)
            && self.sessions.iter().any(is_shared)
    }

    fn has_group_of(&self, offered: &OfferedChannel) -> bool {
        addresses(&offered.groups).any(|group| group.parse().is_ok_and(|group| self.groups.contains(&group)))
    }

    fn has_protocol_of(&self, offered: &OfferedChannel) -> bool {
        let has_name = |session: SessionKey| self.numbers.keys().any(|own| own.name() == session.protocol.name());
        offered.sessions().next().is_none() || offered.sessions().any(has_name)
    }

    /// A recorded ring and the first releases have no groups. Otherwise only the packets of IEX-TP name their channel.
    fn has_name_of(&self, offered: &OfferedChannel) -> bool {
        let lacks_groups = self.groups.is_empty() || offered.groups.is_empty();
        offered.sessions().any(|session| {
            let is_same = |own: &SessionKey| match session.protocol {
                Protocol::IexTp => {
                    own.protocol == Protocol::IexTp
                        && (own.protocol_id, own.channel) == (session.protocol_id, session.channel)
                }
                _ => lacks_groups && own.channel == session.channel && name_of(*own) == name_of(session),
            };
            self.sessions.iter().any(is_same)
        })
    }
}

/// The source's channels, sorted by what a repair does with them.
#[derive(Default)]
pub(super) struct Paired {
    pub pairs: Vec<Pair>,
    pub others: Vec<OfferedChannel>,
    /// They have groups of the store, but another protocol.
    pub misread: Vec<OfferedChannel>,
}

/// `whole` is the store's verdict for all time. A `named` built-in protocol is taken even if the store has another one.
pub(super) fn pair(
    offered: Vec<OfferedChannel>,
    source: &mut Source,
    store: &Path,
    whole: &Report,
    named: Option<Protocol>,
) -> Result<Paired, MergeError> {
    let known = known_channels::known(store).map_err(MergeError::Store)?.channels;
    let own = Vec::from_iter(whole.channels.iter().map(|channel| Own::new(channel, &known)));

    // For each offered channel, the index of the store's one. Groups count most, then contents, and then names.
    let by_groups = |offered| {
        (0..own.len()).filter(|&at| own[at].has_group_of(offered)).max_by_key(|&at| own[at].has_protocol_of(offered))
    };
    let mut found = Vec::from_iter(offered.iter().map(by_groups));
    choose_among_twins(&offered, &own, &mut found, source, store)?;
    if source.is_local() {
        pair_by_contents(&offered, &own, &mut found, source, store)?;
    }
    pair_by_names(&offered, &own, &mut found);

    let mut paired = Paired::default();
    for (offered, found) in offered.into_iter().zip(found) {
        let twins = own.iter().filter(|other| found.is_some_and(|at| own[at].is_twin_of(other)));
        let twins = twins.map(|other| other.channel.channel.clone()).collect();
        match found.map(|at| &own[at]) {
            None => paired.others.push(offered),
            Some(own) if own.has_protocol_of(&offered) => {
                paired.pairs.push(Pair {
                    offered,
                    groups: own.channel.groups.clone(),
                    stored_as: own.stored_as.clone(),
                    numbers: own.numbers.clone(),
                    twins,
                });
            }
            // A user's own description can be the same protocol under another name, whose messages would be stored twice.
            Some(own)
                if offered.sessions().all(|session| Some(session.protocol) == named)
                    && own.numbers.keys().chain(&named).all(|&protocol| own_form(protocol).is_none())
                    && !own.runs.all().iter().any(|run| undescribed::is_undescribed(&run.key)) =>
            {
                paired.pairs.push(Pair::unchanged(offered));
            }
            Some(_) => paired.misread.push(offered),
        }
    }
    Ok(paired)
}

/// Two feeds can have the same groups on different interfaces or VLANs. Then the messages show which of them a source has.
/// If both have these messages, each channel of the source goes to another one, and a single channel to the one with a loss.
fn choose_among_twins(
    offered: &[OfferedChannel],
    own: &[Own<'_>],
    found: &mut [Option<usize>],
    source: &mut Source,
    store: &Path,
) -> Result<(), MergeError> {
    for (index, channel) in offered.iter().enumerate() {
        let Some(first) = found[index] else { continue };
        let twins = Vec::from_iter((0..own.len()).filter(|&at| at == first || own[at].is_twin_of(&own[first])));
        if twins.len() == 1 {
            continue;
        }

        let is_single = offered.iter().filter(|other| own[first].has_group_of(other)).count() == 1;
        let mut ranks = Vec::new();
        for at in twins {
            let (mut is_copy, mut differs) = (false, false);
            if let Some(meeting) = Meeting::best(channel, &own[at].runs) {
                let sample = sample::read(source, &[meeting.request])?.remove(0);
                let agreement = Agreement::of(&sample.messages, &Catalog::new(store), &meeting.overlap)?;
                (is_copy, differs) = (meeting.is_proved_by(&agreement), agreement.different > 0);
            }

            let is_free = !found[..index].contains(&Some(at));
            let has_loss = is_single && own[at].channel.spans.iter().any(|span| span.cause.is_incomplete());
            let has_name = channel.sessions().any(|session| own[at].sessions.contains(&session));
            ranks.push((is_copy, !differs, is_free, has_loss, has_name, at));
        }
        found[index] = ranks.into_iter().max().map(|(.., at)| at);
    }
    Ok(())
}

/// A common session decides first, because the channels of two feeds can have the same number.
fn pair_by_names(offered: &[OfferedChannel], own: &[Own<'_>], found: &mut [Option<usize>]) {
    for needs_session in [true, false] {
        for (index, offered) in offered.iter().enumerate() {
            if found[index].is_some() {
                continue;
            }
            let fitting = (0..own.len()).filter(|&at| {
                let has_session = || offered.sessions().any(|session| own[at].sessions.contains(&session));
                let is_free = offered.groups.is_empty() || !found.contains(&Some(at));
                is_free && own[at].has_name_of(offered) && (!needs_session || has_session())
            });
            if let [only] = Vec::from_iter(fitting)[..] {
                found[index] = Some(only);
            }
        }
    }
}

/// Finds the other line of a channel, which has other groups.
fn pair_by_contents(
    offered: &[OfferedChannel],
    own: &[Own<'_>],
    found: &mut [Option<usize>],
    source: &mut Source,
    store: &Path,
) -> Result<(), MergeError> {
    let free = Vec::from_iter((0..own.len()).filter(|&at| !found.contains(&Some(at))));
    let mut candidates = Vec::new();
    for (index, offered) in offered.iter().enumerate().filter(|(index, _)| found[*index].is_none()) {
        candidates.extend(free.iter().filter_map(|&at| Some((index, at, Meeting::best(offered, &own[at].runs)?))));
    }

    let requests = Vec::from_iter(candidates.iter().map(|(.., meeting)| meeting.request));
    let stored = Catalog::new(store);
    let mut copies = HashMap::<usize, Vec<usize>>::new();
    for ((index, at, meeting), sample) in candidates.iter().zip(sample::read(source, &requests)?) {
        if meeting.is_proved_by(&Agreement::of(&sample.messages, &stored, &meeting.overlap)?) {
            copies.entry(*index).or_default().push(*at);
        }
    }

    for (&index, of_store) in &copies {
        if let [only] = of_store[..]
            && copies.values().filter(|others| others.contains(&only)).count() == 1
        {
            found[index] = Some(only);
        }
    }
    Ok(())
}

/// Numbers that a run of the source and a stored run of about the same time both have.
struct Meeting<'a> {
    request: Request<'a>,
    overlap: Overlap,
    /// If they are copies, their clocks differ by at least so much more than a plan allows.
    excess_ns: i64,
}

impl<'a> Meeting<'a> {
    fn best(offered: &'a OfferedChannel, stored: &Runs) -> Option<Meeting<'a>> {
        let mut longest = Vec::from_iter(offered.runs.all());
        longest.sort_by_key(|run| std::cmp::Reverse(run.length_ns()));

        let meetings = longest.into_iter().take(SEARCHED_RUNS).flat_map(|run| {
            let near = stored.within(widened(run.times, OFFSET_NS_MAX)).filter(|own| own.has_session_of(run));
            near.filter_map(move |own| Meeting::of(offered, run, own))
        });
        meetings.min_by_key(|meeting| (meeting.excess_ns, OVERLAP - count(meeting.overlap.numbers)))
    }

    fn of(offered: &'a OfferedChannel, run: &'a Run, own: &Run) -> Option<Meeting<'a>> {
        let both = || {
            run.stretches.iter().flat_map(|&theirs| own.stretches_in(theirs.numbers).map(move |ours| (theirs, ours)))
        };
        let apart_ns = both().map(|(theirs, ours)| theirs.apart_ns(ours)).max().filter(|&ns| ns <= OFFSET_NS_MAX)?;

        let shared = |(theirs, ours): &(Stretch, Stretch)| common(theirs.numbers, ours.numbers).map(count);
        let (theirs, ours) = both().max_by_key(shared)?;
        let overlap = Overlap::last((&own.key, ours), theirs)?;
        let request = Request::new(offered, run, overlap.numbers);
        Some(Meeting { request, overlap, excess_ns: (apart_ns - run.slack_ns(own)).max(0) })
    }

    fn is_proved_by(&self, agreement: &Agreement) -> bool {
        // Where a packet is stored as one record, a whole overlap can have only two records with bytes.
        let least = if count(self.overlap.numbers) == OVERLAP { 1 } else { EQUAL_MIN };
        agreement.different == 0 && agreement.equal() >= least
    }
}

/// How far the source's clock is ahead, if that keeps the plan from finding the copies of its runs. Otherwise 0, and it reads nothing.
pub(super) fn clock_offset(
    pairs: &[Pair],
    source: &mut Source,
    store: &Path,
    whole: &Report,
) -> Result<i64, MergeError> {
    let meetings = pairs.iter().filter_map(|pair| {
        let stored = Runs::of_spans(pair.spans_in(whole), 0);
        let meeting = Meeting::best(&pair.offered, &stored)?;

        // The loops of a snapshot group can all be equal, so they show no offset.
        let Request { run, numbers, .. } = meeting.request;
        let has_numbers = |other: &&Run| other.has_session_of(run) && other.stretches_in(numbers).next().is_some();
        let loops = |runs: &Runs| runs.within(widened(run.times, OFFSET_NS_MAX)).filter(has_numbers).nth(3).is_some();
        (!loops(&stored) && !loops(&pair.offered.runs)).then_some(meeting)
    });
    let suspect =
        meetings.filter(|meeting| meeting.excess_ns > 0).max_by_key(|meeting| count(meeting.request.run.numbers()));
    let Some(meeting) = suspect else { return Ok(0) };

    let sample = sample::read(source, &[meeting.request])?.remove(0);
    let agreement = Agreement::of(&sample.messages, &Catalog::new(store), &meeting.overlap)?;
    Ok(match (meeting.is_proved_by(&agreement), agreement.clock()) {
        (true, Clock::Offset(offset_ns)) => offset_ns,
        _ => 0,
    })
}
