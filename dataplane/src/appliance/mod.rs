//! The running process: starts the cores, watches them, answers on the control socket, and stops without losing a message.
//!
//! Never does: read a frame or a record.

mod before_start;
mod channel_keys;
pub(crate) mod coverage_advice;
pub(crate) mod coverage_summary;
pub(crate) mod coverage_times;
pub mod daily_report;
pub(crate) mod day_watch;
pub(crate) mod delivery;
pub mod directories;
pub mod exit;
pub mod explain;
mod holder;
pub mod host_check;
pub(crate) mod import_inputs;
pub mod interface;
pub(crate) mod lifecycle;
pub mod log;
pub(crate) mod output;
pub mod panic;
pub mod preflight;
pub mod privileges;
pub mod reload;
pub(crate) mod report_verdicts;
pub mod resources;
pub(crate) mod run_end;
mod time_limit;
pub mod topology;

pub(crate) use self::interface::groups;
pub use self::lifecycle::Appliance;
pub use self::lifecycle::stop::Ending;
