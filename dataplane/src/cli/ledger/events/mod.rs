//! `sluice ledger events`: Print the contract events of ledgers as JSON lines.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::file::read_small;
use sluice_base::text_file;
use sluice_base::units::NANOS_PER_MILLI;
use sluice_base::wire::ledger::SEQUENCE_MAX;
use sluice_ledger::client::follow::{FollowError, FollowSettings};
use sluice_ledger::client::query::Range;
use sluice_ledger::client::token as bearer;
use sluice_ledger::events::selected;
use sluice_ledger::meta_stream::chain::{Hex, Link};
use sluice_ledger::meta_stream::check_xdr::XdrError;
use sluice_ledger::ranges::Ranges;
use sluice_ledger::transfer::in_order::{InOrder, Unread};
use sluice_ledger::{EventError, EventFilter, EventId};
use sluice_runtime::disk::location::Location;
use sluice_runtime::values;

use self::cursor::{Cursor, CursorFile};
use self::output::Output;
use super::follow;
use crate::cli::store::interrupt::Interrupt;
use crate::cli::{Exit, Failure, Outcome};

mod cursor;
mod output;

/// For stored ledgers the cursor is written this often. A live ledger moves it at once.
const CURSOR_EVERY_NS: i64 = 200 * NANOS_PER_MILLI;
/// Largest file of filters: enough for 100,000 contracts.
const FILTERS_BYTES_MAX: u64 = 16 << 20;
/// Time between two checks for a signal.
const CHECK_EVERY: Duration = Duration::from_millis(50);

#[derive(clap::Args, Debug)]
#[command(allow_negative_numbers = true)]
pub(in crate::cli) struct Args {
    /// A server (ws://HOST:PORT; up to 8 with commas between them), a data directory, a data lake, or a file of ledgers (- is standard input).
    from: String,
    /// The first ledger. Without it: the current ledger of a server, or the oldest stored one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(SEQUENCE_MAX)))]
    start: Option<u32>,
    /// The last ledger. Without it, the command follows a server until its source ends.
    #[arg(long, value_name = "M", value_parser = clap::value_parser!(u32).range(1..=i64::from(SEQUENCE_MAX)))]
    end: Option<u32>,
    /// Begin after the event with this id. A cursor of getEvents works too.
    #[arg(long, value_name = "ID", conflicts_with = "start")]
    after: Option<EventId>,
    /// Keep the next ledger in FILE, and continue there after a restart. No event is missed.
    ///
    /// If the output is appended to a file, no event is repeated either. Otherwise the last events can come again after a kill.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    cursor: Option<PathBuf>,
    /// Print topics and values as readable JSON (topicJson, valueJson), not as base64.
    #[arg(long)]
    readable: bool,
    /// Print one JSON object for each event. This is the only format, so the flag changes nothing.
    #[arg(long = "json")]
    _json: bool,
    /// Only events of this contract (C…). Give it again for more contracts.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', help_heading = "Filters")]
    contract: Vec<String>,
    /// Only events with exactly these topics, such as 'transfer,*,GABC…,**'. Give it again for more patterns.
    ///
    /// * is any one topic. ** at the end is any number of topics. Other segments are a word, an address, or an ScVal in base64.
    #[arg(long, value_name = "PATTERN", help_heading = "Filters")]
    topic: Vec<String>,
    /// Only events of this type: contract or system.
    #[arg(long = "type", value_name = "TYPE", help_heading = "Filters")]
    kind: Vec<String>,
    /// The filters of a getEvents call: a JSON array, or a file with one. An event must pass one of them.
    #[arg(long, value_name = "JSON", conflicts_with_all = ["contract", "topic", "kind"], help_heading = "Filters")]
    filters: Option<String>,
    /// Send the token in FILE (its first line) as Authorization: Bearer.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument(), help_heading = "Server")]
    token_file: Option<PathBuf>,
    /// Also trust the certificate authorities in this PEM file, for wss:// and https://.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument(), help_heading = "Server")]
    ca: Option<PathBuf>,
    /// End after this time without a connection, such as 30s. With 0s, the first lost connection ends the command.
    #[arg(long, value_name = "TIME", value_parser = follow::parse_retry, help_heading = "Server")]
    retry_for: Option<Duration>,
}

impl Args {
    fn is_server(&self) -> bool {
        let scheme = self.from.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        scheme.is_some_and(|scheme| ["ws", "wss", "http", "https"].contains(&scheme.as_str()))
    }
}

