//! Gives the messages of a chunk their envelopes: from their datagram record, or else from the chunk's header record.

use std::ops::Range;

use sluice_base::wire::framing::envelope::{Envelope, range_in};
use sluice_base::wire::tri::datagram::Datagram;

use super::header_record::HeaderRecord;

/// The bytes of a record's body in its chunk, and the first byte of the stored record that has them.
pub(crate) struct BodyPlace {
    pub record_at: usize,
    pub body: Range<usize>,
}

/// The envelopes of one chunk. It reads only forwards.
#[derive(Default)]
pub(crate) struct ChunkEnvelopes {
    /// It is read for the first plain record.
    header_record: Option<HeaderRecord>,
    /// The last datagram record, and the bytes of its messages. Only a walk finds their end, so that is done once.
    datagram_at: Option<usize>,
    messages: Option<Range<usize>>,
}

impl ChunkEnvelopes {
    /// Moves forward to a record. `keys` is the stream table of the chunk's block.
    pub(crate) fn seek(&mut self, chunk: &[u8], place: &BodyPlace, keys: &[(u32, String)]) {
        if self.datagram_at == Some(place.record_at) {
            return;
        }
        let Some((_, datagram)) = Datagram::parse(&chunk[place.record_at..]) else {
            return self
                .header_record
                .get_or_insert_with(|| HeaderRecord::new(chunk, keys))
                .seek(place.record_at, keys);
        };

        self.datagram_at = Some(place.record_at);
        self.messages = datagram.start().and_then(|start| datagram.packet(start));
    }

    /// The envelope of that record, which has this sequence.
    pub(crate) fn envelope<'a>(&'a self, chunk: &'a [u8], place: &BodyPlace, sequence: u64) -> Option<Envelope<'a>> {
        if self.datagram_at != Some(place.record_at) {
            return self.header_record.as_ref()?.envelope();
        }
        let (first, datagram) = Datagram::parse(&chunk[place.record_at..])?;
        if !datagram.layout.is_train() {
            return datagram.envelope(first.sequence, self.messages.clone()?);
        }

        let body = range_in(datagram.bytes, &chunk[place.body.clone()]);
        datagram.envelope(sequence, body.start - datagram.layout.header_bytes()..body.end)
    }
}
