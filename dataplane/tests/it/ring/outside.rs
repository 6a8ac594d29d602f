//! A program outside of the workspace that uses the library only for its rings: the packages that it must build.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support;

/// Packages that such a program builds at most, itself not counted.
const PACKAGES_MAX: usize = 12;

const PROGRAM: &str = r#"
use sluice::ring::{ConsumerSettings, RingConsumer, RingProducer, RingSettings, StartAt};

fn main() {
    let path = std::path::PathBuf::from(std::env::args().nth(1).expect("a path"));
    let settings = RingSettings { capacity: 8, ..RingSettings::default() };
    let mut producer = RingProducer::<[u64; 7]>::create(&path, &settings).expect("a ring");
    let mut reader = RingConsumer::<[u64; 7]>::open(&path, StartAt::Oldest, &ConsumerSettings::default()).expect("it");
    producer.push(&[5; 7]);
    println!("{:?}", reader.try_recv());
}
"#;

pub fn cargo(folder: &Path) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(folder).env_remove("RUSTFLAGS").env("CARGO_TERM_COLOR", "never");
    // CI sets it for the test harness. With it, build scripts would run again.
    command.env_remove("RUSTC_BOOTSTRAP");
    command
}

/// Standard output of a command that must succeed.
fn output(command: &mut Command) -> String {
    let output = command.stderr(Stdio::piped()).output().expect("cargo runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Writes the program's crate; the lock file is the workspace's, so that nothing is asked of a registry.
pub fn write_crate(folder: &Path, library: &Path, feature: &str, program: &str) {
    let manifest = format!(
        "[package]\nname = \"outside-{feature}\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\n[dependencies]\nsluice = {{ path = \
         {library:?}, default-features = false, features = [{feature:?}] }}\n\n[workspace]\n"
    );
    std::fs::write(folder.join("Cargo.toml"), manifest).expect("room");
    std::fs::create_dir(folder.join("src")).expect("room");
    std::fs::write(folder.join("src/main.rs"), program).expect("room");
    std::fs::copy(library.join("../Cargo.lock"), folder.join("Cargo.lock")).expect("the workspace's");
}

/// Runs a cargo command that compiles `program`, and returns its standard output. `None`: the test counts as skipped.
///
/// The first build takes minutes. So the names of these tests begin with `cargo_builds`, and a filter can select them.
pub fn build(feature: &str, program: &str, command: &[&str]) -> Option<String> {
    let (library, scratch) = (Path::new(env!("CARGO_MANIFEST_DIR")), Path::new(env!("CARGO_TARGET_TMPDIR")));
    // The same folder each time: cargo keeps results for each path.
    let folder = scratch.join("outside").join(feature);
    _ = std::fs::remove_dir_all(&folder);
    if let Err(error) = std::fs::create_dir_all(&folder) {
        support::skip(&format!("this user cannot write to the target folder: {error}"), true);
        return None;
    }
    write_crate(&folder, library, feature, program);
    add_profiles(&folder, library);
    if !cargo(&folder).args(["tree", "--offline", "--quiet"]).output().is_ok_and(|tree| tree.status.success()) {
        support::skip("this user has no cargo, or not all packages: run \"cargo fetch\"", true);
        return None;
    }
    // The workspace's own target folder has most dependencies already.
    let target = scratch.parent().expect("a folder in the target folder");
    let done = cargo(&folder).args(["--offline", "--quiet"]).args(command).env("CARGO_TARGET_DIR", target).output();
    let done = done.expect("cargo runs");
    // A build with all features does not show the warnings of a single one.
    let messages = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && !messages.contains("warning:"), "{feature}: {messages}");
    Some(String::from_utf8(done.stdout).expect("text"))
}

/// The workspace's profiles: with others every dependency would be built again.
fn add_profiles(folder: &Path, library: &Path) {
    let read = |path: PathBuf| std::fs::read_to_string(path).expect("a manifest");
    let mut workspace: toml::Table = read(library.join("../Cargo.toml")).parse().expect("TOML");
    workspace.retain(|key, _| key == "profile");
    // Our own crates are built again in any case, and need no optimisation here.
    let packages = workspace["profile"]["dev"]["package"].as_table_mut().expect("a table");
    packages.retain(|name, _| !name.starts_with("sluice"));
    let manifest = read(folder.join("Cargo.toml")) + "\n" + &workspace.to_string();
    std::fs::write(folder.join("Cargo.toml"), manifest).expect("room");
}

#[test]
fn an_outside_consumer_builds_little() {
    let library = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let folder = tempfile::tempdir().expect("room");
    write_crate(folder.path(), &library, "ring", PROGRAM);
    let Some(packages) = packages(folder.path(), PACKAGES_MAX) else { return };
    build_scripts_are_tame(folder.path(), &packages);
}

#[test]
#[ignore = "builds the library again: cargo xtask verify outside"]
fn cargo_builds_an_outside_consumer() {
    let ring = support::ring::mirrors::Shm::new("outside");
    let Some(program) = build("ring", PROGRAM, &["run", "--", ring.text()]) else { return };
    assert_eq!(program.trim(), "Some([5, 5, 5, 5, 5, 5, 5])");
}

/// What the program in `folder` has to build: at most so many packages, and none of the heavy ones. `None` for a user without cargo or
/// without the packages: the test counts as skipped.
pub fn packages(folder: &Path, most: usize) -> Option<Vec<String>> {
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
