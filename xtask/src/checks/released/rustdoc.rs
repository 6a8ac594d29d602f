//! Describes the library of each release and of today as JSON.
//!
//! It starts rustdoc itself, with the dependencies that clippy has checked. `cargo rustdoc` would build them again for two reasons:
//! it chooses other features, and build scripts run again when `RUSTC_BOOTSTRAP` changes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::joined;
use crate::checks::lint;
use crate::release::earlier::{self, RELEASES};
use crate::{shell, tools};

/// The name of the working tree among the commits.
pub const TODAY: &str = "today";

/// The description of a release or of [`TODAY`], after [`describe`].
pub fn file(name: &str) -> PathBuf {
    folder(name).join("sluice.json")
}

fn folder(name: &str) -> PathBuf {
    shell::target_folder().join("released/json").join(name)
}

/// Describes today's library, and each release that has no current description.
pub fn describe() -> Result<(), String> {
    let dependencies = dependencies()?;
    // The names of the dependencies' files have a hash of their version and of the compiler.
    let inputs = format!("{dependencies:?}{}", include_str!("joined.rs"));
    for commit in RELEASES {
        tools::make_once(&folder(commit), &inputs, || {
            let sources = folder(commit).join("sources");
            earlier::unpack(commit, &sources)?;
            rustdoc(commit, &sources, &dependencies)
        })?;
    }
    shell::empty_folder(&folder(TODAY))?;
    rustdoc(TODAY, &shell::root(), &dependencies)
}

/// Describes the library in the project `root` with all features, and with its hidden items.
fn rustdoc(name: &str, root: &Path, dependencies: &[OsString]) -> Result<(), String> {
    let package = root.join("dataplane");
    let out = folder(name);
    let manifest: toml::Table =
        shell::read(&package.join("Cargo.toml"))?.parse().map_err(|error| format!("Cargo.toml of {name}: {error}"))?;
    let features = manifest.get("features").and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys);
    // It must belong to the compiler that has checked the dependencies.
    let beside_cargo = std::env::var_os("CARGO").map(|cargo| Path::new(&cargo).with_file_name("rustdoc"));
    let mut rustdoc = shell::command(beside_cargo.filter(|path| path.is_file()).unwrap_or("rustdoc".into()));
    rustdoc.env("RUSTC_BOOTSTRAP", "1").env("CARGO_MANIFEST_DIR", &package);
    rustdoc.env("CARGO_PKG_VERSION", "0.0.0").env("CARGO_PKG_DESCRIPTION", "");
    rustdoc.args(["--edition=2024", "--crate-type=lib", "--crate-name=sluice", "--cap-lints=allow"]);
    rustdoc.args(["-Zunstable-options", "--output-format=json", "--document-hidden-items"]);
    rustdoc.args(features.map(|feature| format!("--cfg=feature=\"{feature}\""))).args(dependencies);
    let library =
        if package.join("crates").is_dir() { joined::write(&package, &out)? } else { package.join("src/lib.rs") };
    match shell::counted(rustdoc.arg(library).arg("--out-dir").arg(&out).status()) {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("rustdoc failed for the library of {name} ({status})")),
        Err(error) => Err(format!("cannot start rustdoc: {error}")),
    }
}

/// The flags that name what today's crates and their tests depend on. The releases use nothing else.
fn dependencies() -> Result<Vec<OsString>, String> {
    // `cargo xtask lint` shares this build. A lint fails it, but the dependencies come first.
    let mut clippy = lint::clippy_command(&["--all-targets", "--message-format=json"]);
    clippy.stderr(std::process::Stdio::inherit());
    let messages = shell::counted(clippy.output()).map_err(|error| format!("cannot start cargo: {error}"))?.stdout;
    let artifacts: Vec<Value> = serde_json::Deserializer::from_slice(&messages).into_iter().flatten().collect();
    let mut metadata =
        shell::cargo(&["metadata", "--format-version=1", "--all-features", "--filter-platform=host-tuple"]);
    let metadata: Value =
        serde_json::from_str(&shell::output(&mut metadata)?).map_err(|error| format!("cargo metadata: {error}"))?;
    let is_ours = |id: &Value| list(&metadata["workspace_members"]).any(|member| member == id);
    let ours = list(&metadata["resolve"]["nodes"]).filter(|node| is_ours(&node["id"]));
    let others = ours.flat_map(|node| list(&node["deps"])).filter(|dependency| !is_ours(&dependency["pkg"]));
    let by_name: BTreeMap<&str, &Value> =
        others.filter_map(|dependency| Some((dependency["name"].as_str()?, &dependency["pkg"]))).collect();
    let mut flags = Vec::new();
    for (name, id) in by_name {
        let mut of_package = artifacts.iter().filter(|artifact| artifact["package_id"] == *id);
        let file = of_package.find_map(checked_file).ok_or(format!("clippy has not checked the dependency {name}"))?;
        if flags.is_empty() {
            flags.extend(["-L".into(), file.parent().unwrap_or(file).into()]);
        }
        flags.push(format!("--extern={name}={}", file.display()).into());
    }
    Ok(flags)
}

/// The file of a checked library or of a built macro. Libraries for build scripts have other features, and also an `.rlib`.
fn checked_file(artifact: &Value) -> Option<&Path> {
    let files: Vec<&str> = list(&artifact["filenames"]).filter_map(Value::as_str).collect();
    let suffix = if artifact["target"]["kind"][0] == "proc-macro" { ".so" } else { ".rmeta" };
    matches!(files[..], [file] if file.ends_with(suffix)).then(|| Path::new(files[0]))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
