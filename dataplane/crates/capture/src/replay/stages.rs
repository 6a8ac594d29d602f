//! The stages "parse", "gap" and "decode" for a batch of packets. Each is a function of its own, so that it has all registers.

use sluice_base::sync::prefetch::prefetch;
use sluice_base::wire::framing::segment::{Protocol, Segment};
use sluice_base::wire::packet;
use sluice_feed::arbiter::lanes;
use sluice_feed::gap::GapScanner;
use sluice_feed::messages::{Message, Value};

use super::{Image, Packet};

/// Loads the frames of the next batch into the cache, in equal steps during all stages. Without it, the first stage waits for the
/// memory, and the memory rests during the others.
pub(super) struct Ahead<'a> {
    rest: &'a [u8],
    step_bytes: usize,
}

impl<'a> Ahead<'a> {
    /// Steps for each packet: one while it is parsed, one for its gaps, two while it is decoded.
    const STEPS: usize = 4;

    /// For `count` packets from number `first` on.
    pub(super) fn of(image: &'a Image, first: usize, count: usize) -> Ahead<'a> {
        let start = |number: usize| image.packets.get(number).map_or(image.bytes.len(), |packet| packet.start);
        Ahead {
            rest: &image.bytes[start(first)..],
            step_bytes: (start(first + count) - start(first)).div_ceil(Ahead::STEPS * count),
        }
    }

    #[inline(always)]
    fn step(&mut self) {
        if let Some([byte, ..]) = self.rest.get(self.step_bytes..) {
            prefetch(std::slice::from_ref(byte));
            self.rest = &self.rest[self.step_bytes..];
        }
    }
}

/// The stage "parse". Each payload begins at its packet's first byte.
#[inline(never)]
pub(super) fn find_payloads<'a, 'b>(
    image: &'a Image,
    packets: &[Packet],
    payloads: &mut [&'a [u8]],
    mut ahead: Ahead<'b>,
) -> Ahead<'b> {
    for (payload, packet) in payloads.iter_mut().zip(packets) {
        ahead.step();
        let found = packet::udp_with(image.frame(packet), packet.link, |view| view.payload);
        let Ok(datagram) = found else { unreachable!("parsed at the load") };
        *payload = &datagram[packet.begins as usize..];
    }
    ahead
}

/// Reads the header of a packet. As in a lane, only the walk through its messages reads their lengths.
///
/// The usual packet has its own copy of `take`, so that its numbers stay in registers.
#[inline(always)]
fn with_header<'a, R>(protocol: Protocol, payload: &'a [u8], take: impl FnOnce(Segment<'a>) -> R) -> R {
    match lanes::segment(protocol, payload) {
        Some(segment) => take(segment),
        None => with_any_header(protocol, payload, take),
    }
}

#[inline(never)]
fn with_any_header<'a, R>(protocol: Protocol, payload: &'a [u8], take: impl FnOnce(Segment<'a>) -> R) -> R {
    take(protocol.parse(payload).expect("parsed at the load"))
}

/// The stage "gap".
#[inline(never)]
pub(super) fn scan<'a>(
    scanner: &mut GapScanner,
    protocol: Protocol,
    (packets, payloads): (&[Packet], &[&[u8]]),
    mut ahead: Ahead<'a>,
) -> Ahead<'a> {
    protocol.specialise(
        #[inline(always)]
        |protocol| {
            for (payload, &Packet { capture_ns, .. }) in payloads.iter().zip(packets) {
                ahead.step();
                with_header(
                    protocol,
                    payload,
                    #[inline(always)]
                    |segment| scanner.on_segment(&segment, capture_ns),
                );
            }
        },
    );
    ahead
}

/// The stage "decode": [`decode`] for each packet.
#[inline(never)]
pub(super) fn decode_all(protocol: Protocol, payloads: &[&[u8]], mut ahead: Ahead<'_>) -> (u64, u64) {
    let (mut messages, mut checksum) = (0, 0_u64);
    protocol.specialise(
        #[inline(always)]
        |protocol| {
            for payload in payloads {
                ahead.step();
                let (count, sum) = with_header(
                    protocol,
                    payload,
                    #[inline(always)]
                    |segment| decode(&segment),
                );
                ahead.step();
                (messages, checksum) = (messages + count, checksum.wrapping_add(sum));
            }
        },
    );
    (messages, checksum)
}

/// Decodes the messages of a packet. Returns their number, and a sum over their fields.
#[inline(always)]
fn decode(segment: &Segment<'_>) -> (u64, u64) {
    let (mut count, mut checksum) = (0, 0_u64);
    for body in segment.messages().take(segment.count as usize) {
        count += 1;
        let Ok(message) = Message::decode(body) else { continue };
        let mut sum = 0_u64;
        message.fields(
            #[inline(always)]
            |_, value| {
                sum = sum.wrapping_add(match value {
                    Value::Unsigned(number) => u64::from(number),
                    Value::Signed(number) => number as u64,
                    Value::Text(text) => text.len() as u64,
                });
            },
        );
        checksum = checksum.wrapping_add(sum).wrapping_add(message.timestamp_ns() as u64 ^ u64::from(message.flags()));
    }
    (count, checksum)
}
