//! `cargo xtask tidy`: checks the rules that the compiler does not check.
//!
//! Each rule is a function from text to findings, and its test has a good and a bad sample. This file checks pure files, kernel
//! calls, unfinished code, promised dependencies and generated pages. The files in tidy/ check sizes, circles of modules,
//! the store's layers, links and places.

use std::path::Path;

use crate::{docs, shell};
use source::Token;

mod circles;
mod layers;
mod links;
mod places;
mod size;
mod source;

#[derive(clap::Args)]
pub struct Args {
    /// Do not check the generated pages, because this builds the product.
    #[arg(long)]
    no_build: bool,
}

/// A text file of the project.
struct File {
    name: String,
    text: String,
}

/// The crates that are one module of `sluice` each.
const ONE_MODULE: &[&str] = &["feed", "capture", "store", "ring", "ledger"];

/// Modules that can reach `sys`, but must not call the kernel through it.
const WITHOUT_SYS: &[&str] = &["units", "wire", "sync", "measure", "feed"];

/// The jobs, in which only `plan.rs` and `*_worker.rs` use the runtime.
const JOBS: &[&str] = &["capture", "store", "ring", "ledger"];

/// Files of higher modules that belong to the store. As a job, they use no other job.
const OF_THE_STORE: &[&str] = &["cli/store/", "offline/repair/", "appliance/delivery.rs"];

/// Packages that the product promises to use.
const PACKAGES: &[&str] =
    &["xsk-rs", "aya", "core_affinity", "io-uring", "zstd", "xxhash-rust", "crossbeam-channel", "hdrhistogram", "nix"];

/// Crates for system calls. Only `sys` may use them.
const KERNEL_CRATES: &[&str] = &["xsk_rs", "aya", "core_affinity", "io_uring", "nix", "libc"];

/// Folders that may have unsafe code. Those outside of the library have C interfaces, or tests for them.
const UNSAFE_FOLDERS: &[&str] = &[
    "dataplane/crates/base/src/sys/",
    "dataplane/crates/base/src/sync/",
    "dataplane/src/allocator.rs",
    "dataplane/tests/",
    "bpf/",
    "dataplane/fuzz/",
    "capi/",
];

/// The only crate of the library without `#![forbid(unsafe_code)]`.
const BASE: &str = "dataplane/crates/base/src";

/// Parts of the standard library that pure files may not use. For addresses and durations they use `core`.
const IMPURE: &[&str] = &["fs", "net", "time", "thread", "process", "env", "os"];

/// Broken rules: place, and what to do.
type Findings = Vec<String>;

pub fn run(args: Args) -> Result<(), String> {
    crate::checks::tally::all([sources(), if args.no_build { Ok(()) } else { docs::check() }])
}

/// Checks all rules that need no build.
pub fn sources() -> Result<(), String> {
    let root = shell::root();
    let names = tracked(&root)?;
    let text = |name: &String| String::from_utf8(std::fs::read(root.join(name)).ok()?).ok();
    let files: Vec<File> =
        names.iter().filter_map(|name| Some(File { name: name.clone(), text: text(name)? })).collect();
    let links = links::check(&files, &names);
    let mut findings =
        [size::check(&files), circles::check(&files), layers::check(&files), links, places::top_level(&names)].concat();
    let mut used = Vec::new();
    for File { name, text } in &files {
        findings.extend(places::paths_of_one_host(name, text));
        if name.ends_with(".rs") {
            findings.extend(rust_file(name, text, &mut used));
        }
    }
    findings.extend(packages(&manifest(&root)?, &used));
    for finding in &findings {
        eprintln!("{finding}");
    }
    match findings.len() {
        0 => Ok(()),
        count => Err(format!("{count} findings")),
    }
}

