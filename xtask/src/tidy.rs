//! `cargo xtask tidy`: checks the rules that the compiler does not check.
//!
//! Each rule is a function from text to findings, and its test has a good and a bad sample. This file checks which module may use
//! which, system calls and unsafe code, the first comment of each mod.rs, unfinished code, promised dependencies and generated
//! pages. The files in tidy/ check sizes, circles of modules, links, old phrases and places.

use std::path::Path;

use crate::{docs, shell};
use source::Token;

mod circles;
mod known;
mod links;
mod places;
mod size;
mod source;
mod words;

#[derive(clap::Args, Default)]
pub struct Args {
    /// Write today's findings to xtask/src/tidy/known.txt, and show its new lines.
    #[arg(long)]
    write_known: bool,
    /// Do not check the generated pages, because this builds the product.
    #[arg(long)]
    no_build: bool,
}

/// A text file of the project.
struct File {
    name: String,
    text: String,
}

/// The module table of the package: each module under `dataplane/src`, and whom it may use.
const MAY_USE: &[(&str, &[&str])] = &[
    ("units", &[]),
    ("wire", &["units"]),
    ("sync", &["units"]),
    ("sys", &["units"]),
    ("measure", &["units"]),
    ("values", &["sys", "units"]),
    ("config", &["values", "wire", "units"]),
    ("access", &["config", "sync", "sys", "units"]),
    ("disk", &["values", "sys", "units"]),
    ("feed", &["wire", "measure", "units"]),
    ("metrics", &["config", "measure", "values", "sync", "sys", "units"]),
    ("runtime", &["metrics", "feed", "config", "sync", "sys", "units"]),
    ("capture", JOB),
    ("store", JOB),
    ("ring", JOB),
    ("ledger", JOB),
    ("history", &["store", "tables", "ring", "feed", "wire", "sys", "units"]),
    ("tables", &["store", "disk", "config", "values", "feed", "wire", "sys", "units"]),
    ("needs", &["capture", "store", "ring", "ledger", "config", "feed", "sys", "units"]),
    ("doctor", &["needs", "config", "values", "sys", "units"]),
    (
        "appliance",
        &[
            "doctor", "needs", "tables", "capture", "store", "ring", "ledger", "runtime", "metrics", "disk", "config",
            "values", "feed", "wire", "sync", "sys", "units",
        ],
    ),
    (
        "cli",
        &[
            "access",
            "appliance",
            "doctor",
            "needs",
            "history",
            "tables",
            "capture",
            "store",
            "ring",
            "ledger",
            "runtime",
            "metrics",
            "disk",
            "config",
            "values",
            "feed",
            "measure",
            "wire",
            "sync",
            "sys",
            "units",
        ],
    ),
    ("main", &["cli"]),
];

/// What a job may use: everything below, and no other job.
const JOB: &[&str] =
    &["runtime", "metrics", "access", "disk", "config", "values", "feed", "measure", "wire", "sync", "sys", "units"];

/// The jobs, in which only `plan.rs` and `*_worker.rs` use the runtime.
const JOBS: &[&str] = &["capture", "store", "ring", "ledger"];

/// Files of higher modules that belong to the store. As a job, they use no other job.
const OF_THE_STORE: &[&str] = &["cli/store/", "appliance/hand_over.rs"];

/// Packages that the product promises to use.
const PACKAGES: &[&str] =
    &["xsk-rs", "aya", "core_affinity", "io-uring", "zstd", "xxhash-rust", "crossbeam-channel", "hdrhistogram", "nix"];

/// Crates for system calls. Only `sys` may use them.
const KERNEL_CRATES: &[&str] = &["xsk_rs", "aya", "core_affinity", "io_uring", "nix", "libc"];

/// Folders outside of the library that may have unsafe code, because they have C interfaces or tests for them.
const UNSAFE_FOLDERS: &[&str] = &["dataplane/tests/", "bpf/", "dataplane/fuzz/", "capi/"];

/// Parts of the standard library that pure files may not use. For addresses and durations they use `core`.
const IMPURE: &[&str] = &["fs", "net", "time", "thread", "process", "env", "os"];

/// Broken rules: place, and what to do.
type Findings = Vec<String>;

