//! The commands of the start page that need only files. Each package must run them, and print what the page shows.

use crate::shell;

const PAGE: &str = "docs/start.md";
/// From this heading on, the page needs root and a network.
const END: &str = "\n## Capture live\n";

/// `run` gets a script for `sh -e`, and returns its standard output. The script writes files to its folder.
pub fn check(run: impl FnOnce(&str) -> Result<String, String>) -> Result<(), String> {
    let page = shell::read(&shell::root().join(PAGE))?;
    let (part, _) = page.split_once(END).ok_or_else(|| format!("{PAGE} has no heading {END:?}"))?;
    let blocks = part.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let (commands, shown): (Vec<&str>, Vec<&str>) =
        blocks.flat_map(str::lines).partition(|line| line.starts_with("$ "));
    assert!(!commands.is_empty() && !shown.is_empty(), "{PAGE} has no examples");
    let script: String = commands.iter().map(|line| format!("{} 2>&1\n", &line[2..])).collect();
    let printed = run(&script)?;
    let mut lines = printed.lines();
    match shown.iter().filter(|line| line.trim() != "…").find(|shown| !lines.any(|line| fits(shown, line))) {
        Some(line) => Err(format!("{PAGE} shows \"{line}\", but its commands print:\n{printed}")),
        None => Ok(()),
    }
}

/// `…` stands for any text. The number of spaces does not count.
fn fits(shown: &str, printed: &str) -> bool {
    // The line breaks tie the first and the last part to the ends.
    let plain = |line: &str| format!("\n{}\n", line.split_whitespace().collect::<Vec<_>>().join(" "));
    plain(shown).split('…').try_fold(plain(printed).as_str(), |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_output_fails() {
        assert!(fits("lost  27 …", " lost 27 messages"));
        assert!(!fits("lost 27", "lost 270") && !fits("9 …", "19 messages"));
        assert!(check(|script| Ok(script.into())).is_err());
    }
}
