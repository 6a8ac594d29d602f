//! `sluice top`: shows a running process in a terminal: the verdict, then tables with the worst rows first.

mod line;
mod table;
pub mod view;

use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use crossterm::style::{Attribute, Color, Print, ResetColor, SetAttribute, SetForegroundColor};
use crossterm::terminal::{
    Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode,
    enable_raw_mode,
};
use crossterm::{cursor, queue};
use serde_json::Value;
use sluice_base::sys::clock;
use sluice_base::sys::poll::{self, PollEvents};
use sluice_base::sys::process::signal::Signals;
use sluice_runtime::config::Span;
use sluice_runtime::metrics::client;
use sluice_runtime::metrics::rates::Rates;
use sluice_runtime::values;

use super::top::view::{StyledLine, Tone, clean};
use super::{Exit, Failure, Outcome, stat, take_signals};

/// How long one wait for a key takes. Then answers and signals are checked.
const KEY_WAIT: Duration = Duration::from_millis(50);
/// Shortest and longest `--interval`. A status needs a report of each arbiter, so it must not be too short.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// Longest time between two redraws, because the age of the last answer grows.
const DRAW_NS: i64 = 1_000_000_000;
/// The smallest size of the view. A smaller terminal shows only its corner.
const COLUMNS_MIN: usize = 40;

/// Arguments of `sluice top`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration of the running process, for its `control.listen`.
    #[arg(value_parser = values::path_argument())]
    pub config: Option<PathBuf>,
    /// The address of the control server, instead of the one in the configuration.
    #[arg(long, value_name = "ADDRESS", value_parser = values::socket)]
    pub control: Option<SocketAddr>,
    /// Time between two updates, from 100ms to 1h.
    #[arg(long, value_name = "T", default_value = "1s")]
    pub interval: Span,
}

pub fn run(args: Args) -> Outcome {
    if !(INTERVAL_MIN..=INTERVAL_MAX).contains(&args.interval.0) {
        return Err(Failure::usage(format!("--interval {}: must be from 100ms to 1h", args.interval)));
    }
    for (name, terminal) in [("output", std::io::stdout().is_terminal()), ("input", std::io::stdin().is_terminal())] {
        if !terminal {
            return Err(Failure::usage(format!(
                "standard {name} is not a terminal: \"sluice stat\" prints the same once, \"sluice stat --json\" for programs"
            )));
        }
    }
    let address = stat::address(args.control, args.config.as_deref())?;
    // Before the other thread starts. So a signal only ends this loop, which then restores the terminal.
    let signals = take_signals()?;
    let asker = Asker::start(address, args.interval.0).map_err(|error| Failure::host(format!("thread: {error}")))?;
    let mut top = Top::new(address);
    let screen = Screen::enter().map_err(|error| Failure::host(format!("this terminal: {error}")))?;
    let result = top.run(&signals, &asker.answers);
    drop(screen);
    result.map(|()| Exit::Done).map_err(|error| Failure::host(format!("this terminal: {error}")))
}

/// A result of the thread that asks for the status: a status, or an error.
type Answer = Result<Value, String>;

/// Asks for the status in its own thread, so keys work while no answer comes.
struct Asker {
    answers: Receiver<Answer>,
    stop: Arc<AtomicBool>,
}

impl Asker {
    fn start(address: SocketAddr, interval: Duration) -> std::io::Result<Asker> {
        // At most one answer waits in the channel.
        let (sender, answers) = bounded(1);
        let stop = Arc::new(AtomicBool::new(false));
        std::thread::Builder::new().name("sluice-top".into()).spawn({
            let stop = stop.clone();
            move || ask_loop(address, interval, &sender, &stop)
        })?;
        Ok(Asker { answers, stop })
    }
}

impl Drop for Asker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn ask_loop(address: SocketAddr, interval: Duration, answers: &Sender<Answer>, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        let answer = client::get(address, "/status").map_err(|error| error.to_string()).and_then(|body| {
            let status = serde_json::from_str(&body).map_err(|error| format!("its answer is not a status: {error}"))?;
            stat::refuse_old_process(&status)?;
            Ok(status)
        });
        if answers.send(answer).is_err() {
            return;
        }
        clock::sleep(interval);
    }
}

