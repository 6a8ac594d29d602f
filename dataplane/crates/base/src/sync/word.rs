//! Words of shared memory: atomics, read-only words of a mapping, or the atomics of loom.

use std::mem::MaybeUninit;

#[cfg(loom)]
pub use loom::sync::atomic::{Ordering, fence};
#[cfg(not(loom))]
pub use std::sync::atomic::{Ordering, fence};

use crate::sys::shared_memory::ReadWord;

/// Eight bytes that can be read.
pub trait Load: Sized {
    /// Reads the word.
    fn load(&self, order: Ordering) -> u64;

    /// Reads two neighbours, each by itself and relaxed. A reader pays by the load for lines that another core has just
    /// written (measured: about 0.7 ns each), so shared memory's words are read by one.
    #[inline(always)]
    fn load_pair(pair: &[Self; 2]) -> [u8; 16] {
        zerocopy::transmute!([pair[0].load(Ordering::Relaxed), pair[1].load(Ordering::Relaxed)])
    }

    /// Writes the result of [`Load::load_pair`]. No reader relies on this, because an implementation could leave `to` uninitialised.
    #[inline(always)]
    fn copy_pair(pair: &[Self; 2], to: &mut [MaybeUninit<u8>; 16]) {
        to.write_copy_of_slice(&Self::load_pair(pair));
    }
}

impl Load for ReadWord {
    #[inline(always)]
    fn load(&self, order: Ordering) -> u64 {
        // With loom the orders have another type. Only its models run then.
        #[cfg(not(loom))]
        return self.load(order);
        #[cfg(loom)]
        return self.load(match order {
            Ordering::Relaxed => std::sync::atomic::Ordering::Relaxed,
            _ => std::sync::atomic::Ordering::Acquire,
        });
    }

    #[inline(always)]
    fn load_pair(pair: &[ReadWord; 2]) -> [u8; 16] {
        let mut bytes = [MaybeUninit::uninit(); 16];
        ReadWord::copy_pair(pair, &mut bytes);
        // SAFETY: the inherent `ReadWord::copy_pair` has written all 16 bytes.
        unsafe { std::mem::transmute::<[MaybeUninit<u8>; 16], [u8; 16]>(bytes) }
    }
}

/// Eight bytes that can be read and written.
pub trait SharedU64: Load {
    /// Writes the word.
    fn store(&self, value: u64, order: Ordering);

    /// Writes two neighbours, each by itself and relaxed. A writer of lines that another core holds gets as far ahead as its
    /// store buffer has entries, so shared memory's words are written by one.
    #[inline(always)]
    fn store_pair(pair: &[Self; 2], bytes: &[u8; 16]) {
        for (word, half) in pair.iter().zip(bytes.as_chunks::<8>().0) {
            word.store(u64::from_ne_bytes(*half), Ordering::Relaxed);
        }
    }
}

/// Four bytes that several may change.
pub trait SharedU32 {
    /// Reads the half.
    fn load(&self, order: Ordering) -> u32;
    /// Writes the half.
    fn store(&self, value: u32, order: Ordering);
    /// Adds, wrapping. Returns the old value.
    fn fetch_add(&self, value: u32, order: Ordering) -> u32;
    /// Puts `new` in the place of `expected` (acquire and release); whether it was there.
    fn exchange(&self, expected: u32, new: u32) -> bool;
}

macro_rules! atomics {
    ($u64:ty, $u32:ty, { $($store_pair:tt)* }) => {
        impl Load for $u64 {
            #[inline(always)]
            fn load(&self, order: Ordering) -> u64 {
                self.load(order)
            }
        }

        impl SharedU64 for $u64 {
            #[inline(always)]
            fn store(&self, value: u64, order: Ordering) {
                self.store(value, order);
            }

            $($store_pair)*
        }

        impl SharedU32 for $u32 {
            #[inline(always)]
            fn load(&self, order: Ordering) -> u32 {
                self.load(order)
            }
            #[inline(always)]
            fn store(&self, value: u32, order: Ordering) {
                self.store(value, order);
            }
            fn fetch_add(&self, value: u32, order: Ordering) -> u32 {
                self.fetch_add(value, order)
            }
            fn exchange(&self, expected: u32, new: u32) -> bool {
                self.compare_exchange(expected, new, Ordering::AcqRel, Ordering::Relaxed).is_ok()
            }
        }
    };
}

atomics!(std::sync::atomic::AtomicU64, std::sync::atomic::AtomicU32, {
    #[cfg(all(target_arch = "x86_64", not(any(miri, loom))))]
    #[inline(always)]
    fn store_pair(pair: &[Self; 2], bytes: &[u8; 16]) {
        use std::arch::{asm, x86_64::__m128i};
        // SAFETY: 16 bytes of this reference; any alignment.
        let both = unsafe { bytes.as_ptr().cast::<__m128i>().read_unaligned() };
        // SAFETY: writes the pair's 16 bytes, which are atomics and so may be written while they are shared. A plain store of
        // them would race with the readers' loads; this instruction does what two relaxed stores may do (x86 writes each
        // aligned word whole), and it stays between the stores and the fence that stand around it.
        unsafe {
            asm!("movdqu [{pair}], {both}", both = in(xmm_reg) both, pair = in(reg) pair.as_ptr(),
                options(nostack, preserves_flags));
        }
    }
});
#[cfg(loom)]
atomics!(loom::sync::atomic::AtomicU64, loom::sync::atomic::AtomicU32, {});
