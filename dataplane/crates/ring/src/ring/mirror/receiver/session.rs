//! The state of one connection to the source.

use core::net::SocketAddr;

use super::host::ResumePoint;
use super::status::Transport;
use crate::ring::mirror::auth::{Opener, Sealer, SessionKeys, Transcript};
use crate::wire::mirror::{Announce, Ext, Greeting};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Down,
    Greeting,
    Announce,
    Ext,
    Accept,
    Live,
}

pub(super) struct Session {
    pub(super) phase: Phase,
    pub(super) source: Option<SocketAddr>,
    pub(super) connected_ns: i64,
    pub(super) outbox: Vec<u8>,
    pub(super) resume: Option<ResumePoint>,
    pub(super) greeting: Option<Greeting>,
    pub(super) announce: Option<Announce>,
    pub(super) ext: Option<Ext>,
    pub(super) transcript: Transcript,
    pub(super) nonce: [u8; 16],
    pub(super) group_key: [u8; 32],
    pub(super) keys: Option<SessionKeys>,
    pub(super) transport: Option<Transport>,
    pub(super) session: u8,
    pub(super) opener: Option<Opener>,
    pub(super) token: u64,
    pub(super) punch_sealer: Option<Sealer>,
    pub(super) punched_ns: Option<i64>,
    pub(super) datagram_ns: Option<i64>,
    pub(super) heard_ns: Option<i64>,
    /// When nothing was missing, some of it came, or the stream had bytes.
    pub(super) progress_ns: i64,
    /// The worker was busy (it created a ring): silence counts from the next check on.
    pub(super) settle: bool,
    /// The source reports that its ring's producer has stopped or is stuck.
    pub(super) producer_gone: bool,
    pub(super) source_head: u64,
}

impl Session {
    pub(super) fn new(phase: Phase) -> Session {
        Session {
            phase,
            source: None,
            connected_ns: 0,
            outbox: Vec::new(),
            resume: None,
            greeting: None,
            announce: None,
            ext: None,
            transcript: Transcript::default(),
            nonce: [0; 16],
            group_key: [0; 32],
            keys: None,
            transport: None,
            session: 0,
            opener: None,
            token: 0,
            punch_sealer: None,
            punched_ns: None,
            datagram_ns: None,
            heard_ns: None,
            progress_ns: 0,
            settle: false,
            producer_gone: false,
            source_head: 0,
        }
    }
}
