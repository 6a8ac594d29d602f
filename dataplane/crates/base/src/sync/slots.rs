//! One slot of the ring: a sequence word, then the payload as words, written by one and read by many at the same time.
//!
//! The writer marks the slot busy, then writes the payload, then stores the sequence; the reader reads the sequence,
//! copies, and reads the sequence again. Payload words are relaxed atomics and are copied into uninitialised memory that becomes a
//! value only after the second read, so a mixed copy is never a value of any type.
//!
//! Pairs of atomics:
//! - the `Release` store of the sequence in [`write()`] is read by the `Acquire` load in [`read_with`]: who sees sequence n
//!   sees all of record n;
//! - the `Release` fence after the busy mark pairs with the `Acquire` fence before the second read: a reader that copied a word of a
//!   later record then reads the busy mark or something newer, and rejects the copy.
//!
//! `model` explores the pair under `--cfg loom`.

use std::mem::MaybeUninit;

use zerocopy::FromBytes;

use super::word::{Load, Ordering, SharedU64, fence};

/// A slot that is being written.
pub const BUSY: u64 = u64::MAX;
/// Bytes of the sequence word that begins a slot.
pub const SEQUENCE_WORD_BYTES: usize = WORD_BYTES;
const WORD_BYTES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotRead<R> {
    /// The complete wanted record.
    Record(R),
    /// An older lap's record, or none yet.
    Older,
    /// The producer is writing the wanted record, or one that overwrites it.
    Busy,
    /// A later lap's record took its place.
    Newer(u64),
}

/// Writes record `sequence` into its slot: `payload` into the words after the sequence word, a last part of a word filled up
/// with zeros. One thread at a time.
#[inline(always)]
pub fn write<W: SharedU64>(slot: &[W], sequence: u64, payload: &[u8]) {
    write_with(slot, sequence, |words| copy_in(words, payload));
}

/// [`write()`] with the payload written by `fill`, which gets the words after the sequence word.
#[inline(always)]
pub fn write_with<W: SharedU64>(slot: &[W], sequence: u64, fill: impl FnOnce(&[W])) {
    let Some((head, words)) = slot.split_first() else { return };
    head.store(BUSY, Ordering::Relaxed);
    // Pairs with the fence in `read_with`.
    fence(Ordering::Release);
    fill(words);
    // Pairs with the first load in `read_with`.
    head.store(sequence, Ordering::Release);
}

/// Asks for the first cache line of a slot that is written soon. Does nothing if the processor has no such instruction.
#[inline(always)]
pub fn claim_ahead<W: SharedU64>(slot: &[W]) {
    #[cfg(all(target_arch = "x86_64", not(any(miri, loom))))]
    // SAFETY: the instruction takes any address, and changes nothing that the program sees. Processors without it skip it.
    unsafe {
        std::arch::asm!("prefetchw [{slot}]", slot = in(reg) slot.as_ptr(), options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(all(target_arch = "x86_64", not(any(miri, loom)))))]
    let _ = slot;
}

/// Reads record `want` from its slot. `copy` gets the words after the sequence word. The result is a [`SlotRead::Record`]
/// only if the slot did not change meanwhile. `want` is a sequence: neither 0 nor [`BUSY`].
#[inline(always)]
pub fn read_with<W: Load, R>(slot: &[W], want: u64, copy: impl FnOnce(&[W]) -> R) -> SlotRead<R> {
    let Some((head, words)) = slot.split_first() else { return SlotRead::Older };
    // Pairs with the last store in `write_with`.
    let seen = head.load(Ordering::Acquire);
    if seen != want {
        return judge(seen, want);
    }
    let copied = copy(words);
    // Pairs with the fence in `write_with`.
    fence(Ordering::Acquire);
    let seen = head.load(Ordering::Relaxed);
    if seen == want { SlotRead::Record(copied) } else { judge(seen, want) }
}

/// The result for a slot with another sequence word than the wanted one.
#[inline(always)]
fn judge<R>(seen: u64, want: u64) -> SlotRead<R> {
    match seen {
        BUSY => SlotRead::Busy,
        _ if seen < want => SlotRead::Older,
        _ => SlotRead::Newer(seen),
    }
}

/// Reads record `want` as a `T`, the first `size_of::<T>()` bytes of the payload.
#[inline(always)]
pub fn read<W: Load, T: FromBytes>(slot: &[W], want: u64) -> SlotRead<T> {
    match read_with(slot, want, copy_out::<W, T>) {
        SlotRead::Record(copied) => SlotRead::Record(copied.whole()),
        SlotRead::Older => SlotRead::Older,
        SlotRead::Busy => SlotRead::Busy,
        SlotRead::Newer(seen) => SlotRead::Newer(seen),
    }
}

