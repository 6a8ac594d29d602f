//! Data of released versions: this version reads all of it, complete and unchanged.

mod ledgers;
mod rings;
mod stores;
mod surface;
mod tables;
mod verdicts;

use std::collections::{BTreeSet, HashMap};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support;
use crate::support::Process;
use crate::support::command::{SLUICE, sluice_in, text};

/// The commits of the releases.
const FIRST: &str = "39fc011";
const SECOND: &str = "ab1974bc";
const THIRD: &str = "4b3a5073";
const FOURTH: &str = "f6515726";
const FIFTH: &str = "0e89cce2";
const SIXTH: &str = "059f6fac";
const SEVENTH: &str = "a4590974";
const EIGHTH: &str = "b0170c71";
const NINTH: &str = "46c544ff";
const RELEASES: [&str; 9] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH];

/// A release gets its entry in [`RELEASES`] together with the tests of its rows in the data's README.md.
#[test]
fn each_folder_of_released_data_belongs_to_a_tested_release() {
    let Some(data) = support::data() else { return };
    let entries = std::fs::read_dir(data.join("released")).expect("a folder").map(|entry| entry.expect("an entry"));
    let folders = entries.filter(|entry| entry.path().is_dir());
    let names: BTreeSet<String> = folders.map(|entry| entry.file_name().into_string().expect("text")).collect();
    assert_eq!(names, RELEASES.map(String::from).into());
}

/// A copy of what one released version wrote, named after its commit; removed at the end.
struct Released {
    folder: tempfile::TempDir,
}

impl Released {
    fn copy(commit: &str) -> Option<Released> {
        let source = support::data()?.join("released").join(commit);
        if !source.is_dir() {
            support::skip(&format!("no released data at {}", source.display()), true);
            return None;
        }
        let folder = tempfile::tempdir().expect("a directory");
        copy(&source, folder.path());
        Some(Released { folder })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The rows that the released version printed of a store.
    fn printed(&self, name: &str) -> Rows {
        let file = std::fs::File::open(self.path(name)).expect("the released version's own rows");
        let mut text = String::new();
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("text");
        Rows::read(&text)
    }

    /// The output of a command in the folder. It must end with 0.
    fn output(&self, args: &[&str]) -> String {
        self.ends(0, args)
    }

    /// The same for a command that must end with `code`.
    fn ends(&self, code: i32, args: &[&str]) -> String {
        let output = sluice_in(self.folder.path(), args);
        assert_eq!(output.status.code(), Some(code), "sluice {}: {output:?}", args.join(" "));
        text(&output.stdout)
    }

    /// Adds 2,000 messages to a store with `sluice run`. `keys` are further lines of its `[[store]]`.
    fn capture_into(&self, store: &str, keys: &str) {
        self.prepare_run(store, keys);
        self.output(&["run", "run.toml"]);
    }

    /// Writes the `run.toml` and the input for this.
    fn prepare_run(&self, store: &str, keys: &str) {
        self.output(&["feed", "generate", "--protocol", "deep", "--messages", "2k", "--out", "more.pcapng"]);
        let control = support::control("listen = \"127.0.0.1:0\"");
        let config = format!(
            "{control}[[core]]\nname = \"all\"\ncpu = 0\n\
             [[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"all\"\nstore = \"main\"\n\
             [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"more.pcapng\"\ncore = \"all\"\n\
             [[store]]\nname = \"main\"\npath = \"{store}\"\ncore = \"all\"\nsegment = \"4MiB\"\n{keys}"
        );
        std::fs::write(self.path("run.toml"), config).expect("writes");
    }

    /// The command for a program in a mount namespace whose `/srv` is this folder's `srv`. The host's `/srv` stays untouched.
    fn with_own_srv(&self, words: &[&str]) -> Command {
        // The program can be below /srv itself, so the shell opens it first.
        let script = r#"exec 9< "$0" && mkdir -p srv && mount --bind srv /srv && exec /proc/self/fd/9 "$@""#;
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--map-root-user", "--mount", "sh", "-c", script]);
        unshare.args(words).current_dir(self.folder.path()).stdin(Stdio::null());
        unshare
    }

    /// Whether this user can make that namespace. If not, the test counts as skipped.
    fn has_own_srv(&self) -> bool {
        let works = self.with_own_srv(&["/bin/sh", "-c", "true"]).output().is_ok_and(|output| output.status.success());
        if !works {
            support::skip("no mount namespace for this user (unshare --user --mount)", false);
        }
        works
    }

    /// Runs the prepared `run.toml` in that namespace.
    fn run_with_own_srv(&self) {
        let output = Process::run(&mut self.with_own_srv(&[SLUICE, "run", "run.toml"]));
        assert!(output.status.success(), "{output:?}");
    }

    /// The names in a folder that end with `suffix`, sorted.
    fn names(&self, folder: &str, suffix: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(folder)).expect("a folder");
        let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text"));
        let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix)).collect();
        names.sort();
        names
    }
}

/// Copies a folder's files, all writable.
fn copy(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).expect("a folder").map(|entry| entry.expect("an entry")) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            std::fs::create_dir(&target).expect("a folder");
            copy(&entry.path(), &target);
        } else {
            std::fs::write(&target, std::fs::read(entry.path()).expect("reads")).expect("writes");
        }
    }
}

/// A table with a header line. Later versions may add columns, so that fields are found by name.
struct Rows {
    columns: HashMap<String, usize>,
    rows: Vec<csv::StringRecord>,
}

impl Rows {
    fn read(text: &str) -> Rows {
        let mut reader = csv::Reader::from_reader(text.as_bytes());
        let header = reader.headers().expect("a header").clone();
        let columns = header.iter().enumerate().map(|(at, name)| (name.to_string(), at)).collect();
        Rows { columns, rows: reader.records().map(|row| row.expect("a row")).collect() }
    }

    /// Fails unless these rows begin with all of `released`, field by field.
    fn begin_with(&self, released: &Rows) {
        assert!(self.rows.len() >= released.rows.len(), "{} rows of {}", self.rows.len(), released.rows.len());
        for (name, &theirs) in &released.columns {
            let ours = *self.columns.get(name).unwrap_or_else(|| panic!("no column {name}"));
            for (number, (row, released)) in self.rows.iter().zip(&released.rows).enumerate() {
                assert_eq!(&row[ours], &released[theirs], "row {number}, column {name}");
            }
        }
    }

    /// Fails unless both have the same `count` rows.
    fn equal(&self, released: &Rows, count: usize) {
        self.begin_with(released);
        assert_eq!((self.rows.len(), released.rows.len()), (count, count));
    }

    fn field(&self, row: usize, name: &str) -> &str {
        &self.rows[row][self.columns[name]]
    }

    /// The sequence numbers of the messages, in the order of the rows.
    fn message_sequences(&self) -> Vec<u64> {
        let messages = (0..self.rows.len()).filter(|&row| self.field(row, "kind") == "message");
        messages.map(|row| self.field(row, "sequence").parse().expect("a number")).collect()
    }
}