/// All files that git tracks or would track. Without git, all files except built and downloaded ones.
fn tracked(root: &Path) -> Result<Vec<String>, String> {
    let mut git = shell::command("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    if root.join(".git").exists() {
        let mut files: Vec<String> = shell::output(&mut git)?.lines().map(String::from).collect();
        files.retain(|name| root.join(name).exists());
        return Ok(files);
    }
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).map_err(|error| format!("{}: {error}", folder.display()))? {
            let path = entry.map_err(|error| error.to_string())?.path();
            let name = path.trim_prefix(root).to_string_lossy().into_owned();
            let built = name == "data" || name == "out" || name.split('/').any(|part| part == "target");
            match path.is_dir() {
                true if !built => folders.push(path),
                false => files.push(name),
                _ => {}
            }
        }
    }
    Ok(files)
}

fn manifest(root: &Path) -> Result<toml::Table, String> {
    let path = root.join("Cargo.toml");
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    text.parse().map_err(|error| format!("{}: {error}", path.display()))
}

/// All rules for one source file. Adds the crates in the product's code to `used`.
fn rust_file(name: &str, text: &str, used: &mut Vec<String>) -> Findings {
    let all = source::tokens(text);
    let mut findings = unfinished(name, &all);
    findings.extend(own_skip_marks(name, text));
    findings.extend(unsafe_code(name, &all));
    let Some(inside) = &in_product(name) else { return findings };
    if inside.ends_with("tests.rs") || inside.contains("/tests/") {
        return findings;
    }
    let paths = source::paths(&source::without_tests(&all));
    findings.extend(borders(name, inside, &paths));
    findings.extend(kernel_crates(name, module_of(inside), &paths));
    if is_pure(inside) {
        findings.extend(pure(name, &paths));
    }
    used.extend(paths.into_iter().filter_map(|path| path.segments.into_iter().next()));
    findings
}

/// Splits the name of a product's source file into its crate's `src` folder, and the path inside this folder.
fn in_crate(name: &str) -> Option<(&str, &str)> {
    let (package, inside) = name.split_once("/src/")?;
    let is_product = package == "dataplane" || package.starts_with("dataplane/crates/");
    is_product.then(|| (&name[..package.len() + "/src".len()], inside))
}

/// The path of a product's source file from its module on, such as `store/parts.rs` or `wire/packet/mod.rs`.
fn in_product(name: &str) -> Option<String> {
    let (sources, inside) = in_crate(name)?;
    let module = ONE_MODULE.iter().find(|module| sources == format!("dataplane/crates/{module}/src"));
    Some(module.map_or(inside.into(), |module| format!("{module}/{inside}")))
}

/// The module of a path from [`in_product`]: its first folder, or its name at the top.
fn module_of(inside: &str) -> &str {
    match inside.split_once('/') {
        Some((folder, _)) => folder,
        None => inside.trim_end_matches(".rs"),
    }
}

/// Files that hold machines over bytes and `now`.
fn is_pure(inside: &str) -> bool {
    let worker = inside.ends_with("_worker.rs");
    let pure_ledger = [
        "ledger/archive/format",
        "ledger/archive/operation",
        "ledger/archive/run",
        "ledger/archive/wall_clock",
        "ledger/archive/writer",
        "ledger/bench",
        "ledger/buffer",
        "ledger/client/mod",
        "ledger/client/assemble",
        "ledger/client/connection",
        "ledger/client/error",
        "ledger/client/flows",
        "ledger/client/limits",
        "ledger/client/query",
        "ledger/client/unpack",
        "ledger/client/url",
        "ledger/encode/chunker",
        "ledger/encode/compress",
        "ledger/encode/item",
        "ledger/encode/message",
        "ledger/encode/policy",
        "ledger/node/log_parser",
        "ledger/pacing",
        "ledger/pool",
        "ledger/server/flows",
        "ledger/server/subscriber",
        "ledger/source/generator",
        "ledger/meta_stream/header",
        "ledger/meta_stream/mod",
        "ledger/meta_stream/newer",
        "ledger/meta_stream/order",
    ];
    inside.starts_with("feed/")
        || inside.starts_with("measure/")
        || inside.starts_with("doctor/findings/")
        || inside.starts_with("wire/")
        || (inside.starts_with("ring/mirror/") && !worker)
        || (inside.starts_with("store/block/") && !worker)
        || pure_ledger.iter().any(|file| inside.strip_prefix(file).is_some_and(|rest| rest.starts_with(['.', '/'])))
}

