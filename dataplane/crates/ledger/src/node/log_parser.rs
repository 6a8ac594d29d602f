//! Reads the lines of stellar-core's log, and finds the cause of a failure in them. No I/O and no clock.
//!
//! The phrases are those of versions 26.1 and 27.1. An unknown phrase is still shown, with the cause `ended`.

use std::collections::VecDeque;
use std::path::Path;

use sluice_base::units::NANOS_PER_SECOND;

use crate::meta_stream::chain::Suspect;

/// Error lines that are kept. The node logs seven for another history.
const ERRORS_MAX: usize = 16;
/// Error lines in a failure's text.
const SHOWN_MAX: usize = 3;
/// Longest line in a failure's text. The one for a lock has 190 characters.
const SHOWN_CHARACTERS_MAX: usize = 240;
/// Older errors do not explain a failure. The node gives up one ledger after its errors.
const RECENT_NS: i64 = 60 * NANOS_PER_SECOND;
/// Characters of a secret seed (SEP-23). It begins with `S`.
const SEED_CHARACTERS: usize = 56;

/// The node logs these when it stays, but never catches up again (`LedgerApplyManagerImpl::processLedger`).
const GIVES_UP: [&str; 2] = ["Catchup failed and cannot recover", "Skipping catchup: incompatible core version"];

/// The first phrase that a recent error has gives the cause.
const PHRASES: [(&str, Cause); 20] = [
    ("Failed to parse '", Cause::Configuration),
    // The node checks these settings after it has parsed the file.
    ("Invalid configuration", Cause::Configuration),
    ("Could not open log file", Cause::Configuration),
    ("did not match any invariants", Cause::Configuration),
    ("Failed to load Protocol 23 corruption file", Cause::Configuration),
    ("BUCKETLIST_DB_INDEX_PAGE_SIZE_EXPONENT must be", Cause::Configuration),
    ("unable to flock file", Cause::InUse),
    ("database is locked", Cause::InUse),
    ("Address already in use", Cause::InUse),
    ("does not match previous NETWORK_PASSPHRASE", Cause::OtherPassphrase),
    ("database or disk is full", Cause::FullDisk),
    ("No space left on device", Cause::FullDisk),
    ("Bucket directory is corrupt", Cause::CorruptBuckets),
    // From start.sh. The node's own words can be only the text of an assertion.
    ("its database or buckets are damaged", Cause::CorruptBuckets),
    ("unsupported ledger version", Cause::OldProgram),
    // The database is of a protocol that this program does not have.
    ("protocol exceeds configured max", Cause::OldProgram),
    ("does not agree with LCL", Cause::OtherHistory),
    (GIVES_UP[0], Cause::CannotRecover),
    (GIVES_UP[1], Cause::CannotRecover),
    ("Missing HAS for ledger", Cause::Archive),
];

/// Why a node gives no ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    OldProgram,
    OtherHistory,
    /// The archives prove that only the last stored ledger is wrong.
    WrongLedger,
    CannotRecover,
    FullDisk,
    CorruptBuckets,
    OtherPassphrase,
    Configuration,
    InUse,
    Archive,
    /// Its ledgers had stopped before the server's last stop.
    Silent,
    Ended,
}

impl Cause {
    /// Each cause with its label in the metric and in file names.
    pub const LABELS: [(Cause, &str); 12] = [
        (Cause::OldProgram, "old_program"),
        (Cause::OtherHistory, "other_history"),
        (Cause::WrongLedger, "wrong_ledger"),
        (Cause::CannotRecover, "cannot_recover"),
        (Cause::FullDisk, "full_disk"),
        (Cause::CorruptBuckets, "corrupt_buckets"),
        (Cause::OtherPassphrase, "other_passphrase"),
        (Cause::Configuration, "configuration"),
        (Cause::InUse, "in_use"),
        (Cause::Archive, "archive"),
        (Cause::Silent, "silent"),
        (Cause::Ended, "ended"),
    ];

