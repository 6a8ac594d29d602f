//! Makes the upload of a part a complete store: sends its facts with its segments.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::folder_choice::{StoreFolder, read_optional};
use super::remote::{Remote, RemoteFolder};
use crate::store::archive::day_objects::{self, Folder, Identity, Owner, Updater, Uploaded};
use crate::store::segments::file_list::number_in;
use crate::store::streams::groups;

/// Most segments of a backlog that share one update of the facts.
const BATCH_MAX: u32 = 64;
/// After so many failed updates in a row, segments no longer wait for their facts. Otherwise a full disk would delete them.
const FAILURES_MAX: u32 = 2;

/// The means of one try.
pub(super) struct Attempt<'a> {
    /// Uploads the segment with this name.
    pub(super) send: &'a mut dyn FnMut(&str) -> Result<(), String>,
    /// The names of the delivered segments.
    pub(super) delivered: &'a dyn Fn() -> BTreeSet<String>,
    pub(super) is_over: &'a dyn Fn() -> bool,
}

/// The state of one part's upload. Old facts are safe: more segments than they name are no fault.
#[doc(hidden)]
pub struct ManifestCopy {
    remote: Arc<dyn Remote>,
    store_folder: Arc<StoreFolder>,
    directory: PathBuf,
    /// A delivered segment can be deleted at once, with its facts. So they must arrive first.
    has_retention: bool,
    /// The folder that has all delivered segments. `updater` and `last_sent` belong to it.
    prefix: Option<String>,
    updater: Updater,
    last_sent: Option<String>,
    /// Segments that may still go without an update.
    credit: u32,
    failures: u32,
    /// Why the facts are not up to date.
    pub(super) error: Option<String>,
}

impl ManifestCopy {
    pub fn new(
        remote: Arc<dyn Remote>,
        store_folder: Arc<StoreFolder>,
        directory: &Path,
        has_retention: bool,
    ) -> ManifestCopy {
        ManifestCopy {
            remote,
            store_folder,
            directory: directory.into(),
            has_retention,
            prefix: None,
            updater: Updater::default(),
            last_sent: None,
            credit: 0,
            failures: 0,
            error: None,
        }
    }

    /// Uploads a segment and its facts. `is_last`: no other segment waits.
    pub(super) fn deliver(&mut self, name: &str, is_last: bool, means: &mut Attempt<'_>) -> Result<(), String> {
        if self.credit > 0 && !is_last {
            self.credit -= 1;
            return (means.send)(name);
        }
        let remote = self.remote.clone();
        let top = RemoteFolder {
            remote: &*remote,
            prefix: String::new(),
            is_over: means.is_over,
            cannot_read: &Cell::new(false),
        };
        if let Err(error) = self.enter(&top, means) {
            if !top.cannot_read.get() {
                return Err(error);
            }
            if let Err(error) = self.enter_unread(&top, means) {
                self.prefix = None;
                self.note(Err(error.clone()));
                // A segment's name is unique, so it overwrites nothing.
                return if self.failures < FAILURES_MAX { Err(error) } else { (means.send)(name) };
            }
        }
        // A reader must know of all parts before it finds a segment. The update repeats this, and reports a failure.
        _ = self.store_folder.send_common(&top);
        if self.last_sent.as_deref() != Some(name) {
            (means.send)(name)?;
            self.last_sent = Some(name.into());
        }
        let result = self.send_facts(&top, means);
        self.note(result);
        if self.last_sent.is_none() {
            return Err("the destination has changed during the upload".into());
        }
        self.credit = if self.has_retention || is_last || self.error.is_some() { 0 } else { BATCH_MAX };
        self.error.clone().filter(|_| self.failures <= FAILURES_MAX).map_or(Ok(()), Err)
    }

    /// Sends the facts that have changed without a new segment.
    pub(super) fn update(&mut self, means: &mut Attempt<'_>) {
        if day_objects::is_unused(&self.directory) {
            return;
        }
        let remote = self.remote.clone();
        let top = RemoteFolder {
            remote: &*remote,
            prefix: String::new(),
            is_over: means.is_over,
            cannot_read: &Cell::new(false),
        };
        let result = self.send_facts(&top, means);
        self.note(result);
    }

    fn note(&mut self, result: Result<(), String>) {
        self.error = result.err();
        self.failures = if self.error.is_some() { self.failures.saturating_add(1) } else { 0 };
    }

