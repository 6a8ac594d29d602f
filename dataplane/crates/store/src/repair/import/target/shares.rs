//! Lets several threads of one repair add to a store with parts.
//!
//! A *share* is some channels, with all parts that have or will get their sessions. No two shares have a common part.
//! So each share can be compared and written as if its parts were the whole store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use sluice_base::sys::file;
use sluice_base::wire::framing::segment::SessionKey;

use super::routes::Routes;
use super::{Mornings, Opened, Place, Target, TemporaryFolder, files_without_lock, is_writable, whole_parts};
use crate::repair::inbox::{Repair, act_as_writer_of};
use crate::segments::lock::lock_directory;
use crate::{Codec, StoreError, SyncSettings, coverage, parts, session_key, stream_key};

/// What a repair reads and writes of one channel.
pub struct RepairedChannel<'a> {
    pub groups: &'a str,
    /// As the store names them.
    pub sessions: BTreeSet<SessionKey>,
}

#[derive(Default)]
pub struct Share {
    /// Indexes in the caller's list.
    pub channels: Vec<usize>,
    pub parts: Vec<PathBuf>,
}

/// A store that no other command can change, and what all its shares must know of the whole.
pub struct SharedStore {
    store: PathBuf,
    /// As the field of the importer's snapshot, when the repair began.
    kept_from_ns: Option<i64>,
    /// Dropped before the locks.
    folder: TemporaryFolder,
    /// Keeps a capture from starting in a stopped store.
    _lock: Option<file::Lock>,
    repair: Repair,
}

impl SharedStore {
    /// Locks a store, and divides the channels. `None` if the store must be repaired as a whole.
    pub fn divide(
        store: &Path,
        channels: &[RepairedChannel<'_>],
    ) -> Result<Option<(SharedStore, Vec<Share>)>, StoreError> {
        if !parts::has_parts(store) {
            return Ok(None);
        }
        let repair = Repair::begin(store)?;
        TemporaryFolder::remove_in(store);
        let _owner = act_as_writer_of(store);
        let lock = repair.served().is_empty().then(|| lock_directory(store)).transpose()?;

        let mut routes = Routes::default();
        for part in whole_parts(store)? {
            let files = files_without_lock(&part)?;
            let is_writable = is_writable(store, &part, &files, &repair);
            routes.add(part, files, is_writable);
        }

        // A writer of the store's own directory would need the lock that keeps the capture out.
        let shares = shares_of(channels, &mut routes);
        if lock.is_some() && shares.iter().flat_map(|share| &share.parts).any(|part| part == store) {
            return Ok(None);
        }

        let shared = SharedStore {
            store: store.into(),
            kept_from_ns: coverage::kept_from(store)?,
            folder: TemporaryFolder::create_in(store)?,
            _lock: lock,
            repair,
        };
        Ok(Some((shared, shares)))
    }

    /// As [`Target::open_for_batch`], for one share.
    pub fn open(&self, share: &Share, settings: SyncSettings, mornings: Mornings) -> Result<Opened, StoreError> {
        let repair = self.repair.of_parts(&share.parts)?;
        let _owner = act_as_writer_of(&self.store);
        let folder = TemporaryFolder::create(self.folder.0.join(share.channels[0].to_string()))?;
        let place =
            Place { store: self.store.clone(), parts: share.parts.clone(), folder, codec: Codec::None, lock: None };
        let mut opened = Target::open_waiting(place, settings, repair, mornings)?;

        // Retention can delete more segments while the repair runs. So each batch reads again where the kept time begins,
        // and does not store deleted messages a second time.
        if let Some(importer) = &mut opened.importer {
            let later =
                |from_ns: Option<i64>, part: &PathBuf| coverage::kept_from(part).map(|own_ns| from_ns.max(own_ns));
            importer.snapshot.kept_from_ns = share.parts.iter().try_fold(self.kept_from_ns, later)?;
        }
        Ok(opened)
    }
}

/// A channel that has moved joins the shares of its parts.
fn shares_of(channels: &[RepairedChannel<'_>], routes: &mut Routes) -> Vec<Share> {
    let mut by_session = HashMap::<String, Vec<usize>>::new();
    for (index, part) in routes.parts.iter().enumerate() {
        part.known.runs.keys().for_each(|session| by_session.entry(session.clone()).or_default().push(index));
    }

    // For each part, the lowest part of its share.
    let mut leaders = Vec::from_iter(0..routes.parts.len());
    let mut homes = Vec::new();
    for channel in channels {
        let mut joined = BTreeSet::new();
        for session in &channel.sessions {
            let of_new_run = routes.route(&stream_key(session, u32::MAX), channel.groups.as_bytes()).part_of(u64::MAX);
            let own = by_session.get(&session_key(session)).into_iter().flatten().chain([&of_new_run]);
            joined.extend(own.map(|&part| leaders[part]));
        }

        let lowest = *joined.first().expect("a channel has a session");
        leaders.iter_mut().filter(|leader| joined.contains(leader)).for_each(|leader| *leader = lowest);
        homes.push(lowest);
    }

    let mut shares = BTreeMap::<usize, Share>::new();
    for (channel, home) in homes.into_iter().enumerate() {
        shares.entry(leaders[home]).or_default().channels.push(channel);
    }
    for (part, leader) in routes.parts.iter().zip(leaders) {
        shares.entry(leader).and_modify(|share| share.parts.push(part.path.clone()));
    }
    shares.into_values().collect()
}
