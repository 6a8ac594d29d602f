//! What each built-in framing was checked with. The entries are in `checked.toml`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use serde::Deserialize;

/// What the tests compare one framing with.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Checked {
    /// Title and version of the exchange's text from which a test's day is written.
    pub specification: Option<String>,
    /// The parts of that text which the day follows.
    pub sections: Option<String>,
    /// The packet or message that ends a session, and the text that defines it.
    pub end_mark: Option<String>,
    /// Whether a test reads packets that the exchange has sent.
    pub packets: bool,
}

impl Checked {
    /// The entry of a built-in framing. Panics for another name.
    pub fn of(name: &str) -> &'static Checked {
        static ALL: OnceLock<BTreeMap<String, Checked>> = OnceLock::new();
        let read = || toml::from_str(include_str!("checked.toml")).expect("the entries are read by a test");
        &ALL.get_or_init(read)[name]
    }

    /// In a few words.
    pub fn label(&self) -> &'static str {
        match (self.specification.is_some(), self.packets) {
            (true, true) => "specification, real packets",
            (true, false) => "specification",
            (false, true) => "real packets",
            (false, false) => "neither",
        }
    }
}
