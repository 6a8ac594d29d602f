//! Reads what a store's part has got since the last check, on another thread. So a reader of the ring does not wait for the disk.
//!
//! Each part has a second reader for this. The thread refreshes it, and then the two readers change places.

use std::path::PathBuf;

use sluice_store::scan::{Damage, ScanMode};
use sluice_store::{Reader, StoreError, parts};

use super::part::{OWN, Store};
use crate::history::disk_thread::DiskThread;

/// The paths of a store's parts, and those that are missing.
pub(super) type Listing = (Vec<PathBuf>, Vec<Damage>);

/// What the thread has found.
pub(super) struct Survey {
    reader: Result<Reader, StoreError>,
    listing: Option<Listing>,
}

/// The state of a part's check.
pub(super) enum Surveyed {
    Running,
    /// The part is refreshed. The check of the store's own directory also lists the parts.
    Done(Option<Listing>),
}

/// The thread, and the spare readers by part.
#[derive(Default)]
pub(super) struct Surveyor {
    thread: Option<DiskThread<Survey>>,
    spares: Vec<Option<Reader>>,
    /// The part that the thread reads. `None` if the reader has been in the store since, so that it may know more.
    part: Option<usize>,
}

impl Surveyor {
    /// The running survey must not count.
    pub fn forget(&mut self) {
        self.part = None;
    }

    /// Begins or ends the refresh of a part. `waits`: wait for its end, as a simulation must.
    pub fn refresh(&mut self, store: &mut Store, index: usize, waits: bool) -> Result<Surveyed, StoreError> {
        if !self.thread.as_ref().is_some_and(DiskThread::is_alive) {
            self.thread = DiskThread::spawn("sluice-history").ok();
        }
        let part = &mut store.parts[index];
        let Some(thread) = &mut self.thread else { return part.refresh().map(|()| Surveyed::Done(None)) };

        if !thread.is_busy() {
            self.spares.resize_with(self.spares.len().max(index + 1), || None);
            let spare = self.spares[index].take();
            let path = part.path.clone();
            self.part = Some(index);
            thread.start(move || Survey {
                reader: match spare {
                    Some(mut reader) => reader.refresh().map(|()| reader),
                    None => Reader::open_part(&path, ScanMode::Index, None),
                },
                listing: (index == OWN).then(|| parts::list(&path).ok()).flatten(),
            });
        }
        let Some(survey) = thread.result(waits).filter(|_| self.part == Some(index)) else {
            return Ok(Surveyed::Running);
        };

        match (survey.reader, &mut part.records) {
            (Ok(mut reader), Some(records)) => {
                reader.close_file();
                records.swap_reader(&mut reader)?;
                self.spares[index] = Some(reader);
            }
            (Err(StoreError::NoStore(_)), None) if part.exists => {}
            // A part has come or gone, or cannot be read.
            _ => part.refresh()?,
        }
        Ok(Surveyed::Done(survey.listing))
    }
}