pub(super) fn run(args: Args) -> Outcome {
    let (filters, asked) = (filters(&args)?, args.start.or(args.after.map(|id| id.ledger())));
    if let Some((start, end)) = asked.zip(args.end).filter(|(start, end)| start > end) {
        return Err(Failure::usage(format!("ledgers {start} to {end}: the end is before the start")));
    }
    let interrupt = Arc::new(Interrupt::watch()?);
    let (file, stored) = args.cursor.as_deref().map(CursorFile::open).transpose()?.unzip();
    let stored = stored.flatten();
    let output = Output::open(file.is_some(), stored.as_ref().and_then(|cursor| cursor.output));
    let mut printer = Printer {
        args: &args,
        filters,
        output: output.map_err(|error| Failure::host(format!("stdout: {error}")))?,
        file,
        next: asked,
        previous: None,
        closed: None,
        moved_ns: None,
        lines: String::new(),
        interrupt,
    };
    match stored {
        Some(Cursor { next, .. }) if asked > Some(next) => {
            tracing::warn!(
                "the cursor is at ledger {next}: the events before ledger {} are skipped",
                asked.unwrap_or(0)
            );
        }
        Some(Cursor { next, previous, closed, .. }) => {
            (printer.next, printer.previous, printer.closed) = (Some(next), previous, closed)
        }
        None => {}
    }
    let is_server = args.is_server();
    let read = match is_server {
        _ if printer.is_complete() => {
            tracing::warn!("nothing to print: the cursor is at ledger {}, after --end", printer.next.unwrap_or(0));
            return Ok(Exit::Done);
        }
        true => printer.follow(),
        false => printer.read(),
    };
    // The ledgers before a fault are printed completely.
    let moved = if matches!(read, Err(Stop::Output(_))) { Ok(()) } else { printer.move_cursor() };
    match read.and(moved) {
        Ok(()) => Ok(Exit::Done),
        Err(Stop::Failed(failure)) => Err(failure),
        // Such a run has no other end.
        Err(Stop::Signal) if is_server && args.end.is_none() => {
            tracing::info!(next = printer.next, "stopped by a signal");
            Ok(Exit::Done)
        }
        Err(Stop::Signal) => Err(incomplete("interrupted".into())),
        Err(Stop::Output(error)) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::host(format!("stdout: {error}")))
        }
        Err(Stop::Output(_)) if args.cursor.is_none() => Ok(Exit::Done),
        Err(Stop::Output(_)) => {
            Err(incomplete("the reader has closed the pipe: the cursor stays before its unread events".into()))
        }
    }
}

fn filters(args: &Args) -> Result<Vec<EventFilter>, Failure> {
    let of = |flag: &'static str| move |error: EventError| Failure::usage(format!("{flag}: {error}"));
    if let Some(given) = &args.filters {
        let read = |path: PathBuf| {
            let bytes = read_small(&path, FILTERS_BYTES_MAX).map_err(|error| format!("{given}: {error}"))?;
            text_file::decode(&bytes).exact().map(String::from).map_err(|error| format!("{given}: {error}"))
        };
        let json = match given.trim_start().starts_with(['[', '{']) {
            true => Ok(given.clone()),
            false => values::path(given).and_then(read),
        };
        let json = json.map_err(|what| Failure::usage(format!("--filters: {what}")))?;
        return EventFilter::list_from_json(&json).map_err(of("--filters"));
    }
    let filter =
        args.kind.iter().try_fold(EventFilter::default(), |filter, text| filter.kind(text)).map_err(of("--type"))?;
    let filter =
        args.contract.iter().try_fold(filter, |filter, text| filter.contract(text)).map_err(of("--contract"))?;
    let filter = args.topic.iter().try_fold(filter, |filter, text| filter.topics(text)).map_err(of("--topic"))?;
    Ok(vec![filter])
}

fn incomplete(message: String) -> Failure {
    Failure { message, exit: Exit::Damage }
}

/// Why no more ledgers are read.
enum Stop {
    Failed(Failure),
    Signal,
    Output(std::io::Error),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Prints the events of one ledger after the other, and moves the cursor behind them.
struct Printer<'a> {
    args: &'a Args,
    filters: Vec<EventFilter>,
    output: Output,
    file: Option<CursorFile>,
    /// The ledger that must come next; `None` if any can be the first.
    next: Option<u32>,
    /// The hash of the ledger before it, in hexadecimal.
    previous: Option<String>,
    /// See [`Cursor::closed`].
    closed: Option<u64>,
    /// When this process last wrote the cursor, monotonic ns.
    moved_ns: Option<i64>,
    lines: String,
    interrupt: Arc<Interrupt>,
}

