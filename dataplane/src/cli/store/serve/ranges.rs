//! The field `Range` of a request (RFC 9110, 14).

use std::ops::Range;

/// One range of bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ByteRange {
    /// The first and the last byte.
    Between(u64, u64),
    From(u64),
    /// So many bytes at the end.
    Last(u64),
}

impl ByteRange {
    /// `None` for another unit, a wrong range, or several ranges. A server may ignore these, and send everything.
    pub(super) fn parse(value: &str) -> Option<ByteRange> {
        let (unit, range) = value.split_once('=')?;
        let number = |text: &str| text.parse::<u64>().ok();
        match range.trim().split_once('-').filter(|_| unit.eq_ignore_ascii_case("bytes"))? {
            ("", count) => number(count).map(ByteRange::Last),
            (first, "") => number(first).map(ByteRange::From),
            (first, last) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then_some(ByteRange::Between(first, last))
            }
        }
    }

    /// The bytes in a file of this length; `None` if it has none of them.
    pub(super) fn within(self, length: u64) -> Option<Range<u64>> {
        let range = match self {
            ByteRange::Between(first, last) => first..last.saturating_add(1).min(length),
            ByteRange::From(first) => first..length,
            ByteRange::Last(count) => length.saturating_sub(count)..length,
        };
        (!range.is_empty()).then_some(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_the_rfc_select_their_bytes() {
        // RFC 9110, 14.1.2: a file of 10,000 bytes.
        let bytes = |value| ByteRange::parse(value).map(|range| range.within(10_000));
        assert_eq!(bytes("bytes=0-499"), Some(Some(0..500)));
        assert_eq!(bytes("bytes=-500"), Some(Some(9_500..10_000)));
        assert_eq!(bytes("bytes=9500-"), Some(Some(9_500..10_000)));
        assert_eq!(bytes("bytes=9500-20000"), Some(Some(9_500..10_000)));
        assert_eq!((bytes("bytes=10000-"), bytes("bytes=-0")), (Some(None), Some(None)));
        assert_eq!([bytes("bytes=0-0,-1"), bytes("bytes=5-4"), bytes("lines=0-1")], [None, None, None]);
    }
}
