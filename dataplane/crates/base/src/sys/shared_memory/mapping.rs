//! A mapping of shared memory, and the atomics in it. Other processes write the same memory at any time.

use std::io;
use std::mem::MaybeUninit;
use std::ops::Deref;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// Bytes of a small page; mappings begin and end at them.
const PAGE_BYTES: usize = 4096;

/// Memory that several handles share; the last frees it. Given out as atomics only, because others write it at any time.
#[derive(Clone, Debug)]
pub struct Mapping(Arc<Memory>);

#[derive(Debug)]
struct Memory {
    base: NonNull<u8>,
    bytes: usize,
    writable: bool,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Mapped,
    Heap(std::alloc::Layout),
}

// SAFETY: the memory is only ever given out as shared atomics, which any thread may use; freeing it is thread safe.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

impl Drop for Memory {
    fn drop(&mut self) {
        match self.kind {
            // SAFETY: exactly the mapping that `Mapping::of` was given; its last handle is gone, and all slices hold one.
            Kind::Mapped => unsafe {
                libc::munmap(self.base.as_ptr().cast(), self.bytes);
            },
            // SAFETY: allocated in `anonymous` with this layout; its last handle is gone.
            Kind::Heap(layout) => unsafe { std::alloc::dealloc(self.base.as_ptr(), layout) },
        }
    }
}

impl Mapping {
    /// Owns a mapping made by mmap(2), and unmaps it at the end.
    ///
    /// # Safety
    /// `base` is the beginning of a mapping of `bytes`, writable if `writable`, that nothing else unmaps.
    pub(super) unsafe fn of(base: NonNull<u8>, bytes: usize, writable: bool) -> Mapping {
        Mapping(Arc::new(Memory { base, bytes, writable, kind: Kind::Mapped }))
    }

    /// Zeroed memory of this process alone, aligned to cache lines: for tests and simulators that make thousands.
    ///
    /// # Panics
    /// If `bytes` is 0.
    pub fn anonymous(bytes: usize) -> Mapping {
        assert!(bytes > 0, "memory has a size");
        let layout = std::alloc::Layout::from_size_align(bytes, 128).expect("a size that fits memory");
        // SAFETY: the layout's size is not 0.
        let base = unsafe { std::alloc::alloc_zeroed(layout) };
        let Some(base) = NonNull::new(base) else { std::alloc::handle_alloc_error(layout) };
        Mapping(Arc::new(Memory { base, bytes, writable: true, kind: Kind::Heap(layout) }))
    }

    /// Bytes of it.
    pub fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// Address of `count` items of `size` bytes at `offset`.
    fn part(&self, offset: usize, count: usize, size: usize) -> NonNull<u8> {
        let end = count.checked_mul(size).and_then(|bytes| bytes.checked_add(offset));
        assert!(
            end.is_some_and(|end| end <= self.0.bytes),
            "{count} x {size} bytes at {offset} lie inside the mapping"
        );
        assert!(offset.is_multiple_of(size), "{offset} is aligned to {size}");
        // SAFETY: `offset` is inside the mapping (checked above).
        unsafe { self.0.base.add(offset) }
    }

    /// `count` words at `offset` bytes, to read and write.
    ///
    /// # Panics
    /// If they lie outside the mapping, are not aligned, or the mapping is read-only.
    pub fn words(&self, offset: usize, count: usize) -> Words {
        assert!(self.0.writable, "the mapping is writable");
        Words { at: self.part(offset, count, 8).cast(), count, memory: self.0.clone() }
    }

    /// `count` halves (of 4 bytes) at `offset` bytes, to read and write.
    ///
    /// # Panics
    /// As [`Mapping::words`].
    pub fn halves(&self, offset: usize, count: usize) -> Halves {
        assert!(self.0.writable, "the mapping is writable");
        Halves { at: self.part(offset, count, 4).cast(), count, memory: self.0.clone() }
    }

