//! The log: a thread writes the lines to standard error, so that no pinned core waits for a slow reader.
//!
//! Never does: wait in a thread that logs; leave out a line without counting it.

use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use limit::{Limiter, LogCallSite, WINDOW_MS};
use sluice_base::sys::clock;
use sluice_base::sys::process::{privilege, signal};
use sluice_runtime::config::{Control, LogFormat};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::{self, FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, MakeWriter};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::{LookupSpan, Registry};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, reload};

mod limit;

/// Most lines that wait for the thread. This is far more than the usual one line for each change. More lines are dropped and counted.
const LINES_MAX: usize = 4_096;
/// How long the end of the process waits for the last lines.
const FLUSH_BOUND: Duration = Duration::from_secs(1);
/// How often the thread checks for lines that were left out.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// The filter in `SLUICE_LOG`. It replaces the filter of the configuration.
const VARIABLE: &str = "SLUICE_LOG";

enum LogLine {
    Text(Vec<u8>),
    Flush(Sender<()>),
}

static LINES: OnceLock<Sender<LogLine>> = OnceLock::new();
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();
static FORMAT: AtomicU8 = AtomicU8::new(LogFormat::Auto as u8);
static LIMITER: LazyLock<Limiter> = LazyLock::new(Limiter::default);
static WRITTEN: AtomicU64 = AtomicU64::new(0);
static DROPPED: AtomicU64 = AtomicU64::new(0);
static LIMITED: AtomicU64 = AtomicU64::new(0);

/// Counters of this process's lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogCounts {
    /// Written to standard error.
    pub written: u64,
    /// Dropped, because standard error was too slow.
    pub dropped: u64,
    /// Left out, because one place logged too often.
    pub limited: u64,
}

pub fn counts() -> LogCounts {
    let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
    LogCounts { written: get(&WRITTEN), dropped: get(&DROPPED), limited: get(&LIMITED) }
}

/// A line that is being written. Dropping it sends it to the thread.
struct LineWriter(Vec<u8>);

impl Write for LineWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LineWriter {
    fn drop(&mut self) {
        let line = LogLine::Text(std::mem::take(&mut self.0));
        if LINES.get().is_none_or(|lines| lines.try_send(line).is_err()) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }
}

struct Lines;

impl MakeWriter<'_> for Lines {
    type Writer = LineWriter;

    fn make_writer(&self) -> LineWriter {
        LineWriter(Vec::with_capacity(256))
    }
}

/// The format of the lines. It can change while the process runs.
struct Form {
    terminal: bool,
    /// Standard error goes to the journal.
    journal: bool,
}

impl<S, N> FormatEvent<S, N> for Form
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let form = FORMAT.load(Ordering::Relaxed);
        let text = format::format().with_target(false);
        let (auto, journald) = (form == LogFormat::Auto as u8, form == LogFormat::Journald as u8);
        if journald || (auto && self.journal) {
            // The journal reads the level from the prefix, and keeps the rest as the message (sd-daemon(3)).
            write!(writer, "<{}>", priority(*event.metadata().level()))?;
        }
        if journald {
            // The journal adds the time itself.
            return text.without_time().with_level(false).with_ansi(false).format_event(context, writer, event);
        }
        let json = form == LogFormat::Json as u8 || (auto && !self.terminal);
        match json {
            true => text.json().format_event(context, writer, event),
            false => text.format_event(context, writer, event),
        }
    }
}

/// Whether standard error is the journal stream that systemd opened for this process. `JOURNAL_STREAM` has its device and inode
/// (systemd.exec(5)). A child process with another standard error also has this variable.
fn goes_to_journal() -> bool {
    let journal_stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    let own = io::stderr().as_fd().try_clone_to_owned().and_then(|stderr| File::from(stderr).metadata());
    own.is_ok_and(|own| journal_stream == format!("{}:{}", own.dev(), own.ino()))
}

/// The number of the level in syslog.
fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

/// The module that logs deleted ledgers. Its lines are the only record of them, and each stands for a deleted file.
const DELETIONS: &str = "sluice::ledger::archive::writer::limits";

/// Leaves out lines of a place that logs too often.
struct Limit;

impl<S: Subscriber> Layer<S> for Limit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let admitted = metadata.target() == DELETIONS || LIMITER.admits(place(metadata), clock::monotonic_coarse_ms());
        LIMITED.fetch_add(u64::from(!admitted), Ordering::Relaxed);
        admitted
    }
}

fn place(metadata: &'static Metadata<'static>) -> LogCallSite {
    let key = std::ptr::from_ref(metadata) as usize;
    LogCallSite { key, file: metadata.file().unwrap_or(metadata.target()), line: metadata.line().unwrap_or(0) }
}

