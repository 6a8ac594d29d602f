//! `sluice ledger follow`: Follow a ledger server: verify each ledger, then print, store or pass it on.

use std::cell::RefCell;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use sluice_base::sys::file;
use sluice_ledger::client::ClientError;
use sluice_ledger::client::assemble::{Ledger, Limits};
use sluice_ledger::client::files::DumpWriter;
use sluice_ledger::client::files::resume::Resume;
use sluice_ledger::client::follow::{FollowError, FollowSettings, Follower, Notice, Received};
use sluice_ledger::client::query::Range;
use sluice_ledger::client::reasons::Reasons;
use sluice_ledger::client::socket::tls::TlsError;
use sluice_ledger::client::token as bearer;
use sluice_ledger::meta_stream;
use sluice_ledger::meta_stream::chain::Link;
use sluice_ledger::meta_stream::contents::{self, Contents};
use sluice_runtime::values;

use super::check_directory_name;
use super::exec::Consumer;
use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice ledger follow`.
///
/// Every ledger is complete and verified before it is used. Each one comes once, in order. After a lost connection, the next one continues
/// after the last verified ledger.
#[derive(clap::Args, Debug)]
#[command(allow_negative_numbers = true)]
pub struct Args {
    /// The server: ws://HOST:PORT, with a path if it is not /stream.
    pub url: String,
    /// The first ledger. 0 means the ledger that is being written, or the next one if none is.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub start: u32,
    /// The last ledger. Without it, the command follows the stream until its source ends.
    #[arg(long, value_name = "M")]
    pub end: Option<u32>,
    /// Write each ledger to DIR/ledger-<sequence>.xdr; `-` is --stdout-framed.
    ///
    /// At the next start, it continues after the last ledger in DIR, and reports ledgers that the server no longer has. It refuses ledgers
    /// of another history, and generated ledgers of another run.
    #[arg(long, value_name = "DIR", conflicts_with = "stdout_framed", value_parser = values::path_argument())]
    pub out: Option<PathBuf>,
    /// Write each ledger to standard output after a record mark, in the format of a ledger node's meta stream.
    #[arg(long)]
    pub stdout_framed: bool,
    /// Start CMD with the shell and write each ledger to its descriptor 3, as --stdout-framed does. When CMD exits, this command exits
    /// too.
    ///
    /// Programs for a ledger node's meta pipe (fd:3) work without changes. Their standard input is empty, and they write to the outputs of
    /// this command. If CMD is slow, only this client waits.
    #[arg(long, value_name = "CMD", conflicts_with_all = ["stdout_framed", "json"])]
    pub exec: Option<String>,
    /// Decode each ledger as a LedgerCloseMeta, and check its sequence number, its chain of hashes, its transactions and their results; a mismatch ends the command.
    #[arg(long)]
    pub check_xdr: bool,
    /// Send the token in FILE (its first line) as Authorization: Bearer.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub token_file: Option<PathBuf>,
    /// Also trust the certificate authorities in this PEM file, for wss:// and https://.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub ca: Option<PathBuf>,
    /// Receive each ledger over this many connections, if the server supports it. For networks that limit a single connection.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=16))]
    pub flows: u8,
    /// Check for data without sleeping while a ledger is open. This is 40 to 60 µs faster, but uses a full CPU.
    #[arg(long)]
    pub spin: bool,
    /// Refuse longer ledgers, such as 64MiB; negative: no limit.
    #[arg(long, value_name = "BYTES", default_value = "256MiB", value_parser = parse_limit, allow_hyphen_values = true)]
    pub max_ledger_size: i64,
    /// Refuse longer chunks, compressed and uncompressed; 0: 8MiB; negative: no limit for compressed ones.
    #[arg(long, value_name = "BYTES", default_value = "0", value_parser = parse_limit, allow_hyphen_values = true)]
    pub max_chunk_size: i64,
    /// Longest time to connect, with the upgrade to WebSocket.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_time)]
    pub dial_timeout: Duration,
    /// End after this time without a connection, such as 30s. With 0s, the first lost connection ends the command.
    #[arg(long, value_name = "TIME", value_parser = parse_retry)]
    pub retry_for: Option<Duration>,
    /// Print one JSON object for each ledger instead of text.
    #[arg(long, conflicts_with = "stdout_framed")]
    pub json: bool,
    /// Up to 7 more servers of the same network. The next one continues when a server fails, is silent or falls behind.
    #[arg(value_name = "MORE_URLS")]
    more: Vec<String>,
}

pub fn run(mut args: Args) -> Outcome {
    args.url = [vec![args.url], std::mem::take(&mut args.more)].concat().join(",");
    if args.out.as_deref().is_some_and(|out| out.as_os_str() == "-") {
        if args.exec.is_some() || args.json {
            return Err(Failure::usage(
                "--out -: standard output has the ledgers themselves: leave --exec and --json out",
            ));
        }
        (args.out, args.stdout_framed) = (None, true);
    }
    if args.check_xdr && cfg!(not(feature = "check-xdr")) {
        return Err(Failure::usage("--check-xdr: this program was built without the feature \"check-xdr\""));
    }
    if let Some(out) = args.out.as_deref() {
        check_directory_name(&out.display().to_string(), out)?;
    }
    let range = Range::new(args.start, args.end).map_err(|error| Failure::usage(error.to_string()))?;
    let mut resume = match args.out.as_deref() {
        Some(out) => Some(Resume::plan(out, range).map_err(|error| Failure::host(error.to_string()))?),
        None => None,
    };
    let dump =
        args.out.as_deref().map(DumpWriter::open).transpose().map_err(|error| Failure::host(error.to_string()))?;
    // Locked until the end, because two writers would replace each other's files.
    let _locked = args.out.as_deref().map(lock).transpose()?;
    if let Some(resume) = &mut resume {
        compare(&args, resume)?;
    }
    let range = match &resume {
        Some(Resume { range: None, held: Some(held), .. }) => {
            tracing::info!("all requested ledgers are in the directory already, up to ledger {held}");
            return Ok(Exit::Done);
        }
        Some(Resume { range: Some(range), .. }) => *range,
        _ => range,
    };
    let mut follower = follower(&args, range, resume.as_ref())?;
    let cancel = follower.canceller();
    let mut consumer = args.exec.as_deref().map(|command| Consumer::start(command, cancel)).transpose()?;
    let files = dump.as_ref().zip(resume.as_mut());
    let ended = follow(&args, &mut follower, files, consumer.as_mut());
    if let Some(dump) = &dump {
        dump.sync().map_err(|error| Failure::host(error.to_string()))?;
    }
    // First the failure of the stream, because it can be the cause of the command's failure.
    let consumed = consumer.map_or(Ok(Exit::Done), Consumer::finish);
    ended.and_then(|exit| consumed.map(|_| exit))
}

fn follower(args: &Args, range: Range, resume: Option<&Resume>) -> Result<Follower<fn(Notice<'_>)>, Failure> {
    let mut follower = logging_follower(&args.url, range, settings(args)?)?;
    follower.renew_token_from(args.token_file.clone());
    if args.check_xdr {
        follower.check_each();
    }
    match resume.map(|resume| (resume.anchor(), resume.run.clone())) {
        Some((Some(link), run)) => follower.expect_history(link, run.flatten()),
        Some((None, Some(run))) => follower.expect_run(run),
        _ => {}
    }
    Ok(follower)
}

/// A follower that logs its connections and their errors.
pub(super) fn logging_follower(url: &str, range: Range, settings: FollowSettings) -> Result<Follower, Failure> {
    let mut follower = Follower::with_notice(url, range, settings, log as fn(Notice<'_>)).map_err(failure)?;
    follower.tell_waiting(|wanted, next| {
        tracing::info!("waiting for ledger {wanted}: the server's next one is {next}");
    });
    follower.tell_connected(|url, run| tracing::info!(server = %url, run = run.unwrap_or("unnamed"), "connected"));
    Ok(follower)
}

/// Locks a directory before ledgers are written to it.
fn lock(directory: &Path) -> Result<Option<file::Lock>, Failure> {
    match file::lock_exclusive(directory) {
        Ok(None) => Err(Failure::host(format!(
            "{}: another command writes ledgers to this directory: stop that command, or name another directory",
            directory.display()
        ))),
        // The file system has no locks.
        Err(_) => Ok(None),
        Ok(lock) => Ok(lock),
    }
}

/// Checks that the nearest ledger in a directory is also the server's, if the server has it.
fn compare(args: &Args, resume: &mut Resume) -> Result<(), Failure> {
    let Some(held) = resume.compare.or(resume.anchor().map(|link| link.sequence)) else { return Ok(()) };
    let range = Range::new(held, Some(held)).map_err(|error| Failure::usage(error.to_string()))?;
    let mut follower = follower(args, range, Some(resume))?;
    follower.fetch_only(resume.compare.is_none());
    match follower.next() {
        Ok(Some(received)) => {
            let judged = resume.judge(held, received.ledger.bytes);
            judged.map_err(|message| Failure { message, exit: Exit::Difference })?;
            if resume.compare.is_some() && resume.repair(held, received.ledger.bytes, args.end) {
                tracing::warn!("ledger {held} is incomplete: fetching it again");
            }
        }
        Ok(None) => return Ok(()),
        Err(FollowError::Stream { source: ClientError::TooFarBehind { .. }, .. }) => return Ok(()),
        Err(FollowError::Stream { source: ClientError::Truncated(_), .. }) if resume.compare.is_none() => return Ok(()),
        Err(error) => return Err(failure_of(error, &follower, Some(resume))),
    }
    resume.keep_run(follower.run()).map_err(|error| Failure::host(error.to_string()))
}

fn settings(args: &Args) -> Result<FollowSettings, Failure> {
    let token = args.token_file.as_deref().map(bearer::read).transpose();
    let authorization = token.map_err(|error| Failure::usage(error.to_string()))?;
    Ok(FollowSettings {
        limits: Limits::of_options(args.max_ledger_size, args.max_chunk_size),
        dial_timeout: args.dial_timeout,
        retry_for: args.retry_for,
        authorization,
        authorities: args.ca.clone(),
        flows: usize::from(args.flows),
        spin: args.spin,
    })
}

/// Passes ledgers on until the stream ends, or the receiver wants no more.
fn follow(
    args: &Args,
    follower: &mut Follower<fn(Notice<'_>)>,
    mut files: Option<(&DumpWriter, &mut Resume)>,
    mut consumer: Option<&mut Consumer>,
) -> Outcome {
    let mut output = io::stdout().lock();
    let mut has_warned = false;
    loop {
        let received = match follower.next() {
            Ok(Some(received)) => received,
            // When the command ends, it stops the stream. Its own result is reported later.
            Err(FollowError::Cancelled) if consumer.is_some() => return Ok(Exit::Done),
            Ok(None) => return Ok(Exit::Done),
            Err(error) => return Err(failure_of(error, follower, files.as_ref().map(|(_, resume)| &**resume))),
        };
        forget_errors();
        check(args, &received.ledger, &mut has_warned)?;
        if let Some((dump, resume)) = &files {
            let ledger = &received.ledger;
            let admitted = resume.admit(ledger.sequence, ledger.bytes);
            admitted.map_err(|message| Failure { message, exit: Exit::Difference })?;
            if !resume.has(ledger.sequence, ledger.bytes) {
                dump.put(ledger.sequence, ledger.bytes).map_err(|error| Failure::host(error.to_string()))?;
            }
        }
        let goes_on = match &mut consumer {
            Some(consumer) => consumer.write(received.ledger.bytes)?,
            None => match write(&mut output, args, &received) {
                Ok(()) => true,
                // The reader has closed the pipe.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => false,
                Err(error) => return Err(Failure::host(format!("stdout: {error}"))),
            },
        };
        if let Some((_, resume)) = &mut files {
            resume.keep_run(follower.run()).map_err(|error| Failure::host(error.to_string()))?;
        }
        if !goes_on {
            follower.stop();
            return Ok(Exit::Done);
        }
    }
}

/// Decodes a ledger, and checks its sequence and its hashes. `has_warned`: the log names a ledger that is not checked.
fn check(args: &Args, ledger: &Ledger<'_>, has_warned: &mut bool) -> Result<(), Failure> {
    let framed = args.stdout_framed || args.exec.is_some();
    if framed && ledger.bytes.len() > meta_stream::RECORD_BYTES_MAX {
        let (sequence, bytes, most) = (ledger.sequence, ledger.bytes.len(), meta_stream::RECORD_BYTES_MAX);
        return Err(Failure::host(format!("ledger {sequence} has {bytes} bytes, a record at most {most}")));
    }
    if !args.check_xdr {
        return Ok(());
    }

    let reason = match contents::check(ledger.sequence, ledger.bytes) {
        Contents::Undecodable(message) => return Err(Failure { message, exit: Exit::Difference }),
        Contents::Newer(reason) => reason,
        _ if Link::of(ledger.sequence, ledger.bytes).is_none() => {
            let message = format!("ledger {}: its header does not have the hash that it states", ledger.sequence);
            return Err(Failure { message, exit: Exit::Difference });
        }
        Contents::Wrong(what) => {
            let message =
                format!("{what}; on the server, `sluice ledger gaps DATA_DIR --verify` says how to replace it");
            return Err(Failure { message, exit: Exit::Damage });
        }
        Contents::NotChecked(reason) => reason,
        Contents::Proved => return Ok(()),
    };
    if !std::mem::replace(has_warned, true) {
        tracing::warn!("{reason}; such ledgers are passed on, but their transactions and results are not checked");
    }
    Ok(())
}

/// Reads a limit in bytes; a negative one means no limit.
fn parse_limit(text: &str) -> Result<i64, String> {
    match text.strip_prefix('-') {
        Some(rest) => values::size(rest).map(|_| -1),
        None => values::size(text).map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
    }
}

pub(super) fn parse_retry(text: &str) -> Result<Duration, String> {
    values::duration(text).map(|span| span.0)
}

fn parse_time(text: &str) -> Result<Duration, String> {
    match values::duration(text)?.0 {
        time if time.is_zero() => Err("the time must not be 0: write 1s or more".into()),
        time => Ok(time),
    }
}

/// The output for a ledger on standard output.
fn write(output: &mut impl Write, args: &Args, received: &Received<'_>) -> io::Result<()> {
    let ledger = &received.ledger;
    if args.stdout_framed {
        output.write_all(&meta_stream::mark(ledger.bytes.len()))?;
        output.write_all(ledger.bytes)?;
    } else if args.json {
        let object = json!({
            "sequence": ledger.sequence, "bytes": ledger.bytes.len(), "chunks": ledger.chunks,
            "packed_bytes": ledger.packed_bytes, "xxh64": format!("{:016x}", ledger.xxh64),
            "emit_start_ns": ledger.emit_start_ns, "emit_end_ns": ledger.emit_end_ns,
            "received_ns": received.received_ns, "discarded_partials": ledger.discarded_partials,
        });
        writeln!(output, "{object}")?;
    } else {
        let delivery = match ledger.is_live() {
            true => format!("{:.3} ms after its last byte", (received.received_ns - ledger.emit_end_ns) as f64 / 1e6),
            false => "replayed".into(),
        };
        writeln!(
            output,
            "ledger {}: {} bytes, {} chunks, {delivery}",
            ledger.sequence,
            ledger.bytes.len(),
            ledger.chunks
        )?;
    }
    output.flush()
}

thread_local! {
    /// The errors that were logged since the last ledger.
    static LOGGED: RefCell<Reasons> = RefCell::default();
}

/// A ledger has come: the next error is logged again.
pub(super) fn forget_errors() {
    LOGGED.with_borrow_mut(Reasons::clear);
}

/// Logs each connection error once, until a ledger comes.
fn log(notice: Notice<'_>) {
    let Notice::Retrying { error, wait_ns } = notice else { return };
    match LOGGED.with_borrow_mut(|logged| logged.is_new(&error.to_string())) {
        true => tracing::warn!("{error}; connecting again until it succeeds"),
        false => tracing::debug!(wait_ms = wait_ns / 1_000_000, "{error}; connecting again"),
    }
}

/// As [`failure`], with the hashes of another history, and with advice for missing ledgers.
pub(super) fn failure_of(error: FollowError, follower: &Follower, resume: Option<&Resume>) -> Failure {
    if let FollowError::OtherHistory { source: foreign, .. } = &error {
        let (text, before) = (error.to_string(), resume.filter(|_| follower.last().is_none()));
        let wrong_file = resume.and_then(|resume| resume.wrong_file(&text, foreign.suspect));
        let message = before.map_or_else(|| text.clone(), |resume| resume.refusal(&text));
        return Failure { message: wrong_file.unwrap_or(message), exit: Exit::Difference };
    }
    let message = match (&error, resume.filter(|resume| resume.held.is_some())) {
        (FollowError::Stream { source: ClientError::RunChanged { .. }, .. }, Some(resume)) => {
            Some(resume.refusal("the server's run is another one"))
        }
        (
            FollowError::Stream { source: ClientError::TooFarBehind { requested, bounds: Some((oldest, _)) }, .. },
            resume,
        ) if requested < oldest && *requested > 0 => Some(match resume.filter(|_| follower.last().is_none()) {
            Some(resume) => format!("{error}; {}", resume.missing(*requested, *oldest)),
            None => format!(
                "{error}: {requested} to {} are missing. Get them from another server or a data lake, or continue without them: \
                 --start {oldest}",
                oldest - 1
            ),
        }),
        _ => None,
    };
    // An address that has worked is no mistake of the user.
    let is_outage = follower.run().is_some()
        && matches!(error, FollowError::Stream { source: ClientError::Refused { status, .. }, .. } if status != 401);
    let failed = failure(error);
    Failure { message: message.unwrap_or(failed.message), exit: if is_outage { Exit::Host } else { failed.exit } }
}

/// The failure of a stream, with its exit code. Errors of the server or of its ledgers count as a difference.
fn failure(error: FollowError) -> Failure {
    let exit = match &error {
        FollowError::Tls { source: TlsError::Session(_), .. } => Exit::Host,
        FollowError::Url(_) | FollowError::Authorization | FollowError::Tls { .. } => Exit::Usage,
        FollowError::OtherHistory { .. } => Exit::Difference,
        FollowError::Stream { source, .. } => match source {
            ClientError::Refused { status, .. } if *status < 500 => Exit::Usage,
            ClientError::Refused { .. } | ClientError::Disconnected { .. } | ClientError::Closed { .. } => Exit::Host,
            _ => Exit::Difference,
        },
        _ => Exit::Host,
    };
    Failure { message: error.to_string(), exit }
}
