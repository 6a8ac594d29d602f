//! Collects what a check of ledgers against their headers has found.

use std::path::Path;

use sluice_base::sys::process::cpu;
use sluice_base::sys::process::threads::map_in_order;

use crate::meta_stream::contents::{self, Contents};
use crate::ranges::Ranges;

/// Ledgers are collected up to this size, and then checked side by side. One of the public network has about 1 MB.
pub(super) const WAITING_BYTES_MAX: usize = 32 << 20;
const WAITING_LEDGERS_MAX: usize = 4_096;
/// Reading takes a sixth of the time on one thread, so more would gain little.
const THREADS_MAX: usize = 16;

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

/// The results of `check` in the order of the ledgers. It runs on each CPU.
pub(super) fn side_by_side<T: Send, R: Send>(ledgers: Vec<T>, check: impl Fn(T) -> R + Sync) -> Vec<R> {
    map_in_order(ledgers, cpu::allowed().len().clamp(1, THREADS_MAX), |(), ledger| check(ledger))
}

/// Compares ledgers with their headers on several threads. The faults keep the order in which it is given them.
pub struct Verifier<'a> {
    holder: Holder<'a>,
    verified: Verified,
    /// Each with its key.
    waiting: Vec<(String, Waiting)>,
    waiting_bytes: usize,
}

enum Waiting {
    Ledger(u32, Vec<u8>),
    Fault(String),
}

impl<'a> Verifier<'a> {
    pub fn new(holder: Holder<'a>) -> Verifier<'a> {
        Verifier { holder, verified: Verified::default(), waiting: Vec::new(), waiting_bytes: 0 }
    }

    /// Takes a real ledger.
    pub fn check(&mut self, key: &str, sequence: u32, ledger: Vec<u8>) {
        self.waiting_bytes += ledger.len();
        self.waiting.push((key.into(), Waiting::Ledger(sequence, ledger)));
        if self.waiting_bytes >= WAITING_BYTES_MAX || self.waiting.len() >= WAITING_LEDGERS_MAX {
            self.check_waiting();
        }
    }

    /// Takes a fault that the caller has found.
    pub fn fault(&mut self, key: String, what: String) {
        self.waiting.push((key, Waiting::Fault(what)));
    }

    /// A generated ledger has no header.
    pub(super) fn generated(&mut self, sequence: u32) {
        self.verified.not_checked.note(sequence, format!("ledger {sequence} is generated"));
    }

    pub fn finish(mut self) -> Verified {
        self.check_waiting();
        self.verified
    }

    fn check_waiting(&mut self) {
        let results = side_by_side(std::mem::take(&mut self.waiting), |(key, waiting)| match waiting {
            Waiting::Ledger(sequence, ledger) => (key, Ok((sequence, contents::check_stored(sequence, &ledger)))),
            Waiting::Fault(what) => (key, Err(what)),
        });
        self.waiting_bytes = 0;

        for (key, result) in results {
            match result {
                Ok((sequence, contents)) => self.verified.note(&key, self.holder, sequence, contents),
                Err(what) => self.verified.faults.push((key, what)),
            }
        }
    }
}

/// How to replace a wrong ledger in a directory of segments.
pub(super) fn replacement(directory: &Path, sequence: u32) -> String {
    let data_dir = sluice_base::units::quoted_path(directory.parent().unwrap_or(directory));
    format!(
        "to replace it, stop the server and import a good copy: `sluice ledger import SOURCE --data-dir {data_dir} \
         --start {sequence} --end {sequence} --network-passphrase PASSPHRASE`"
    )
}