    /// `count` words at `offset` bytes, to read.
    ///
    /// # Panics
    /// If they lie outside the mapping or are not aligned.
    pub fn read_words(&self, offset: usize, count: usize) -> ReadWords {
        ReadWords { at: self.part(offset, count, 8).cast(), count, memory: self.0.clone() }
    }

    /// `count` rows (a power of two) of `words` words each at `offset` bytes, to read and write.
    ///
    /// # Panics
    /// As in [`Mapping::words`], and if `count` is not a power of two or `words` is 0.
    pub fn rows(&self, offset: usize, count: u64, words: usize) -> Rows {
        assert!(self.0.writable, "the mapping is writable");
        let (at, mask) = self.row_part(offset, count, words);
        Rows { at: at.cast(), mask, words, memory: self.0.clone() }
    }

    /// [`Mapping::rows`] to read.
    ///
    /// # Panics
    /// As there.
    pub fn read_rows(&self, offset: usize, count: u64, words: usize) -> ReadRows {
        let (at, mask) = self.row_part(offset, count, words);
        ReadRows { at: at.cast(), mask, words, memory: self.0.clone() }
    }

    fn row_part(&self, offset: usize, count: u64, words: usize) -> (NonNull<u8>, u64) {
        assert!(count.is_power_of_two() && words > 0, "{count} rows of {words} words");
        let all = usize::try_from(count).ok().and_then(|count| count.checked_mul(words));
        (self.part(offset, all.expect("rows that fit memory"), 8), count - 1)
    }

    /// The word at `offset` bytes, to read and write.
    ///
    /// # Panics
    /// As [`Mapping::words`].
    pub fn word(&self, offset: usize) -> WordAt {
        assert!(self.0.writable, "the mapping is writable");
        WordAt { at: self.part(offset, 1, 8).cast(), memory: self.0.clone() }
    }

    /// The half (4 bytes) at `offset` bytes, to read and write.
    ///
    /// # Panics
    /// As [`Mapping::words`].
    pub fn half(&self, offset: usize) -> HalfAt {
        assert!(self.0.writable, "the mapping is writable");
        HalfAt { at: self.part(offset, 1, 4).cast(), memory: self.0.clone() }
    }

    /// The word at `offset` bytes, to read.
    ///
    /// # Panics
    /// As [`Mapping::read_words`].
    pub fn read_word(&self, offset: usize) -> ReadWordAt {
        ReadWordAt { at: self.part(offset, 1, 8).cast(), memory: self.0.clone() }
    }

    /// The half (4 bytes) at `offset` bytes, to read.
    ///
    /// # Panics
    /// As [`Mapping::read_words`].
    pub fn read_half(&self, offset: usize) -> ReadHalfAt {
        ReadHalfAt { at: self.part(offset, 1, 4).cast(), memory: self.0.clone() }
    }

    /// Moves the pages of `other` to this mapping's address, in one step for all threads. All handles then show them.
    ///
    /// # Errors
    /// As `mremap(2)`.
    ///
    /// # Panics
    /// If the two are not mappings of the same size and access, or if `other` has more handles.
    pub fn replace_with(&self, other: Mapping) -> io::Result<()> {
        let other = Arc::into_inner(other.0).expect("the only handle");
        let (ours, bytes) = (&*self.0, other.bytes);
        assert!(matches!((&ours.kind, &other.kind), (Kind::Mapped, Kind::Mapped)), "both are mappings");
        assert_eq!((ours.bytes, ours.writable), (bytes, other.writable), "both have one size and access");
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        // SAFETY: both ranges are complete mappings of one size, and nothing refers to the source. The target stays mapped with the
        // same access. It is given out only as atomics, whose values may change at any time.
        let moved = unsafe { libc::mremap(other.base.as_ptr().cast(), bytes, bytes, flags, ours.base.as_ptr()) };
        if moved == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Its address is free now, and may belong to another mapping.
        std::mem::forget(other);
        Ok(())
    }

