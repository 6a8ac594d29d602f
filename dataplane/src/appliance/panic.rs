//! After a panic in any thread, the process reports the place and ends with code 5. Without one of its threads, it would lose messages
//! without a report. systemd starts it again. A line that could not be printed is no bug, and ends the process in another way.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::Write;
use std::panic::PanicHookInfo;

use sluice_base::sys::process::signal;

use super::{log, output};
use crate::appliance::exit::{Exit, Outcome};

/// Makes every panic end the process.
pub fn install() {
    std::panic::set_hook(Box::new(|info| {
        // First the lines that were logged before.
        log::flush();
        let exit = match output::unprinted(info.payload_as_str().unwrap_or_default()) {
            Some(outcome) => no_output(outcome),
            None => bug(info),
        };
        signal::exit_now(exit as i32);
    }));
}

/// A line that could not be printed is no bug. After a closed pipe, the process ends without a message.
fn no_output(outcome: Outcome) -> Exit {
    outcome.unwrap_or_else(|failure| {
        say(&format!("sluice: {}", failure.message));
        failure.exit
    })
}

fn bug(info: &PanicHookInfo<'_>) -> Exit {
    say(&message(info));
    let backtrace = Backtrace::capture();
    match backtrace.status() {
        BacktraceStatus::Captured => say(&backtrace.to_string()),
        _ => say("sluice: set RUST_BACKTRACE=1 in the environment to see the calls before it"),
    }
    Exit::Internal
}

/// If standard error also fails, a second panic in this function would hide the exit code.
fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn message(info: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let place = info.location().map_or_else(String::new, |place| format!(" at {place}"));
    let what = info.payload_as_str().unwrap_or("no message");
    format!(
        "sluice: internal error in thread \"{}\"{place}: {what}; the process ends; this is a bug, please report it",
        thread.name().unwrap_or("?")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only for the test below, which runs it in another process.
    #[test]
    #[ignore = "it ends the process that runs it"]
    fn panics_in_a_thread() {
        install();
        let thread = std::thread::Builder::new().name("sluice-rx".into());
        let thread = thread.spawn(|| panic!("frame {} came back twice", 7)).expect("a thread");
        let _ = thread.join();
        std::thread::sleep(std::time::Duration::from_secs(60));
    }

    #[test]
    fn a_panic_in_any_thread_ends_the_process_with_its_reason() {
        let module = module_path!().split_once("::").expect("a module of the library").1;
        let name = format!("{module}::panics_in_a_thread");
        let own = std::env::current_exe().expect("this test's program");
        let arguments = ["--ignored", "--exact", &name, "--nocapture"];
        let done = std::process::Command::new(own).args(arguments).output().expect("starts");
        let message = String::from_utf8_lossy(&done.stderr);
        assert_eq!(done.status.code(), Some(Exit::Internal as i32), "{message}");
        assert!(
            message.contains("internal error in thread \"sluice-rx\" at ")
                && message.contains("frame 7 came back twice"),
            "{message}"
        );
    }
}