impl Printer<'_> {
    fn is_complete(&self) -> bool {
        self.next.zip(self.args.end).is_some_and(|(next, end)| next > end)
    }

    /// The last printed ledger, as far as a cursor describes it.
    fn last_link(&self) -> Option<Link> {
        let (digits, mut hash) = (self.previous.as_ref()?, [0; 32]);
        for (index, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(digits.get(2 * index..2 * index + 2)?, 16).ok()?;
        }
        Some(Link { sequence: self.next? - 1, hash, previous: [0; 32], close_time: self.closed? })
    }

    /// The end of the message for a ledger that contradicts the last printed one.
    fn advice(&self) -> String {
        let last = self.next.unwrap_or(0).saturating_sub(1);
        let (cursor, after_reset) = match self.file {
            Some(_) => (" and the file of --cursor", "; if the network was reset, delete the file of --cursor"),
            None => ("", ""),
        };
        format!(
            "; if ledger {last} was wrong and is taken back, remove its events{cursor}, and continue with --start {last}{after_reset}"
        )
    }

    fn follow(&mut self) -> Result<(), Stop> {
        let args = self.args;
        let usage = |error: &dyn std::fmt::Display| Failure::usage(error.to_string());
        let range = Range::new(self.next.unwrap_or(0), args.end).map_err(|error| usage(&error))?;
        let authorization = args.token_file.as_deref().map(bearer::read).transpose().map_err(|error| usage(&error))?;
        let (authorities, retry_for) = (args.ca.clone(), args.retry_for);
        let settings = FollowSettings { authorization, authorities, retry_for, ..FollowSettings::default() };
        let mut follower = follow::logging_follower(&args.from, range, settings)?;
        follower.renew_token_from(args.token_file.clone());
        if let Some(link) = self.last_link() {
            follower.expect_history(link, None);
        }
        if self.next.is_none() {
            tracing::info!("waiting for the server's next ledger; --start N also reads stored ones");
        }
        let (interrupt, cancel) = (self.interrupt.clone(), follower.canceller());
        let cancelling = std::thread::Builder::new().name("sluice-cancel".into()).spawn(move || {
            while !interrupt.came() {
                clock::sleep(CHECK_EVERY);
            }
            cancel.cancel();
        });
        cancelling.map_err(|error| Failure::host(format!("cannot start a thread: {error}")))?;
        loop {
            match follower.next() {
                Ok(Some(received)) => {
                    self.print(received.ledger.sequence, received.ledger.bytes, received.ledger.is_live())?
                }
                Ok(None) => return Ok(()),
                Err(FollowError::Cancelled) => return Err(Stop::Signal),
                Err(error) => {
                    let is_other_history = matches!(error, FollowError::OtherHistory { .. });
                    let mut failure = follow::failure_of(error, &follower, None);
                    if is_other_history {
                        failure.message += &self.advice();
                    }
                    return Err(failure.into());
                }
            }
            follow::forget_errors();
        }
    }

    /// Reads stored ledgers. A cursor stops at a gap. Without one the events after the gap are printed too.
    fn read(&mut self) -> Result<(), Stop> {
        let from = &self.args.from;
        let (mut ledgers, mut ledger, mut missing) = (open(from)?, Vec::new(), Ranges::default());
        let (first, end) = (self.next, self.args.end.unwrap_or(SEQUENCE_MAX));
        let failed = |exit, what: String| Err(Stop::Failed(Failure { message: format!("{from}: {what}"), exit }));
        // The cursor's own ledger shows that this place has its history, also if no ledger follows.
        let mut anchor = first.filter(|&next| next > 1 && self.previous.is_some()).map(|next| next - 1);
        let mut has_anchor = false;
        while !self.is_complete() {
            let wanted = anchor.take().or(self.next).unwrap_or(0);
            let sequence = match ledgers.next(wanted, &mut ledger) {
                Err(Unread::Damaged(_)) if Some(wanted) < self.next => continue,
                Err(Unread::Damaged(what)) => {
                    return Err(incomplete(format!("{what}; later ledgers were not read: --start skips it")).into());
                }
                read => read.map_err(unread)?,
            };
            let Some(sequence) = sequence.filter(|&sequence| sequence <= end) else { break };
            match self.next {
                _ if self.interrupt.came() => return Err(Stop::Signal),
                // A node also sends its last ledger again after a crash.
                Some(next) if sequence + 1 == next && self.previous.is_some() => {
                    let hash = Link::of(sequence, &ledger).map(|link| Hex(&link.hash).to_string());
                    if hash != self.previous {
                        return failed(
                            Exit::Difference,
                            format!("ledger {sequence} is of another history than the printed one{}", self.advice()),
                        );
                    }
                    has_anchor = true;
                    continue;
                }
                // A file has ledgers before the start.
                Some(_) if Some(sequence) < first && self.next == first => continue,
                Some(next) if sequence < next => {
                    return failed(Exit::Damage, format!("ledger {sequence} comes after ledger {}", next - 1));
                }
                Some(next) if sequence > next => {
                    missing.insert(next, sequence - 1);
                    if self.file.is_some() {
                        let what =
                            format!("--start {sequence} continues without their events, if this is the same network");
                        return failed(Exit::Damage, format!("{}; {what}", missing.as_missing()));
                    }
                    self.previous = None;
                }
                _ => {}
            }
            self.print(sequence, &ledger, false)?;
        }
        if let Some((next, end)) = self.next.zip(self.args.end).filter(|(next, end)| next <= end) {
            missing.insert(next, end);
        }
        match (self.next, ledgers.unreadable().filter(|_| first.is_none() || !self.is_complete())) {
            _ if !missing.is_empty() => {
                failed(Exit::Damage, format!("{}, and so are the events there", missing.as_missing()))
            }
            (_, Some(what)) => failed(Exit::Damage, format!("{what}; it may have more ledgers")),
            (None, _) if end < SEQUENCE_MAX => failed(Exit::NothingFound, format!("it has no ledger up to {end}")),
            (None, _) => failed(Exit::NothingFound, "it has no ledgers".into()),
            (Some(next), _) if self.next == first && !has_anchor => {
                let or = if self.previous.is_some() {
                    ", nor the cursor's last one: it is behind, or of another network"
                } else {
                    ""
                };
                failed(Exit::NothingFound, format!("it has no ledger from {next} on{or}"))
            }
            _ => Ok(()),
        }
    }

    fn print(&mut self, sequence: u32, ledger: &[u8], is_live: bool) -> Result<(), Stop> {
        let events =
            selected(sequence, ledger, &self.filters, self.args.after).map_err(|error| undecoded(error, self.args))?;
        let link = Link::of(sequence, ledger);
        let found = link.map(|link| Hex(&link.previous).to_string());
        if let Some((found, known)) = found.as_ref().zip(self.previous.as_ref()).filter(|(found, known)| found != known)
        {
            let before = sequence - 1;
            let message = format!(
                "ledger {sequence} is of another history: it follows the hash {found}, but the printed ledger {before} has the hash {known}{}",
                self.advice()
            );
            return Err(Failure { message, exit: Exit::Difference }.into());
        }
        if self.moved_ns.is_none() {
            // A restart must find the first ledger, and the place of its events in the output.
            (self.next, self.moved_ns) = (Some(sequence), Some(0));
            self.move_cursor()?;
        }
        self.lines.clear();
        for event in &events {
            event.push_json(&mut self.lines, self.args.readable);
            self.lines.push('\n');
        }
        self.output.write(self.lines.as_bytes()).map_err(Stop::Output)?;
        (self.next, self.previous) = (Some(sequence + 1), link.map(|link| Hex(&link.hash).to_string()));
        self.closed = link.map(|link| link.close_time);
        let is_due = self.moved_ns.is_some_and(|moved| clock::monotonic_ns() - moved >= CURSOR_EVERY_NS);
        if is_live || is_due { self.move_cursor() } else { Ok(()) }
    }

    /// Writes the cursor, after the output is safe. Before the first ledger nothing has moved.
    fn move_cursor(&mut self) -> Result<(), Stop> {
        let (Some(file), Some(next), Some(_)) = (&self.file, self.next, self.moved_ns) else { return Ok(()) };
        let output = self.output.settle().map_err(Stop::Output)?;
        file.write(&Cursor::new(next, self.previous.clone(), self.closed, output))?;
        self.moved_ns = Some(clock::monotonic_ns());
        Ok(())
    }
}

