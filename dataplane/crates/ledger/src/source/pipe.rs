//! A command as a source: it writes framed LedgerCloseMetas to its descriptor 3, and each byte is forwarded at once.

use std::ffi::OsString;
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::process::Stdio;

use sluice_base::sys::process::child;
use sluice_base::sys::process::child::{Exit, Group, PipeReader, PipedCommand};
use sluice_base::sys::process::cpu;
use sluice_base::units::NANOS_PER_MILLI;

use super::replay_pace::ReplayPace;
use super::{Poll, Source, SourceError, described, network_of};
use crate::meta_stream::{MARK_BYTES, PREFIX_BYTES, Part, RecordReader, vote};
use crate::node::output::NodeOutput;

/// How long a command may run after the end of its stream before that is an error. Core closes its stream last.
const EXIT_NS_MAX: i64 = 10_000 * NANOS_PER_MILLI;
/// As [`EXIT_NS_MAX`], if the stream ended inside a ledger: the exit gives a better reason.
const EXIT_NS_MAX_TORN: i64 = 1_000 * NANOS_PER_MILLI;
/// How long a command may take to end before it is killed, as in remote-core-poc.
const TERM_NS_MAX: i64 = 5_000 * NANOS_PER_MILLI;
/// How long to wait for the end of a killed process. The kernel may block it, for example because of a failed disk.
const KILL_NS_MAX: i64 = 5_000 * NANOS_PER_MILLI;
/// How often a command that is about to end is checked.
const CHECK_NS: i64 = 10 * NANOS_PER_MILLI;
/// How often a sleeping core checks whether its node has given up.
const VERDICT_CHECK_NS: i64 = 500 * NANOS_PER_MILLI;
/// How long an exit waits for the node's last lines. A download of the node can keep their pipe open.
const LAST_WORDS_NS_MAX: i64 = 2_000 * NANOS_PER_MILLI;
/// Bytes read between two ledgers: a record mark, and the beginning of a meta with its sequence.
const HEAD_BYTES: usize = MARK_BYTES + PREFIX_BYTES;
/// Reads of unneeded ledgers in one call.
const SKIPS_MAX: usize = 64;

/// A command and its stream.
#[derive(Clone, Debug)]
pub struct PipeSettings {
    /// The command, run by `sh -c`.
    pub command: String,
    /// Size of the pipe in bytes.
    pub pipe_bytes: usize,
    /// The network's passphrase, if it is known.
    pub passphrase: Option<String>,
    /// The CPUs on which the command may run. Empty: those of the thread that opens the source, not of the pinned core
    /// that starts it.
    pub cpus: Vec<usize>,
}

/// The CPUs for a command.
pub(super) fn cpus(asked: &[usize]) -> Vec<usize> {
    if asked.is_empty() { cpu::allowed() } else { asked.to_vec() }
}

/// A source that runs a command. [`Source::start`] starts it on the core's own thread: the kernel kills it when that
/// thread ends.
pub fn open(settings: &PipeSettings) -> Box<dyn Source> {
    open_node(settings, None)
}

/// As [`open`], with a reader of the command's standard error.
pub(crate) fn open_node(settings: &PipeSettings, output: Option<NodeOutput>) -> Box<dyn Source> {
    let (program, arguments) = child::shell(&settings.command);
    let command = SourceCommand {
        kind: "pipe",
        name: settings.command.clone(),
        program,
        arguments,
        directory: None,
        pipe_bytes: settings.pipe_bytes,
        cpus: cpus(&settings.cpus),
        passphrase: settings.passphrase.clone(),
        first: None,
        output,
    };
    Box::new(PipeSource::new(command))
}

/// The source's description.
pub fn description(command: &str) -> String {
    described("pipe", command)
}