/// The terminal in raw mode. Dropping this restores it.
struct Screen;

impl Screen {
    fn enter() -> std::io::Result<Screen> {
        let before = std::panic::take_hook();
        // A panic ends the process without running destructors. So restore the terminal first, then print the message.
        std::panic::set_hook(Box::new(move |panic| {
            Screen::leave();
            before(panic);
        }));
        enable_raw_mode()?;
        let screen = Screen;
        let mut out = std::io::stdout();
        queue!(out, EnterAlternateScreen, DisableLineWrap, cursor::Hide)?;
        out.flush()?;
        Ok(screen)
    }

    /// Restores the terminal. After an error it still tries the other steps.
    fn leave() {
        let mut out = std::io::stdout();
        let _ =
            queue!(out, ResetColor, SetAttribute(Attribute::Reset), EnableLineWrap, cursor::Show, LeaveAlternateScreen);
        let _ = out.flush();
        let _ = disable_raw_mode();
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        Screen::leave();
    }
}

/// The action of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wish {
    Quit,
    Pause,
    /// Scroll down by this number of lines; up if it is negative.
    Scroll(isize),
    /// Scroll by this number of pages.
    Page(isize),
    Top,
    Bottom,
}

/// Reads the keys from the bytes of a terminal.
struct Keyboard {
    terminal: File,
    /// The beginning of a sequence whose end has not come yet.
    rest: Vec<u8>,
}

impl Keyboard {
    fn open() -> std::io::Result<Keyboard> {
        let terminal = File::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        Ok(Keyboard { terminal, rest: Vec::new() })
    }

    /// Waits at most [`KEY_WAIT`] for keys. If the terminal was closed, returns the action to quit.
    fn wishes(&mut self) -> std::io::Result<Vec<Wish>> {
        if poll::wait([(self.terminal.as_fd(), PollEvents::Readable)], Some(KEY_WAIT))? == 0 {
            return Ok(Vec::new());
        }
        let mut bytes = [0; 256];
        match self.terminal.read(&mut bytes) {
            Ok(0) => Ok(vec![Wish::Quit]),
            Ok(count) => {
                self.rest.extend_from_slice(&bytes[..count]);
                Ok(wishes(&mut self.rest))
            }
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => Ok(Vec::new()),
            // The terminal was closed.
            Err(_) => Ok(vec![Wish::Quit]),
        }
    }
}

/// Removes the complete keys from `bytes`. The beginning of a key stays.
fn wishes(bytes: &mut Vec<u8>) -> Vec<Wish> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(&byte) = bytes.get(at) {
        let (taken, wish) = match byte {
            0x1b => match sequence(&bytes[at..]) {
                Some(key) => key,
                None => break,
            },
            // Ctrl-C: a terminal in raw mode sends no signal for it.
            b'q' | 0x03 => (1, Some(Wish::Quit)),
            b'p' => (1, Some(Wish::Pause)),
            b'k' => (1, Some(Wish::Scroll(-1))),
            b'j' => (1, Some(Wish::Scroll(1))),
            b' ' => (1, Some(Wish::Page(1))),
            _ => (1, None),
        };
        at += taken;
        found.extend(wish);
    }
    bytes.drain(..at);
    found
}

/// A sequence at the beginning of `bytes` (ECMA-48: ESC, "[" or "O", parameters, a final byte): its length and its action.
/// `None` when its end is missing.
fn sequence(bytes: &[u8]) -> Option<(usize, Option<Wish>)> {
    if !matches!(bytes.get(1)?, b'[' | b'O') {
        return Some((1, None));
    }
    let length = bytes[2..].iter().position(|byte| matches!(byte, 0x40..=0x7e))? + 3;
    let number = bytes[2..length - 1].split(|byte| *byte == b';').next().unwrap_or(&[]);
    let wish = match (bytes[length - 1], number) {
        (b'A', _) => Some(Wish::Scroll(-1)),
        (b'B', _) => Some(Wish::Scroll(1)),
        (b'H', _) | (b'~', b"1" | b"7") => Some(Wish::Top),
        (b'F', _) | (b'~', b"4" | b"8") => Some(Wish::Bottom),
        (b'~', b"5") => Some(Wish::Page(-1)),
        (b'~', b"6") => Some(Wish::Page(1)),
        _ => None,
    };
    Some((length, wish))
}

