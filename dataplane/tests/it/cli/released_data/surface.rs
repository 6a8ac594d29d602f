//! Configurations and names of the releases. `cargo xtask released` compares the flags, keys and metrics.

use std::collections::BTreeSet;
use std::path::Path;

use super::{RELEASES, Released};

#[test]
fn released_configurations_are_accepted() {
    for commit in RELEASES {
        let Some(released) = Released::copy(commit) else { return };
        let names = released.names("surface", ".toml");
        assert_eq!(names.len(), 13, "{commit}");
        for name in names {
            let text = std::fs::read_to_string(released.path("surface").join(&name)).expect("reads");
            let mut config =
                sluice::internal::config::parse(&text).unwrap_or_else(|error| panic!("{commit} {name}: {error:?}"));
            // The upgrade step: these examples serve rings to other hosts without a key.
            config.ring.serves.iter_mut().for_each(|serve| serve.insecure = true);
            assert_eq!(sluice::internal::config::check(&config), [], "{commit} {name}");
        }
    }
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
fn c_and_python_have_every_name_of_the_last_release() {
    let [.., commit] = RELEASES;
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
