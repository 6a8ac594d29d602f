//! The header record: the last record of a chunk, with the envelopes of the packets that brought the chunk's messages.
//! `wire::tri::headers` has its bytes, and the block writer adds it. Begin with [`read`], which gives a query the envelopes.
//!
//! Never does: refer to another chunk. So no deleted segment, lost block or narrow query can make a header wrong.

mod header_record;
pub(super) mod read;
#[cfg(feature = "capture")]
pub(super) mod rebuilt;

use sluice_base::wire::framing::envelope::range_in;
use sluice_base::wire::tri::Records;
use sluice_base::wire::tri::headers::KEY;

/// Whether a key names header records. Readers hide these streams.
#[inline]
pub fn is_header(key: &str) -> bool {
    key.starts_with("header/")
}

/// Reads any bytes as a chunk, and counts the records that have an envelope. For the fuzzer.
pub fn count_envelopes(chunk: &[u8]) -> usize {
    let keys = [KEY, "moldudp64/A/r0", "iex-tp/0x8004/1/0x43810000/r0", "eobi/r0"].map(|key| (0, key.to_owned()));
    let mut envelopes = read::ChunkEnvelopes::default();
    let mut records = Records::new(chunk);

    let mut count = 0;
    while let (record_at, Some(Ok((header, body)))) = (records.record_at(), records.next()) {
        let place = read::BodyPlace { record_at, body: range_in(chunk, body) };
        envelopes.seek(chunk, &place, &keys);
        count += usize::from(envelopes.envelope(chunk, &place, header.sequence).is_some());
    }
    count
}
