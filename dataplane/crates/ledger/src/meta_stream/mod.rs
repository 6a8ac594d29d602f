//! The meta stream of a ledger node: RFC 5531 record marks, and the sequence in a LedgerCloseMeta.
//!
//! A record is one ledger's meta in one fragment. It has four bytes big-endian, with the top bit set and the length in
//! the other 31 bits, then the meta. Only the part before `LedgerHeader.ledgerSeq` is parsed.

// A client alone needs only a part of it.
pub mod chain;
#[cfg(feature = "check-xdr")]
pub mod check_xdr;
pub mod contents;
pub(crate) mod copies;
pub(crate) mod emitted;
pub mod header;
pub mod newer;
pub mod order;
#[cfg(feature = "ledger")]
pub mod packed;
pub(crate) mod passphrase;
#[cfg(feature = "ledger")]
pub(crate) mod vote;

use sluice_base::wire::ledger::LEDGER_BYTES_MAX;

use self::newer::NEWER;

/// Bytes of a record mark.
pub const MARK_BYTES: usize = 4;
/// The mark's top bit: the fragment is the record's last one.
const LAST_FRAGMENT: u32 = 1 << 31;

/// Bytes of a meta that are searched for the sequence. At most 1,180 bytes are before it. The rest is for later protocols. The 1,180
/// bytes are:
///
/// - version and extension 20, three hashes 96, protocol 4, close time 8;
/// - six upgrades of 128 with their counts 796;
/// - signature with its replacement and its milliseconds 188, hashes 64.
pub const PREFIX_BYTES: usize = 4096;

/// Most bytes of a record in one fragment (RFC 5531, 11).
pub const RECORD_BYTES_MAX: usize = (1 << 31) - 1;

/// The mark of a record. Panics if the length is 2³¹ or more.
pub fn mark(bytes: usize) -> [u8; MARK_BYTES] {
    let length = u32::try_from(bytes).ok().filter(|length| length & LAST_FRAGMENT == 0);
    (length.expect("a record has fewer than 2^31 bytes") | LAST_FRAGMENT).to_be_bytes()
}

/// Why bytes are no LedgerCloseMeta.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MetaError {
    /// An unknown version of the meta.
    #[error("LedgerCloseMeta version {0} is unknown{cause}", cause = newer_cause(*.0))]
    Version(u32),
    /// An unknown arm of a union.
    #[error("{union}: arm {arm}: {cause}", cause = if is_plausible(*.arm) { NEWER } else { "this is not a LedgerCloseMeta" })]
    Arm {
        /// The union's name.
        union: &'static str,
        /// The arm.
        arm: u32,
    },
    /// A length over the type's limit.
    #[error("{field}: {found}, at most {limit}")]
    Limit {
        /// The field's name.
        field: &'static str,
        /// Its length.
        found: u32,
        /// The limit.
        limit: u32,
    },
}

/// Whether a newer protocol may have added this version, arm or length. Other bytes rarely give such small numbers.
fn is_plausible(number: u32) -> bool {
    number < 256
}

/// The end of a message about something that a newer protocol may have added.
fn newer_cause(version: u32) -> String {
    if is_plausible(version) { format!(": it is of {NEWER}") } else { String::new() }
}

impl MetaError {
    /// Whether a protocol that is newer than this build may be the cause.
    pub fn may_be_newer(&self) -> bool {
        let (MetaError::Version(number) | MetaError::Arm { arm: number, .. } | MetaError::Limit { found: number, .. }) =
            self;
        is_plausible(*number)
    }
}

/// Reads XDR; `None` at the end of the bytes.
pub(crate) struct XdrReader<'a>(pub(crate) &'a [u8]);

impl XdrReader<'_> {
    pub(crate) fn word(&mut self) -> Option<u32> {
        let (word, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_be_bytes(*word))
    }

    pub(crate) fn skip(&mut self, bytes: usize) -> Option<()> {
        self.0 = self.0.get(bytes..)?;
        Some(())
    }
}

const HASH_BYTES: usize = 32;
/// `UpgradeType upgrades<6>`.
const UPGRADES_MAX: u32 = 6;
/// `typedef opaque UpgradeType<128>`.
const UPGRADE_BYTES_MAX: u32 = 128;
/// `typedef opaque Signature<64>`.
const SIGNATURE_BYTES_MAX: u32 = 64;

