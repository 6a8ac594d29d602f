//! The state of one connection to the source.

use core::net::SocketAddr;
use core::ops::Range;

use sluice_base::wire::mirror::reports::{Ended, Position};
use sluice_base::wire::mirror::{Announce, Ext, Greeting};

use super::fallback::Fallback;
use super::host::ResumePoint;
use super::status::Transport;
use crate::mirror::auth::{Opener, Sealer, SessionKeys, Transcript};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Down,
    Greeting,
    Announce,
    Ext,
    Accept,
    /// ENDED and the first HEAD.
    Head,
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
    /// The highest counter of a trailer one to two seconds ago, that of the last note, and the time of the next note.
    pub(super) counters_before: (u64, u64, i64),
    /// Both ends have agreed to the frames of `wire::mirror::reports`.
    pub(super) reports: bool,
    pub(super) found_no_ring: bool,
    /// The source's earlier rings, the oldest first.
    pub(super) ended: Vec<Ended>,
    /// The last sequence of the ring, once a new ring has replaced it.
    pub(super) last: Option<u64>,
    /// The last report, and its time.
    pub(super) reported: Option<(Position, i64)>,
    /// The source stops, and takes no more reports.
    pub(super) is_closing: bool,
    /// The next check of route and position.
    pub(super) check_ns: i64,
    pub(super) fallback: Fallback,
    /// The transport without a fall-back.
    pub(super) datagram_transport: Option<Transport>,
    /// Heartbeats on TCP since the last datagram.
    pub(super) lone_heartbeats: u32,
    /// When the last heartbeat on TCP was read.
    pub(super) heartbeat_ns: Option<i64>,
    /// The lowest sequence to which datagrams have jumped by more than a ring, until TCP confirms it.
    pub(super) jump: Option<u64>,
    /// The records of the last stream that replaced the datagrams.
    pub(super) streamed: Range<u64>,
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
            counters_before: (0, 0, i64::MIN),
            reports: false,
            found_no_ring: false,
            ended: Vec::new(),
            last: None,
            reported: None,
            is_closing: false,
            check_ns: i64::MIN,
            fallback: Fallback::default(),
            datagram_transport: None,
            lone_heartbeats: 0,
            heartbeat_ns: None,
            jump: None,
            streamed: 0..0,
        }
    }
}
