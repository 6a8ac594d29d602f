//! The number of public items that users see: it may rise only together with a documented example.
//!
//! Hidden items do not count, because the internal crates need them from each other.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use crate::shell;

const LIST: &str = "xtask/src/checks/released/public.txt";
/// The modules that may get new public items.
const MODULES: [&str; 4] = ["ring", "store", "history", "ledger"];

/// Prints the number in the `report` of api_diff.py, and compares it with the list. The files are descriptions by rustdoc.
pub fn check(report: &str, released: &Path, now: &Path) -> Result<(), String> {
    let count = |which| count(report, which).ok_or("api_diff.py has printed no number of items");
    let (all, documented) = (count("; all ")?, count(" not hidden ")?);
    println!("public items: {all}, of which {documented} are not hidden");
    let list = shell::read(&shell::root().join(LIST))?;
    judge(&list, documented, || Ok(&with_example(&read(now)?) - &with_example(&read(released)?)))
}

fn count(report: &str, which: &str) -> Option<u64> {
    let line = report.lines().find(|line| line.starts_with("new:") && line.contains(which))?;
    line.split_once("'items': ")?.1.split([',', '}']).next()?.parse().ok()
}

/// The list must end with `count`, and each rise in it must name another one of the new examples.
fn judge(
    list: &str,
    count: u64,
    new_examples: impl FnOnce() -> Result<BTreeSet<String>, String>,
) -> Result<(), String> {
    let (mut last, mut rises) = (None, Vec::new());
    for line in list.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let (number, name) = line.split_once(' ').unwrap_or((line, ""));
        let number: u64 = number.parse().map_err(|_| format!("{LIST}: \"{line}\" does not begin with a number"))?;
        if last.replace(number).is_some_and(|before| number > before) {
            rises.push((line, name));
        }
    }
    // Reading the descriptions takes seconds.
    let mut examples = if rises.is_empty() { BTreeSet::new() } else { new_examples()? };
    if let Some((line, _)) = rises.iter().find(|(_, name)| !examples.remove(*name)) {
        let modules = MODULES.join(", ");
        return Err(format!("{LIST}: \"{line}\" is a rise, but names no item with a new example in {modules}"));
    }
    match last.ok_or(format!("{LIST} has no number"))? {
        last if count > last => Err(format!(
            "the public items rose from {last} to {count}: make the new ones pub(crate) or hidden, or add an example and a line in {LIST}"
        )),
        last if count < last => Err(format!("the public items fell from {last} to {count}: add \"{count}\" to {LIST}")),
        _ => Ok(()),
    }
}

fn read(file: &Path) -> Result<Value, String> {
    serde_json::from_str(&shell::read(file)?).map_err(|error| format!("{}: {error}", file.display()))
}

/// The names of the documented items that have an example which `cargo test` runs.
fn with_example(library: &Value) -> BTreeSet<String> {
    let exported = exported(library);
    let is_offered = |(id, item): &(&String, &Value)| {
        let module = library["paths"][id]["path"][1].as_str().unwrap_or_default();
        item["crate_id"] == 0
            && (MODULES.contains(&module) || exported.contains(&&item["id"]))
            && !item["attrs"].to_string().contains("hidden")
    };
    let items = library["index"].as_object().into_iter().flatten().filter(is_offered).map(|(_, item)| item);
    let items = items.filter(|item| item["docs"].as_str().is_some_and(has_example));
    items.filter_map(|item| item["name"].as_str().map(String::from)).collect()
}

/// The ids of the items that one of [`MODULES`] exports at its top with `pub use`. A private module can define them.
fn exported(library: &Value) -> Vec<&Value> {
    let inside = |module: &Value| {
        let ids = module["inner"]["module"]["items"].as_array().into_iter().flatten();
        ids.map(|id| &library["index"][id.to_string()]).collect::<Vec<_>>()
    };
    let top = inside(&library["index"][library["root"].to_string()]).into_iter();
    let modules = top.filter(|module| MODULES.iter().any(|name| module["name"] == *name));
    modules.flat_map(inside).map(|item| &item["inner"]["use"]["id"]).filter(|id| !id.is_null()).collect()
}

fn has_example(docs: &str) -> bool {
    let fences = docs.lines().filter_map(|line| line.trim().strip_prefix("```"));
    fences.step_by(2).any(|language| matches!(language, "" | "rust"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_number_rises_only_with_a_new_example() {
        let judged = |list, count| judge(list, count, || Ok(["Reader".to_string()].into())).err().unwrap_or_default();
        assert_eq!(judged("# a comment\n10\n", 10), "");
        assert_eq!(judged("10\n8\n12 Reader\n", 12), "");
        assert!(judged("10\n", 11).contains("rose from 10 to 11"));
        assert!(judged("10\n", 9).contains("fell from 10 to 9"));
        assert!(judged("10\n11\n", 11).contains("\"11\" is a rise"));
        assert!(judged("10\n11 Writer\n", 11).contains("\"11 Writer\" is a rise"));
        assert!(judged("10\n11 Reader\n12 Reader\n", 12).contains("\"12 Reader\" is a rise"));
    }

    #[test]
    fn an_example_counts_if_it_runs_and_users_see_it() {
        let item = |name, docs, attrs| json!({"name": name, "docs": docs, "attrs": [attrs], "crate_id": 0});
        let path = |module| json!({"path": ["sluice", module, "Name"]});
        let library = json!({
            "index": {
                "1": item("Runs", "```toml\na\n```\n```\nb\n```", ""),
                "2": item("DoesNotRun", "```no_run\na\n```\n```text\nb\n```", ""),
                "3": item("Hidden", "```\na\n```", "#[doc(hidden)]"),
                "4": item("OfTheProgram", "```\na\n```", ""),
            },
            "paths": {"1": path("ring"), "2": path("ring"), "3": path("ring"), "4": path("cli")},
        });
        assert_eq!(with_example(&library), ["Runs".to_string()].into());
    }
}