/// The sequence in the first bytes of a LedgerCloseMeta; `None` if they end before it.
///
/// # Errors
/// The bytes are no LedgerCloseMeta of version 0, 1 or 2.
pub fn ledger_sequence(meta: &[u8]) -> Result<Option<u32>, MetaError> {
    // The inner error means wrong bytes; the outer option means too few bytes.
    walk(&mut XdrReader(meta)).transpose()
}

pub(crate) fn walk(at: &mut XdrReader<'_>) -> Option<Result<u32, MetaError>> {
    let arm = |union, arm| Some(Err(MetaError::Arm { union, arm }));
    match at.word()? {
        0 => {}
        // LedgerCloseMetaExt: nothing, or an extension point and a fee.
        1 | 2 => match at.word()? {
            0 => {}
            1 => match at.word()? {
                0 => at.skip(8)?,
                other => return arm("ExtensionPoint", other),
            },
            other => return arm("LedgerCloseMetaExt", other),
        },
        other => return Some(Err(MetaError::Version(other))),
    }
    // LedgerHeaderHistoryEntry: its hash; LedgerHeader: protocol, previous hash; StellarValue: hash, close time.
    at.skip(HASH_BYTES + 4 + HASH_BYTES + HASH_BYTES + 8)?;
    let upgrades = at.word()?;
    if upgrades > UPGRADES_MAX {
        return Some(Err(MetaError::Limit { field: "StellarValue.upgrades", found: upgrades, limit: UPGRADES_MAX }));
    }
    for _ in 0..upgrades {
        let bytes = at.word()?;
        if bytes > UPGRADE_BYTES_MAX {
            return Some(Err(MetaError::Limit { field: "UpgradeType", found: bytes, limit: UPGRADE_BYTES_MAX }));
        }
        at.skip(bytes.next_multiple_of(4) as usize)?;
    }
    match at.word()? {
        0 => {}
        // Signed: a node's key and its signature. From protocol 28 on, a value can replace one with missing transactions. It has
        // three fields before the signature: its hash, and hash and protocol of the previous ledger. From protocol 30 on both begin
        // with the close time in milliseconds (CAP-0088).
        kind @ 1..=4 => {
            if kind >= 3 {
                at.skip(8)?;
            }
            if kind == 2 || kind == 4 {
                at.skip(HASH_BYTES + HASH_BYTES + 4)?;
            }
            match at.word()? {
                0 => at.skip(32)?,
                other => return arm("PublicKey", other),
            }
            let bytes = at.word()?;
            if bytes > SIGNATURE_BYTES_MAX {
                return Some(Err(MetaError::Limit { field: "Signature", found: bytes, limit: SIGNATURE_BYTES_MAX }));
            }
            at.skip(bytes.next_multiple_of(4) as usize)?;
        }
        other => return arm("StellarValue.ext", other),
    }
    // The hashes of the results and of the buckets.
    at.skip(2 * HASH_BYTES)?;
    at.word().map(Ok)
}

/// Why a meta stream cannot be read further.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// A record in several fragments, or no record.
    #[error("record mark 0x{0:08x} does not have its top bit: a meta is one fragment; is this a meta stream?")]
    NotLast(u32),
    /// A ledger that is longer than the protocol allows.
    #[error("a record of {bytes} bytes: a ledger has at most {LEDGER_BYTES_MAX}")]
    TooLong {
        /// Its length.
        bytes: u32,
    },
    /// A record that is no meta.
    #[error("record {index} is not a ledger: {error}")]
    Meta {
        /// Records before it.
        index: u64,
        /// The error.
        error: MetaError,
    },
    /// A record without a sequence.
    #[error("record {index} of {bytes} bytes has no ledger sequence number in its first {PREFIX_BYTES}")]
    NoSequence {
        /// Records before it.
        index: u64,
        /// Its length.
        bytes: u32,
    },
    /// The stream ends inside a record or its mark.
    #[error("the stream ends inside record {index}: {missing} bytes are missing")]
    Truncated {
        /// Records before it.
        index: u64,
        /// Missing bytes.
        missing: u32,
    },
}

/// A part of a meta stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part<'a> {
    /// A ledger begins.
    Begin {
        /// Its sequence.
        sequence: u32,
        /// Its length.
        bytes: u32,
    },
    /// Bytes of the ledger, from its first on.
    Body(&'a [u8]),
    /// The ledger is complete.
    End,
    /// More input is needed.
    More,
}

