//! Collects what a check of ledgers against their headers has found.

use std::path::Path;

use crate::ledger::meta_stream::contents::{self, Contents};
use crate::ledger::ranges::Ranges;

/// The ledgers whose transactions could not be compared with their headers.
#[derive(Default, Debug)]
pub struct NotChecked {
    pub ledgers: Ranges,
    /// The reason of the first one.
    reason: Option<String>,
}

impl NotChecked {
    pub(crate) fn note(&mut self, sequence: u32, reason: String) {
        self.ledgers.insert(sequence, sequence);
        self.reason.get_or_insert(reason);
    }

    /// One line for the user; `None` if all ledgers were checked.
    pub fn line(&self) -> Option<String> {
        let reason = self.reason.as_ref()?;
        let ledgers = if self.ledgers.count() == 1 { "ledger" } else { "ledgers" };
        Some(format!("not checked: the transactions and results of {ledgers} {} ({reason})", self.ledgers))
    }
}

/// Where verified ledgers are. That decides how a wrong one is replaced.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// The directory with the segments.
    Store(&'a Path),
    /// An object of a data lake, with its first and its last ledger.
    Object(u32, u32),
    File,
}

/// The result of `ledger gaps --verify`.
#[derive(Default, Debug)]
pub struct Verified {
    /// Keys, each with its fault.
    pub faults: Vec<(String, String)>,
    /// One of the faults is a ledger that contradicts its header.
    pub has_wrong: bool,
    pub not_checked: NotChecked,
}

impl Verified {
    /// Compares a real ledger with its header.
    pub fn check(&mut self, key: &str, holder: Holder<'_>, sequence: u32, ledger: &[u8]) {
        self.note(key, holder, sequence, contents::check_stored(sequence, ledger));
    }

    pub(super) fn note(&mut self, key: &str, holder: Holder<'_>, sequence: u32, contents: Contents) {
        let what = match contents {
            Contents::Proved => return,
            Contents::Newer(reason) | Contents::NotChecked(reason) => return self.not_checked.note(sequence, reason),
            Contents::Wrong(what) | Contents::Undecodable(what) => what,
        };

        let repair = match holder {
            Holder::Store(directory) => replacement(directory, sequence),
            Holder::Object(first, last) => {
                format!(
                    "to replace it, repeat this lake's `ledger export --galexie`, from a good copy and with --force --start {first} --end {last}"
                )
            }
            Holder::File => "replace the file with a good copy".into(),
        };
        self.faults.push((key.into(), format!("{what}; {repair}")));
        self.has_wrong = true;
    }
}

/// How to replace a wrong ledger in a directory of segments.
pub(super) fn replacement(directory: &Path, sequence: u32) -> String {
    let data_dir = crate::units::quoted_path(directory.parent().unwrap_or(directory));
    format!(
        "to replace it, stop the server and import a good copy: `sluice ledger import SOURCE --data-dir {data_dir} \
         --start {sequence} --end {sequence} --network-passphrase PASSPHRASE`"
    )
}
