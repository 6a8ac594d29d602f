//! The git commit that the program `sluice` is built from.
//!
//! This is a macro, because cargo rebuilds a complete package when its build script runs again. With the macro, a new commit
//! rebuilds only the program, and neither the library nor the tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// The sources of the program, from the project's root. After a change in them cargo builds the program again.
const SOURCES: [&str; 6] =
    ["Cargo.lock", "Cargo.toml", "bpf/sluice.bpf.o", "dataplane/Cargo.toml", "dataplane/crates", "dataplane/src"];

/// The version of the calling package with its commit, as a `&'static str`: `1.2.3 (commit 0a1b2c3d)`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let root = Path::new(&variable("CARGO_MANIFEST_DIR")).join("..");
    let (commit, files) = describe(&root);
    let text = format!("{} ({commit})", variable("CARGO_PKG_VERSION"));
    // The compiler lists included files for cargo. Unused constants do not get into the program.
    let watched = files.iter().filter_map(|file| file.to_str());
    let watched: String = watched.map(|file| format!("const _: &[u8] = include_bytes!({file:?});")).collect();
    format!("{{ {watched} {text:?} }}").parse().expect("a block with a string")
}

/// The words for the commit of the project in `root`, and the files of git that change with the commit.
fn describe(root: &Path) -> (String, Vec<PathBuf>) {
    // Without this check, sources that are unpacked inside another repository would get its commit.
    let commit = root.join(".git").exists().then(|| git(root, &["rev-parse", "--short=8", "HEAD"])).flatten();
    let Some(commit) = commit else { return ("commit unknown".into(), Vec::new()) };
    let changes = git(root, &[&["status", "--porcelain", "--"], &SOURCES[..]].concat());
    let modified = if changes.is_some_and(|changes| changes.is_empty()) { "" } else { ", modified" };
    // A branch is in a file of its own, in `packed-refs` or in a table. The log shows when a packed branch gets its file.
    let branch = git(root, &["symbolic-ref", "--quiet", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "packed-refs", "reftable/tables.list"].into_iter().chain(branch.as_deref());
    let files = names.filter_map(|name| git(root, &["rev-parse", "--git-path", name])).map(|path| root.join(path));
    (format!("commit {commit}{modified}"), files.filter(|file| std::fs::File::open(file).is_ok()).collect())
}

/// The output of git. `None` if git is not installed or fails.
fn git(root: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(root).arg("--no-optional-locks").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
}
