//! Notes or compares the fingerprints of a datagram's messages, and checks their lengths on the way.

use std::hint::black_box;
use std::ops::Range;

use sluice_base::wire::framing::plan::data::shape::{Cut, Shape, Style};

use super::Styled;
use crate::arbiter::fingerprints::{Fingerprints, PAGE};
use crate::arbiter::lanes::Lane;
use crate::fingerprint::{Keys, OF_EMPTY, of_any_length};

impl Lane {
    /// Notes the messages with which `rest` begins. There is at least one. Returns the bytes after them.
    #[inline(always)]
    pub(super) fn note_prints<'a, S: Styled>(
        &mut self,
        shape: &Shape,
        mut rest: &'a [u8],
        Range { mut start, end }: Range<u64>,
        prints: &mut Fingerprints,
        owner: u64,
    ) -> Option<&'a [u8]> {
        loop {
            let (page, keys) = prints.page_and_keys(owner, &mut self.page, start);
            let places = &mut page[in_page(start..end)];
            start += places.len() as u64;

            if S::IS_WHOLE {
                places.fill(OF_EMPTY);
                *places.first_mut()? = keys.fingerprint_of_mixed(std::mem::take(&mut rest));
            } else if is_bare::<S>(shape) {
                rest = note_each::<S, true>(&shape.cut, keys, rest, places)?;
            } else {
                rest = note_each::<S, false>(&shape.cut, keys, rest, places)?;
            }

            if start == end {
                return Some(rest);
            }
        }
    }

    /// As [`Lane::note_prints`], but fails unless the table has these fingerprints.
    #[inline(always)]
    pub(super) fn compare_prints<'a, S: Styled>(
        &mut self,
        shape: &Shape,
        mut rest: &'a [u8],
        Range { mut start, end }: Range<u64>,
        prints: &Fingerprints,
        owner: u64,
    ) -> Option<&'a [u8]> {
        loop {
            let known = &prints.page(owner, &mut self.page, start)?[in_page(start..end)];
            start += known.len() as u64;

            if S::IS_WHOLE {
                let (first, later) = known.split_first()?;
                let print = prints.keys.fingerprint_of_mixed(std::mem::take(&mut rest));
                (*first == print && later.iter().all(|print| *print == OF_EMPTY)).then_some(())?;
            } else if is_bare::<S>(shape) {
                rest = compare_each::<S, true>(&shape.cut, &prints.keys, rest, known)?;
            } else {
                rest = compare_each::<S, false>(&shape.cut, &prints.keys, rest, known)?;
            }

            if start == end {
                return Some(rest);
            }
        }
    }
}

/// The places of these sequences in the page of the first one.
#[inline(always)]
fn in_page(sequences: Range<u64>) -> Range<usize> {
    let from = sequences.start as usize % PAGE;
    from..from + (PAGE - from).min((sequences.end - sequences.start) as usize)
}

/// [`Cut::BARE`] has its own loops, which need three registers fewer.
#[inline(always)]
fn is_bare<S: Styled>(shape: &Shape) -> bool {
    !S::IS_MOLD && !S::IS_TRAIN && shape.cut == Cut::BARE
}

/// The two loops are calls, so that they have all registers.
#[inline(never)]
fn note_each<'a, S: Styled, const IS_BARE: bool>(
    cut: &Cut,
    keys: &Keys,
    mut rest: &'a [u8],
    places: &mut [u64],
) -> Option<&'a [u8]> {
    let cut = if IS_BARE { Cut::BARE } else { *cut };
    // Otherwise each call would copy the keys to its stack.
    let keys = black_box(keys);

    for place in places {
        *place = next_print::<S>(cut, keys, &mut rest)?;
    }
    Some(rest)
}

#[inline(never)]
fn compare_each<'a, S: Styled, const IS_BARE: bool>(
    cut: &Cut,
    keys: &Keys,
    mut rest: &'a [u8],
    known: &[u64],
) -> Option<&'a [u8]> {
    let cut = if IS_BARE { Cut::BARE } else { *cut };
    let keys = black_box(keys);

    for known in known {
        (next_print::<S>(cut, keys, &mut rest)? == *known).then_some(())?;
    }
    Some(rest)
}

/// Takes the first message of `rest`, and returns its fingerprint.
#[inline(always)]
fn next_print<S: Styled>(cut: Cut, keys: &Keys, rest: &mut &[u8]) -> Option<u64> {
    if S::IS_MOLD {
        let length = u16::from_be_bytes(*rest.first_chunk()?);
        let message = rest.split_off(..2 + usize::from(length))?;
        return Some(keys.fingerprint(&message[2..]));
    }

    let at = usize::from(cut.at);
    let (length, length_end) = match S::STYLE {
        Style::Narrow { .. } => (u16::from(*rest.get(at)?), at + 1),
        style if style.is_big() => (u16::from_be_bytes(*rest.get(at..at + 2)?.first_chunk()?), at + 2),
        _ => (u16::from_le_bytes(*rest.get(at..at + 2)?.first_chunk()?), at + 2),
    };
    let (message, later) = rest.split_at_checked(usize::from(length) + usize::from(cut.add))?;
    let body = message.get(cut.prefix_bytes.into()..)?;
    *rest = later;

    // A shape exists only if a body of the usual size cannot end before its length.
    match keys.fingerprint_of_usual(body) {
        Some(print) => Some(print),
        None => (message.len() >= length_end).then(|| of_any_length(body)),
    }
}
