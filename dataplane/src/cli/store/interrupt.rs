//! Lets a command report its work after Ctrl-C or SIGTERM, and ends it if it does not.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process::signal::exit_now;

use crate::cli::{Exit, Failure, take_signals};

/// How long the command has for its report. It may wait for a pipe that no program reads.
const REPORT_TIME: Duration = Duration::from_millis(700);

pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Call it before any other thread starts.
    pub(crate) fn watch() -> Result<Interrupt, Failure> {
        Interrupt::watch_and(|| {})
    }

    /// The same. If the command does not end by itself, `clean_up` runs in place of its destructors.
    pub(crate) fn watch_and(clean_up: impl FnOnce() + Send + 'static) -> Result<Interrupt, Failure> {
        let (signals, came) = (take_signals()?, Arc::new(AtomicBool::new(false)));
        let interrupt = Interrupt(Arc::clone(&came));
        let wait = move || {
            while let Ok(None) = signals.wait(Duration::MAX) {}
            came.store(true, Ordering::Relaxed);
            clock::sleep(REPORT_TIME);
            clean_up();
            let _ = writeln!(std::io::stderr(), "sluice: interrupted");
            exit_now(Exit::Damage as i32);
        };
        let started = std::thread::Builder::new().name("sluice-signals".into()).spawn(wait);
        started.map(|_| interrupt).map_err(|error| Failure::host(format!("cannot start a thread: {error}")))
    }

    pub(crate) fn came(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
