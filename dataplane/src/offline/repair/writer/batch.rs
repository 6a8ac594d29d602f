//! One import of a repair: the store is locked and compared once for it.

use std::collections::HashMap;
use std::path::Path;

use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_base::wire::tri::FLAG_REPAIRED;
use sluice_feed::arbiter::unplaced::Unplaced;
use sluice_feed::arbiter::{STREAMS_MAX_FILES, Sink};
use sluice_runtime::config::Feed;
use sluice_store::RecordMeta;
use sluice_store::coverage::Notes;
use sluice_store::repair::difference::runs::hull;
use sluice_store::repair::import::RunEnd;
use sluice_store::repair::import::target::{Mornings, Target};
use sluice_store::streams::groups::SideGroups;

use super::{Added, Destination};
use crate::appliance::import_inputs::ImportInputs;
use crate::offline::arbitrate::doubts::Doubt;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::output::{LastPacket, Output, output_of, store_settings};
use crate::offline::finding::Finding;
use crate::offline::repair::edges::Checked;

/// The batches of all threads together. Their records wait twice: in a temporary file, and in the inboxes.
/// A running store seals a segment for each batch.
const WAITING_BYTES_MAX: usize = 768 << 20;
/// What a waiting record takes at most besides its body and its envelope.
const RECORD_BYTES: usize = 64;
/// The most runs of a batch. The inbox of a running store has a limit too.
const RUNS_MAX: usize = 1 << 15;

pub(super) struct Batch {
    pub output: Output,
    last_packet: LastPacket,
    bytes: usize,
    bytes_max: usize,
    runs: usize,
    free_streams: Vec<StreamId>,
    /// For each session that has begun, the run numbers that it has used.
    new_runs: HashMap<SessionKey, u32>,
}

impl Batch {
    pub fn open(destination: Destination<'_>, planned_bytes: u64, mornings: Mornings) -> Result<Batch, MergeError> {
        // A block does not name its zstd level, so a repair takes the fastest.
        let settings = store_settings(destination.is_compressed.into(), Some(planned_bytes));
        let opened = match destination.share {
            Some((store, share)) => store.open(share, settings, mornings),
            None => Target::open_for_batch(destination.store, settings, mornings),
        };
        let output = output_of(Some(opened.map_err(MergeError::Store)?));

        let free_streams = (0..STREAMS_MAX_FILES as u32).rev().map(StreamId).collect();
        Ok(Batch {
            output,
            last_packet: LastPacket::default(),
            bytes: 0,
            bytes_max: WAITING_BYTES_MAX / destination.threads,
            runs: 0,
            free_streams,
            new_runs: HashMap::new(),
        })
    }

    /// Whether it is full, or the store has failed.
    #[inline]
    pub fn must_end(&self) -> bool {
        let is_full = self.bytes >= self.bytes_max || self.runs >= RUNS_MAX;
        (is_full && self.output.is_waiting()) || self.free_streams.is_empty() || self.output.error.is_some()
    }

    /// `offsets` tell how far the source's clock is ahead, for each run.
    pub fn add_doubts(&mut self, doubts: &[Doubt], offsets: impl Iterator<Item = i64>) {
        let (least_ns, most_ns) = offsets.map(|ns| (ns, ns)).reduce(hull).unwrap_or_default();
        for doubt in doubts {
            let times = (doubt.times.0.saturating_sub(most_ns), doubt.times.1.saturating_sub(least_ns));
            self.output.add_doubt(Doubt { times, ..*doubt });
        }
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
        self.output.unplaced_with_flags(feed, packet, FLAG_REPAIRED);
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

    /// Makes its records durable. It ends the unfinished imports of `inputs`.
    pub fn store(self, store: &Path, inputs: Option<&ImportInputs>, added: &mut Added) -> Result<(), MergeError> {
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
            added.counts.add(importer.counts());
            added.findings.extend(importer.warnings().into_iter().map(Finding::from));
        }
        added.findings.append(&mut output.lines);
        Ok(())
    }
}
