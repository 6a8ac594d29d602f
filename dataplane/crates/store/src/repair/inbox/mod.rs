//! The inbox of a part: the way of a repair into a store whose writer runs. docs/formats/tri.md describes its files.
//!
//! A command leaves a file of missing records. A thread of the running process reads it, and the writer appends them.
//! Never does: add a second writer; listen on a network; read a file on a core; take the blocks that live records need.

mod appending;
mod command;
mod format;
mod new_file;
mod reading;
mod stored_since;

pub use self::appending::Inbox;
pub use self::command::Repair;
pub(super) use self::format::NEW_NAME;
pub use self::format::parse_any;
pub use self::new_file::InboxFile;
pub use crate::segments::owner::act_as_writer_of;
