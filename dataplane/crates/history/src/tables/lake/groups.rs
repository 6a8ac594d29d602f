//! The index of each multicast group in the keys of streams, as each box has it: `/g3` is the third.
//!
//! A capture file has no list of its groups. If it lacks a channel, the others must still keep their names.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{Lake, LakeError};
use crate::store::StoreError;
#[cfg(feature = "parquet")]
use crate::store::{Answer, parse_key, streams::groups::of_answer};

pub(crate) type GroupIndexes = BTreeMap<SocketAddr, u16>;

/// The indexes in a store, for the protocols in which only the group names a stream.
#[cfg(feature = "parquet")]
#[doc(hidden)]
pub fn indexes_in(answer: &mut Answer) -> GroupIndexes {
    let index = |key: &str| {
        parse_key(key).filter(|(session, _)| session.protocol.by_group()).map(|(session, _)| session.group())
    };
    let indexes: Vec<Option<u16>> = answer.streams().iter().map(|stream| index(&stream.key)).collect();
    if indexes.iter().all(Option::is_none) {
        return GroupIndexes::new();
    }
    let streams = indexes.into_iter().zip(of_answer(answer)).filter_map(|(index, groups)| Some((index?, groups)));
    streams.flat_map(|(index, groups)| groups.sides().map(move |(_, group)| (group, index))).collect()
}

/// What a lake knows of the groups of a feed.
#[derive(Default)]
#[doc(hidden)]
pub struct KnownGroups {
    /// Of one box, and of all.
    pub own: GroupIndexes,
    pub all: GroupIndexes,
    /// A group that has different indexes on two boxes.
    pub disputed: Option<SocketAddr>,
}

impl KnownGroups {
    /// A group that has another index in the lake.
    pub fn moved(&self, indexes: &GroupIndexes) -> Option<SocketAddr> {
        indexes
            .iter()
            .find(|(group, index)| self.all.get(group).is_some_and(|known| known != *index))
            .map(|(group, _)| *group)
    }
}

impl Lake {
    /// What it means for the views that a group has two indexes.
    pub fn two_indexes(&self, group: SocketAddr) -> String {
        let result = "the views repeat its messages, and show wrong gaps";
        format!(
            "{group} belongs to two streams in {}: {result}; list the groups in the same order on every box, and begin a new store there",
            self.name()
        )
    }

    pub fn groups(&self, box_name: &str) -> Result<KnownGroups, LakeError> {
        let (mut known, own) = (KnownGroups::default(), format!("{box_name}.json"));
        let (mut names, _) = self.place.list_folder(&self.own("groups"))?;
        // The box's own indexes count, if the boxes differ.
        names.sort_by_key(|name| (*name == own, name.clone()));
        for name in names.iter().filter(|name| name.ends_with(".json")) {
            let key = self.own(&format!("groups/{name}"));
            let Some(bytes) = self.place.get(&key)? else { continue };
            let indexes: GroupIndexes = serde_json::from_slice(&bytes).map_err(|error| {
                let next = "restore it; or delete it, and first convert a capture or a store that has all channels";
                StoreError::Unsupported(format!("{} is damaged ({error}): {next}", self.place.name(&key)))
            })?;
            known.disputed = known.disputed.or(known.moved(&indexes));
            known.all.extend(&indexes);
            if *name == own {
                known.own = indexes;
            }
        }
        Ok(known)
    }

    /// Adds indexes to those of a box.
    #[cfg(feature = "parquet")]
    pub fn keep_groups(&self, box_name: &str, known: &KnownGroups, indexes: GroupIndexes) -> Result<(), LakeError> {
        let indexes: GroupIndexes = known.own.clone().into_iter().chain(indexes).collect();
        if indexes != known.own {
            let bytes = serde_json::to_vec_pretty(&indexes).expect("places are plain data");
            self.place.put(&self.own(&format!("groups/{box_name}.json")), bytes)?;
        }
        Ok(())
    }
}
