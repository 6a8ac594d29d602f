//! The name of each channel in a lake. A key has only the channel's position on its box: `/g3` is the third.
//!
//! Contents decide first: each segment leaves samples of its messages, and a stream that has the same messages gets the same name.
//! Without samples of its time, a channel has the name that its groups had before.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use sluice_store::StoreError;

use super::{Lake, LakeError};

#[cfg(feature = "parquet")]
mod naming;
#[cfg(feature = "parquet")]
mod samples;

#[cfg(feature = "parquet")]
pub(super) use self::{
    naming::{Naming, is_of_day_file},
    samples::{Messages, SampledFile},
};

/// The position of each group's channel.
type Positions = BTreeMap<SocketAddr, u16>;

/// What a lake knows of the groups of a feed.
#[derive(Default)]
struct KnownGroups {
    /// Of one box, and of all.
    own: Positions,
    all: Positions,
    each: Vec<Positions>,
    /// A group that has different positions on two boxes.
    disputed: Option<SocketAddr>,
}

impl Lake {
    /// Release 0.2.0 took the positions of each store as they were. Says so if two boxes differ.
    pub(super) fn dispute(&self) -> Result<Option<String>, LakeError> {
        let next = "the views repeat its messages, and show wrong gaps; convert their segments again";
        Ok(self.groups("")?.disputed.map(|group| format!("{group} belongs to two streams in {}: {next}", self.name())))
    }

    fn groups(&self, box_name: &str) -> Result<KnownGroups, LakeError> {
        let (mut known, own) = (KnownGroups::default(), format!("{box_name}.json"));
        let (mut names, _) = self.place.list_folder(&self.own("groups"))?;
        // The box's own positions count, if the boxes differ.
        names.sort_by_key(|name| (*name == own, name.clone()));
        for name in names.iter().filter(|name| name.ends_with(".json")) {
            let key = self.own(&format!("groups/{name}"));
            let Some(bytes) = self.place.get(&key)? else { continue };
            let positions: Positions = serde_json::from_slice(&bytes).map_err(|error| {
                let next = "restore it; or delete it, and first convert a capture or a store that has all channels";
                StoreError::Unsupported(format!("{} is damaged ({error}): {next}", self.place.name(&key)))
            })?;
            let moved = positions.iter().find(|(group, own)| known.all.get(group).is_some_and(|other| other != *own));
            known.disputed = known.disputed.or(moved.map(|(group, _)| *group));
            known.all.extend(&positions);
            if *name == own {
                known.own.clone_from(&positions);
            }
            known.each.push(positions);
        }
        Ok(known)
    }
}
