//! The macros of `tracing` for the internal crates.
//!
//! Users filter lines by the paths of `sluice`, as in `sluice::ledger=debug`. The macros of `tracing` would name the internal crate.

/// The crate that users know.
const PUBLIC_CRATE: &[u8] = b"sluice";

/// A module's path from its first `::` on.
const fn without_crate(module: &str) -> &[u8] {
    let mut rest = module.as_bytes();
    while let [first, tail @ ..] = rest {
        if *first == b':' {
            break;
        }
        rest = tail;
    }
    rest
}

/// The length of [`public_path`].
pub const fn public_path_bytes(module: &str) -> usize {
    PUBLIC_CRATE.len() + without_crate(module).len()
}

/// The path of a module in `sluice`.
pub const fn public_path<const BYTES: usize>(module: &str) -> [u8; BYTES] {
    let mut path = [0; BYTES];
    let (head, tail) = path.split_at_mut(PUBLIC_CRATE.len());
    head.copy_from_slice(PUBLIC_CRATE);
    tail.copy_from_slice(without_crate(module));
    path
}

/// Whether the program collects log lines.
pub fn has_subscriber() -> bool {
    !tracing::dispatcher::get_default(|log| log.is::<tracing::subscriber::NoSubscriber>())
}

#[macro_export]
macro_rules! log_event {
    ($level:ident, $($line:tt)+) => {{
        const PATH: [u8; $crate::log::public_path_bytes(module_path!())] = $crate::log::public_path(module_path!());
        const TARGET: &str = match str::from_utf8(&PATH) {
            Ok(target) => target,
            Err(_) => unreachable!(),
        };
        $crate::log::event!(target: TARGET, $crate::log::Level::$level, { $($line)+ })
    }};
}

#[macro_export]
macro_rules! log_error {
    ($($line:tt)+) => { $crate::log_event!(ERROR, $($line)+) };
}

#[macro_export]
macro_rules! log_warn {
    ($($line:tt)+) => { $crate::log_event!(WARN, $($line)+) };
}

#[macro_export]
macro_rules! log_info {
    ($($line:tt)+) => { $crate::log_event!(INFO, $($line)+) };
}

#[macro_export]
macro_rules! log_debug {
    ($($line:tt)+) => { $crate::log_event!(DEBUG, $($line)+) };
}

pub use tracing::{Level, event};
pub use {log_debug as debug, log_error as error, log_info as info, log_warn as warn};
