//! How a datagram is cut into messages, in six bytes. A datagram record keeps them, so its reader needs no description.

use super::known_fields::Known;
use crate::wire::framing::delimiter::Delimiter;
use crate::wire::framing::segment::MessageLength;

/// The send time of a datagram that has none.
pub(crate) const NO_TIME: i64 = i64::MIN;

// The bytes of the last word of a datagram record's header, after count and index.
const HEADER_BYTES_AT: usize = 2;
const LENGTH_PLACE_AT: usize = 3;
const LENGTH_ADDEND_AT: usize = 4;
const FLAGS_AT: usize = 5;
const SEQUENCE_PLACE_AT: usize = 6;
const TIME_PLACE_AT: usize = 7;

// The bits of the flags.
const DELIMITER_BITS: u8 = 7;
const LENGTH_IS_WIDE: u8 = 8;
const LENGTH_IS_BIG: u8 = 16;
const KNOWN_IS_BIG: u8 = 32;
const IS_TRAIN: u8 = 64;
/// As a bit of the whole word: the record's body begins with the send time.
pub(crate) const HAS_SEND_TIME: u64 = 128 << (8 * FLAGS_AT);

/// How a datagram is cut into messages. In a *train*, each message is a packet with its own header, as MIAX sends them.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Layout(pub(crate) u64);

impl Layout {
    /// In a train, `length` is that of a packet.
    pub(crate) const fn new(header_bytes: u8, delimiter: Delimiter, length: MessageLength, known: Known) -> Layout {
        const fn flag(is_set: bool, flag: u8) -> u8 {
            if is_set { flag } else { 0 }
        }

        let mut bytes = [0; 8];
        bytes[HEADER_BYTES_AT] = header_bytes;
        bytes[LENGTH_PLACE_AT] = length.at;
        bytes[LENGTH_ADDEND_AT] = length.add;
        bytes[FLAGS_AT] = delimiter as u8
            | flag(length.bytes == 2, LENGTH_IS_WIDE)
            | flag(length.big, LENGTH_IS_BIG)
            | flag(known.is_big, KNOWN_IS_BIG);
        bytes[SEQUENCE_PLACE_AT] = known.sequence_at;
        bytes[TIME_PLACE_AT] = known.time_at;
        Layout(u64::from_le_bytes(bytes))
    }

    pub(crate) fn of_train(self) -> Layout {
        Layout(self.0 | u64::from(IS_TRAIN) << (8 * FLAGS_AT))
    }

    #[inline(always)]
    pub fn header_bytes(self) -> usize {
        self.byte(HEADER_BYTES_AT).into()
    }

    #[inline(always)]
    pub fn is_train(self) -> bool {
        self.has(IS_TRAIN)
    }

    /// Whether the first message has all bytes, and the others are empty.
    #[inline(always)]
    pub(crate) fn is_whole(self) -> bool {
        self.byte(FLAGS_AT) & (IS_TRAIN | DELIMITER_BITS) == Delimiter::Whole as u8
    }

    #[inline(always)]
    pub fn delimiter(self) -> Delimiter {
        Delimiter::ALL[usize::from(self.byte(FLAGS_AT) & DELIMITER_BITS)]
    }

    #[inline(always)]
    pub(crate) fn known(self) -> Known {
        let is_big = self.has(KNOWN_IS_BIG);
        Known { sequence_at: self.byte(SEQUENCE_PLACE_AT), time_at: self.byte(TIME_PLACE_AT), is_big }
    }

    #[inline(always)]
    pub(crate) fn length(self) -> MessageLength {
        MessageLength {
            at: self.byte(LENGTH_PLACE_AT),
            bytes: 1 + u8::from(self.has(LENGTH_IS_WIDE)),
            big: self.has(LENGTH_IS_BIG),
            add: self.byte(LENGTH_ADDEND_AT),
        }
    }

    #[inline(always)]
    fn has(self, flag: u8) -> bool {
        self.byte(FLAGS_AT) & flag != 0
    }

    #[inline(always)]
    fn byte(self, at: usize) -> u8 {
        (self.0 >> (8 * at)) as u8
    }
}
