//! Places: the top level has a fixed list of entries, and no file names a place that other hosts do not have.

use super::Findings;

/// The entries of the top level, without names that begin with a dot.
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "dataplane",
    "bpf",
    "capi",
    "python",
    "include",
    "examples",
    "config",
    "deploy",
    "bench",
    "docs",
    "xtask",
    "README.md",
    "Cargo.lock",
    "LICENSE",
    "CHANGELOG.md",
    "CMakeLists.txt",
    "rust-toolchain.toml",
    "rustfmt.toml",
    "clippy.toml",
];

/// Paths in a home directory, which only one developer's host has.
pub fn paths_of_one_host(name: &str, text: &str) -> Findings {
    // In two parts, because the rule also checks this file.
    let marks = [concat!("/ho", "me/"), concat!("/ro", "ot/"), concat!("/Use", "rs/")];
    let mut findings = Vec::new();
    for mark in marks {
        for (index, line) in text.lines().enumerate() {
            let begins = |at: usize| !line[..at].ends_with(|before: char| before.is_alphanumeric() || before == '.');
            if line.match_indices(mark).any(|(at, _)| begins(at)) {
                findings.push(format!("{name}:{}: \"{mark}\" is a path of one host", index + 1));
            }
        }
    }
    findings
}

/// Whether a name or a path begins at `at`.
pub fn begins_a_word(line: &str, at: usize) -> bool {
    !line[..at].ends_with(|before: char| before.is_alphanumeric() || matches!(before, '.' | '_' | '-' | '/'))
}

/// Entries that the top level should not have.
pub fn top_level(files: &[String]) -> Findings {
    let mut tops: Vec<&str> = files.iter().map(|name| name.split('/').next().unwrap_or(name)).collect();
    tops.sort_unstable();
    tops.dedup();
    tops.retain(|top| !top.starts_with('.') && !TOP_LEVEL.contains(top));
    tops.iter()
        .map(|top| format!("{top}: it does not belong in the top level: move it to one of the folders"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_finds(findings: &Findings, part: &str) {
        assert!(findings.iter().any(|finding| finding.contains(part)), "{part:?} is not in {findings:#?}");
    }

    #[test]
    fn paths_of_one_host_are_found() {
        let bad = format!("see {}me/user/x", "/ho");
        assert_finds(&paths_of_one_host("docs/a.md", &bad), "docs/a.md:1");
        assert_eq!(paths_of_one_host("docs/a.md", "../shared/data and /usr/lib and https://a.b/c"), Findings::new());
    }

    #[test]
    fn the_top_level_is_closed() {
        let good = ["Cargo.toml", "dataplane/src/lib.rs", ".ci/run"].map(String::from);
        assert_eq!(top_level(&good), Findings::new());
        assert_finds(&top_level(&["notes/a.md".into()]), "notes");
    }
}