/// The command and its names.
pub(super) struct SourceCommand {
    /// `pipe` or `captive`.
    pub(super) kind: &'static str,
    /// Its name in messages and in the run's identity.
    pub(super) name: String,
    pub(super) program: OsString,
    pub(super) arguments: Vec<OsString>,
    pub(super) directory: Option<PathBuf>,
    pub(super) pipe_bytes: usize,
    pub(super) cpus: Vec<usize>,
    pub(super) passphrase: Option<String>,
    /// Ledgers before this one are ignored, and it must be the first after them.
    pub(super) first: Option<u32>,
    /// `None`: its standard error is ours.
    pub(super) output: Option<NodeOutput>,
}

/// Longest command in a message.
const NAME_CHARACTERS: usize = 120;

impl SourceCommand {
    fn error(&self, what: impl std::fmt::Display) -> SourceError {
        let mut name: String = self.name.chars().take(NAME_CHARACTERS).collect();
        if name.len() < self.name.len() {
            name.push('…');
        }
        SourceError(format!("{} source: \"{name}\" {what}", self.kind))
    }
}

/// The state of the command.
enum State {
    Running,
    /// Its stream has ended. The command may run until this time.
    StreamEnded(i64),
    Finished,
    /// It was asked to end. It is killed at this time.
    Terminated(i64),
    /// It was killed. It is left behind at this time.
    Killed(i64),
}

/// The result of a read of the stream.
enum StreamRead {
    Poll(Poll),
    Dry,
    End,
}

/// A command's stream.
pub(super) struct PipeSource {
    command: SourceCommand,
    group: Option<Group>,
    pipe: Option<PipeReader>,
    reader: RecordReader,
    /// Read between two ledgers.
    head: Box<[u8; HEAD_BYTES]>,
    head_at: usize,
    head_end: usize,
    /// The beginning of the open ledger, which was read to find its sequence.
    held: Vec<u8>,
    held_at: usize,
    /// The open ledger is not needed.
    skipping: bool,
    replay: ReplayPace,
    /// A ledger was forwarded.
    begun: bool,
    /// A ledger came, needed or not.
    heard: bool,
    /// A newer protocol was logged.
    newer: bool,
    /// The last read found nothing.
    dry: bool,
    /// It was polled since the last call of `stop`.
    was_polled: bool,
    /// No process of the command is left: the pipe gets no more bytes.
    has_ended: bool,
    /// The stream has nothing more for the caller.
    is_spent: bool,
    exit: Option<Exit>,
    /// When both the stream and the command had ended.
    ended_ns: Option<i64>,
    state: State,
    check_at: i64,
    deadline: Option<i64>,
}

impl PipeSource {
    pub(super) fn new(command: SourceCommand) -> PipeSource {
        PipeSource {
            command,
            group: None,
            pipe: None,
            reader: RecordReader::default(),
            head: Box::new([0; HEAD_BYTES]),
            head_at: 0,
            head_end: 0,
            held: Vec::with_capacity(PREFIX_BYTES),
            held_at: 0,
            skipping: false,
            replay: ReplayPace::default(),
            begun: false,
            heard: false,
            newer: false,
            dry: false,
            was_polled: true,
            has_ended: false,
            is_spent: false,
            exit: None,
            ended_ns: None,
            state: State::Running,
            check_at: 0,
            deadline: None,
        }
    }

    fn next_event(&mut self, room: &mut [u8], now: i64) -> Result<Poll, SourceError> {
        self.deadline = None;
        self.was_polled = true;
        match self.state {
            State::Running => {}
            State::Terminated(_) | State::Killed(_) if !self.is_spent => return Ok(self.last_ledgers(room, now)),
            State::StreamEnded(_) => return self.await_exit(now),
            _ => return Ok(Poll::Finished),
        }
        // A read of an empty pipe takes the lock that the writer needs. So a core that never sleeps must not repeat it.
        if self.dry && !self.pipe.as_ref().expect("started").is_readable() {
            return self.dry(now);
        }
        match self.read(room, now)? {
            StreamRead::Poll(poll) => {
                self.dry = false;
                Ok(poll)
            }
            StreamRead::Dry => self.dry(now),
            StreamRead::End => self.stream_ended(now),
        }
    }

