//! Size of files and crates: a reader finds the place of a change quickly, and an edit compiles quickly.

use std::collections::BTreeMap;

use super::{File, Findings, in_crate};

/// Without the module of tests at the end of a file.
const FILE_LINES_MAX: usize = 900;
/// With the unit tests. A type check after an edit takes about a second for each 10,000 lines of the crate.
const CRATE_LINES_MAX: usize = 45_000;

/// The folders with Rust code of the product and of its tools.
const FOLDERS: &[&str] = &["dataplane/src/", "dataplane/crates/", "dataplane/tests/", "xtask/src/", "capi/", "python/"];

/// Files and crates with too many lines.
pub fn check(files: &[File]) -> Findings {
    let mut findings = Vec::new();
    let mut crates = BTreeMap::<&str, usize>::new();
    let counted =
        |file: &&File| file.name.ends_with(".rs") && FOLDERS.iter().any(|folder| file.name.starts_with(folder));
    for File { name, text } in files.iter().filter(counted) {
        let lines = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text).lines().count();
        if lines > FILE_LINES_MAX {
            findings.push(format!("{name}: {lines} lines: split it into files of at most {FILE_LINES_MAX}"));
        }
        if let Some((sources, _)) = in_crate(name) {
            *crates.entry(sources).or_default() += text.lines().count();
        }
    }
    for (sources, lines) in crates.into_iter().filter(|(_, lines)| *lines > CRATE_LINES_MAX) {
        findings.push(format!("{sources}: {lines} lines: split it into crates of at most {CRATE_LINES_MAX}"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(name: &str, count: usize) -> File {
        File { name: name.into(), text: "x\n".repeat(count) }
    }

    fn paths(files: &[File]) -> Vec<String> {
        check(files).iter().map(|finding| finding.split_once(':').unwrap().0.into()).collect()
    }

    #[test]
    fn long_files_are_found() {
        let files =
            [lines("capi/a.rs", 900), lines("capi/b.rs", 901), lines("docs/b.md", 901), lines("bench/b.rs", 901)];
        assert_eq!(paths(&files), ["capi/b.rs"]);
        let text = format!("x\n#[cfg(test)]\nmod tests {{\n{}", "x\n".repeat(901));
        assert_eq!(paths(&[File { name: "capi/c.rs".into(), text }]), Vec::<String>::new());
    }

    #[test]
    fn large_crates_are_found() {
        let mut files: Vec<File> = (0..50).map(|at| lines(&format!("dataplane/crates/a/src/{at}.rs"), 900)).collect();
        files.extend([lines("dataplane/src/lib.rs", 1), lines("dataplane/crates/a/src/schema.xml", 1)]);
        assert_eq!(paths(&files), Vec::<String>::new());
        files.push(lines("dataplane/crates/a/src/b/c.rs", 1));
        assert_eq!(paths(&files), ["dataplane/crates/a/src"]);
    }
}
