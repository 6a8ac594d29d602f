//! Prints to standard output, which can be a closed pipe (`| head`) or a full disk. Removes incomplete output files when a command is
//! interrupted.

use std::io::{self, ErrorKind, Write};
use std::time::Duration;

use sluice_base::sys::process::background;
use sluice_base::sys::process::signal::{self, Signals, exit_now};
use sluice_runtime::disk::output;
use sluice_runtime::disk::output::OutputError;

use crate::appliance::exit::{Exit, Failure, Outcome};

/// How long one wait for a signal takes.
const WAIT: Duration = Duration::from_secs(3_600);
/// The text with which the standard library panics if it cannot print a line.
const NOT_PRINTED: &str = "failed printing to ";

impl From<OutputError> for Failure {
    fn from(error: OutputError) -> Failure {
        match &error {
            OutputError::Refused { .. } => Failure::usage(error.to_string()),
            OutputError::Io { .. } => Failure::host(error.to_string()),
        }
    }
}

/// When the command is interrupted (Ctrl-C), removes its incomplete output files, reports this, and ends the process. For commands that may
/// wait for their input at that moment. Call it before any other thread starts.
pub fn remove_when_interrupted(command: &'static str) -> Result<(), Failure> {
    let host = |error: io::Error| Failure::host(format!("{command}: {error}"));
    let signals = Signals::take().map_err(host)?;
    let wait = move || {
        while let Ok(None) = signals.wait(WAIT) {}
        let names: Vec<String> = output::abandon().iter().map(|path| path.display().to_string()).collect();
        let what =
            if names.is_empty() { String::new() } else { format!(": removed the incomplete {}", names.join(", ")) };
        let _ = writeln!(io::stderr(), "sluice: {command}: interrupted{what}");
        exit_now(Exit::Damage as i32);
    };
    std::thread::Builder::new().name("sluice-signals".into()).spawn(wait).map(drop).map_err(host)
}

/// Ends the process after Ctrl-C if its standard output stays blocked. For commands that take the signal between two writes.
pub(crate) fn end_when_blocked() -> Result<(), Failure> {
    /// Time between two checks.
    const CHECK_EVERY: std::time::Duration = std::time::Duration::from_millis(50);
    /// Checks in a row that end the process. A reader that is only slow has half a second.
    const BLOCKED_CHECKS: u32 = 10;
    let watch = || {
        let mut blocked = 0;
        while blocked < BLOCKED_CHECKS {
            sluice_base::sys::clock::sleep(CHECK_EVERY);
            blocked = if signal::stop_has_come() && signal::is_blocked(io::stdout()) { blocked + 1 } else { 0 };
        }
        output::abandon();
        if !signal::is_blocked(io::stderr()) {
            let _ = writeln!(
                io::stderr(),
                "sluice: interrupted: the output is incomplete, because its reader does not read"
            );
        }
        exit_now(Exit::Damage as i32);
    };
    background::spawn("sluice-output", watch).map(drop).map_err(|error| Failure::host(format!("a thread: {error}")))
}

/// Prints text of a command whose exit code matters even without a reader. A closed pipe is no error.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    written(out.write_all(text.as_bytes()).and_then(|()| out.flush())).map(drop)
}

/// Whether standard output still has a reader, from the result of a write.
pub fn written(result: io::Result<()>) -> Result<bool, Failure> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::host(format!("stdout: {error}"))),
    }
}

/// The end of the process after a panic with the message `what`, if the reason is only a line that could not be printed. `println!` reports
/// this in no other way.
pub fn unprinted(what: &str) -> Option<Outcome> {
    let (stream, why) = what.strip_prefix(NOT_PRINTED)?.split_once(": ")?;
    // By number, because the text depends on the system.
    let number = why.rsplit_once("(os error ")?.1.strip_suffix(')')?.parse().ok()?;
    let error = io::Error::from_raw_os_error(number);
    Some(match error.kind() {
        ErrorKind::BrokenPipe => Ok(Exit::Done),
        _ => Err(Failure::host(format!("{stream}: {error}"))),
    })
}

/// Makes unknown text safe for a terminal: removes control characters and characters that change the writing direction.
pub fn clean(text: &str) -> String {
    let visible = |c: char| match c {
        '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' => '·',
        c if c.is_control() => '·',
        c => c,
    };
    text.chars().map(visible).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_could_not_be_printed_is_no_bug() {
        let pipe = unprinted("failed printing to stdout: Broken pipe (os error 32)");
        assert_eq!(pipe.expect("a print").expect("quiet"), Exit::Done);
        let full = unprinted("failed printing to stdout: No space left on device (os error 28)");
        let full = full.expect("a print").expect_err("a failure");
        assert_eq!((full.exit, full.message.as_str()), (Exit::Host, "stdout: No space left on device (os error 28)"));
        for bug in ["frame 7 came back twice", "failed printing to stdout: what", "Broken pipe (os error 32)"] {
            assert!(unprinted(bug).is_none(), "{bug}");
        }
    }
}
