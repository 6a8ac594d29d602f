//! UDP sockets for requests and their answers.
//!
//! May use: `nix`, and the standard library's sockets. Never does: interpret the bytes.

#[cfg(feature = "cli")]
mod answering;
mod asking;

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use answering::AnsweringSocket;
#[doc(hidden)]
pub use asking::AskingSocket;
