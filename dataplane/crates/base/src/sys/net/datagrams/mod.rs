//! UDP sockets for requests and their answers.
//!
//! Never does: interpret the bytes.

#[cfg(feature = "cli")]
mod answering;
mod asking;

#[cfg(feature = "cli")]
pub use answering::AnsweringSocket;
pub use asking::AskingSocket;
