//! Finds the sessions that have late messages, and the order of their runs.
//!
//! The totals of the segments show late fills. Records are read only if two runs share a segment, or seem to be out of order.

mod other_sessions;
mod prefix;

use std::collections::{BTreeMap, HashMap};

use self::prefix::Prefix;
use crate::store::read::answer::Part;
use crate::store::{QueryResult, Select, StoreError, StreamInfo, split_run, without_run};
use crate::wire::tri::{FLAG_LATE_FILL, RangeClass, RecordHeader, RecordKind, StampSource};

/// The records that count as late.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Late fills, and the messages of a run that were stored after a later run of its session began.
    Messages,
    /// The messages and events of a run that were stored after a later run of any session began. Late fills stay where they are,
    /// except those of a [`Prefix`].
    Runs,
}

/// The place of a message in its session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The runs before its own.
    pub rank: usize,
    pub sequence: u64,
}

impl Place {
    pub const END: Place = Place { rank: usize::MAX, sequence: u64::MAX };
}

/// A stream of a session that has late messages.
#[derive(Clone, Copy)]
pub(super) struct Run {
    /// Its index in [`Runs::starts`].
    pub session: usize,
    pub rank: usize,
    pub scope: Scope,
    /// Its messages behind this message of a later run are late too.
    pub overtaken: Option<Stored>,
    pub prefix: Option<Prefix>,
    /// None of its messages above this one is stored in order.
    last_in_order: u64,
    /// The first message of the later runs that is stored in order.
    next_start: Place,
}

impl Run {
    /// Whether records of a part up to this arrival index can be late without the flag.
    pub fn is_overtaken(&self, part: usize, arrival: u64) -> bool {
        self.overtaken.is_some_and(|later| later.part == part && later.arrival < arrival)
    }

    pub fn is_late(&self, part: usize, arrival: u64, header: &RecordHeader) -> bool {
        let is_fill = header.kind.is_data() && header.flags & FLAG_LATE_FILL != 0;
        let moves = match self.scope {
            Scope::Messages if is_fill => return true,
            Scope::Messages => header.kind.is_data(),
            Scope::Runs if self.prefix.is_some_and(|prefix| prefix.has(header)) => return true,
            Scope::Runs => !is_fill && !matches!(header.kind, RecordKind::Lost | RecordKind::SideState),
        };
        moves && self.is_overtaken(part, arrival)
    }

    /// The place of a late record. The end of a stream has no sequence, and comes last.
    pub fn place_of(&self, header: &RecordHeader) -> Place {
        self.place(if header.kind == RecordKind::StreamEnd { u64::MAX } else { header.sequence })
    }

    pub fn place(&self, sequence: u64) -> Place {
        Place { rank: self.rank, sequence }
    }

    /// The lowest place after this sequence at which a message can be stored in order.
    pub fn place_after(&self, sequence: u64) -> Place {
        if sequence < self.last_in_order { self.place(sequence + 1) } else { self.next_start }
    }
}

/// The selected sessions that have late messages.
pub(super) struct Runs {
    /// By the stream's index in the answer.
    pub of_stream: Vec<Option<Run>>,
    /// For each session, its first message that is stored in order.
    pub starts: Vec<Place>,
    /// The runs whose last message was stored after a later run began.
    pub overtaken: Vec<Overtaken>,
}

pub(super) struct Overtaken {
    /// Its index in the answer.
    pub stream: usize,
    /// Its last message, and the later run's first one.
    pub last: Stored,
    pub later: Stored,
}

/// The lowest or the highest message of a stream, as the totals of a segment show it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Edge {
    sequence: u64,
    part: usize,
    segment: usize,
    /// The stream's index in the part's reader.
    stream: usize,
}

/// The record of an [`Edge`].
#[derive(Clone, Copy)]
pub(super) struct Stored {
    pub part: usize,
    pub arrival: u64,
    pub capture_ns: i64,
    /// A repair or an import has stored it.
    is_imported: bool,
}

/// The messages of a stream: those without the flag of a late fill, if it has any.
struct Extent {
    /// Its index in the answer.
    stream: usize,
    lowest: Edge,
    highest: Edge,
    has_fills: bool,
    has_only_fills: bool,
    /// `None` if they were not needed, or are damaged.
    first: Option<Stored>,
    last: Option<Stored>,
    /// The first stored message of all runs that began after its end, if it is imported.
    later_session: Option<Stored>,
    prefix: Option<Prefix>,
}

impl Edge {
    fn read(&self, parts: &mut [Part]) -> Result<Option<Stored>, StoreError> {
        let Edge { sequence, part, stream, .. } = *self;
        let mut query = parts[part].reader.query(Select::Sequence { stream, first: sequence, last: sequence });
        while let Some(result) = query.step()? {
            if let QueryResult::Record(found) = result
                && found.header.kind.is_data()
            {
                let is_imported = found.stamp_source == StampSource::File;
                return Ok(Some(Stored {
                    part,
                    arrival: found.arrival,
                    capture_ns: found.header.capture_ns,
                    is_imported,
                }));
            }
        }
        Ok(None)
    }
}

impl Extent {
    /// Whether it can belong before a run with a lower number. A live capture's times do not show it: its clock can be set back.
    fn may_precede(&self, other: &Extent) -> bool {
        self.has_only_fills || self.later_session.is_some() || self.highest.sequence < other.lowest.sequence
    }