    /// Reads the next part of the stream. Of unneeded ledgers one call reads only a part.
    fn read(&mut self, room: &mut [u8], now: i64) -> Result<StreamRead, SourceError> {
        for _ in 0..SKIPS_MAX {
            let read = self.read_once(room)?;
            let StreamRead::Poll(poll) = read else { return Ok(read) };
            match poll {
                Poll::Begin { sequence, .. } => self.skipping = self.judge(sequence, now)?,
                Poll::End if self.skipping => {
                    self.skipping = false;
                    continue;
                }
                _ => {}
            }
            if !self.skipping {
                return Ok(StreamRead::Poll(poll));
            }
        }
        // The stream has more bytes: the core must not sleep.
        self.deadline = Some(i64::MIN);
        Ok(StreamRead::Poll(Poll::Wait))
    }

    /// Whether the next ledger comes before the first needed one.
    fn judge(&mut self, sequence: u32, now: i64) -> Result<bool, SourceError> {
        let Some(first) = self.command.first.filter(|_| !self.begun) else { return Ok(false) };
        if sequence > first {
            let what = format!("began with ledger {sequence}: start_ledger = {first} is past, choose a later one");
            return Err(self.command.error(what));
        }
        self.begun = sequence == first;
        if let Some(per_minute) = self.replay.note(sequence, now) {
            let left = first - sequence;
            sluice_base::log::info!(
                ledger = sequence,
                left,
                per_minute,
                "the node replays old ledgers up to the first needed one"
            );
        }
        Ok(!self.begun)
    }

    fn read_once(&mut self, room: &mut [u8]) -> Result<StreamRead, SourceError> {
        loop {
            if self.held_at < self.held.len() {
                let bytes = room.len().min(self.held.len() - self.held_at);
                room[..bytes].copy_from_slice(&self.held[self.held_at..self.held_at + bytes]);
                self.held_at += bytes;
                return Ok(StreamRead::Poll(Poll::Bytes(bytes)));
            }
            let has_head = self.head_at < self.head_end;
            if has_head || !self.reader.wants_input() {
                if let Some(poll) = self.parse(room)? {
                    return Ok(StreamRead::Poll(poll));
                }
                continue;
            }
            let passing_by = (self.reader.passing_by() as usize).min(room.len());
            let into = if passing_by > 0 { &mut room[..passing_by] } else { &mut self.head[..] };
            match self.pipe.as_mut().expect("started").read(into) {
                Ok(None) => return Ok(StreamRead::Dry),
                Ok(Some(0)) => return Ok(StreamRead::End),
                Ok(Some(bytes)) if passing_by > 0 => {
                    self.reader.passed_by(bytes as u32);
                    return Ok(StreamRead::Poll(Poll::Bytes(bytes)));
                }
                Ok(Some(bytes)) => (self.head_at, self.head_end) = (0, bytes),
                Err(error) => return Err(self.command.error(format!("cannot be read: {error}"))),
            }
        }
    }

    /// Takes bytes that were read between two ledgers.
    fn parse(&mut self, room: &mut [u8]) -> Result<Option<Poll>, SourceError> {
        // Take only as much of a body as fits.
        let end = self.head_end.min(self.head_at + room.len());
        let mut input = &self.head[self.head_at..end];
        let holding = !self.reader.wants_input();
        let part = self.reader.next(&mut input);
        self.head_at = end - input.len();
        match part {
            Ok(Part::Begin { sequence, bytes }) => {
                self.heard = true;
                self.newer |= vote::warn_if_newer(sequence, self.reader.prefix());
                if let Some(what) = self.reader.newer().filter(|_| !std::mem::replace(&mut self.newer, true)) {
                    sluice_base::log::warn!("ledger {sequence}: {what}; it is forwarded unchanged");
                }
                Ok(Some(Poll::Begin { sequence, bytes: Some(u64::from(bytes)) }))
            }
            Ok(Part::Body(body)) if holding => {
                self.held.clear();
                self.held.extend_from_slice(body);
                self.held_at = 0;
                Ok(None)
            }
            Ok(Part::Body(body)) => {
                room[..body.len()].copy_from_slice(body);
                Ok(Some(Poll::Bytes(body.len())))
            }
            Ok(Part::End) => Ok(Some(Poll::End)),
            Ok(Part::More) => Ok(None),
            Err(error) => Err(self.command.error(format!("does not write a meta stream: {error}"))),
        }
    }

