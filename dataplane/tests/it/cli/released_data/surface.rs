//! Configurations and names of the releases.

use super::{FIRST, Released, SECOND, THIRD};

#[test]
fn released_configurations_are_accepted() {
    for commit in [FIRST, SECOND, THIRD] {
        let Some(released) = Released::copy(commit) else { return };
        let names = released.names("surface", ".toml");
        assert_eq!(names.len(), 13, "{commit}");
        for name in names {
            let text = std::fs::read_to_string(released.path("surface").join(&name)).expect("reads");
            let config = sluice::config::parse(&text).unwrap_or_else(|error| panic!("{commit} {name}: {error:?}"));
            assert_eq!(sluice::config::check(&config), [], "{commit} {name}");
        }
    }
}

/// `cargo xtask surface --check` compares the list with the program. But a commit can delete a line from both.
#[test]
fn the_list_of_names_has_every_released_line() {
    [SECOND, THIRD].into_iter().for_each(has_every_line_of);
}

fn has_every_line_of(commit: &str) {
    let Some(released) = Released::copy(commit) else { return };
    let today: std::collections::HashSet<&str> =
        include_str!("../../../../../docs/reference/surface.txt").lines().collect();
    let list = std::fs::read_to_string(released.path("surface/surface.txt")).expect("reads");
    // An argument or a key that has become optional breaks no command line and no file.
    let is_optional = |line: &str| {
        let rest = line.strip_suffix(": required").or_else(|| line.strip_suffix(", required"));
        rest.is_some_and(|line| today.contains(line))
    };
    // The one default that has changed on purpose: a core that only records naps. docs/operating/upgrade.md has it.
    let is_idle =
        |line: &str| line == "key core[].idle: string, default \"park\"" && today.contains("key core[].idle: string");
    let is_there = |line: &str| today.contains(line) || is_optional(line) || is_idle(line);
    let missing: Vec<&str> = list.lines().filter(|line| !line.starts_with('#') && !is_there(line)).collect();
    assert_eq!(missing, [""; 0], "{commit}");
}
