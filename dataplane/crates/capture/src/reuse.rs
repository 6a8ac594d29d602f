//! Keeps the memory of a vector whose items borrow for only one turn.

/// The same memory without items, for the same type with another lifetime.
///
/// The standard library collects in place if size and alignment stay (`alloc::vec::in_place_collect`). A test counts the allocations.
#[inline]
pub(super) fn emptied<T, U>(mut items: Vec<T>) -> Vec<U> {
    const { assert!(size_of::<T>() == size_of::<U>() && align_of::<T>() == align_of::<U>()) };
    items.clear();
    items.into_iter().map(|_| unreachable!("it is empty")).collect()
}
