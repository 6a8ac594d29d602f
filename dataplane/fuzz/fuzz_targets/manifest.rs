//! A store's manifest, spans and inbox: any bytes as a whole file, as the text of a slot, and as the facts of an entry.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    sluice::internal::store::coverage::parse_any(input);
    sluice::internal::store::archive::parse_any(input);
    sluice::internal::store::repair::inbox::parse_any(input);
});