fn open(from: &str) -> Result<InOrder, Failure> {
    let has_port = from.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let text = match from.contains("://") {
        true => from.into(),
        false if from == "-" => "/dev/stdin".into(),
        false if has_port && !std::path::Path::new(from).exists() => {
            return Err(Failure::usage(format!("{from}: there is no such file: for a server write ws://{from}")));
        }
        false => values::path_or_url(from).map_err(Failure::usage)?.display().to_string(),
    };
    InOrder::open(Location::parse(&text).map_err(|error| Failure::usage(error.to_string()))?).map_err(unread)
}

fn unread(error: Unread) -> Failure {
    match error {
        Unread::Host(what) => Failure::host(what),
        Unread::Damaged(what) => incomplete(what),
    }
}

/// No ledger is skipped: it can have events.
fn undecoded(error: XdrError, args: &Args) -> Failure {
    incomplete(match error {
        XdrError::Newer { .. } => format!("{error}: upgrade sluice, and continue at this ledger"),
        _ if !args.is_server() => format!("{}: {error}", args.from),
        XdrError::Sequence { .. } => {
            format!(
                "{error}: ids of events need the real ledger sequence numbers; start the server with --renumber=false"
            )
        }
        XdrError::Decode { .. } | XdrError::Cut { .. } => format!("{error}; only real ledgers have events"),
    })
}
