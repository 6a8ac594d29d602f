//! Gives the channels of each segment their positions in the lake.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use sluice_base::wire::framing::segment::SessionKey;
use sluice_store::read::stream_groups::of_answer;
use sluice_store::{Answer, StoreError, parse_key, session_key};

use super::samples::{self, Messages, Relation, SampleFiles, Sampled};
use super::{KnownGroups, Positions};
use crate::tables::lake::done::Done;
use crate::tables::lake::{Lake, LakeError};
use crate::tables::stream::name_and_run;

/// How often two hosts that name a new channel at the same time try to agree.
const ATTEMPTS: usize = 4;

pub struct Naming<'a> {
    lake: &'a Lake,
    box_name: &'a str,
    /// The positions in a file follow from its addresses. Those in a store follow from a list that other boxes can share.
    is_capture: bool,
    force: bool,
    known: KnownGroups,
    /// The groups of the input's streams, by their keys.
    groups: HashMap<String, Vec<SocketAddr>>,
}

/// The names of the streams of a segment, by their keys.
pub struct Names {
    pub by_key: HashMap<String, String>,
    /// Why the views can repeat messages, or miss a join.
    pub faults: Vec<String>,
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
    /// Another session with its messages: a day file, and the capture of that day.
    session: Option<String>,
}

