//! `sluice store prune`: deletes the oldest segments until the store is within the limits.

use std::path::PathBuf;

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::units::{NANOS_PER_SECOND, size_text};
use sluice_runtime::metrics::fields::counted;
use sluice_runtime::metrics::number_text::lasting;
use sluice_runtime::values::{Span, duration, path_argument, size};
use sluice_store::parts_of;
use sluice_store::prune::{Destinations, LimitNotReached, Plan, unmet};
use sluice_store::retention::{Removed, Retention};

use super::{Interrupt, failure, print_damage, progress_bar, time_text};
use crate::appliance::output;
use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice store prune`.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("bound").required(true).multiple(true))]
pub struct Args {
    /// A store's directory.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// Most bytes that the store's files may take on the disk, such as `500G` or `2TiB`.
    #[arg(long, group = "bound", value_name = "BYTES", value_parser = bytes)]
    pub max_bytes: Option<Bytes>,
    /// Delete segments that were last written longer ago than this, such as `7days` or `12h`.
    #[arg(long, group = "bound", value_name = "TIME", value_parser = duration)]
    pub max_age: Option<Span>,
    /// Delete segments until the file system has this much free space, such as `50G`.
    #[arg(long, group = "bound", value_name = "BYTES", value_parser = bytes)]
    pub min_free: Option<Bytes>,
    /// List the segments that would be deleted, and delete nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Delete the segments even if no sealed segment with records is left.
    #[arg(long)]
    pub force: bool,
    /// Also delete segments that wait for `upload`, `on_seal` or `tables`. Without this they stay, and the exit code is 3.
    #[arg(long)]
    pub undelivered: bool,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

/// A size, and whether it has no unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bytes {
    bytes: u64,
    bare: bool,
}

fn bytes(text: &str) -> Result<Bytes, String> {
    Ok(Bytes { bytes: size(text)?, bare: text.trim().bytes().all(|byte| !byte.is_ascii_alphabetic()) })
}

pub fn run(args: Args) -> Outcome {
    if !args.path.is_dir() {
        return Err(Failure::usage(format!(
            "{}: not a directory: prune works on a store's directory",
            args.path.display()
        )));
    }
    // The limits hold for the parts that are there.
    let of_parts = print_damage(&parts_of(&args.path).map_err(failure)?.1, true);
    prune(args).map(|exit| if exit == Exit::Done { of_parts } else { exit })
}

fn prune(args: Args) -> Outcome {
    let retention = Retention {
        bytes_max: args.max_bytes.map(|size| size.bytes),
        age_ns_max: args.max_age.map(Span::nanos),
        free_bytes_min: args.min_free.map(|size| size.bytes),
    };
    let now = clock::utc_ns();
    let plan = Plan::new(&args.path, &retention, now, !args.undelivered).map_err(failure)?;
    if !args.force {
        refuse_bare_sizes(&args, &plan)?;
    }
    let mut plan = if args.force { plan } else { plan.keep_last() };
    let (going, times) = (plan.going.clone(), plan.times());
    let destinations = plan.destinations().clone();
    let row = |removed: &Removed| row(removed, &destinations);
    let rows = |removed: &[Removed]| rows(removed, &destinations);
    let planned = summary(&plan, times);
    if plan.empties() && !args.force && !args.dry_run {
        return Err(Failure::usage(format!(
            "deleted nothing: this limit would delete every segment with records ({planned}); --dry-run lists them, --force deletes them"
        )));
    }
    if !args.json && !going.is_empty() {
        line(&format!("{} {planned}", if args.dry_run { "would delete" } else { "deleting" }))?;
    }
    let times = times.map(|(first, last)| json!([time_text(first), time_text(last)]));
    if args.dry_run {
        if args.json {
            let (held, rows, bytes) = (rows(&plan.held), rows(&going), plan.bytes());
            println!(
                "{}",
                json!({ "dry_run": true, "would_remove": rows, "would_free": bytes, "times": times, "held": held })
            );
            return held_back(&plan, true);
        }
        going.iter().try_for_each(|going| line(&row(going)))?;
        line(&format!("deleted nothing; {} would be deleted", counted(going.len() as u64, "segment")))?;
        return held_back(&plan, false);
    }
    let bar = progress_bar(false);
    bar.set_length(going.len() as u64);
    let interrupt = Interrupt::watch()?;
    let mut printed = Ok(());
    let removed = plan.delete(&args.path, &retention, now, |removed| {
        bar.inc(1);
        if !args.json && printed.is_ok() {
            printed = line(&row(removed));
        }
        !interrupt.came()
    });
    bar.finish_and_clear();
    let removed = removed.map_err(failure)?;
    printed?;
    let bytes: u64 = removed.iter().map(|removed| removed.disk_bytes).sum();
    let unmet = unmet(&args.path, &retention, now).map_err(failure)?;
    if args.json {
        let unmet = unmet.map(|unmet| unmet.bound).or(plan.held.first().map(|held| held.bound));
        let held = rows(&plan.held);
        println!(
            "{}",
            json!({ "removed": rows(&removed), "bytes": bytes, "times": times, "unmet": unmet, "held": held })
        );
    } else {
        line(&format!("{} deleted, {}", counted(removed.len() as u64, "segment"), counted(bytes, "byte")))?;
        if let Some(unmet) = unmet {
            line(&unmet_line(unmet))?;
        }
    }
    if interrupt.came() && removed.len() < going.len() {
        let left = counted((going.len() - removed.len()) as u64, "segment");
        return Err(Failure { message: format!("interrupted: {left} not deleted"), exit: Exit::Damage });
    }
    held_back(&plan, args.json)
}

/// Fails if a limit is not kept because a segment waits for a destination. Lists the segments that stay for this reason.
fn held_back(plan: &Plan, json: bool) -> Outcome {
    let Some(first) = plan.held.first() else { return Ok(Exit::Done) };
    let destinations = plan.destinations();
    if !json {
        plan.held.iter().try_for_each(|held| line(&format!("stays: {}", row(held, destinations))))?;
    }
    let oldest = plan.staying.iter().find(|file| file.path == first.path).map_or(0, |file| file.modified_ns);
    let message = format!(
        "{} is not reached: kept {} above it, because {} has waited {} for {}; --undelivered deletes such segments",
        flag(first.bound),
        counted(plan.held.len() as u64, "segment"),
        first.path.display(),
        lasting((clock::utc_ns().saturating_sub(oldest).max(0) / NANOS_PER_SECOND) as u64),
        lacking(first, destinations).join(" and "),
    );
    Err(Failure { message, exit: Exit::Damage })
}

fn lacking(segment: &Removed, destinations: &Destinations) -> Vec<String> {
    destinations.lacking(&segment.path).map(ToString::to_string).collect()
}

/// Refuses `10` where `10G` was meant: it would delete the complete store.
fn refuse_bare_sizes(args: &Args, plan: &Plan) -> Result<(), Failure> {
    let staying = plan.staying.iter().filter(|file| file.sealed).map(|file| file.disk_bytes);
    let Some(segment) = plan.going.iter().map(|going| going.disk_bytes).chain(staying).max() else { return Ok(()) };
    for (flag, size) in [("--max-bytes", args.max_bytes), ("--min-free", args.min_free)] {
        if let Some(Bytes { bytes, bare: true }) = size
            && bytes < segment
        {
            return Err(Failure::usage(format!(
                "{flag} {bytes} is {}, less than one segment ({}): write a unit, such as {flag} {}G",
                counted(bytes, "byte"),
                size_text(segment),
                bytes.max(1)
            )));
        }
    }
    Ok(())
}

fn summary(plan: &Plan, times: Option<(i64, i64)>) -> String {
    let (going, all) = (plan.going.len(), plan.going.len() + plan.staying.len());
    let times = times
        .map_or(String::new(), |(first, last)| format!(", records from {} to {}", time_text(first), time_text(last)));
    format!("{going} of {}, {}{times}", counted(all as u64, "segment"), size_text(plan.bytes()))
}

fn row(removed: &Removed, destinations: &Destinations) -> String {
    let lacking = lacking(removed, destinations).join(" and ");
    let waits = if lacking.is_empty() { lacking } else { format!("; not delivered to {lacking}") };
    format!("{}: {} bytes, because of {}{waits}", removed.path.display(), removed.disk_bytes, flag(removed.bound))
}

fn flag(bound: &str) -> &'static str {
    match bound {
        "bytes" => "--max-bytes",
        "age" => "--max-age",
        _ => "--min-free",
    }
}

fn rows(removed: &[Removed], destinations: &Destinations) -> Vec<Value> {
    let row = |removed: &Removed| {
        let waits: Vec<&str> = destinations.lacking(&removed.path).map(|label| label.kind.as_str()).collect();
        json!({ "file": removed.path, "bytes": removed.disk_bytes, "bound": removed.bound, "waits_for": waits })
    };
    removed.iter().map(row).collect()
}

/// Prints a line. A closed pipe is no error, so that the deletion continues.
fn line(text: &str) -> Result<(), Failure> {
    output::print(&format!("{text}\n"))
}

/// The limit that was not reached, and the reason why nothing more is deleted.
fn unmet_line(unmet: LimitNotReached) -> String {
    let why = match (unmet.segments, unmet.live) {
        (0, _) => "the store has no more segments",
        (_, true) => "a running process still writes the other segments",
        (_, false) => "the other segments were never sealed; the next capture to this store does that",
    };
    format!(
        "{} was not reached: {} left, {} bytes: {why}",
        flag(unmet.bound),
        counted(unmet.segments as u64, "segment"),
        unmet.disk_bytes
    )
}
