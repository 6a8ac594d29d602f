//! Compresses the records of a block, and restores them: as one zstd frame, or [in columns](sluice_base::wire::tri::columns).

use std::io::{self, Cursor};

use sluice_base::wire::tri::BlockError;
use sluice_base::wire::tri::columns::{self, Columns, SECTIONS};
use zstd::bulk::{Compressor, decompress_to_buffer};

/// The first bytes of records in columns. No zstd frame begins so (RFC 8878, sections 3.1.1 and 3.1.2).
const COLUMNS_MARK: &[u8] = b"COLS";
/// A *trial* compresses a block in both ways. The better one then gets so many times that block's bytes.
/// So trials take a thirtieth of the time, and a tiny block decides little.
const BYTES_PER_TRIAL_BYTE: usize = 32;

/// Compresses the blocks of one store.
pub struct Packer {
    context: Compressor<'static>,
    columns: Columns,
    /// The result of the last trial, and the bytes of records until the next one.
    prefers_columns: bool,
    bytes_until_trial: usize,
    trial: Vec<u8>,
}

impl Packer {
    /// Besides the zstd context, it needs at most the memory of so many blocks.
    pub const BUFFERS: u64 = Columns::BUFFERS + 1;

    pub fn new(level: i32) -> io::Result<Packer> {
        let context = Compressor::new(level)?;
        Ok(Packer {
            context,
            columns: Columns::default(),
            prefers_columns: false,
            bytes_until_trial: 0,
            trial: Vec::new(),
        })
    }

    /// Replaces `out` with the compressed records. Returns false if they are not shorter; `out` then has no meaning.
    pub fn pack(&mut self, records: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(left) = self.bytes_until_trial.checked_sub(records.len()) else { return self.try_both(records, out) };

        self.bytes_until_trial = left;
        (self.prefers_columns && self.pack_columns(records, out)) || self.pack_rows(records, out)
    }

    fn try_both(&mut self, records: &[u8], out: &mut Vec<u8>) -> bool {
        let mut in_columns = std::mem::take(&mut self.trial);
        let has_rows = self.pack_rows(records, out);
        let has_columns = self.pack_columns(records, &mut in_columns);

        self.prefers_columns = has_columns && (!has_rows || in_columns.len() < out.len());
        self.bytes_until_trial = BYTES_PER_TRIAL_BYTE * records.len();
        if self.prefers_columns {
            in_columns.clone_into(out);
        }
        self.trial = in_columns;
        has_rows || has_columns
    }

    fn pack_rows(&mut self, records: &[u8], out: &mut Vec<u8>) -> bool {
        out.clear();
        out.reserve_exact(records.len());
        append_frame(&mut self.context, records, out) && out.len() < records.len()
    }

    fn pack_columns(&mut self, records: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(sections) = self.columns.arrange(records) else { return false };

        out.clear();
        out.reserve_exact(records.len());
        out.extend_from_slice(COLUMNS_MARK);
        out.extend(sections.iter().flat_map(|section| (section.len() as u32).to_le_bytes()));
        sections.iter().all(|section| append_frame(&mut self.context, section, out)) && out.len() < records.len()
    }
}

/// Returns false if the frame does not fit the capacity of `out`.
fn append_frame(context: &mut Compressor<'_>, bytes: &[u8], out: &mut Vec<u8>) -> bool {
    let mut end = Cursor::new(out);
    end.set_position(end.get_ref().len() as u64);
    context.compress_to_buffer(bytes, &mut end).is_ok()
}

/// Fills `records` from the result of [`Packer::pack`].
pub(crate) fn unpack(stored: &[u8], records: &mut [u8]) -> Result<(), BlockError> {
    let unpacked = match stored.strip_prefix(COLUMNS_MARK) {
        Some(stored) => unpack_columns(stored, records),
        None => unpack_frames(stored, records),
    };
    unpacked.ok_or(BlockError::Codec)
}

fn unpack_columns(stored: &[u8], records: &mut [u8]) -> Option<()> {
    let (lengths, frames) = stored.split_first_chunk::<{ 4 * SECTIONS }>()?;
    let lengths: [usize; SECTIONS] = std::array::from_fn(|at| u32::from_le_bytes(lengths.as_chunks().0[at]) as usize);

    // So a damaged length cannot take more memory than a block may have.
    let all_bytes = Some(lengths.iter().sum()).filter(|all| *all <= records.len())?;
    let mut sections = vec![0; all_bytes];
    unpack_frames(frames, &mut sections)?;

    let mut rest = &mut sections[..];
    columns::restore(lengths.map(|length| rest.split_off_mut(..length).expect("the lengths add up")), records)
}

/// `None` unless the frames fill `out` exactly. One call reads any number of them (zstd.h, `ZSTD_decompress`).
fn unpack_frames(frames: &[u8], out: &mut [u8]) -> Option<()> {
    (decompress_to_buffer(frames, out).ok()? == out.len()).then_some(())
}
