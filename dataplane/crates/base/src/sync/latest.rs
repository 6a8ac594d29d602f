//! A value that is read often and replaced rarely.
//!
//! A reader loads one number. It takes the lock only when that number shows a new value.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The value, shared by all handles.
struct SharedValue<T> {
    /// Counts the values. Only a thread with the lock writes it.
    generation: AtomicU64,
    value: Mutex<Arc<T>>,
}

impl<T> SharedValue<T> {
    fn lock(&self) -> MutexGuard<'_, Arc<T>> {
        // No code that can panic runs under this lock.
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle on a value that may be replaced. Each clone has its own cached copy.
pub struct Latest<T> {
    place: Arc<SharedValue<T>>,
    seen: u64,
    value: Arc<T>,
}

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Latest<T> {
        Latest { place: Arc::clone(&self.place), seen: self.seen, value: Arc::clone(&self.value) }
    }
}

impl<T> Latest<T> {
    /// A handle on a first value.
    pub fn new(value: T) -> Latest<T> {
        let value = Arc::new(value);
        let place = Arc::new(SharedValue { generation: AtomicU64::new(0), value: Mutex::new(Arc::clone(&value)) });
        Latest { place, seen: 0, value }
    }

    /// Replaces the value for every handle. A reader that holds the old value keeps it.
    pub fn set(&self, value: T) {
        let mut place = self.place.lock();
        *place = Arc::new(value);
        // Pairs with the Acquire in `look`. The lock orders the value itself; this number only shows that there is a new one.
        self.place.generation.fetch_add(1, Ordering::Release);
    }

    /// The value. Takes the lock only after it was replaced.
    pub fn look(&mut self) -> &Arc<T> {
        // Pairs with the Release in `set`.
        if self.place.generation.load(Ordering::Acquire) != self.seen {
            let value = self.place.lock();
            // The number cannot change under the lock, so it belongs to this value.
            self.seen = self.place.generation.load(Ordering::Relaxed);
            self.value = Arc::clone(&value);
        }
        &self.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_value_is_seen_by_every_handle_and_the_old_one_stays_whole() {
        let mut one = Latest::new(1);
        let mut other = one.clone();
        let held = Arc::clone(one.look());
        other.set(2);
        assert_eq!((**one.look(), **other.look(), *held), (2, 2, 1));
        // A clone of a handle that has not looked sees it too.
        one.set(3);
        let mut late = other.clone();
        assert_eq!(**late.look(), 3);
    }

    #[test]
    fn values_never_go_back() {
        let latest = Latest::new(0_u64);
        let mut reader = latest.clone();
        let writer = std::thread::spawn(move || (1..=10_000).for_each(|value| latest.set(value)));
        let mut last = 0;
        while last < 10_000 {
            let value = **reader.look();
            assert!(value >= last, "{value} after {last}");
            last = value;
            if writer.is_finished() {
                assert_eq!(**reader.look(), 10_000);
                break;
            }
        }
        writer.join().expect("the writer");
    }
}
