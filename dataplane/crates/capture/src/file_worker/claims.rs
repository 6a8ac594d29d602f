//! Keeps a feed of files out of the streams of its store's other feeds.
//!
//! A feed with lists of groups gets its channel numbers at the start. Without lists, only the packets show the channels, and a pipe
//! shows them one by one. So such a feed claims each number when it first needs it, and takes an unused one if it comes too late.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_base::wire::packet::UdpView;
use sluice_feed::channels::known::{NO_NUMBER_LEFT, StoredMessages};

/// Writes into the store that a feed has got a number.
pub type Record = Box<dyn Fn(&str, u16) + Send>;

/// The channel numbers of one protocol in one store.
pub struct Claims {
    /// The feeds of each number that is in use. Only an earlier release has given a number to several.
    pub numbers: BTreeMap<u16, BTreeSet<String>>,
    /// The feed of each session, with its number.
    pub sessions: BTreeMap<SessionKey, String>,
    /// The feeds that have claimed nothing yet. They begin in this order, so the first feed gets the first number.
    pub waiting: Vec<String>,
    pub messages: Option<Arc<dyn StoredMessages>>,
    pub record: Record,
}

/// The claims of one feed.
pub struct FeedClaims {
    feed: String,
    protocol: Protocol,
    shared: Arc<Mutex<Claims>>,
    /// The number in the store for each number that the feed would have alone. If the packets name their channel, many sessions
    /// have the same number, and each is decided by itself.
    decided: HashMap<(u16, Option<SessionKey>), u16>,
    /// The unused numbers that it has taken in place of its own ones.
    replaced: BTreeMap<u16, u16>,
}

impl FeedClaims {
    pub fn new(feed: &str, protocol: Protocol, shared: Arc<Mutex<Claims>>) -> FeedClaims {
        FeedClaims { feed: feed.into(), protocol, shared, decided: HashMap::new(), replaced: BTreeMap::new() }
    }

    /// Whether an earlier feed has not begun yet.
    pub(super) fn must_wait(&self) -> bool {
        self.decided.is_empty() && lock(&self.shared).waiting.first().is_some_and(|first| *first != self.feed)
    }

    pub(super) fn let_next_begin(&self) {
        lock(&self.shared).waiting.retain(|feed| *feed != self.feed);
    }

    /// The number in the store for a datagram that would have the number `alone` without the other feeds.
    pub(super) fn number(&mut self, alone: u16, view: &UdpView<'_>) -> Result<u16, String> {
        let Some(segment) = self.protocol.segments(view.payload).flatten().next() else { return Ok(alone) };
        let channel = (alone, (!self.protocol.by_group()).then_some(segment.session));
        if let Some(number) = self.decided.get(&channel) {
            return Ok(*number);
        }

        let number = self.claim(segment.session.in_group(alone), view.to())?;
        self.decided.insert(channel, number);
        self.let_next_begin();
        Ok(number)
    }

    #[cold]
    fn claim(&mut self, session: SessionKey, group: SocketAddr) -> Result<u16, String> {
        let mut claims = lock(&self.shared);
        let alone = session.group();
        let is_other = |feed: &String| *feed != self.feed;

        // A stored stream continues under a number that an earlier release has given to several feeds.
        let is_stored = claims.messages.as_ref().is_some_and(|stored| stored.sessions_on(&group).contains(&session));
        let is_taken = claims.sessions.get(&session).is_some_and(is_other)
            || (!is_stored && claims.numbers.get(&alone).is_some_and(|feeds| feeds.iter().any(is_other)))
            || self.replaced.values().any(|number| *number == alone);

        let number = match self.replaced.get(&alone) {
            _ if !is_taken => alone,
            Some(number) => *number,
            None => {
                let highest = claims.numbers.last_key_value().map_or(alone, |(number, _)| *number);
                let unused = highest.checked_add(1).filter(|number| *number < u16::MAX).ok_or(NO_NUMBER_LEFT)?;
                self.replaced.insert(alone, unused);
                unused
            }
        };

        claims.sessions.insert(session.in_group(number), self.feed.clone());
        if claims.numbers.entry(number).or_default().insert(self.feed.clone()) {
            (claims.record)(&self.feed, number);
        }
        Ok(number)
    }
}

fn lock(shared: &Mutex<Claims>) -> MutexGuard<'_, Claims> {
    shared.lock().expect("no thread panics while it holds this lock")
}
