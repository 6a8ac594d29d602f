//! IEX-TP segments: a segment that is taken holds what it says, and its header is written as it was read.
#![no_main]

use libfuzzer_sys::fuzz_target;
use sluice::internal::wire::framing::iextp::{HEADER_BYTES, Header, parse};

fuzz_target!(|payload: &[u8]| {
    let Ok(segment) = parse(payload) else { return };
    assert_eq!(segment.messages().count(), segment.count as usize);
    assert_eq!(segment.messages().map(|body| body.len() + 2).sum::<usize>(), segment.block.len());
    let header = Header::read(payload).expect("a parsed header");
    assert_eq!(header.encode(), payload[..HEADER_BYTES]);
});