/// The first-level module that a path in the file `inside` leads to. `None` if the path does not begin at the root of a
/// crate, or stays in a crate of one module.
fn target_module<'a>(inside: &str, path: &'a source::Path) -> Option<&'a str> {
    let first = path.segments.first()?.as_str();
    let segment = |index: usize| path.segments.get(index).map(String::as_str);
    match first {
        _ if let Some(name) = first.strip_prefix("sluice_") => {
            if ONE_MODULE.contains(&name) {
                Some(name)
            } else {
                segment(1)
            }
        }
        _ if ONE_MODULE.contains(&module_of(inside)) => None,
        "crate" => segment(1),
        "super" => {
            let ups = path.segments.iter().take_while(|segment| *segment == "super").count();
            let parts = inside.trim_end_matches(".rs").split('/');
            let depth = parts.filter(|part| !matches!(*part, "mod" | "lib" | "main")).count();
            (ups == depth).then(|| segment(ups)).flatten()
        }
        _ => None,
    }
}

/// Borders inside a crate. The compiler checks those between crates.
fn borders(name: &str, inside: &str, paths: &[source::Path]) -> Findings {
    let module = module_of(inside);
    let mut findings = Vec::new();
    // A worker that the caller steps is driven as the runtime would.
    let stepped = inside == "ring/replication/step.rs";
    let runtime_file =
        stepped || inside.ends_with("/plan.rs") || inside.ends_with("_worker.rs") || inside.contains("_worker/");
    for path in paths {
        let Some(other) = target_module(inside, path) else { continue };
        let line = path.line;
        // Reading a word of shared memory needs no kernel call.
        let is_word = path.segments.last().is_some_and(|last| last == "ReadWord");
        if other == "sys" && WITHOUT_SYS.contains(&module) && !is_word {
            findings.push(format!("{name}:{line}: \"{module}\" may not call the kernel, so it may not use \"sys\""));
        } else if other == "ledger" && OF_THE_STORE.iter().any(|place| inside.starts_with(place)) {
            findings.push(format!(
                "{name}:{line}: the store's code may not use \"ledger\": move the shared part out of it"
            ));
        } else if other == "runtime" && JOBS.contains(&module) && !runtime_file {
            findings.push(format!("{name}:{line}: in a job only plan.rs and *_worker.rs use \"runtime\""));
        }
    }
    findings
}

/// Only `sys` may use the crates for system calls. The constants for error numbers are free for all.
fn kernel_crates(name: &str, module: &str, paths: &[source::Path]) -> Findings {
    if module == "sys" {
        return Vec::new();
    }
    let errno = |path: &source::Path| path.segments.len() == 2 && path.segments[1].starts_with('E');
    paths
        .iter()
        .filter(|path| KERNEL_CRATES.contains(&path.segments[0].as_str()) && !errno(path))
        .map(|path| format!("{name}:{}: \"{}\" may only be used in sys", path.line, path.segments.join("::")))
        .collect()
}

/// A pure file opens nothing, does not wait and reads no clock.
fn pure(name: &str, paths: &[source::Path]) -> Findings {
    let mut findings = Vec::new();
    for path in paths {
        let (first, second) = (path.segments[0].as_str(), path.segments.get(1).map_or("", String::as_str));
        if first == "std" && IMPURE.contains(&second) {
            let whole = path.segments.join("::");
            findings.push(format!("{name}:{}: a pure file may not use \"{whole}\"", path.line));
        }
    }
    findings
}