/// A copy of a `T` that may mix two records. Use it only after the second check of the sequence.
#[derive(Debug)]
pub struct Copied<T>(MaybeUninit<T>);

impl<T: FromBytes> Copied<T> {
    /// The value, once the copy is known to be whole (from bytes of several records it would be a `T`, but none that was
    /// written).
    #[inline(always)]
    pub fn whole(self) -> T {
        // SAFETY: `copy_out`, the only maker, initialised every byte, and any bytes are a `FromBytes`.
        unsafe { self.0.assume_init() }
    }
}

/// Copies the words' first bytes over a `T`.
///
/// # Panics
/// If the words are fewer than a `T`.
#[inline(always)]
pub fn copy_out<W: Load, T>(words: &[W]) -> Copied<T> {
    let mut out = MaybeUninit::<T>::uninit();
    assert!(words.len() >= size_of::<T>().div_ceil(WORD_BYTES), "the slot is shorter than its record");
    // Of constant length from here on: the copy is straight code, and its parts stay in registers.
    let words = &words[..size_of::<T>().div_ceil(WORD_BYTES)];
    // SAFETY: the bytes of `out`, as what may be uninitialised; nothing else refers to them.
    let to: &mut [MaybeUninit<u8>] = unsafe { std::slice::from_raw_parts_mut(out.as_mut_ptr().cast(), size_of::<T>()) };
    let (pairs, rest) = to.as_chunks_mut::<{ 2 * WORD_BYTES }>();
    let left = &words[2 * pairs.len()..];
    for (to, pair) in pairs.iter_mut().zip(words.as_chunks::<2>().0) {
        to.write_copy_of_slice(&W::load_pair(pair));
    }
    let (whole, rest) = rest.as_chunks_mut::<WORD_BYTES>();
    for (to, word) in whole.iter_mut().zip(left) {
        *to = word.load(Ordering::Relaxed).to_ne_bytes().map(MaybeUninit::new);
    }
    if let Some(last) = left.get(whole.len()) {
        let bytes = last.load(Ordering::Relaxed).to_ne_bytes();
        rest.iter_mut().zip(bytes).for_each(|(to, byte)| *to = MaybeUninit::new(byte));
    }
    Copied(out)
}

/// Writes `bytes` over the first words, a last part of a word filled up with zeros.
///
/// # Panics
/// If the words are fewer than the bytes.
#[inline(always)]
pub fn copy_in<W: SharedU64>(words: &[W], bytes: &[u8]) {
    // One check of the length; of a record's constant size the compiler then unrolls the rest.
    let words = &words[..bytes.len().div_ceil(WORD_BYTES)];
    let (pairs, rest) = bytes.as_chunks::<{ 2 * WORD_BYTES }>();
    for (pair, bytes) in words.as_chunks::<2>().0.iter().zip(pairs) {
        W::store_pair(pair, bytes);
    }
    let left = &words[2 * pairs.len()..];
    let whole = rest.as_chunks::<WORD_BYTES>().0;
    for (word, bytes) in left.iter().zip(whole) {
        word.store(u64::from_ne_bytes(*bytes), Ordering::Relaxed);
    }
    if let Some(word) = left.get(whole.len()) {
        word.store(last_word(bytes), Ordering::Relaxed);
    }
}

/// As [`copy_in`], for blobs whose length changes from one to the next. Those of 16 to 55 bytes need no loop, whose end the CPU would
/// mispredict: three pairs that may overlap cover their whole words.
#[inline(always)]
pub fn copy_blob_in<W: SharedU64>(words: &[W], bytes: &[u8]) {
    let whole = bytes.as_chunks::<WORD_BYTES>().0;
    let last_pair = whole.len().wrapping_sub(2);
    if last_pair > 4 {
        return copy_in(words, bytes);
    }

    let to = &words[..whole.len()];
    for at in [0, last_pair / 2, last_pair] {
        let pair = whole[at..at + 2].as_flattened().try_into().expect("two words");
        W::store_pair(to[at..at + 2].try_into().expect("two words"), pair);
    }
    words[(bytes.len() - 1) / WORD_BYTES].store(last_word(bytes), Ordering::Relaxed);
}

