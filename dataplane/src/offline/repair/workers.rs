//! Carries out the rounds of a plan. In a store with parts, several threads do so, each for one share of the channels at a time.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use indicatif::ProgressBar;
use sluice_base::sys::process::threads::map_in_order;
use sluice_store::read::catalog::Catalog;
use sluice_store::repair::difference::runs::count;
use sluice_store::repair::import::target::shares::{RepairedChannel, Share, SharedStore};
use sluice_store::{parse_key, parts};

use super::edges::{self, Checked};
use super::limit::{self, Limit};
use super::plan::Fetch;
use super::sample::{Clock, SAMPLED_MAX};
use super::source::{Access, Source};
use super::writer::{self, Added, Destination};
use crate::offline::arbitrate::doubts::Doubt;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::finding::Finding;

/// With more, a thread's share of the temporary files would be too small to pay for a batch.
const THREADS_MAX: usize = 32;

type Rounds<'a> = Vec<Vec<Fetch<'a>>>;

/// What all threads have in common.
pub(super) struct Workers<'a> {
    pub store: &'a Path,
    pub limit: Limit,
    pub access: Access,
    pub threads: usize,
    pub doubts: &'a [Doubt],
}

impl Workers<'_> {
    /// After a failure, `added` has the result until then.
    pub fn run(&self, rounds: Rounds<'_>, source: &mut Source, added: &mut Added) -> Result<(), MergeError> {
        if rounds.is_empty() {
            return Ok(());
        }
        let bar = source.progress_bar(messages_of(&rounds));
        let whole = self.whole_store();

        // A source that is read through from its beginning would be read once for each share.
        let (channels, owners) = channels_of(&rounds);
        let can_divide = source.has_index() && self.access == Access::ByTime;
        let divided =
            if can_divide { SharedStore::divide(self.store, &channels).map_err(MergeError::Store)? } else { None };

        let result = match divided {
            Some((store, shares)) => {
                self.run_shares(by_share(rounds, &owners, shares), &store, source, whole, &bar, added)
            }
            None => self.run_rounds(rounds, source, whole, &bar, added),
        };
        bar.finish_and_clear();
        result
    }

    /// After the rounds of all of a store: its packets that have no number.
    pub fn add_unplaced(&self, source: &mut Source, added: &mut Added) -> Result<(), MergeError> {
        writer::write(Vec::new(), source, Access::Everything, self.whole_store(), &ProgressBar::hidden(), added)
    }

    fn whole_store(&self) -> Destination<'_> {
        let is_compressed = parts::is_compressed(self.store);
        Destination { is_compressed, doubts: self.doubts, ..Destination::whole(self.store) }
    }

    fn run_shares(
        &self,
        mut shares: Vec<(Share, Rounds<'_>)>,
        store: &SharedStore,
        source: &Source,
        whole: Destination<'_>,
        bar: &ProgressBar,
        added: &mut Added,
    ) -> Result<(), MergeError> {
        // The largest come first, so that the threads end together.
        shares.sort_by_cached_key(|(_, rounds)| Reverse(messages_of(rounds)));
        let threads = self.threads.min(shares.len()).min(THREADS_MAX);
        let new_source = source.for_threads(threads);

        let has_failed = AtomicBool::new(false);
        let results = map_in_order(shares, threads, |(), (share, rounds)| {
            let mut added = Added::default();
            if has_failed.load(Ordering::Relaxed) {
                return (added, Ok(()));
            }
            let destination = Destination { share: Some((store, &share)), threads, ..whole };
            let result =
                new_source().and_then(|mut own| self.run_rounds(rounds, &mut own, destination, bar, &mut added));
            has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
            (added, result)
        });

        let mut errors = Vec::new();
        for (of_share, result) in results {
            added.append(of_share);
            errors.extend(result.err());
        }
        // The user must learn if any part can have some of its records.
        errors.into_iter().min_by_key(|error| !matches!(error, MergeError::Unfinished(_))).map_or(Ok(()), Err)
    }

    fn run_rounds(
        &self,
        rounds: Rounds<'_>,
        source: &mut Source,
        destination: Destination<'_>,
        bar: &ProgressBar,
        added: &mut Added,
    ) -> Result<(), MergeError> {
        let stored = match destination.share {
            Some((_, share)) => Catalog::of_parts(self.store, share.parts.clone()),
            None => Catalog::new(self.store),
        };
        let mut checker = edges::Checker { stored, bar, differing: HashSet::new() };

        let mut access = self.access;
        for mut round in rounds {
            while !round.is_empty() {
                let fetches = Vec::from_iter(round.drain(..fitting_in_memory(&round, source)));
                let mut checked = checker.check(fetches, source, &mut added.findings)?;
                if limit::cut(&mut checked, self.limit, source)? {
                    let fetches = checked.into_iter().map(|checked| checked.fetch).collect();
                    checked = checker.check(fetches, source, &mut added.findings)?;
                }

                added.findings.extend(clock_notes(&checked).map(Finding::note));
                writer::write(checked, source, access, destination, bar, added)?;
                access = Access::ByTime;
            }
        }
        Ok(())
    }
}

