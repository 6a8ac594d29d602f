//! The configuration file: one struct for each section, the reading, and the checks across sections.
//!
//! Never does: touch the host, except to read the file and to look up the names in it.

pub mod capture;
mod check;
mod cores;
mod diff;
mod fields;
mod finding;
mod ledger;
pub mod limits;
mod listen;
mod process;
pub mod read;
mod ready;
mod report;
mod ring;
mod root;
#[cfg(feature = "cli")]
pub mod schema;
mod sockets;
mod umem;

pub use crate::config::capture::protocols::FeedProtocol;
pub use crate::config::capture::side::{Side, SourceKind, group};
pub use crate::config::check::ledger::is_retention;
pub use crate::config::check::ring::warn;
pub use crate::config::check::warnings::{has_work, warn_whole};
pub use crate::config::read::load::{ConfigError, load, parse};
pub use crate::values::{Bytes, Span};
pub use capture::{
    AttachMode, COPY_FRAME_BYTES, Control, Core, Feed, Fsync, Idle, Interface, Promiscuous, Record, Stamp, StartAt,
    Store, Through, Trailer, ZeroCopy,
};
pub use check::{WINDOW_BYTES_PER_MESSAGE, check};
pub use diff::{Change, changes};
pub use finding::{Finding, KeyNames};
#[cfg(feature = "cli")]
pub use ledger::flags::AccessFlags;
pub use ledger::rpc::Rpc;
pub use ledger::{Compress, Ledger, LedgerServe, LedgerSource, LedgerSpin, LedgerSync, LedgerTrial};
pub use limits::UMEM_BYTES_MAX;
pub use listen::Listen;
pub(crate) use listen::access::AccessKeys;
pub use listen::port::{Guard, Port};
#[cfg(feature = "cli")]
pub use read::load::load_here;
pub use report::LogFormat;
pub use ring::{Linger, Mirror, MirrorStart, Ring, Serve};
pub use root::Config;
pub use sockets::{Socket, Transport, sockets};
pub use umem::{frames_needed, sized, sized_for_nic};
