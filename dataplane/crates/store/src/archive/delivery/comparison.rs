//! Finds the delivered segments that an archive has lost, and decides when to look for them. No I/O and no clock.
//!
//! An expiry rule, `store prune` and a job that collects files remove the oldest segments first. That is no loss, and new uploads
//! would never end. So a segment is lost only if the archive lists an earlier upload and a later segment, or if the archive's manifest
//! has gone back behind it. Each segment is sent again at most once. Sizes are not compared, because a salvage changes them.

use std::collections::{BTreeMap, BTreeSet};

use sluice_base::units::NANOS_PER_SECOND;

use crate::segments::file_list::number_in;

/// The listing begins so many numbers before the oldest local segment, to find one before it. A crash can skip a few numbers.
pub(super) const LOOK_BACK: u64 = 16;
/// Each update of the manifest pays for the listing of so many names. That is a tenth of a request.
const NAMES_PER_UPDATE: usize = 100;
/// The longest time between two comparisons. 100,000 segments then cost 2,400 requests a day.
const INTERVAL_NS_MAX: i64 = 3_600 * NANOS_PER_SECOND;

type Names = BTreeSet<String>;

/// Where the deliveries went before this process has entered a folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Earlier {
    /// To this folder, with their manifest.
    #[default]
    Here,
    /// To this folder, as bare segments. So no manifest can have gone back.
    WithoutManifest,
    /// To another folder, so this one has not lost them.
    Elsewhere,
}

/// The segments that a folder should have.
pub(super) struct Expected {
    /// The delivered ones, from the oldest that the store still has.
    local: Names,
    /// The delivered ones that a manifest in doubt does not reach. Retention can have deleted some.
    beyond_manifest: Names,
}

impl Expected {
    /// The number at which the listing must begin. `None` if nothing is expected.
    pub(super) fn first_number(&self) -> Option<u64> {
        let first = self.local.first().into_iter().chain(self.beyond_manifest.first()).min()?;
        Some(number_in(first)?.saturating_sub(LOOK_BACK))
    }

    /// Whether only a listing can show that the manifest may advance.
    pub(super) fn is_ahead_of_manifest(&self) -> bool {
        !self.beyond_manifest.is_empty()
    }
}

/// The result of one comparison.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The losses that no earlier comparison has reported.
    pub(super) lost: Names,
    /// The segments that must wait again.
    pub(super) to_send: Names,
    /// The oldest segment that has expired or was collected. Only the first comparison that finds one has it.
    pub(super) expired: Option<String>,
}

/// The state of one process for one folder.
pub(super) struct Comparison {
    /// The manifest is not the one that this process wrote last. So the record of deliveries can be wrong.
    is_in_doubt: bool,
    earlier: Earlier,
    updates_left: usize,
    due_ns: i64,
    /// The local segments that the archive lacks although they were sent again. Each is reported once.
    lost_twice: Names,
    has_seen_expiry: bool,
}

