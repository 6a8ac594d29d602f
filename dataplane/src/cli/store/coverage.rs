//! `sluice store coverage` shows which messages a store has, and which are missing.

use std::io::Write;
use std::path::PathBuf;

use sluice_base::wire::url_secrets::without_secrets;
use sluice_feed::intervals::Range;
use sluice_runtime::values::day::{DAY_NS, Day};
use sluice_runtime::values::{archive_argument, is_archive_url};
use sluice_store::coverage::{self, Cause, Channel, Span};
use sluice_store::{StoreError, archive, split_run};

use super::{failure, time_text};
use crate::appliance::coverage_advice::Subject;
use crate::appliance::coverage_summary::Summary;
use crate::appliance::output;
use crate::cli::question::{OldCheckArg, QuestionArgs, exit_of};
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::gap_rows::{ALL, GapRows, Source};
use crate::offline::protocol::nothing::quoted;

/// Arguments of `sluice store coverage`.
///
/// The first line is the verdict. Each cause follows, with its first spans and the next step. The command does not test the
/// messages' checksums: `store verify` does that.
///
/// The exit code is 0 if the store is complete, 1 if it is incomplete, and 3 if sluice cannot prove either.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file. Or the URL of its archive (s3://, gs:// or az://), which is checked without downloading a
    /// segment.
    #[arg(value_parser = archive_argument())]
    pub(super) path: PathBuf,
    #[command(flatten)]
    question: QuestionArgs,
    /// Print one JSON object that lists every range, instead of text.
    #[arg(long)]
    json: bool,
    /// Print one CSV row for each gap, as `feed gaps --csv` does. The verdict goes to standard error.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    _check: OldCheckArg,
}

pub(super) fn run(args: &Args) -> Outcome {
    // The reader refuses a file of another kind, which would count as a damaged segment.
    if args.path.is_file() && !crate::offline::own_files::is_segment(&args.path) {
        sluice_store::Reader::open(&args.path).map_err(failure)?;
    }
    let question = args.question.question();
    let name = args.path.to_string_lossy();
    let is_archive = is_archive_url(&args.path);
    let report = if is_archive { archive::answer(&name, &question) } else { coverage::answer(&args.path, &question) };
    let report = report.map_err(|error| {
        let advice = if matches!(error, StoreError::NoStore(_)) { ". To check captures, give their files" } else { "" };
        let failure = failure(error);
        Failure { message: failure.message + advice, ..failure }
    })?;
    let subject = if is_archive || archive::is_upload(&args.path) { Subject::Archive } else { Subject::Store };
    let summary = Summary::about(subject, &report, question.times);
    let mut lines = if args.json {
        vec![serde_json::to_string(&summary).expect("a report is plain data")]
    } else {
        summary.lines().into_iter().chain(summary.closed_time()).collect()
    };
    // Each cause of a loss has its own next step.
    if report.complete && !args.json {
        let name = quoted(&without_secrets(&name));
        lines.push(match is_archive {
            true => {
                let day = report.day.as_ref().map(|day| format!(" --day {}", day.date));
                let hours = if question.hours.is_some() && day.is_some() { " --hours SITE.toml" } else { "" };
                format!(
                    "next: sluice store restore {name}{}{hours} --out copy",
                    day.unwrap_or(time_flag(question.times))
                )
            }
            false => format!("next: sluice store info {name}  # show the streams"),
        });
    }
    // An archive cannot tell these causes from an upload that is still to come.
    let may_be_pending = |span: &Span| matches!(span.cause, Cause::NotRunning | Cause::EndMissing | Cause::NotProved);
    if is_archive && !args.json && report.all_spans().any(may_be_pending) {
        lines.push("note: recent data may not be uploaded yet, because a capture uploads only sealed segments".into());
    }
    if args.csv {
        lines.iter().for_each(|line| eprintln!("{line}"));
        GapRows::print(|rows| report.channels.iter().try_for_each(|channel| write_gaps(channel, rows)))?;
    } else {
        print(&lines)?;
    }
    Ok(exit_of(report.state))
}

/// A store has the merged stream, so each gap is one of all sides.
fn write_gaps(channel: &Channel, rows: &mut GapRows) -> std::io::Result<()> {
    let group = &Vec::from_iter(coverage::addresses(&channel.groups)).join(" ");
    for span in channel.spans.iter().filter(|span| span.cause.is_incomplete() && span.cause != Cause::LateStart) {
        let (Some(key), Some(first), Some(last)) = (&span.stream, span.first, span.last) else { continue };
        let (stream, run) = split_run(key).unwrap_or((key, 0));
        let times = [span.from_ns, span.to_ns].map(|ns| Some(ns).filter(|ns| ![i64::MIN, i64::MAX].contains(ns)));
        rows.row(&Source { group, side: ALL, stream, run: run as usize }, Range { first, last }, times)?;
    }
    Ok(())
}

/// The flag that selects exactly these times.
fn time_flag(times: Option<(i64, i64)>) -> String {
    let Some((from, to)) = times else { return String::new() };
    if from % DAY_NS == 0 && to.checked_sub(from) == Some(DAY_NS - 1) {
        return format!(" --time {}", Day::at(from, 0));
    }
    let end = |ns: i64| if ns == i64::MIN || ns == i64::MAX { String::new() } else { time_text(ns) };
    format!(" --time {}..{}", end(from), end(to))
}

pub(super) fn print(lines: &[String]) -> Outcome {
    output::written(lines.iter().try_for_each(|line| writeln!(std::io::stdout(), "{line}"))).map(|_| Exit::Done)
}
