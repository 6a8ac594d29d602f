//! Finds the line of a wrong entry in `groups`. Such a list can have hundreds of entries.

use std::path::Path;

use serde::Deserialize;
use sluice_runtime::config::read::text;
use sluice_runtime::config::{self, Finding};
use toml::Spanned;

/// The part of a configuration that leads to the groups.
#[derive(Deserialize)]
struct File {
    feed: Vec<Feed>,
}

#[derive(Deserialize)]
struct Feed {
    name: String,
    #[serde(default)]
    side: Vec<Side>,
}

#[derive(Deserialize)]
struct Side {
    name: String,
    #[serde(default)]
    groups: Vec<Spanned<String>>,
}

/// Adds the line to each finding about a wrong entry. A pipe cannot be read again, so its findings stay as they are.
pub(super) fn add(path: &Path, findings: &mut [Finding]) {
    let Some(text) = path.is_file().then(|| text::read(path).ok()).flatten() else { return };
    let Ok(file) = toml::from_str::<File>(&text) else { return };
    for (feed, side) in file.feed.iter().flat_map(|feed| feed.side.iter().map(move |side| (feed, side))) {
        let key = format!("feed \"{}\" side \"{}\": groups", feed.name, side.name);
        // The findings have the order of the entries.
        let mut rest = findings.iter_mut().filter(|finding| finding.key == key);
        for entry in side.groups.iter().filter(|entry| config::group(entry.get_ref()).is_none()) {
            let quoted = format!("\"{}\" ", entry.get_ref());
            let Some(finding) = rest.find(|finding| finding.what.starts_with(&quoted)) else { break };
            let line = text.bytes().take(entry.span().start).filter(|byte| *byte == b'\n').count() + 1;
            finding.what = format!("line {line}: {}", finding.what);
        }
    }
}
