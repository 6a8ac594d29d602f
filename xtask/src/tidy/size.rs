//! Size of files and folders: a reader finds the place of a change quickly.

use std::collections::BTreeMap;

use super::File;
use super::known::Finding;

/// Without the module of tests at the end of a file.
const MAX_LINES: usize = 900;
const MAX_FILES: usize = 15;

/// The folders with Rust code of the product and of its tools.
const FOLDERS: &[&str] = &["dataplane/src/", "dataplane/tests/", "xtask/src/", "capi/", "python/"];

/// Files with too many lines, and folders with too many files.
pub fn check(files: &[File]) -> Vec<Finding> {
    let finding = |path: &str, text| Finding { rule: "size", path: path.into(), text };
    let mut findings = Vec::new();
    let mut folders = BTreeMap::<&str, usize>::new();
    let counted =
        |file: &&File| file.name.ends_with(".rs") && FOLDERS.iter().any(|folder| file.name.starts_with(folder));
    for File { name, text } in files.iter().filter(counted) {
        let lines = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text).lines().count();
        if lines > MAX_LINES {
            findings.push(finding(name, format!("{name}: {lines} lines: split it into files of at most {MAX_LINES}")));
        }
        if let Some((folder, _)) = name.rsplit_once('/').filter(|(_, file)| *file != "old_paths.rs") {
            *folders.entry(folder).or_default() += 1;
        }
    }
    for (folder, count) in folders.into_iter().filter(|(_, count)| *count > MAX_FILES) {
        let text = format!("{folder}: {count} files: move some to folders of their own, at most {MAX_FILES} in each");
        findings.push(finding(folder, text));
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
        check(files).into_iter().map(|finding| finding.path).collect()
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
    fn full_folders_are_found() {
        let mut files: Vec<File> = (0..15).map(|at| lines(&format!("xtask/src/a/{at}.rs"), 1)).collect();
        files.extend([lines("xtask/src/a/b/c.rs", 1), lines("xtask/src/a/known.txt", 1)]);
        assert_eq!(paths(&files), Vec::<String>::new());
        files.push(lines("xtask/src/a/x.rs", 1));
        assert_eq!(paths(&files), ["xtask/src/a"]);
    }
}
