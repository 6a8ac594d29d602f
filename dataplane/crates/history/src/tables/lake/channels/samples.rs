//! Samples of the messages of a segment. They show whether two inputs have the same channel.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::store::{QueryResult, Reader, RecordKind, Select, StoreError};
use crate::tables::lake::slice::{DAY_NS, date_of};
use crate::tables::lake::{Lake, LakeError};
use crate::tables::stream::{hash_of, send_time};
use crate::units::NANOS_PER_SECOND;

/// Samples of a segment, and the fewest and the most of one stream.
const ALL: usize = 4_096;
const OF_STREAM: (usize, usize) = (4, 32);
/// The clocks of two boxes can differ by so much.
const SKEW_SECONDS: i64 = 60;
/// So many samples that agree end a comparison.
const ENOUGH: u32 = 3;

/// A message: its sequence, its send time or capture time, and its hash.
pub(super) type Sample = (u64, i64, i32);

/// The samples of one channel.
#[derive(Serialize, Deserialize)]
pub(super) struct Sampled {
    /// The name of its stream without the position.
    pub session: String,
    pub position: u16,
    pub groups: Vec<SocketAddr>,
    pub samples: Vec<Sample>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relation {
    Copy,
    Other,
    Unknown,
}

/// The first message of a stream among some sequences. The conversion reports damage.
fn first_of(reader: &mut Reader, stream: usize, (first, last): (u64, u64)) -> Result<Option<Sample>, StoreError> {
    let mut query = reader.query(Select::Sequence { stream, first, last });
    while let Some(result) = query.step()? {
        if let QueryResult::Record(found) = result
            && found.header.kind == RecordKind::Message
        {
            let ns = send_time(&found.header).unwrap_or(found.header.capture_ns);
            return Ok(Some((found.header.sequence, ns, hash_of(found.body))));
        }
    }
    Ok(None)
}

/// Messages at equal distances, with the first and the last one.
pub(super) fn take(reader: &mut Reader, stream: usize) -> Result<Vec<Sample>, StoreError> {
    let Some((low, high)) = reader.streams()[stream].sequences else { return Ok(Vec::new()) };
    let steps = (ALL / reader.streams().len()).clamp(OF_STREAM.0, OF_STREAM.1) as u128 - 1;
    let mut samples: Vec<Sample> = Vec::new();
    for first in (0..=steps).map(|step| low + (u128::from(high - low) * step / steps) as u64) {
        if samples.last().is_none_or(|(last, ..)| *last < first) {
            samples.extend(first_of(reader, stream, (first, high))?);
        }
    }
    Ok(samples)
}

/// Compares the runs of a channel, which have messages in the time `during`, with the samples of another input.
pub(super) fn relation(
    reader: &mut Reader,
    (runs, during): (&[usize], (i64, i64)),
    samples: &[Sample],
) -> Result<Relation, StoreError> {
    let (mut alike, mut unlike) = (0, 0);
    for &(sequence, ns, hash) in samples.iter().filter(|sample| sample.2 != hash_of(&[])) {
        let (mut is_equal, mut may_be_lost) = (false, false);
        for &run in runs {
            if reader.streams()[run].sequences.is_some_and(|(low, high)| (low..=high).contains(&sequence)) {
                let own = first_of(reader, run, (sequence, sequence))?;
                (is_equal, may_be_lost) =
                    (is_equal || own.is_some_and(|own| own.2 == hash), may_be_lost || own.is_none());
            }
        }
        alike += u32::from(is_equal);
        unlike += u32::from(!is_equal && !may_be_lost && (during.0..=during.1).contains(&ns));
        if alike.abs_diff(unlike) >= ENOUGH {
            break;
        }
    }
    Ok(match alike {
        _ if alike > unlike => Relation::Copy,
        0 if unlike > 0 => Relation::Other,
        _ => Relation::Unknown,
    })
}

/// The first sample of another day file that shows other messages. `own` are the samples of the run.
///
/// Files of one day can be cut at different places. But an extract counts its messages again, so its numbers have other times.
pub(super) fn conflict(
    reader: &mut Reader,
    run: usize,
    own: &[Sample],
    others: &[Sample],
) -> Result<Option<u64>, StoreError> {
    const SKEW_NS: i64 = SKEW_SECONDS * NANOS_PER_SECOND;
    let Some((&(low, low_ns, _), &(high, high_ns, _))) = own.first().zip(own.last()) else { return Ok(None) };
    for &(sequence, ns, hash) in others {
        let differs = match first_of(reader, run, (sequence, sequence))? {
            Some((_, _, own_hash)) => own_hash != hash,
            None => (sequence < low && ns > low_ns + SKEW_NS) || (sequence > high && ns < high_ns - SKEW_NS),
        };
        if differs {
            return Ok(Some(sequence));
        }
    }
    Ok(None)
}

/// The first and the last time of some samples.
pub(super) fn times<'a>(samples: impl Iterator<Item = &'a Sample>) -> (i64, i64) {
    samples.fold((i64::MAX, i64::MIN), |(first, last), (_, ns, _)| (first.min(*ns), last.max(*ns)))
}

