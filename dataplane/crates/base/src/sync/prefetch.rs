//! Loads memory into the cache before it is needed, where the processor cannot predict the address.

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Loads every line of `bytes` into the cache. Does nothing if the processor has no such instruction.
#[inline]
pub fn prefetch(bytes: &[u8]) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    for line in 0..(bytes.as_ptr().addr() % LINE_BYTES + bytes.len()).div_ceil(LINE_BYTES) {
        let at = bytes.as_ptr().wrapping_add(line * LINE_BYTES);
        // SAFETY: the instruction is part of every x86-64, takes any address, and reads nothing that the program sees.
        unsafe { std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast()) };
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = (bytes, LINE_BYTES);
}

/// Loads the line that lies so many bytes after the start of a value.
#[inline(always)]
pub fn prefetch_after<T: ?Sized>(value: &T, bytes: usize) {
    let at = std::ptr::from_ref(value).cast::<i8>().wrapping_add(bytes);
    // SAFETY: as in `prefetch`.
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at);
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = at;
}

/// As [`prefetch_after`], for a line that will be written: other caches give it up now.
#[inline(always)]
pub fn prefetch_for_write(value: &[u8], bytes: usize) {
    let at = value.as_ptr().wrapping_add(bytes);
    // The compiler has no intrinsic for it without a flag for the CPU.
    // SAFETY: as in `prefetch`. Intel's processors before Broadwell ignore the instruction.
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) at, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = at;
}

/// Loads the lines of so many values from `first` on.
#[inline(always)]
pub fn prefetch_from<T>(first: &T, count: usize) {
    (0..count * size_of::<T>()).step_by(LINE_BYTES).for_each(|bytes| prefetch_after(first, bytes));
}

/// As [`prefetch`], for a frame. Most frames have two to four lines, and no branch depends on that: a short one repeats its last line.
#[inline(always)]
pub fn prefetch_frame(frame: &[u8]) {
    const USUAL_LINES: usize = 4;
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    for line in 0..USUAL_LINES {
        let at = frame.as_ptr().wrapping_add((line * LINE_BYTES).min(frame.len().saturating_sub(1)));
        // SAFETY: as in `prefetch`.
        unsafe { std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast()) };
    }
    if let Some(rest) = frame.get(USUAL_LINES * LINE_BYTES..) {
        prefetch(rest);
    }
}
