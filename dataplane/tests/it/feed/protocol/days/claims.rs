//! `sluice feed protocols` claims exactly what the tests in this folder do.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use crate::support;
use crate::support::command::{sluice, text};

fn claims() -> Vec<Value> {
    let listed = text(&sluice(&["feed", "protocols", "--json"]).stdout);
    listed.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// The text of each test file below `folder`, without white space and comment marks.
fn sources(folder: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(folder).expect("the tests").map(|entry| entry.expect("an entry").path());
    let read = |path: &Path| squeezed(&std::fs::read_to_string(path).expect("text"));
    paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![read(&path)] }).collect()
}

fn squeezed(text: &str) -> String {
    text.replace("//!", "").replace("///", "").replace("//", "").split_whitespace().collect()
}

fn days() -> Vec<String> {
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/feed/protocol/days"))
}

#[test]
fn a_specification_is_claimed_only_if_a_day_is_written_from_it() {
    let days = days();
    for claim in claims() {
        assert_eq!(claim["specification"].is_string(), claim["sections"].is_string(), "{claim}");
        let Some(title) = claim["specification"].as_str() else { continue };
        let day = format!("Day::new({})", claim["name"]);
        let tested = days.iter().any(|file| file.contains(&day) && file.contains(&squeezed(title)));
        assert!(tested, "no test file has {day} and names \"{title}\"");
    }
}

#[test]
fn real_packets_are_claimed_exactly_if_a_test_reads_some() {
    let Some(data) = support::data() else { return };
    // The tests of the framings read every capture in this list.
    let list = std::fs::read_to_string(data.join("framings/MANIFEST.tsv")).expect("the list");
    let rows = list.lines().map(|line| line.split('\t').collect::<Vec<_>>());
    let captured: BTreeSet<&str> =
        rows.filter(|row| row.len() > 2 && !row[2].starts_with("made")).map(|row| row[1]).collect();
    let days = days();
    for claim in claims() {
        let call = format!("real({},", claim["name"]);
        let read =
            captured.contains(claim["name"].as_str().expect("a name")) || days.iter().any(|file| file.contains(&call));
        assert_eq!(claim["real_packets"], read, "{claim}");
    }
}
