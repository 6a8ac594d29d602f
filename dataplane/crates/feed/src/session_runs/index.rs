//! Finds the place of a session in constant time: the last one first, then a map.

use foldhash::HashMap;
use sluice_base::wire::framing::segment::{Protocol, SessionKey};

/// See [`SessionKey::words`].
type Words = (u64, u64, Protocol);

/// The places of sessions in their owner's list. The keys come from the network: the hash has a random seed, and the owner limits
/// their number.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionIndex {
    last: Option<(Words, usize)>,
    places: HashMap<Words, usize>,
}

impl SessionIndex {
    #[inline(always)]
    pub fn find(&mut self, key: &SessionKey) -> Option<usize> {
        let words = key.words();
        match self.last {
            Some((last, place)) if last == words => Some(place),
            _ => self.find_other(words.0, words.1, words.2),
        }
    }

    #[inline(never)]
    fn find_other(&mut self, head: u64, tail: u64, protocol: Protocol) -> Option<usize> {
        let place = *self.places.get(&(head, tail, protocol))?;
        self.last = Some(((head, tail, protocol), place));
        Some(place)
    }

    /// Gives a new session the next place.
    pub fn add(&mut self, key: &SessionKey) -> usize {
        let place = self.places.len();
        self.put(key, place);
        place
    }

    pub fn put(&mut self, key: &SessionKey, place: usize) {
        self.places.insert(key.words(), place);
    }

    pub fn remove(&mut self, key: &SessionKey) {
        self.places.remove(&key.words());
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::framing::segment::SessionId;

    use super::*;

    #[test]
    fn each_bit_of_a_key_makes_another_session() {
        let zero = SessionKey { protocol: Protocol::IexTp, protocol_id: 0, channel: 0, session: SessionId([0; 10]) };
        let id = |bit: u32| SessionId(*(1_u128 << bit).to_le_bytes().first_chunk().expect("ten bytes"));
        let mut keys = vec![zero, SessionKey { protocol: Protocol::Sola, ..zero }];
        keys.extend((0..16).map(|bit| SessionKey { protocol_id: 1 << bit, ..zero }));
        keys.extend((0..32).map(|bit| SessionKey { channel: 1 << bit, ..zero }));
        keys.extend((0..80).map(|bit| SessionKey { session: id(bit), ..zero }));
        let mut index = SessionIndex::default();
        for (place, key) in keys.iter().enumerate() {
            assert_eq!((index.find(key), index.add(key), index.find(key)), (None, place, Some(place)), "{key:?}");
        }
        assert!(keys.iter().enumerate().all(|(place, key)| index.find(key) == Some(place)));
    }
}
