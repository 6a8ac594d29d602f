//! `sluice init`: writes a configuration that captures the feed of one or two captures on this host.
//!
//! Never does: replace a file, change the host, or leave out a group without naming it.

mod channels;
mod cpus;
mod host;
mod loops;
mod notes;
mod plan;
mod storing;
mod text;
mod traffic;
mod user;

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use sluice_base::units::counted;
use sluice_runtime::{config, values};

use self::host::Host;
use self::notes::Notes;
use self::plan::Plan;
use self::traffic::Traffic;
use super::{Exit, Failure, Outcome};
use crate::appliance::explain::rate;
use crate::appliance::output::{self, clean};
use crate::appliance::preflight;
use crate::cli::input_flags::NamedGroups;
use crate::offline::folder::CaptureList;
use crate::offline::inputs::is_pipe;
use crate::offline::protocol::nothing::{Nothing, quoted};
use crate::offline::protocol::{self, Transport};

/// Arguments of `sluice init`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  sluice init day.pcap.gz --interface eth1 --out site.toml")]
pub(super) struct Args {
    /// A capture of the feed or a folder of captures, with one side or both: pcap or pcapng, plain or compressed.
    #[arg(value_name = "CAPTURE", value_parser = crate::cli::input_flags::local_text)]
    first: String,
    /// A capture of side B. The first capture is then side A.
    #[arg(value_name = "CAPTURE_B", value_parser = crate::cli::input_flags::local_text)]
    second: Option<String>,
    /// The interface that receives the feed. Give it twice if side B has its own interface.
    #[arg(long, value_name = "NAME", required = true)]
    interface: Vec<String>,
    /// Write the configuration to this new file. Without it, the configuration is printed.
    #[arg(long, short, value_name = "FILE", value_parser = values::path_argument())]
    out: Option<PathBuf>,
    /// The directory of the store [default: /var/lib/sluice/PROTOCOL].
    #[arg(long, value_name = "DIR", value_parser = values::path_argument())]
    store: Option<PathBuf>,
    /// The feed's protocol: a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]].
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    protocol: Transport,
    #[command(flatten, next_help_heading = "Rare options")]
    named: NamedGroups,
}

