//! Another store on this host as the source of a repair.

use std::collections::HashMap;

use sluice_base::units::Side;
use sluice_base::wire::tri::RecordHeader;
use sluice_runtime::config::capture::hours::joined;
use sluice_store::coverage::{self, Question};
use sluice_store::read::catalog::Catalog;
use sluice_store::repair::difference::runs::Times;
use sluice_store::{Answer, FoundRecord, QueryResult, RecordKind, Selection};

use super::{Access, Item, Request, RunRequests, Take, check_stop};
use crate::offline::Failure;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::stored::{Content, clock_of, unplaced_packet};
use crate::offline::arbitrate::tap::Message;
use crate::offline::marks::coverage_with_marks;
use crate::offline::repair::offer::Offer;
use crate::offline::shown::failure;

/// Records between two checks for a signal.
const RECORDS_PER_CHECK: u64 = 4096;

pub(crate) struct Store {
    pub(super) catalog: Catalog,
    pub(super) answer: Answer,
}

impl Store {
    pub(super) fn new(catalog: Catalog) -> Store {
        Store { answer: Answer::without_records(catalog.store()), catalog }
    }

    pub(super) fn offer(&self, times: Option<Times>) -> Result<Offer, Failure> {
        // These marks also have the heartbeats beside gaps, which a server does not send.
        let marks = coverage::marks(self.catalog.store()).map_err(failure)?;
        let json =
            coverage_with_marks(self.catalog.store(), &Question { times, ..Question::default() }).map_err(failure)?;
        Ok(Offer { marks, ..Offer::parse(json.as_bytes()).expect("this program has written it") })
    }

    pub(super) fn read(
        &mut self,
        requests: &[Request<'_>],
        access: Access,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        if access == Access::ByNumber {
            return requests.iter().enumerate().try_for_each(|(index, request)| {
                let mut selection = Selection::of_stream(&request.run.key);
                selection.sequence = Some(request.numbers);
                self.read_selection(&selection, &RunRequests::by_key([(index, request)]), take)
            });
        }

        let by_key = RunRequests::by_key(requests.iter().enumerate());
        if access == Access::Everything {
            let mut unplaced = Selection::default();
            unplaced.unplaced = true;
            return self.read_selection(&unplaced, &by_key, take);
        }
        for (from_ns, end_ns) in
            joined(requests.iter().map(|request| (request.times.0, request.times.1.saturating_add(1))))
        {
            let mut selection = Selection::between(from_ns, end_ns - 1);
            let asked = requests.iter().filter(|request| (from_ns..end_ns).contains(&request.times.0));
            selection.runs = asked.map(|request| request.run.key.clone()).collect();
            self.read_selection(&selection, &by_key, take)?;
        }
        Ok(())
    }

    fn read_selection(
        &mut self,
        selection: &Selection,
        by_key: &HashMap<&str, RunRequests>,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        self.answer = Answer::open_in(&self.catalog, selection, false).map_err(failure)?;
        self.answer.order_by_numbers().map_err(failure)?;
        let keys = || self.answer.streams().iter().map(|stream| stream.key.as_str());
        let requests = Vec::from_iter(keys().map(|key| by_key.get(key)));
        let contents = Vec::from_iter(keys().filter(|_| selection.unplaced).map(Content::of));

        while let Some((result, envelope)) = self.answer.step_with_envelope(true).map_err(failure)? {
            let FoundRecord { stream, arrival, header, body, .. } = match result {
                QueryResult::Record(found) => found,
                QueryResult::Damage(damage) if selection.unplaced && !damage.is_of_raw_frames() => {
                    take(Item::Unreadable(damage.to_string()))?;
                    continue;
                }
                // The caller counts the messages, so it notices the damage that concerns them.
                QueryResult::Damage(_) => continue,
            };
            if arrival.is_multiple_of(RECORDS_PER_CHECK) {
                check_stop()?;
            }

            let RecordHeader { kind, sequence, capture_ns, send_ns, .. } = header;
            if let (RecordKind::Message, Some(requests)) = (kind, requests[stream]) {
                let clock = clock_of(&header);
                let envelope = envelope.as_ref();
                let side = super::repaired_side(header.side, requests.recover_side);
                requests.give(&Message { sequence, side, clock, capture_ns, send_ns, body, envelope }, take)?;
            } else if let (RecordKind::Raw, Some(Content::Unplaced(feed, reason))) = (kind, contents.get(stream)) {
                take(Item::Unplaced { feed, packet: unplaced_packet(Side::A, *reason, &header, body) })?;
            }
        }
        check_stop()
    }
}
