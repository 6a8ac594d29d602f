//! One message: checks its lengths, finds its instruments, and adds its fields to columns.
//!
//! Counts and lengths come from the network. [`Message::read`] checks them all, so that adding a row cannot fail.

use super::cells::{Cells, Values};
use super::columns::Role;
use super::layout::Family;
use super::schema::{Block, Content, Counts, Encoding, Field, Outline, Tail, Template};

/// Why bytes are in the table `other`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unread {
    /// No schema is for its stream, or has its schema id.
    NoSchema,
    UnknownType,
    /// Its lengths or values are wrong. With its table, if its type is known.
    Bad(Option<usize>),
    /// A captured frame, or a record of a ring.
    Raw,
}

impl Unread {
    /// The values of the column `reason`, by [`Unread::place`].
    pub const LABELS: [&str; 4] = ["no_schema", "unknown_type", "bad_message", "raw"];

    pub fn place(self) -> usize {
        match self {
            Unread::NoSchema => 0,
            Unread::UnknownType => 1,
            Unread::Bad(_) => 2,
            Unread::Raw => 3,
        }
    }
}

/// A message whose lengths are checked.
#[derive(Clone, Copy)]
pub(super) struct Message<'a> {
    pub template: &'a Template,
    /// From the end of the header on.
    bytes: &'a [u8],
    block_length: usize,
    version: i64,
}

/// The instrument of a message, or of one entry.
pub(super) struct Instrument<'a> {
    /// With its share class: `BRK.A`.
    pub symbol: Option<&'a [u8]>,
    /// With whether it holds only in its stream.
    pub number: Option<(i128, bool)>,
}

impl<'a> Message<'a> {
    /// Reads the message at the start of `bytes`, and returns its length too. `is_cut`: the framing has found its end.
    #[inline(always)]
    pub fn read(family: &'a Family, bytes: &'a [u8], is_cut: bool) -> Result<(Message<'a>, usize), Unread> {
        let header = &family.header;
        let (head, bytes) = bytes.split_at_checked(header.bytes).ok_or(Unread::Bad(None))?;
        if header.schema.is_some_and(|schema| schema.read(head) != Some(family.id)) {
            return Err(Unread::NoSchema);
        }
        let version = header.version.and_then(|version| version.read(head));
        let template = header.template.read(head).and_then(|id| family.template(id, version));
        let template = template.ok_or(Unread::UnknownType)?;
        let (block, bad) = (&template.block, Unread::Bad(Some(template.table)));
        let block_length = match header.block_length.and_then(|length| length.read(head)) {
            Some(length) => length as usize,
            None if is_cut && block.tail.is_empty() => bytes.len(),
            None => block.bytes,
        };
        if header.has_exact_lengths && block_length != block.bytes {
            return Err(bad);
        }
        let message = Message { template, bytes, block_length, version: version.unwrap_or(template.version) };
        // A schema does not always say which of its fields an older version lacks.
        let is_older = message.version < template.version;
        let end = message.walk(
            #[inline(always)]
            |block, bytes| (is_older || bytes.len() >= block.least) && is_within_limits(block, bytes),
        );
        Ok((message, header.bytes + end.ok_or(bad)?))
    }

    /// Its version, if that is not the one of its schema.
    #[inline(always)]
    pub fn other_version(&self) -> Option<i64> {
        (self.version != self.template.version).then_some(self.version)
    }

    /// The bytes after its last field.
    #[inline(always)]
    pub fn spare_bytes(&self) -> usize {
        self.block_length.saturating_sub(self.template.block.bytes)
    }

