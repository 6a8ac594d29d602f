//! One message: checks its lengths, and finds its instruments.
//!
//! Counts and lengths come from the network. [`Message::read`] checks them all, so that adding a row cannot fail.

use std::sync::Arc;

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
    pub template: &'a Arc<Template>,
    /// From the end of the header on.
    pub bytes: &'a [u8],
    pub block_length: usize,
    pub version: i64,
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
        walk_tail(block, (self.bytes, self.version), self.block_length, &mut entries_left, &mut visit)
    }
}

/// As [`Message::walk`], for the groups and the data of a block, which begin at the byte `at` of a message with this version.
pub(super) fn walk_tail<'a>(
    block: &Block,
    (bytes, version): (&'a [u8], i64),
    mut at: usize,
    entries_left: &mut usize,
    visit: &mut impl FnMut(&Block, &'a [u8]) -> bool,
) -> Option<usize> {
    for tail in block.tail.iter().filter(|tail| tail.since <= version) {
        let (count, length) = tail.counts(bytes.get(at..)?)?;
        at += tail.header;
        let Content::Entries { block, .. } = &tail.content else {
            at = at.checked_add(count).filter(|end| *end <= bytes.len())?;
            continue;
        };
        *entries_left = entries_left.checked_sub(count)?;
        for _ in 0..count {
            visit(block, bytes.get(at..)?.get(..length)?).then_some(())?;
            at += length;
            if !block.tail.is_empty() {
                at = walk_tail(block, (bytes, version), at, entries_left, visit)?;
            }
        }
    }
    Some(at)
}

impl Tail {
    /// The count in the header at the start of `bytes`, and the length of each entry.
    #[inline(always)]
    pub(super) fn counts(&self, bytes: &[u8]) -> Option<(usize, usize)> {
        let head = bytes.get(..self.header)?;
        let length = match &self.content {
            Content::Entries { block_length: Some(length), .. } => length.read(head)? as usize,
            Content::Entries { block, .. } => block.bytes,
            Content::Text | Content::Bytes => 0,
        };
        Some((self.count.read(head)? as usize, length))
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