    pub(super) fn advise(&self, advice: libc::c_int) -> io::Result<()> {
        // SAFETY: the range is exactly this mapping, and the advices used here change no content.
        match unsafe { libc::madvise(self.0.base.as_ptr().cast(), self.0.bytes, advice) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Loads every page into memory. Before kernel 5.14, or if a filter refuses the advice, it reads one word of each.
    pub(super) fn populate(&self) -> io::Result<()> {
        let advice = if self.0.writable { libc::MADV_POPULATE_WRITE } else { libc::MADV_POPULATE_READ };
        match self.advise(advice) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EPERM | libc::ENOSYS)) => {
                let words = self.read_words(0, self.0.bytes / 8);
                for word in words.iter().step_by(PAGE_BYTES / 8) {
                    std::hint::black_box(word.load(Ordering::Relaxed));
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Makes the kernel take all new pages from `node`.
    pub(super) fn bind(&self, node: u32) -> io::Result<()> {
        /// Bits of the mask, as the kernel's largest configuration (CONFIG_NODES_SHIFT = 10).
        const NODES_MAX: u32 = 1024;
        if node >= NODES_MAX {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        let mut mask = [0u64; NODES_MAX as usize / 64];
        mask[node as usize / 64] |= 1 << (node % 64);
        // The kernel reads one bit less than this number.
        let bits = u64::from(NODES_MAX) + 1;
        let (base, bytes) = (self.0.base.as_ptr(), self.0.bytes.next_multiple_of(PAGE_BYTES));
        // SAFETY: the range is this mapping and the mask has as many bits as said; the call reads both and keeps neither.
        let result = unsafe { libc::syscall(libc::SYS_mbind, base, bytes, libc::MPOL_BIND, mask.as_ptr(), bits, 0) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Whether any of the memory is huge pages, as `/proc/self/smaps` counts them.
    pub(super) fn has_huge_pages(&self) -> bool {
        let Ok(text) = std::fs::read_to_string("/proc/self/smaps") else { return false };
        let begin = format!("{:x}-", self.0.base.as_ptr() as usize);
        let mut lines = text.lines().skip_while(|line| !line.starts_with(&begin)).skip(1);
        let counts = |line: &str| {
            let value = line.strip_prefix("ShmemPmdMapped:").or_else(|| line.strip_prefix("FilePmdMapped:"));
            value.is_some_and(|value| value.trim() != "0 kB")
        };
        lines.by_ref().take_while(|line| !line.starts_with("VmFlags")).any(counts)
    }
}

/// A word that can be read only.
#[derive(Debug)]
#[repr(transparent)]
pub struct ReadWord(AtomicU64);

impl ReadWord {
    #[inline(always)]
    pub fn load(&self, order: Ordering) -> u64 {
        self.0.load(order)
    }

    /// Loads the line of this word into the first-level cache.
    #[inline(always)]
    pub fn prefetch(&self) {
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        // SAFETY: reads nothing that the program sees.
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(self.0.as_ptr().cast())
        };
    }

    /// Reads two neighbours, each atomic and relaxed, with one load if the processor has such a load.
    #[inline(always)]
    pub fn copy_pair(pair: &[ReadWord; 2], to: &mut [MaybeUninit<u8>; 16]) {
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        {
            use std::arch::{asm, x86_64::__m128i};
            let both: __m128i;
            // SAFETY: reads the pair's 16 bytes, nothing else. A plain load of them would race with the writer's stores; this
            // instruction does what two relaxed loads may do (x86 reads each aligned word whole). It is not `pure`, so it
            // stays between the load and the fence that stand around it.
            unsafe {
                asm!("movdqu {both}, [{pair}]", both = lateout(xmm_reg) both, pair = in(reg) pair.as_ptr(),
                    options(nostack, preserves_flags, readonly));
            }
            // SAFETY: 16 bytes that are this reference's; unaligned.
            unsafe { to.as_mut_ptr().cast::<__m128i>().write_unaligned(both) };
        }
        #[cfg(not(all(target_arch = "x86_64", not(miri))))]
        for (word, half) in pair.iter().zip(to.as_chunks_mut::<8>().0) {
            *half = word.load(Ordering::Relaxed).to_ne_bytes().map(MaybeUninit::new);
        }
    }
}

/// A half (of 4 bytes) that can be read only. What others change by halves is read by halves: an atomic access of another
/// size to the same memory is a data race by the language's rules.
#[derive(Debug)]
#[repr(transparent)]
pub struct ReadHalf(AtomicU32);

impl ReadHalf {
    #[inline(always)]
    pub fn load(&self, order: Ordering) -> u32 {
        self.0.load(order)
    }
}

macro_rules! slices {
    ($name:ident, $item:ty, $what:literal) => {
        #[doc = $what]
        #[derive(Clone, Debug)]
        pub struct $name {
            at: NonNull<$item>,
            count: usize,
            #[allow(dead_code)]
            memory: Arc<Memory>,
        }

        // SAFETY: shared atomics in memory that the value keeps alive.
        unsafe impl Send for $name {}
        // SAFETY: as above.
        unsafe impl Sync for $name {}

        impl Deref for $name {
            type Target = [$item];

            #[inline(always)]
            fn deref(&self) -> &[$item] {
                // SAFETY: `Mapping` checked bounds and alignment, and access by writing; `memory` keeps the mapping alive;
                // atomics may be shared with anyone; every bit pattern is one.
                unsafe { std::slice::from_raw_parts(self.at.as_ptr(), self.count) }
            }
        }
    };
}

slices!(Words, AtomicU64, "Words of a mapping, to read and write.");
slices!(Halves, AtomicU32, "Halves (of 4 bytes) of a mapping, to read and write.");
slices!(ReadWords, ReadWord, "Words of a mapping, to read.");

macro_rules! rows {
    ($name:ident, $item:ty, $what:literal) => {
        #[doc = $what]
        #[derive(Clone, Debug)]
        pub struct $name {
            at: NonNull<$item>,
            mask: u64,
            words: usize,
            #[allow(dead_code)]
            memory: Arc<Memory>,
        }

        // SAFETY: shared atomics in memory that the value keeps alive.
        unsafe impl Send for $name {}
        // SAFETY: as above.
        unsafe impl Sync for $name {}

        impl $name {
            /// The words of row `number` modulo the number of rows. On every push's path, so without a look at bounds.
            #[inline(always)]
            pub fn row(&self, number: u64) -> &[$item] {
                let at = (number & self.mask) as usize * self.words;
                // SAFETY: `Mapping` checked that `mask + 1` rows of `words` lie inside the memory, aligned and accessible as
                // asked; `at` is the beginning of one of them; `memory` keeps the mapping alive; atomics may be shared.
                unsafe { std::slice::from_raw_parts(self.at.as_ptr().add(at), self.words) }
            }
        }
    };
}

rows!(Rows, AtomicU64, "Rows of words of a mapping, found with a mask, to read and write.");
rows!(ReadRows, ReadWord, "Rows of words of a mapping, found with a mask, to read.");

macro_rules! places {
    ($name:ident, $item:ty, $what:literal) => {
        #[doc = $what]
        #[derive(Clone, Debug)]
        pub struct $name {
            at: NonNull<$item>,
            #[allow(dead_code)]
            memory: Arc<Memory>,
        }

        // SAFETY: a shared atomic in memory that the value keeps alive.
        unsafe impl Send for $name {}
        // SAFETY: as above.
        unsafe impl Sync for $name {}

        impl Deref for $name {
            type Target = $item;

            #[inline(always)]
            fn deref(&self) -> &$item {
                // SAFETY: as for the slices above.
                unsafe { self.at.as_ref() }
            }
        }
    };
}

places!(WordAt, AtomicU64, "One word of a mapping, to read and write.");
places!(HalfAt, AtomicU32, "One half (of 4 bytes) of a mapping, to read and write.");
places!(ReadWordAt, ReadWord, "One word of a mapping, to read.");
places!(ReadHalfAt, ReadHalf, "One half (of 4 bytes) of a mapping, to read.");
