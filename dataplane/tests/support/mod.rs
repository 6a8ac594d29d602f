//! Code that all test programs share: the place of the data, and skipped tests.
#![allow(dead_code)]

pub mod answers;
pub mod command;
mod data_folder;
pub mod feed;
pub mod frames;
pub mod hosts;
pub mod ledger;
pub mod memory_queue;
pub mod mold;
pub mod netns;
pub mod pipeline;
pub mod ring;
pub mod skipped;
pub mod status_keys;
pub mod wait;

use std::path::PathBuf;

pub use skipped::skip;

/// The folder with real data. `None` if it is missing: the caller returns, and the test counts as skipped.
///
/// A user's CI has no data, like every other clone. So missing data fails a test only if CI has named it with `SLUICE_DATA`.
pub fn data() -> Option<PathBuf> {
    let path = data_folder::path();
    if path.join("MANIFEST.tsv").is_file() {
        return Some(path);
    }
    let is_named = std::env::var_os("SLUICE_DATA").is_some();
    skip(&format!("{} at {} (set SLUICE_DATA)", skipped::NO_DATA, path.display()), is_named);
    None
}

/// Repeats a read that a signal has ended. With a time-out, the kernel never restarts it (signal(7)), and each child that ends sends one.
pub fn uninterrupted<T>(mut read: impl FnMut() -> std::io::Result<T>) -> std::io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
