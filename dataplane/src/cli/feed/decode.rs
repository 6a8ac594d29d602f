//! `sluice feed decode`: decodes every message of a capture, one row for each message.

use std::io::{self, IsTerminal, StdoutLock, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use sluice_base::sys::process::stop;
use sluice_base::units::counted;
use sluice_base::wire::framing::segment::SegmentError;
use sluice_base::wire::packet::{LinkType, PacketReason};
use sluice_capture::source::file::SourceError;
use sluice_feed::rows::{Decoder, RowFormat};
use sluice_feed::seen;
use sluice_runtime::disk::output::{self, Output, OutputError, Writer};

use super::interface as live;
use super::interface::{LiveArgs, LiveEvent, LiveReport};
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::folder::CaptureList;
use crate::offline::inputs::{self, Merge};
use crate::offline::protocol;
use crate::offline::protocol::nothing::Nothing;

/// Rows are written in pieces of about this size, so that some thousand rows need one system call.
const OUTPUT_BYTES: usize = 256 * 1024;

/// Arguments of `sluice feed decode`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The capture, or a folder of captures: pcap or pcapng, plain or compressed; `-` reads standard input.
    ///
    /// The exit code is 3 if the file is damaged or the command was interrupted, and 6 if the file has no feed.
    #[arg(required_unless_present = "interface", conflicts_with_all = ["interface", "source", "groups", "bound", "promiscuous", "replace", "force"])]
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub file: Option<String>,
    /// A live capture instead of a file.
    #[command(flatten)]
    pub live: LiveArgs,
    /// The format of the rows. The columns are the same in both.
    #[arg(long, value_enum, default_value_t = Format::Csv, default_value_if("json", "true", "jsonl"))]
    pub format: Format,
    /// Print one JSON object in each line, as --format jsonl does.
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Write the rows to this file instead of standard output. A name that ends in .gz or .zst is compressed.
    ///
    /// The command replaces only a file that it has written itself.
    #[arg(long, value_name = "FILE", value_parser = sluice_runtime::values::path_argument())]
    out: Option<PathBuf>,
    /// The feed's protocol: a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]]. `auto` detects it from
    /// the first packets.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub protocol: protocol::Transport,
}

/// `--format`.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Comma-separated, with a header line.
    Csv,
    /// One JSON object a line.
    Jsonl,
}

pub fn run(args: Args) -> Outcome {
    let format = match args.format {
        Format::Csv => RowFormat::Csv,
        Format::Jsonl => RowFormat::Jsonl,
    };
    let out = args.out.as_deref().filter(|out| out.as_os_str() != "-");
    let files = CaptureList::of(args.file.as_slice())?;
    let writer = files.iter().fold(Writer::new("feed decode"), Writer::input);
    if let Some(out) = out {
        check_name(out, args.format)?;
        writer.check(out).map_err(without_force)?;
    }
    let protocol = protocol::settled(args.protocol, &files)?;
    protocol::print_others(protocol);
    let decoder = match protocol {
        protocol::Transport::Auto => Decoder::auto(format),
        protocol::Transport::Is(protocol) => Decoder::new(protocol, format),
        protocol::Transport::Found(protocol, others) => {
            let mut decoder = Decoder::new(protocol, format);
            decoder.leave_out(others);
            decoder
        }
    };
    // First, so that an error comes before the header line.
    let input = args.file.is_some().then(|| inputs::open(&files, None)).transpose()?;
    let target = match out {
        Some(out) => Target::File(Box::new(writer.open(out).map_err(without_force)?)),
        None => Target::Stdout(io::stdout().lock()),
    };
    let mut rows = Rows::new(decoder, protocol, target);
    let ended = match input {
        Some(input) => decode_files(files.name(), input, &mut rows),
        None => decode_live(&args.live, &mut rows),
    };
    match (ended, rows.output) {
        // A file that is not finished is removed, and an earlier one stays.
        (Ok(Exit::NothingFound), _) => Ok(Exit::NothingFound),
        (Ok(exit), Target::File(file)) if args.file.is_some() && stop::asked() => {
            eprintln!("sluice: {} was not written, because it would be incomplete", file.path().display());
            Ok(exit)
        }
        (Ok(exit), Target::File(file)) => Ok(file.finish().map(|()| exit)?),
        (Ok(exit), Target::Stdout(_)) => Ok(exit),
        // The reader of the rows has closed the pipe (`| head`).
        (Err(Stop::Output(error)), _) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Exit::Done),
        (Err(Stop::Output(error)), Target::File(file)) => Err(file.failed(error).into()),
        (Err(Stop::Output(error)), Target::Stdout(_)) => Err(Failure::host(format!("stdout: {error}"))),
        (Err(Stop::Refused(failure)), _) => Err(failure),
    }
}

