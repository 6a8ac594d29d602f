//! UDP sockets for requests and their answers.
//!
//! May use: `nix`, and the standard library's sockets. Never does: interpret the bytes.

#[cfg(feature = "cli")]
mod answering;
mod asking;

#[cfg(feature = "cli")]
pub(crate) use answering::AnsweringSocket;
pub(crate) use asking::AskingSocket;
