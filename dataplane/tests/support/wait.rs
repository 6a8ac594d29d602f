//! Waits for conditions. Their limit only ends a test that hangs, so it is far above the time of a busy host.

use std::fmt::Display;
use std::time::Duration;

use sluice::sys::clock;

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
        clock::sleep((deadline.waited() / 16).clamp(Duration::from_millis(1), PAUSE_MAX));
    }
}

/// The end of [`BOUND`], for a loop that must not pause, because it does the work itself.
pub struct Deadline {
    begun_ns: i64,
}

impl Deadline {
    pub fn new() -> Deadline {
        Deadline { begun_ns: clock::monotonic_ns() }
    }

    /// Fails the test if the time is over.
    #[track_caller]
    pub fn check(&self, what: impl Display) {
        assert!(self.waited() < BOUND, "not within {BOUND:?}: {what}");
    }

    fn waited(&self) -> Duration {
        Duration::from_nanos((clock::monotonic_ns() - self.begun_ns) as u64)
    }
}

/// Waits until `holds` is true, at most [`BOUND`].
#[track_caller]
pub fn wait(what: &str, mut holds: impl FnMut() -> bool) {
    until(what, || holds().then_some(()));
}

/// Waits until a `sluice` process handles SIGINT itself. Before that, the signal would kill it.
#[track_caller]
pub fn takes_signals(process: u32) {
    // The mask of blocked signals proves nothing: the process also blocks them while it starts a thread.
    wait("the process takes signals", || {
        let descriptors = std::fs::read_dir(format!("/proc/{process}/fd")).expect("it runs");
        let mut targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        targets.any(|target| target.as_os_str() == "anon_inode:[signalfd]")
    });
}

/// Waits until SIGSTOP has stopped each thread of a process. On a busy host some still work long after the signal.
#[track_caller]
pub fn stopped(process: u32) {
    wait("all threads are stopped", || {
        std::fs::read_dir(format!("/proc/{process}/task")).expect("it runs").flatten().all(|task| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(')').is_none_or(|(_, rest)| rest.starts_with(" T"))
        })
    });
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
