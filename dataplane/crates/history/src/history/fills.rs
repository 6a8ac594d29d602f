//! Finds the late fills of a gap. A late fill is stored where it arrived, after its gap and after later messages.

use std::collections::BTreeMap;

use crate::store::{FLAG_LATE_FILL, FoundRecord, QueryResult, Reader, RecordKind, Select, StampSource, StoreError};
use crate::wire::tri::RecordHeader;

/// The numbers that one query covers, unless the last one has found nothing.
const WINDOW_MESSAGES: u64 = 16_384;
/// The most bytes of late fills in memory.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Whether a record is a late fill.
pub(super) fn is_late(header: &RecordHeader) -> bool {
    header.kind == RecordKind::Message && header.flags & FLAG_LATE_FILL != 0
}

/// A copy of a late fill, as if it had arrived in order. It keeps its own times.
pub(super) struct Fill {
    pub header: RecordHeader,
    pub stamp_source: StampSource,
    pub clock_epoch: u8,
    pub body: Vec<u8>,
}

impl Fill {
    fn bytes(&self) -> usize {
        size_of::<Fill>() + self.body.len()
    }
}

/// The lowest late fills in `first..=last` of a stream, by their numbers. It is empty only if the range has no readable one.
pub(super) fn lowest(
    reader: &mut Reader,
    stream: usize,
    mut first: u64,
    last: u64,
) -> Result<BTreeMap<u64, Fill>, StoreError> {
    let mut window = WINDOW_MESSAGES;
    loop {
        let end = first.saturating_add(window - 1).min(last);
        let fills = read(reader, stream, first, end)?;
        if !fills.is_empty() || end == last {
            return Ok(fills);
        }
        (first, window) = (end + 1, window.saturating_mul(2));
    }
}

fn read(reader: &mut Reader, stream: usize, first: u64, mut last: u64) -> Result<BTreeMap<u64, Fill>, StoreError> {
    let (mut fills, mut bytes) = (BTreeMap::new(), 0);
    let mut query = reader.query(Select::Sequence { stream, first, last });
    while let Some(step) = query.step()? {
        // Unreadable fills stay a gap. The caller reports the damage when it reaches its place.
        let QueryResult::Record(FoundRecord { header, body, stamp_source, clock_epoch, .. }) = step else { continue };
        if !is_late(&header) || header.sequence > last {
            continue;
        }
        let header = RecordHeader { flags: header.flags & !FLAG_LATE_FILL, ..header };
        let fill = Fill { header, stamp_source, clock_epoch, body: body.to_vec() };
        bytes += fill.bytes();
        fills.insert(header.sequence, fill);
        while bytes > BATCH_BYTES_MAX && fills.len() > 1 {
            let (sequence, highest) = fills.pop_last().expect("it has several");
            (bytes, last) = (bytes - highest.bytes(), sequence - 1);
        }
    }
    Ok(fills)
}
