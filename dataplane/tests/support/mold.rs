//! MoldUDP64 for tests, written from its specification 1.00 ("Downstream Packet", "Request Packet") without code of the product.

use std::net::UdpSocket;
use std::time::Duration;

pub const SESSION: &[u8; 10] = b"SESSION001";

/// A header: also a request, a heartbeat or the end of a session.
pub fn header(session: &[u8; 10], sequence: u64, count: u16) -> Vec<u8> {
    [&session[..], &sequence.to_be_bytes(), &count.to_be_bytes()].concat()
}

/// A packet of `count` messages. `body` gives each one from its number.
pub fn packet(sequence: u64, count: u16, body: impl Fn(u64) -> Vec<u8>) -> Vec<u8> {
    let mut packet = header(SESSION, sequence, count);
    for body in (sequence..sequence + u64::from(count)).map(body) {
        packet.extend_from_slice(&(body.len() as u16).to_be_bytes());
        packet.extend_from_slice(&body);
    }
    packet
}

/// The usual body of a message: its number.
pub fn body(sequence: u64) -> Vec<u8> {
    sequence.to_be_bytes().to_vec()
}

/// The sequence and the count of a header.
pub fn numbers(packet: &[u8]) -> (u64, u16) {
    (u64::from_be_bytes(packet[10..18].try_into().expect("a header")), u16::from_be_bytes([packet[18], packet[19]]))
}

/// Sends a request from a connected socket, which takes answers only from the address that it asks.
pub fn ask(client: &UdpSocket, sequence: u64, count: u16, wait: Duration) -> Option<Vec<u8>> {
    client.set_read_timeout(Some(wait)).expect("a time");
    client.send(&header(SESSION, sequence, count)).expect("sent");
    let mut answer = vec![0; 65_536];
    let bytes = super::uninterrupted(|| client.recv(&mut answer)).ok()?;
    answer.truncate(bytes);
    Some(answer)
}
