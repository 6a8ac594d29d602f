//! UDP sockets for requests and their answers.
//!
//! Never does: interpret the bytes.

#[cfg(feature = "cli")]
mod answering;
mod asking;

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use answering::AnsweringSocket;
#[doc(hidden)]
pub use asking::AskingSocket;