    /// Calls `each` for the message, and for each entry of its groups, that names an instrument.
    #[inline(always)]
    pub fn instruments(&self, mut each: impl FnMut(Instrument<'_>)) {
        self.walk(
            #[inline(always)]
            |block, bytes| {
                let has = |field: &&Field| field.since <= self.version && field.end <= bytes.len();
                let text = |field: &Option<Field>| {
                    let text = field.as_ref().filter(has).map(|field| unpadded(&bytes[field.at..field.end]));
                    text.filter(|text| !text.is_empty())
                };
                let number = block.instrument.as_ref().filter(has).and_then(|field| {
                    let Encoding::Number { number, null, .. } = field.encoding else { return None };
                    let bits = number.read(bytes).filter(|bits| Some(*bits) != null)?;
                    Some((number.value(bits), field.role == Role::Instrument { by_stream: true }))
                });
                let symbol = text(&block.symbol);
                let with_class = symbol.zip(text(&block.class)).map(|(root, class)| [root, b".", class].concat());
                let symbol = with_class.as_deref().or(symbol);
                if symbol.is_some() || number.is_some() {
                    each(Instrument { symbol, number });
                }
                true
            },
        );
    }

    /// Calls `visit` with the bytes of each block. Returns the end of the message; `None` if a length is wrong, or `visit` says no.
    #[inline(always)]
    pub fn walk(&self, mut visit: impl FnMut(&Block, &'a [u8]) -> bool) -> Option<usize> {
        let block = &self.template.block;
        visit(block, self.bytes.get(..self.block_length)?).then_some(())?;
        if block.tail.is_empty() {
            return Some(self.block_length);
        }
        // Entries without bytes would otherwise take time without a limit.
        let mut entries_left = self.bytes.len();
        self.walk_tail(block, self.block_length, &mut entries_left, &mut visit)
    }

    fn walk_tail(
        &self,
        block: &Block,
        mut at: usize,
        entries_left: &mut usize,
        visit: &mut dyn FnMut(&Block, &'a [u8]) -> bool,
    ) -> Option<usize> {
        for tail in block.tail.iter().filter(|tail| tail.since <= self.version) {
            let (count, length) = self.counts(tail, at)?;
            at += tail.header;
            let Content::Entries { block, .. } = &tail.content else {
                at = at.checked_add(count).filter(|end| *end <= self.bytes.len())?;
                continue;
            };
            *entries_left = entries_left.checked_sub(count)?;
            for _ in 0..count {
                visit(block, self.bytes.get(at..)?.get(..length)?).then_some(())?;
                at = self.walk_tail(block, at + length, entries_left, visit)?;
            }
        }
        Some(at)
    }

    /// The count in the header of a group or of data, and the length of each entry.
    fn counts(&self, tail: &Tail, at: usize) -> Option<(usize, usize)> {
        let head = self.bytes.get(at..)?.get(..tail.header)?;
        let length = match &tail.content {
            Content::Entries { block_length: Some(length), .. } => length.read(head)? as usize,
            Content::Entries { block, .. } => block.bytes,
            Content::Text | Content::Bytes => 0,
        };
        Some((tail.count.read(head)? as usize, length))
    }

    /// Adds its fields to the columns of its table.
    #[inline(always)]
    pub fn append(&self, cells: &mut [Cells]) {
        let block = &self.template.block;
        append_block(block, &self.bytes[..self.block_length], self.version, cells);
        if !block.tail.is_empty() {
            self.append_tail(block, self.block_length, cells);
        }
    }

    fn append_tail(&self, block: &Block, mut at: usize, cells: &mut [Cells]) -> usize {
        for tail in &block.tail {
            let cells = &mut cells[tail.column];
            if tail.since > self.version {
                cells.push_null();
                continue;
            }
            let (count, length) = self.counts(tail, at).expect("the message is checked");
            at += tail.header;
            match (&tail.content, &mut cells.values) {
                (Content::Entries { block, .. }, Values::List { ends, members }) => {
                    for _ in 0..count {
                        append_block(block, &self.bytes[at..at + length], self.version, members);
                        at = self.append_tail(block, at + length, members);
                    }
                    ends.push(members[0].len() as i32);
                    continue;
                }
                (Content::Text, _) => cells.push_text(&self.bytes[at..at + count]),
                _ => cells.push_bytes(&self.bytes[at..at + count]),
            }
            at += count;
        }
        at
    }
}

impl Outline {
    /// The length of the message at the start of `bytes`, whose header has `header` bytes.
    pub fn length(&self, header: usize, bytes: &[u8]) -> Option<usize> {
        self.end(self.message, bytes.get(..header)?, bytes, header, &mut bytes.len(), 0)
    }

    /// The end of the block at `at`, with its groups and data. `head` has its counts.
    fn end(&self, counts: Counts, head: &[u8], bytes: &[u8], at: usize, left: &mut usize, depth: u8) -> Option<usize> {
        const DEPTH_MAX: u8 = 8;
        let mut at = at.checked_add(counts.block_length.read(head)? as usize)?;
        for _ in 0..counts.groups.read(head)? {
            let (header, entries, inner) = self.group.filter(|_| depth < DEPTH_MAX)?;
            let head = bytes.get(at..)?.get(..header)?;
            at += header;
            for _ in 0..entries.read(head)? {
                // Entries without bytes would otherwise take time without a limit.
                *left = left.checked_sub(1)?;
                at = self.end(inner, head, bytes, at, left, depth + 1)?;
            }
        }
        for _ in 0..counts.data.read(head)? {
            let length = self.data?;
            let data = length.read(bytes.get(at..)?)? as usize;
            at = (at + length.at as usize + usize::from(length.bytes)).checked_add(data)?;
        }
        (at <= bytes.len()).then_some(at)
    }
}

#[inline(always)]
fn is_within_limits(block: &Block, bytes: &[u8]) -> bool {
    for &(number, null, low, high) in &block.limits {
        match number.read(bytes) {
            Some(bits) if !(low..=high).contains(&number.value(bits)) && Some(bits) != null => return false,
            _ => {}
        }
    }
    true
}

/// Text ends at its first zero (SBE 1.0, "String"). Fixed layouts fill it with spaces instead.
#[inline(always)]
pub(super) fn unpadded(text: &[u8]) -> &[u8] {
    let mut text = &text[..text.iter().position(|byte| *byte == 0).unwrap_or(text.len())];
    while let [before @ .., b' '] = text {
        text = before;
    }
    text
}

/// The length of eight characters without the spaces at their end. `None` unless they are ASCII without a zero, as most symbols are.
#[inline(always)]
fn plain_length(word: u64) -> Option<usize> {
    let each = u64::from_ne_bytes([1; 8]);
    let is_plain = (word | word.wrapping_sub(each)) & (0x80 * each) == 0;
    is_plain.then(|| 8 - (word ^ (u64::from(b' ') * each)).leading_zeros() as usize / 8)
}

#[inline(always)]
fn append_block(block: &Block, bytes: &[u8], version: i64, cells: &mut [Cells]) {
    let words = if bytes.len() >= block.bytes { &block.words[..] } else { &[] };
    for word in words {
        let eight = bytes[word.at as usize..].first_chunk().expect("a word is in its block");
        let (little, cells) = (u64::from_le_bytes(*eight), &mut cells[word.column as usize]);
        let bits =
            ((if word.is_big { little.swap_bytes() } else { little }) << word.left) as i64 >> word.right & word.mask;
        match &mut cells.values {
            Values::Short(values) if Some(bits) != word.null => values.push(bits.wrapping_mul(word.factor)),
            Values::Short(_) => cells.push_null(),
            _ => match plain_length(little) {
                Some(length) => cells.push_word(*eight, length),
                None => cells.push_text(unpadded(eight)),
            },
        }
    }
    if words.len() < block.fields.len() || !block.absent.is_empty() {
        append_fields(&block.fields[words.len()..], &block.absent, bytes, version, cells);
    }
}

fn append_fields(fields: &[Field], absent: &[usize], block: &[u8], version: i64, cells: &mut [Cells]) {
    absent.iter().for_each(|place| cells[*place].push_null());
    for field in fields {
        let cells = &mut cells[field.column];
        let Some(bytes) = block.get(field.at..field.end).filter(|_| field.since <= version) else {
            cells.push_null();
            continue;
        };
        match &field.encoding {
            Encoding::Number { number, null, factor, .. } => match number.read(block) {
                Some(bits) if Some(bits) != *null => cells.push_number(number.value(bits).wrapping_mul(*factor)),
                _ => cells.push_null(),
            },
            Encoding::Text if field.is_optional && bytes.first() == Some(&0) => cells.push_null(),
            Encoding::Text => cells.push_text(unpadded(bytes)),
            Encoding::Constant(text) => cells.push_bytes(text.as_bytes()),
            Encoding::Bytes => cells.push_bytes(bytes),
            Encoding::Enum { number, null, is_character, names } => {
                let bits = number.read(block).unwrap_or_default();
                match names.binary_search_by_key(&bits, |(value, _)| *value) {
                    _ if Some(bits) == *null => cells.push_null(),
                    Ok(place) => cells.push_bytes(names[place].1.as_bytes()),
                    Err(_) if *is_character && bits != 0 => cells.push_text(bytes),
                    Err(_) => cells.push_bytes(number.value(bits).to_string().as_bytes()),
                }
            }
            Encoding::Float(number, null) => {
                let bits = number.read(block).unwrap_or_default();
                let float =
                    if number.bytes == 4 { f32::from_bits(bits as u32).into() } else { f64::from_bits(bits as u64) };
                match &mut cells.values {
                    Values::Floats(values) if !float.is_nan() && Some(float) != *null => values.push(float),
                    _ => cells.push_null(),
                }
            }
            Encoding::Composite { fields, absent } => {
                let Values::Struct { rows, members } = &mut cells.values else { unreachable!("a column of structs") };
                *rows += 1;
                append_fields(fields, absent, block, version, members);
            }
        }
    }
}
