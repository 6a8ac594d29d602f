//! Finds the message that ends a session of a described framing.

use crate::wire::framing::field::Test;
use crate::wire::framing::form::{Form, FormError};
use crate::wire::framing::segment::{Framing, MessageLength, Messages};

/// The keys `end_message` and `end_message_bytes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EndMessage {
    test: Test,
    messages: Option<MessageLength>,
    fixed: Option<FixedLength>,
}

/// With a fixed length, one byte excludes nearly all packets: a byte of the last message's length field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FixedLength {
    bytes: usize,
    /// The distance of that byte from the end of the block.
    from_end: usize,
    value: u8,
}

impl FixedLength {
    fn new(length: MessageLength, bytes: usize) -> Option<FixedLength> {
        let mut written = Vec::new();
        length.write(&vec![0; bytes], &mut written).then_some(())?;
        let at = written.iter().position(|byte| *byte != 0)?;
        Some(FixedLength { bytes, from_end: written.len() - at, value: written[at] })
    }
}

impl EndMessage {
    pub(super) fn of(form: &Form, messages: Option<MessageLength>) -> Result<Option<EndMessage>, FormError> {
        let Some(text) = &form.end_message else { return Ok(None) };
        let test = Test::parse(text, form.order).map_err(|what| FormError { key: "end_message", what })?;
        let bytes = usize::from(form.end_message_bytes);
        let fixed = messages.filter(|_| bytes >= test.end()).and_then(|length| FixedLength::new(length, bytes));
        if bytes > 0 && fixed.is_none() {
            let what = format!("is {bytes}, which does not fit messages and end_message: correct it, or remove it");
            return Err(FormError { key: "end_message_bytes", what });
        }
        Ok(Some(EndMessage { test, messages, fixed }))
    }

    /// Such a message, with zeros in its other bytes. One without a fixed length gets at least `bytes_min`.
    pub(crate) fn example(&self, bytes_min: usize) -> Option<Vec<u8>> {
        let mut message = vec![0; self.fixed.map_or(self.test.end().max(bytes_min), |fixed| fixed.bytes)];
        self.test.field().write(&mut message, self.test.example()).then_some(message)
    }

    /// Whether it is the last message of a packet that uses `count` numbers.
    #[inline(always)]
    pub(crate) fn is_last_of(&self, block: &[u8], count: u32) -> bool {
        match (&self.fixed, self.messages) {
            (Some(fixed), _) if block.get(block.len().wrapping_sub(fixed.from_end)) != Some(&fixed.value) => false,
            (_, Some(length)) => self.is_last_message(block, length),
            (_, None) => count == 1 && self.test.finds(block),
        }
    }

    #[inline(never)]
    fn is_last_message(&self, block: &[u8], length: MessageLength) -> bool {
        let mut messages = Messages::new(block, Framing::Length(length));
        let Some(last) = messages.by_ref().last() else { return false };
        messages.rest().is_empty() && self.fixed.is_none_or(|fixed| fixed.bytes == last.len()) && self.test.finds(last)
    }
}
