//! Waits for conditions. Their limit only ends a test that hangs, so it is far above the time of a busy host.

use std::time::Duration;

use sluice::sys::clock;

/// The longest wait for something that must come.
pub const BOUND: Duration = Duration::from_secs(120);

/// The pause between two looks grows to this. Some looks start a process, and other tests need the CPU.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Waits until `look` gives something, at most [`BOUND`].
#[track_caller]
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let begun = clock::monotonic_ns();
    loop {
        if let Some(found) = look() {
            return found;
        }
        let waited = Duration::from_nanos((clock::monotonic_ns() - begun) as u64);
        assert!(waited < BOUND, "{what}: not within {BOUND:?}");
        clock::sleep((waited / 16).clamp(Duration::from_millis(1), PAUSE_MAX));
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
