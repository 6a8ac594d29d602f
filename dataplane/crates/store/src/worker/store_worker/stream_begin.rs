//! Begins the streams of the feeds in the store: gives each its key and its groups.

use std::net::SocketAddr;

use sluice_base::units::{Side, StreamId};
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::arbiter::StoredRuns;

use super::{StoreWorker, ids_per_feed};
use crate::streams::groups::SideGroups;
use crate::{RecordMeta, stream_key};

/// What the worker knows of a feed's next stream.
#[derive(Clone, Default)]
pub(super) struct FeedStart {
    /// The runs that the feed's arbiter continues.
    stored: StoredRuns,
    /// The groups that came last, and their session.
    groups: Option<(SessionKey, SideGroups)>,
    /// The log has the line that another feed writes its streams.
    is_shared: bool,
}

impl StoreWorker {
    /// Names the runs that the arbiter of each feed continues.
    pub(crate) fn with_stored_runs(mut self, stored: Vec<Option<StoredRuns>>) -> StoreWorker {
        self.starts.iter_mut().zip(stored).for_each(|(start, stored)| start.stored = stored.unwrap_or_default());
        self
    }

    pub(super) fn note_group(&mut self, feed: usize, session: &SessionKey, (side, group): (Side, SocketAddr)) {
        let mut groups = self.take_groups(feed, session);
        groups.0[side.index()] = Some(group);
        self.starts[feed].groups = Some((*session, groups));
    }

    fn take_groups(&mut self, feed: usize, session: &SessionKey) -> SideGroups {
        self.starts[feed].groups.take().filter(|(of, _)| of == session).map(|(_, groups)| groups).unwrap_or_default()
    }

    /// Registers a run. Returns the body of its first record.
    #[cold]
    pub(super) fn begin_run(&mut self, feed: usize, begin: &RecordMeta, session: &SessionKey, run: u32) -> String {
        // An arbiter counts from 0, unless it knows the stored runs of the session.
        let is_known = self.starts[feed].stored.get().is_some_and(|stored| stored.contains_key(session));
        let first = if is_known { 0 } else { self.files.known_runs().next_run(session) };
        let run = first.saturating_add(run);
        match &mut self.comparison {
            Some(comparison) => comparison.importer.begin(feed, begin, *session, run),
            None => self.register_run(begin.stream, &stream_key(session, run)),
        }
        self.take_groups(feed, session).to_string()
    }

    pub(super) fn register_run(&mut self, stream: StreamId, key: &str) {
        let feed = (stream.0 / ids_per_feed(self.parts.streams_max)) as usize;
        // Only feeds that have kept a common channel number of an earlier release can meet here. The next start separates them.
        if self.parts.feeds.len() > 1 && !self.starts[feed].is_shared && self.is_of_other_feed(feed, key) {
            self.starts[feed].is_shared = true;
            let name = &self.parts.feeds[feed];
            self.tell(format!("feed \"{name}\" and another feed both write {key}: restart sluice to separate them"));
        }
        self.register(stream, key);
        self.marks.begin(stream, key);
    }

    fn is_of_other_feed(&self, feed: usize, key: &str) -> bool {
        let ids = ids_per_feed(self.parts.streams_max);
        self.writer.current_streams().any(|(name, _)| (name.id.0 / ids) as usize != feed && *name.key == *key)
    }

    /// Gives a number to a stream.
    pub(super) fn register(&mut self, stream: StreamId, key: &str) {
        self.writer.count_lanes(stream.0 as usize..stream.0 as usize + 1, &mut self.taken);
        self.writer.stream_begin(stream, key);
        self.taken_before[stream.0 as usize] = self.taken[stream.0 as usize];
        self.running_from[stream.0 as usize] = 0;
        self.has_new_names = true;
    }
}