/// Reads a meta stream. It holds the beginning of each ledger until its sequence is known, and returns all other bytes
/// at once.
#[derive(Default)]
pub struct RecordReader {
    mark: [u8; MARK_BYTES],
    mark_filled: usize,
    state: State,
    bytes: u32,
    /// Bytes of the record that have not come yet.
    left: u32,
    prefix: Vec<u8>,
    /// The unknown part in the beginning of the open record.
    unknown: Option<MetaError>,
    newer: Option<MetaError>,
    index: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Mark,
    /// Searching for the sequence.
    Prefix,
    /// The sequence was returned; the held bytes come next.
    Held,
    Body,
}

impl RecordReader {
    /// Takes bytes from `input` and returns the next part.
    ///
    /// # Errors
    /// See [`RecordError`]; the stream cannot be read further.
    #[allow(clippy::should_implement_trait)] // The result borrows from the reader and the input.
    pub fn next<'s, 'i: 's>(&'s mut self, input: &mut &'i [u8]) -> Result<Part<'s>, RecordError> {
        if self.state == State::Mark && !self.take_mark(input)? {
            return Ok(Part::More);
        }
        match self.state {
            State::Mark => unreachable!("a whole mark begins a record"),
            State::Prefix => self.take_prefix(input),
            State::Held => {
                self.state = State::Body;
                Ok(Part::Body(&self.prefix))
            }
            State::Body if self.left == 0 => {
                self.state = State::Mark;
                self.index += 1;
                Ok(Part::End)
            }
            State::Body if input.is_empty() => Ok(Part::More),
            State::Body => Ok(Part::Body(take(input, self.left as usize, &mut self.left))),
        }
    }

    /// The first unknown part in the ledgers so far. Their sequences are known anyway.
    pub fn newer(&self) -> Option<MetaError> {
        self.newer
    }

    /// The first bytes of the open ledger, at least up to its sequence.
    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Whether [`RecordReader::next`] needs more input.
    pub fn wants_input(&self) -> bool {
        match self.state {
            State::Mark | State::Prefix => true,
            State::Held => false,
            State::Body => self.left > 0,
        }
    }

    /// Bytes of the open record that the caller may read directly, without this reader; 0 while the beginning is
    /// searched.
    pub fn passing_by(&self) -> u32 {
        if self.state == State::Body { self.left } else { 0 }
    }

    /// The caller has read `bytes` of [`RecordReader::passing_by`]. Panics if there were fewer.
    pub fn passed_by(&mut self, bytes: u32) {
        assert!(bytes <= self.passing_by(), "more bytes were read than the record has");
        self.left -= bytes;
    }

    /// Missing bytes of the open record or its mark; `None` between two records.
    pub fn missing(&self) -> Option<u32> {
        match self.state {
            State::Mark if self.mark_filled == 0 => None,
            State::Mark => Some((MARK_BYTES - self.mark_filled) as u32),
            _ => Some(self.left),
        }
    }

    /// The stream has ended.
    ///
    /// # Errors
    /// [`RecordError::Truncated`] unless it ended between two records; [`RecordError::Meta`] if the last one is no
    /// ledger.
    pub fn finish(&self) -> Result<(), RecordError> {
        if let Some(error) = self.unknown {
            return Err(RecordError::Meta { index: self.index, error });
        }
        match self.missing() {
            None | Some(0) => Ok(()),
            Some(missing) => Err(RecordError::Truncated { index: self.index, missing }),
        }
    }

    /// Completes the mark. Returns whether it began a record.
    fn take_mark(&mut self, input: &mut &[u8]) -> Result<bool, RecordError> {
        let wanted = (MARK_BYTES - self.mark_filled).min(input.len());
        self.mark[self.mark_filled..self.mark_filled + wanted].copy_from_slice(&input[..wanted]);
        *input = &input[wanted..];
        self.mark_filled += wanted;
        if self.mark_filled < MARK_BYTES {
            return Ok(false);
        }
        let mark = u32::from_be_bytes(self.mark);
        let bytes = mark & !LAST_FRAGMENT;
        if mark & LAST_FRAGMENT == 0 {
            return Err(RecordError::NotLast(mark));
        }
        if u64::from(bytes) > LEDGER_BYTES_MAX {
            return Err(RecordError::TooLong { bytes });
        }
        (self.mark_filled, self.state, self.bytes, self.left) = (0, State::Prefix, bytes, bytes);
        self.prefix.clear();
        Ok(true)
    }

