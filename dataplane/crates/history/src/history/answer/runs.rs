//! Chooses the runs that answer a request. A request names a session, but a store can have several runs of it.
//!
//! Runs share a numbering if the capture was restarted, or if a day was stored twice. They do not if the sender began again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use sluice_base::wire::framing::segment::{Protocol, SessionId, SessionKey};
use sluice_store::{Numbering, Numberings, StoreError, WholeStore, parse_key, session_key};

use super::Source;
use super::packet::each_message;
use crate::history::stream_name::StreamName;

/// The most runs that are compared for one request.
const RUNS_MAX: usize = 64;
/// Two runs with common numbers are compared by this many messages.
const COMPARED_MESSAGES: u64 = 256;

/// A run with messages.
#[derive(Clone, Copy)]
struct Run {
    stream: usize,
    channel: SessionKey,
    first: u64,
    last: u64,
    /// Its place in the order of sending.
    place: Place,
}

#[derive(Clone, Copy, Default)]
struct Place {
    rank: usize,
    numbering: usize,
}

/// The order of the runs that requests have needed. Finding it reads records, so it is kept until these runs change.
#[derive(Default)]
pub(super) struct KnownOrder(HashMap<Arc<str>, KnownRun>);

struct KnownRun {
    place: Place,
    first: u64,
    /// `None` for the newest run of a session, which keeps its place while it grows.
    last: Option<u64>,
}

impl KnownOrder {
    fn fits(&self, key: &str, run: &Run) -> bool {
        self.0.get(key).is_some_and(|known| known.first == run.first && known.last.is_none_or(|last| last == run.last))
    }

    fn add(&mut self, numberings: &Numberings) {
        let mut rank = 0;
        for (numbering, Numbering { runs, is_before_restart }) in numberings.iter().enumerate() {
            for (at, run) in runs.iter().enumerate() {
                let last = (is_before_restart || at + 1 < runs.len()).then_some(run.highest);
                self.0.insert(
                    Arc::clone(&run.key),
                    KnownRun { place: Place { rank, numbering }, first: run.lowest, last },
                );
                rank += 1;
            }
        }
    }
}

/// The runs of a session that `only` names, the newest first.
fn of_session(store: &mut Source, session: [u8; 10], only: &StreamName) -> Result<Vec<Run>, StoreError> {
    let Source { parts: WholeStore { readers, streams, .. }, order, .. } = store;
    let session = SessionId(session);
    let prefix = session_key(&SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session });
    let named = streams.iter().enumerate().filter(|(_, info)| info.key.starts_with(&prefix));
    let runs = named.filter(|(_, info)| only.matches(&info.key)).filter_map(|(stream, info)| {
        let ((channel, _), (first, last)) = (parse_key(&info.key)?, info.sequences?);
        (channel.session == session).then_some(Run { stream, channel, first, last, place: Place::default() })
    });
    let mut runs: Vec<Run> = runs.collect();

    let key_of = |run: &Run| streams[run.stream].key.as_str();
    if !runs.iter().all(|run| order.fits(key_of(run), run)) {
        // Retention deletes runs, so the list must not only grow.
        if order.0.len() > 2 * streams.len() {
            order.0.clear();
        }
        let keys: HashSet<&str> = runs.iter().map(key_of).collect();
        order.add(&Numberings::find(&mut Vec::from_iter(readers), |key| keys.contains(key))?);
    }

    runs.iter_mut().for_each(|run| run.place = order.0[key_of(run)].place);
    runs.sort_by_key(|run| std::cmp::Reverse(run.place.rank));
    Ok(runs)
}

/// The streams that can have messages of `first..=last`. `None`: they have different messages under the same numbers.
///
/// `is_live`: the client hears the same sender as the store's capture. So it means today's numbering, never an earlier one.
pub(super) fn choose(
    store: &mut Source,
    (session, only): ([u8; 10], &StreamName),
    (first, last): (u64, u64),
    is_live: bool,
) -> Result<Option<Vec<usize>>, StoreError> {
    let meets = |run: &Run| run.first <= last && first <= run.last;
    let mut runs = of_session(store, session, only)?;
    let Some(oldest) = runs.iter().rposition(meets) else {
        // No readable message has these numbers. A query of the newest run shows whether they are in a damaged part.
        return Ok(Some(runs.first().map(|run| run.stream).into_iter().collect()));
    };
    let channel = runs[oldest].channel;
    if runs.iter().any(|run| meets(run) && run.channel != channel) {
        return Ok(None);
    }
    runs.truncate(oldest + 1);
    runs.retain(|run| run.channel == channel && (is_live || meets(run)));
    for at in 1..runs.len() {
        if at == RUNS_MAX || !share_a_numbering(store, &runs[at], &runs[at - 1])? {
            if !is_live {
                return Ok(None);
            }
            runs.truncate(at);
            break;
        }
    }
    Ok(Some(runs.iter().filter(|run| meets(run)).map(|run| run.stream).collect()))
}

/// Whether the later run continues the earlier one, or has the same messages at the end of their common numbers.
fn share_a_numbering(store: &mut Source, earlier: &Run, later: &Run) -> Result<bool, StoreError> {
    let (first, last) = (earlier.first.max(later.first), earlier.last.min(later.last));
    if first > last {
        return Ok(earlier.place.numbering == later.place.numbering);
    }
    let range = (first.max(last.saturating_sub(COMPARED_MESSAGES - 1)), last);
    let mut bodies = BTreeMap::new();
    each_message(store, &[earlier.stream], range, |sequence, body| {
        bodies.insert(sequence, body.to_vec());
        true
    })?;
    let mut are_equal = None;
    each_message(store, &[later.stream], range, |sequence, body| {
        are_equal = bodies.get(&sequence).map(|known| known == body).or(are_equal);
        are_equal != Some(false)
    })?;
    Ok(are_equal == Some(true))
}
