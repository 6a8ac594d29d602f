//! The order in which the runs of a store were sent, and which of them continue one numbering.
//!
//! Run numbers count the order of storing. A repair can store Tuesday after Wednesday, or a morning after its afternoon. So no
//! reader orders runs by their numbers: each asks [`Numberings`].
//!
//! Never does: move a run of a live capture, whose clock can be set back; join runs that have common numbers.

pub(super) mod edges;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use sluice_base::wire::tri::RangeClass;

use self::edges::{Edge, Edges, Stored};
use crate::segments::scan::ScanMode;
use crate::{Reader, StoreError, Wanted, parse_key, parts, split_run, without_run};

/// The runs with messages, by session and then in the order of sending.
#[derive(Default)]
pub struct Numberings {
    runs: Vec<RunExtent>,
}

/// The messages that a store has of one run.
pub struct RunExtent {
    pub key: Arc<str>,
    /// Of all its messages.
    pub lowest: u64,
    pub highest: u64,
    /// Of its messages without the flag of a late fill, and of those with it.
    pub(super) in_order: Option<Edges>,
    pub(super) fills: Option<Edges>,
    /// The messages at [`RunExtent::edges`]. `None` if none is readable, or if there is no other run to compare with.
    pub(super) first: Option<Stored>,
    pub(super) last: Option<Stored>,
}

/// Runs of one session that follow each other, and whose sequence numbers rise.
#[derive(Clone, Copy)]
pub struct Numbering<'a> {
    pub runs: &'a [RunExtent],
    /// The numbers of its session begin again after it.
    pub is_before_restart: bool,
}

impl Numberings {
    /// Orders the runs whose keys `is_selected` accepts. `parts` has a reader for each part of the store.
    pub fn find(parts: &mut [&mut Reader], is_selected: impl Fn(&str) -> bool) -> Result<Numberings, StoreError> {
        let mut runs = by_run_number(parts, is_selected);
        if runs.len() > 1 {
            let ends = Vec::from_iter(runs.iter().flat_map(|run| [run.edges().lowest, run.edges().highest]));
            for (run, stored) in runs.iter_mut().zip(edges::read_all(parts, &ends)?.chunks(2)) {
                run.first = stored[0];
                run.last = stored[1];
            }
        }

        runs.chunk_by_mut(RunExtent::shares_session).for_each(order_session);
        Ok(Numberings { runs })
    }

    /// Opens a store, and orders the runs of one session.
    pub(crate) fn of_session(store: &Path, session: &str) -> Result<Numberings, StoreError> {
        let wanted = Wanted { stream: Some(session.into()), ..Wanted::default() };
        let mut readers = Vec::new();
        for path in parts::list(store)?.0 {
            match Reader::open_part(&path, ScanMode::Index, Some(wanted.clone())) {
                Err(StoreError::NoStore(_)) => {}
                reader => readers.push(reader?),
            }
        }
        Numberings::find(&mut Vec::from_iter(&mut readers), |key| without_run(key) == session)
    }

    /// All runs. Those of a session stand together, the oldest first.
    pub(crate) fn runs(&self) -> &[RunExtent] {
        &self.runs
    }

    /// The runs of each session.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = &[RunExtent]> {
        self.runs.chunk_by(RunExtent::shares_session)
    }

    /// All numberings. Each run is in exactly one.
    pub fn iter(&self) -> impl Iterator<Item = Numbering<'_>> {
        self.sessions().flat_map(|session| {
            let mut runs_left = session.len();
            session.chunk_by(RunExtent::is_continued_by).map(move |runs| {
                runs_left -= runs.len();
                Numbering { runs, is_before_restart: runs_left > 0 }
            })
        })
    }

    /// The runs around `key` among which a user's sequence number surely means one message. It is empty if `key` has no message.
    ///
    /// Without a session id, missing numbers between two runs can hide a restart. So these runs are not joined here.
    pub fn around(&self, key: &str) -> &[RunExtent] {
        let has_id = parse_key(key).is_some_and(|(session, _)| session.protocol.names_session());
        let is_sure = |earlier: &RunExtent, later: &RunExtent| has_id || earlier.highest + 1 == later.lowest;

        let mut joined = self.iter().flat_map(|numbering| numbering.runs.chunk_by(is_sure));
        joined.find(|runs| runs.iter().any(|run| *run.key == *key)).unwrap_or_default()
    }
}

