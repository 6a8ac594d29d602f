//! Message numbers of the Montréal exchange and of BOX in their multicast feeds (SOLA HSVF).
//!
//! A packet is text. It holds one or more messages:
//!
//! | part | Montréal | BOX |
//! | --- | --- | --- |
//! | start | 0x02 | 0x02 |
//! | message number | 10 digits | 9 digits |
//! | type | 2 characters, a letter first | the same |
//! | time | 20 digits | – |
//! | body | text | text |
//! | end | 0x03 | 0x03 |
//!
//! How sure this is:
//! - Layout: public dissectors agree with seven real packets, six of Montréal (2025) and one of BOX (2019).
//! - Several messages in a packet have consecutive numbers. All four such packets of Montréal show this.
//! - Montréal had 9 digits up to version 1.12 of its guide. Both lengths are read for both exchanges.
//! - A silent line sends type `V`, which repeats the last number (BOX HSVF 1.9, 3.3.12). So it is a heartbeat.
//! - Montréal's guide is not public. Its `V` is read like that of BOX: 43 silent seconds took no number in the real packets.
//! - After the highest number the next one is 0 (BOX HSVF 1.9, 2.4; Montréal's technical notice 22-007).
//! - Montréal's time is local time, four hours behind UTC in the packets of May. It gives no send time here, as the
//!   packet does not name its time zone.
//! - Each line has its own numbers, and a line is a multicast group. The packet does not name it.

use super::segment::{Framing, MESSAGE_END as END, MESSAGE_START as START, Messages, Numbered, SegmentError};

/// Digits of a message number at Montréal.
pub(crate) const MONTREAL_DIGITS: usize = 10;
/// Digits of a message number at BOX.
pub(crate) const BOX_DIGITS: usize = 9;

/// Sent when a line is silent.
const CIRCUIT_ASSURANCE: [u8; 2] = *b"V ";
/// Montréal's first message of a day.
const START_OF_DAY: [u8; 2] = *b"SD";

/// The last digits of a number that can change inside one packet. A datagram has fewer than 10,000 messages.
const DIGITS_IN_PACKET: usize = 4;

/// Cuts a payload after a heartbeat at its start, or after the highest number. Other payloads have no second part.
#[inline]
pub(crate) fn split(payload: &[u8]) -> (&[u8], &[u8]) {
    let whole = (payload, &payload[payload.len()..]);
    let Some(Ok(head)) = payload.get(1..).map(Head::read) else { return whole };
    let near_rollover = payload[1..=head.digits - DIGITS_IN_PACKET].iter().all(|digit| *digit == b'9');
    let messages = match head.kind {
        CIRCUIT_ASSURANCE => 1,
        _ if near_rollover => 10_u64.pow(head.digits as u32) - head.sequence,
        _ => return whole,
    };
    let mut walk = Messages::new(payload, Framing::Marked);
    match walk.nth(messages as usize - 1) {
        Some(_) => payload.split_at(payload.len() - walk.rest().len()),
        None => whole,
    }
}

/// Reads the numbers of a UDP payload. It checks each message, so [`Messages`] then gives exactly `count` of them. A
/// heartbeat has one message that uses no number.
///
/// Errors: [`SegmentError::Short`] for an empty payload; [`SegmentError::Version`] if a message has no number and
/// type; [`SegmentError::Spans`] if bytes are outside a message or the numbers are not consecutive.
#[inline]
pub fn read(payload: &[u8]) -> Result<Numbered, SegmentError> {
    if payload.is_empty() {
        return Err(SegmentError::Short);
    }
    let mut walk = Messages::new(payload, Framing::Marked);
    let head = Head::read(walk.next().ok_or(SegmentError::Spans)?)?;
    let mut count = 1;
    for message in walk.by_ref() {
        if Head::read(message)?.sequence != head.sequence + u64::from(count) {
            return Err(SegmentError::Spans);
        }
        count += 1;
    }
    if !walk.rest().is_empty() {
        return Err(SegmentError::Spans);
    }
    let heartbeat = count == 1 && head.kind == CIRCUIT_ASSURANCE;
    Ok(Numbered {
        channel: 0,
        first: head.sequence + u64::from(heartbeat),
        count: if heartbeat { 0 } else { count },
        heartbeat,
        reset: !heartbeat && head.sequence == u64::from(head.kind == START_OF_DAY),
        send_ns: None,
        header_bytes: 0,
    })
}

/// The start of a message.
struct Head {
    sequence: u64,
    digits: usize,
    kind: [u8; 2],
}

impl Head {
    fn read(message: &[u8]) -> Result<Head, SegmentError> {
        let digits = message.iter().take(MONTREAL_DIGITS).take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = message.split_at(digits);
        match rest.first_chunk::<2>() {
            Some(&kind) if digits >= BOX_DIGITS && kind[0].is_ascii_uppercase() => {
                let sequence = number.iter().fold(0, |value, digit| value * 10 + u64::from(digit - b'0'));
                Ok(Head { sequence, digits, kind })
            }
            _ => Err(SegmentError::Version),
        }
    }
}

/// Appends the type of a message, which follows its number.
pub fn message_type(message: &[u8], out: &mut Vec<u8>) -> bool {
    let head = Head::read(message);
    head.is_ok_and(|head| {
        out.extend_from_slice(head.kind.trim_ascii_end());
        true
    })
}

