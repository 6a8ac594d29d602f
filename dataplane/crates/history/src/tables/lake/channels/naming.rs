//! Gives the channels of each segment their positions in the lake.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::samples::{self, Relation, SampleFiles, Sampled};
use super::{KnownGroups, Positions};
use crate::store::scan::ScanMode;
use crate::store::streams::groups::of_answer;
use crate::store::{Answer, Reader, StoreError, parse_key, session_key};
use crate::tables::lake::{Lake, LakeError};
use crate::wire::framing::segment::SessionKey;

/// How often two hosts that name a new channel at the same time try to agree.
const ATTEMPTS: usize = 4;

pub struct Naming<'a> {
    lake: &'a Lake,
    box_name: &'a str,
    known: KnownGroups,
    /// The groups of the input's streams, by their keys.
    groups: HashMap<String, Vec<SocketAddr>>,
}

/// The names of the streams of a segment, by their keys.
pub struct Names {
    pub by_key: HashMap<String, String>,
    /// Two streams of the lake that have the messages of one of its channels.
    pub twins: Option<String>,
}

/// A channel of the segment.
struct Channel {
    key: SessionKey,
    /// The places of its streams in the reader.
    runs: Vec<usize>,
}

/// The positions of the channels that are its copies, and of those that differ from it.
#[derive(Default)]
struct Evidence {
    copies: BTreeSet<u16>,
    others: BTreeSet<u16>,
}

