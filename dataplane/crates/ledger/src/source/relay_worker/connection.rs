//! The connections of a relay.

use sluice_base::sys::io_uring::tcp::Stream;

use crate::client::socket::tls::TlsSession;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Waits until then.
    Waiting(i64),
    /// Looking up the name.
    Resolving,
    /// Connecting, or connected.
    Up,
    /// Closing the connections; at this time they are cut.
    Closing(i64),
    Ended,
}

pub(super) struct Connection {
    pub(super) socket: Stream,
    pub(super) tls: Option<TlsSession>,
    /// When it was started.
    pub(super) since: i64,
    pub(super) connected: bool,
    /// Why the connection has ended.
    pub(super) end: Option<String>,
    /// It is sending its last bytes, and closes afterwards.
    pub(super) leaving: bool,
    pub(super) send_spare: Vec<u8>,
    pub(super) cipher: Vec<u8>,
}
