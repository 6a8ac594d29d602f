//! `sluice feed gaps`: judges whether captures are complete, and reports the gaps, duplicates and reordering of each stream.

mod next;
mod table;

use std::ops::ControlFlow;

use sluice_base::units::CaptureClock;
use sluice_base::wire::framing::segment::{Protocol, SegmentError};
use sluice_base::wire::packet::trailer::TrailerFaults;
use sluice_runtime::config::Trailer;
use sluice_runtime::metrics::fields::counted;

use super::interface::{self, LiveArgs, LiveEvent, LiveReport};
use crate::appliance::coverage_advice::Subject;
use crate::appliance::coverage_summary::Summary;
use crate::cli::input_flags::{NamedGroups, TrailerArg};
use crate::cli::question::{OldCheckArg, QuestionArgs, exit_of};
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::folder::CaptureList;
use crate::offline::gaps::scan::Scan;
use crate::offline::gaps::verdict::Verdict;
use crate::offline::gaps::{Judged, Report, Settings, judge};
use crate::offline::inputs::Inputs;
use crate::offline::protocol::{self, Transport};
use crate::offline::segments::{Frames, print_left_out, print_trailer};

/// Arguments of `sluice feed gaps`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Captures of a feed, or their folder: pcap or pcapng, plain or compressed; `-` reads standard input.
    ///
    /// Several files are read as one, in the order of their first timestamps. If the input has several copies of a feed, each copy has its
    /// own result. The exit code is 0 if the input is complete, 1 if it is incomplete, 3 if sluice cannot prove either, and 6 if the input
    /// has no feed.
    #[arg(value_name = "FILE", required_unless_present = "interface", conflicts_with_all = ["interface", "source", "groups", "bound", "promiscuous", "replace", "force"])]
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub files: Vec<String>,
    /// A live capture instead of files.
    #[command(flatten)]
    pub live: LiveArgs,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    _check: OldCheckArg,
    #[command(flatten)]
    pub(crate) question: QuestionArgs,
    /// Print every gap as a row of CSV instead of a table: group, side, first, last, count, and the times before and after it.
    ///
    /// --time or --day selects the rows.
    #[arg(long, conflicts_with = "json")]
    pub(crate) csv: bool,
    /// The feed's protocol: a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]]. `auto` detects it from
    /// the first packets.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub protocol: Transport,
    /// If a packet skips more sequence numbers than this, accept the jump only after a second packet confirms it.
    #[arg(long, default_value_t = sluice_feed::session_runs::JUMP_MAX_DEFAULT)]
    pub jump_max: u64,
    /// The source of the capture times.
    #[command(flatten)]
    pub trailer: TrailerArg,
    #[command(flatten)]
    pub(crate) named: NamedGroups,
}

#[derive(serde::Serialize)]
struct Json<'a> {
    verdict: &'a Verdict,
    /// As `store coverage` gives it.
    coverage: Summary<'a>,
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    live: Option<&'a LiveReport>,
}

