//! Makes the upload of a part a complete store: sends its facts with its segments.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::sys::clock;

use super::comparison::{Comparison, Earlier, Findings};
use super::folder_choice::{StoreFolder, read_optional};
use super::journal::Return;
use super::remote::{Remote, RemoteFolder};
use crate::archive::day_objects::{self, Identity, Owner, Updater, Uploaded};
use crate::segments::file_list::has_writer_name;
use crate::streams::groups;

/// Most segments of a backlog that share one update of the facts.
const BATCH_MAX: u32 = 64;
/// After so many failed updates in a row, segments no longer wait for their facts. Otherwise a full disk would delete them.
const FAILURES_MAX: u32 = 2;
/// Most lost segments that one line of the log names. It has their count and the last one too.
const NAMED_MAX: usize = 16;

/// The means of one try.
pub(super) struct Attempt<'a> {
    /// Uploads the segment with this name.
    pub(super) send: &'a mut dyn FnMut(&str) -> Result<(), String>,
    /// The names of the delivered segments.
    pub(super) delivered: &'a dyn Fn() -> BTreeSet<String>,
    /// The segments that were sent again after a loss, in that order.
    pub(super) resent: &'a dyn Fn() -> Vec<String>,
    /// Lets delivered segments wait again.
    pub(super) take_back: &'a dyn Fn(&BTreeSet<String>, Return),
    pub(super) is_over: &'a dyn Fn() -> bool,
}

/// What the last try has shown of an archive.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveStatus {
    /// Why the facts are not up to date.
    pub(super) error: Option<String>,
    /// It can have lost delivered segments, and the comparison is still to come.
    pub(super) is_in_doubt: bool,
    /// The delivered segments that it was found to lack, since the start.
    pub(crate) lost: u64,
    /// It lacks a segment that was already sent again.
    pub(crate) has_lost_twice: bool,
}