/// Refuses the name of another format, because programs could not read the file by its name.
fn check_name(out: &Path, format: Format) -> Result<(), Failure> {
    let what = match (output::kind(out).as_str(), format) {
        ("json" | "jsonl" | "ndjson", Format::Csv) => "is the name of a JSON file: add --json",
        ("csv", Format::Jsonl) => "is the name of a CSV file: for JSON, use a name that ends in .jsonl",
        ("parquet" | "arrow" | "arrows" | "pcap" | "pcapng", _) => {
            "\"feed decode\" writes only CSV and JSON: for this format, use \"sluice store export\""
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("{}: {what}", out.display())))
}

/// Removes the advice `--force`. In this command the flag allows an interface, and replaces no file.
fn without_force(error: OutputError) -> Failure {
    let failure = Failure::from(error);
    Failure { message: failure.message.replace(", or give --force to replace it", ""), ..failure }
}

/// The reason why decoding ends early.
enum Stop {
    Refused(Failure),
    Output(io::Error),
}

/// The destination of the rows.
enum Target {
    Stdout(StdoutLock<'static>),
    File(Box<Output>),
}

/// Writes the rows.
struct Rows {
    decoder: Decoder,
    protocol: protocol::Transport,
    /// The content of the input, until a packet of a feed was found.
    seen: seen::Seen,
    output: Target,
    waiting: Vec<u8>,
}

impl Rows {
    fn new(decoder: Decoder, protocol: protocol::Transport, output: Target) -> Rows {
        let mut waiting = Vec::with_capacity(2 * OUTPUT_BYTES);
        decoder.header(&mut waiting);
        Rows { decoder, protocol, seen: seen::Seen::default(), output, waiting }
    }

    fn frame(&mut self, index: u64, data: &[u8], link: LinkType) -> Result<(), Stop> {
        self.decoder.frame(index, data, link, &mut self.waiting);
        if self.nothing_yet() {
            self.seen.frame(data, link);
        }
        if self.waiting.len() >= OUTPUT_BYTES { self.flush() } else { Ok(()) }
    }

    fn nothing_yet(&self) -> bool {
        let counts = self.decoder.counts();
        counts.segments + counts.heartbeats == 0
    }