/// Starts the log. The lines are text on a terminal, text with a level for the journal, and JSON otherwise. The filter is `filter`, or else
/// `SLUICE_LOG` (default `info`).
pub fn start_with(filter: Option<&str>) {
    let (lines, inbox) = bounded(LINES_MAX);
    let thread =
        signal::shielded(|| std::thread::Builder::new().name("sluice-log".into()).spawn(move || write_lines(&inbox)));
    if thread.is_err() || LINES.set(lines).is_err() {
        return;
    }
    let filter = match filter {
        Some(filter) => EnvFilter::new(filter),
        None => EnvFilter::try_from_env(VARIABLE).unwrap_or_else(|_| EnvFilter::new("info")),
    };
    let (filter, handle) = reload::Layer::new(filter);
    let terminal = io::stderr().is_terminal();
    let form = Form { terminal, journal: goes_to_journal() };
    let text = tracing_subscriber::fmt::layer().event_format(form).with_ansi(terminal).with_writer(Lines);
    tracing_subscriber::registry().with(filter).with(Limit).with(text).init();
    let _ = FILTER.set(handle);
}

/// Sets the level of later lines, or levels by module (`info,sluice::ring=debug`).
///
/// # Errors
/// The filter is wrong, or the log was not started. Then the old filter stays.
pub fn set_filter(filter: &str) -> Result<(), String> {
    let parsed = EnvFilter::builder().parse(filter).map_err(|error| {
        format!("log filter \"{filter}\": {error}; give a level: error, warn, info, debug or trace")
    })?;
    let handle = FILTER.get().ok_or("the log was not started")?;
    handle.reload(parsed).map_err(|error| format!("log filter \"{filter}\": {error}"))
}

/// Whether `SLUICE_LOG` replaces the filter of the configuration.
pub fn is_overruled() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Sets the format of later lines.
pub fn set_format(format: LogFormat) {
    FORMAT.store(format as u8, Ordering::Relaxed);
}

/// Sets filter and format from the configuration. `SLUICE_LOG`, if it is set, replaces its filter.
///
/// # Errors
/// As [`set_filter`].
pub fn configure(control: &Control) -> Result<(), String> {
    set_format(control.log_format);
    if is_overruled() { Ok(()) } else { set_filter(&control.log) }
}

fn write_lines(inbox: &Receiver<LogLine>) {
    let (mut dropped_reported, mut given_up) = (0, false);
    loop {
        let line = inbox.recv_timeout(TELL_EVERY);
        // Not at the start, because all threads must change the user together. If this is refused, the thread continues to write.
        if !given_up && privilege::renounces() {
            given_up = true;
            let _ = privilege::renounce();
        }
        match line {
            Ok(LogLine::Text(text)) => write_line(&text),
            Ok(LogLine::Flush(done)) => {
                tell(&mut dropped_reported, true);
                while let Ok(LogLine::Text(text)) = inbox.try_recv() {
                    write_line(&text);
                }
                let _ = done.send(());
            }
            Err(RecvTimeoutError::Timeout) => tell(&mut dropped_reported, false),
            Err(RecvTimeoutError::Disconnected) => return,
        }
        if DROPPED.load(Ordering::Relaxed) != dropped_reported {
            tell(&mut dropped_reported, false);
        }
    }
}

fn write_line(text: &[u8]) {
    WRITTEN.fetch_add(u64::from(io::stderr().write_all(text).is_ok()), Ordering::Relaxed);
}

/// Reports dropped lines as usual log lines, which the thread writes next.
fn tell(dropped_reported: &mut u64, all: bool) {
    for (place, lines) in LIMITER.left_out(clock::monotonic_coarse_ms(), all) {
        let (file, line, seconds) = (place.file, place.line, WINDOW_MS / 1_000);
        tracing::warn!(lines, file, line, "left out log lines: one place in the code logged too often in {seconds} s");
    }
    let dropped = DROPPED.load(Ordering::Relaxed);
    let lines = dropped - std::mem::replace(dropped_reported, dropped);
    if lines > 0 {
        tracing::warn!(lines, total = dropped, "dropped log lines: standard error was too slow");
    }
}

/// Waits until all lines so far are written, but not without limit.
pub fn flush() {
    let Some(lines) = LINES.get() else { return };
    let (done, wait) = bounded(1);
    if lines.send_timeout(LogLine::Flush(done), FLUSH_BOUND).is_ok() {
        let _ = wait.recv_timeout(FLUSH_BOUND);
    }
}
