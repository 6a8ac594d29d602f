//! `sluice check CONFIG`: finds all errors that would stop `run`. Changes nothing, and needs no root.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sluice_base::units::size_text;
use sluice_host::needs::Links;
use sluice_runtime::config::{self, Config, Finding};
use sluice_runtime::metrics::fields::counted;

use super::start_flag::{self, As, from_stdin};
use super::{Exit, Failure, Outcome, group_lines};
use crate::appliance::host_check::start::Start;
use crate::appliance::host_check::{group_access, ledger_node};
use crate::appliance::preflight::Checked;
use crate::appliance::resources::Kind;
use crate::appliance::{explain, output, preflight, resources};
use crate::offline::{folder, path_kind};

/// Arguments of `sluice check`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration file; `-` reads standard input.
    #[arg(required_unless_present = "schema", value_parser = sluice_runtime::values::path_argument())]
    pub config: Option<PathBuf>,
    /// One JSON object instead of lines.
    #[arg(long)]
    pub json: bool,
    /// Treat problems of this host as errors too, because the configuration will be used here (exit code 2).
    #[arg(long)]
    pub here: bool,
    /// First print cores with their workers, links, memory, threads, descriptors and ports, like run --explain.
    #[arg(long, conflicts_with_all = ["json", "schema"])]
    pub explain: bool,
    /// Print the JSON Schema of the configuration, for editors. Check nothing.
    #[arg(long, conflicts_with_all = ["config", "json", "here"])]
    pub schema: bool,
    #[arg(long = "as", value_name = "START", requires = "config", conflicts_with = "schema", help = start_flag::HELP)]
    start: Option<As>,
}

pub fn run(args: Args) -> Outcome {
    if args.schema {
        println!("{}", schema_text());
        return Ok(Exit::Done);
    }
    let path = from_stdin(args.config.unwrap_or_default());
    let start = start_flag::start(args.start, &path)?;
    let loaded = start.load(&path);
    // A directory such as `.` often has a capture somewhere, but the user has only forgotten the file's name.
    if loaded.is_err() && !args.json && !folder::has_captures(&path) {
        path_kind::refuse_others(&path, "a configuration", &[path_kind::Kind::Directory])?;
    }
    let config = match loaded {
        Ok(config) => config,
        Err(config::ConfigError::Parse { mistakes, .. }) => return mistaken(&path, &mistakes, args.json),
        Err(error) if args.json => {
            let unread = [Finding { key: path.display().to_string(), what: error.to_string() }];
            return mistaken(&path, &unread, true);
        }
        Err(error) => return Err(Failure::usage(error.to_string())),
    };
    let preflight::Judged { mut checked, missing, .. } = preflight::judge(&path, &config, &start);
    group_lines::add(&path, &mut checked.findings);
    if args.here && checked.wrong().next().is_none() {
        checked.expected.extend(ledger_node::check(&config, &start));
        checked.warnings.extend(group_access::warnings(&config, &start));
    }
    if args.here && checked.wrong().chain(checked.of_host()).next().is_none() {
        checked.warnings.extend(super::doctor::failures(&path, &config, &start));
    }
    // A plain check of a file without a unit has no choice to report.
    let judged =
        if args.here || args.start.is_some() || start.service().is_some() { start.line() } else { String::new() };
    let explained = if args.explain { explain::explain(&config) } else { String::new() };
    let message = match args.json {
        true => format!("{}\n", as_json(&config, &checked, &start)),
        false => judged + &message(&path, &config, &checked, &missing, args.here),
    };
    output::print(&(explained + &message))?;
    let refused = checked.wrong().next().is_some() || (args.here && checked.of_host().next().is_some());
    Ok(if refused { Exit::Usage } else { Exit::Done })
}

/// Reports a file that is not a configuration.
fn mistaken(path: &Path, mistakes: &[Finding], json: bool) -> Outcome {
    let message = match json {
        true => json!({"findings": rows(mistakes), "here": [], "warnings": [], "frames": []}).to_string(),
        false => lines("", mistakes) + &format!("{}: {}", path.display(), counted(mistakes.len() as u64, "finding")),
    };
    output::print(&(message + "\n"))?;
    Ok(Exit::Usage)
}

fn lines<'a>(before: &str, findings: impl IntoIterator<Item = &'a Finding>) -> String {
    findings.into_iter().map(|finding| format!("{before}{finding}\n")).collect()
}

/// The schema, as in the repository.
pub fn schema_text() -> String {
    serde_json::to_string_pretty(&config::schema::schema()).expect("a schema is JSON")
}

