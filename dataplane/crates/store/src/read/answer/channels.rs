//! Turns a trading day or a multicast group into the streams and the times that it selects. Only the store's coverage knows these.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

#[cfg(feature = "capture")]
use sluice_base::wire::packet::{self, LinkType};

use super::Selection;
use crate::coverage::judge::Scope;
use crate::coverage::{self, ALL_TIMES, FileNotes, Question, addresses};
use crate::{RAW_PREFIX, StoreError, is_unplaced, selects, some_keys, without_run};

/// No record has a time in this range.
pub(crate) const NO_TIMES: (i64, i64) = (i64::MAX, i64::MIN);

/// The selected capture times of each stream, where they differ between the streams.
pub(super) struct StreamTimes {
    by_key: HashMap<String, (i64, i64)>,
    /// For the streams of no channel, such as unplaced packets.
    others: (i64, i64),
    /// If set, only raw frames are selected.
    pub frames: Option<Frames>,
}

/// The destinations of the selected raw frames. An empty list selects all.
pub(super) struct Frames(Vec<SocketAddr>);

impl Frames {
    /// Two VLAN tags and an IPv6 header end within so many bytes.
    const HEADER_BYTES: usize = 14 + 2 * 4 + 40;

    pub(super) fn has(&self, frame: &[u8]) -> bool {
        if self.0.is_empty() {
            return true;
        }
        // Only the command selects raw frames, and it has this feature.
        #[cfg(feature = "capture")]
        if let Ok(view) = packet::udp(frame, LinkType::Ethernet) {
            return self.0.contains(&view.to());
        }

        // A carrier also needs the frames that are cut or damaged. Their port is unknown.
        let header = &frame[..frame.len().min(Frames::HEADER_BYTES)];
        let has_address = |group: &SocketAddr| match group.ip() {
            IpAddr::V4(address) => header.windows(4).any(|bytes| bytes == address.octets()),
            IpAddr::V6(address) => header.windows(16).any(|bytes| bytes == address.octets()),
        };
        self.0.iter().any(has_address)
    }
}

impl StreamTimes {
    pub(super) fn of(&self, key: &str) -> (i64, i64) {
        if self.frames.is_some() && !key.starts_with(RAW_PREFIX) {
            return NO_TIMES;
        }
        self.by_key.get(key).copied().unwrap_or(self.others)
    }
}

impl Selection {
    /// The keys of the streams of a multicast group, and those of all other streams.
    #[doc(hidden)]
    pub fn keys_by_group(store: &Path, group: SocketAddr) -> Result<[Vec<String>; 2], StoreError> {
        let scopes = coverage::scopes(store, &FileNotes::default(), &Question::default())?.0;
        Ok(by_group(scopes, group)?.map(|scopes| scopes.into_iter().flat_map(|scope| scope.keys).collect()))
    }

    /// The capture times that it selects in a store. For a day, they contain the ranges of all channels.
    #[doc(hidden)]
    pub fn times_in(&self, store: &Path) -> Result<Option<(i64, i64)>, StoreError> {
        Ok(self.resolved(store, &FileNotes::default())?.0.time)
    }

    pub(super) fn group(&self) -> Option<SocketAddr> {
        Selection::group_in(self.stream.as_deref()?)
    }

    /// The group in a user's text. A multicast address alone gets the port 0.
    #[doc(hidden)]
    pub fn group_in(text: &str) -> Option<SocketAddr> {
        text.parse().ok().or_else(|| Some(SocketAddr::new(text.parse().ok().filter(IpAddr::is_multicast)?, 0)))
    }

    /// As [`Selection::resolved`], for raw frames. A side has one stream for all channels, so each frame is tested.
    fn resolved_frames(&self, store: &Path, notes: &FileNotes) -> Result<(Selection, Option<StreamTimes>), StoreError> {
        if self.unplaced || self.sequence.is_some() || !self.runs.is_empty() {
            return Err(StoreError::Unsupported("select raw frames only by their channel and their time".into()));
        }

        let (of_messages, times) = Selection { raw: false, ..self.clone() }.resolved(store, notes)?;
        let side = self.stream.clone().filter(|name| name.starts_with(RAW_PREFIX));
        let mut groups = Vec::new();
        if let Some(name) = self.stream.as_deref().filter(|_| side.is_none()) {
            let mut scopes = coverage::scopes(store, notes, &Question::default())?.0;
            match self.group() {
                Some(group) => [scopes, _] = by_group(scopes, group)?,
                None => scopes.retain(|scope| scope.keys.iter().any(|key| selects(key, name))),
            }
            groups.extend(
                scopes
                    .iter()
                    .flat_map(|scope| addresses(&scope.groups))
                    .filter_map(|own| own.parse::<SocketAddr>().ok()),
            );
            if groups.is_empty() {
                return Err(StoreError::Unsupported(format!(
                    "the store knows no group of {name:?}: give a multicast group"
                )));
            }
        }

        let has_no_day =
            times.is_some_and(|times| !times.by_key.is_empty() && times.by_key.values().all(|&own| own == NO_TIMES));
        let others = if has_no_day { NO_TIMES } else { ALL_TIMES };
        let times = StreamTimes { by_key: HashMap::new(), others, frames: Some(Frames(groups)) };
        Ok((Selection { raw: true, stream: side, ..of_messages }, Some(times)))
    }