pub fn run(args: Args) -> Result<(), String> {
    let root = shell::root();
    let names = tracked(&root)?;
    let text = |name: &String| String::from_utf8(std::fs::read(root.join(name)).ok()?).ok();
    let files: Vec<File> =
        names.iter().filter_map(|name| Some(File { name: name.clone(), text: text(name)? })).collect();
    let links = links::check(&files, &names);
    let listed = [size::check(&files), circles::check(&files), links, words::check(&files)].concat();
    let known_list = files.iter().find(|file| file.name == known::LIST).map_or("", |file| &file.text);
    if args.write_known {
        let list = known::list(&listed);
        let new = list.lines().filter(|line| !known_list.lines().any(|known| known == *line));
        new.for_each(|line| println!("new: {line}"));
        return shell::write(&root.join(known::LIST), &list);
    }
    let mut findings = places::top_level(&names);
    let mut used = Vec::new();
    for File { name, text } in &files {
        findings.extend(places::paths_of_one_host(name, text));
        if name.ends_with(".rs") {
            findings.extend(rust_file(name, text, &mut used));
        }
    }
    findings.extend(packages(&manifest(&root)?, &used));
    let (new, counts) = known::judge(known_list, &listed);
    findings.extend(new);
    if !counts.is_empty() {
        println!("tidy: known findings in {}: {counts}", known::LIST);
    }
    if !args.no_build {
        // If the build fails, the pages cannot be compared. Show the other findings anyway.
        findings.extend(docs::stale().unwrap_or_else(|error| vec![error]));
    }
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
            let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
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
    let path = root.join("dataplane/Cargo.toml");
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    text.parse().map_err(|error| format!("{}: {error}", path.display()))
}

/// All rules for one source file. Adds the crates in the product's code to `used`.
fn rust_file(name: &str, text: &str, used: &mut Vec<String>) -> Findings {
    let all = source::tokens(text);
    let mut findings = unfinished(name, &all);
    findings.extend(own_skip_marks(name, text));
    let Some(inside) = name.strip_prefix("dataplane/src/") else {
        if !UNSAFE_FOLDERS.iter().any(|folder| name.starts_with(folder)) {
            findings.extend(unsafe_code(name, "", &all));
        }
        return findings;
    };
    let module = module_of(inside);
    findings.extend(unsafe_code(name, module, &all));
    if inside.strip_suffix("/mod.rs").is_some_and(|folder| !folder.contains('/')) {
        findings.extend(head(name, text));
    }
    if inside.ends_with("tests.rs") || inside.contains("/tests/") {
        return findings;
    }
    let paths = source::paths(&circles::without_old_paths(&source::without_tests(&all)));
    findings.extend(borders(name, inside, &paths));
    findings.extend(kernel_crates(name, module, &paths));
    if is_pure(inside) {
        findings.extend(pure(name, &paths));
    }
    used.extend(paths.into_iter().filter_map(|path| path.segments.into_iter().next()));
    findings
}

/// The module of a file under `dataplane/src`: its folder, or its name at the top.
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

/// The first-level module that a path in the file `inside` leads to. `None` if the path does not begin at the root of the
/// package.
fn target_module<'a>(inside: &str, path: &'a source::Path) -> Option<&'a str> {
    let first = path.segments.first()?.as_str();
    let segment = |index: usize| path.segments.get(index).map(String::as_str);
    match first {
        "crate" => segment(1),
        "sluice" if inside == "main.rs" => segment(1),
        "super" => {
            let ups = path.segments.iter().take_while(|segment| *segment == "super").count();
            let parts = inside.trim_end_matches(".rs").split('/');
            let depth = parts.filter(|part| !matches!(*part, "mod" | "lib" | "main")).count();
            (ups == depth).then(|| segment(ups)).flatten()
        }
        _ => None,
    }
}