/// The files of one input: one for each date. Their names have their times, so a reader opens only those of its own time.
pub(super) struct SampleFiles<'a> {
    lake: &'a Lake,
    /// The end of their names: the box and the segment.
    input: String,
    /// For each day, its first and last second.
    days: BTreeMap<i64, (i64, i64)>,
}

impl<'a> SampleFiles<'a> {
    pub fn new(lake: &'a Lake, input: &str, channels: &[Sampled]) -> SampleFiles<'a> {
        let mut days = BTreeMap::new();
        for (_, ns, _) in channels.iter().flat_map(|channel| &channel.samples) {
            let second = ns.div_euclid(NANOS_PER_SECOND);
            let (first, last) = days.entry(ns.div_euclid(DAY_NS)).or_insert((second, second));
            (*first, *last) = (second.min(*first), second.max(*last));
        }
        SampleFiles { lake, input: format!("{input}.json"), days }
    }

    pub fn dates(&self) -> impl Iterator<Item = String> {
        self.days.keys().map(|day| date_of(*day))
    }

    fn folder(&self, day: i64) -> String {
        self.lake.own(&format!("samples/{}", date_of(day)))
    }

    /// The samples of the other inputs of this time. A file that cannot be understood proves nothing.
    pub fn others(&self) -> Result<Vec<Sampled>, LakeError> {
        let mut all = Vec::new();
        for (day, (first, last)) in &self.days {
            let (folder, (first, last)) = (self.folder(*day), (first - SKEW_SECONDS, last + SKEW_SECONDS));
            let meets = |name: &&String| {
                let [from, to, input] = name.splitn(3, '_').collect::<Vec<_>>()[..] else { return false };
                let meets =
                    from.parse().is_ok_and(|from: i64| from <= last) && to.parse().is_ok_and(|to: i64| to >= first);
                meets && input.ends_with(".json") && input != self.input
            };
            let (mut names, _) = self.lake.place.list_folder(&folder)?;
            names.sort_unstable();
            for name in names.iter().filter(meets) {
                let bytes = self.lake.place.get(&format!("{folder}/{name}"))?.unwrap_or_default();
                all.extend(serde_json::from_slice::<Vec<Sampled>>(&bytes).unwrap_or_default());
            }
        }
        Ok(all)
    }

    /// Deletes the files that this input had on a date, with other times than now.
    pub fn remove_outdated(&self, date: &str) -> Result<(), LakeError> {
        let folder = self.lake.own(&format!("samples/{date}"));
        for name in self.lake.place.list_folder(&folder)?.0 {
            let is_current = self.days.values().any(|(first, last)| name.starts_with(&format!("{first}_{last}_")));
            if !is_current && name.splitn(3, '_').nth(2) == Some(&self.input) {
                self.lake.place.remove(&format!("{folder}/{name}"))?;
            }
        }
        Ok(())
    }

    pub fn write(&self, channels: &[Sampled]) -> Result<(), LakeError> {
        for (day, (first, last)) in &self.days {
            let of_day = |channel: &Sampled| Sampled {
                samples: channel.samples.iter().filter(|(_, ns, _)| ns.div_euclid(DAY_NS) == *day).copied().collect(),
                session: channel.session.clone(),
                groups: channel.groups.clone(),
                position: channel.position,
            };
            let channels: Vec<Sampled> = channels.iter().map(of_day).filter(|it| !it.samples.is_empty()).collect();
            let bytes = serde_json::to_vec(&channels).expect("samples are plain data");
            self.lake.place.put(&format!("{}/{first}_{last}_{}", self.folder(*day), self.input), bytes)?;
        }
        Ok(())
    }
}
