//! Writes the records of an answer in large steps, if the caller need not see each one.

use super::{Export, Writer};
use crate::store::read::answer::bulk::Piece;
use crate::store::segments::scan::Damage;
use crate::store::{Answer, QueryResult, StoreError};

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
        match self.rows {
            Writer::Capture(_) => self.put_packets(answer, progress),
            Writer::Rows(_) => self.put_rows(answer, progress),
        }
    }

    fn put_packets(
        &mut self,
        answer: &mut Answer,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<Box<Damage>>, ExportError> {
        let Export { keys, rows: Writer::Capture(capture), exported, taken } = self else {
            unreachable!("the format has packets")
        };

        while let Some(piece) = answer.step_by_datagrams().map_err(ExportError::Read)? {
            let records = match piece {
                Piece::Datagram(whole) => capture.put_datagram(keys, &whole, exported).map(|()| whole.messages),
                Piece::Single((QueryResult::Record(found), envelope)) => {
                    capture.put(keys, &found, envelope.as_ref(), exported).map(|()| 1)
                }
                Piece::Single((QueryResult::Damage(damage), _)) => return Ok(Some(damage)),
            };
            taken.add(records.map_err(ExportError::Write)?.into(), &mut *progress);
        }
        Ok(None)
    }

    fn put_rows(
        &mut self,
        answer: &mut Answer,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<Box<Damage>>, ExportError> {
        while let Some(result) = answer.step().map_err(ExportError::Read)? {
            if let QueryResult::Damage(damage) = result {
                return Ok(Some(damage));
            }
            self.put(result, None, &mut *progress).map_err(ExportError::Write)?;

            let Export { keys, rows: Writer::Rows(rows), exported, taken } = self else {
                unreachable!("the format has rows")
            };
            let records = rows.put_rest_of_chunk(keys, answer, exported).map_err(ExportError::Write)?;
            taken.add(records, &mut *progress);
        }
        Ok(None)
    }
}