    fn flush(&mut self) -> Result<(), Stop> {
        if !self.waiting.is_empty() {
            let written = match &mut self.output {
                Target::Stdout(out) => out.write_all(&self.waiting).and_then(|()| out.flush()),
                Target::File(file) => file.write_all(&self.waiting),
            };
            written.map_err(Stop::Output)?;
            self.waiting.clear();
        }
        Ok(())
    }
}

/// The packets of a folder are numbered through all its files.
fn decode_files(path: &str, mut files: Merge, rows: &mut Rows) -> Result<Exit, Stop> {
    // A bar would disturb rows on the same terminal.
    if matches!(&rows.output, Target::Stdout(out) if out.is_terminal()) {
        files.hide_progress();
    }

    let mut packets = 0;
    files.advance();
    while let Some(packet) = files.head() {
        rows.decoder.captured(packet.capture_ns);
        rows.frame(packets, packet.data, packet.link)?;
        packets += 1;
        files.advance();
    }
    let read = files.finish();
    rows.flush()?;

    if read.interrupted {
        eprintln!("sluice: interrupted: the rows are those of the first {}", counted(packets, "packet"));
    }
    read.report_files();
    let exit = report(if path == "-" { "standard input" } else { path }, path, rows);
    Ok(if read.complete() { exit } else { Exit::Damage })
}

/// Rows of a live capture are written as soon as no more packets wait.
fn decode_live(args: &LiveArgs, rows: &mut Rows) -> Result<Exit, Stop> {
    let (mut index, mut stopped) = (0, None);
    let mut take = |frame: LiveEvent<'_>| {
        let done = match frame {
            LiveEvent::Frame { data, link, capture_ns } => {
                index += 1;
                rows.decoder.captured(capture_ns);
                rows.frame(index - 1, data, link)
            }
            LiveEvent::Quiet => rows.flush(),
        };
        match done {
            Ok(()) => ControlFlow::Continue(()),
            Err(stop) => {
                stopped = Some(stop);
                ControlFlow::Break(())
            }
        }
    };
    let looked: LiveReport = live::look(args, &mut take).map_err(Stop::Refused)?;
    if let Some(stop) = stopped {
        return Err(stop);
    }
    rows.flush()?;
    let input = format!("interface {}", looked.interface);
    let (exit, lost) = (report(&looked.interface, &input, rows), looked.print_lost());
    Ok(if lost == Exit::Done { exit } else { lost })
}

/// Reports on standard error which packets have no rows. The exit code shows damage, or that no message was found. `input` is the path from
/// the command line.
fn report(name: &str, input: &str, rows: &Rows) -> Exit {
    let counts = rows.decoder.counts();
    let damaged_frames = [PacketReason::Truncated, PacketReason::BadLength, PacketReason::BadHeader];
    for reason in damaged_frames.into_iter().chain([PacketReason::Fragment]) {
        let count = counts.skipped[reason as usize];
        if count > 0 {
            eprintln!("sluice: {name}: {count} frames left out: {}", reason.label());
        }
    }
    for error in SegmentError::ALL {
        let count = counts.not_segment[error as usize];
        if count > 0 {
            eprintln!("sluice: {name}: {count} UDP payloads left out: {}", error.label());
        }
    }
    if counts.unknown > 0 {
        eprintln!("sluice: {name}: {} of unknown types skipped", counted(counts.unknown, "message"));
    }
    if counts.short > 0 {
        eprintln!("sluice: {name}: {} shorter than their type's fields left out", counted(counts.short, "message"));
    }
    let uncut = rows.decoder.uncut();
    if uncut > 0 {
        eprintln!("sluice: {name}: packets that could not be unpacked or cut into messages: {uncut}");
        eprintln!("sluice: each has a row without a type for its unread bytes");
    }
    if rows.nothing_yet() {
        Nothing::explain(&rows.seen, &[], "decode", input, rows.protocol).print();
        return Exit::NothingFound;
    }
    if counts.short > 0 || uncut > 0 { Exit::Damage } else { Exit::Done }
}

impl From<SourceError> for Failure {
    /// An unreadable file is an error of the host. A file that is no capture is an error of the user.
    fn from(error: SourceError) -> Failure {
        match &error {
            SourceError::Open { .. } | SourceError::Read { .. } | SourceError::Live { .. } => {
                Failure::host(error.to_string())
            }
            // The program that captures was stopped before its first packet, or its disk was full.
            SourceError::Empty { .. } => Failure {
                message: format!("{error}: no packet was captured, so losses are unknown"),
                exit: Exit::NothingFound,
            },
            SourceError::Format { .. } => Failure::usage(error.to_string()),
        }
    }
}