/// Whether a stream has the name of a day file: the date, and perhaps a letter for the exchange.
pub fn is_of_day_file(key: &str) -> bool {
    let session = name_and_run(key).0.strip_prefix("moldudp64/").unwrap_or_default();
    let date = session.trim_end_matches(char::is_alphabetic);
    date.len() == 8 && date.starts_with("20") && date.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_day_file(channel: &Sampled) -> bool {
    channel.groups.is_empty() && is_of_day_file(&channel.session)
}

impl<'a> Naming<'a> {
    pub fn new(
        lake: &'a Lake,
        box_name: &'a str,
        answer: &mut Answer,
        is_capture: bool,
        force: bool,
    ) -> Result<Naming<'a>, LakeError> {
        let groups = of_answer(answer).into_iter().map(|groups| groups.sides().map(|(_, group)| group).collect());
        let groups = answer.streams().iter().map(|stream| stream.key.clone()).zip(groups).collect();
        Ok(Naming { lake, box_name, is_capture, force, known: lake.groups(box_name)?, groups })
    }

    /// Names the streams of a segment, and stores its samples and its groups. `earlier` is the note of its last conversion.
    pub(in crate::tables::lake) fn names(
        &mut self,
        mut reader: Messages<'_>,
        name: &str,
        earlier: Option<&Done>,
    ) -> Result<Names, LakeError> {
        let (channels, mut sampled) = self.channels(&mut reader)?;
        let files = SampleFiles::new(self.lake, &format!("{}_{name}", self.box_name), &sampled);
        let mut written = None;
        // Of two hosts that write and then read, at least one sees the other.
        for attempt in 0.. {
            let others = files.others()?;
            reader.prepare(&others)?;
            self.refuse_other_day_file(&mut reader, &channels, &sampled, &others)?;
            let evidence = self.evidence(&mut reader, &channels, &sampled, &others)?;
            let positions =
                self.positions(&channels, &sampled, &evidence, self.trusts_positions(&channels, &sampled, &files)?);
            if written.as_ref() == Some(&positions) {
                for date in earlier.filter(|_| self.is_capture).into_iter().flat_map(Done::dates) {
                    files.remove_outdated(date)?;
                }
                let names = self.named(&reader, &channels, &sampled, &evidence);
                return self.keep_groups(&sampled).map(|()| names);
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

    fn channels(&self, reader: &mut Messages<'_>) -> Result<(Vec<Channel>, Vec<Sampled>), StoreError> {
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
            sampled.samples.extend(reader.take(place)?);
            channel.runs.push(place);
        }
        Ok(all.into_values().unzip())
    }

    /// Only its name gives a day file its stream. So an extract, or the file of another exchange, can claim the same one.
    fn refuse_other_day_file(
        &self,
        reader: &mut Messages<'_>,
        channels: &[Channel],
        sampled: &[Sampled],
        others: &[Sampled],
    ) -> Result<(), StoreError> {
        for (channel, own) in channels.iter().zip(sampled).filter(|(_, own)| is_day_file(own)) {
            let [run] = channel.runs[..] else { continue };
            for other in others.iter().filter(|other| other.session == own.session && is_day_file(other)) {
                if let Some(sequence) = samples::conflict(reader, run, &own.samples, &other.samples)? {
                    return Err(StoreError::Unsupported(format!(
                        "{} has another day file of {}, which differs at message {sequence}: \
                         give each extract and each exchange its own --feed, and check the dates in the names",
                        self.lake.name(),
                        own.session
                    )));
                }
            }
        }
        Ok(())
    }

    fn evidence(
        &self,
        reader: &mut Messages<'_>,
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
            for other in others.iter().filter(|it| it.session != own.session && is_day_file(it) != is_day_file(own)) {
                if evidence.session.is_none()
                    && samples::relation(reader, (&channel.runs, during), &other.samples)? == Relation::Copy
                {
                    evidence.session = Some(other.session.clone());
                }
            }
            all.push(evidence);
        }
        Ok(all)
    }

    /// Whether the position of a new channel can be that of another box with other groups. Samples show it later if this is wrong.
    fn trusts_positions(
        &self,
        channels: &[Channel],
        sampled: &[Sampled],
        files: &SampleFiles<'_>,
    ) -> Result<bool, LakeError> {
        let all = &self.known.all;
        let is_known = |own: &Sampled| own.groups.iter().any(|group| all.contains_key(group));
        let mut new =
            channels.iter().zip(sampled).filter(|(channel, own)| channel.key.protocol.by_group() && !is_known(own));
        let (true, Some(known), Some(group)) =
            (self.is_capture, all.keys().next(), new.find_map(|(_, own)| own.groups.first()))
        else {
            return Ok(!sampled.iter().any(is_known));
        };
        // Release 0.2.0 left no samples.
        let (released, _) = self.lake.released_dates()?;
        let Some(date) = files.dates().find(|date| released.contains(date)) else { return Ok(false) };
        let is_only = channels.len() == 1 && self.known.own.is_empty() && all.values().all(|position| *position == 0);
        if is_only || self.force {
            return Ok(is_only);
        }
        let what = format!(
            "{group} can be a copy of {known}, or of another group in the files that release 0.2.0 wrote for {date}"
        );
        Err(StoreError::Unsupported(format!("{what}: convert their inputs again first, or give --force")).into())
    }

    /// Each channel gets the position of its copy; else that of its groups; else its own or the next one that is free.
    fn positions(&self, channels: &[Channel], sampled: &[Sampled], evidence: &[Evidence], trusts: bool) -> Vec<u16> {
        let (mut positions, mut taken) = (vec![None; channels.len()], BTreeMap::new());
        let KnownGroups { own, all, each, .. } = &self.known;
        let listed: BTreeSet<u16> = if trusts { own } else { all }.values().copied().collect();
        for step in 0..4 {
            for (at, (Channel { key, .. }, Evidence { copies, others, .. })) in
                channels.iter().zip(evidence).enumerate()
            {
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
                    0 => copies.first().copied(),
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

    fn named(&self, reader: &Messages<'_>, channels: &[Channel], sampled: &[Sampled], evidence: &[Evidence]) -> Names {
        let (mut by_key, mut faults) = (HashMap::new(), Vec::new());
        for ((Channel { key, runs }, Sampled { position, groups, .. }), evidence) in
            channels.iter().zip(sampled).zip(evidence)
        {
            let name = |position: u16| session_key(&key.in_group(position));
            let own = name(*position);
            if *position != key.group() {
                by_key.extend(runs.iter().map(|run| (reader.streams()[*run].key.clone(), own.clone())));
            }
            let before = groups.iter().filter_map(|group| self.known.own.get(group)).filter(|_| !self.force);
            let others: BTreeSet<&u16> =
                evidence.copies.iter().chain(before).filter(|other| *other != position).collect();
            faults.extend(others.into_iter().map(|other| {
                let next = "the views take it for two; convert the inputs with that name again, with --force";
                format!("the channel {own} has the name {} in other files: {next}", name(*other))
            }));
            faults.extend(evidence.session.iter().map(|other| {
                format!("{own} has the messages of {other}, so the views repeat them: give day files their own --feed")
            }));
        }
        Names { by_key, faults }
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
