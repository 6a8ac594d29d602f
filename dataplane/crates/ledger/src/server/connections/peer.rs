//! One connection: its state machine, and the bytes that are being sent.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sluice_base::sys::io_uring::SharedBytes;
use sluice_base::sys::io_uring::send_batch::Batch;
use sluice_base::sys::io_uring::tcp::Stream;

use super::link_rate::LinkRate;
use super::secure::TlsSession;
use crate::buffer::StoredLedger;
use crate::server::limits::CountedSubscriber;
use crate::server::subscriber::Connection;

pub(super) type Part = Arc<dyn SharedBytes>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The state machine decides.
    Open,
    /// Everything is sent, and the server has closed its half. Received bytes are dropped until the client closes its half, or until
    /// this time.
    Lingering(i64),
    /// It ends when the kernel has completed its requests.
    Closing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ArchiveRead {
    No,
    /// Needed, from this frame on.
    Wanted(StoredLedger, u32),
    Started,
}

pub(super) struct Peer {
    pub(super) machine: Connection,
    pub(super) socket: Stream,
    pub(super) address: IpAddr,
    pub(super) port: u16,
    pub(super) counted: Option<CountedSubscriber>,
    pub(super) stage: Stage,
    /// A live message is being sent.
    pub(super) sending_live: bool,
    pub(super) reading: ArchiveRead,
    /// Frames of the current ledger from the archive.
    pub(super) stored_frames: u32,
    /// The unsent part of the last send.
    pub(super) rest: Option<Box<Batch>>,
    pub(super) tls: Option<Box<TlsSession>>,
    /// Encrypted bytes that are being sent.
    pub(super) cipher: Option<Arc<Vec<u8>>>,
    /// The next frames, from the archive.
    pub(super) stash: Vec<Part>,
    /// The state machine has ended.
    pub(super) ended: bool,
    /// The client has closed its half.
    pub(super) eof: bool,
    /// It is in the queue of connections to poll.
    pub(super) queued: bool,
    /// The acknowledged bytes at the last check. Only while the client takes no bytes.
    pub(super) acked: Option<u64>,
    pub(super) ack_check_ns: i64,
    pub(super) rate: LinkRate,
}

impl Peer {
    pub(super) fn new(machine: Connection, socket: Stream, from: SocketAddr) -> Peer {
        Peer {
            machine,
            socket,
            address: from.ip(),
            port: from.port(),
            counted: None,
            stage: Stage::Open,
            sending_live: false,
            reading: ArchiveRead::No,
            stored_frames: 0,
            rest: None,
            tls: None,
            cipher: None,
            stash: Vec::new(),
            ended: false,
            eof: false,
            queued: false,
            acked: None,
            ack_check_ns: i64::MAX,
            rate: LinkRate::default(),
        }
    }

    /// Whether no request and no read is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.socket.is_idle() && self.reading != ArchiveRead::Started
    }

    /// Whether everything is sent.
    pub(super) fn is_drained(&self) -> bool {
        !self.socket.sending && self.rest.is_none() && self.stash.is_empty()
    }
}