    fn take_prefix(&mut self, input: &mut &[u8]) -> Result<Part<'_>, RecordError> {
        let room = PREFIX_BYTES - self.prefix.len();
        let taken = take(input, room.min(self.left as usize), &mut self.left);
        self.prefix.extend_from_slice(taken);
        let (index, bytes) = (self.index, self.bytes);
        let complete = self.left == 0 || self.prefix.len() == PREFIX_BYTES;
        let walked = if self.unknown.is_none() { ledger_sequence(&self.prefix) } else { Ok(None) };
        if let Some(error) = walked.err().filter(|error| !error.may_be_newer()) {
            return Err(RecordError::Meta { index, error });
        }
        self.unknown = self.unknown.or(walked.err());
        let sequence = match self.unknown {
            None => walked.ok().flatten(),
            // The header is searched once all bytes are there that can hold it.
            Some(error) if complete => {
                let located = newer::locate(&self.prefix).and_then(|header| header.sequence(&self.prefix));
                let sequence = located.ok_or(RecordError::Meta { index, error })?;
                (self.unknown, self.newer) = (None, self.newer.or(Some(error)));
                Some(sequence)
            }
            Some(_) => return Ok(Part::More),
        };
        match sequence {
            Some(sequence) => {
                self.state = State::Held;
                Ok(Part::Begin { sequence, bytes })
            }
            None if complete => Err(RecordError::NoSequence { index, bytes }),
            None => Ok(Part::More),
        }
    }
}

