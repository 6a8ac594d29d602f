//! Links: queues with one writer and one reader. The writer wakes the reader's core once for each batch, and only if it
//! sleeps.

use std::sync::Arc;

use crate::sync::parked::Parked;
use crate::sys::process::cpu::Event;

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
    dirty: bool,
}

/// The reading end of a link.
pub struct LinkReceiver<T> {
    consumer: rtrb::Consumer<T>,
}

/// A link of `capacity` items. `doorbell` belongs to the reader's core.
pub fn link<T>(capacity: usize, doorbell: &Arc<Doorbell>) -> (LinkSender<T>, LinkReceiver<T>) {
    let (producer, consumer) = rtrb::RingBuffer::new(capacity);
    (LinkSender { producer, doorbell: doorbell.clone(), dirty: false }, LinkReceiver { consumer })
}

impl<T> LinkSender<T> {
    /// Appends an item; returns it if the link is full. An awake reader sees it at once; [`LinkSender::flush`] wakes a
    /// sleeping one.
    #[inline(always)]
    pub fn push(&mut self, item: T) -> Result<(), T> {
        match self.producer.push(item) {
            Ok(()) => {
                self.dirty = true;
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
        if self.dirty {
            self.dirty = false;
            self.doorbell.ring();
        }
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
    pub fn len(&self) -> usize {
        self.consumer.slots()
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.consumer.is_empty()
    }

    /// Whether the writer has ended and everything it sent is taken.
    pub fn is_closed(&self) -> bool {
        self.consumer.is_abandoned() && self.consumer.is_empty()
    }
}