/// The last word of `bytes`, filled up with zeros. It stays in a register: the CPU stalls if it reads a word that it wrote in pieces.
#[inline(always)]
fn last_word(bytes: &[u8]) -> u64 {
    let word = match bytes.last_chunk() {
        Some(last) => u64::from_le_bytes(*last) >> (bytes.len().wrapping_neg() % WORD_BYTES * 8),
        None => bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    word.to_le()
}

/// Copies the words' first bytes into `out`, as many as both have.
#[inline(always)]
pub fn copy_bytes<W: Load>(words: &[W], out: &mut [u8]) {
    let (whole, rest) = out.as_chunks_mut::<WORD_BYTES>();
    let count = whole.len();
    for (bytes, word) in whole.iter_mut().zip(words) {
        *bytes = word.load(Ordering::Relaxed).to_ne_bytes();
    }
    if !rest.is_empty()
        && let Some(word) = words.get(count)
    {
        let last = word.load(Ordering::Relaxed).to_ne_bytes();
        rest.copy_from_slice(&last[..rest.len()]);
    }
}

/// Copies complete words into `out`, two with each load.
///
/// # Panics
/// If `out` is shorter than the words.
#[inline(always)]
pub fn copy_words<W: Load>(words: &[W], out: &mut [u8]) {
    let (pairs, odd) = words.as_chunks::<2>();
    let (to_pairs, to_odd) = out[..words.len() * WORD_BYTES].as_chunks_mut::<{ 2 * WORD_BYTES }>();
    for (to, pair) in to_pairs.iter_mut().zip(pairs) {
        *to = copy_out::<W, [u8; 2 * WORD_BYTES]>(pair).whole();
    }
    if let (Some(word), Some(to)) = (odd.first(), to_odd.first_chunk_mut()) {
        *to = word.load(Ordering::Relaxed).to_ne_bytes();
    }
}

/// The slot's sequence word, for a reader that copies nothing.
#[inline(always)]
pub fn sequence<W: Load>(slot: &[W]) -> u64 {
    slot.first().map_or(0, |head| head.load(Ordering::Acquire))
}

/// Stores the count `reserved` of used bytes of an arena, before the first byte of the new blob is written.
#[inline(always)]
pub fn reserve<W: SharedU64>(reserved: &W, bytes: u64) {
    reserved.store(bytes, Ordering::Relaxed);
    // Pairs with the fence in `reserved_after`: a reader that copied a byte of the new blob sees the new count.
    fence(Ordering::Release);
}

/// The bytes that an arena has given out, after a blob was copied.
#[inline(always)]
pub fn reserved_after<W: Load>(reserved: &W) -> u64 {
    // Pairs with the fence in `reserve`.
    fence(Ordering::Acquire);
    reserved.load(Ordering::Relaxed)
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU64};

    fn slot<const N: usize>() -> [AtomicU64; N] {
        std::array::from_fn(|_| AtomicU64::new(0))
    }

    #[test]
    fn a_foreign_word_cannot_leave_a_copy_uninitialised() {
        struct Lazy;
        impl Load for Lazy {
            fn load(&self, _: Ordering) -> u64 {
                7
            }
            fn copy_pair(_: &[Lazy; 2], to: &mut [MaybeUninit<u8>; 16]) {
                *to = [MaybeUninit::uninit(); 16];
            }
        }
        assert_eq!(copy_out::<_, [u64; 64]>(&[const { Lazy }; 64]).whole(), [7; 64]);
    }

    #[test]
    fn what_is_written_is_read() {
        let slot = slot::<3>();
        assert_eq!(read::<_, u64>(&slot, 1), SlotRead::Older);
        write(&slot, 1, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
        assert_eq!(read::<_, [u8; 10]>(&slot, 1), SlotRead::Record([1, 2, 3, 4, 5, 6, 7, 8, 9, 10]));
        assert_eq!(read::<_, [u8; 11]>(&slot, 1), SlotRead::Record([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 0]));
        assert_eq!(read::<_, u64>(&slot, 2), SlotRead::Older);
        let mut bytes = [0xaa; 13];
        copy_bytes(&slot[1..], &mut bytes);
        assert_eq!(bytes, [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 0, 0, 0]);
        slot[0].store(BUSY, Ordering::Relaxed);
        assert_eq!(read::<_, u64>(&slot, 2), SlotRead::Busy);
        write(&slot, 5, &[9]);
        assert_eq!(read::<_, u64>(&slot, 2), SlotRead::Newer(5));
        assert_eq!(read::<_, [u8; 0]>(&slot, 5), SlotRead::Record([]));
    }

    #[test]
    fn a_blob_of_each_length_ends_with_zeros_and_leaves_the_next_word() {
        for length in 0..=72 {
            let mut expected: Vec<u8> = (1..=length).collect();
            let words: [AtomicU64; 10] = std::array::from_fn(|_| AtomicU64::new(u64::MAX));
            copy_blob_in(&words, &expected);

            let mut found = [0; 80];
            copy_bytes(&words, &mut found);
            expected.resize(expected.len().next_multiple_of(WORD_BYTES), 0);
            expected.resize(found.len(), u8::MAX);
            assert_eq!(found[..], expected);
        }
    }

    /// One writer laps two slots without pause; every word of a record is its sequence.
    #[test]
    fn no_copy_is_torn() {
        // Records while the other reads, and whole copies that it must have got by then.
        let (records, wanted) = if cfg!(miri) { (200, 1) } else { (100_000, 1_000) };
        let slots = Arc::new([slot::<8>(), slot::<8>()]);
        let (done, whole) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let reader = std::thread::spawn({
            let (slots, done, whole) = (slots.clone(), done.clone(), whole.clone());
            move || {
                while !done.load(Ordering::Acquire) {
                    let want = sequence(&slots[0]);
                    let wanted = want != 0 && want != BUSY;
                    if wanted && let SlotRead::Record(words) = read::<_, [u64; 7]>(&slots[0], want) {
                        assert_eq!(words, [want; 7]);
                        whole.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        });
        // On one busy processor the reader runs only now and then.
        let most = records * 10_000;
        let mut sequence = 0;
        while sequence < records || whole.load(Ordering::Relaxed) < wanted && !reader.is_finished() {
            sequence += 1;
            assert!(sequence < most, "{} whole copies beside {sequence} records", whole.load(Ordering::Relaxed));
            write(&slots[sequence as usize % 2], sequence, zerocopy::IntoBytes::as_bytes(&[sequence; 7]));
        }
        done.store(true, Ordering::Release);
        reader.join().expect("no torn copy");
    }
}

#[cfg(all(test, loom))]
mod model {
    use super::*;
    use loom::sync::Arc;
    use loom::sync::atomic::AtomicU64;

    fn slot() -> Arc<[AtomicU64; 3]> {
        Arc::new(std::array::from_fn(|_| AtomicU64::new(0)))
    }

    fn copy(words: &[AtomicU64]) -> [u64; 2] {
        [words[0].load(Ordering::Relaxed), words[1].load(Ordering::Relaxed)]
    }

    fn fill(words: &[AtomicU64], sequence: u64) {
        words[0].store(sequence, Ordering::Relaxed);
        words[1].store(sequence, Ordering::Relaxed);
    }

    /// The producer writes two laps while a reader reads the first: an accepted record is complete and the wanted one.
    fn two_laps(write_slot: fn(&[AtomicU64], u64), read_slot: fn(&[AtomicU64], u64) -> SlotRead<[u64; 2]>) {
        loom::model(move || {
            let slot = slot();
            let writer = loom::thread::spawn({
                let slot = slot.clone();
                move || {
                    write_slot(&*slot, 1);
                    write_slot(&*slot, 2);
                }
            });
            for want in [1, 2] {
                if let SlotRead::Record(words) = read_slot(&*slot, want) {
                    assert_eq!(words, [want; 2], "a torn copy was accepted");
                }
            }
            writer.join().expect("the writer ends");
        });
    }

    fn ours_write(slot: &[AtomicU64], sequence: u64) {
        write_with(slot, sequence, |words| fill(words, sequence));
    }

    fn ours_read(slot: &[AtomicU64], want: u64) -> SlotRead<[u64; 2]> {
        read_with(slot, want, copy)
    }

    #[test]
    fn an_accepted_record_is_whole() {
        two_laps(ours_write, ours_read);
    }

    /// The model can fail: without the writer's fence.
    #[test]
    #[should_panic(expected = "a torn copy was accepted")]
    fn without_the_writer_s_fence_a_torn_copy_is_accepted() {
        two_laps(
            |slot, sequence| {
                slot[0].store(BUSY, Ordering::Relaxed);
                fill(&slot[1..], sequence);
                slot[0].store(sequence, Ordering::Release);
            },
            ours_read,
        );
    }

    /// Without the second check the model finds an error.
    #[test]
    #[should_panic(expected = "a torn copy was accepted")]
    fn without_the_second_look_a_torn_copy_is_accepted() {
        two_laps(ours_write, |slot, want| match slot[0].load(Ordering::Acquire) == want {
            true => SlotRead::Record(copy(&slot[1..])),
            false => SlotRead::Older,
        });
    }

    /// The producer overwrites a blob while a reader copies it: the count of used bytes shows it.
    #[test]
    fn an_overwritten_blob_is_noticed() {
        loom::model(|| {
            let words = Arc::new([AtomicU64::new(0), AtomicU64::new(7)]);
            let writer = loom::thread::spawn({
                let words = words.clone();
                move || {
                    reserve(&words[0], 64);
                    words[1].store(8, Ordering::Relaxed);
                }
            });
            let copied = words[1].load(Ordering::Relaxed);
            let reserved = reserved_after(&words[0]);
            assert!(copied == 7 || reserved == 64, "an overwritten blob looks whole");
            writer.join().expect("the writer ends");
        });
    }
}
