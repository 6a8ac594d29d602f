//! The contract events of ledgers, as `getEvents` of stellar-rpc returns them. The client decodes them.

use super::client::follow::{FollowError, Follower, Notice};
use super::meta_stream::check_xdr::XdrError;

mod event;
mod filter;

pub use event::{Event, EventId};
pub use filter::EventFilter;

/// Why there is no next event, or why a filter or an id is refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// The stream has stopped.
    #[error(transparent)]
    Stream(#[from] FollowError),
    /// A ledger cannot be decoded. It is never skipped, because it can have events.
    #[error(transparent)]
    Ledger(#[from] XdrError),
    /// A text is no filter, or no id.
    #[error("{0}")]
    Text(String),
}

/// The events of a stream, in the order of their ids. The iterator blocks until the next ledger comes, and ends after an error.
///
/// Store the id of each event together with its result. After a restart, [`Events::after`] continues with the next event.
/// It warns of ledgers without classic events, as [`Event::of_ledger`] does.
///
/// ```no_run
/// # mod sluice { pub mod ledger { pub use sluice_ledger::*; } }
/// use sluice::ledger::client::follow::{FollowSettings, Follower};
/// use sluice::ledger::client::query::Range;
/// use sluice::ledger::{EventFilter, EventId, Events};
///
/// let last: EventId = "0270982328656863232-0000000000".parse()?;
/// let follower = Follower::new("ws://127.0.0.1:8462", Range::new(last.ledger(), None)?, FollowSettings::default())?;
/// let transfers = EventFilter::default().topics("transfer,**")?;
/// for event in Events::new(follower, vec![transfers]).after(last) {
///     println!("{}", event?.to_readable_json());
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A filter and an id also work without a stream:
///
/// ```
/// # mod sluice { pub mod ledger { pub use sluice_ledger::*; } }
/// use sluice::ledger::{EventFilter, EventId};
///
/// assert_eq!("0270982328656863232-0000000000".parse::<EventId>()?.ledger(), 63_092_990);
/// assert!(EventFilter::default().topics("**,transfer").is_err());
/// # Ok::<(), sluice::ledger::EventError>(())
/// ```
pub struct Events<F: FnMut(Notice<'_>) = fn(Notice<'_>)> {
    follower: Follower<F>,
    filters: Vec<EventFilter>,
    after: Option<EventId>,
    /// The rest of the last ledger.
    waiting: std::vec::IntoIter<Event>,
}

impl<F: FnMut(Notice<'_>)> Events<F> {
    /// The events that pass one of the filters; without a filter all events.
    pub fn new(follower: Follower<F>, filters: Vec<EventFilter>) -> Events<F> {
        Events { follower, filters, after: None, waiting: Vec::new().into_iter() }
    }

    /// Leaves out this event and all before it. The follower should begin at [`EventId::ledger`].
    #[must_use]
    pub fn after(self, id: EventId) -> Events<F> {
        Events { after: Some(id), ..self }
    }

    /// The events of the next ledger; `None` at the end of the stream.
    fn of_next_ledger(&mut self) -> Result<Option<Vec<Event>>, EventError> {
        let Some(received) = self.follower.next()? else { return Ok(None) };
        let events = selected(received.ledger.sequence, received.ledger.bytes, &self.filters, self.after);
        Ok(Some(events.inspect_err(|_| self.follower.stop())?))
    }
}

impl<F: FnMut(Notice<'_>)> Iterator for Events<F> {
    type Item = Result<Event, EventError>;

    fn next(&mut self) -> Option<Result<Event, EventError>> {
        loop {
            if let Some(event) = self.waiting.next() {
                return Some(Ok(event));
            }
            match self.of_next_ledger() {
                Ok(events) => self.waiting = events?.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// The events of a ledger that come after an id, and pass one of the filters.
pub fn selected(
    sequence: u32,
    ledger: &[u8],
    filters: &[EventFilter],
    after: Option<EventId>,
) -> Result<Vec<Event>, XdrError> {
    let mut events = event::of_ledger(sequence, ledger)?;
    let passes = |event: &Event| filters.is_empty() || filters.iter().any(|filter| filter.passes(event));
    events.retain(|event| Some(event.id) > after && passes(event));
    Ok(events)
}