/// Takes up to `most` bytes of the input, and subtracts them from `left`.
fn take<'a>(input: &mut &'a [u8], most: usize, left: &mut u32) -> &'a [u8] {
    let (taken, rest) = input.split_at(most.min(input.len()));
    *input = rest;
    *left -= taken.len() as u32;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The beginning of a meta. A signature length over 1,000 is for a value that replaces another one.
    fn meta(version: u32, extended: bool, upgrades: &[u32], signature: Option<u32>, sequence: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut word = |value: u32| bytes.extend(value.to_be_bytes());
        word(version);
        if version > 0 {
            word(u32::from(extended));
            if extended {
                [0, 9, 9].into_iter().for_each(&mut word);
            }
        }
        (0..8 + 1 + 8 + 8 + 2).for_each(|_| word(0xdddd_dddd));
        word(upgrades.len() as u32);
        for &length in upgrades {
            word(length);
            (0..length.div_ceil(4)).for_each(|_| word(0xeeee_eeee));
        }
        word(signature.map_or(0, |length| 1 + length / 1000));
        if let Some(length) = signature {
            (0..length / 1000 * 17).for_each(|_| word(0x9999_9999));
            let length = length % 1000;
            word(0);
            (0..8).for_each(|_| word(0xaaaa_aaaa));
            word(length);
            (0..length.div_ceil(4)).for_each(|_| word(0xbbbb_bbbb));
        }
        (0..16).for_each(|_| word(0xcccc_cccc));
        word(sequence);
        bytes.extend([0; 100]);
        bytes
    }

    #[test]
    fn the_prefix_has_the_sequence_of_every_kind_of_header() {
        let largest = meta(2, true, &[128; 6], Some(1064), 77);
        assert!(largest.len() - 104 <= PREFIX_BYTES, "{}", largest.len());
        for bytes in [
            meta(0, false, &[], None, 77),
            meta(1, false, &[], None, 77),
            meta(1, true, &[8], None, 77),
            meta(2, false, &[1, 2, 3], Some(64), 77),
            meta(2, false, &[], Some(1064), 77),
            largest,
        ] {
            assert_eq!(ledger_sequence(&bytes), Ok(Some(77)));
            for cut in 0..bytes.len() - 100 {
                assert_eq!(ledger_sequence(&bytes[..cut]), Ok(None), "{cut}");
            }
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        assert_eq!(ledger_sequence(&meta(3, false, &[], None, 1)), Err(MetaError::Version(3)));
        let limit = |field, found, limit| Err(MetaError::Limit { field, found, limit });
        assert_eq!(ledger_sequence(&meta(0, false, &[1; 7], None, 1)), limit("StellarValue.upgrades", 7, 6));
        assert_eq!(ledger_sequence(&meta(0, false, &[129], None, 1)), limit("UpgradeType", 129, 128));
        assert_eq!(ledger_sequence(&meta(0, false, &[], Some(65), 1)), limit("Signature", 65, 64));
        let mut arm = meta(1, false, &[], None, 1);
        arm[7] = 2;
        assert_eq!(ledger_sequence(&arm), Err(MetaError::Arm { union: "LedgerCloseMetaExt", arm: 2 }));
    }

    /// (sequence, body) of each record of a stream that is fed in pieces of `piece` bytes.
    fn read(stream: &[u8], piece: usize) -> Result<Vec<(u32, Vec<u8>)>, RecordError> {
        let mut reader = RecordReader::default();
        let mut ledgers: Vec<(u32, Vec<u8>)> = Vec::new();
        for mut input in stream.chunks(piece) {
            loop {
                match reader.next(&mut input)? {
                    Part::Begin { sequence, .. } => ledgers.push((sequence, Vec::new())),
                    Part::Body(bytes) => ledgers.last_mut().expect("begun").1.extend_from_slice(bytes),
                    Part::End => {}
                    Part::More => break,
                }
            }
        }
        reader.finish()?;
        Ok(ledgers)
    }

    fn stream(metas: &[Vec<u8>]) -> Vec<u8> {
        metas.iter().flat_map(|meta| [&mark(meta.len())[..], meta].concat()).collect()
    }

    #[test]
    fn records_do_not_depend_on_the_size_of_the_reads() {
        let mut metas = vec![meta(0, false, &[], None, 5), meta(2, true, &[128; 6], Some(64), 6)];
        metas.push([meta(1, false, &[], None, 7), vec![9; 10_000]].concat());
        let stream = stream(&metas);
        let expected: Vec<(u32, Vec<u8>)> = (5..).zip(metas).collect();
        for piece in [1, 3, 5, 4096, stream.len()] {
            assert_eq!(read(&stream, piece), Ok(expected.clone()), "{piece}");
        }
    }

    #[test]
    fn the_caller_can_read_bodies_directly() {
        let metas = [[meta(1, false, &[], None, 7), vec![9; 10_000]].concat(), meta(0, false, &[], None, 8)];
        let stream = stream(&metas);
        let (mut reader, mut rest, mut read) = (RecordReader::default(), &stream[..], Vec::new());
        loop {
            let piece = if reader.wants_input() { rest.len().min(100) } else { 0 };
            if reader.passing_by() > 0 {
                let bytes = rest.len().min(reader.passing_by() as usize).min(3_000);
                reader.passed_by(bytes as u32);
                read.extend_from_slice(&rest[..bytes]);
                rest = &rest[bytes..];
                continue;
            }
            let mut input = &rest[..piece];
            let part = reader.next(&mut input).expect("a stream");
            let done = matches!(part, Part::More) && piece == 0;
            if let Part::Body(bytes) = part {
                read.extend_from_slice(bytes);
            }
            let left = input.len();
            rest = &rest[piece - left..];
            if done {
                break;
            }
        }
        assert_eq!(reader.finish(), Ok(()));
        assert!(read == metas.concat());
    }

    #[test]
    fn an_incomplete_or_wrong_stream_is_an_error() {
        let whole = stream(&[meta(0, false, &[], None, 5), meta(0, false, &[], None, 6)]);
        let second = whole.len() / 2;
        assert_eq!(read(&whole[..second], 7).map(|ledgers| ledgers.len()), Ok(1), "on a border");
        for cut in [1, 3, second - 1, second + 1, second + 4, whole.len() - 1] {
            let error = read(&whole[..cut], 7).expect_err("cut");
            assert!(matches!(error, RecordError::Truncated { index, .. } if index == (cut / second) as u64), "{cut}");
        }
        assert_eq!(read(&[0, 0, 0, 4, 0, 0, 0, 0], 1), Err(RecordError::NotLast(4)));
        let long = (LAST_FRAGMENT | (LEDGER_BYTES_MAX as u32 + 1)).to_be_bytes();
        assert_eq!(read(&long, 1), Err(RecordError::TooLong { bytes: LEDGER_BYTES_MAX as u32 + 1 }));
        assert_eq!(read(&mark(0), 4), Err(RecordError::NoSequence { index: 0, bytes: 0 }));
        assert!(matches!(read(&stream(&[vec![0; 40]]), 4), Err(RecordError::NoSequence { bytes: 40, .. })));
    }
}
