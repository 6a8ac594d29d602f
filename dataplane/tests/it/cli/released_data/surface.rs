//! Configurations and names of the releases.

use std::collections::BTreeSet;
use std::path::Path;

use super::{FIRST, RELEASES, Released, SECOND};

/// The released lines whose defaults have changed on purpose, and their present form. CHANGELOG.md has each of them.
const NEW_DEFAULTS: [(&str, &str); 4] = [
    // A core that only records naps.
    ("key core[].idle: string, default \"park\"", "key core[].idle: string"),
    // A feed's ring must outlast a mirror's repair or reconnection.
    (
        "flag sluice ring play --capacity: takes a value, default 65536",
        "flag sluice ring play --capacity: takes a value",
    ),
    (
        "key ring.mirror[].reconnect: string, default \"500ms\", min 1ms, max 1day",
        "key ring.mirror[].reconnect: string, default \"10ms\", min 1ms, max 1day",
    ),
    // A mirror on a long link must outlast a pause of its CPU.
    (
        "key ring.mirror[].receive_buffer: integer, string, default \"8MiB\", min 0",
        "key ring.mirror[].receive_buffer: integer, string, default \"64MiB\", min 0",
    ),
];

#[test]
fn released_configurations_are_accepted() {
    for commit in RELEASES {
        let Some(released) = Released::copy(commit) else { return };
        let names = released.names("surface", ".toml");
        assert_eq!(names.len(), 13, "{commit}");
        for name in names {
            let text = std::fs::read_to_string(released.path("surface").join(&name)).expect("reads");
            let config =
                sluice::internal::config::parse(&text).unwrap_or_else(|error| panic!("{commit} {name}: {error:?}"));
            assert_eq!(sluice::internal::config::check(&config), [], "{commit} {name}");
        }
    }
}

/// `cargo xtask surface --check` compares the list with the program. But a commit can delete a line from both.
#[test]
fn the_list_of_names_has_every_released_line() {
    RELEASES.into_iter().filter(|commit| *commit != FIRST).for_each(has_every_line_of);
}

fn has_every_line_of(commit: &str) {
    let Some(released) = Released::copy(commit) else { return };
    let today: std::collections::HashSet<&str> =
        include_str!("../../../../../docs/reference/surface.txt").lines().collect();
    let list = std::fs::read_to_string(released.path("surface/surface.txt")).expect("reads");
    // An argument or a key that has become optional breaks no command line and no file.
    let is_optional =
        |line: &str| today.contains(line.trim_end_matches(": required").replace(", required", "").as_str());
    let has_new_default = |line: &str| NEW_DEFAULTS.iter().any(|(old, new)| line == *old && today.contains(new));
    let is_there = |line: &str| today.contains(line) || is_optional(line) || has_new_default(line);
    let missing: Vec<&str> = list.lines().filter(|line| !line.starts_with('#') && !is_there(line)).collect();
    assert_eq!(missing, [""; 0], "{commit}");
}

/// The functions, types and constants that the code of C headers names.
fn c_names(include: &Path) -> BTreeSet<String> {
    let headers = std::fs::read_dir(include.join("sluice")).expect("a folder");
    let text: String =
        headers.map(|entry| std::fs::read_to_string(entry.expect("a file").path()).expect("reads")).collect();
    let code = text.split("/*").map(|part| part.split_once("*/").map_or(part, |(_, code)| code));
    let words = code.flat_map(|code| code.split(|letter: char| !letter.is_alphanumeric() && letter != '_'));
    words.filter(|word| word.to_lowercase().starts_with("sluice_")).map(String::from).collect()
}

/// The names in `__all__`, and the members of `Message`, the one class that the package exports from Rust.
fn python_names(package: &Path) -> BTreeSet<String> {
    let [exports, native] =
        ["__init__.py", "_native.pyi"].map(|name| std::fs::read_to_string(package.join(name)).expect("reads"));
    let all = exports.split_once("__all__").expect("a list").1.split('"').skip(1).step_by(2);
    let message = native.split("\nclass ").find(|class| class.starts_with("Message:")).expect("the class");
    let members = message.split(" def ").skip(1).filter_map(|rest| rest.split('(').next());
    all.map(String::from).chain(members.map(|name| format!("Message.{name}"))).collect()
}

#[test]
fn c_and_python_have_every_released_name() {
    RELEASES.into_iter().filter(|commit| ![FIRST, SECOND].contains(commit)).for_each(c_and_python_have_the_names_of);
}

fn c_and_python_have_the_names_of(commit: &str) {
    let Some(released) = Released::copy(commit) else { return };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let before = &c_names(&released.path("surface/include")) | &python_names(&released.path("surface"));
    let today = &c_names(&root.join("include")) | &python_names(&root.join("python/sluice"));
    assert!(
        ["sluice_store_open", "Writer", "Message.sequence"].iter().all(|name| before.contains(*name)),
        "{before:?}"
    );
    assert_eq!(&before - &today, BTreeSet::new(), "{commit}");
}
