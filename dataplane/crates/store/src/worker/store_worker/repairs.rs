//! Lets a live store take repairs from its inbox.

use std::sync::atomic::Ordering;

use sluice_base::sys::clock;
use sluice_base::units::counted;

use super::StoreWorker;
use crate::block::block_writer::conflicts::CONFLICTS_KEY;
use crate::repair::inbox::Inbox;
use crate::{StampSource, StoreError};

impl StoreWorker {
    /// A run over files gets no inbox: it compares with the records that the store had at its start.
    pub(crate) fn open_inbox(&mut self) -> Result<(), StoreError> {
        if self.parts.stamp_source != StampSource::File {
            let doorbell = self.parts.doorbell.clone();
            let notify = Box::new(move || doorbell.event.signal());
            let notes = self.files.notes().clone();
            self.writer.allow_repairs(self.streams.len() as u32, self.files.known_runs().next_raw(CONFLICTS_KEY));
            self.inbox = Some(Inbox::start(&self.parts.settings.path, &self.writer, notes, notify)?);
        }
        Ok(())
    }

    /// A stop does not wait for a repair. Its file stays for the next writer.
    #[inline]
    pub(super) fn serve_inbox(&mut self, now: i64) {
        if let Some(inbox) = self.inbox.as_mut().filter(|inbox| inbox.has_task() && !self.stopped)
            && let Some(messages @ 1..) = inbox.turn(&mut self.writer, now)
        {
            self.files.coverage.repaired_ns.store(clock::utc_ns() as u64, Ordering::Relaxed);
            self.own_lines.push(format!("a repair has added {}", counted(messages, "message")));
        }
    }
}
