//! A source of prepared frames for a store worker.

use std::os::fd::RawFd;

use sluice::internal::feed::arbiter::output::{MessageSpan, StoreItem};
use sluice::internal::runtime::link::{LinkReceiver, LinkSender};
use sluice::internal::runtime::worker::{Turn, Worker};
use sluice::internal::sys::xdp::frame::{Areas, FramePool, FrameToken};
use sluice::internal::units::{AreaId, Side, StreamId};
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::framing::segment::{Framing, Protocol, SessionId, SessionKey};
use sluice::internal::wire::tri::RECORD_HEADER_BYTES;

use super::{FRAME_BYTES, FRAMES, SEND_STEP_NS, Source};

/// The kind of records for the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// One message in a frame.
    Message,
    /// The frame's own bytes.
    Raw,
}

/// Takes the arbiter's place and sends frames that were written once.
pub struct Feeder {
    pub source: Source,
    pub areas: Areas,
    pub to_store: LinkSender<StoreItem<FrameToken>>,
    pub returns: LinkReceiver<FrameToken>,
    pub kind: Kind,
    pub body: usize,
    pub begun: bool,
}

impl Feeder {
    fn begin(&mut self) {
        let session = SessionId::from_u32(7);
        let key = SessionKey { protocol: Protocol::IexTp, protocol_id: iextp::TOPS_1_6, channel: 1, session };
        let begin = StoreItem::StreamBegin { stream: StreamId(0), key, run: 0, base: 1, capture_ns: 0 };
        assert!(self.to_store.push(begin).is_ok(), "the link is empty");
        self.begun = true;
    }

    fn item(&self, token: FrameToken) -> StoreItem<FrameToken> {
        let span = MessageSpan {
            stream: StreamId(0),
            first: self.source.sent,
            count: 1,
            offset: 0,
            bytes: token.bytes,
            framing: Framing::U16Le,
            late_fill: false,
            send_ns: Some(token.capture_ns - 500),
        };
        let messages = (self.kind == Kind::Message).then_some(span);
        StoreItem::Frame { token, side: Side::A, messages, raw: self.kind == Kind::Raw }
    }
}

impl Worker for Feeder {
    fn name(&self) -> &str {
        "feeder"
    }

    fn stage(&self) -> u8 {
        1
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let mut pool = FramePool::new(AreaId(0), FRAMES, FRAME_BYTES);
        let mut written = Vec::new();
        while let Some(mut filling) = pool.take() {
            filling.bytes().fill(7);
            filling.bytes()[..2].copy_from_slice(&(self.body as u16).to_le_bytes());
            written.push(filling.into_token(0, 0));
        }
        written.into_iter().for_each(|token| pool.give_back(token));
        self.areas.set(AreaId(0), pool.area());
        self.source.pool = Some(pool);
        Ok(Vec::new())
    }

    fn turn(&mut self, _turn: &mut Turn<'_>) -> usize {
        let mut work = 0;
        while let Some(token) = self.returns.pop() {
            self.source.home(token);
            work += 1;
        }
        if !self.begun {
            self.begin();
        }
        let bytes = if self.kind == Kind::Message { self.body + 2 } else { self.body };
        if !self.source.may_go_on(self.source.sent, (RECORD_HEADER_BYTES + self.body) as u64) {
            return work;
        }
        for _ in 0..self.source.wanted().min(128) {
            let capture_ns = 1_700_000_000_000_000_000 + self.source.sent as i64 * SEND_STEP_NS;
            let Some(token) = self.source.mint(|_| (bytes, capture_ns)) else { break };
            let item = self.item(token);
            assert!(self.to_store.push(item).is_ok(), "the link is as large as the pool");
            work += 1;
        }
        self.to_store.flush();
        work
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {}

    fn drained(&self) -> bool {
        true
    }
}
