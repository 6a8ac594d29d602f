//! Adds the fields of checked messages to their columns, one column at a time.

use super::cells::{Cells, Values};
use super::message::{unpadded, walk_tail};
use super::schema::{Block, Content, Encoding, Field, Word};

/// The place of one block in some bytes: that of a message, or of an entry.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    pub at: u32,
    pub length: u32,
    /// That of its message.
    pub version: i64,
}

impl Extent {
    #[inline(always)]
    fn of(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.at as usize..][..self.length as usize]
    }
}

/// Adds a row for each extent. They all have this kind of block.
pub(super) fn append(block: &Block, bytes: &[u8], extents: &mut [Extent], cells: &mut [Cells]) {
    let has_words = extents.iter().all(|extent| extent.length as usize >= block.bytes);
    let words = if has_words { &block.words[..] } else { &[] };
    for word in words {
        append_word(word, bytes, extents, &mut cells[word.column as usize]);
    }
    append_fields(&block.fields[words.len()..], &block.absent, bytes, extents, cells);
    if !block.tail.is_empty() {
        append_tail(block, bytes, extents, cells);
    }
}

/// Each extent moves over its groups and its data.
fn append_tail(block: &Block, bytes: &[u8], extents: &mut [Extent], cells: &mut [Cells]) {
    extents.iter_mut().for_each(|extent| extent.at += extent.length);
    let mut entries = Vec::new();
    for tail in &block.tail {
        let cells = &mut cells[tail.column];
        for Extent { at, version, .. } in &mut *extents {
            if tail.since > *version {
                cells.push_null();
                continue;
            }
            let (count, length) = tail.counts(&bytes[*at as usize..]).expect("the message is checked");
            let mut next = *at as usize + tail.header;
            match (&tail.content, &mut cells.values) {
                (Content::Entries { block, .. }, Values::List { ends, .. }) => {
                    for _ in 0..count {
                        entries.push(Extent { at: next as u32, length: length as u32, version: *version });
                        next += length;
                        if !block.tail.is_empty() {
                            let end = walk_tail(block, (bytes, *version), next, &mut bytes.len(), &mut |_, _| true);
                            next = end.expect("the message is checked");
                        }
                    }
                    ends.push(ends[ends.len() - 1] + count as i32);
                    *at = next as u32;
                    continue;
                }
                (Content::Text, _) => cells.push_text(&bytes[next..next + count]),
                _ => cells.push_bytes(&bytes[next..next + count]),
            }
            *at = (next + count) as u32;
        }

        if let (Content::Entries { block, .. }, Values::List { members, .. }) = (&tail.content, &mut cells.values) {
            append(block, bytes, &mut entries, members);
            entries.clear();
        }
    }
}

/// The length of eight characters without the spaces at their end. `None` unless they are ASCII without a zero, as most symbols are.
#[inline(always)]
fn plain_length(word: u64) -> Option<usize> {
    let each = u64::from_ne_bytes([1; 8]);
    let is_plain = (word | word.wrapping_sub(each)) & (0x80 * each) == 0;
    is_plain.then(|| 8 - (word ^ (u64::from(b' ') * each)).leading_zeros() as usize / 8)
}

#[inline(always)]
fn append_word(word: &Word, bytes: &[u8], extents: &[Extent], cells: &mut Cells) {
    let Word { at, is_big, left, right, mask, null, factor, .. } = *word;
    let eights = extents.iter().map(|extent| -> &[u8; 8] {
        bytes[extent.at as usize + at as usize..].first_chunk().expect("a word is in its block")
    });
    if !matches!(cells.values, Values::Short(_)) {
        return eights.for_each(|eight| match plain_length(u64::from_le_bytes(*eight)) {
            Some(length) => cells.push_word(*eight, length),
            None => cells.push_text(unpadded(eight)),
        });
    }

    let whole = |eight: &[u8; 8]| if is_big { u64::from_be_bytes(*eight) } else { u64::from_le_bytes(*eight) };
    let numbers = eights.map(|eight| (whole(eight) << left) as i64 >> right & mask);
    match null {
        None => cells.extend(numbers.map(|bits| bits.wrapping_mul(factor))),
        Some(null) => cells.extend_where(numbers.map(|bits| (bits.wrapping_mul(factor), bits != null))),
    }
}

fn append_fields(fields: &[Field], absent: &[usize], bytes: &[u8], extents: &[Extent], cells: &mut [Cells]) {
    absent.iter().for_each(|place| cells[*place].push_nulls(extents.len()));
    for field in fields {
        let cells = &mut cells[field.column];
        let has_field = |extent: &Extent| field.end <= extent.length as usize && field.since <= extent.version;
        for alike in extents.chunk_by(|a, b| has_field(a) == has_field(b)) {
            match has_field(&alike[0]) {
                true => append_field(field, bytes, alike, cells),
                false => cells.push_nulls(alike.len()),
            }
        }
    }
}

/// Each of the extents has the field.
fn append_field(field: &Field, bytes: &[u8], extents: &[Extent], cells: &mut Cells) {
    let blocks = extents.iter().map(|extent| extent.of(bytes));
    let own = blocks.clone().map(|block| &block[field.at..field.end]);
    match &field.encoding {
        Encoding::Number { number, null, factor, .. } => blocks.for_each(|block| match number.read(block) {
            Some(bits) if Some(bits) != *null => cells.push_number(number.value(bits).wrapping_mul(*factor)),
            _ => cells.push_null(),
        }),
        Encoding::Text => own.for_each(|text| match *text {
            [letter] if letter.is_ascii_graphic() => cells.push_word([letter; 8], 1),
            [0, ..] if field.is_optional => cells.push_null(),
            _ => cells.push_text(unpadded(text)),
        }),
        Encoding::Constant(text) => own.for_each(|_| cells.push_bytes(text.as_bytes())),
        Encoding::Bytes => own.for_each(|own| cells.push_bytes(own)),
        Encoding::Enum { number, null, is_character, names } => {
            for (block, own) in blocks.zip(own) {
                let bits = number.read(block).unwrap_or_default();
                match names.binary_search_by_key(&bits, |(value, _)| *value) {
                    _ if Some(bits) == *null => cells.push_null(),
                    Ok(place) => cells.push_bytes(names[place].1.as_bytes()),
                    Err(_) if *is_character && bits != 0 => cells.push_text(own),
                    Err(_) => cells.push_bytes(number.value(bits).to_string().as_bytes()),
                }
            }
        }
        Encoding::Float(number, null) => {
            for bits in blocks.map(|block| number.read(block).unwrap_or_default()) {
                let float =
                    if number.bytes == 4 { f32::from_bits(bits as u32).into() } else { f64::from_bits(bits as u64) };
                match &mut cells.values {
                    Values::Floats(values) if !float.is_nan() && Some(float) != *null => values.push(float),
                    _ => cells.push_null(),
                }
            }
        }
        Encoding::Composite { fields, absent } => {
            let Values::Struct { rows, members } = &mut cells.values else { unreachable!("a column of structs") };
            *rows += extents.len();
            append_fields(fields, absent, bytes, extents, members);
        }
    }
}