    fn send_facts(&mut self, top: &RemoteFolder<'_>, means: &mut Attempt<'_>) -> Result<(), String> {
        top.cannot_read.set(false);
        let result = self.send_days(top, means);
        if result.is_ok() || !top.cannot_read.get() {
            return result;
        }
        // Without the right to list, S3 also denies a missing key. So a denial never shows that a day is new.
        let folder = self.enter_unread(top, means)?;
        let delivered = self.delivered(means);
        let copy = day_objects::plain_copy(&self.directory, &|name| delivered.contains(name));
        for (name, bytes) in copy.map_err(|error| error.to_string())? {
            self.updater.send(&folder, name, bytes)?;
        }
        self.send_lists(top, &folder)?;
        self.store_folder.warn_unread(top);
        Ok(())
    }

    fn send_days(&mut self, top: &RemoteFolder<'_>, means: &mut Attempt<'_>) -> Result<(), String> {
        let (folder, uploaded) = self.enter(top, means)?;
        self.send_lists(top, &folder)?;
        let delivered = self.delivered(means);
        self.updater.update(&self.directory, &uploaded, &folder, &|name| delivered.contains(name))
    }

    /// Sends the parts, channels and groups.
    fn send_lists(&mut self, top: &RemoteFolder<'_>, folder: &RemoteFolder<'_>) -> Result<(), String> {
        self.store_folder.send_common(top)?;
        if let Some(bytes) = read_optional(&self.directory.join(groups::FILE_NAME), groups::FILE_BYTES_MAX)? {
            self.updater.send(folder, groups::FILE_NAME, bytes)?;
        }
        Ok(())
    }

    fn delivered(&self, means: &Attempt<'_>) -> BTreeSet<String> {
        let mut delivered = (means.delivered)();
        delivered.extend(self.last_sent.clone());
        delivered
    }

    /// The part's folder at a destination that denies reading or listing.
    fn enter_unread<'a>(
        &mut self,
        top: &RemoteFolder<'a>,
        means: &mut Attempt<'_>,
    ) -> Result<RemoteFolder<'a>, String> {
        let advice = "upload_manifest needs the rights to read and to list, or conditional writes";
        let has_moved = self.store_folder.choose_unread(top).map_err(|error| format!("{advice}: {error}"))?;
        let folder = top.below(&self.store_folder.prefix(&self.directory));
        if self.prefix.as_ref() != Some(&folder.prefix) {
            self.updater = Updater::default();
            self.last_sent = None;
            if has_moved {
                self.send_again(&(means.delivered)(), means)?;
            }
            self.prefix = Some(folder.prefix.clone());
        }
        Ok(folder)
    }

    /// The part's folder and its manifest, after a check that no other store writes there.
    fn enter<'a>(
        &mut self,
        top: &RemoteFolder<'a>,
        means: &mut Attempt<'_>,
    ) -> Result<(RemoteFolder<'a>, Uploaded), String> {
        for has_conflict in [false, true] {
            self.store_folder.choose(top, has_conflict)?;
            let folder = top.below(&self.store_folder.prefix(&self.directory));
            let uploaded = folder.uploaded()?;
            let identity = Identity::read(&self.directory).map_err(|error| error.to_string())?;
            if identity.owner_by_manifest(&uploaded) == Owner::Other {
                continue;
            }
            if self.prefix.as_ref() != Some(&folder.prefix) {
                self.updater = Updater::default();
                self.last_sent = None;
                self.send_strays(&folder, &uploaded, means)?;
                self.prefix = Some(folder.prefix.clone());
            }
            return Ok((folder, uploaded));
        }
        Err(format!("another store writes to {}", top.remote.name(&self.store_folder.prefix(&self.directory))))
    }

    /// Repeats the deliveries that went to another folder of the destination. Version 0.3.0 knows only its top.
    fn send_strays(
        &self,
        folder: &RemoteFolder<'_>,
        uploaded: &Uploaded,
        means: &mut Attempt<'_>,
    ) -> Result<(), String> {
        let mut strays = (means.delivered)();
        strays.retain(|name| number_in(name) > Some(uploaded.newest()));
        if !strays.is_empty() {
            folder.list("")?.iter().for_each(|name| _ = strays.remove(name));
        }
        self.send_again(&strays, means)
    }

    fn send_again(&self, names: &BTreeSet<String>, means: &mut Attempt<'_>) -> Result<(), String> {
        names.iter().filter(|name| self.directory.join(name).exists()).try_for_each(|name| (means.send)(name))
    }
}