/// Who may use whom.
fn borders(name: &str, inside: &str, paths: &[source::Path]) -> Findings {
    let module = module_of(inside);
    if module == "lib" {
        return Vec::new();
    }
    let Some((_, allowed)) = MAY_USE.iter().find(|(known, _)| *known == module) else {
        return vec![format!("{name}: module \"{module}\" is not in the module table (xtask/src/tidy.rs)")];
    };
    let mut findings = Vec::new();
    // A worker that the caller steps is driven as the runtime would.
    let stepped = inside == "ring/replication/step.rs";
    let runtime_file =
        stepped || inside.ends_with("/plan.rs") || inside.ends_with("_worker.rs") || inside.contains("_worker/");
    for path in paths {
        let Some(other) = target_module(inside, path) else { continue };
        let line = path.line;
        if other == module {
            continue;
        }
        if !allowed.contains(&other) {
            let list = if allowed.is_empty() { "nothing".into() } else { allowed.join(", ") };
            findings.push(format!("{name}:{line}: \"{module}\" may not use \"{other}\" (it may use {list})"));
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

/// Only `sys` and `sync` may have unsafe code, or allow it.
fn unsafe_code(name: &str, module: &str, tokens: &[Token]) -> Findings {
    if matches!(module, "sys" | "sync") {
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

/// The first comment of a mod.rs must have the purpose of the module, what it may use, and what it never does.
fn head(name: &str, text: &str) -> Findings {
    let lines = text.lines().take_while(|line| line.starts_with("//!"));
    let head: Vec<&str> = lines.map(|line| line.trim_start_matches("//!").trim()).collect();
    let whole = head.join(" ");
    let mut findings = Vec::new();
    let opens = head.first().is_some_and(|first| !first.is_empty() && !first.starts_with("May use:"));
    for (holds, what) in [
        (opens, "a sentence with the purpose of the module"),
        (whole.contains("May use:"), "\"May use:\""),
        (whole.contains("Never does:"), "\"Never does:\""),
    ] {
        if !holds {
            findings.push(format!("{name}:1: the first comment lacks {what}"));
        }
    }
    findings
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
    let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
    let mut findings = Vec::new();
    for package in PACKAGES {
        if !dependencies.is_some_and(|table| table.contains_key(*package)) {
            findings.push(format!("dataplane/Cargo.toml: \"{package}\" is not a dependency"));
        } else if !used.contains(&package.replace('-', "_")) {
            findings.push(format!(
                "dataplane/Cargo.toml: \"{package}\" is a dependency, but the product's code does not use it"
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, text: &str) -> Findings {
        rust_file(&format!("dataplane/src/{name}"), text, &mut Vec::new())
    }

    fn assert_finds(findings: &Findings, part: &str) {
        assert!(findings.iter().any(|finding| finding.contains(part)), "{part:?} is not in {findings:#?}");
    }

    #[test]
    fn the_module_table_is_held() {
        assert_eq!(check("feed/gap.rs", "use crate::{units::Side, wire::segment};"), Findings::new());
        assert_finds(&check("feed/gap.rs", "\nuse crate::store::Reader;"), ":2: \"feed\" may not use \"store\"");
        assert_finds(&check("feed/gap.rs", "use super::super::store::Reader;"), "may not use \"store\"");
        assert_eq!(check("feed/gap.rs", "use super::runs;"), Findings::new());
        assert_finds(
            &check("store/reader.rs", "fn f() { crate::capture::open() }"),
            "\"store\" may not use \"capture\"",
        );
        assert_finds(&check("units.rs", "use crate::wire;\nuse crate::wire::x;"), "it may use nothing");
        assert_finds(&check("main.rs", "fn main() { sluice::feed::x() }"), "\"main\" may not use \"feed\"");
        assert_eq!(check("main.rs", "fn main() { sluice::cli::main() }"), Findings::new());
        assert_finds(&check("other/mod.rs", ""), "not in the module table");
        assert_eq!(
            check("feed/gap.rs", "#[cfg(test)] mod tests { use crate::store; use crate::sys::x; }"),
            Findings::new()
        );
    }

    #[test]
    fn only_plans_and_workers_use_the_runtime() {
        assert_eq!(check("store/store_worker.rs", "use crate::runtime::Worker;"), Findings::new());
        assert_eq!(check("capture/plan.rs", "use crate::runtime::Worker;"), Findings::new());
        assert_eq!(check("ring/replication/step.rs", "use crate::runtime::Worker;"), Findings::new());
        assert_finds(&check("ring/raw.rs", "use crate::runtime::Worker;"), "only plan.rs and *_worker.rs");
        assert_finds(&check("store/reader.rs", "use crate::runtime::Worker;"), "only plan.rs and *_worker.rs");
        assert_eq!(check("cli/run.rs", "use crate::runtime::Worker;"), Findings::new());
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
        assert_finds(&check("store/reader.rs", "fn f() { unsafe { g() } }"), "\"unsafe\" may only be in");
        assert_finds(&check("store/reader.rs", "#![allow(unsafe_code)]"), "\"unsafe_code\" may only be in");
        assert_eq!(check("store/reader.rs", "// unsafe\nconst X: &str = \"unsafe\";"), Findings::new());
    }

    #[test]
    fn the_commands_of_the_store_use_no_ledger() {
        assert_finds(&check("cli/store/serve.rs", "use crate::ledger::reload;"), "may not use \"ledger\"");
        assert_eq!(check("cli/ledger/serve.rs", "use crate::ledger::reload;"), Findings::new());
    }

    #[test]
    fn heads_are_whole() {
        let good = "//! Codecs.\n//!\n//! May use: `units`.\n//! Never does: open a socket.\n";
        assert_eq!(check("wire/mod.rs", good), Findings::new());
        assert_finds(&check("wire/mod.rs", "//! Codecs.\n//! May use: `units`.\n"), "lacks \"Never does:\"");
        assert_eq!(check("wire/mod.rs", "pub mod x;").len(), 3);
        assert_eq!(check("wire/packet.rs", "pub mod x;"), Findings::new());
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
        let manifest: toml::Table = format!("[dependencies]\n{all}").parse().unwrap();
        let mut used: Vec<String> = PACKAGES.iter().map(|name| name.replace('-', "_")).collect();
        assert_eq!(packages(&manifest, &used), Findings::new());
        used.remove(0);
        assert_finds(&packages(&manifest, &used), "\"xsk-rs\" is a dependency, but");
        assert_finds(&packages(&"[dependencies]".parse().unwrap(), &used), "\"nix\" is not a dependency");
    }
}
