//! Writes the records of an answer batch by batch, if the caller need not see each one.

use super::{Export, Writer};
use crate::segments::scan::Damage;
use crate::{Answer, StoreError};

/// Why [`Export::put_until_damage`] has stopped.
pub enum ExportError {
    Read(StoreError),
    Write(StoreError),
}

impl From<ExportError> for StoreError {
    fn from(error: ExportError) -> StoreError {
        let (ExportError::Read(error) | ExportError::Write(error)) = error;
        error
    }
}

impl Export {
    /// As [`Export::put`] with each next record of the answer. Returns the damage that follows them; `None` at the end.
    pub fn put_until_damage(
        &mut self,
        answer: &mut Answer,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<Box<Damage>>, ExportError> {
        let Export { keys, rows, exported, taken } = self;
        while let Some(step) = answer.next_batch(usize::MAX).map_err(ExportError::Read)? {
            let batch = match step {
                Ok(batch) => batch,
                Err(damage) => return Ok(Some(damage)),
            };
            let records = batch.records.len() as u64;
            let written = match rows {
                Writer::Capture(capture) => capture.put_batch(keys, batch, exported),
                Writer::Rows(rows) => rows.put_batch(keys, &batch, exported),
            };
            written.map_err(ExportError::Write)?;
            taken.add(records, &mut *progress);
        }
        Ok(None)
    }
}
