//! `sluice feed arbitrate`: merges the A and B captures of one feed and reports the messages that both have lost.

pub(crate) mod ending;
mod gap_list;
mod report;
mod summary;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sluice_base::units::counted;
use sluice_feed::arbiter::{WINDOW_MESSAGES_DEFAULT, WINDOW_MESSAGES_MAX};
use sluice_feed::session_runs::JUMP_MAX_DEFAULT;
use sluice_feed::split::{ExpectedLoss, TRUTH_FORMAT};
use sluice_runtime::config::Feed;
use sluice_runtime::values;

use crate::cli::input_flags::{NamedGroups, TrailerArg};
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::settings::Settings;
use crate::offline::folder::CaptureList;
use crate::offline::path_kind::Kind;
use crate::offline::protocol::nothing::{Nothing, quoted};
use crate::offline::protocol::{self, Transport};
use crate::offline::{arbitrate, day_file};

/// The most fingerprints, as in a configuration: 2.3 GB.
const FINGERPRINTS_MAX: i64 = 1 << 28;

/// Arguments of `sluice feed arbitrate`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The capture of side A, or a folder of captures: pcap or pcapng, plain or compressed. Or a store: its directory, or one file FILE.tri.
    ///
    /// With --out, it can also be one day file of Nasdaq's ITCH.
    ///
    /// The exit code is 1 if --truth differs, 3 if a part of the input was not read or not stored, and 6 if an input has no feed.
    #[arg(required_unless_present = "side_a", default_value = "", hide_default_value = true)]
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub a: String,
    /// The capture, folder or store of side B. Without it, A must contain both sides; with --out, one side is enough.
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub b: Option<String>,
    /// Several captures of side A, instead of A. They are read as one, in the order of their first timestamps.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["a", "b"])]
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub(crate) side_a: Vec<String>,
    /// Several captures of side B, instead of B.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with = "b")]
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub(crate) side_b: Vec<String>,
    /// The truth.json of `feed split`: any difference gives exit code 1.
    #[arg(long, value_parser = crate::cli::input_flags::local_path())]
    pub truth: Option<PathBuf>,
    /// Store the merged messages: in a store's directory, or in one file FILE.tri. An existing store gets the messages that it lacks, also
    /// while its capture runs.
    #[arg(long, value_parser = crate::cli::input_flags::local_path())]
    pub out: Option<PathBuf>,
    /// Compress the store with this zstd level, 1 to 19; 0: no compression.
    #[arg(long, value_name = "LEVEL", default_value_t = 0, requires = "out", value_parser = clap::value_parser!(i32).range(0..=19))]
    pub(crate) zstd: i32,
    /// Has no effect: new segments always get format 2. The value 1 gives a warning.
    #[arg(long, value_name = "FORMAT", requires = "out", value_parser = clap::value_parser!(u16).range(1..=2))]
    pub(crate) store_format: Option<u16>,
    /// Most messages between the next message and the last one that waits for it. It must cover the delay between the sides.
    #[arg(long, default_value_t = WINDOW_MESSAGES_DEFAULT,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(WINDOW_MESSAGES_MAX)))]
    pub window: u32,
    /// Longest wait for a missing message, in the time of the packets. Without it, the progress of the sides, the window and the end of the
    /// inputs decide.
    #[arg(long, value_parser = values::nanos)]
    pub hold: Option<i64>,
    /// A side without packets for this long is marked as down, in the time of the packets. Without it, only the end of its file counts.
    #[arg(long, value_parser = values::nanos)]
    pub side_timeout: Option<i64>,
    /// Count every session from sequence number 1, also if the captures begin later.
    #[arg(long)]
    pub start_session: bool,
    /// Print all counters instead of the summary: each stream and side, the delays, and which side leads.
    #[arg(long, conflicts_with_all = ["json", "csv"])]
    pub(crate) details: bool,
    /// Print one JSON object instead of text.
    #[arg(long)]
    pub json: bool,
    /// Print every gap as a row of CSV instead of text: group, side, first, last, count, and the times before and after it.
    #[arg(long, conflicts_with_all = ["json", "truth"])]
    pub(crate) csv: bool,
    /// The newest messages of which a fingerprint is kept, with 8.5 bytes each. A copy that comes later is stored as unplaced.
    #[arg(long, default_value_t = Feed::fingerprints_default(), value_parser = clap::value_parser!(u32).range(..=FINGERPRINTS_MAX))]
    pub(crate) fingerprints: u32,
    /// The feed's protocol: a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]]. `auto`
    /// detects it from the first packets.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub protocol: Transport,
    /// The source of the capture times.
    #[command(flatten)]
    pub trailer: TrailerArg,
    #[command(flatten)]
    pub(crate) named: NamedGroups,
}

impl Args {
    /// The paths of each side. Side B has none if A has both sides.
    fn paths(&self) -> [Vec<String>; 2] {
        match self.side_a.is_empty() {
            true => [vec![self.a.clone()], self.b.iter().chain(&self.side_b).cloned().collect()],
            false => [self.side_a.clone(), self.side_b.clone()],
        }
    }

