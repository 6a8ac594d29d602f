//! The Rust programs of the last release's manual, and the names that its docs show: each compiles with only its features.
//!
//! This also shows that each of these features compiles alone, and without a warning.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::checks::tally::{Tally, all};
use crate::release::last;
use crate::shell;

/// The features of each program in the release's docs/rust.md, in the order of that page.
const PROGRAMS: [&str; 5] = ["ring", "ring,store", "mirror", "capture", "ledger-client"];

/// Each set of features, with the paths below `sluice` that the release's manual and API examples show for it.
const NAMES: [(&str, &[&str]); 13] = [
    (
        "ring",
        &[
            "ring::{ConsumerSettings, FeedFollower, FeedRecord, Received, RingConsumer, RingProducer, RingSettings}",
            "ring::{RingError, StartAt, Wait, fills_lines, inspect::inspect}",
        ],
    ),
    ("mirror", &["config::{Mirror, Serve}", "ring::replication::step::{Mirror, Server}"]),
    (
        "store",
        &[
            "store::{Answer, QueryResult, RecordKind, RecordMeta, Selection, SyncSettings, SyncStore}",
            "units::{Side, StreamId}",
        ],
    ),
    ("ring,store", &["history::{Begin, CursorReader, HistoryReader, HistorySettings}"]),
    ("tables", &["history::{Decoder, Schemas, TableAnswer, Value}"]),
    ("arrow", &["history::TableAnswer"]),
    ("capture", &["feed::{arbiter::Arbiter, gap::GapScanner}", "feed::generate::{Generator, Product, Settings}"]),
    ("libpcap", &[]),
    ("ledger-client", &["ledger::client::follow::{FollowSettings, Follower}", "ledger::client::query::Range"]),
    ("ledger-tls", &[]),
    ("ledger-async", &["ledger::client::stream::LedgerStream"]),
    ("ledger-events", &["ledger::{Event, EventError, EventFilter, EventId, Events}"]),
    ("ledger", &[]),
];

pub fn check(tally: &mut Tally) -> Result<(), String> {
    let programs = last::blocks("docs/rust.md", "rust,no_run")?;
    if programs.len() != PROGRAMS.len() {
        return Err(format!("docs/rust.md has {} programs, expected {}", programs.len(), PROGRAMS.len()));
    }

    let results = NAMES.map(|(features, paths)| {
        // Each path has its own scope, because two types are named `Mirror`.
        let imports: String = paths.iter().map(|path| format!("    {{ use sluice::{path}; }}\n")).collect();
        let names = format!("#![allow(unused_imports)]\nfn main() {{\n{imports}}}\n");
        let own_programs = PROGRAMS.iter().zip(&programs).filter(|(needed, _)| **needed == features);

        let library = Library::check(features)?;
        library.compiles(&names)?;
        all(own_programs.map(|(_, program)| library.compiles(program)))
    });
    tally.passed += results.iter().flatten().count() as u64;
    all(results)
}

/// The crate `sluice` after `cargo check` with some features.
struct Library {
    features: &'static str,
    metadata: PathBuf,
    /// The folders with the metadata of its dependencies.
    folders: BTreeSet<PathBuf>,
}

impl Library {
    /// Works in the workspace, so that all sets of features share the dependencies that the other steps have checked.
    fn check(features: &'static str) -> Result<Library, String> {
        let mut cargo = shell::cargo(&["check", "--quiet", "--package=sluice", "--lib", "--message-format=json"]);
        cargo.args(["--no-default-features", "--features", features]);
        let output = shell::counted(cargo.output()).map_err(|error| format!("cannot start cargo: {error}"))?;
        let lines = String::from_utf8_lossy(&output.stdout);
        let reports: Vec<Value> = lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();

        // A build with all features does not show the warnings of a single one.
        let messages: String = reports.iter().filter_map(|report| report["message"]["rendered"].as_str()).collect();
        if !output.status.success() || !messages.is_empty() {
            eprint!("{messages}{}", String::from_utf8_lossy(&output.stderr));
            return Err(format!("the library has errors or warnings with only the features {features}"));
        }

        let file_of = |report: &Value| report["filenames"][0].as_str().map(PathBuf::from);
        let folders = reports.iter().filter_map(|report| file_of(report)?.parent().map(Path::to_path_buf)).collect();
        let metadata = reports.iter().rfind(|report| report["target"]["name"] == "sluice").and_then(file_of);
        Ok(Library { features, metadata: metadata.ok_or("cargo has checked no library \"sluice\"")?, folders })
    }

    /// Checks a program that depends only on this library.
    fn compiles(&self, program: &str) -> Result<(), String> {
        let folder = shell::target_folder().join("released/rust");
        let source = folder.join("main.rs");
        shell::write(&source, program)?;

        let mut rustc = shell::command("rustc");
        rustc.args(["--edition=2024", "--emit=metadata", "--out-dir"]).arg(&folder).arg(&source);
        rustc.arg(format!("--extern=sluice={}", self.metadata.display()));
        rustc.args(self.folders.iter().map(|folder| format!("-Ldependency={}", folder.display())));
        match shell::output(&mut rustc) {
            Ok(_) => Ok(()),
            Err(_) => {
                Err(format!("a program of {} does not compile with the features {}", last::COMMIT, self.features))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_features_of_each_program_are_checked() {
        for needed in PROGRAMS {
            assert!(NAMES.iter().any(|(features, _)| *features == needed), "{needed}");
        }
    }
}
