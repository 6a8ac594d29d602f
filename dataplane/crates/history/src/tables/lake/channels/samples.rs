//! Samples of the messages of a segment. They show whether two inputs have the same channel.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use sluice_base::units::NANOS_PER_SECOND;
use sluice_store::{Answer, Batch, FoundRecord, Reader, RecordKind, Select, Selection, StoreError, StreamInfo};

use crate::tables::lake::slice::{DAY_NS, date_of};
use crate::tables::lake::{Lake, LakeError};
use crate::tables::stream::{hash_of, send_time};
use crate::tables::streams::Lookup;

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

fn sample_of(found: &FoundRecord<'_>) -> Sample {
    (found.header.sequence, send_time(&found.header).unwrap_or(found.header.capture_ns), hash_of(found.body))
}

/// The messages of a segment, or those of a file without an index.
pub(in crate::tables::lake) enum Messages<'a> {
    Segment(Box<Reader>),
    File(Box<SampledFile<'a>>),
}

/// Each question would read such a file again. So one reading answers all that are known.
pub(in crate::tables::lake) struct SampledFile<'a> {
    lookup: Lookup,
    info: [StreamInfo; 1],
    own: Vec<Sample>,
    /// The messages whose numbers the samples of other inputs have.
    asked: BTreeMap<u64, Option<Sample>>,
    is_over: &'a dyn Fn() -> bool,
}

impl<'a> SampledFile<'a> {
    /// Reads the file of an answer. Its samples have equal distances, and end with its last message.
    pub fn read(answer: &Answer, is_over: &'a dyn Fn() -> bool) -> Result<SampledFile<'a>, LakeError> {
        let info = [answer.streams()[0].clone()];
        let mut file =
            SampledFile { lookup: Lookup::of(answer), info, own: Vec::new(), asked: BTreeMap::new(), is_over };
        let (mut own, mut step) = (Vec::<Sample>::new(), 1);
        file.each_batch(|batch| {
            let first = batch.records[0].header.sequence;
            while let Some(record) = batch.records.get((1 + own.len() as u64 * step - first) as usize) {
                own.push(sample_of(&batch.found(record)));
                if own.len() == OF_STREAM.1 {
                    own = own.iter().copied().step_by(2).collect();
                    step *= 2;
                }
            }
            batch.records.last().map(|last| sample_of(&batch.found(last)))
        })
        .map(|last| own.extend(last.filter(|last| own.last() != Some(last))))?;

        file.info[0].sequences = own.last().map(|(last, ..)| (1, *last));
        Ok(SampledFile { own, ..file })
    }

    pub fn messages(&self) -> u64 {
        self.own.last().map_or(0, |(last, ..)| *last)
    }

    /// Returns the last result of `each`. The conversion reports damage.
    fn each_batch(&mut self, mut each: impl FnMut(&Batch<'_>) -> Option<Sample>) -> Result<Option<Sample>, LakeError> {
        let (answer, mut last) = (self.lookup.select(&Selection::default())?, None);
        while let Some(Ok(batch)) = answer.next_batch(usize::MAX)? {
            if (self.is_over)() {
                return Err(LakeError::Interrupted);
            }
            last = each(&batch);
        }
        Ok(last)
    }
}

impl Messages<'_> {
    pub(super) fn streams(&self) -> &[StreamInfo] {
        match self {
            Messages::Segment(reader) => reader.streams(),
            Messages::File(file) => &file.info,
        }
    }

    /// Call it before a comparison with these samples.
    pub(super) fn prepare(&mut self, others: &[Sampled]) -> Result<(), LakeError> {
        let Messages::File(file) = self else { return Ok(()) };
        let mut asked = std::mem::take(&mut file.asked);
        let known = asked.len();
        for (sequence, ..) in others.iter().flat_map(|other| &other.samples) {
            asked.entry(*sequence).or_default();
        }

        if asked.len() > known {
            file.each_batch(|batch| {
                let first = batch.records[0].header.sequence;
                for (sequence, sample) in asked.range_mut(first..first + batch.records.len() as u64) {
                    *sample = Some(sample_of(&batch.found(&batch.records[(sequence - first) as usize])));
                }
                None
            })?;
        }
        file.asked = asked;
        Ok(())
    }

    /// The first message of a stream among some sequences. The conversion reports damage.
    fn first_of(&mut self, stream: usize, (first, last): (u64, u64)) -> Result<Option<Sample>, StoreError> {
        match self {
            Messages::File(file) => Ok(file.asked.range(first..=last).find_map(|(_, sample)| *sample)),
            Messages::Segment(reader) => reader.find_record(Select::Sequence { stream, first, last }, |found| {
                (found.header.kind == RecordKind::Message).then(|| sample_of(found))
            }),
        }
    }

    /// Messages at equal distances, with the first and the last one.
    pub(super) fn take(&mut self, stream: usize) -> Result<Vec<Sample>, StoreError> {
        if let Messages::File(file) = self {
            return Ok(file.own.clone());
        }
        let Some((low, high)) = self.streams()[stream].sequences else { return Ok(Vec::new()) };
        let steps = (ALL / self.streams().len()).clamp(OF_STREAM.0, OF_STREAM.1) as u128 - 1;
        let mut samples: Vec<Sample> = Vec::new();
        for first in (0..=steps).map(|step| low + (u128::from(high - low) * step / steps) as u64) {
            if samples.last().is_none_or(|(last, ..)| *last < first) {
                samples.extend(self.first_of(stream, (first, high))?);
            }
        }
        Ok(samples)
    }
}

/// Compares the runs of a channel, which have messages in the time `during`, with the samples of another input.
pub(super) fn relation(
    reader: &mut Messages<'_>,
    (runs, during): (&[usize], (i64, i64)),
    samples: &[Sample],
) -> Result<Relation, StoreError> {
    let (mut alike, mut unlike) = (0, 0);
    for &(sequence, ns, hash) in samples.iter().filter(|sample| sample.2 != hash_of(&[])) {
        let (mut is_equal, mut may_be_lost) = (false, false);
        for &run in runs {
            if reader.streams()[run].sequences.is_some_and(|(low, high)| (low..=high).contains(&sequence)) {
                let own = reader.first_of(run, (sequence, sequence))?;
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
    reader: &mut Messages<'_>,
    run: usize,
    own: &[Sample],
    others: &[Sample],
) -> Result<Option<u64>, StoreError> {
    const SKEW_NS: i64 = SKEW_SECONDS * NANOS_PER_SECOND;
    let Some((&(low, low_ns, _), &(high, high_ns, _))) = own.first().zip(own.last()) else { return Ok(None) };
    for &(sequence, ns, hash) in others {
        let differs = match reader.first_of(run, (sequence, sequence))? {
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
