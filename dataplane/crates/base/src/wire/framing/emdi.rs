//! Packet numbers of Eurex, Xetra and the other T7 exchanges in their FAST feeds: EMDI, MDI, RDI and EMDS.
//!
//! Each packet begins with a header that is a FAST message. A FAST number has seven bits in each byte; the top bit marks
//! its last byte. The other fields are byte vectors, big-endian, and each follows its length.
//!
//! | field | EMDI | MDI, RDI, EMDS |
//! | --- | --- | --- |
//! | presence map | 1 byte, 0xC0 | the same |
//! | template id | FAST number | FAST number |
//! | partition | FAST number | – |
//! | sender | FAST number | FAST number |
//! | packet number | 1 + 4 bytes | 1 + 4 bytes |
//! | send time, ns since the Unix epoch | 1 + 8 bytes | 1 + 8 bytes |
//! | load of the matching engine | 1 + 4 bytes | – |
//!
//! The template id changes with the release of T7, so the lengths 4 and 8 show which layout it is.
//!
//! How sure this is:
//! - MDI, RDI, EMDS: public dissectors for T7 5.0 to 15.0 agree. One real RDI packet of 2017 reads as expected.
//! - EMDI: public dissectors for T7 5.0 and 13.0 agree, and a user reports the header's 23 bytes. No real packet was at
//!   hand.
//! - A packet takes one number, also one with only a beacon. Public decoders count this way.
//! - Each sender has its own numbers on each multicast group and port. A public decoder counts this way. EMDI sends
//!   snapshots and updates on separate groups (source: an Eurex circular), so these never share numbers.
//! - No field marks a new numbering. The FAST reset after the header is about field values, not about packet numbers.
//! - A technical heartbeat begins with that reset and has no number (source: the manual of EOBI 14.1, section 4.15).

use super::segment::{Numbered, SegmentError};

/// The presence map of a header: only the template id is marked as present.
const PRESENCE_MAP: u8 = 0xc0;
/// The start of a technical heartbeat: a FAST reset in place of the header.
const TECHNICAL_HEARTBEAT: [u8; 2] = [PRESENCE_MAP, 0xf8];
/// The bit that marks the last byte of a FAST number.
const LAST: u8 = 0x80;
/// The length before the packet number, as a FAST number.
const SEQUENCE_LENGTH: u8 = LAST | 4;
/// The length before the send time, as a FAST number.
const TIME_LENGTH: u8 = LAST | 8;
/// Where the length of the send time is, from the length of the packet number.
const TIME_AT: usize = 5;
/// Bytes of packet number and send time with their lengths.
const FIXED_BYTES: usize = 14;

/// The header's template ids in T7 13.0 (EMDI) and since T7 5.0 (RDI).
const EMDI_TEMPLATE: u32 = 61;
const RDI_TEMPLATE: u32 = 73;

/// Reads the header at the start of a UDP payload. The channel is the sender.
///
/// Errors: [`SegmentError::Short`] if the payload ends inside the header; [`SegmentError::Version`] if it does not
/// begin with such a header; [`SegmentError::Length`] if the last field is longer than the payload;
/// [`SegmentError::Unnumbered`] for a technical heartbeat.
#[inline]
pub fn read(payload: &[u8]) -> Result<Numbered, SegmentError> {
    if payload.starts_with(&TECHNICAL_HEARTBEAT) {
        return Err(SegmentError::Unnumbered);
    }
    let (&map, mut rest) = payload.split_first().ok_or(SegmentError::Short)?;
    if map != PRESENCE_MAP {
        return Err(SegmentError::Version);
    }
    number(&mut rest)?;
    let mut sender = number(&mut rest)?;
    // The longer layout is tried first. A packet of the shorter one passes this test only with a send time after 2280.
    let mut longer = rest;
    let second = number(&mut longer).ok().filter(|_| has_lengths(longer));
    if let Some(second) = second {
        (sender, rest) = (second, longer);
    }
    let (fixed, mut rest) = rest.split_first_chunk::<FIXED_BYTES>().ok_or(SegmentError::Short)?;
    if !has_lengths(fixed) {
        return Err(SegmentError::Version);
    }
    let [_, s0, s1, s2, s3, _, time @ ..] = *fixed;
    if second.is_some() {
        let load_bytes = number(&mut rest)? as usize;
        rest = rest.get(load_bytes..).ok_or(SegmentError::Length)?;
    }
    Ok(Numbered {
        channel: sender,
        first: u64::from(u32::from_be_bytes([s0, s1, s2, s3])),
        count: 1,
        heartbeat: false,
        reset: false,
        send_ns: i64::try_from(u64::from_be_bytes(time)).ok(),
        header_bytes: u16::try_from(payload.len() - rest.len()).map_err(|_| SegmentError::Length)?,
    })
}

/// Whether `bytes` begins with a packet number and a send time, judged by their lengths.
fn has_lengths(bytes: &[u8]) -> bool {
    bytes.first() == Some(&SEQUENCE_LENGTH) && bytes.get(TIME_AT) == Some(&TIME_LENGTH)
}

/// Takes a FAST number from the start of `bytes`.
fn number(bytes: &mut &[u8]) -> Result<u32, SegmentError> {
    let mut value = 0_u32;
    loop {
        let (&byte, rest) = bytes.split_first().ok_or(SegmentError::Short)?;
        if value > u32::MAX >> 7 {
            return Err(SegmentError::Version);
        }
        value = value << 7 | u32::from(byte & !LAST);
        *bytes = rest;
        if byte & LAST != 0 {
            return Ok(value);
        }
    }
}

