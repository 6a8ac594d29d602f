//! Knows the definitions that only repeat the last one of their number, as each new order of ITCH does.

use super::schema::{Encoding, Template};

/// A day of Nasdaq has fewer numbers. Two numbers with one slot only cost time.
const SLOTS: usize = 16 << 10;

/// A stream, a number, and the eight bytes of its symbol.
type Definition = (u32, u32, u64);

#[derive(Default)]
pub(super) struct Repeats(Vec<Definition>);

/// `None` unless the message defines one small number as a symbol of eight bytes. `block` begins behind its header.
#[inline(always)]
fn definition(stream: usize, template: &Template, block: &[u8]) -> Option<Definition> {
    let own = &template.block;
    let (symbol, instrument) = own.symbol.as_ref().zip(own.instrument.as_ref())?;
    let Encoding::Number { number, .. } = instrument.encoding else { return None };
    let is_plain = own.class.is_none() && own.tail.is_empty() && symbol.since == 0 && instrument.since == 0;

    let symbol = <[u8; 8]>::try_from(block.get(symbol.at..symbol.end).filter(|_| is_plain)?).ok()?;
    Some((stream as u32 + 1, number.read(block)?.try_into().ok()?, u64::from_ne_bytes(symbol)))
}

impl Repeats {
    #[inline(always)]
    pub fn has(&self, stream: usize, template: &Template, block: &[u8]) -> bool {
        definition(stream, template, block).is_some_and(|own| self.0.get(own.1 as usize % SLOTS) == Some(&own))
    }

    /// The caller has taken the definitions of this message.
    pub fn note(&mut self, stream: usize, template: &Template, block: &[u8]) {
        let Some(own) = definition(stream, template, block) else { return self.clear() };
        self.0.resize(SLOTS, Definition::default());
        self.0[own.1 as usize % SLOTS] = own;
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}