impl<'a> Naming<'a> {
    pub fn new(lake: &'a Lake, box_name: &'a str, answer: &mut Answer) -> Result<Naming<'a>, LakeError> {
        let groups = of_answer(answer).into_iter().map(|groups| groups.sides().map(|(_, group)| group).collect());
        let groups = answer.streams().iter().map(|stream| stream.key.clone()).zip(groups).collect();
        Ok(Naming { lake, box_name, known: lake.groups(box_name)?, groups })
    }

    /// Names the streams of a segment, and stores its samples and its groups.
    pub fn names(&mut self, segment: &Path, name: &str) -> Result<Names, LakeError> {
        let mut reader = Reader::open_part(segment, ScanMode::Index, None)?;
        let (channels, mut sampled) = self.channels(&mut reader)?;
        let files = SampleFiles::new(self.lake, &format!("{}_{name}", self.box_name), &sampled);
        let mut written = None;
        // Of two hosts that write and then read, at least one sees the other.
        for attempt in 0.. {
            let others = files.others()?;
            let evidence = self.evidence(&mut reader, &channels, &sampled, &others)?;
            let positions = self.positions(&channels, &sampled, &evidence);
            if written.as_ref() == Some(&positions) {
                self.keep_groups(&sampled)?;
                return Ok(names(&reader, &channels, &positions, &evidence));
            }
            match attempt {
                0 => {}
                ATTEMPTS => break,
                // Otherwise each could take the position of the other.
                _ if uuid::Uuid::new_v4().as_bytes()[0] < 128 => {
                    std::thread::sleep(Duration::from_millis(200));
                    continue;
                }
                _ => {}
            }
            sampled.iter_mut().zip(&positions).for_each(|(channel, position)| channel.position = *position);
            files.write(&sampled)?;
            written = Some(positions);
        }
        let what = format!("another conversion names the same channels in {} now: try again", self.lake.name());
        Err(StoreError::Unsupported(what).into())
    }

    fn channels(&self, reader: &mut Reader) -> Result<(Vec<Channel>, Vec<Sampled>), StoreError> {
        let mut all: BTreeMap<String, (Channel, Sampled)> = BTreeMap::new();
        for place in 0..reader.streams().len() {
            let full = &reader.streams()[place].key;
            let Some((key, _)) = parse_key(full) else { continue };
            let (channel, sampled) = all.entry(session_key(&key)).or_insert_with(|| {
                let (session, groups, samples) = (session_key(&key.in_group(0)), Vec::new(), Vec::new());
                (Channel { key, runs: Vec::new() }, Sampled { session, position: key.group(), groups, samples })
            });
            sampled.groups.extend(self.groups.get(full).into_iter().flatten());
            sampled.groups.sort_unstable();
            sampled.groups.dedup();
            sampled.samples.extend(samples::take(reader, place)?);
            channel.runs.push(place);
        }
        Ok(all.into_values().unzip())
    }

    fn evidence(
        &self,
        reader: &mut Reader,
        channels: &[Channel],
        sampled: &[Sampled],
        others: &[Sampled],
    ) -> Result<Vec<Evidence>, StoreError> {
        let own_groups: BTreeSet<&SocketAddr> = sampled.iter().flat_map(|own| &own.groups).collect();
        let mut by_session: HashMap<&str, Vec<&Sampled>> = HashMap::new();
        others.iter().for_each(|other| by_session.entry(&other.session).or_default().push(other));
        let mut all = Vec::new();
        for (channel, own) in channels.iter().zip(sampled) {
            let (mut evidence, during) = (Evidence::default(), samples::times(own.samples.iter()));
            for other in by_session.get(own.session.as_str()).into_iter().flatten() {
                let is_own = other.groups.iter().any(|group| own.groups.contains(group));
                let is_of_neighbour = !is_own && other.groups.iter().any(|group| own_groups.contains(group));
                if is_of_neighbour || evidence.copies.contains(&other.position) {
                    continue;
                }
                match samples::relation(reader, (&channel.runs, during), &other.samples)? {
                    Relation::Copy => _ = evidence.copies.insert(other.position),
                    // A numbering that begins again differs too. So it takes other groups to show another channel.
                    Relation::Other if !is_own && !own.groups.is_empty() && !other.groups.is_empty() => {
                        evidence.others.insert(other.position);
                    }
                    Relation::Other | Relation::Unknown => {}
                }
            }
            all.push(evidence);
        }
        Ok(all)
    }

    /// Each channel gets the position of its copy; else that of its groups; else its own or the next one that is free.
    fn positions(&self, channels: &[Channel], sampled: &[Sampled], evidence: &[Evidence]) -> Vec<u16> {
        let (mut positions, mut taken) = (vec![None; channels.len()], BTreeMap::new());
        let KnownGroups { own, all, each, .. } = &self.known;
        // Another box can have other groups for the same channels. So its positions count only if it has a group of this input.
        let shares_group = sampled.iter().flat_map(|it| &it.groups).any(|group| all.contains_key(group));
        let listed: BTreeSet<u16> = if shares_group { all } else { own }.values().copied().collect();
        for step in 0..4 {
            for (at, (Channel { key, .. }, Evidence { copies, others })) in channels.iter().zip(evidence).enumerate() {
                let (session, groups) = (&sampled[at].session, &sampled[at].groups);
                let remembered = [own, all].into_iter().flat_map(|known| groups.iter().filter_map(|it| known.get(it)));
                let is_free = |position: &u16| !taken.contains_key(&(session, *position));
                // A file with few packets can show the two sides of a channel as two channels.
                let is_other_side = |position: &u16| {
                    let has = |known: &Positions, groups: &[SocketAddr]| {
                        groups.iter().any(|it| known.get(it) == Some(position))
                    };
                    let holder: &[SocketAddr] = taken.get(&(session, *position)).copied().unwrap_or_default();
                    each.iter().any(|known| has(known, groups) && has(known, holder))
                };
                let is_possible =
                    |position: &u16| (is_free(position) || is_other_side(position)) && !others.contains(position);
                let is_listed =
                    |position: &u16| key.protocol.by_group() && !groups.is_empty() && listed.contains(position);
                let is_new = |position: &u16| is_free(position) && is_possible(position) && !is_listed(position);
                let position = match step {
                    _ if positions[at].is_some() => None,
                    0 => remembered.filter(|position| copies.contains(position)).chain(copies).copied().next(),
                    1 => remembered.copied().find(is_possible),
                    2 => Some(key.group()).filter(is_new),
                    _ => (0..u16::MAX).find(is_new),
                };
                if let Some(position) = position {
                    positions[at] = Some(position);
                    taken.insert((session, position), &groups[..]);
                }
            }
        }
        positions.into_iter().zip(channels).map(|(position, channel)| position.unwrap_or(channel.key.group())).collect()
    }

    fn keep_groups(&mut self, sampled: &[Sampled]) -> Result<(), LakeError> {
        let positions = || sampled.iter().flat_map(|it| it.groups.iter().map(|group| (*group, it.position)));
        let before = self.known.own.clone();
        self.known.own.extend(positions());
        self.known.all.extend(positions());
        if self.known.own != before {
            let bytes = serde_json::to_vec_pretty(&self.known.own).expect("positions are plain data");
            self.lake.place.put(&self.lake.own(&format!("groups/{}.json", self.box_name)), bytes)?;
        }
        Ok(())
    }
}

fn names(reader: &Reader, channels: &[Channel], positions: &[u16], evidence: &[Evidence]) -> Names {
    let mut names = Names { by_key: HashMap::new(), twins: None };
    for ((Channel { key, runs }, position), Evidence { copies, .. }) in channels.iter().zip(positions).zip(evidence) {
        let name = |position: u16| session_key(&key.in_group(position));
        if *position != key.group() {
            names.by_key.extend(runs.iter().map(|run| (reader.streams()[*run].key.clone(), name(*position))));
        }
        if let Some(other) = copies.iter().find(|other| *other != position) {
            let next = "the views repeat its messages; convert the inputs of one of them again, with --force";
            names.twins = Some(format!("{} and {} are one channel: {next}", name(*position), name(*other)));
        }
    }
    names
}
