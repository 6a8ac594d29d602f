//! A stream of generated ledgers, as `ledger export` and `ledger follow --stdout-framed` write it.

use sluice_base::wire::ledger::{LEDGER_BYTES_MAX, SEQUENCE_MAX};

use super::{InputError, Unpacked};
use crate::meta_stream::newer;
use crate::meta_stream::{MARK_BYTES, PREFIX_BYTES, RecordError, ledger_sequence};

/// The mark's top bit: the record is complete in one fragment.
const LAST_FRAGMENT: u32 = 1 << 31;

/// The records, one after the other.
pub(super) struct Records {
    /// The first mark.
    first_mark: Option<Vec<u8>>,
    at: u64,
    last: Option<u32>,
}

impl Records {
    /// A stream that begins with these bytes.
    pub(super) fn new(first_mark: Vec<u8>) -> Records {
        Records { first_mark: Some(first_mark), at: 0, last: None }
    }

    /// Reads the next record over `ledger`.
    pub(super) fn next(&mut self, file: &mut Unpacked, ledger: &mut Vec<u8>) -> Result<Option<u32>, InputError> {
        let at = self.at;
        let damaged = |what: String| InputError::Damaged(format!("at byte {at}: {what}"));
        let mark = match self.first_mark.take() {
            Some(mark) => mark,
            None => file.take(MARK_BYTES as u64)?,
        };
        if mark.is_empty() {
            return file.end(at).map(|()| None);
        }
        let Ok(mark) = <[u8; MARK_BYTES]>::try_from(&mark[..]) else {
            return Err(file.cut_at(None, at, Some((MARK_BYTES - mark.len()) as u32)));
        };
        let mark = u32::from_be_bytes(mark);
        let bytes = mark & !LAST_FRAGMENT;
        if mark & LAST_FRAGMENT == 0 {
            return Err(damaged(RecordError::NotLast(mark).to_string()));
        }
        if u64::from(bytes) > LEDGER_BYTES_MAX {
            return Err(damaged(RecordError::TooLong { bytes }.to_string()));
        }
        *ledger = file.take(u64::from(bytes))?;
        if ledger.len() < bytes as usize {
            return Err(file.cut_at(sequence_of(ledger), at, Some(bytes - ledger.len() as u32)));
        }
        let sequence = sequence_of(ledger).filter(|&found| self.last.is_none_or(|last| last < found));
        let Some(sequence) = sequence else {
            let what = "this record does not begin with its sequence number: import files that are named ledger-<sequence>.xdr";
            return Err(damaged(what.into()));
        };
        (self.last, self.at) = (Some(sequence), at + MARK_BYTES as u64 + u64::from(bytes));
        Ok(Some(sequence))
    }
}

/// The sequence of a LedgerCloseMeta, or of a generated ledger, which begins with it.
fn sequence_of(ledger: &[u8]) -> Option<u32> {
    let begin = &ledger[..ledger.len().min(PREFIX_BYTES)];
    let of_meta = ledger_sequence(begin).ok().flatten();
    let of_meta = of_meta.or_else(|| newer::locate(begin)?.sequence(begin));
    let sequence = of_meta.or_else(|| Some(u32::from_be_bytes(*ledger.first_chunk()?)))?;
    (1..=SEQUENCE_MAX).contains(&sequence).then_some(sequence)
}
