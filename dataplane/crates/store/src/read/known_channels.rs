//! Finds all channels that a store has had, so that a capture or an import gives each of them the same number again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::channels::known::{GroupSet, Known, KnownChannel, StoredMessages};
use sluice_feed::fingerprint::fingerprint;

use super::stream_groups;
use crate::segments::scan::ScanMode;
use crate::streams::channels::recorded;
use crate::{Reader, RecordKind, Select, StoreError, parse_key, parts_of};

/// The most messages that are compared with one stream. Each costs one read.
const COMPARED_MAX: usize = 16;
/// The least equal messages that prove a copy. Different channels can begin their day with the same few messages.
const EQUAL_MIN: usize = 4;
/// The most messages that are compared if the input has several runs, because a sample can be of other runs than the stored one.
const OF_SEVERAL_RUNS_MAX: usize = 64;
/// A stream is given up if so many of these, from the first one on, all differ.
const FIRST_MISSES_MAX: usize = 8;

/// All channels of a store, from its file and its records. Empty for a new store. Changes nothing, and takes no lock.
///
/// # Errors
/// A part cannot be opened.
pub fn known(store: &Path) -> Result<Known, StoreError> {
    if !store.is_dir() {
        return Ok(Known::default());
    }
    let (mut readers, mut beginnings) = (Vec::new(), Vec::new());
    let mut streams: BTreeMap<SessionKey, Vec<Stream>> = BTreeMap::new();
    for part in parts_of(store)?.0 {
        let mut reader = match Reader::open_part(&part, ScanMode::Index, None) {
            Err(StoreError::NoStore(_)) => continue,
            reader => reader?,
        };
        beginnings.extend(stream_groups::beginnings(&mut reader));
        for (index, stream) in reader.streams().iter().enumerate() {
            if let Some((session, _)) = parse_key(&stream.key) {
                let stream = Stream { part: readers.len(), index, number: session.group() };
                streams.entry(session.in_group(0)).or_default().push(stream);
            }
        }
        readers.push(reader);
    }
    beginnings.sort_by_key(|(capture_ns, ..)| *capture_ns);
    let (mut channels, mut recorded) = (Vec::new(), recorded(store)?);
    let mut of_streams = BTreeMap::<String, GroupSet>::new();
    let mut on_groups = BTreeMap::<SocketAddr, Vec<SessionKey>>::new();
    let feed_of: BTreeMap<SocketAddr, String> =
        recorded.iter().flat_map(|own| own.groups.iter().map(|group| (*group, own.feed.clone()))).collect();
    for (_, key, groups) in beginnings {
        let Some((session, _)) = parse_key(&key) else { continue };
        let mut found = channel(&session, groups.sides().map(|(_, group)| group).collect());
        for group in &found.groups {
            let sessions = on_groups.entry(*group).or_default();
            if !sessions.contains(&session) {
                sessions.push(session);
            }
        }

        // A record has only the groups that had sent by then. In files of first copies, that is now one side and now the other.
        let earlier = of_streams.entry(key).or_default();
        if let [own] = Vec::from_iter(&found.groups)[..] {
            // An earlier release can have put two feeds into one stream.
            let is_same_feed =
                |other: &&SocketAddr| feed_of.get(own).zip(feed_of.get(*other)).is_none_or(|(own, other)| own == other);
            found.former.extend(earlier.difference(&found.groups).filter(is_same_feed));
        }
        earlier.extend(&found.groups);
        add_beginning(&mut channels, found);
    }
    // The file is newer than the records of its channels.
    channels.retain(|found| {
        let Some(own) = recorded.iter_mut().rfind(|own| is_same(own, found)) else { return true };
        own.former.extend(found.all_groups().filter(|group| !own.groups.contains(group)));
        false
    });
    channels.extend(recorded);
    let mut used: BTreeSet<(String, u16)> = channels.iter().map(|own| (own.protocol.clone(), own.number)).collect();
    for (session, streams) in &streams {
        let unnamed = streams.iter().filter(|stream| used.insert((session.protocol.name().into(), stream.number)));
        channels.extend(unnamed.map(|stream| channel(&session.in_group(stream.number), GroupSet::new())));
    }
    let messages = Messages { store: store.into(), readers: Mutex::new(readers), streams, on_groups };
    Ok(Known { channels, others: Vec::new(), messages: Some(Arc::new(messages)) })
}

fn channel(session: &SessionKey, groups: GroupSet) -> KnownChannel {
    KnownChannel {
        protocol: session.protocol.name().into(),
        number: session.group(),
        groups,
        ..KnownChannel::default()
    }
}

fn is_same(one: &KnownChannel, other: &KnownChannel) -> bool {
    (one.number, &one.protocol) == (other.number, &other.protocol)
        && one.all_groups().any(|group| other.all_groups().any(|theirs| theirs == group))
}

