//! `sluice store restore` copies a time range of an uploaded store into a local one.

use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use sluice_base::sys::clock;
use sluice_base::units::{NANOS_PER_SECOND, counted, quoted, size_text};
use sluice_runtime::values::{TimeRange, archive_argument, path_argument, time_range};
use sluice_store::archive;
use sluice_store::coverage::{self, Cause, Question};

use super::{failure, progress_bar, warn};
use crate::appliance::coverage_advice::Subject;
use crate::appliance::coverage_summary::Summary;
use crate::appliance::output;
use crate::cli::question::DayArgs;
use crate::cli::{Exit, Failure, Outcome};

/// The time between two lines of progress, if standard error is no terminal.
const LINE_EVERY_NS: i64 = 10 * NANOS_PER_SECOND;

/// Arguments of `sluice store restore`.
///
/// The command tests each checksum, and ends with the verdict of the copy. Repeat it after an interruption: it keeps the complete
/// segments. Another --time or --day adds that time to the copy.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The archive, as in the store's setting `upload`: a URL with s3://, gs:// or az://, or a directory.
    #[arg(value_parser = archive_argument())]
    archive: PathBuf,
    /// A new directory, or an earlier copy of this archive.
    #[arg(long, value_name = "DIR", value_parser = path_argument())]
    out: PathBuf,
    /// Restore these capture times, as in `store query`. A date is the complete day in UTC. Without this flag, the whole archive is
    /// restored.
    #[arg(long, value_name = "A..B", value_parser = time_range, allow_hyphen_values = true)]
    time: Option<TimeRange>,
    #[command(flatten)]
    day: DayArgs,
}

pub(super) fn run(args: &Args) -> Outcome {
    let url = args.archive.to_string_lossy();
    let mut times = args.time.map(|time| (time.first, time.last));
    let question = Question { times, day: args.day.day, hours: args.day.hours.clone(), ..Question::default() };
    if question.day.is_some() {
        let closed =
            || Failure { message: "the trading hours have no session on this day".into(), exit: Exit::NothingFound };
        times = Some(archive::times_of_day(&url, &question).map_err(failure)?.ok_or_else(closed)?);
    }
    let bar = progress_bar(true);
    let line_at_ns = AtomicI64::new(i64::MIN);
    let progress = |done: u64, total: u64| {
        bar.set_length(total);
        bar.set_position(done);
        if bar.is_hidden() && done < total && clock::monotonic_ns() >= line_at_ns.load(Relaxed) {
            line_at_ns.store(clock::monotonic_ns() + LINE_EVERY_NS, Relaxed);
            let _ = writeln!(std::io::stderr(), "sluice: fetched {} of {}", size_text(done), size_text(total));
        }
    };
    let restored = archive::restore(&url, &args.out, times, &progress);
    bar.finish_and_clear();
    let restored = restored.map_err(failure)?;
    warn(&restored.warnings);
    if !restored.has_copy {
        let message = format!("{url} has no segment of this time: \"sluice {}\" shows its times", quoted(&url));
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    output::print(&format!(
        "{}: fetched {} ({}), had {} already\n",
        args.out.display(),
        counted(restored.fetched_segments, "segment"),
        size_text(restored.fetched_bytes),
        restored.kept_segments
    ))?;
    if !restored.damage.is_empty() {
        restored.damage.iter().for_each(|line| eprintln!("damage: {line}"));
        let message = "the archive has damage: \"sluice store verify\" names the messages that the copy lacks".into();
        return Err(Failure { message, exit: Exit::Damage });
    }
    let report = coverage::answer(&args.out, &question).map_err(failure)?;
    output::print(&(Summary::about(Subject::Archive, &report, question.times).lines().join("\n") + "\n"))?;

    if let Some(message) = archive::missing_part_of_day(&url, &args.out, &report) {
        return Err(Failure { message, exit: Exit::Damage });
    }
    let has_damage = report.all_spans().any(|span| span.cause == Cause::Damaged);
    Ok(if has_damage { Exit::Damage } else { Exit::Done })
}