    /// There is nothing to read. The command may have ended although another process still has the pipe open.
    fn dry(&mut self, now: i64) -> Result<Poll, SourceError> {
        if !self.dry {
            (self.dry, self.check_at) = (true, now + CHECK_NS);
        } else if now >= self.check_at {
            self.check_at = now + CHECK_NS;
            let group = self.group.as_mut().expect("started");
            let before = self.exit;
            self.exit = group.exit();
            match self.exit {
                // Bytes that were written before the exit are read first.
                Some(_) if before.is_none() => self.dry = false,
                // Processes of its group may continue to write. Those that left the group do not count.
                Some(Exit::Code(0)) if group.is_alive() => {}
                Some(_) => return self.stream_ended(now),
                None => {}
            }
        }
        // A core that never sleeps checks again anyway. One that sleeps is woken by the descriptors, and at this time
        // if there is an exit to handle.
        self.deadline = (self.exit.is_some() || !self.dry).then_some(self.check_at);
        if let Some(output) = self.command.output.as_ref().filter(|output| output.health.restarts()) {
            if output.has_given_up() {
                return Err(self.command.error("cannot recover"));
            }
            self.deadline.get_or_insert(self.check_at + VERDICT_CHECK_NS);
        }
        Ok(Poll::Wait)
    }

    fn stream_ended(&mut self, now: i64) -> Result<Poll, SourceError> {
        let patience = if self.reader.finish().is_ok() { EXIT_NS_MAX } else { EXIT_NS_MAX_TORN };
        self.state = State::StreamEnded(now.saturating_add(patience));
        self.await_exit(now)
    }

    /// The stream has ended: the exit status shows whether this is an error.
    fn await_exit(&mut self, now: i64) -> Result<Poll, SourceError> {
        let State::StreamEnded(until) = self.state else { unreachable!("only after the stream's end") };
        let torn = self.reader.finish().err();
        let exit = self.group.as_mut().expect("started").exit();
        let has_more_words = self.command.output.as_ref().is_some_and(|output| !output.is_closed());
        if exit.is_some() && has_more_words && now - *self.ended_ns.get_or_insert(now) < LAST_WORDS_NS_MAX {
            self.deadline = Some(now + CHECK_NS);
            return Ok(Poll::Wait);
        }
        match (exit, torn) {
            (Some(Exit::Code(0)), None) if !self.heard => Err(self.command.error(
                "ended without writing to its descriptor 3: start a ledger node with --metadata-output-stream fd:3, another command with >&3",
            )),
            (Some(Exit::Code(0)), None) => {
                self.end_group();
                self.state = State::Finished;
                Ok(Poll::Finished)
            }
            (Some(Exit::Code(0)), Some(torn)) => Err(self.command.error(format!("unexpected end of the stream: {torn}"))),
            (Some(exit), None) => Err(self.command.error(exit)),
            (Some(exit), Some(torn)) => Err(self.command.error(format!("{exit}; unexpected end of the stream: {torn}"))),
            (None, torn) if now >= until => Err(self.command.error(match torn {
                Some(torn) => format!("closed its stream but is still running: unexpected end of the stream: {torn}"),
                None => format!("closed its stream {} s ago, and has not ended", EXIT_NS_MAX / 1_000_000_000),
            })),
            (None, _) => {
                self.deadline = Some(now + CHECK_NS);
                Ok(Poll::Wait)
            }
        }
    }

    /// Reads after SIGTERM. A node first completes its ledger and commits it, so it will not send that one again.
    fn last_ledgers(&mut self, room: &mut [u8], now: i64) -> Poll {
        match self.read(room, now) {
            Ok(StreamRead::Poll(poll)) => return poll,
            Ok(StreamRead::Dry) if !self.has_ended => {
                self.deadline = Some(now + CHECK_NS);
                return Poll::Wait;
            }
            Ok(_) => {}
            Err(error) => sluice_base::log::warn!("{error}"),
        }
        self.is_spent = true;
        Poll::Finished
    }