fn messages_of(rounds: &Rounds<'_>) -> u64 {
    let of_fetch = |fetch: &Fetch<'_>| match fetch.whole {
        Some(numbers) => count(numbers),
        None => fetch.windows.iter().map(|window| count(window.numbers)).fold(0, u64::saturating_add),
    };
    rounds.iter().flatten().map(of_fetch).fold(0, u64::saturating_add)
}

/// The channels of a plan, and for each fetch the index of its own.
fn channels_of<'a>(rounds: &Rounds<'a>) -> (Vec<RepairedChannel<'a>>, Vec<usize>) {
    let mut channels = Vec::new();
    let mut by_pair = HashMap::new();
    let mut owners = Vec::new();
    for fetch in rounds.iter().flatten() {
        let index = *by_pair.entry(std::ptr::from_ref(fetch.pair)).or_insert_with(|| {
            channels.push(RepairedChannel { groups: &fetch.pair.groups, sessions: BTreeSet::new() });
            channels.len() - 1
        });

        let overlaps = fetch.windows.iter().flat_map(|window| &window.overlaps);
        let compared = overlaps.filter_map(|overlap| Some(parse_key(&overlap.key)?.0));
        channels[index].sessions.extend(compared.chain([fetch.session]));
        owners.push(index);
    }
    (channels, owners)
}

/// Each fetch keeps its round and its order. `owners` is from [`channels_of`].
fn by_share<'a>(rounds: Rounds<'a>, owners: &[usize], shares: Vec<Share>) -> Vec<(Share, Rounds<'a>)> {
    let channels =
        shares.iter().enumerate().flat_map(|(index, share)| share.channels.iter().map(move |&own| (own, index)));
    let by_channel: HashMap<usize, usize> = channels.collect();

    let mut shares = Vec::from_iter(shares.into_iter().map(|share| (share, Rounds::new())));
    let fetches =
        rounds.into_iter().enumerate().flat_map(|(round, all)| all.into_iter().map(move |fetch| (round, fetch)));
    for ((round, fetch), channel) in fetches.zip(owners) {
        let (_, rounds) = &mut shares[by_channel[channel]];
        rounds.resize_with(round + 1, Vec::new);
        rounds[round].push(fetch);
    }
    shares
}

/// The number of fetches whose edges are read together; at least one.
fn fitting_in_memory(fetches: &[Fetch<'_>], source: &Source) -> usize {
    let mut sampled = 0;
    let fitting = fetches.iter().take_while(|fetch| {
        sampled +=
            fetch.windows.iter().flat_map(|window| edges::edges_of(fetch, window, source)).map(count).sum::<u64>();
        sampled <= SAMPLED_MAX
    });
    fitting.count().max(1)
}

/// Tells which capture times the added messages get, unless both clocks agree.
fn clock_notes(all: &[Checked<'_>]) -> impl Iterator<Item = String> {
    let adding = all.iter().filter(|checked| checked.fetch.windows.iter().any(|window| !window.missing.is_empty()));
    let mut clocks = adding.flat_map(|checked| checked.clocks.iter().map(move |(_, clock)| (checked, *clock)));

    let offsets = clocks.clone().filter_map(|(_, clock)| if let Clock::Offset(ns) = clock { Some(ns) } else { None });
    let moved = offsets.max_by_key(|ns| ns.unsigned_abs()).map(|offset_ns| {
        let seconds = offset_ns.unsigned_abs() as f64 / 1e9;
        let direction = if offset_ns > 0 { "ahead of" } else { "behind" };
        format!("the source's clock is {seconds:.3} s {direction} the store's, so the messages that are added to stored runs get the store's clock")
    });
    let varies = clocks.find(|(_, clock)| *clock == Clock::Varies).map(|(checked, _)| {
        format!(
            "the messages around a loss of {} disagree about the offset between the two clocks, so the added ones keep the \
             source's times. A query by time can miss them",
            checked.fetch.session
        )
    });
    moved.into_iter().chain(varies)
}
