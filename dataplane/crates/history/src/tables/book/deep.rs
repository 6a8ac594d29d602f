//! The rules of IEX DEEP 1.08, "Consuming Price Level Update Messages". The offsets are those of the specification.

use foldhash::HashMap;

use super::levels::{ASK, BID, Books, INSTRUMENTS_MAX, OPEN_MAX, check_room, symbol_text};
use crate::store::StoreError;

/// Without this flag, the symbol's book is in transition.
const EVENT_COMPLETE: u8 = 1;

#[derive(Default)]
pub(super) struct Deep {
    /// The index of each symbol's book, if the symbol is wanted.
    symbols: HashMap<[u8; 8], Option<usize>>,
    open_levels: usize,
}

impl Deep {
    pub fn apply(&mut self, message: &[u8], books: &mut Books) -> Result<(), StoreError> {
        let word = |at: usize| *message[at..].first_chunk::<8>().expect("the schema has checked the length");
        books.now.time_ns = i64::from_le_bytes(word(2));
        let side = match message[0] {
            b'8' => BID,
            b'5' => ASK,
            _ => return Ok(()),
        };
        check_room(self.symbols.len(), INSTRUMENTS_MAX, "instruments")?;
        check_room(self.open_levels, OPEN_MAX, "price levels")?;
        let book = self.symbols.entry(word(10)).or_insert_with_key(|symbol| {
            let symbol = symbol_text(symbol);
            books.wants(Some(&symbol)).then(|| books.add(None, Some(symbol)))
        });
        let Some(book) = *book else { return Ok(()) };
        let size = u64::from_le_bytes(word(18)) as u32;
        books.all[book].change(side, i64::from_le_bytes(word(22)), |level| {
            self.open_levels = self.open_levels + usize::from(size > 0) - usize::from(level.size > 0);
            level.size = size.into();
        });
        books.all[book].check_levels()?;
        if message[1] & EVENT_COMPLETE != 0 {
            books.publish(book, books.lasting_state());
        }
        Ok(())
    }
}