/// The program's state.
struct Top {
    address: SocketAddr,
    status: Option<Value>,
    rates: Rates,
    answered_ns: i64,
    failure: Option<String>,
    paused: bool,
    first: usize,
    colour: bool,
}

impl Top {
    fn new(address: SocketAddr) -> Top {
        // https://no-color.org: any value except the empty one.
        let colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let answered_ns = clock::monotonic_ns();
        let rates = Rates::default();
        Top { address, status: None, rates, answered_ns, failure: None, paused: false, first: 0, colour }
    }

    fn run(&mut self, signals: &Signals, answers: &Receiver<Answer>) -> std::io::Result<()> {
        let mut keyboard = Keyboard::open()?;
        let (mut drawn_ns, mut drawn_size) = (0, (0, 0));
        loop {
            // The size is checked as often as the keys, so no signal is needed.
            let size = crossterm::terminal::size()?;
            let mut changed = size != drawn_size || clock::monotonic_ns() - drawn_ns >= DRAW_NS;
            if let Ok(answer) = answers.try_recv() {
                changed |= self.take(answer);
            }
            if changed {
                self.draw(size)?;
                (drawn_ns, drawn_size) = (clock::monotonic_ns(), size);
            }
            if signals.wait(Duration::ZERO)?.is_some() {
                return Ok(());
            }
            for wish in keyboard.wishes()? {
                if wish == Wish::Quit {
                    return Ok(());
                }
                self.obey(wish);
                drawn_ns = 0;
            }
        }
    }

    /// Stores an answer. While paused, the shown numbers do not change.
    fn take(&mut self, answer: Answer) -> bool {
        if self.paused {
            return false;
        }
        match answer {
            Ok(status) => {
                self.answered_ns = clock::monotonic_ns();
                self.rates.push(self.answered_ns, &status);
                (self.status, self.failure) = (Some(status), None);
            }
            Err(why) => self.failure = Some(why),
        }
        true
    }

    fn obey(&mut self, wish: Wish) {
        let page = page_lines();
        match wish {
            Wish::Quit => {}
            Wish::Pause => self.paused = !self.paused,
            Wish::Scroll(lines) => self.first = self.first.saturating_add_signed(lines),
            Wish::Page(pages) => self.first = self.first.saturating_add_signed(pages * page as isize),
            Wish::Top => self.first = 0,
            Wish::Bottom => self.first = usize::MAX,
        }
    }

    /// The lines above the part that scrolls.
    fn heads(&self) -> Vec<StyledLine> {
        let seconds = (clock::monotonic_ns() - self.answered_ns) / 1_000_000_000;
        let mut heads = vec![match &self.status {
            Some(status) => view::head(status),
            None => vec![("sluice top".into(), Tone::Head)],
        }];
        if let Some(why) = &self.failure {
            let old = match self.status {
                Some(_) => format!("the counters are {seconds} s old"),
                None => "check that sluice runs and that its control.listen is this address".into(),
            };
            let text = format!("NO ANSWER from {}: {}; {old}", self.address, clean(why));
            heads.push(vec![(text, Tone::Bad)]);
        } else if self.status.is_none() {
            heads.push(vec![(format!("asking {} …", self.address), Tone::Dim)]);
        }
        heads
    }

    fn draw(&mut self, (columns, rows): (u16, u16)) -> std::io::Result<()> {
        let (columns, rows) = (usize::from(columns), usize::from(rows));
        let mut shown = self.heads();
        let lines = match &self.status {
            Some(status) => view::lines(status, &self.rates, columns.max(COLUMNS_MIN)),
            None => Vec::new(),
        };
        let room = rows.saturating_sub(shown.len() + 1);
        self.first = self.first.min(lines.len().saturating_sub(room));
        let last = (self.first + room).min(lines.len());
        shown.extend(lines[self.first..last].iter().cloned());
        shown.resize(rows.saturating_sub(1), Vec::new());
        let place = format!("lines {} to {last} of {}", self.first.min(last) + usize::from(last > 0), lines.len());
        let keys = if self.paused { "PAUSED: p continues   " } else { "q quit  p pause  ↑↓ scroll  " };
        shown.push(vec![(keys.into(), Tone::Head), (place, Tone::Dim)]);
        self.write(&shown[..rows.min(shown.len())], columns)
    }

