//! A window is a range of one run that a repair reads: some losses, with the stored messages around them. No I/O.

use std::collections::BTreeSet;

use super::runs::{Numbers, Run, Stretch, common, head, hull, tail};

/// The stored messages on each side of a loss that are fetched with it. They show that both runs are the same.
/// With the largest packets of 1,500 bytes, three losses then take less than 0.6 MB.
pub const OVERLAP: u64 = 64;
/// Losses with fewer messages between them always share a request.
const NEAR: u64 = 256;
/// If a run has more losses than this, they also share a request across the shortest stretches between them.
const FEW_WINDOWS: usize = 96;
/// A request costs both hosts at least as much as so many messages, because each decompresses a whole block for it.
pub const MESSAGES_PER_REQUEST: u64 = 4096;

pub struct Window<'a> {
    /// The source's run.
    pub run: &'a Run,
    pub numbers: Numbers,
    /// The numbers in it that the source has and the store lacks, in order.
    pub missing: Vec<Numbers>,
    /// The first and the last numbers in it that the store has too.
    pub overlaps: Vec<Overlap>,
}

/// Numbers that both copies have.
pub struct Overlap {
    /// Of the store's stream.
    pub key: String,
    pub numbers: Numbers,
}

impl Overlap {
    /// The first numbers that a stored copy has in common with a stretch of the source.
    fn first((key, copy): (&str, Stretch), stretch: Stretch) -> Option<Overlap> {
        Some(Overlap { key: key.into(), numbers: head(common(copy.numbers, stretch.numbers)?, OVERLAP) })
    }

    /// The last ones.
    pub fn last((key, copy): (&str, Stretch), stretch: Stretch) -> Option<Overlap> {
        Some(Overlap { key: key.into(), numbers: tail(common(copy.numbers, stretch.numbers)?, OVERLAP) })
    }
}

/// A window for each part of a stretch that its stored copies lack.
pub fn missing_in<'a>(run: &'a Run, stretch: Stretch, copies: &[(&str, Stretch)]) -> impl Iterator<Item = Window<'a>> {
    let mut highest: Option<(&str, Stretch)> = None;
    copies.iter().copied().map(Some).chain([None]).filter_map(move |after| {
        let before = highest;
        highest = before.into_iter().chain(after).max_by_key(|(_, copy)| copy.numbers.1);
        let first = before.map_or(Some(stretch.numbers.0), |(_, copy)| copy.numbers.1.checked_add(1))?;
        let last = after.map_or(Some(stretch.numbers.1), |(_, copy)| copy.numbers.0.checked_sub(1))?;
        (first <= last).then(|| {
            let before = before.and_then(|copy| Overlap::last(copy, stretch));
            let overlaps =
                Vec::from_iter(before.into_iter().chain(after.and_then(|copy| Overlap::first(copy, stretch))));
            let numbers = overlaps.iter().map(|overlap| overlap.numbers).fold((first, last), hull);
            Window { run, numbers, missing: vec![(first, last)], overlaps }
        })
    })
}

impl<'a> Window<'a> {
    pub fn of_overlap(run: &'a Run, overlap: Overlap) -> Window<'a> {
        Window { run, numbers: overlap.numbers, missing: Vec::new(), overlaps: vec![overlap] }
    }

    /// Whether stored messages of the same run lie before and behind all that it adds.
    pub fn is_inside_one_run(&self) -> bool {
        matches!(&self.overlaps[..], [first, last] if first.key == last.key && hull(first.numbers, last.numbers) == self.numbers)
    }

    /// Leaves out all other numbers. Returns whether any is left.
    pub fn keep(&mut self, kept: Numbers) -> bool {
        self.missing = self.missing.iter().filter_map(|&missing| common(missing, kept)).collect();
        common(self.numbers, kept).inspect(|&numbers| self.numbers = numbers).is_some()
    }

    fn append(&mut self, later: Window<'a>) {
        self.numbers = hull(self.numbers, later.numbers);
        self.missing.extend(later.missing);
        self.overlaps.extend(later.overlaps);
        if self.overlaps.len() > 2 {
            self.overlaps.drain(1..self.overlaps.len() - 1);
        }
    }
}

/// Joins the near windows of one run, so that no number lies in two of them. A window with stored messages stays apart beyond `distance_max`.
pub fn join_near(mut windows: Vec<Window<'_>>, distance_max: u64) -> Vec<Window<'_>> {
    windows.sort_by_key(|window| window.numbers);
    let distances = windows.windows(2).map(|two| two[1].numbers.0.saturating_sub(two[0].numbers.1));
    let apart = distances.zip(1_usize..).filter(|&(distance, _)| distance > NEAR);

    // Only stored messages let a window begin a further round. The others must fit into memory together.
    let (far, mut others): (Vec<_>, Vec<_>) =
        apart.partition(|&(distance, at)| distance > distance_max && !windows[at].overlaps.is_empty());
    others.sort_unstable();
    let cuts: BTreeSet<usize> = others.into_iter().rev().take(FEW_WINDOWS - 1).chain(far).map(|(_, at)| at).collect();

    let mut joined = Vec::<Window<'_>>::new();
    for (at, window) in windows.into_iter().enumerate() {
        match joined.last_mut() {
            Some(last) if !cuts.contains(&at) || window.numbers.0 <= last.numbers.1 => last.append(window),
            _ => joined.push(window),
        }
    }
    joined
}
