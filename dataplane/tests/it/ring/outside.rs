//! Programs outside of the workspace that use one small feature of the library: the packages that they must build.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::support;

/// Packages that a program with the feature `ring` builds at most, itself not counted.
const RING_PACKAGES_MAX: usize = 12;
/// The same for `ledger-client`: zstd with what compiles it, the WebSocket header codec with its random numbers, SHA-1, httparse,
/// base64, serde_json, encoding_rs, and the macros behind error types.
const LEDGER_CLIENT_PACKAGES_MAX: usize = 48;

pub fn cargo(folder: &Path) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(folder).env_remove("RUSTFLAGS").env("CARGO_TERM_COLOR", "never");
    command
}

/// Standard output of a command that must succeed.
fn output(command: &mut Command) -> String {
    let output = command.stderr(Stdio::piped()).output().expect("cargo runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Writes the crate of a program. The lock file is the workspace's, so that nothing is asked of a registry.
fn outside_crate(feature: &str) -> tempfile::TempDir {
    let library = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manifest = format!(
        "[package]\nname = \"outside-{feature}\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\n[dependencies]\nsluice = {{ path = \
         {library:?}, default-features = false, features = [{feature:?}] }}\n\n[workspace]\n"
    );

    let folder = tempfile::tempdir().expect("room");
    std::fs::write(folder.path().join("Cargo.toml"), manifest).expect("room");
    std::fs::create_dir(folder.path().join("src")).expect("room");
    std::fs::write(folder.path().join("src/main.rs"), "fn main() {}\n").expect("room");
    std::fs::copy(library.join("../Cargo.lock"), folder.path().join("Cargo.lock")).expect("the workspace's");
    folder
}

#[test]
fn an_outside_consumer_builds_little() {
    let folder = outside_crate("ring");
    let Some(packages) = packages(folder.path(), RING_PACKAGES_MAX) else { return };
    build_scripts_are_tame(folder.path(), &packages);
}

#[test]
fn an_outside_follower_builds_no_kernel_crate() {
    packages(outside_crate("ledger-client").path(), LEDGER_CLIENT_PACKAGES_MAX);
}

/// What the program in `folder` has to build: at most so many packages, and none of the heavy ones. `None` for a user without cargo or
/// without the packages: the test counts as skipped.
fn packages(folder: &Path, most: usize) -> Option<Vec<String>> {
    // Packages that the lock names but that were never fetched cannot be built without a network.
    let tree = ["tree", "--offline", "--edges", "normal,build", "--prefix", "none", "--format", "{p}"];
    let asked = match cargo(folder).args(tree).output() {
        Ok(asked) => asked,
        Err(error) => {
            support::skip(&format!("cargo does not run for this user: {error}"), true);
            return None;
        }
    };
    if String::from_utf8_lossy(&asked.stderr).contains("no matching package") {
        support::skip("this user's cargo has none of the packages: run \"cargo fetch\"", true);
        return None;
    }
    assert!(asked.status.success(), "{}", String::from_utf8_lossy(&asked.stderr));
    let text = String::from_utf8(asked.stdout).expect("text");
    let mut packages: Vec<String> = text.lines().filter_map(|line| line.split(' ').next()).map(String::from).collect();
    packages.sort_unstable();
    packages.dedup();
    packages.retain(|package| !package.starts_with("outside-"));
    let has = |name: &str| packages.iter().any(|package| package == name);
    assert!(has("sluice") && packages.len() <= most, "{} packages: {packages:?}", packages.len());
    for heavy in ["aya", "libxdp-sys", "xsk-rs", "tokio", "io-uring", "nix", "arrow", "parquet", "libbpf-sys"] {
        assert!(!has(heavy), "{heavy} is built for a part that does without");
    }
    Some(packages)
}

/// No build script of the packages calls make or a C compiler: none names the crates and programs that do.
fn build_scripts_are_tame(folder: &Path, packages: &[String]) {
    let text =
        output(cargo(folder).args(["metadata", "--offline", "--format-version=1", "--filter-platform=host-tuple"]));
    let metadata: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let mut scripts = 0;
    for package in metadata["packages"].as_array().expect("a list") {
        if !packages.iter().any(|known| package["name"] == known.as_str()) {
            continue;
        }
        for target in package["targets"].as_array().expect("a list") {
            if target["kind"][0] != "custom-build" {
                continue;
            }
            let path = target["src_path"].as_str().expect("a path");
            let script = std::fs::read_to_string(path).expect("fetched");
            for word in ["cc::", "Command::new(\"make\")", "Command::new(\"cc\")", "cmake", "pkg_config", "bindgen"] {
                assert!(!script.contains(word), "{path} names {word}");
            }
            scripts += 1;
        }
    }
    // libc and the macros' crates have such scripts: that they were found shows that this looks at the right place.
    if scripts == 0 {
        support::skip("no package of the ring has a build script", false);
    }
}