impl RunExtent {
    /// Whether the session's next run has only higher sequence numbers than this one.
    fn is_continued_by(&self, next: &RunExtent) -> bool {
        self.highest < next.lowest
    }

    /// Those of its messages in order, if it has any. The time of a late fill need not fit its number.
    pub(super) fn edges(&self) -> Edges {
        self.in_order.or(self.fills).expect("a run has a message")
    }

    fn shares_session(&self, other: &RunExtent) -> bool {
        without_run(&self.key) == without_run(&other.key)
    }

    /// Whether it was sent before a run that was stored earlier, although its own number is higher.
    fn precedes(&self, other: Beginning) -> bool {
        let Some((first, last)) = self.first.zip(self.last) else { return false };
        if self.in_order.is_none() {
            return first.capture_ns < other.capture_ns;
        }

        // A morning from another host's clock can overlap its afternoon. A run that ends before it begins has two clocks.
        let is_below = self.highest < other.sequence;
        let has_ended = (first.capture_ns..other.capture_ns).contains(&last.capture_ns);
        first.is_imported && last.is_imported && first.capture_ns < other.capture_ns && (is_below || has_ended)
    }
}

/// The first message of a run.
#[derive(Clone, Copy)]
struct Beginning {
    capture_ns: i64,
    sequence: u64,
}

/// Takes the runs of a session by their numbers. Moves each repaired one before the first run that began after it.
fn order_session(runs: &mut [RunExtent]) {
    // A run that stays gets the latest beginning so far, so the stable sort keeps its place.
    let mut latest = Beginning { capture_ns: i64::MIN, sequence: 0 };
    let mut places_ns = BTreeMap::new();
    // By their lowest number and their last time, the beginning and the place of the runs so far.
    let mut earlier: BTreeMap<(u64, i64), (i64, i64)> = BTreeMap::new();
    for run in runs.iter() {
        let mut place_ns = latest.capture_ns;
        if let Some((first, last)) = run.first.zip(run.last) {
            // By another host's clock, a short morning can begin inside the run that continues it exactly.
            let next = run.highest.saturating_add(1);
            let afternoon = earlier.range((next, first.capture_ns)..=(next, i64::MAX)).next().map(|(_, own)| *own);
            place_ns = match afternoon.filter(|(begin_ns, _)| first.is_imported && *begin_ns <= first.capture_ns) {
                Some((_, afternoon_ns)) => afternoon_ns.saturating_sub(1),
                None if run.precedes(latest) => first.capture_ns,
                None => first.capture_ns.max(latest.capture_ns),
            };

            if place_ns > latest.capture_ns {
                latest = Beginning { capture_ns: place_ns, sequence: run.lowest };
            }
            earlier.insert((run.lowest, last.capture_ns.saturating_sub(1)), (first.capture_ns, place_ns));
        }
        places_ns.insert(run.edges().lowest, place_ns);
    }

    assert_eq!(places_ns.len(), runs.len(), "each run has one place");
    runs.sort_by_key(|run| places_ns[&run.edges().lowest]);
}

/// The selected runs from the totals of the segments, by session and run number.
fn by_run_number(parts: &[&mut Reader], is_selected: impl Fn(&str) -> bool) -> Vec<RunExtent> {
    let mut runs = BTreeMap::new();
    for (part, reader) in parts.iter().enumerate() {
        let selected = Vec::from_iter(reader.streams().iter().map(|stream| is_selected(&stream.key)));
        for class in [RangeClass::Data, RangeClass::Late] {
            for (totals, edges) in Edges::in_segments(part, reader, class) {
                let Edge { stream, sequence, .. } = edges.lowest;
                if !selected[stream] {
                    continue;
                }

                let name = (without_run(&totals.key), split_run(&totals.key).map(|(_, run)| run), &*totals.key);
                let run = runs.entry(name).or_insert_with(|| RunExtent {
                    key: Arc::clone(&totals.key),
                    lowest: sequence,
                    highest: sequence,
                    in_order: None,
                    fills: None,
                    first: None,
                    last: None,
                });

                run.lowest = run.lowest.min(sequence);
                run.highest = run.highest.max(edges.highest.sequence);
                let known = if class == RangeClass::Data { &mut run.in_order } else { &mut run.fills };
                *known = Some(known.map_or(edges, |known| known.joined(edges)));
            }
        }
    }
    runs.into_values().collect()
}