    /// It compares the beginnings, because the two can come from hosts with different clocks.
    fn precedes(&self, other: &Extent) -> bool {
        let is_earlier = |(own, other): (Stored, Stored)| own.capture_ns < other.capture_ns;
        self.may_precede(other) && self.first.zip(other.first).is_some_and(is_earlier)
    }

    fn may_overtake(&self, other: &Extent) -> bool {
        self.lowest.part == other.highest.part && self.lowest.segment <= other.highest.segment
    }
}

impl Runs {
    /// Looks at the streams that `is_selected` accepts.
    pub fn find(
        parts: &mut [Part],
        streams: &[StreamInfo],
        is_selected: impl Fn(usize) -> bool,
        scope: Scope,
    ) -> Result<Runs, StoreError> {
        let in_order = edges(parts, streams.len(), RangeClass::Data);
        let fills = edges(parts, streams.len(), RangeClass::Late);
        let mut sessions: BTreeMap<&str, Vec<Extent>> = BTreeMap::new();
        for stream in (0..streams.len()).filter(|stream| is_selected(*stream)) {
            let Some((lowest, highest)) = in_order[stream].or(fills[stream]) else { continue };
            let prefix = match fills[stream] {
                Some(fills) if scope == Scope::Runs => Prefix::find(fills, in_order[stream].and(Some(lowest)), parts)?,
                _ => None,
            };
            sessions.entry(without_run(&streams[stream].key)).or_default().push(Extent {
                stream,
                lowest,
                highest,
                has_fills: fills[stream].is_some(),
                has_only_fills: in_order[stream].is_none(),
                first: None,
                last: None,
                later_session: None,
                prefix,
            });
        }
        if scope == Scope::Runs && streams.len() > 1 {
            let of_feeds = sessions.values_mut().flatten().filter(|run| split_run(&streams[run.stream].key).is_some());
            other_sessions::find_later(&mut Vec::from_iter(of_feeds.filter(|run| !run.has_only_fills)), parts)?;
        }

        let mut runs = Runs { of_stream: vec![None; streams.len()], starts: Vec::new(), overtaken: Vec::new() };
        for mut extents in sessions.into_values() {
            extents.sort_by_key(|extent| split_run(&streams[extent.stream].key).map_or(0, |(_, run)| run));
            rank(&mut extents, parts)?;
            runs.add(&extents, scope);
        }
        Ok(runs)
    }

    /// Adds a session if it has late messages. Its runs are in their order.
    fn add(&mut self, extents: &[Extent], scope: Scope) {
        let session = self.starts.len();
        let mut has_late = false;
        let mut next_start = Place::END;
        // For each part, the message of the later runs that was stored first.
        let mut later: HashMap<usize, Stored> = HashMap::new();
        for (rank, extent) in extents.iter().enumerate().rev() {
            let overtaker = |last: Stored| later.get(&last.part).copied().filter(|later| later.arrival < last.arrival);
            let in_session =
                extent.last.and_then(overtaker).filter(|_| scope == Scope::Messages || !extent.has_only_fills);
            let overtaken = in_session.into_iter().chain(extent.later_session).min_by_key(|later| later.arrival);
            if let Some((last, later)) = extent.last.zip(overtaken) {
                self.overtaken.push(Overtaken { stream: extent.stream, last, later });
            }
            let mut run = Run { session, rank, scope, overtaken, prefix: extent.prefix, last_in_order: 0, next_start };
            let is_overtaken = extent.first.is_some_and(|first| run.is_overtaken(first.part, first.arrival));
            if !extent.has_only_fills && !is_overtaken {
                run.last_in_order = extent.highest.sequence;
                next_start = run.place(extent.lowest.sequence);
                later.extend(extent.first.map(|first| (first.part, first)));
            }
            has_late |= (scope == Scope::Messages && extent.has_fills) || overtaken.is_some() || run.prefix.is_some();
            self.of_stream[extent.stream] = Some(run);
        }
        match has_late {
            true => self.starts.push(next_start),
            false => extents.iter().for_each(|extent| self.of_stream[extent.stream] = None),
        }
    }
}

/// Takes the runs of a session by their numbers. Moves each one that was imported after its continuation before that.
fn rank(extents: &mut [Extent], parts: &mut [Part]) -> Result<(), StoreError> {
    let is_doubtful = |(at, run): (usize, &Extent)| {
        extents[..at].iter().any(|before| run.may_precede(before) || run.may_overtake(before))
    };
    if !extents.iter().enumerate().any(is_doubtful) {
        return Ok(());
    }
    for at in 0..extents.len() {
        extents[at].first = extents[at].lowest.read(parts)?;
        extents[at].last = extents[at].highest.read(parts)?;
        if let Some(rank) = extents[..at].iter().position(|before| extents[at].precedes(before)) {
            extents[rank..=at].rotate_right(1);
        }
    }
    Ok(())
}

/// For each stream of the answer, its lowest and its highest record of a class.
fn edges(parts: &[Part], streams: usize, class: RangeClass) -> Vec<Option<(Edge, Edge)>> {
    let mut edges = vec![None; streams];
    for (part, Part { reader, places, .. }) in parts.iter().enumerate() {
        for (segment, file) in reader.segments().iter().enumerate() {
            for (id, totals) in (0..).zip(&file.summary.streams) {
                let Some((stream, (min, max))) = file.stream_of(id).zip(totals.class(class).span()) else { continue };
                let edge = |sequence| Edge { sequence, part, segment, stream };
                let (lowest, highest) = edges[places[stream]].get_or_insert((edge(min), edge(max)));
                *lowest = edge(min).min(*lowest);
                *highest = edge(max).max(*highest);
            }
        }
    }
    edges
}