/// A packet header: with a partition that of EMDI, without one that of RDI. Messages follow it.
pub fn write(partition: Option<u32>, sender: u32, sequence: u32, send_ns: u64) -> Vec<u8> {
    let mut header = vec![PRESENCE_MAP];
    write_number(if partition.is_some() { EMDI_TEMPLATE } else { RDI_TEMPLATE }, &mut header);
    if let Some(partition) = partition {
        write_number(partition, &mut header);
    }
    write_number(sender, &mut header);
    header.push(SEQUENCE_LENGTH);
    header.extend_from_slice(&sequence.to_be_bytes());
    header.push(TIME_LENGTH);
    header.extend_from_slice(&send_ns.to_be_bytes());
    if partition.is_some() {
        header.extend_from_slice(&[LAST | 4, 0, 0, 0, 0]);
    }
    header
}

/// Appends `value` as a FAST number.
fn write_number(value: u32, bytes: &mut Vec<u8>) {
    for shift in [28, 21, 14, 7] {
        if value >> shift != 0 {
            bytes.push((value >> shift) as u8 & !LAST);
        }
    }
    bytes.push(value as u8 | LAST);
}

/// Gives a packet another number, in place. False (and nothing changed) if it does not fit.
pub fn rewrite(payload: &mut [u8], first: u64) -> bool {
    let (Ok(_), Ok(first)) = (read(payload), u32::try_from(first)) else { return false };
    let at = (1..payload.len()).find(|at| has_lengths(&payload[*at..]));
    at.and_then(|at| payload.get_mut(at + 1..at + 5)).is_some_and(|place| {
        place.copy_from_slice(&first.to_be_bytes());
        true
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SEND_NS: i64 = 1_700_000_000_123_456_789;

    #[test]
    fn both_layouts_are_read_by_the_specification() {
        let time = SEND_NS.to_be_bytes();
        let emdi =
            [&[0xc0, 0xbd, 0x81, 0x01, 0x80, 0x84, 0, 1, 2, 3, 0x88][..], &time, &[0x84, 0, 0, 0, 9, 0xc0, 0xf8]]
                .concat();
        let rdi = [&[0xc0, 0xc9, 0x9e, 0x84, 0, 1, 2, 3, 0x88][..], &time, &[0xc0, 0xf8]].concat();
        let packet = |channel, header_bytes| Numbered {
            channel,
            first: 0x01_02_03,
            count: 1,
            heartbeat: false,
            reset: false,
            send_ns: Some(SEND_NS),
            header_bytes,
        };
        assert_eq!(read(&emdi), Ok(packet(128, 24)));
        assert_eq!(read(&rdi), Ok(packet(30, 17)));
        assert_eq!(write(Some(1), 128, 0x01_02_03, SEND_NS as u64)[..19], emdi[..19]);
        assert_eq!(write(None, 30, 0x01_02_03, SEND_NS as u64), rdi[..17]);
    }

    /// A sender or a packet number can look like the length of a field.
    #[test]
    fn numbers_that_look_like_lengths_do_not_confuse_the_layouts() {
        for partition in [None, Some(4), Some(8), Some(1)] {
            for sender in [4, 8] {
                for sequence in [0x84, 0x88, 0x8484_8484, 0x8888_8888, 0x8400_0088, 0x0000_8488] {
                    let read = read(&write(partition, sender, sequence, SEND_NS as u64)).expect("a header");
                    assert_eq!((read.channel, read.first), (sender, u64::from(sequence)), "{partition:?}");
                }
            }
        }
    }

    #[test]
    fn what_is_no_header_is_refused_with_its_reason() {
        let header = write(Some(3), 200, 7, SEND_NS as u64);
        for end in 0..header.len() {
            assert!(read(&header[..end]).is_err(), "{end} bytes");
        }
        assert_eq!(read(&[]), Err(SegmentError::Short));
        assert_eq!(read(&header[..12]), Err(SegmentError::Short));
        assert_eq!(read(&header[..header.len() - 1]), Err(SegmentError::Length));
        assert_eq!(read(b"a payload of another protocol"), Err(SegmentError::Version));
        assert_eq!(read(&[0xc0, 0x7f, 0x7f, 0x7f, 0x7f, 0x7f, 0xff]), Err(SegmentError::Version));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_read_or_refused(mut bytes in prop::collection::vec(any::<u8>(), 0..64), marked in any::<bool>()) {
            if let (true, Some(first)) = (marked, bytes.first_mut()) {
                *first = PRESENCE_MAP;
            }
            if let Ok(packet) = read(&bytes) {
                prop_assert!(usize::from(packet.header_bytes) <= bytes.len());
            }
        }

        #[test]
        fn a_written_header_reads_back(
            partition in any::<Option<u32>>(), sender: u32, sequence: u32, send_ns in 0..i64::MAX, body: Vec<u8>,
        ) {
            let header = write(partition, sender, sequence, send_ns as u64);
            let packet = Numbered {
                channel: sender,
                first: u64::from(sequence),
                count: 1,
                heartbeat: false,
                reset: false,
                send_ns: Some(send_ns),
                header_bytes: header.len() as u16,
            };
            prop_assert_eq!(read(&[header, body].concat()), Ok(packet));
        }
    }
}
