//! The gaps of `feed arbitrate` as CSV.

use foldhash::HashMap;
use sluice_base::units::Side;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::SUM_OF_ENDED;
use sluice_feed::gap::edges::GapTimes;
use sluice_feed::intervals;

use crate::cli::Failure;
use crate::offline::arbitrate::merge::Found;
use crate::offline::arbitrate::report::NamedStream;
use crate::offline::gap_rows::{ALL, GapRows, Source};
use crate::offline::sides::listed;

/// Prints the gaps of each side of each stream, then those of both. Returns whether these are all.
pub fn print(streams: &[NamedStream], found: &Found) -> Result<bool, Failure> {
    let mut times: HashMap<SessionKey, [GapTimes; 3]> = HashMap::default();
    GapRows::print(|rows| {
        for NamedStream { stream, groups, has_first_copies } in
            streams.iter().filter(|named| named.stream.stream != SUM_OF_ENDED)
        {
            let times = times.entry(stream.key).or_insert_with(|| found.gap_times(&stream.key));
            let around = found.around(stream, times);
            let sides = stream.sides.iter().zip(groups).zip([Side::A, Side::B]).filter(|_| !has_first_copies);
            for ((side, groups), own) in sides {
                let (group, letter) = (listed(groups), side.side.to_string());
                let source = Source { group: &group, side: &letter, stream: &stream.stream, run: stream.run };
                side.gaps.iter().try_for_each(|&gap| rows.row(&source, gap, around(Some(own), gap)))?;
            }
            let mut all = groups.concat();
            all.dedup();
            let source = Source { group: &listed(&all), side: ALL, stream: &stream.stream, run: stream.run };
            stream.gaps.iter().try_for_each(|&gap| rows.row(&source, gap, around(None, gap)))?;
        }
        Ok(())
    })?;
    let is_listed = |NamedStream { stream, .. }: &NamedStream| {
        !stream.truncated && stream.sides.iter().all(|side| side.lost == intervals::count(&side.gaps))
    };
    let is_whole = streams.iter().all(is_listed);
    if !is_whole {
        eprintln!(
            "sluice: the input has too many gaps or streams, so the list is incomplete: give fewer files at once"
        );
    }
    Ok(is_whole)
}