    fn write(&self, lines: &[StyledLine], columns: usize) -> std::io::Result<()> {
        let mut out = Vec::with_capacity(16 << 10);
        for (row, line) in lines.iter().enumerate() {
            queue!(out, cursor::MoveTo(0, row as u16))?;
            let mut left = columns;
            for (text, tone) in line {
                let text: String = text.chars().take(left).collect();
                left -= text.chars().count();
                self.tone(*tone, &mut out)?;
                queue!(out, Print(text), SetAttribute(Attribute::Reset))?;
            }
            // After a full line the cursor is on its last character, and clearing would delete it.
            if left > 0 {
                queue!(out, Clear(ClearType::UntilNewLine))?;
            }
        }
        let mut terminal = std::io::stdout().lock();
        terminal.write_all(&out)?;
        terminal.flush()
    }

    fn tone(&self, tone: Tone, out: &mut Vec<u8>) -> std::io::Result<()> {
        let (colour, attribute) = match tone {
            Tone::Plain => return Ok(()),
            Tone::Head => (None, Attribute::Bold),
            Tone::Dim => (None, Attribute::Dim),
            Tone::Good => (Some(Color::DarkGreen), Attribute::NormalIntensity),
            Tone::Warn => (Some(Color::DarkYellow), Attribute::Bold),
            Tone::Bad => (Some(Color::DarkRed), Attribute::Bold),
        };
        queue!(out, SetAttribute(attribute))?;
        match colour.filter(|_| self.colour) {
            Some(colour) => queue!(out, SetForegroundColor(colour)),
            None => Ok(()),
        }
    }
}

/// Lines of a page: the height of the terminal without head and foot.
fn page_lines() -> usize {
    crossterm::terminal::size().map_or(1, |(_, rows)| usize::from(rows).saturating_sub(3).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_mean_what_the_foot_says() {
        let read = |bytes: &[u8]| {
            let mut rest = bytes.to_vec();
            (wishes(&mut rest), rest)
        };
        let page = |pages| Wish::Page(pages);
        assert_eq!(read(b"xqp").0, [Wish::Quit, Wish::Pause]);
        assert_eq!(read(b"\x03").0, [Wish::Quit]);
        assert_eq!(
            read(b"\x1b[A\x1bOB\x1b[5~\x1b[6;2~ ").0,
            [Wish::Scroll(-1), Wish::Scroll(1), page(-1), page(1), page(1)]
        );
        assert_eq!(read(b"\x1b[H\x1b[4~").0, [Wish::Top, Wish::Bottom]);
        assert_eq!(read(b"\x1bq").0, [Wish::Quit], "an escape alone is nothing");
        assert_eq!(read(b"j\x1b[5"), (vec![Wish::Scroll(1)], b"\x1b[5".to_vec()), "its end comes with the next bytes");
        assert_eq!(read(b"\x1b[12;34Rj").0, [Wish::Scroll(1)], "an answer of the terminal is no key");
    }

    #[test]
    fn a_paused_view_keeps_its_numbers() {
        let mut top = Top::new(SocketAddr::from(([127, 0, 0, 1], 1)));
        assert!(top.take(Ok(serde_json::json!({"appliance": {"pid": 1}}))));
        top.obey(Wish::Pause);
        assert!(!top.take(Err("gone".into())) && top.failure.is_none());
        top.obey(Wish::Pause);
        assert!(top.take(Err("gone".into())));
        let message: String = top.heads()[1].iter().map(|(text, _)| text.as_str()).collect();
        assert!(message.starts_with("NO ANSWER from 127.0.0.1:1: gone; the counters are 0 s old"), "{message}");
    }
}
