//! Compares the channels of the data with those that the user has listed. A channel that is missing entirely shows no gap.

use std::collections::HashMap;
use std::net::SocketAddr;

use sluice_base::units::{Side, counted};

use super::channels::{Channel, addresses};
use super::facts::{Facts, Question};

/// Most channels that the warning names.
const NAMED_MAX: usize = 5;

/// The indexes of the channels that have each group.
struct Owners(HashMap<SocketAddr, Vec<usize>>);

impl Owners {
    fn new(channels: &[Channel]) -> Owners {
        let mut owners = HashMap::<_, Vec<_>>::new();
        for (index, channel) in channels.iter().enumerate() {
            groups_of(channel).into_iter().for_each(|group| owners.entry(group).or_default().push(index));
        }
        Owners(owners)
    }

    fn of<'a>(&'a self, groups: &'a [SocketAddr]) -> impl Iterator<Item = usize> + 'a {
        groups.iter().filter_map(|group| self.0.get(group)).flatten().copied()
    }
}

/// A channel that should be there.
struct Listed {
    groups: Vec<SocketAddr>,
    /// The index of a channel of the same feed that the data has.
    sibling: usize,
    is_required: bool,
}

pub(super) fn groups_of(channel: &Channel) -> Vec<SocketAddr> {
    addresses(&channel.groups).filter_map(|group| group.parse().ok()).collect()
}

/// Adds each required channel that has no packet, so that it fails as it does in a live store. Returns a warning about the others.
pub(super) fn expect(channels: &mut Vec<Channel>, facts: &Facts, question: &Question) -> Option<String> {
    // A live store knows its own configuration, and the file can be that of another host.
    if channels.is_empty() || channels.iter().any(Channel::is_live) {
        return None;
    }

    let mut owners = Owners::new(channels);
    let mut not_required = Vec::new();
    for Listed { groups, sibling, is_required } in listed(&owners, facts, question) {
        if let Some(earliest) = owners.of(&groups).min_by_key(|&index| channels[index].since_ns) {
            // Otherwise it would not be expected on the dates before its first packet.
            channels[earliest].since_ns.take_if(|_| is_required);
            continue;
        }

        let sides = (0..).zip(&groups).map(|(side, group)| format!("{}={group}", Side(side)));
        let protocol = channels[sibling].protocol.clone();
        let absent = Channel { protocol, groups: Vec::from_iter(sides).join(" "), ..Channel::default() };
        if is_required {
            owners.0.extend(groups.iter().map(|group| (*group, vec![channels.len()])));
            channels.push(absent);
        } else if !absent.is_among(&question.without) && !is_quiet(&absent, question) {
            not_required.push(groups[0]);
        }
    }

    let named = Vec::from_iter(not_required.iter().take(NAMED_MAX).map(SocketAddr::to_string)).join(", ");
    let more = if not_required.len() > NAMED_MAX { " and more" } else { "" };
    let count = counted(not_required.len() as u64, "channel");
    (!not_required.is_empty())
        .then(|| format!("the verdict does not cover {count} that --hours lists, but the data lacks: {named}{more}"))
}

/// The channels of each feed in `--hours` of which the data has one, and those of `--pair`.
fn listed(owners: &Owners, facts: &Facts, question: &Question) -> Vec<Listed> {
    let mut all = Vec::new();
    for feed in question.hours.iter().flat_map(|site| site.channels()) {
        let Some(sibling) = feed.iter().find_map(|groups| owners.of(groups).next()) else { continue };
        all.extend(feed.into_iter().map(|groups| Listed { groups, sibling, is_required: facts.is_delivery }));
    }
    all.extend(facts.pairs.iter().map(|pair| Listed { groups: pair.into(), sibling: 0, is_required: true }));
    all
}

/// Whether `--quiet-group` or the setting `quiet` in `--hours` names the channel.
pub(super) fn is_quiet(channel: &Channel, question: &Question) -> bool {
    channel.is_among(&question.quiet) || question.hours.as_ref().is_some_and(|site| site.is_quiet(&groups_of(channel)))
}
