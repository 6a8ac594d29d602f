//! A node's log of any bytes: it is read without a panic, and its reason is one short line.
#![no_main]

use libfuzzer_sys::fuzz_target;
use sluice::internal::ledger::node::log_parser::{Line, RecentLines, Severity};

fuzz_target!(|bytes: &[u8]| {
    let mut recent = RecentLines::default();
    for line in bytes.split(|byte| *byte == b'\n').map(Line::parse) {
        assert!(!line.gives_up() || line.severity == Severity::Error);
        let _ = line.missing_checkpoint();
        recent.note(&line, 0);
    }
    let text = recent.explain("ended", 0).text;
    assert!(text.chars().count() < 1000 && !text.contains(char::is_control), "{text}");
});
