//! The page bench/results/deep-runs.md: the last run of each part, and the parts that have none.

use crate::shell;

const PAGE: &str = "bench/results/deep-runs.md";

/// Replaces the row of `part`. `parts` names all of them.
pub fn save(parts: &[&str], part: &str, result: &str, minutes: f64) -> Result<(), String> {
    let date = one_line(&shell::output(shell::command("date").args(["-u", "+%Y-%m-%d"]))?);
    let row = format!("| {date} | {part} | {} | {minutes:.1} | {} | {} |", one_line(result), commit(), host());

    let path = shell::root().join(PAGE);
    let earlier = std::fs::read_to_string(&path).unwrap_or_default();
    shell::write(&path, &page(parts, &format!("{earlier}\n{row}")))
}

/// The page with the last row that `rows` has for each part.
fn page(parts: &[&str], rows: &str) -> String {
    let row_of = |part: &str| rows.lines().rfind(|row| row.split(" | ").nth(1) == Some(part));
    let missing = Vec::from_iter(parts.iter().filter(|part| row_of(part).is_none()).map(|part| format!("`{part}`")));
    let missing = match missing.is_empty() {
        true => "Each part has a recorded run.".into(),
        false => format!("**These parts have no recorded run: {}.**", missing.join(", ")),
    };

    let mut text = format!(
        "# Deep runs\n\n\
         `cargo xtask deep` runs the tests that take too long for every change. It writes this page, with the last run of each part.\n\
         `miri` needs nightly Rust. `fuzz` and `seeds` run for a fixed time, so they try fewer inputs on a busy host.\n\n\
         {missing}\n\n\
         | date | part | result | minutes | commit | host |\n\
         | --- | --- | --- | --- | --- | --- |\n"
    );
    text.extend(parts.iter().filter_map(|part| row_of(part)).flat_map(|row| [row, "\n"]));
    text
}

/// The text of a table's cell.
fn one_line(text: &str) -> String {
    text.trim().replace(['|', '\n'], " ")
}

/// The commit under test, and whether other files than the page differ from it.
fn commit() -> String {
    let git = |args: &[&str]| one_line(&shell::output(shell::command("git").args(args)).unwrap_or_default());
    let changes = git(&["status", "--porcelain", "--untracked-files=no", "--", &format!(":!{PAGE}")]);
    git(&["rev-parse", "--short", "HEAD"]) + if changes.is_empty() { "" } else { ", modified" }
}

/// CPUs and kernel of this host.
fn host() -> String {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{cpus} CPUs, Linux {}", release.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_the_last_run_of_each_part_and_names_the_parts_without_one() {
        let [old, other, new] = [
            "| 1 | fuzz | ok | 1.0 | a | h |",
            "| 2 | loom | ok | 0.1 | b | h |",
            "| 3 | fuzz | FAILED | 2.0 | c | h |",
        ];
        let parts = ["loom", "miri", "fuzz", "dist"];

        let earlier = page(&parts, &format!("{old}\n{other}"));
        let text = page(&parts, &format!("{earlier}\n{new}"));

        assert!(text.contains("no recorded run: `miri`, `dist`."), "{text}");
        assert!(text.ends_with(&format!("| --- |\n{other}\n{new}\n")), "{text}");
    }
}
