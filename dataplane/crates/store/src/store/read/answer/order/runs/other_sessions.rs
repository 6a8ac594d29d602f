//! Finds the runs that a repair has stored behind a later session, such as Monday's evening behind Tuesday's morning.
//!
//! Two sessions have no common numbers, so only the capture times show this. A live capture's clock can be set back, so only
//! imported messages count.

use super::{Edge, Extent, Stored};
use crate::store::StoreError;
use crate::store::read::answer::Part;

/// Sets [`Extent::later_session`].
pub(super) fn find_later(runs: &mut [&mut Extent], parts: &mut [Part]) -> Result<(), StoreError> {
    (0..parts.len()).try_for_each(|part| find_in_part(part, runs, parts))
}

fn find_in_part(part: usize, runs: &mut [&mut Extent], parts: &mut [Part]) -> Result<(), StoreError> {
    let times = Vec::from_iter(parts[part].reader.segments().iter().map(|segment| segment.summary.time_span));
    let beginnings: Vec<Edge> = runs.iter().map(|run| run.lowest).filter(|edge| edge.part == part).collect();

    // For each segment: no run that has begun up to there can have begun after this time.
    let mut begun_ns = vec![i64::MIN; times.len()];
    for edge in &beginnings {
        begun_ns[edge.segment] = times[edge.segment].1;
    }
    for segment in 1..times.len() {
        begun_ns[segment] = begun_ns[segment].max(begun_ns[segment - 1]);
    }

    // The times of the segments clear most runs, so that few records are read.
    let mut suspects = Vec::new();
    for run in runs.iter_mut().filter(|run| run.highest.part == part) {
        let segment = run.highest.segment;
        if begun_ns[segment] > times[segment].0
            && let Some(last) = run.highest.read(parts)?.filter(|last| last.is_imported)
        {
            suspects.push((run, last));
        }
    }
    let Some(earliest_ns) = suspects.iter().map(|(_, last)| last.capture_ns).min() else { return Ok(()) };

    // Only a beginning that is later than all those stored before it can be the first one to overtake a run.
    let mut firsts: Vec<Stored> = Vec::new();
    for edge in beginnings.iter().filter(|edge| times[edge.segment].1 > earliest_ns) {
        firsts.extend(edge.read(parts)?);
    }
    firsts.sort_unstable_by_key(|first| first.arrival);
    firsts.dedup_by(|next, kept| next.capture_ns <= kept.capture_ns);

    for (run, last) in suspects {
        let later = firsts.get(firsts.partition_point(|first| first.capture_ns <= last.capture_ns));
        let Some(later) = later.filter(|later| later.arrival < last.arrival) else { continue };

        // A run that ends before it begins has two clocks.
        run.first = run.lowest.read(parts)?;
        run.last = Some(last);
        run.later_session = run.first.filter(|first| first.capture_ns <= last.capture_ns).and(Some(*later));
    }
    Ok(())
}
