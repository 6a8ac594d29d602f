//! Lets the source's descriptors wake the core, but only on request: a full pipe that is not read would keep it awake.

use std::os::fd::RawFd;

use sluice_runtime::runtime::worker::Turn;

#[derive(Default)]
pub(super) struct Wake {
    /// Each descriptor, and whether the core's ring polls it. Its index is the tag.
    watched: Vec<(RawFd, bool)>,
}

impl Wake {
    /// Replaces the descriptors.
    pub(super) fn watch(&mut self, descriptors: Vec<RawFd>) {
        self.watched = descriptors.into_iter().map(|descriptor| (descriptor, false)).collect();
    }

    /// The next descriptor that is readable wakes the core.
    pub(super) fn request(&mut self, turn: &mut Turn<'_>) {
        for (tag, (descriptor, is_polled)) in (0..).zip(&mut self.watched) {
            if !std::mem::replace(is_polled, true)
                && let Err(error) = turn.ring.poll_raw_once(*descriptor, turn.user_data(tag))
            {
                turn.fail(format!("io_uring poll: {error}"));
            }
        }
    }

    /// A poll has ended.
    pub(super) fn complete(&mut self, tag: u64) {
        if let Some((_, is_polled)) = self.watched.get_mut(tag as usize) {
            *is_polled = false;
        }
    }
}