    /// The only input, if it is a day file of ITCH. It has no gaps to list or to compare.
    fn day_file(&self) -> Option<PathBuf> {
        let [path] = &self.paths().concat()[..] else { return None };
        let is_import = self.out.is_some() && !self.csv && self.truth.is_none();
        (is_import && Kind::of(path.as_ref()) == Some(Kind::DayFile)).then(|| path.into())
    }

    fn settings(&self) -> Result<Settings, Failure> {
        let [a, b] = self.paths();
        Ok(Settings {
            paths: [CaptureList::of(&a)?, CaptureList::of(&b)?],
            protocol: self.protocol,
            trailer: self.trailer.trailer,
            truth: self.truth.as_deref().map(read_truth).transpose()?,
            named: self.named.checked()?,
            out: self.out.clone(),
            zstd: self.zstd,
            takes_one_side: false,
            keeps_gap_times: self.csv,
            keeps_whole_streams: self.json,
            window_messages: self.window,
            hold_ns: self.hold,
            side_timeout_ns: self.side_timeout,
            start_session: self.start_session,
            jump_max: JUMP_MAX_DEFAULT,
            fingerprints: self.fingerprints,
        })
    }
}

pub fn run(args: Args) -> Outcome {
    if args.store_format == Some(1) {
        eprintln!(
            "sluice: --store-format is 1, but format 2 is written, which needs readers of 0.7.0 or later: remove the flag"
        );
    }

    let out = args.out.as_deref();
    out.iter().try_for_each(|out| arbitrate::check_target(out, "--out"))?;
    if let Some((file, out)) = args.day_file().zip(out) {
        return import_day(&file, out, args.zstd, args.json);
    }

    let settings = args.settings()?;
    let merged = match arbitrate::run(&settings) {
        Ok(merged) => merged,
        Err(MergeError::NoFeed { inputs, has_stored_packets }) => {
            if let Some(out) = out.filter(|_| has_stored_packets) {
                eprintln!("sluice: {} has the datagrams as unplaced packets", out.display());
            }
            return nothing_found(&args, inputs);
        }
        Err(error) => return ending::of_error(error),
    };

    let mut lists_all = true;
    if args.json {
        println!("{}", serde_json::to_string(&merged.report).expect("a report is plain data"));
    } else if args.csv {
        lists_all = gap_list::print(&merged.report.streams, &merged.found)?;
    } else if args.details {
        report::print_report(&merged, out);
    } else {
        summary::print(&merged, out);
    }

    // A host's store has both lines, so "side" means something else here than in its groups.
    if !args.json && !settings.paths[1].is_empty() && merged.stores_read.iter().any(Option::is_some) {
        eprintln!(
            "sluice: side A is the input {}, and side B is {}",
            settings.paths[0].name(),
            settings.paths[1].name()
        );
    }

    let exit = ending::of_merge(&merged, &settings, !args.json && !args.csv)?;
    Ok(if lists_all { exit } else { Exit::Damage })
}

/// `sluice feed arbitrate DAYFILE --out STORE`.
pub(crate) fn import_day(path: &Path, out: &Path, zstd: i32, json: bool) -> Outcome {
    let day_file::Stored { read, appended, exit } = day_file::store(path, out, zstd)?;
    if read > appended {
        eprintln!("sluice: the store already had {}", counted(read - appended, "message"));
    }
    if json {
        println!("{}", serde_json::json!({ "stored": appended }));
    } else {
        println!("{} stored in {}", counted(appended, "message"), out.display());
        println!("A day file has no sequence numbers, so sluice cannot find gaps in it.");
    }
    Ok(exit)
}

/// Reports the inputs without a feed.
fn nothing_found(args: &Args, mut nothing: Vec<Nothing>) -> Outcome {
    // The command needs all files.
    let [a, b] = args.paths().map(|files| files.iter().map(|file| quoted(file)).collect::<Vec<_>>().join(" "));
    let all = match (args.side_a.is_empty() && args.side_b.is_empty(), b.is_empty()) {
        (true, _) => format!("{a} {b}"),
        (false, true) => format!("--side-a {a}"),
        (false, false) => format!("--side-a {a} --side-b {b}"),
    };
    for nothing in &mut nothing {
        if let Some(command) = nothing.attempt.strip_suffix(&quoted(&nothing.input))
            && command.starts_with("sluice feed ")
        {
            nothing.attempt = format!("{command}{}", all.trim_end());
        }
    }
    if args.json {
        println!("{}", serde_json::json!({ "nothing_found": nothing }));
    }
    nothing.iter().for_each(Nothing::print);
    Ok(Exit::NothingFound)
}

fn read_truth(path: &Path) -> Result<ExpectedLoss, Failure> {
    let text = sluice_base::text_file::read(path).map_err(|e| match e.kind() {
        ErrorKind::InvalidData => Failure::usage(format!("{}: not a truth.json file of feed split", path.display())),
        _ => Failure::host(format!("{}: {e}", path.display())),
    })?;
    let truth: ExpectedLoss = serde_json::from_str(&text)
        .map_err(|e| Failure::usage(format!("{}: not a truth file: {e}", path.display())))?;
    if truth.format != TRUTH_FORMAT {
        let what = format!("format \"{}\", but this sluice reads \"{TRUTH_FORMAT}\"", truth.format);
        return Err(Failure::usage(format!("{}: {what}: run feed split again", path.display())));
    }
    Ok(truth)
}
