//! One statement about a range of numbers and a range of times. The manifest and the spans consist of these.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// What a fact states. Its key is that of a stream, and its numbers are sequences, unless the kind says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// A segment has these arrival indexes. The facts up to the next such one are from these records. No key.
    Records,
    Stored,
    Filled,
    Gap,
    RestartGap,
    /// Without a key, each stream can have lost records.
    Lost,
    /// A start did not find these arrival indexes, although they were synced. No key.
    Vanished,
    /// The key has a stream's key, a tab, and its groups.
    Groups,
    /// The key has a channel's groups. The numbers are the times of its first and last packet, or 0.
    Watched,
    /// The key has a channel's groups. The first number is 1 if it had sent a packet before.
    Silent,
    /// The first number counts frames. No key.
    NicDrops,
    /// The first number counts packets that can have messages, and are in no stream. No key.
    Unplaced,
}

/// The reasons of [`Kind::Unplaced`]. Version 0.3.0 wrote one fact for both, with the reason 0.
pub(crate) const MISFIT: u8 = 1;
pub(super) const DIFFERS: u8 = 2;
/// The reason of a loss or a gap whose records `ring record` has missed.
pub(crate) const LAPPED: u8 = 8;

/// By their numbers in a file.
const KINDS: [Kind; 12] = [
    Kind::Records,
    Kind::Stored,
    Kind::Filled,
    Kind::Gap,
    Kind::RestartGap,
    Kind::Lost,
    Kind::Vanished,
    Kind::Groups,
    Kind::Watched,
    Kind::Silent,
    Kind::NicDrops,
    Kind::Unplaced,
];

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Fact<'a> {
    pub(crate) kind: Kind,
    /// Of a loss, as in a record of kind 7.
    pub(crate) reason: u8,
    pub(crate) key: Cow<'a, str>,
    pub(crate) numbers: (u64, u64),
    pub(crate) times: (i64, i64),
}

impl<'a> Fact<'a> {
    pub(crate) fn new(kind: Kind, key: &str, numbers: (u64, u64), times: (i64, i64)) -> Fact<'static> {
        Fact { kind, reason: 0, key: key.to_owned().into(), numbers, times }
    }

    pub(crate) fn owned(&self) -> Fact<'static> {
        Fact { reason: self.reason, ..Fact::new(self.kind, &self.key, self.numbers, self.times) }
    }

    pub(crate) fn is_loss(&self) -> bool {
        matches!(self.kind, Kind::Lost | Kind::Vanished)
    }

    /// Whether a later state of it can have a later end.
    pub(crate) fn can_grow(&self) -> bool {
        matches!(self.kind, Kind::Watched | Kind::Silent)
    }

    /// Equal for all copies and states of one fact.
    pub(crate) fn identity(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.can_grow() {
            true => Fact::new(self.kind, &self.key, (0, 0), (self.times.0, 0)).encode(&mut bytes),
            false => self.encode(&mut bytes),
        }
        bytes
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let key = &self.key[..self.key.floor_char_boundary(u16::MAX.into())];
        out.extend([self.kind as u8, self.reason]);
        out.extend((key.len() as u16).to_le_bytes());
        put(out, &[self.numbers.0, self.numbers.1, self.times.0 as u64, self.times.1 as u64]);
        out.extend(key.as_bytes());
    }

    pub(crate) fn parse_all(mut bytes: &'a [u8]) -> Option<Vec<Fact<'a>>> {
        let mut facts = Vec::new();
        while !bytes.is_empty() {
            let (&[kind, reason, low, high], rest) = bytes.split_first_chunk()?;
            let ([first, last, from, to], rest) = words(rest)?;
            let key;
            (key, bytes) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
            let (kind, key) = (*KINDS.get(usize::from(kind))?, str::from_utf8(key).ok()?.into());
            facts.push(Fact { kind, reason, key, numbers: (first, last), times: (from as i64, to as i64) });
        }
        Some(facts)
    }
}

pub(crate) fn put(out: &mut Vec<u8>, words: &[u64]) {
    out.extend(words.iter().flat_map(|word| word.to_le_bytes()));
}

/// The first little-endian words, and the bytes behind them.
pub(crate) fn words<const N: usize>(bytes: &[u8]) -> Option<([u64; N], &[u8])> {
    let words = bytes.as_chunks().0.first_chunk::<N>()?;
    Some((words.map(u64::from_le_bytes), &bytes[8 * N..]))
}
