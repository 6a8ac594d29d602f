//! One connection of a client as a state machine: the request, the answer, then messages. `ledger::client` builds ledgers from the
//! messages of one or several connections.

use sluice_base::wire::http;
use sluice_base::wire::ledger::{close, message_bytes_max};
use sluice_base::wire::websocket::{self, ControlKind, Event, FrameReader, Sender};

use super::flows::{FLOWS_FIELD, FlowOffer};
use super::url::Url;
use super::{ClientError, NEXT_FIELD, Nonce, RUN_FIELD};

/// Most bytes of a refusal's text to read. remote-core-poc sends one line.
const REFUSAL_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// No connection.
    Idle,
    /// Waiting for the head of the answer.
    Answer,
    /// Reading the text of a refusal: its status and its length.
    Refused(u16, usize),
    Streaming,
    /// The connection is complete.
    Done,
}

/// The result of [`Connection::next`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionEvent {
    /// More bytes are needed.
    Nothing,
    /// A message: [`Connection::message`].
    Message,
    /// The server closes. The answer is in the output.
    Close {
        /// The close code, if there is one.
        code: Option<u16>,
        /// The reason.
        reason: String,
    },
}

/// One connection.
pub struct Connection {
    reader: FrameReader,
    state: State,
    out: Vec<u8>,
    key: [u8; 16],
    masks: u64,
    run: Option<String>,
    coming: Option<u32>,
    offer: Option<FlowOffer>,
}

impl Connection {
    /// For messages with chunks of at most `chunk_bytes_max`.
    pub(crate) fn new(chunk_bytes_max: usize) -> Connection {
        Connection {
            reader: FrameReader::new(Sender::Server, message_bytes_max(chunk_bytes_max)),
            state: State::Idle,
            out: Vec::new(),
            key: [0; 16],
            masks: 0,
            run: None,
            coming: None,
            offer: None,
        }
    }

    /// Begins the connection: its first output is the request for `target`.
    pub(crate) fn connect(&mut self, url: &Url, target: &str, authorization: Option<&str>, nonce: Nonce) {
        self.reader.reset();
        self.key.copy_from_slice(&nonce[..16]);
        let mut seed = [0; 8];
        seed.copy_from_slice(&nonce[16..]);
        self.masks = u64::from_le_bytes(seed);
        let extra: Vec<(&str, &str)> = authorization.map(|value| ("Authorization", value)).into_iter().collect();
        self.out = http::upgrade_request(&url.authority(), target, self.key, &extra);
        (self.run, self.coming, self.offer) = (None, None, None);
        self.state = State::Answer;
    }

    /// Bytes to send. Report them with [`Connection::sent`].
    pub fn output(&self) -> &[u8] {
        &self.out
    }

    /// The first `bytes` of [`Connection::output`] were sent.
    pub fn sent(&mut self, bytes: usize) {
        self.out.drain(..bytes);
    }

