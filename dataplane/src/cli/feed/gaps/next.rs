//! The commands that `feed gaps` suggests at its end. They repeat the user's arguments, so they can be pasted.

use sluice_base::units::{NANOS_PER_MILLI, quoted};
use sluice_base::wire::framing::iextp;
use sluice_runtime::values::day::{DAY_NS, Day};
use sluice_store::coverage::{Cause, State};

use crate::appliance::coverage_advice::quiet_flags;
use crate::appliance::coverage_times::range_text;
use crate::cli::arguments::typed;
use crate::cli::file::is_read_as_captures;
use crate::offline::gaps::{Judged, Settings};
use crate::offline::inputs::is_pipe;

/// A command without the word `sluice`, and what it does.
struct Step {
    command: String,
    purpose: &'static str,
}

/// Prints nothing for an input that cannot be read again.
pub(super) fn print(settings: &Settings, judged: &Judged) {
    let Judged { verdict, coverage, report, read, .. } = judged;
    if settings.files.is_empty() || settings.files.iter().any(|file| is_pipe(file)) {
        return;
    }
    // A path with a dash at its start would be a flag.
    let as_path = |path: String| if path.starts_with('-') { format!("./{path}") } else { path };
    let arguments = Vec::from_iter(settings.files.arguments().into_iter().map(as_path));
    let input = Vec::from_iter(arguments.iter().map(|path| quoted(path))).join(" ") + &typed(&["protocol"]);
    let check = if is_read_as_captures(&arguments[0]) { input.clone() } else { format!("feed gaps {input}") };

    // `arbitrate` and `init` take two files as two sides.
    let is_one = arguments.len() == 1;
    let are_sides = is_one || (settings.files.len(), read.parallel_files) == (2, 2);
    let has_trades = report.streams.iter().all(|stream| iextp::known_messages(stream.protocol_id));
    let (command, purpose) = match () {
        () if are_sides && !report.copies.is_empty() => {
            (format!("feed arbitrate {input} --out merged"), "merge the sides into a store")
        }
        () if verdict.has_losses() && !coverage.complete => {
            (format!("{check}{} --csv", typed(&["time", "day", "hours"])), "list each gap")
        }
        () if is_one && has_trades => (format!("store query {input} --table trades --limit 5"), "show trades"),
        () if is_one => {
            (format!("store query {input} --json --fields --limit 5"), "show messages, or try --table trades")
        }
        () => (format!("feed arbitrate --side-a {input} --out merged"), "store the messages"),
    };

    let init = format!("init {input} --interface eth1 --out site.toml");
    let steps = [
        narrower_check(settings, judged, &check),
        Some(Step { command, purpose }),
        are_sides.then_some(Step { command: init, purpose: "capture this feed live" }),
    ];
    println!();
    for (index, Step { command, purpose }) in steps.into_iter().flatten().enumerate() {
        println!("{} sluice {command}  # {purpose}", if index == 0 { "next:" } else { "     " });
    }
}

/// For files that lack only what lies before and after them: the check that they can pass. `check` judges them as a whole.
fn narrower_check(settings: &Settings, judged: &Judged, check: &str) -> Option<Step> {
    let Judged { verdict, coverage, .. } = judged;
    let is_whole_input = settings.question.times.is_none() && settings.question.day.is_none();
    let mut faults = coverage.all_spans().filter(|span| span.cause.state() != State::Complete);
    let has_only_edges = faults.all(|span| {
        span.stream.is_some() && matches!(span.cause, Cause::LateStart | Cause::EndMissing | Cause::NotProved)
    });
    if coverage.complete || !is_whole_input || !has_only_edges {
        return None;
    }

    let sessions = verdict.sessions();
    let times = Vec::from_iter(sessions.iter().filter_map(|session| session.times));
    let (first_ns, last_ns) = (times.iter().map(|own| own.0).min()?, times.iter().map(|own| own.1).max()?);
    let kept = typed(&["without", "quiet_group", "trailer", "pair", "resent"]);
    let hours = typed(&["hours"]);

    // Each channel has one run, unless it loops. A daily feed restarts in several days' files too, but far more rarely.
    let days = (last_ns.saturating_sub(first_ns) / DAY_NS) as usize + 1;
    let loops = |runs: usize| runs > 2 * days;
    let quiet = if sessions.iter().any(|session| loops(session.runs)) { quiet_flags(coverage) } else { String::new() };
    if sessions.len() == coverage.channels.len() && sessions.iter().all(|own| own.runs == 1 || loops(own.runs)) {
        // The text has whole milliseconds, so both ends move inwards.
        let from_ns = times.iter().map(|own| own.0).max()?.saturating_add(NANOS_PER_MILLI);
        let to_ns = times.iter().map(|own| own.1).min()?.saturating_sub(NANOS_PER_MILLI);
        return (0 < from_ns && from_ns < to_ns).then(|| Step {
            command: format!("{check} --time {}{hours}{kept}{quiet}", range_text((from_ns, to_ns))),
            purpose: "check only the time that the files cover",
        });
    }

    let date = Day::at(first_ns.midpoint(last_ns), 0);
    let hours = if hours.is_empty() { " --hours hours.toml" } else { &hours };
    (last_ns.saturating_sub(first_ns) > DAY_NS / 2).then(|| Step {
        command: format!("{check} --day {date}{hours}{kept}{quiet}"),
        purpose: "check one trading day, by the [feed.hours] in that file",
    })
}