fn rows<'a>(of: impl IntoIterator<Item = &'a Finding>) -> Vec<Value> {
    of.into_iter().map(|finding| json!({"key": finding.key, "what": finding.what})).collect()
}

fn as_json(config: &Config, checked: &Checked, start: &Start) -> Value {
    let links = Links::here(config);
    let frames: Vec<Value> = config
        .interfaces
        .iter()
        .map(|interface| {
            let sized = links.sized(config, interface);
            let needed = links.frames_needed(config, interface);
            json!({"interface": interface.name, "needed": needed, "frames": sized.frames, "frame_bytes": links.frame_bytes(&sized)})
        })
        .collect();
    let mut value = resources::json(config);
    value["findings"] = rows(checked.wrong()).into();
    value["here"] = rows(checked.of_host()).into();
    value["warnings"] = rows(&checked.warnings).into();
    value["frames"] = frames.into();
    value["judged"] = start.word().into();
    value
}

/// All lines on one stream, so that a pipe keeps their order.
fn message(path: &Path, config: &Config, checked: &Checked, missing: &[Finding], for_here: bool) -> String {
    let verdict = match (checked.wrong().count(), checked.of_host().count()) {
        (0, here @ 1..) if here == missing.len() => format!(
            "the file is right, but run would start without the sides whose interface is missing ({} above with \"here:\")",
            counted(here as u64, "line")
        ),
        (wrong, here) => verdict(wrong as u64, here as u64, for_here),
    };
    [
        lines("", checked.wrong()),
        lines("here: ", checked.of_host()),
        lines("warning: ", &checked.warnings),
        summed(config),
        format!("{}: {verdict}\n", path.display()),
    ]
    .concat()
}

fn summed(config: &Config) -> String {
    let links = Links::here(config);
    let frames = config.interfaces.iter().map(|interface| {
        let sized = links.sized(config, interface);
        let (name, needed) = (&interface.name, links.frames_needed(config, interface));
        let (ring, has, bytes) = (sized.ring, sized.frames, links.frame_bytes(&sized));
        let spare = links.spare(interface).map_or(String::new(), |(count, sizes)| {
            format!("; {} with ring = {}, frames = {}", counted(count, "spare queue"), sizes.ring, sizes.frames)
        });
        format!("interface \"{name}\": ring = {ring}, frames = {has}, frame_bytes = {bytes}; rings and links can hold {needed}{spare}\n")
    });
    let memory = resources::memory(config);
    let sum = |kinds: fn(Kind) -> bool| size_text(resources::total(&memory, kinds));
    let descriptors: u64 = resources::descriptors(config).iter().map(|(_, count)| count).sum();
    frames.collect::<String>()
        + &format!(
            "memory: {} before the first packet, {} of it locked, {} in /dev/shm; {} at most\n",
            sum(Kind::is_at_start),
            size_text(resources::locked(config, &memory)),
            sum(|kind| kind == Kind::Shared),
            sum(|_| true)
        )
        + &format!("descriptors: at most {descriptors}; threads: {}\n", resources::threads(config).len())
}

/// The last line: whether `run` would refuse the file, whether it would stop on this host, and the meaning of the exit code.
fn verdict(wrong: u64, here: u64, for_here: bool) -> String {
    let file = if wrong == 0 { "the file is right".into() } else { counted(wrong, "finding") };
    let stops = format!("run would stop on this host ({} above with \"here:\")", counted(here, "line"));
    match (wrong, here) {
        (0, 0) => "no errors: run accepts this configuration".into(),
        (_, 0) => file,
        (0, _) if !for_here => {
            format!("{file}, but {stops}. The exit code covers only the file; with --here it covers this host too")
        }
        (0, _) => format!("{file}, but {stops}"),
        _ => format!("{file}, and {stops}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_says_what_the_exit_code_covers() {
        assert_eq!(verdict(0, 0, false), "no errors: run accepts this configuration");
        assert_eq!(
            verdict(0, 1, false),
            "the file is right, but run would stop on this host (1 line above with \"here:\"). The exit code covers only the file; \
             with --here it covers this host too"
        );
        assert_eq!(
            verdict(0, 2, true),
            "the file is right, but run would stop on this host (2 lines above with \"here:\")"
        );
        assert_eq!(verdict(1, 0, false), "1 finding");
        assert_eq!(verdict(2, 3, false), "2 findings, and run would stop on this host (3 lines above with \"here:\")");
    }
}