    /// No process of the group is left, and its guard ends.
    fn end_group(&mut self) {
        if let Some(group) = &mut self.group {
            group.kill();
            group.dismiss_guard();
        }
    }

    /// Reads and drops what the command still writes, so that it can end. One call drops only a part.
    fn discard(&mut self) {
        if let Some(pipe) = &mut self.pipe {
            for _ in 0..SKIPS_MAX {
                if !matches!(pipe.read(&mut self.head[..]), Ok(Some(1..))) {
                    break;
                }
            }
        }
    }
}

impl Source for PipeSource {
    fn description(&self) -> String {
        described(self.command.kind, &self.command.name)
    }

    fn network(&self) -> [u8; 8] {
        network_of(self.command.passphrase.as_deref())
    }

    fn start(&mut self, _now: i64) -> Result<Vec<RawFd>, SourceError> {
        let command = PipedCommand {
            program: self.command.program.clone(),
            arguments: self.command.arguments.clone(),
            directory: self.command.directory.clone(),
            cpus: self.command.cpus.clone(),
            pipe_bytes: self.command.pipe_bytes,
        };
        let errors = self.command.output.as_mut().and_then(|output| output.writer.take());
        let started = child::start(&command, errors.map_or_else(Stdio::inherit, Stdio::from));
        let (group, pipe) = started.map_err(|error| self.command.error(format!("cannot be started: {error}")))?;
        sluice_base::log::info!(
            kind = self.command.kind,
            pid = group.id(),
            pipe_bytes = pipe.bytes,
            "the source's command runs"
        );
        if let Some(error) = &pipe.refused {
            let (asked, bytes) = (self.command.pipe_bytes, pipe.bytes);
            sluice_base::log::warn!(asked, bytes, %error, "the pipe is smaller than configured: raise fs.pipe-max-size (sysctl)");
        }
        let fds = [Some(pipe.as_raw_fd()), group.watch_fd()].into_iter().flatten().collect();
        (self.group, self.pipe) = (Some(group), Some(pipe));
        Ok(fds)
    }

    fn poll(&mut self, room: &mut [u8], now: i64) -> Result<Poll, SourceError> {
        self.next_event(room, now).map_err(|error| match &self.command.output {
            Some(output) => SourceError(output.report_end(&error.0)),
            None => error,
        })
    }

    fn deadline(&self) -> Option<i64> {
        self.deadline
    }

    fn stop(&mut self, now: i64) -> bool {
        let is_over = matches!(self.state, State::StreamEnded(_) | State::Finished);
        self.is_spent |= !std::mem::take(&mut self.was_polled) || is_over;
        if self.is_spent {
            self.discard();
        }
        let Some(group) = &mut self.group else { return true };
        self.has_ended = group.exit().is_some() && !group.is_alive();
        match self.state {
            _ if self.has_ended && self.is_spent => {}
            State::Terminated(until) if now < until => return false,
            State::Terminated(_) if self.has_ended => {
                // Only the pipe is left to read.
                self.state = State::Killed(now.saturating_add(KILL_NS_MAX));
                return false;
            }
            State::Terminated(_) => {
                sluice_base::log::warn!(pid = group.id(), "the source's command did not end after SIGTERM: killing it");
                group.kill();
                self.state = State::Killed(now.saturating_add(KILL_NS_MAX));
                return false;
            }
            State::Killed(until) if now < until => return false,
            State::Killed(_) => sluice_base::log::error!(pid = group.id(), "the source's command cannot be killed"),
            _ => {
                if !self.has_ended {
                    group.terminate();
                }
                self.state = State::Terminated(now.saturating_add(TERM_NS_MAX));
                return false;
            }
        }
        self.state = State::Finished;
        self.end_group();
        true
    }
}
