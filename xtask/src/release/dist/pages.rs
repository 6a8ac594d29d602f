//! Packs the documents. They keep the folders of the repository, so that their links work.

use std::path::{Path, PathBuf};

use super::tree::Tree;
use crate::shell;

/// The folder of the documents.
pub const FOLDER: &str = "usr/share/doc/sluice";

/// Files outside of docs/ that documents link to.
const PAGES: [&str; 11] = [
    "README.md",
    "CHANGELOG.md",
    "deploy/README.md",
    "deploy/Containerfile",
    "deploy/kubernetes/ledger-relay.yaml",
    "bench/README.md",
    "bench/ledger-two-hosts.md",
    "bench/peers.md",
    "bench/nic/README.md",
    "dataplane/crates/history/src/tables/schema/iex.xml",
    "dataplane/crates/history/src/tables/schema/itch.xml",
];

/// Folders that are packed completely: documents, benchmark records and example programs.
const FOLDERS: [&str; 3] = ["docs", "bench/results", "examples"];

/// Links to what the package has in another place.
const ELSEWHERE: [(&str, &str); 2] =
    [("config", "../../sluice/config"), ("deploy/prometheus", "../../../sluice/prometheus")];

pub fn put(tree: &Tree) -> Result<(), String> {
    let root = shell::root();
    let mut files: Vec<PathBuf> = PAGES.iter().map(|page| root.join(page)).collect();
    for folder in FOLDERS {
        files_below(&root.join(folder), &mut files)?;
    }
    for file in files {
        let inside = file.trim_prefix(&root).display().to_string();
        tree.put(&file, &format!("{FOLDER}/{inside}"), 0o644)?;
    }
    ELSEWHERE.iter().try_for_each(|(inside, target)| tree.link(target, &format!("{FOLDER}/{inside}")))
}

/// Returns an error with all relative links that lead to no file.
pub fn check(tree: &Tree) -> Result<(), String> {
    let folder = tree.path(FOLDER);
    let mut files = Vec::new();
    files_below(&folder, &mut files)?;
    let mut broken = Vec::new();
    for page in files.iter().filter(|file| file.extension().is_some_and(|ending| ending == "md")) {
        let text = std::fs::read_to_string(page).map_err(|error| format!("{}: {error}", page.display()))?;
        let beside = page.parent().unwrap_or(&folder);
        let nowhere = links(&text).filter(|link| !beside.join(link).exists());
        broken.extend(nowhere.map(|link| format!("{}: {link}", page.trim_prefix(&folder).display())));
    }
    match broken.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "broken links in the packed documents (xtask/src/release/dist/pages.rs): {}",
            broken.join("; ")
        )),
    }
}

/// The files in the relative links of a Markdown text.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target);
    let files = targets.filter(|target| !target.contains("://") && !target.contains(char::is_whitespace));
    files.filter_map(|target| target.split('#').next()).filter(|file| !file.is_empty())
}

/// All files below a folder, sorted. Does not follow symbolic links.
fn files_below(folder: &Path, files: &mut Vec<PathBuf>) -> Result<(), String> {
    let message = |error: std::io::Error| format!("{}: {error}", folder.display());
    let entries = std::fs::read_dir(folder).map_err(message)?.collect::<Result<Vec<_>, _>>().map_err(message)?;
    let mut paths: Vec<PathBuf> = entries.into_iter().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths.into_iter().filter(|path| !path.is_symlink()) {
        match path.is_dir() {
            true => files_below(&path, files)?,
            false => files.push(path),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::manifest::Metadata;
    use super::*;

    /// An empty tree, with the temporary folder that contains it.
    fn tree() -> (tempfile::TempDir, Tree) {
        let folder = tempfile::tempdir().expect("a folder");
        let tree = Tree::new(folder.path().join("tree")).expect("an empty folder");
        (folder, tree)
    }

    #[test]
    fn links_are_found() {
        let text = "[a](b.md), [c](../d/e.md#f), [g](#here), [h](https://i/j), `x[1](y z)`, [k](l.json)";
        assert_eq!(links(text).collect::<Vec<_>>(), ["b.md", "../d/e.md", "l.json"]);
    }

    #[test]
    fn every_link_of_a_packed_document_leads_somewhere() {
        let (_folder, tree) = tree();
        for asset in Metadata::read().expect("the table").assets().expect("the files") {
            tree.put(&asset.source, &asset.dest, asset.mode).expect("copies");
        }
        put(&tree).expect("packs");
        assert_eq!(check(&tree), Ok(()));
        let there = tree.path(FOLDER);
        for page in ["docs/troubleshoot.md", "docs/reference/doctor.md", "config/default.toml"] {
            assert!(there.join(page).is_file(), "{page}");
        }
    }

    #[test]
    fn a_link_that_leads_nowhere_is_told_with_its_page() {
        let (_folder, tree) = tree();
        tree.write(&format!("{FOLDER}/docs/a.md"), "[b](b.md) [c](../c.md#d) [a](a.md)", 0o644).expect("writes");
        let message = check(&tree).expect_err("two of them");
        assert!(message.ends_with("docs/a.md: b.md; docs/a.md: ../c.md"), "{message}");
    }
}
