//! The layers of the store: each of its folders uses only lower ones, so it can be read without those above it.
//!
//! The check of circles cannot see this alone. It allows each use of a parent, and `lib.rs` exports items of all layers.

use std::collections::HashMap;

use super::circles::{Module, module, target};
use super::source::{self, Token};
use super::{File, Findings};

const SOURCES: &str = "dataplane/crates/store/src";

/// The modules at the root, from the top down. `lib.rs` and docs/architecture.md give their jobs.
const LAYERS: &[&str] = &[
    "worker",
    "repair",
    "write",
    "archive",
    "salvage",
    "read",
    "prune",
    "coverage",
    "retention",
    "block",
    "parts",
    "segments",
    "headers",
    "streams",
    "cause",
    "error",
    "threads",
];

pub fn check(files: &[File]) -> Findings {
    let sources = Vec::from_iter(files.iter().filter_map(|file| Some((file, module(&file.name)?))));
    let text_of = |path: &[&str]| sources.iter().find(|(_, module)| module == path).map_or("", |(file, _)| &file.text);
    let exports = exports(text_of(&[SOURCES]));
    let mut findings = Vec::new();
    for (file, from) in &sources {
        let Some(own) = name_in_store(from) else { continue };
        let Some(own_layer) = layer(own) else {
            findings.push(format!("{}: \"{own}\" is no layer of the store: move the file into one", file.name));
            continue;
        };
        let tokens = without_visibility(&source::without_tests(&source::tokens(&file.text)));
        for used in source::paths(&tokens) {
            let Some(to) = target(from, &used.segments) else { continue };
            if to == [SOURCES] || name_in_store(&to) == Some("self") {
                findings.push(format!("{}:{}: import the crate's items by their names", file.name, used.line));
            }
            let used_layer = name_in_store(&to).and_then(|name| layer(name).or(exports.get(name).copied()));
            if let Some(higher) = used_layer.filter(|&used_layer| used_layer < own_layer) {
                findings.push(format!(
                    "{}:{}: \"{own}\" may not use \"{}\", which is above it: move what both need down",
                    file.name, used.line, LAYERS[higher]
                ));
            }
        }
    }
    findings
}

/// `tokens` without the path in each `pub(in path)`, which uses nothing.
fn without_visibility(tokens: &[Token]) -> Vec<Token> {
    let mut is_inside = false;
    let mut kept = Vec::new();
    for pair in tokens.windows(2) {
        is_inside = (pair[0].text == "(" && pair[1].text == "in") || (is_inside && pair[0].text != ")");
        kept.extend((!is_inside).then(|| pair[0].clone()));
    }
    kept.extend(tokens.last().cloned());
    kept
}

/// The first name of a path in the store's crate.
fn name_in_store(path: &Module) -> Option<&str> {
    match &path[..] {
        [sources, name, ..] if sources == SOURCES => Some(name),
        _ => None,
    }
}

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == name)
}

/// The layer of each name that `lib.rs` imports, also under another name.
fn exports(text: &str) -> HashMap<String, usize> {
    let tokens = source::tokens(text);
    let mut exports = HashMap::new();
    for path in source::paths(&tokens) {
        let inside = path.segments.iter().find(|segment| !matches!(segment.as_str(), "self" | "crate"));
        if let Some((layer, name)) = inside.and_then(|name| layer(name)).zip(path.segments.last()) {
            exports.insert(name.clone(), layer);
        }
    }
    for (name, other_name) in renamed(&tokens) {
        if let Some(&layer) = exports.get(name) {
            exports.insert(other_name.into(), layer);
        }
    }
    exports
}

/// The two names of each `name as other_name`.
fn renamed(tokens: &[Token]) -> impl Iterator<Item = (&str, &str)> {
    tokens.windows(3).filter(|words| words[1].text == "as").map(|words| (&words[0].text[..], &words[2].text[..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(name: &str, text: &str) -> Findings {
        let root = "pub use read::reader::{Reader, list as readers}; pub use self::error::StoreError;";
        let file = |name: &str, text: &str| File { name: format!("{SOURCES}/{name}"), text: text.into() };
        check(&[file("lib.rs", root), file(name, text)])
    }

    #[test]
    fn a_folder_may_use_itself_and_lower_ones() {
        let text = "use super::Answer; use crate::{Reader, StoreError, coverage::Span}; use sluice_base::sys::file;";
        assert_eq!(findings("parts.rs", "pub(in crate::read) fn f() {}"), Findings::new());
        assert_eq!(findings("read/query.rs", text), Findings::new());
    }

    #[test]
    fn a_higher_folder_is_found_by_each_path() {
        let expected = format!(
            "{SOURCES}/parts.rs:1: \"parts\" may not use \"read\", which is above it: move what both need down"
        );
        for text in [
            "use crate::read::query::Query;",
            "use super::read;",
            "pub use crate::Reader;",
            "use crate::{StoreError, Reader};",
            "fn f() { crate::readers() }",
        ] {
            assert_eq!(findings("parts.rs", text), [&expected[..]], "{text}");
        }
    }

    #[test]
    fn a_path_that_hides_its_layer_is_found() {
        for text in ["use crate::{self as store};", "use crate::{self, StoreError};"] {
            assert_eq!(findings("parts.rs", text).len(), 1, "{text}");
        }
    }

    #[test]
    fn a_new_module_beside_the_layers_is_found() {
        assert!(findings("extra.rs", "")[0].contains("\"extra\" is no layer of the store"));
    }
}
