//! One import of a repair: the store is locked and compared once for it.

use std::collections::HashMap;
use std::path::Path;

use super::Added;
use crate::appliance::import_inputs::ImportInputs;
use crate::config::Feed;
use crate::feed::arbiter::unplaced::Unplaced;
use crate::feed::arbiter::{STREAMS_MAX_FILES, Sink};
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::output::{LastPacket, Output, open_output};
use crate::offline::finding::Finding;
use crate::offline::repair::edges::Checked;
use crate::store::RecordMeta;
use crate::store::coverage::Notes;
use crate::store::repair::import::target::Mornings;
use crate::store::repair::import::{Counts, RunEnd};
use crate::store::streams::groups::SideGroups;
use crate::units::StreamId;
use crate::wire::framing::envelope::Envelope;
use crate::wire::framing::segment::SessionKey;

/// The records of a batch wait twice: in one file for all parts, and in the inboxes. A running store seals a segment for each batch.
const WAITING_BYTES_MAX: usize = 768 << 20;
/// What a waiting record takes at most besides its body and its envelope.
const RECORD_BYTES: usize = 64;
/// The most runs of a batch. The inbox of a running store has a limit too.
const RUNS_MAX: usize = 1 << 15;

pub(super) struct Batch {
    pub output: Output,
    last_packet: LastPacket,
    bytes: usize,
    runs: usize,
    free_streams: Vec<StreamId>,
    /// For each session that has begun, the run numbers that it has used.
    new_runs: HashMap<SessionKey, u32>,
}

impl Batch {
    /// It takes over the `counts` of the earlier batches.
    pub fn open(
        store: &Path,
        planned_bytes: u64,
        mornings: Mornings,
        counts: &mut Counts,
    ) -> Result<Batch, MergeError> {
        let mut output = open_output(Some(store), 0, None, Some(planned_bytes), mornings).map_err(MergeError::Store)?;
        output.importer.iter_mut().for_each(|importer| importer.swap_counts(counts));
        let free_streams = (0..STREAMS_MAX_FILES as u32).rev().map(StreamId).collect();
        Ok(Batch {
            output,
            last_packet: LastPacket::default(),
            bytes: 0,
            runs: 0,
            free_streams,
            new_runs: HashMap::new(),
        })
    }

    /// Whether it is full, or the store has failed.
    #[inline]
    pub fn must_end(&self) -> bool {
        let is_full = self.bytes >= WAITING_BYTES_MAX || self.runs >= RUNS_MAX;
        (is_full && self.output.is_waiting()) || self.free_streams.is_empty() || self.output.error.is_some()
    }

    pub fn notes(&mut self) -> &Notes {
        self.output.store.as_mut().expect("a batch has a store").notes()
    }

    #[inline]
    pub fn add_message(&mut self, meta: RecordMeta, body: &[u8], envelope: Option<&Envelope<'_>>, begins_packet: bool) {
        self.bytes += RECORD_BYTES + body.len() + envelope.map_or(0, Envelope::encoded_bytes);
        if self.last_packet.changes(&meta, envelope) {
            self.output.set_envelope(envelope);
        }
        self.output.add_message(meta, body, begins_packet);
    }

    pub fn add_unplaced(&mut self, feed: &str, packet: Unplaced<'_>) {
        self.bytes += RECORD_BYTES + packet.frame.len();
        self.output.unplaced(feed, packet);
    }

    /// Begins a run whose first number is `base`.
    pub fn begin_run(&mut self, checked: &Checked<'_>, base: u64, capture_ns: i64) -> StreamId {
        let session = checked.fetch.session;
        let stream = self.free_streams.pop().expect("a batch without a free stream must end");
        self.runs += 1;

        // As an arbiter would, it continues the store's last run or takes a new number. Common messages overrule both.
        let stored = self.output.stored_runs.get().and_then(|all| all.get(&session));
        let continued = stored.filter(|stored| {
            !self.new_runs.contains_key(&session)
                && checked.proved_runs.is_empty()
                && stored.is_continued_by(session.protocol, base, capture_ns, Feed::resume_max_default().nanos())
        });
        let used = self.new_runs.entry(session).or_default();
        let run =
            continued.map_or(stored.map_or(0, |stored| stored.next_run).saturating_add(*used), |stored| stored.run);
        *used += u32::from(continued.is_none());

        self.output.set_time(capture_ns);
        self.output.set_groups(&SideGroups::parse(&checked.fetch.pair.groups).unwrap_or_default().0);
        self.output.stream_begin(stream, &session, run, base);

        if let Some(importer) = &mut self.output.importer {
            importer.set_proved_runs(stream, &checked.proved_runs);
            if let Some(end) = checked.fetch.end {
                let capture_ns = end.capture_ns.saturating_sub(checked.offset_ns(end.sequence));
                importer.set_end(stream, RunEnd { capture_ns, ..end });
            }
        }
        stream
    }

    pub fn end_run(&mut self, stream: StreamId) {
        self.output.stream_end(stream);
        self.free_streams.push(stream);
    }

    /// Makes its records durable. It ends the unfinished imports of `inputs`. If there are `counts`, a later batch reports them.
    pub fn store(
        self,
        store: &Path,
        inputs: Option<&ImportInputs>,
        counts: Option<&mut Counts>,
        added: &mut Added,
    ) -> Result<(), MergeError> {
        let mut output = self.output;
        let finished =
            inputs.map_or(Ok(()), |inputs| output.begin_import(inputs)).and_then(|()| output.finish(true, true));
        let stored = if output.is_waiting() {
            finished.map_err(MergeError::NothingAdded)?;
            output.deliver(inputs)?
        } else {
            finished.and(output.close(Some(store))).map_err(MergeError::Unfinished)?
        };
        added.stored += stored.unwrap_or(0);

        if let Some(importer) = &mut output.importer {
            counts.into_iter().for_each(|counts| importer.swap_counts(counts));
            added.findings.extend(importer.lines_after(added.stored).into_iter().map(Finding::from));
        }
        added.findings.append(&mut output.lines);
        Ok(())
    }
}
