//! The channel and the session of a described framing as the text of a stream's key, and back.

use super::{Plan, Session};
use crate::wire::framing::field::Part;
use crate::wire::framing::key_text::{escaped, unescape, without_padding};
use crate::wire::framing::segment::SessionId;

impl Plan {
    /// A channel as text; empty if the packets have no channel.
    pub fn channel_text(&self, channel: u32) -> String {
        let (mut rest, mut parts) = (u64::from(channel), Vec::new());
        for field in self.channel.iter().rev() {
            parts.push((rest & (u64::MAX >> (64 - field.bits()))).to_string());
            rest >>= field.bits();
        }
        parts.reverse();
        parts.join(".")
    }

    /// A session as text; empty if the packets have no session. Numbers of 64 bits are hexadecimal.
    pub fn session_text(&self, session: SessionId) -> String {
        let number = |bytes: &[u8]| {
            let mut word = [0; 8];
            word[..bytes.len()].copy_from_slice(bytes);
            let number = u64::from_le_bytes(word);
            if bytes.len() == 8 { format!("0x{number:016x}") } else { number.to_string() }
        };
        match &self.session {
            Session::None => String::new(),
            Session::Number(field) => number(&session.0[..usize::from(field.bytes)]),
            Session::Parts(parts) => {
                let text = parts.iter().map(|(part, place)| match part {
                    Part::Number(field) => number(&session.0[*place..place + usize::from(field.bytes)]),
                    Part::Characters(_) => {
                        let bytes = &session.0[*place..*place + part.bytes()];
                        // A "." separates two parts.
                        escaped(without_padding(bytes)).replace('.', "\\x2e")
                    }
                });
                text.collect::<Vec<_>>().join(".")
            }
        }
    }

    /// Reads channel and session from the text `CHANNEL/SESSION` of a key; `None` if this plan does not write such a text.
    pub fn parse_names(&self, text: &str) -> Option<(u32, SessionId)> {
        let mut texts = text.split('/').filter(|text| !text.is_empty());
        let mut channel = 0;
        if !self.channel.is_empty() {
            let mut numbers = texts.next()?.split('.');
            for field in &self.channel {
                let number = numbers.next()?.parse::<u64>().ok()?;
                (number <= u64::MAX >> (64 - field.bits())).then_some(())?;
                channel = channel << field.bits() | number;
            }
            numbers.next().is_none().then_some(())?;
        }
        let mut session = SessionId::default();
        let parts = self.session_parts();
        if !parts.is_empty() {
            let mut names = texts.next()?.split('.');
            for (part, place) in &parts {
                let (name, bytes) = (names.next()?, part.bytes());
                let id = &mut session.0[*place..*place + bytes];
                match part {
                    Part::Number(_) => {
                        let number = match name.strip_prefix("0x") {
                            Some(digits) => u64::from_str_radix(digits, 16).ok()?,
                            None => name.parse().ok()?,
                        };
                        let number = number.to_le_bytes();
                        let (low, high) = number.split_at(bytes);
                        high.iter().all(|byte| *byte == 0).then_some(())?;
                        id.copy_from_slice(low);
                    }
                    Part::Characters(_) => unescape(name, id)?,
                }
            }
            names.next().is_none().then_some(())?;
        }
        texts.next().is_none().then_some((channel as u32, session))
    }
}