pub fn run(args: Args) -> Outcome {
    // The reading then fails for a store as for any other input that is no capture.
    if let Some(store) = super::play::store_among(&args.files) {
        let command = sluice_store::coverage::verdict_command(store.as_ref());
        eprintln!("sluice: {store} is a store, and feed gaps reads captures: run \"{command}\", also with --csv");
    }

    let settings = Settings {
        files: CaptureList::of(&args.files)?,
        live: args.live.interface.as_ref().map(|interface| format!("interface {interface}")),
        trailer: args.trailer.trailer,
        jump_max: args.jump_max,
        named: args.named.checked()?,
        question: args.question.question(),
    };

    let protocol = protocol::settled(args.protocol, &settings.files)?;
    let mut scan = Scan::new(&settings, protocol, None);
    let live = settings.live.as_ref().map(|name| read_live(&mut scan, &args.live, name)).transpose()?;
    let read = if live.is_some() { Inputs::default() } else { scan.read_files()? };
    protocol::check_piped(args.protocol, &read.piped)?;

    let judged = judge(scan, read, args.csv)?;

    let Judged { verdict, report, .. } = &judged;
    let has_feed = report.frames.matched > 0;
    let prints_table = has_feed && !args.json && !args.csv;
    if args.json {
        let coverage = Summary::about(Subject::Captures, &judged.coverage, settings.question.times);
        let json = Json { verdict, coverage, report, live: live.as_ref() };
        println!("{}", serde_json::to_string(&json).expect("a report is plain data"));
    } else if prints_table {
        table::print(verdict, report);
    } else if has_feed && !judged.coverage.complete {
        // The rows of the gaps do not show each cause of the exit code, such as a missing end.
        verdict.lines.iter().for_each(|line| eprintln!("{line}"));
    }
    let is_whole = print_warnings(&judged, protocol, live.as_ref());
    if prints_table {
        next::print(&settings, &judged);
    }

    Ok(match () {
        () if has_feed && !judged.coverage.complete => exit_of(verdict.state),
        () if !is_whole => Exit::Damage,
        () if has_feed => Exit::Done,
        () => Exit::NothingFound,
    })
}

/// Gives the frames of an interface to the scan.
fn read_live(scan: &mut Scan<'_>, args: &LiveArgs, name: &str) -> Result<LiveReport, Failure> {
    let trailer = scan.settings.trailer.map(Trailer::format);
    let mut faults = TrailerFaults::default();
    let report = interface::look(args, &mut |seen| {
        if let LiveEvent::Frame { data, link, capture_ns } = seen {
            match trailer.map(|trailer| trailer.time(data, link, capture_ns)) {
                Some(Ok(time_ns)) => scan.live(data, link, time_ns, CaptureClock::Device),
                fault => {
                    fault.and_then(Result::err).into_iter().for_each(|fault| faults.add(fault));
                    scan.live(data, link, capture_ns, CaptureClock::Recorder);
                }
            }
        }
        ControlFlow::Continue(())
    })?;
    print_trailer(name, &faults);
    Ok(report)
}

/// Prints on standard error what the report lacks. Returns whether it covers all of the input.
fn print_warnings(judged: &Judged, protocol: Transport, live: Option<&LiveReport>) -> bool {
    let has_feed = judged.report.frames.matched > 0;
    if has_feed {
        print_left_out("", &judged.report.left_out);
    }
    judged.channel_notes.iter().for_each(|note| eprintln!("sluice: {note}"));
    if let Some(protocol) = protocol.fixed() {
        print_unfit(&judged.report.frames, protocol);
    }

    let is_read = judged.read.report() == Exit::Done;
    judged.findings.iter().for_each(|finding| eprintln!("sluice: {}", finding.text));
    let has_lost_frames = live.map(LiveReport::print_lost) == Some(Exit::Damage);

    for nothing in &judged.without_feed {
        if !has_feed {
            nothing.print();
        } else if nothing.frames > 0 {
            eprintln!("sluice: {}: no feed in its {}", nothing.input, counted(nothing.frames, "frame"));
        }
    }
    is_read && !has_lost_frames && judged.findings.iter().all(|finding| !finding.fault)
}

/// If many packets do not match a description, reports what may be wrong with it.
fn print_unfit(frames: &Frames, protocol: Protocol) {
    let keys = [
        (SegmentError::Spans, "their messages do not fill the packet: check \"header\", \"count\" and \"messages\""),
        (SegmentError::Length, "their length field does not match the packet: check \"length\""),
        (SegmentError::Short, "they end before the sequence number: check \"sequence\" and \"channel\""),
    ];
    for (reason, why) in keys {
        let count = frames.skipped.get(reason.label()).copied().unwrap_or(0);
        if 20 * count > frames.read {
            eprintln!("sluice: {count} of {} do not fit {}: {why}", counted(frames.read, "packet"), protocol.name());
        }
    }
}