    /// Such a failure is not saved: after its repair it would show for all hours of a first catch-up.
    pub fn shows_at_each_start(self) -> bool {
        matches!(self, Cause::OtherPassphrase | Cause::Configuration | Cause::InUse | Cause::Archive)
    }

    fn advice(self) -> &'static str {
        match self {
            Cause::OldProgram => "; install a newer stellar-core",
            Cause::OtherHistory => "; the network has another history: if it was reset, run \"sluice ledger reset\"",
            Cause::OtherPassphrase => "; correct the passphrase, or run \"sluice ledger reset\"",
            Cause::Archive => "; check start_ledger and the history archives",
            _ => "",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub cause: Cause,
    /// One line for the operator.
    pub text: String,
}

impl Failure {
    /// Names the last stored ledger. If it alone is wrong, that replaces the cause and its advice.
    pub(super) fn with_suspect(self, suspect: Suspect, data_dir: &Path) -> Failure {
        let words = self.text.strip_suffix(self.cause.advice()).unwrap_or(&self.text);
        match suspect.is_alone() {
            true => Failure { cause: Cause::WrongLedger, text: format!("{words}; {}", suspect.advice(data_dir)) },
            false => {
                let reset = "only a network that was reset to another history needs `sluice ledger reset`";
                Failure { cause: self.cause, text: format!("{words}; {}; {reset}", suspect.advice(data_dir)) }
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    Debug,
    Info,
    Warning,
    Error,
    /// The line has no level: it is of a crash, or of another program.
    Unknown,
}

/// One line of the node.
#[derive(Debug)]
pub struct Line {
    pub severity: Severity,
    /// The part of the node, such as `History`.
    pub partition: String,
    /// Without control characters and secret seeds.
    pub text: String,
}

impl Line {
    /// Reads `TIME NODE [PARTITION LEVEL] TEXT` (`Logging::setFmt`), or any other bytes.
    pub fn parse(bytes: &[u8]) -> Line {
        let line = without_seeds(String::from_utf8_lossy(bytes).replace(char::is_control, " ").trim());
        let with_level = || {
            let (head, text) = line.split_once(']')?;
            let (before, label) = head.split_once('[')?;
            let (partition, level) = label.split_once(' ').filter(|_| before.split_whitespace().count() <= 2)?;
            let severity = match level {
                "TRACE" | "DEBUG" => Severity::Debug,
                "INFO" => Severity::Info,
                "WARNING" => Severity::Warning,
                "ERROR" | "FATAL" => Severity::Error,
                _ => return None,
            };
            Some(Line { severity, partition: partition.into(), text: text.trim_start().into() })
        };
        with_level().unwrap_or(Line { severity: Severity::Unknown, partition: String::new(), text: line })
    }

    /// Whether the node will give no ledger before its next start.
    pub fn gives_up(&self) -> bool {
        self.severity == Severity::Error && GIVES_UP.iter().any(|phrase| self.text.starts_with(phrase))
    }

    /// The checkpoint that the node has not found in an archive.
    pub fn missing_checkpoint(&self) -> Option<u32> {
        self.text.strip_prefix("Missing HAS for ledger ")?.split_once(':')?.0.parse().ok()
    }

    /// A crash prints its reason without a level, and then a long backtrace.
    pub(super) fn is_error(&self) -> bool {
        match self.severity {
            Severity::Error => !self.text.starts_with("Please report this bug"),
            Severity::Unknown => {
                ["current exception", "fatal error"].iter().any(|start| self.text.starts_with(start))
                    || PHRASES.iter().any(|(phrase, _)| self.text.contains(phrase))
            }
            _ => false,
        }
    }
}

/// An error of the configuration can quote `NODE_SEED`, a failed download quotes its URL, and the health needs no token.
fn without_seeds(line: &str) -> String {
    let words = line.split(|letter: char| !letter.is_ascii_uppercase() && !letter.is_ascii_digit());
    let seeds = words.filter(|word| word.len() == SEED_CHARACTERS && word.starts_with('S'));
    seeds.fold(sluice_base::wire::url_secrets::without_secrets(line), |line: String, seed| {
        line.replace(seed, "(a secret seed)")
    })
}

/// The last errors of one start of a node, each with its time.
#[derive(Default)]
pub struct RecentLines {
    errors: VecDeque<(i64, String)>,
    /// The last other line without a level.
    plain: Option<(i64, String)>,
}

impl RecentLines {
    pub fn note(&mut self, line: &Line, now: i64) {
        if line.is_error() {
            self.errors.retain(|(_, text)| *text != line.text);
            if self.errors.len() == ERRORS_MAX {
                self.errors.pop_front();
            }
            self.errors.push_back((now, line.text.clone()));
        } else if line.severity == Severity::Unknown && !line.text.is_empty() {
            self.plain = Some((now, line.text.clone()));
        }
    }

    /// Adds the node's reason to an event: the line with the cause, and the last ones.
    pub fn explain(&self, event: &str, now: i64) -> Failure {
        // SIGKILL comes from outside, so no line of the node explains it.
        if event.contains("was ended by signal 9") {
            return Failure { cause: Cause::Ended, text: event.into() };
        }
        let is_recent = |line: &&(i64, String)| now - line.0 <= RECENT_NS;
        let mut lines: Vec<&str> = self.errors.iter().filter(is_recent).map(|(_, text)| text.as_str()).collect();
        if lines.is_empty() {
            lines.extend(self.plain.iter().filter(is_recent).map(|(_, text)| text.as_str()));
        }
        let line_with = |phrase: &str| lines.iter().copied().rfind(|line| line.contains(phrase));
        let found = PHRASES.iter().find_map(|&(phrase, cause)| Some((line_with(phrase)?, cause)));
        let mut shown = lines[lines.len().saturating_sub(SHOWN_MAX)..].to_vec();
        if let Some((line, _)) = found.filter(|(line, _)| !shown.contains(line)) {
            shown[0] = line;
        }
        let shown: Vec<String> = shown.iter().map(|line| line.chars().take(SHOWN_CHARACTERS_MAX).collect()).collect();
        let cause = found.map_or(Cause::Ended, |(_, cause)| cause);
        let colon = if shown.is_empty() { "" } else { ": " };
        Failure { cause, text: format!("{event}{colon}{}{}", shown.join(" | "), cause.advice()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backtrace_hides_no_reason_and_an_old_error_is_none() {
        let mut recent = RecentLines::default();
        recent.note(&Line::parse(b"fatal error during commit: database or disk is full\n"), 0);
        (0..100).for_each(|frame| recent.note(&Line::parse(format!("{frame}: main").as_bytes()), 1));
        assert_eq!(recent.explain("ended", RECENT_NS).cause, Cause::FullDisk);
        assert_eq!(
            recent.explain("ended", RECENT_NS + 1),
            Failure { cause: Cause::Ended, text: "ended: 99: main".into() }
        );
    }

    #[test]
    fn only_the_nodes_own_verdict_ends_it() {
        let gives_up = |line: &str| Line::parse(line.as_bytes()).gives_up();
        assert!(gives_up("2026-12-29T14:06:00.301 GD55F [History FATAL] Catchup failed and cannot recover"));
        assert!(!gives_up("T G [Overlay INFO] Dropping peer: [History FATAL] Catchup failed and cannot recover"));
        assert!(!gives_up("T G [History FATAL] Another line"));
    }

    #[test]
    fn a_line_has_no_seed_and_no_control_character() {
        let line = Line::parse(format!("[default FATAL] bad\x1b'S{}'\n", "A".repeat(55)).as_bytes());
        assert_eq!(line.text, "bad '(a secret seed)'");
    }
}
