//! Chooses the runs that answer a request. A request names a session, but a store can have several runs of it.
//!
//! Runs share a numbering if the capture was restarted, or if a day was stored twice. They do not if the sender began again.

use std::collections::BTreeMap;

use super::Source;
use super::packet::each_message;
use crate::history::stream_name::StreamName;
use crate::store::{StoreError, StreamInfo, parse_key, session_key};
use crate::wire::framing::segment::{Protocol, SessionId, SessionKey};

/// The most runs that are compared for one request.
const RUNS_MAX: usize = 64;
/// Two runs with common numbers are compared by this many messages.
const COMPARED_MESSAGES: u64 = 256;

/// A run with messages.
#[derive(Clone, Copy)]
struct Run {
    stream: usize,
    channel: SessionKey,
    number: u32,
    first: u64,
    last: u64,
}

/// The runs of a session that `only` names, the newest first.
fn of_session(streams: &[StreamInfo], session: [u8; 10], only: &StreamName) -> Vec<Run> {
    let session = SessionId(session);
    let prefix = session_key(&SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session });
    let named = streams.iter().enumerate().filter(|(_, info)| info.key.starts_with(&prefix));
    let runs = named.filter(|(_, info)| only.matches(&info.key)).filter_map(|(stream, info)| {
        let ((channel, number), (first, last)) = (parse_key(&info.key)?, info.sequences?);
        (channel.session == session).then_some(Run { stream, channel, number, first, last })
    });
    let mut runs: Vec<Run> = runs.collect();
    runs.sort_by_key(|run| std::cmp::Reverse(run.number));
    runs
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
    let mut runs = of_session(&store.parts.streams, session, only);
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
        return Ok(earlier.last < later.first);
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
