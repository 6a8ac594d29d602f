//! Answers requests for lost messages from a store: the request server of MoldUDP64.

mod packet;
mod runs;

use std::path::Path;

use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::framing::moldudp64::{HEADER_BYTES, Header};
use sluice_base::wire::framing::segment::Protocol;
use sluice_store::scan::{Damage, ScanMode};
use sluice_store::{QueryResult, Select, StoreError, WholeStore, parse_key};

use super::stored::is_unsealed;
use super::stream_name::StreamName;

/// Shortest pause between two checks for new records.
const REFRESH_NS: i64 = 5 * NANOS_PER_MILLI;

/// The result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The packet has this many messages.
    Messages(u16),
    /// The store has none of them, or not yet.
    Nothing,
    /// Several streams of the session have different messages with these numbers, and a request cannot select one.
    Ambiguous,
    /// It is not a request.
    Invalid,
}

/// A store, and the damage that the last request has met.
struct Source {
    parts: WholeStore,
    order: runs::KnownOrder,
    /// The streams of which two parts have the same messages.
    doubled: Vec<(String, Damage)>,
    damage: Vec<Damage>,
}

impl Source {
    /// Notes damage after the last readable record. A session that the store does not show can be in it.
    fn note_damaged_end(&mut self) -> Result<(), StoreError> {
        for reader in &mut self.parts.readers {
            let mut query = reader.query(Select::Arrival { first: u64::MAX, last: u64::MAX });
            while let Some(QueryResult::Damage(damage)) = query.step()? {
                self.damage.extend((damage.records != Some(0) && !damage.is_of_raw_frames()).then_some(*damage));
            }
        }
        Ok(())
    }
}

/// A store that answers requests. It can be written at the same time.
pub struct RequestServer {
    store: Source,
    /// Only these streams.
    stream: StreamName,
    /// The next check for new records is not before this time.
    refresh_ns: i64,
    /// A capture writes the store, or did so since it was opened.
    is_live: bool,
}

impl RequestServer {
    /// Opens a store, with all its parts. Uses only streams whose key contains `stream`.
    ///
    /// # Errors
    /// As [`Reader::open`](sluice_store::Reader::open).
    pub fn open(store: &Path, stream: &str) -> Result<RequestServer, StoreError> {
        let parts = WholeStore::open(store, ScanMode::Index)?;
        let stream = StreamName::new(store, stream)?;
        let (is_live, store) = (
            parts.is_live(),
            Source { parts, order: runs::KnownOrder::default(), doubled: Vec::new(), damage: Vec::new() },
        );
        Ok(RequestServer { is_live, store, stream, refresh_ns: 0 })
    }

    /// The damaged or missing parts of the store that the last request has met. They may have had requested messages.
    pub fn damage(&self) -> &[Damage] {
        &self.store.damage
    }

    /// Whether the store has a stream for answers.
    pub fn has_streams(&self) -> bool {
        let is_mold = |key: &str| parse_key(key).is_some_and(|(session, _)| session.protocol == Protocol::MoldUdp64);
        self.store.parts.streams.iter().any(|stream| is_mold(&stream.key) && self.stream.matches(&stream.key))
    }

    /// Answers one request. Writes the answer to `packet`.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn answer(&mut self, request: &[u8], packet: &mut Vec<u8>) -> Result<Answer, StoreError> {
        packet.clear();
        self.store.damage.clear();
        let Some(Header { session, sequence, count }) = Header::read(request).filter(|_| request.len() == HEADER_BYTES)
        else {
            return Ok(Answer::Invalid);
        };
        let Some(last) = u64::from(count).checked_sub(1).and_then(|more| sequence.checked_add(more)) else {
            return Ok(Answer::Invalid);
        };
        // The store can have new messages, also in an older gap. After a restart of the sender, its older ones are the wrong ones.
        self.refresh()?;
        let Some(streams) = runs::choose(&mut self.store, (session, &self.stream), (sequence, last), self.is_live)?
        else {
            return Ok(Answer::Ambiguous);
        };
        if streams.is_empty() {
            self.store.note_damaged_end()?;
        }
        let mut count = packet::write(&mut self.store, &streams, session, (sequence, last), packet)?;
        if count == 0
            && let Some(first) = packet::lowest(&mut self.store, &streams, (sequence, last))?
        {
            count = packet::write(&mut self.store, &streams, session, (first, last), packet)?;
        }
        // The header of a block can be in the file before its records. The client asks again.
        let is_live = self.store.parts.is_live();
        self.store.damage.retain(|damage| !is_live || !is_unsealed(damage));
        if count == 0 {
            self.store.damage.extend_from_slice(&self.store.parts.missing);
            packet.clear();
            return Ok(Answer::Nothing);
        }
        Ok(Answer::Messages(count))
    }

    /// Reads new records, unless the last time was only a moment ago.
    fn refresh(&mut self) -> Result<(), StoreError> {
        let now = clock::monotonic_ns();
        if now < self.refresh_ns {
            return Ok(());
        }
        self.store.parts.refresh()?;
        self.store.doubled = self.store.parts.doubled();
        self.is_live |= self.store.parts.is_live();
        // A store of many segments takes long. Most of the time stays for the answers.
        self.refresh_ns = now + REFRESH_NS.max(10 * (clock::monotonic_ns() - now));
        Ok(())
    }
}