    /// Appends the output to `out`.
    pub fn take_output(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.out);
    }

    /// Room to read into, never empty.
    pub fn space(&mut self) -> &mut [u8] {
        self.reader.space()
    }

    /// The first `bytes` of [`Connection::space`] were read.
    pub fn filled(&mut self, bytes: usize) {
        self.reader.filled(bytes);
    }

    /// Takes bytes that the caller has read elsewhere.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.reader.feed(bytes);
    }

    /// Lends the buffer. Append bytes within its capacity; see [`FrameReader::lend`].
    pub fn lend(&mut self) -> Vec<u8> {
        self.reader.lend()
    }

    /// Takes the buffer of [`Connection::lend`] back.
    pub fn give_back(&mut self, buffer: Vec<u8>) {
        self.reader.give_back(buffer);
    }

    /// Bytes that complete the open frame, if its header has come. Fewer bytes are of no use.
    pub fn missing(&self) -> usize {
        self.reader.missing()
    }

    /// Whether the connection is upgraded.
    pub fn is_streaming(&self) -> bool {
        self.state == State::Streaming
    }

    /// Whether it is connected or connecting.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, State::Idle | State::Done)
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// The run, if the server names it.
    pub(crate) fn run(&self) -> Option<&str> {
        self.run.as_deref()
    }

    /// The next ledger of the server, if the requested one does not exist yet.
    pub(crate) fn coming(&self) -> Option<u32> {
        self.coming
    }

    /// The connections that the server offers.
    pub(crate) fn offer(&self) -> Option<&FlowOffer> {
        self.offer.as_ref()
    }

    /// Reads only the answer to the request.
    ///
    /// # Errors
    /// A refusal, or a wrong answer.
    pub(crate) fn answered(&mut self) -> Result<(), ClientError> {
        if self.state == State::Answer {
            self.answer()?;
        }
        match self.state {
            State::Refused(status, bytes) if self.reader.unread().len() >= bytes => Err(self.refused(status)),
            _ => Ok(()),
        }
    }

    /// Reads the head of the answer, if it is complete.
    fn answer(&mut self) -> Result<(), ClientError> {
        let Some(response) = http::parse_response(self.reader.unread())? else { return Ok(()) };
        let bytes = response.bytes;
        if response.status != 101 {
            let stated = response.fields.first("content-length").and_then(|length| length.parse::<usize>().ok());
            self.state = State::Refused(response.status, stated.unwrap_or(REFUSAL_BYTES_MAX).min(REFUSAL_BYTES_MAX));
        } else {
            http::judge_upgraded(&response, self.key)?;
            self.run = response.fields.first(RUN_FIELD).map(String::from);
            self.coming = response.fields.first(NEXT_FIELD).and_then(|next| next.parse().ok()).filter(|&next| next > 0);
            self.offer = match response.fields.first(FLOWS_FIELD) {
                None => None,
                Some(value) => Some(FlowOffer::parse(value).ok_or_else(|| ClientError::Offer { value: value.into() })?),
            };
            self.state = State::Streaming;
        }
        self.reader.skip(bytes);
        Ok(())
    }

    fn refused(&self, status: u16) -> ClientError {
        let text = String::from_utf8_lossy(self.reader.unread());
        let line: String = text.lines().next().unwrap_or("").chars().filter(|c| !c.is_control()).collect();
        ClientError::Refused { status, text: line.trim().into() }
    }

    /// The connection has ended. Returns a refusal if its text ended here.
    pub(crate) fn disconnected(&mut self) -> (State, Option<ClientError>) {
        let state = std::mem::replace(&mut self.state, State::Idle);
        let refusal = match state {
            State::Refused(status, _) => Some(self.refused(status)),
            _ => None,
        };
        (state, refusal)
    }

    /// Handles frames until a message comes.
    ///
    /// # Errors
    /// A frame that breaks the rules of WebSocket. The output then holds a close.
    pub(crate) fn next(&mut self) -> Result<ConnectionEvent, ClientError> {
        if self.state != State::Streaming {
            return Ok(ConnectionEvent::Nothing);
        }
        loop {
            let key = self.next_mask();
            match self.reader.next() {
                Ok(None) => return Ok(ConnectionEvent::Nothing),
                Ok(Some(Event::Binary(_))) => return Ok(ConnectionEvent::Message),
                Ok(Some(Event::Ping(payload))) => {
                    // One answer to the latest ping is enough (RFC 6455, 5.5.3). This also limits the unsent bytes.
                    if self.out.is_empty() {
                        websocket::write_control(ControlKind::Pong, payload, Some(key), &mut self.out);
                    }
                }
                Ok(Some(Event::Pong)) => {}
                Ok(Some(Event::Close { code, reason })) => {
                    let came = ConnectionEvent::Close { code, reason: reason.into() };
                    // Some servers wait for a close with the same code.
                    websocket::write_close(code.unwrap_or(close::NORMAL), "", Some(key), &mut self.out);
                    self.state = State::Done;
                    return Ok(came);
                }
                Err(error) => {
                    self.close(error.close_code(), "");
                    return Err(error.into());
                }
            }
        }
    }

    /// The last message.
    pub(crate) fn message(&self) -> &[u8] {
        self.reader.message()
    }

    /// Ends the connection. The last output is a close, if the upgrade is complete.
    pub(crate) fn close(&mut self, code: u16, reason: &str) {
        if self.state == State::Streaming {
            let key = self.next_mask();
            websocket::write_close(code, reason, Some(key), &mut self.out);
        }
        self.state = State::Done;
    }

    /// The mask of the next frame (splitmix64, from the connection's random seed).
    fn next_mask(&mut self) -> [u8; 4] {
        self.masks = self.masks.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.masks;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed >> 32) as u32).to_le_bytes()
    }
}
