//! Packets of any protocol: for exports and generated sessions.

use super::segment::{Protocol, SessionId, SessionKey};
use super::{emdi, moldudp64, sola};

#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    /// The first message's number; of a heartbeat the next one.
    pub first: u64,
    /// How many numbers it uses; 0: a heartbeat.
    pub count: u32,
    /// When it is sent.
    pub send_ns: Option<i64>,
    pub messages: &'a [&'a [u8]],
}

/// Appends a packet of the session `key`. False (and nothing appended) if the protocol has no such packet, and for IEX-TP, which
/// needs more than a packet's numbers ([`super::iextp::Header`]).
pub fn write(key: &SessionKey, packet: &Packet<'_>, out: &mut Vec<u8>) -> bool {
    match key.protocol {
        Protocol::IexTp => return false,
        Protocol::MoldUdp64 => {
            let Ok(count) = u16::try_from(packet.count) else { return false };
            let header = moldudp64::Header { session: key.session.0, sequence: packet.first, count };
            out.extend_from_slice(&header.encode());
            packet.messages.iter().for_each(|message| moldudp64::write_message(message, out));
        }
        Protocol::Described(plan) => return plan.get().write(key, packet, out),
        Protocol::T7Fast => {
            let (Ok(first), send_ns) = (u32::try_from(packet.first), packet.send_ns.unwrap_or(0)) else { return false };
            out.extend_from_slice(&emdi::write(None, key.channel, first, send_ns.max(0) as u64));
            packet.messages.iter().for_each(|message| out.extend_from_slice(message));
        }
        Protocol::Sola => {
            let digits = sola::MONTREAL_DIGITS;
            // A message begins with its number, which is replaced.
            let texts: Vec<&[u8]> = packet.messages.iter().map(|message| without_number(message)).collect();
            let last = packet.first.saturating_add(texts.len() as u64);
            if last >= 10_u64.pow(digits as u32) || texts.iter().any(|text| text.contains(&0x03)) {
                return false;
            }
            match packet.count {
                0 => out.extend_from_slice(&sola::write(packet.first.saturating_sub(1), digits, &[b"V "])),
                _ => out.extend_from_slice(&sola::write(packet.first, digits, &texts)),
            }
        }
    }
    true
}

fn without_number(message: &[u8]) -> &[u8] {
    &message[message.iter().take_while(|byte| byte.is_ascii_digit()).count()..]
}

/// Whether packets without a number show that the feed is alive.
pub fn has_heartbeats(protocol: Protocol) -> bool {
    match protocol {
        Protocol::IexTp | Protocol::MoldUdp64 | Protocol::Sola => true,
        Protocol::Described(plan) => plan.get().has_heartbeats(),
        Protocol::T7Fast => false,
    }
}

/// Whether the protocol numbers messages, and not packets.
pub fn numbers_messages(protocol: Protocol) -> bool {
    match protocol {
        Protocol::IexTp | Protocol::MoldUdp64 | Protocol::Sola => true,
        Protocol::Described(plan) => plan.get().form().count.is_some() || plan.get().form().by_message,
        Protocol::T7Fast => false,
    }
}

/// The key of a generated stream: with channel and session if the packets have them.
pub fn key_of(protocol: Protocol, channel: u32, session: u32) -> SessionKey {
    let id = match protocol {
        Protocol::Described(plan) => return plan.get().key_of(protocol, channel, session),
        Protocol::MoldUdp64 => {
            let mut id = SessionId::default();
            id.0.copy_from_slice(format!("{session:0>10}").as_bytes());
            id
        }
        _ => SessionId::default(),
    };
    let channel = if protocol == Protocol::T7Fast { channel } else { 0 };
    SessionKey { protocol, protocol_id: 0, channel, session: id }
}

/// A generated message with `body`, in the protocol's format.
pub fn message_of(protocol: Protocol, body: &[u8]) -> Vec<u8> {
    match protocol {
        Protocol::Described(plan) => plan.get().message_of(body),
        Protocol::Sola => {
            let hex = body.iter().map(|byte| format!("{byte:02X}"));
            format!("Q {}", hex.collect::<String>()).into_bytes()
        }
        _ => body.to_vec(),
    }
}

/// A generated message that ends a session. `None` if the protocol has no end mark, or marks its end with a packet.
pub fn end_message_of(protocol: Protocol) -> Option<Vec<u8>> {
    match protocol {
        Protocol::Described(plan) => plan.get().generated_end_message(),
        _ => None,
    }
}