impl Comparison {
    pub(super) fn new(earlier: Earlier) -> Comparison {
        Comparison {
            is_in_doubt: true,
            earlier,
            updates_left: 0,
            due_ns: 0,
            lost_twice: Names::new(),
            has_seen_expiry: false,
        }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    pub(super) fn has_lost_twice(&self) -> bool {
        !self.lost_twice.is_empty()
    }

    /// The archive has changed behind this process.
    pub(super) fn doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Counts an update of the manifest. Returns whether the updates have paid for a listing.
    pub(super) fn count_update(&mut self) -> bool {
        self.updates_left = self.updates_left.saturating_sub(1);
        self.updates_left == 0
    }

    pub(super) fn is_due(&self, now_ns: i64) -> bool {
        self.is_in_doubt || now_ns >= self.due_ns
    }

    /// `newest` is the last number in the archive's manifest.
    pub(super) fn expect(&self, mut delivered: Names, newest: u64, is_local: impl Fn(&str) -> bool) -> Expected {
        // This process's own manifest also lags: in a backlog, or behind a segment that waits.
        let is_beyond = |name: &&String| self.is_in_doubt && number_in(name) > Some(newest);
        let beyond_manifest = delivered.iter().filter(is_beyond).cloned().collect();

        let oldest = delivered.iter().find(|name| is_local(name)).cloned();
        let local = oldest.map(|oldest| delivered.split_off(&oldest)).unwrap_or_default();
        Expected { local, beyond_manifest }
    }

    /// Ends a comparison, with or without a listing.
    pub(super) fn plan_next(&mut self, expected: &Expected, now_ns: i64) {
        self.is_in_doubt = false;
        self.earlier = Earlier::Here;
        self.updates_left = expected.local.len() / NAMES_PER_UPDATE;
        self.due_ns = now_ns + INTERVAL_NS_MAX;
    }

    /// `resent` has the segments that were sent again, in that order.
    pub(super) fn judge(
        &mut self,
        expected: &Expected,
        listed: &Names,
        resent: &[String],
        is_local: impl Fn(&str) -> bool,
    ) -> Findings {
        let missing = expected.local.difference(listed);
        if self.earlier == Earlier::Elsewhere {
            return Findings { to_send: missing.cloned().collect(), ..Findings::default() };
        }

        // Objects expire in the order of their uploads. So one that was sent again outlives its neighbours, and proves no hole there.
        let turns = BTreeMap::from_iter(resent.iter().zip(0_usize..));
        let first_original = listed.iter().find(|name| !turns.contains_key(name));
        let first_turn = resent.iter().position(|name| listed.contains(name));
        let has_earlier_upload = |name: &String| {
            first_original.is_some_and(|first| first < name)
                || first_turn.zip(turns.get(name)).is_some_and(|(first, own)| first < *own)
        };

        // A listing that lags lacks only the newest segments.
        let is_hole = |name: &String| has_earlier_upload(name) && listed.last().is_some_and(|last| name < last);
        let holes = missing.clone().filter(|name| is_hole(name) && is_local(name));
        let has_expired_before_manifest = |name: &String| {
            self.earlier == Earlier::WithoutManifest && listed.first().is_some_and(|first| name < first)
        };
        let beyond = expected.beyond_manifest.difference(listed).filter(|name| !has_expired_before_manifest(name));

        self.lost_twice.retain(|name| !listed.contains(name) && is_local(name));
        let lost = Names::from_iter(holes.chain(beyond).filter(|name| !self.lost_twice.contains(*name)).cloned());
        let (twice, to_send): (Names, Names) = lost.iter().cloned().partition(|name| turns.contains_key(name));
        self.lost_twice.extend(twice);

        let is_lost = |name: &String| lost.contains(name) || self.lost_twice.contains(name);
        let is_expired = |name: &&String| !self.has_seen_expiry && !has_earlier_upload(name) && !is_lost(name);
        let expired = missing.clone().find(is_expired).cloned();
        self.has_seen_expiry |= expired.is_some();

        Findings { lost, to_send, expired }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(numbers: &[u64]) -> Names {
        numbers.iter().map(|number| format!("{number:010}-00000000.tri")).collect()
    }

    /// Segments 2 to 6 are delivered, and retention has deleted the first of them.
    fn compare(comparison: &mut Comparison, listed: &[u64], newest: u64) -> Findings {
        compare_after(comparison, &[], listed, newest)
    }

    fn compare_after(comparison: &mut Comparison, resent: &[u64], listed: &[u64], newest: u64) -> Findings {
        let resent = Vec::from_iter(resent.iter().flat_map(|number| names(&[*number])));
        let is_local = |name: &str| number_in(name) > Some(2);
        let expected = comparison.expect(names(&[2, 3, 4, 5, 6]), newest, is_local);
        let findings = comparison.judge(&expected, &names(listed), &resent, is_local);
        comparison.plan_next(&expected, 0);
        findings
    }

    #[test]
    fn only_holes_and_segments_beyond_the_manifest_are_lost() {
        for (what, listed, newest, lost) in [
            ("whole", &[3, 4, 5, 6][..], 6, &[][..]),
            ("a hole", &[3, 5, 6], 6, &[4]),
            ("a hole at the oldest local segment", &[1, 4, 5, 6], 6, &[3]),
            ("a snapshot", &[2, 3, 4], 4, &[5, 6]),
            ("a new bucket", &[], 0, &[2, 3, 4, 5, 6]),
            ("expiry", &[5, 6], 6, &[]),
            ("a spool", &[], 6, &[]),
            ("a listing that lags", &[3, 4], 6, &[]),
        ] {
            let findings = compare(&mut Comparison::new(Earlier::Here), listed, newest);
            assert_eq!((findings.lost, findings.to_send), (names(lost), names(lost)), "{what}");
        }
    }

    #[test]
    fn a_spool_may_take_segments_before_the_own_manifest_names_them() {
        let mut comparison = Comparison::new(Earlier::Here);
        assert_eq!(compare(&mut comparison, &[], 6).expired, names(&[3]).pop_first());

        let findings = compare(&mut comparison, &[], 4);
        assert!(findings.lost.is_empty() && findings.expired.is_none(), "{findings:?}");
    }

    #[test]
    fn a_new_folder_gets_the_local_segments_without_a_loss() {
        let findings = compare(&mut Comparison::new(Earlier::Elsewhere), &[], 0);
        assert_eq!((findings.lost, findings.to_send), (names(&[]), names(&[3, 4, 5, 6])));
    }

    #[test]
    fn the_first_manifest_sends_nothing_that_has_expired() {
        for (listed, lost) in [(&[5, 6][..], &[][..]), (&[4, 6], &[5]), (&[4, 5], &[6]), (&[], &[2, 3, 4, 5, 6])] {
            let findings = compare(&mut Comparison::new(Earlier::WithoutManifest), listed, 0);
            assert_eq!((findings.lost, findings.to_send), (names(lost), names(lost)), "{listed:?}");
        }
    }

    #[test]
    fn a_segment_that_was_sent_again_proves_only_the_loss_of_one_that_followed_it() {
        for (what, resent, listed, lost) in [
            ("it outlives its neighbours", &[3][..], &[3, 6][..], &[][..]),
            ("a loss behind the expired ones", &[2], &[2, 4, 6], &[5]),
            ("it expires last", &[3], &[6], &[]),
            ("they expire in their order", &[4, 3], &[3, 6], &[]),
            ("a hole among them", &[3, 4, 5], &[3, 5, 6], &[4]),
        ] {
            let findings = compare_after(&mut Comparison::new(Earlier::Here), resent, listed, 6);
            assert_eq!(findings.lost, names(lost), "{what}");
        }
    }

    #[test]
    fn a_second_loss_is_reported_once_and_other_segments_are_still_sent() {
        let mut comparison = Comparison::new(Earlier::Here);
        for (resent, listed, lost, to_send, has_lost_twice) in [
            (&[][..], &[3, 5, 6][..], &[4][..], &[4][..], false),
            (&[4], &[3, 5, 6], &[4], &[], true),
            (&[4], &[3, 5, 6], &[], &[], true),
            (&[4], &[3, 6], &[5], &[5], true),
            (&[4, 5], &[3, 4, 5, 6], &[], &[], false),
        ] {
            let findings = compare_after(&mut comparison, resent, listed, 6);
            assert_eq!((findings.lost, findings.to_send), (names(lost), names(to_send)), "{listed:?}");
            assert_eq!(comparison.has_lost_twice(), has_lost_twice, "{listed:?}");
        }
    }

    #[test]
    fn a_large_store_is_compared_each_hour_and_after_a_change() {
        let mut comparison = Comparison::new(Earlier::Here);
        let expected = comparison.expect(names(&Vec::from_iter(1..=10_000)), 10_000, |_| true);
        comparison.plan_next(&expected, 0);
        assert!(!comparison.is_due(INTERVAL_NS_MAX - 1) && comparison.is_due(INTERVAL_NS_MAX));
        assert_eq!((1..).find(|_| comparison.count_update()), Some(100));

        comparison.doubt();
        assert!(comparison.is_due(0));
    }
}
