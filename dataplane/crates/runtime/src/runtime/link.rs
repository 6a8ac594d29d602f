//! Links: queues with one writer and one reader. The writer wakes the reader's core once for each batch, and only if it
//! sleeps.

use std::sync::Arc;

use sluice_base::sync::parked::Parked;
use sluice_base::sys::process::cpu::Event;

/// How a core is woken: a flag that it sets before it sleeps and an eventfd that its io_uring polls.
#[derive(Debug)]
pub struct Doorbell {
    /// Set while the core sleeps.
    pub parked: Parked,
    /// Wakes the core.
    pub event: Event,
}

impl Doorbell {
    /// A new doorbell.
    pub fn new() -> std::io::Result<Arc<Doorbell>> {
        Ok(Arc::new(Doorbell { parked: Parked::default(), event: Event::new()? }))
    }

    /// Wakes the core if it sleeps. Call it after the items are in the link.
    #[inline]
    pub fn ring(&self) {
        if self.parked.take() {
            self.event.signal();
        }
    }
}

/// The writing end of a link.
pub struct LinkSender<T> {
    producer: rtrb::Producer<T>,
    doorbell: Arc<Doorbell>,
    /// Items since the last flush.
    unflushed: usize,
    /// Items since the last look at how full the link is.
    unchecked: usize,
}

/// The reading end of a link.
pub struct LinkReceiver<T> {
    consumer: rtrb::Consumer<T>,
}

/// A link of `capacity` items. `doorbell` belongs to the reader's core.
pub fn link<T>(capacity: usize, doorbell: &Arc<Doorbell>) -> (LinkSender<T>, LinkReceiver<T>) {
    let (producer, consumer) = rtrb::RingBuffer::new(capacity);
    (LinkSender { producer, doorbell: doorbell.clone(), unflushed: 0, unchecked: 0 }, LinkReceiver { consumer })
}

impl<T> LinkSender<T> {
    /// Appends an item; returns it if the link is full. An awake reader sees it at once; [`LinkSender::flush`] wakes a
    /// sleeping one.
    #[inline(always)]
    pub fn push(&mut self, item: T) -> Result<(), T> {
        match self.producer.push(item) {
            Ok(()) => {
                self.unflushed += 1;
                Ok(())
            }
            Err(rtrb::PushError::Full(item)) => Err(item),
        }
    }

    /// Whether [`LinkSender::push`] would return the item.
    #[inline(always)]
    pub fn is_full(&self) -> bool {
        self.producer.is_full()
    }

    /// Appends an item to a link that [is not full](LinkSender::is_full). The item cannot come back, so it is built in its place.
    #[inline(always)]
    pub fn put(&mut self, item: T) {
        assert!(self.push(item).is_ok(), "the link is full");
    }

    /// Free places, at least this many.
    pub fn free(&self) -> usize {
        self.producer.slots()
    }

    /// Whether the reader has taken all items.
    pub fn is_empty(&self) -> bool {
        self.free() == self.capacity()
    }

    /// Whether `reader` is the other end of this link.
    pub fn leads_to(&self, reader: &LinkReceiver<T>) -> bool {
        std::ptr::eq(self.producer.buffer(), reader.consumer.buffer())
    }

    /// The link's length.
    pub fn capacity(&self) -> usize {
        self.producer.buffer().capacity()
    }

    /// Ends the batch: wakes the reader if it sleeps and something was pushed.
    #[inline]
    pub fn flush(&mut self) {
        if self.unflushed > 0 {
            self.wake_reader();
        }
    }

    /// A reader that naps wakes up only for a link that fills. After a pause, a writer can fill a whole link within one nap.
    fn wake_reader(&mut self) {
        self.doorbell.ring();
        self.unchecked += std::mem::take(&mut self.unflushed);
        if 8 * self.unchecked >= self.capacity() {
            self.unchecked = 0;
            if 4 * self.free() <= 3 * self.capacity() && self.doorbell.parked.take_nap() {
                self.doorbell.event.signal();
            }
        }
    }
}

impl<T> LinkSender<T> {
    /// Whether so many items fit. It asks the reader's core only if the places that it knows of are too few.
    #[inline(always)]
    pub fn has_places(&self, items: usize) -> bool {
        self.producer.cached_slots() >= items || self.producer.slots() >= items
    }

    /// Appends at most `most` items to a link that [has places](LinkSender::has_places) for them. The reader sees all at once.
    #[inline(always)]
    pub fn put_all(&mut self, most: usize, items: impl Iterator<Item = T>) {
        self.unflushed += self.producer.write_chunk_uninit(most).expect("the link is full").fill_from_iter(items);
    }
}

impl<T> LinkReceiver<T> {
    /// The oldest `count` items, which must be there. The writer gets their places back at once.
    #[inline(always)]
    pub fn take(&mut self, count: usize) -> impl ExactSizeIterator<Item = T> {
        self.consumer.read_chunk(count).expect("the items were sent").into_iter()
    }

    /// Shows at most `most` of the oldest items, which stay in the link.
    #[inline]
    pub fn look_ahead(&mut self, most: usize, look: impl FnMut(&T)) {
        let chunk = self.consumer.read_chunk(self.len().min(most)).expect("they are there");
        <[_; 2]>::from(chunk.as_slices()).into_iter().flatten().for_each(look);
    }
}

impl<T> LinkReceiver<T> {
    /// The oldest item.
    #[inline(always)]
    pub fn pop(&mut self) -> Option<T> {
        self.consumer.pop().ok()
    }

    /// The oldest item, which stays in the link. Reading a large item in its place saves a copy.
    #[inline(always)]
    pub fn peek(&self) -> Option<&T> {
        self.consumer.peek().ok()
    }

    /// Items waiting.
    #[inline]
    pub fn len(&self) -> usize {
        self.consumer.slots()
    }

    /// Whether nothing waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.consumer.is_empty()
    }

    /// Whether the writer has ended and everything it sent is taken.
    pub fn is_closed(&self) -> bool {
        self.consumer.is_abandoned() && self.consumer.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_that_fills_ends_a_nap() {
        let doorbell = Doorbell::new().expect("an eventfd");
        let (mut sender, _receiver) = link(64, &doorbell);
        let mut still_naps_after = |items| {
            doorbell.parked.set_nap(true);
            (0..items).for_each(|item| sender.put(item));
            sender.flush();
            doorbell.parked.take_nap()
        };
        assert_eq!([1, 7, 7, 1].map(&mut still_naps_after), [true, true, true, false]);
        // It returns because of the signal.
        doorbell.event.wait(std::time::Duration::from_secs(600));
    }
}