/// Unsafe code where the compiler does not forbid it: in the rest of `base`, and outside of the library.
fn unsafe_code(name: &str, tokens: &[Token]) -> Findings {
    let is_forbidden = in_crate(name).is_some_and(|(sources, inside)| sources != BASE && inside != "main.rs");
    if is_forbidden || UNSAFE_FOLDERS.iter().any(|folder| name.starts_with(folder)) {
        return Vec::new();
    }
    // `unsafe_code` is a finding if a lint level allows it.
    let lets_in = |at: usize| {
        let before = tokens[at.saturating_sub(4)..at].iter();
        tokens[at].text == "unsafe_code"
            && before.rev().any(|token| matches!(token.text.as_str(), "allow" | "expect" | "warn"))
    };
    (0..tokens.len())
        .filter(|at| tokens[*at].text == "unsafe" || lets_in(*at))
        .map(|at| format!("{name}:{}: \"{}\" may only be in sys and sync", tokens[at].line, tokens[at].text))
        .collect()
}

/// Macros for unfinished code.
fn unfinished(name: &str, tokens: &[Token]) -> Findings {
    tokens
        .windows(2)
        .filter(|pair| matches!(pair[0].text.as_str(), "todo" | "unimplemented") && pair[1].text == "!")
        .map(|pair| format!("{name}:{}: finish this code: it still has \"{}!\"", pair[0].line, pair[0].text))
        .collect()
}

/// Only one file may write the mark of a skipped test. Otherwise a skipped test may not be counted.
fn own_skip_marks(name: &str, text: &str) -> Findings {
    // In two parts, because the rule also checks this file.
    let mark = concat!("SKIP", "PED");
    let lines =
        text.lines().enumerate().filter(|(_, line)| line.contains(mark) && !name.ends_with("support/skipped.rs"));
    lines.map(|(index, _)| format!("{name}:{}: use skip() of tests/support/skipped.rs", index + 1)).collect()
}