/// A packet of messages with consecutive numbers from `first`, each of `digits` digits. Each of `messages` is a type and
/// the text after it.
///
/// Asserts that the numbers fit into `digits`, and that no message contains 0x03.
pub fn write(first: u64, digits: usize, messages: &[&[u8]]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (sequence, message) in (first..).zip(messages) {
        let number = format!("{sequence:0digits$}");
        assert!(number.len() == digits, "{sequence} has more than {digits} digits");
        assert!(!message.contains(&END), "a message cannot contain 0x03");
        payload.push(START);
        payload.extend_from_slice(number.as_bytes());
        payload.extend_from_slice(message);
        payload.push(END);
    }
    payload
}

/// Gives the messages of a packet other numbers, in place, from `first` on. False (and nothing changed) where they have no room.
pub fn rewrite(payload: &mut [u8], first: u64) -> bool {
    let bytes = split(payload).0.len();
    let payload = &mut payload[..bytes];
    let Ok(packet) = read(payload) else { return false };
    let Some(first) = first.checked_sub(packet.heartbeat.into()) else { return false };
    let digits = payload.iter().skip(1).take_while(|byte| byte.is_ascii_digit()).count();
    if first.saturating_add(u64::from(packet.count)) >= 10_u64.saturating_pow(digits as u32) {
        return false;
    }
    let starts: Vec<usize> = (0..payload.len()).filter(|at| payload[*at] == START).collect();
    for (sequence, start) in (first..).zip(starts) {
        let mut rest = sequence;
        for digit in payload[start + 1..=start + digits].iter_mut().rev() {
            (*digit, rest) = (b'0' + (rest % 10) as u8, rest / 10);
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn packet(first: u64, count: u32) -> Numbered {
        Numbered { channel: 0, first, count, heartbeat: false, reset: false, send_ns: None, header_bytes: 0 }
    }

    #[test]
    fn packets_of_both_exchanges_are_read_by_the_specification() {
        let montreal = b"\x020000000041C 20250102093000000001Q\x03\x020000000042H 20250102093000000001Q\x03";
        assert_eq!(read(montreal), Ok(packet(41, 2)));
        let texts: Vec<&[u8]> = Messages::new(montreal, Framing::Marked).collect();
        assert_eq!(texts, [&b"0000000041C 20250102093000000001Q"[..], b"0000000042H 20250102093000000001Q"]);
        assert_eq!(read(b"\x02123456789F QABC\x03"), Ok(packet(123_456_789, 1)));
        assert_eq!(write(123_456_789, BOX_DIGITS, &[b"F QABC"]), b"\x02123456789F QABC\x03");
    }

    #[test]
    fn silence_repeats_the_last_number() {
        let silence = |digits| read(&write(7, digits, &[b"V 093000"]));
        assert_eq!(silence(MONTREAL_DIGITS), Ok(Numbered { heartbeat: true, ..packet(8, 0) }));
        assert_eq!(silence(BOX_DIGITS), silence(MONTREAL_DIGITS));
    }

    #[test]
    fn a_day_begins_with_message_1() {
        let start = |first| read(&write(first, MONTREAL_DIGITS, &[b"SD20250102093000000001Q20250102", b"J "]));
        assert_eq!(start(1), Ok(Numbered { reset: true, ..packet(1, 2) }));
        assert_eq!(start(2), Ok(packet(2, 2)));
    }

    #[test]
    fn what_is_no_packet_is_refused_with_its_reason() {
        for (payload, error) in [
            (&b""[..], SegmentError::Short),
            (b"0000000001C ", SegmentError::Spans),
            (b"\x020000000001C ", SegmentError::Spans),
            (b"\x020000000001C \x03\n", SegmentError::Spans),
            (b"\x020000000001C \x03\x020000000003C \x03", SegmentError::Spans),
            (b"\x0200000001C \x03", SegmentError::Version),
            (b"\x0200000000001C \x03", SegmentError::Version),
            (b"\x020000000001\x03", SegmentError::Version),
            (b"\x02\x03", SegmentError::Version),
        ] {
            assert_eq!(read(payload), Err(error), "{}", payload.escape_ascii());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_read_or_refused(
            noise: Vec<u8>, text in "(\u{2}[0-9]{8,11}[A-Z ]{0,3}[\u{2}\u{3}]){0,3}", first in 0..9_999_999_999_u64,
        ) {
            for bytes in [&noise[..], text.as_bytes(), &write(first, MONTREAL_DIGITS, &[b"C "])] {
                if let Ok(packet) = read(bytes) {
                    prop_assert_eq!(Messages::new(bytes, Framing::Marked).count(), packet.count.max(1) as usize);
                }
            }
        }

        #[test]
        fn written_messages_read_back(
            first in 0..999_999_900_u64, montreal: bool, texts in prop::collection::vec("[A-U][A-Z ][ -~]{0,40}", 1..20),
        ) {
            let digits = if montreal { MONTREAL_DIGITS } else { BOX_DIGITS };
            let bodies: Vec<&[u8]> = texts.iter().map(String::as_bytes).collect();
            let payload = write(first, digits, &bodies);
            let read = read(&payload).expect("a packet");
            prop_assert_eq!((read.first, read.count, read.heartbeat), (first, texts.len() as u32, false));
            prop_assert!(Messages::new(&payload, Framing::Marked).map(|message| &message[digits..]).eq(bodies));
        }
    }
}
