//! The reference page of the doctor: a heading for each rule, and the tables of drivers.
//!
//! `doctor_page.toml` has the text of each rule. It does not repeat the reason and the fix, which the doctor prints.

use std::collections::BTreeMap;

use sluice_base::sys::xdp::drivers::{DRIVERS, DriverFacts, DriverRow, Release};
use sluice_base::sys::xdp::frame_size::working_mtu;
use sluice_host::doctor::drivers::{DriverBug, KNOWN_BAD};
use sluice_host::doctor::findings::rules;

pub(super) fn markdown() -> String {
    format!(
        include_str!("doctor_page.txt"),
        checks = checks(),
        drivers = DRIVERS.iter().map(driver).collect::<String>(),
        bugs = KNOWN_BAD.iter().map(bug).collect::<String>(),
    )
}

/// The texts by topic, then by the rest of the rule's id.
fn texts() -> BTreeMap<String, BTreeMap<String, String>> {
    toml::from_str(include_str!("doctor_page.toml")).expect("a test reads it")
}

fn checks() -> String {
    let (texts, mut page, mut topic) = (texts(), String::new(), "");
    for rule in rules() {
        let of_topic = &texts[rule.topic()];
        if rule.topic() != topic {
            topic = rule.topic();
            page += &format!("\n## {}\n", of_topic["title"]);
        }
        page += &format!("\n### {}\n\n{}\n", rule.id, of_topic[&rule.id[topic.len() + 1..]]);
    }
    page
}

fn driver(row: &DriverRow) -> String {
    let name = row.note.name;
    let facts = DriverFacts { name: name.into(), ..DriverFacts::default() };
    let bytes = if facts.is_safe_with_small_chunks() { 2_048 } else { 4_096 };
    let since = |kernel: Option<Release>| kernel.map_or("–".into(), |(major, minor)| format!("{major}.{minor}"));
    let (zero_copy, multi_buffer) = (since(row.note.zero_copy_since), since(row.note.multi_buffer_since));
    format!("| `{name}` | {bytes} | {} | {zero_copy} | {multi_buffer} | `{}` |\n", working_mtu(name), row.function)
}

fn bug(bug: &DriverBug) -> String {
    let origin = if bug.out_of_tree { ", the vendor's module" } else { "" };
    let kernels = match (bug.from, bug.before) {
        ((0, 0), (u32::MAX, _)) => "all".into(),
        ((major, minor), (u32::MAX, _)) => format!("from {major}.{minor}"),
        (from, before) => format!("from {}.{}, before {}.{}", from.0, from.1, before.0, before.1),
    };
    format!("| `{}`{origin} | {kernels} | {} | {} |\n", bug.driver, bug.what, bug.told_in)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_rule_has_a_text_and_each_text_a_rule() {
        let texts = texts();
        let ids = texts.iter().flat_map(|(topic, texts)| texts.keys().map(move |name| format!("{topic}.{name}")));
        let ids: BTreeSet<String> = ids.filter(|id| !id.ends_with(".title")).collect();
        assert_eq!(ids, rules().map(|rule| rule.id.to_string()).collect());
    }
}
