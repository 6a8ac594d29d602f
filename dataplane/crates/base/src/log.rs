//! The macros of `tracing` for the internal crates.
//!
//! Users filter lines by the paths of `sluice`, as in `sluice::ledger=debug`. The macros of `tracing` would name the internal crate.

/// The crate that users know.
const PUBLIC_CRATE: &[u8] = b"sluice::";

/// What follows [`PUBLIC_CRATE`] in a module's public path.
///
/// Five crates are one module of `sluice` each, so `sluice_store::read` gives `store::read`. The others hold several, so
/// `sluice_runtime::config` gives `config`.
const fn public_module(module: &str) -> &[u8] {
    let module = module.as_bytes();
    let mut crate_bytes = 0;
    while crate_bytes < module.len() && module[crate_bytes] != b':' {
        crate_bytes += 1;
    }

    match module.split_at(crate_bytes) {
        (b"sluice_capture" | b"sluice_feed" | b"sluice_ledger" | b"sluice_ring" | b"sluice_store", _) => {
            module.split_at("sluice_".len()).1
        }
        (_, [b':', b':', rest @ ..] | rest) => rest,
    }
}

/// The length of [`public_path`].
pub const fn public_path_bytes(module: &str) -> usize {
    PUBLIC_CRATE.len() + public_module(module).len()
}

/// The path of a module in `sluice`.
pub const fn public_path<const BYTES: usize>(module: &str) -> [u8; BYTES] {
    let mut path = [0; BYTES];
    let (head, tail) = path.split_at_mut(PUBLIC_CRATE.len());
    head.copy_from_slice(PUBLIC_CRATE);
    tail.copy_from_slice(public_module(module));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_crate_logs_under_the_paths_of_the_manual() {
        for (module, expected) in [
            ("sluice_store", "store"),
            ("sluice_store::worker::plan", "store::worker::plan"),
            ("sluice_ring::feed::publish", "ring::feed::publish"),
            ("sluice_ledger::server", "ledger::server"),
            ("sluice_capture::metrics", "capture::metrics"),
            ("sluice_feed::arbiter", "feed::arbiter"),
            ("sluice_runtime::runtime::launch", "runtime::launch"),
            ("sluice_runtime::config", "config"),
            ("sluice_history::tables::lake", "tables::lake"),
        ] {
            assert_eq!(public_module(module), expected.as_bytes(), "{module}");
        }
    }
}
