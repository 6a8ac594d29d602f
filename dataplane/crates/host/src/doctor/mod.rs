//! Checks whether a host is ready for a configuration. Collects the state of the host as plain data, and derives findings from it.
//!
//! `syscalls`, `snapshot` and `collect` read the host; `findings` and `text` do not.
//! Never does: change anything on the host. Makes a trial bind only if the user asks for it, and undoes it at once.

pub mod collect;
pub mod cpu_list;
pub mod drivers;
pub mod findings;
pub mod host;
pub mod snapshot;
pub mod syscalls;
pub mod text;

pub use crate::doctor::collect::read;
pub use crate::doctor::snapshot::HostSnapshot;
pub use crate::doctor::syscalls::{HostRequests, SyscallData};
pub use findings::{Finding, Level, judge};
pub use host::HostState;