    /// The same selection with a key or nothing in `stream`, and with the times of all channels in `time`.
    pub(super) fn resolved(
        &self,
        store: &Path,
        notes: &FileNotes,
    ) -> Result<(Selection, Option<StreamTimes>), StoreError> {
        if self.raw {
            return self.resolved_frames(store, notes);
        }
        if !self.runs.is_empty() {
            let by_key = self.runs.iter().map(|key| (key.clone(), ALL_TIMES)).collect();
            return Ok((self.clone(), Some(StreamTimes { by_key, others: NO_TIMES, frames: None })));
        }
        let group = self.group();
        if group.is_none() && self.day.is_none() {
            return Ok((self.clone(), None));
        }
        if self.day.is_some() && (self.time.is_some() || self.sequence.is_some() || self.arrival.is_some()) {
            return Err(StoreError::Unsupported(
                "give a day without times, sequence numbers or arrival indexes".into(),
            ));
        }
        if group.is_some() && (self.unplaced || self.arrival.is_some()) {
            return Err(StoreError::Unsupported("give a group without unplaced packets or arrival indexes".into()));
        }
        let question = Question { day: self.day, hours: self.hours.clone(), ..Question::default() };
        let (mut scopes, day) = coverage::scopes(store, notes, &question)?;
        let mut resolved = self.clone();
        if let Some(group) = group {
            [scopes, _] = by_group(scopes, group)?;
            resolved.stream = self.only_run(&scopes, group)?;
        } else if let Some(wanted) = self.stream.as_deref().filter(|wanted| !is_unplaced(wanted)) {
            // The hours of another feed do not matter then.
            scopes.retain(|scope| scope.keys.iter().any(|key| selects(key, wanted)));
        }
        Scope::refuse_unknown_days(&scopes)?;

        let of_all = day.as_ref().map_or(ALL_TIMES, |day| day.times_ns.unwrap_or(NO_TIMES));
        if let Some(day) = day {
            // A day without records still names the damage of its date.
            resolved.time = Some(day.times_ns.unwrap_or(day.widest_ns));
        }
        let by_key = scopes
            .into_iter()
            .flat_map(|Scope { keys, times, .. }| keys.into_iter().map(move |key| (key, times.unwrap_or(NO_TIMES))));
        let others = if group.is_some() { NO_TIMES } else { of_all };
        Ok((resolved, Some(StreamTimes { by_key: by_key.collect(), others, frames: None })))
    }

    /// The key of a group's only run. Sequences need one numbering, so they can also get the common part of its keys.
    fn only_run(&self, scopes: &[Scope], group: SocketAddr) -> Result<Option<String>, StoreError> {
        let mut keys = Vec::from_iter(scopes.iter().flat_map(|scope| scope.keys.clone()));
        keys.dedup();
        match keys.len() {
            1 => Ok(keys.pop()),
            2.. if self.sequence.is_some() => {
                let session = without_run(&keys[0]);
                let has_one_session = keys.iter().all(|key| without_run(key) == session);
                if has_one_session { Ok(Some(format!("{session}/r"))) } else { Err(several_runs(group, &keys)) }
            }
            0 if self.sequence.is_some() => {
                Err(StoreError::Unsupported(format!("the group {} has no message", group_text(group))))
            }
            _ => Ok(None),
        }
    }
}

/// As the user has written it.
fn group_text(group: SocketAddr) -> String {
    if group.port() == 0 { group.ip().to_string() } else { group.to_string() }
}

/// The refusal of sequence numbers for a group.
pub(super) fn several_runs(group: SocketAddr, keys: &[String]) -> StoreError {
    let group = group_text(group);
    StoreError::Unsupported(format!(
        "the group {group} has {} runs, each with its own sequence numbers: give one of them as the stream: {}",
        keys.len(),
        some_keys(keys)
    ))
}

/// Whether a channel's group is the one that the user has named.
pub(super) fn is_meant(own: &str, group: SocketAddr) -> bool {
    own.parse::<SocketAddr>().is_ok_and(|own| own.ip() == group.ip() && [0, own.port()].contains(&group.port()))
}

/// The channels that have a group, and the others.
fn by_group(scopes: Vec<Scope>, group: SocketAddr) -> Result<[Vec<Scope>; 2], StoreError> {
    let is_meant = |own: &str| is_meant(own, group);
    let (own, others): (Vec<_>, Vec<_>) = scopes.into_iter().partition(|scope| addresses(&scope.groups).any(is_meant));
    let has_port = group.port() != 0;
    let group = group_text(group);
    if !has_port && own.iter().any(|scope| scope.groups != own[0].groups) {
        let groups = own.iter().flat_map(|scope| addresses(&scope.groups)).filter(|own| own.contains(&group));
        let groups = some_keys(&Vec::from_iter(groups.map(String::from)));
        return Err(StoreError::Unsupported(format!(
            "several channels have the address {group}: give one of: {groups}"
        )));
    }
    if !own.is_empty() {
        return Ok([own, others]);
    }
    let known = Vec::from_iter(others.iter().flat_map(|scope| addresses(&scope.groups)).map(String::from));
    Err(StoreError::Unsupported(match known.is_empty() {
        true => format!("the store does not know the groups of its streams: give a stream name in place of {group}"),
        false => format!("no channel has the group {group}: give one of: {}", some_keys(&known)),
    }))
}