pub(super) fn run(args: Args) -> Outcome {
    // A capture can take minutes to read, so the arguments are checked first.
    let files: Vec<String> = std::iter::once(args.first).chain(args.second).collect();
    let out = args.out.as_deref().filter(|out| *out != Path::new("-"));
    check_paths(&files, out)?;
    let (named, store) = (args.named.checked()?, args.store.as_deref().map(absolute).transpose()?);
    let mut notes = Notes::default();
    let host = Host::read(&args.interface, &mut notes)?;

    let inputs = files.iter().map(|path| CaptureList::of_path(path)).collect::<Result<Vec<_>, _>>()?;
    let all = Vec::from_iter(inputs.iter().flat_map(|input| input.iter().cloned()));
    let transport = protocol::settled(args.protocol, &all)?;
    let traffic = match Traffic::read(&inputs, transport, &named, &mut notes)? {
        Ok(traffic) => traffic,
        Err(nothing) => return Ok(no_feed(*nothing, &notes)),
    };
    let channels = channels::find(&traffic, transport, &named, &mut notes);
    if channels.is_empty() {
        notes.print();
        let message = format!("{}: no multicast group has a feed, so nothing was written", files.join(", "));
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    let plan = Plan::new(channels, &host, traffic.peak_rate, store, &mut notes)?;
    let draft = parse(&text::sections(&plan, &host, None))?;
    let rate = text::rate(&rate::limits(&draft));
    let process = user::choose(&draft).as_deref().map(text::process).unwrap_or_default();
    let storing = storing::choose(draft, &plan, &host, traffic.peak_bytes, &mut notes);
    let text = text::head(&files, &rate, &notes) + &process + &text::sections(&plan, &host, Some(&storing));
    let warnings = check(&text, &plan)?;

    match out {
        Some(out) => write_new(out, &text)?,
        None => output::print(&text)?,
    }
    notes.print();
    warnings.iter().for_each(|warning| eprintln!("sluice: {warning}"));
    match out {
        Some(out) => output::print(&summary(&plan, &host, &rate, out))?,
        None => eprint!("Save this text as site.toml, or use --out. {}", next_commands(&plan, "site.toml")),
    }
    Ok(if traffic.is_complete { Exit::Done } else { Exit::Damage })
}

fn check_paths(files: &[String], out: Option<&Path>) -> Result<(), Failure> {
    if let Some(pipe) = files.iter().find(|file| is_pipe(file)) {
        let what = "a capture must be read twice, but a pipe can be read only once";
        return Err(Failure::usage(format!("{pipe}: {what}: write it to a file first")));
    }
    out.filter(|out| out.symlink_metadata().is_ok()).map_or(Ok(()), |out| Err(exists(out)))
}

fn exists(out: &Path) -> Failure {
    Failure::usage(format!("{} already exists, and init never replaces a file: give another --out", out.display()))
}

/// The path of the store. `run` can start in another directory, so the path is absolute.
fn absolute(store: &Path) -> Result<String, Failure> {
    let wrong = |what: String| Failure::usage(format!("--store {}: {what}", store.display()));
    let path: PathBuf = std::path::absolute(store).map_err(|error| wrong(error.to_string()))?.components().collect();
    path.into_os_string().into_string().map_err(|_| wrong("a path in TOML must be UTF-8: choose another one".into()))
}

fn no_feed(mut nothing: Nothing, notes: &Notes) -> Exit {
    notes.print();
    if let Some(flags) = nothing.attempt.strip_prefix("sluice feed init ") {
        nothing.attempt = format!("sluice init {flags} --interface NAME");
    }
    eprintln!("sluice: {}: no feed found, so nothing was written", nothing.input);
    if !nothing.holds.is_empty() {
        eprintln!("  frames: {}", nothing.holds.join("; "));
    }
    eprintln!("  likely cause: {}\n  try: {}", nothing.cause, nothing.attempt);
    Exit::NothingFound
}

fn refused(what: &str) -> Failure {
    Failure::usage(format!("the configuration has errors, so nothing was written: {what}"))
}

fn parse(text: &str) -> Result<config::Config, Failure> {
    config::parse(text).map_err(|error| refused(error.message()))
}

/// Reads the text as `sluice check` does. Returns its warnings.
fn check(text: &str, plan: &Plan) -> Result<Vec<config::Finding>, Failure> {
    let config = parse(text)?;
    // A configuration expands variables in a path.
    let path = &plan.store;
    if config.stores.iter().any(|read| read.path != Path::new(path)) {
        return Err(Failure::usage(format!("--store {path}: \"$\" begins a variable in a path: choose another one")));
    }
    let checked = preflight::look_at_file(&config);
    match checked.wrong_file() {
        Some(failure) => Err(refused(&failure.message)),
        None => Ok(checked.warnings),
    }
}

fn write_new(out: &Path, text: &str) -> Result<(), Failure> {
    let failed = |error: std::io::Error| match error.kind() {
        ErrorKind::AlreadyExists => exists(out),
        _ => Failure::host(format!("--out {}: {error}", out.display())),
    };
    let mut file = File::create_new(out).map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        // A part of the text can be a valid configuration with fewer feeds.
        let _ = std::fs::remove_file(out);
        failed(error)
    })
}

fn summary(plan: &Plan, host: &Host, rate: &str, out: &Path) -> String {
    let mut lines = vec![format!("Wrote {}:", out.display())];
    for feed in &plan.feeds {
        let sides = feed.sides.iter().zip(text::SIDES);
        let sides = sides.map(|(side, name)| format!("side {name} on {}", host.interfaces[side.port.interface].name));
        let channels = counted(feed.channels() as u64, "channel");
        lines.push(format!("  feed   {}: {channels}, {}", feed.name, sides.collect::<Vec<_>>().join(", ")));
    }
    lines.push(format!("  store  {}", plan.store));
    lines.push(format!("  CPUs   {}", plan.cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(", ")));
    lines.push(format!("  rate   {rate}"));
    let lines: String = lines.iter().map(|line| clean(line) + "\n").collect();
    let file = out.display().to_string();
    lines + &next_commands(plan, &quoted(&if file.starts_with('-') { format!("./{file}") } else { file }))
}

fn next_commands(plan: &Plan, file: &str) -> String {
    let mut commands = vec![(format!("sudo sluice doctor {file}"), "check this host")];
    if plan.has_parts {
        commands.push((format!("sluice steer {file}"), "print the rules that send each group to its core"));
    }
    commands.push((format!("sudo sluice run {file}"), "capture; other programs on the interface lose these groups"));
    commands.push(("sluice top".into(), "watch it, in another terminal"));
    let width = commands.iter().map(|(command, _)| command.chars().count()).max().unwrap_or(0);
    let lines = commands.iter().map(|(command, what)| format!("  {:width$}  # {what}\n", clean(command)));
    format!("Next:\n{}", lines.collect::<String>())
}