/// The promised packages must be dependencies, and the product's code must use them.
fn packages(manifest: &toml::Table, used: &[String]) -> Findings {
    let dependencies = manifest.get("workspace").and_then(|workspace| workspace.get("dependencies")?.as_table());
    let mut findings = Vec::new();
    for package in PACKAGES {
        if !dependencies.is_some_and(|table| table.contains_key(*package)) {
            findings.push(format!("Cargo.toml: \"{package}\" is not a dependency"));
        } else if !used.contains(&package.replace('-', "_")) {
            findings.push(format!("Cargo.toml: \"{package}\" is a dependency, but the product's code does not use it"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, text: &str) -> Findings {
        let name = match name.split_once('/') {
            Some((module, rest)) if ONE_MODULE.contains(&module) => format!("dataplane/crates/{module}/src/{rest}"),
            _ => format!("{BASE}/{name}"),
        };
        rust_file(&name, text, &mut Vec::new())
    }

    fn assert_finds(findings: &Findings, part: &str) {
        assert!(findings.iter().any(|finding| finding.contains(part)), "{part:?} is not in {findings:#?}");
    }

    #[test]
    fn the_sources_of_all_crates_are_found() {
        assert_eq!(in_crate("dataplane/src/cli/mod.rs"), Some(("dataplane/src", "cli/mod.rs")));
        assert_eq!(in_crate("dataplane/crates/base/src/units.rs"), Some((BASE, "units.rs")));
        assert_eq!(in_crate("dataplane/commit/src/lib.rs"), None);
    }

    #[test]
    fn formats_do_not_call_the_kernel_through_sys() {
        assert_eq!(check("wire/packet.rs", "use crate::units::Side; use super::sys;"), Findings::new());
        assert_finds(&check("wire/packet.rs", "\nuse crate::sys::clock;"), ":2: \"wire\" may not call the kernel");
        assert_finds(&check("sync/word.rs", "use super::super::sys::clock;"), "may not use \"sys\"");
        assert_finds(&check("feed/gap.rs", "use sluice_base::sys::clock;"), "may not use \"sys\"");
        assert_eq!(check("wire/packet.rs", "#[cfg(test)] mod tests { use crate::sys::x; }"), Findings::new());
    }

    #[test]
    fn only_plans_and_workers_use_the_runtime() {
        assert_eq!(check("store/worker/store_worker/mod.rs", "use sluice_runtime::runtime::Worker;"), Findings::new());
        assert_eq!(check("capture/plan.rs", "use sluice_runtime::runtime::Worker;"), Findings::new());
        assert_eq!(check("ring/replication/step.rs", "use sluice_runtime::runtime::Worker;"), Findings::new());
        assert_finds(&check("ring/raw.rs", "use sluice_runtime::runtime::Worker;"), "only plan.rs and *_worker.rs");
        assert_finds(&check("store/reader.rs", "use sluice_runtime::runtime::Worker;"), "only plan.rs and *_worker.rs");
        assert_eq!(check("cli/run.rs", "use sluice_runtime::runtime::Worker;"), Findings::new());
    }

    #[test]
    fn pure_files_are_pure() {
        assert_eq!(check("wire/packet.rs", "use core::net::Ipv4Addr; use std::fmt;"), Findings::new());
        assert_finds(&check("wire/packet.rs", "use std::{fmt, net::Ipv4Addr};"), "may not use \"std::net::Ipv4Addr\"");
        assert_finds(&check("feed/gap.rs", "fn f() { std::time::Instant::now() }"), "std::time::Instant::now");
        assert_finds(&check("store/block/writer.rs", "use std::fs::File;"), "std::fs::File");
        assert_eq!(check("store/reader.rs", "use std::fs::File;"), Findings::new());
        assert_finds(&check("ring/mirror/loss.rs", "use std::thread;\nuse std::thread::spawn;"), "std::thread");
        assert_finds(&check("ledger/client/mod.rs", "use std::net::TcpStream;"), "std::net");
    }

    #[test]
    fn the_kernel_and_unsafe_stay_where_they_belong() {
        assert_eq!(check("sys/xsk.rs", "use xsk_rs::Umem; fn f() { unsafe { libc::close(0) } }"), Findings::new());
        assert_finds(&check("capture/queue_worker.rs", "use xsk_rs::Umem;"), "may only be used in sys");
        assert_eq!(check("store/reader.rs", "const FULL: i32 = libc::ENOSPC;"), Findings::new());
        assert_finds(&check("wire/packet.rs", "fn f() { unsafe { g() } }"), "\"unsafe\" may only be in");
        assert_finds(&check("wire/packet.rs", "#![allow(unsafe_code)]"), "\"unsafe_code\" may only be in");
        assert_eq!(check("wire/packet.rs", "// unsafe\nconst X: &str = \"unsafe\";"), Findings::new());
    }

    #[test]
    fn the_commands_of_the_store_use_no_ledger() {
        assert_finds(&check("cli/store/serve.rs", "use sluice_ledger::reload;"), "may not use \"ledger\"");
        assert_eq!(check("cli/ledger/serve.rs", "use sluice_ledger::reload;"), Findings::new());
    }

    #[test]
    fn nothing_is_left_unfinished() {
        let (left, right) = ("fn f() { to", "do!() }");
        assert_finds(&check("feed/gap.rs", &format!("{left}{right}")), "finish this code");
        assert_eq!(check("feed/gap.rs", &format!("// {left}{right}\nfn todo() {{}}")), Findings::new());
    }

    #[test]
    fn a_skip_that_would_not_be_counted_is_found() {
        let own = format!("fn t() {{ eprintln!(\"{}: no io_uring\"); }}", concat!("SKIP", "PED"));
        assert_finds(&check("feed/gap.rs", &own), ":1: use skip()");
        assert_eq!(own_skip_marks("dataplane/tests/support/skipped.rs", &own), Findings::new());
    }

    #[test]
    fn packages_must_be_named_and_used() {
        let all: String = PACKAGES.iter().map(|name| format!("{name} = \"1\"\n")).collect();
        let manifest: toml::Table = format!("[workspace.dependencies]\n{all}").parse().unwrap();
        let mut used: Vec<String> = PACKAGES.iter().map(|name| name.replace('-', "_")).collect();
        assert_eq!(packages(&manifest, &used), Findings::new());
        used.remove(0);
        assert_finds(&packages(&manifest, &used), "\"xsk-rs\" is a dependency, but");
        assert_finds(&packages(&"[workspace.dependencies]".parse().unwrap(), &used), "\"nix\" is not a dependency");
    }
}
