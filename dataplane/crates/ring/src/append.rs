//! Appends shared memory to a buffer, without filling that with zeros first.

use sluice_base::sync::slots;
use sluice_base::sys::shared_memory::ReadWord;

const LINE_BYTES: usize = 64;
/// The payload of a slot of one cache line, as a feed has it. Code for this constant length needs no loops.
pub(super) const LINE_PAYLOAD_BYTES: usize = LINE_BYTES - slots::SEQUENCE_WORD_BYTES;

/// Appends the first `bytes` of the words. It copies whole cache lines where it can, so the length of a short blob needs no branch.
#[inline(always)]
pub(super) fn append_words(mut words: &[ReadWord], bytes: usize, out: &mut Vec<u8>) {
    let end = out.len() + bytes;
    out.reserve(bytes);
    while out.len() < end && 8 * words.len() >= LINE_BYTES && out.capacity() - out.len() >= LINE_BYTES {
        append_array::<LINE_BYTES>(words, out);
        words = &words[LINE_BYTES / 8..];
    }

    // The buffer does not grow for the excess, because its owner may have reserved just enough.
    let copied = out.len();
    if copied < end {
        out.resize(end, 0);
        slots::copy_bytes(words, &mut out[copied..]);
    }
    out.truncate(end);
}

#[inline(always)]
pub(super) fn append_array<const BYTES: usize>(words: &[ReadWord], out: &mut Vec<u8>) {
    out.extend_from_slice(&slots::copy_out::<_, [u8; BYTES]>(words).whole());
}
