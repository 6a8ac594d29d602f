//! Ranges as the files have them: the first and the last number or time of some records. So both ends are part of such a range.

/// The smallest range that contains both.
pub(crate) fn around<T: Ord>(a: (T, T), b: (T, T)) -> (T, T) {
    (a.0.min(b.0), a.1.max(b.1))
}

/// Whether two ranges have a value in common.
pub(crate) fn meet<T: Ord>(a: (T, T), b: (T, T)) -> bool {
    a.0 <= b.1 && b.0 <= a.1
}

/// How many numbers a range has.
pub(crate) fn count((first, last): (u64, u64)) -> u64 {
    last.saturating_sub(first).saturating_add(1)
}

/// The parts of a time that none of `covered` has. Each shares its ends with the times around it.
pub(crate) fn uncovered((from, to): (i64, i64), mut covered: Vec<(i64, i64)>) -> Vec<(i64, i64)> {
    covered.retain(|&times| meet(times, (from, to)));
    if covered.is_empty() {
        return Vec::from_iter((from <= to).then_some((from, to)));
    }
    covered.sort_unstable();
    let (mut rest, mut next) = (Vec::new(), from);
    for times in covered.into_iter().chain([(to, to)]) {
        rest.extend((next < times.0).then_some((next, times.0)));
        next = next.max(times.1);
    }
    rest
}

/// Whether a time overlaps one of `pauses`, which are in order and apart.
pub(crate) fn has_pause(pauses: &[(i64, i64)], (from, to): (i64, i64)) -> bool {
    pauses.get(pauses.partition_point(|pause| pause.1 <= from)).is_some_and(|pause| pause.0 < to)
}
