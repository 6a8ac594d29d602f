//! Waits for conditions. Their limit only ends a test that hangs, so it is far above the time of a busy host.
//!
//! The unit tests of the crates include this file too, so it uses only the standard library.
#![allow(dead_code, clippy::disallowed_methods)]

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The longest wait for something that must come.
pub const BOUND: Duration = Duration::from_secs(300);

/// The pause between two looks grows to this. Some looks start a process, and other tests need the CPU.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Waits until `look` gives something, at most [`BOUND`].
#[track_caller]
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    until_ok(what, || look().ok_or("nothing"))
}

/// The same until `look` gives `Ok`. A failure shows the last error, so give it the state that was seen.
#[track_caller]
pub fn until_ok<T, E: Display>(what: &str, mut look: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Deadline::new();
    loop {
        let seen = match look() {
            Ok(found) => return found,
            Err(seen) => seen,
        };
        deadline.check(format_args!("{what}: the last look found {seen:#}"));
        std::thread::sleep((deadline.begun.elapsed() / 16).clamp(Duration::from_millis(1), PAUSE_MAX));
    }
}

/// The end of [`BOUND`], for a loop that must not pause, because it does the work itself.
pub struct Deadline {
    begun: Instant,
}

impl Deadline {
    pub fn new() -> Deadline {
        Deadline { begun: Instant::now() }
    }

    /// Fails the test if the time is over.
    #[track_caller]
    pub fn check(&self, what: impl Display) {
        assert!(self.begun.elapsed() < BOUND, "not within {BOUND:?}: {what}");
    }
}

/// Waits until `holds` is true, at most [`BOUND`].
#[track_caller]
pub fn wait(what: &str, mut holds: impl FnMut() -> bool) {
    until(what, || holds().then_some(()));
}

/// Runs independent cases at the same time, so that their waits overlap.
pub fn together<C: Send>(cases: impl IntoIterator<Item = C>, body: impl Fn(C) + Sync) {
    // A skip takes the name of the test from its thread.
    let name = std::thread::current().name().unwrap_or("test").to_owned();
    std::thread::scope(|scope| {
        for case in cases {
            std::thread::Builder::new().name(name.clone()).spawn_scoped(scope, || body(case)).expect("a thread");
        }
    });
}
