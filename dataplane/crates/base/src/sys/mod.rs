//! The only module that talks to the kernel: memory, sockets, BPF, io_uring, files, clocks.
//!
//! Unsafe code is allowed here (and in `sync`), each block with its `SAFETY:` conditions.
//! Never does: interpret the bytes.
#![allow(unsafe_code)]

pub mod clock;
pub mod durable;
#[cfg(feature = "runtime")]
pub mod file;
pub mod futex;
#[cfg(feature = "runtime")]
pub mod io_uring;
#[cfg(feature = "runtime")]
mod lock;
#[cfg(feature = "capture")]
pub mod marks;
pub mod modes;
pub mod net;
pub mod poll;
pub mod process;
#[cfg(all(feature = "ring", feature = "store"))]
pub mod process_lock;
pub mod random;
#[cfg(feature = "ring")]
pub mod shared_memory;
pub mod wait;
pub mod xdp;
