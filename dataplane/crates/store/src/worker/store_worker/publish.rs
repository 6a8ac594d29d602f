//! Counters, stream names and log lines that the worker publishes for the control thread.

use std::sync::atomic::Ordering;

use super::StoreWorker;
use crate::worker::status::counters::StoreCounter;
use crate::{LossRange, LostCause};

/// Most log lines of the thread for files in the status.
const LINES_MAX: usize = 64;

impl StoreWorker {
    /// Publishes the counters and the lost ranges.
    pub(super) fn publish(&mut self, now: i64) {
        self.check_space(now);
        self.files.notes().progress(|progress| self.writer.note_progress(progress));
        if let Some(comparison) = &mut self.comparison {
            comparison.importer.take_marks(|key, marks| self.marks.add(key.into(), &marks));
        }
        self.marks.offer(self.files.notes());
        self.awaits_disk.store(self.writer.awaits_disk(), Ordering::Relaxed);
        let counts = self.writer.counters();
        let counters = &mut self.counters;
        counters.set(StoreCounter::Appended, counts.appended_data);
        counters.set(StoreCounter::Stored, counts.stored_data);
        counters.set(StoreCounter::InFlight, self.writer.in_flight_data());
        counters.set(StoreCounter::WrittenBytes, counts.written_bytes);
        counters.set(StoreCounter::WrittenBlocks, counts.written_blocks);
        counters.set(StoreCounter::FailedBlocks, counts.failed_blocks);
        counters.set(StoreCounter::Retried, counts.retried_writes);
        counters.set(StoreCounter::Syncs, counts.syncs);
        counters.set(StoreCounter::FailedSyncs, counts.failed_syncs);
        counters.set(StoreCounter::Sealed, counts.sealed_segments);
        counters.set(StoreCounter::FailedSeals, counts.failed_seals);
        counters.set(StoreCounter::FreeBlocks, self.writer.free_blocks() as u64);
        counters.set(StoreCounter::Full, u64::from(self.shortage.full_since.is_some()));
        counters.set(StoreCounter::FullTimes, self.shortage.full_times);
        counters.set(StoreCounter::FailedSegments, self.shortage.failed);
        counters.set(StoreCounter::Durable, self.writer.durable_arrival());
        counters.set(StoreCounter::Next, self.writer.arrival_next());
        counters.set(StoreCounter::StoredMarks, counts.stored_marks);
        counters.set(StoreCounter::LostMarks, self.writer.losses().mark_records());
        for cause in LostCause::ALL {
            counters.set(StoreCounter::Lost(cause), self.writer.losses().count(cause).data_records);
        }
        self.writer.count_lanes(0..self.taken.len(), &mut self.taken);
        self.writer.stream_books(&mut self.scratch);
        if let Some(comparison) = &self.comparison {
            for ([stored, _, in_flight], (waiting, known)) in self.scratch.iter_mut().zip(&comparison.counts) {
                (*stored, *in_flight) = (*stored + known, *in_flight + waiting);
            }
        }
        for ((cell, &taken), &[stored, lost, in_flight]) in self.streams.iter().zip(&self.taken).zip(&self.scratch) {
            if taken > 0 {
                cell.write([taken, stored, lost, in_flight]);
            }
        }
        for (name, [stored, lost]) in self.writer.current_streams() {
            let id = name.id.0 as usize;
            let taken = self.taken[id] - self.taken_before[id];
            self.streams[id].write_newest([taken, stored, lost, taken.saturating_sub(stored + lost)]);
        }
        self.publish_words();
    }

    /// Publishes stream names, log lines and lost ranges. Never waits for a lock, and holds only one at a time. Returns false if something
    /// is left for the next time.
    pub(super) fn publish_words(&mut self) -> bool {
        if self.has_new_names {
            let Ok(mut names) = self.names.try_lock() else { return false };
            let mut current: Vec<_> = self.writer.current_streams().map(|(name, _)| name).collect();
            current.sort_unstable_by_key(|name| name.serial);
            names.0 = current.into_iter().map(|name| (name.id, name.key.to_string())).collect();
            self.has_new_names = false;
        }
        let losses = self.writer.losses();
        let (lost, line_count) = (losses.data_records(), self.own_lines.len());
        if lost == self.lost_published && line_count == 0 {
            return true;
        }
        let Ok(mut log) = self.log.try_lock() else { return false };
        let listed = |(range, key): (&LossRange, Option<&str>)| {
            let key = key.map_or_else(|| format!("stream {}", range.stream.0), String::from);
            (key, range.cause.label(), range.first, range.last)
        };
        if lost != self.lost_published {
            self.lost_published = lost;
            // A listed range can only grow at its end, so only new ranges allocate a key.
            log.losses.iter_mut().zip(losses.ranges()).for_each(|((.., last), range)| *last = range.last);
            let known = log.losses.len();
            log.losses.extend(losses.ranges().iter().zip(losses.keys()).skip(known).map(listed));
            log.losses_truncated = losses.truncated();
        }
        log.lines.append(&mut self.own_lines);
        let surplus = log.lines.len().saturating_sub(LINES_MAX);
        log.lines.drain(..surplus);
        true
    }
}