/// Adds the groups of a newer record. It can lack a side that had not sent yet.
fn add_beginning(channels: &mut Vec<KnownChannel>, mut new: KnownChannel) {
    channels.retain_mut(|old| {
        if is_same(old, &new) {
            if new.groups.is_subset(&old.groups) {
                new.groups.clone_from(&old.groups);
            }
            new.former.extend(old.all_groups().filter(|group| !new.groups.contains(group)));
            return false;
        }
        // An earlier release has moved the channel to another number. The old one must not win as an equal set.
        if (new.groups.is_subset(&old.groups) || old.groups.is_subset(&new.groups)) && old.protocol == new.protocol {
            old.former.append(&mut old.groups);
        }
        true
    });
    channels.push(new);
}

/// A stream in one part.
struct Stream {
    part: usize,
    index: usize,
    number: u16,
}

struct Messages {
    store: PathBuf,
    readers: Mutex<Vec<Reader>>,
    /// By their session without its number.
    streams: BTreeMap<SessionKey, Vec<Stream>>,
    /// The sessions that have begun on each group.
    on_groups: BTreeMap<SocketAddr, Vec<SessionKey>>,
}

impl fmt::Debug for Messages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the messages of {}", self.store.display())
    }
}

impl Messages {
    fn streams(&self, session: &SessionKey) -> impl Iterator<Item = &Stream> {
        self.streams.get(&session.in_group(0)).into_iter().flatten()
    }
}

impl StoredMessages for Messages {
    fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    fn has(&self, session: &SessionKey) -> bool {
        self.streams(session).any(|stream| stream.number == session.group())
    }

    fn sessions_on(&self, group: &SocketAddr) -> &[SessionKey] {
        self.on_groups.get(group).map_or(&[], Vec::as_slice)
    }

    fn copies_of(&self, session: &SessionKey, samples: &[(u64, u64)]) -> BTreeSet<u16> {
        let mut readers = self.readers.lock().expect("no thread panics while it holds this lock");
        let copies = self.streams(session).filter(|stream| is_copy(&mut readers[stream.part], stream.index, samples));
        copies.map(|stream| stream.number).collect()
    }

    fn copies_of_any_run(&self, session: &SessionKey, samples: &[(u64, [u64; 2])]) -> BTreeSet<u16> {
        let mut readers = self.readers.lock().expect("no thread panics while it holds this lock");
        let mut numbers = BTreeSet::new();
        for stream in self.streams(session) {
            if !numbers.contains(&stream.number) && is_one_of_runs(&mut readers[stream.part], stream.index, samples) {
                numbers.insert(stream.number);
            }
        }
        numbers
    }

    fn ending_before(&self, session: &SessionKey, sequence: u64) -> BTreeSet<u16> {
        let readers = self.readers.lock().expect("no thread panics while it holds this lock");
        let next = |stream: &Stream| readers[stream.part].streams()[stream.index].sequences?.1.checked_add(1);
        self.streams(session).filter(|stream| next(stream) == Some(sequence)).map(|stream| stream.number).collect()
    }
}

/// Whether a stream has enough of the samples, and contradicts none that is compared.
fn is_copy(reader: &mut Reader, stream: usize, samples: &[(u64, u64)]) -> bool {
    let Some((first, last)) = reader.streams()[stream].sequences else { return false };
    let inside: Vec<_> = samples.iter().filter(|(sequence, _)| (first..=last).contains(sequence)).collect();
    let mut equal = 0;
    for &&(sequence, print) in inside.iter().rev().step_by(inside.len().div_ceil(COMPARED_MAX).max(1)) {
        match stored_print(reader, stream, sequence) {
            Some(stored) if stored != print => return false,
            Some(_) => equal += 1,
            None => {}
        }
    }
    equal >= samples.len().clamp(1, EQUAL_MIN)
}

/// Whether a stream has enough of the samples of several runs. No sample can contradict it, so only the later half counts:
/// different channels can begin their day with the same messages.
fn is_one_of_runs(reader: &mut Reader, stream: usize, samples: &[(u64, [u64; 2])]) -> bool {
    let Some((first, last)) = reader.streams()[stream].sequences else { return false };
    let highest = samples.last().map_or(0, |(sequence, _)| last.min(*sequence));
    let later =
        Vec::from_iter(samples.iter().filter(|(sequence, _)| (first.midpoint(highest)..=last).contains(sequence)));
    let compared = later.iter().rev().step_by(later.len().div_ceil(OF_SEVERAL_RUNS_MAX).max(1));

    let mut equal = 0;
    for (tried, (sequence, prints)) in (1..).zip(compared) {
        equal += usize::from(stored_print(reader, stream, *sequence).is_some_and(|stored| prints.contains(&stored)));
        if equal == EQUAL_MIN || (equal == 0 && tried == FIRST_MISSES_MAX) {
            break;
        }
    }
    equal == EQUAL_MIN
}

/// The fingerprint of a stored message; `None` if the stream lacks it, or if it cannot be read.
fn stored_print(reader: &mut Reader, stream: usize, sequence: u64) -> Option<u64> {
    let select = Select::Sequence { stream, first: sequence, last: sequence };
    let print =
        reader.find_record(select, |found| (found.header.kind == RecordKind::Message).then(|| fingerprint(found.body)));
    print.ok().flatten()
}