/// The state of one part's upload. Old facts are safe: more segments than they name are no fault.
pub struct ManifestCopy {
    remote: Arc<dyn Remote>,
    store_folder: Arc<StoreFolder>,
    directory: PathBuf,
    /// A delivered segment can be deleted at once, with its facts. So they must arrive first.
    has_retention: bool,
    /// The folder of the last try. The next three fields belong to it.
    prefix: Option<String>,
    updater: Updater,
    comparison: Comparison,
    last_sent: Option<String>,
    /// Segments that may still go without an update.
    credit: u32,
    failures: u32,
    /// Why the facts are not up to date.
    error: Option<String>,
    /// The last try was not allowed to read, so no comparison will come.
    is_unread: bool,
    /// The last listing has failed, and the log says so.
    has_listing_failed: bool,
    lost: u64,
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
            comparison: Comparison::new(Earlier::Here),
            last_sent: None,
            credit: 0,
            failures: 0,
            error: None,
            is_unread: false,
            has_listing_failed: false,
            lost: 0,
        }
    }

    pub(super) fn status(&self) -> ArchiveStatus {
        ArchiveStatus {
            error: self.error.clone(),
            is_in_doubt: self.comparison.is_in_doubt() && !self.is_unread,
            lost: self.lost,
            has_lost_twice: self.comparison.has_lost_twice(),
        }
    }

    /// Makes the first comparison, which retention waits for. After a failure, the next segment or update repeats it.
    pub(super) fn begin(&mut self, means: &Attempt<'_>) {
        let (remote, cannot_read) = (self.remote.clone(), Cell::new(false));
        let top = RemoteFolder::top(&*remote, means.is_over, &cannot_read);
        let result = self.enter(&top).and_then(|(folder, uploaded)| self.compare(&folder, &uploaded, means));

        self.is_unread = cannot_read.get();
        self.error = result.err().filter(|_| !self.is_unread);
    }

    /// Uploads a segment and its facts. `is_last`: no other segment waits.
    pub(super) fn deliver(&mut self, name: &str, is_last: bool, means: &mut Attempt<'_>) -> Result<(), String> {
        if self.credit > 0 && !is_last {
            self.credit -= 1;
            return (means.send)(name);
        }
        let (remote, cannot_read) = (self.remote.clone(), Cell::new(false));
        let top = RemoteFolder::top(&*remote, means.is_over, &cannot_read);
        match self.enter(&top) {
            // The update repeats a failed comparison, and reports it.
            Ok((folder, uploaded)) if self.comparison.is_due(clock::monotonic_ns()) => {
                _ = self.compare(&folder, &uploaded, means);
            }
            Ok(_) => {}
            Err(error) if !cannot_read.get() => return Err(error),
            Err(_) => {
                if let Err(error) = self.enter_unread(&top, means) {
                    self.prefix = None;
                    self.note(Err(error.clone()));
                    // A segment's name is unique, so it overwrites nothing.
                    return if self.failures < FAILURES_MAX { Err(error) } else { (means.send)(name) };
                }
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
        let (remote, cannot_read) = (self.remote.clone(), Cell::new(false));
        let top = RemoteFolder::top(&*remote, means.is_over, &cannot_read);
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
        let (folder, uploaded) = self.enter(top)?;
        if self.comparison.count_update() || self.comparison.is_due(clock::monotonic_ns()) {
            self.compare(&folder, &uploaded, means)?;
        }

        self.send_lists(top, &folder)?;
        let delivered = self.delivered(means);
        self.updater.update(&self.directory, &uploaded, &folder, &|name| delivered.contains(name))
    }

    /// Lets the delivered segments that the folder has lost wait again. After an error, the manifest must not advance.
    fn compare(&mut self, folder: &RemoteFolder<'_>, uploaded: &Uploaded, means: &Attempt<'_>) -> Result<(), String> {
        let directory = self.directory.clone();
        let is_local = |name: &str| directory.join(name).exists();
        let mut delivered = (means.delivered)();
        delivered.retain(|name| has_writer_name(Path::new(name)));
        let expected = self.comparison.expect(delivered, uploaded.newest(), is_local);

        let place = folder.remote.name(&folder.prefix);
        match expected.first_number().map(|number| folder.segments_from(number)) {
            None => {}
            Some(Ok(listed)) => {
                self.has_listing_failed = false;
                let findings = self.comparison.judge(&expected, &listed, &(means.resent)(), is_local);
                self.take_back(&findings, means);
                self.report(&place, &findings);
            }
            // A newer manifest would name these segments, and hide their loss from each later comparison.
            Some(Err(error)) if expected.is_ahead_of_manifest() && !error.is_denied => return Err(error.text),
            Some(Err(_)) if self.has_listing_failed => {}
            Some(Err(error)) => {
                self.has_listing_failed = true;
                sluice_base::log::warn!("cannot check that {place} still has the delivered segments: {}", error.text);
            }
        }

        self.comparison.plan_next(&expected, clock::monotonic_ns());
        Ok(())
    }

    fn take_back(&mut self, findings: &Findings, means: &Attempt<'_>) {
        let names = &findings.to_send;
        if names.is_empty() {
            return;
        }
        (means.take_back)(names, if findings.lost.is_empty() { Return::Moved } else { Return::Lost });
        self.last_sent.take_if(|name| names.contains(name));

        // The small objects can have gone with them.
        self.updater.forget_sent();
        self.store_folder.forget_common();
    }

    fn report(&mut self, place: &str, findings: &Findings) {
        let (once, twice): (Vec<_>, Vec<_>) = findings.lost.iter().partition(|name| findings.to_send.contains(*name));
        for (lost, step) in [
            (once, "sluice sends again what the store still has; check the archive's older days"),
            (twice, "sluice sends none a third time; find out what removes them, and then repeat all deliveries"),
        ] {
            let Some(last) = lost.last() else { continue };
            let names = Vec::from_iter(lost.iter().take(NAMED_MAX).map(|name| name.as_str())).join(" ");
            sluice_base::log::error!(segments = lost.len(), names, last, "{place} has lost delivered segments: {step}");
        }
        self.lost += findings.lost.len() as u64;

        if let Some(first) = &findings.expired {
            let step = "sluice takes them as expired or collected, and does not send them again";
            sluice_base::log::warn!(first, "{place} no longer has the oldest delivered segments: {step}");
        }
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
        self.is_unread = true;
        let advice = "upload_manifest needs the rights to read and to list, or conditional writes";
        let has_moved = self.store_folder.choose_unread(top).map_err(|error| format!("{advice}: {error}"))?;
        let folder = top.below(&self.store_folder.prefix(&self.directory));
        if self.prefix.as_ref() != Some(&folder.prefix) {
            self.move_to(&folder, Earlier::Here);
            if has_moved {
                (means.take_back)(&(means.delivered)(), Return::Moved);
            }
        }
        Ok(folder)
    }

    /// The part's folder and its manifest, after a check that no other store writes there.
    fn enter<'a>(&mut self, top: &RemoteFolder<'a>) -> Result<(RemoteFolder<'a>, Uploaded), String> {
        top.remote.require_present().inspect_err(|_| self.comparison.doubt())?;

        for has_conflict in [false, true] {
            let earlier = self.store_folder.choose(top, has_conflict)?;
            let folder = top.below(&self.store_folder.prefix(&self.directory));
            let uploaded = folder.uploaded()?;
            self.is_unread = false;

            // After a lost answer or on a full disk, the record can lack the last delivery of this process.
            let is_entered = self.prefix.as_ref() == Some(&folder.prefix);
            let has_reached = |number| is_entered || self.store_folder.has_reached(top.remote, &self.directory, number);
            let identity = Identity::read(&self.directory).map_err(|error| error.to_string())?;
            if identity.owner_by_manifest(&uploaded, has_reached) == Owner::Other {
                continue;
            }

            if !is_entered {
                self.move_to(&folder, earlier);
            }
            if self.updater.notice_change(&uploaded) {
                self.comparison.doubt();
                self.store_folder.forget_common();
            }
            return Ok((folder, uploaded));
        }
        Err(format!("another store writes to {}", top.remote.name(&self.store_folder.prefix(&self.directory))))
    }

    fn move_to(&mut self, folder: &RemoteFolder<'_>, earlier: Earlier) {
        self.prefix = Some(folder.prefix.clone());
        self.updater = Updater::default();
        self.comparison = Comparison::new(earlier);
        self.last_sent = None;
    }
}
