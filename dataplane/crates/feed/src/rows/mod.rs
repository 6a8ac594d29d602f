//! One row for each message: the columns of `sluice feed decode`.

use core::net::SocketAddr;
use std::mem;

use sluice_base::wire::framing::moldudp64;
use sluice_base::wire::framing::segment::{Protocol, Segment, SegmentError, SegmentKind, SessionKey};
use sluice_base::wire::packet::{self, LinkType, PacketReason, UdpView};

use super::groups::Groups;
use super::itch::{self, ItchSessions, NewYorkClock};
use super::messages::{Message, MessageError, Symbol, Value, known_protocol};
use super::session_runs::SessionIndex;

mod columns;
mod others;
pub mod text;

use columns::Columns;
use text::{is_bare, push_body, push_csv, push_json, push_pair, push_printable, push_unsigned, push_value};

pub use super::itch::SESSIONS_MAX;

/// The format of the rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowFormat {
    /// Comma-separated, with a header line.
    Csv,
    /// One JSON object a line, keys as the CSV's columns, `null` where the CSV is empty.
    Jsonl,
}

/// The columns, in order. `flags` is the byte after the type as a number (IEX only); `price`, `size` and `trade_id` are
/// raw integers; `aux` holds a type's other fields as `name=value;…`, text without padding.
pub const COLUMNS: [&str; 12] = [
    "packet",
    "session_id",
    "run",
    "sequence",
    "type",
    "timestamp_ns",
    "symbol",
    "flags",
    "price",
    "size",
    "trade_id",
    "aux",
];

/// Writes one row for each message.
#[derive(Debug)]
pub struct RowWriter {
    format: RowFormat,
    /// The columns up to `run`, the same for all rows of a segment.
    prefix: Vec<u8>,
    /// Those after `packet`, the same for all rows of a run.
    run: Vec<u8>,
    /// The row's `aux`.
    text: Vec<u8>,
    /// The named fields of the packet's header, for `aux`.
    of_header: Vec<u8>,
    /// Text of another column, where it has to be escaped.
    escaped: Vec<u8>,
}

impl RowWriter {
    /// A writer of rows in `format`.
    pub fn new(format: RowFormat) -> RowWriter {
        RowWriter {
            format,
            prefix: Vec::new(),
            run: Vec::new(),
            text: Vec::new(),
            of_header: Vec::new(),
            escaped: Vec::new(),
        }
    }

    /// Appends the header line, where the format has one.
    pub fn header(&self, out: &mut Vec<u8>) {
        if self.format == RowFormat::Csv {
            out.extend_from_slice(COLUMNS.join(",").as_bytes());
            out.push(b'\n');
        }
    }

    /// Begins a segment: the packet's number in its file, the session's id as text, the run's number.
    pub fn segment(&mut self, packet: u64, session_id: &str, run: u32) {
        self.run.clear();
        match self.format {
            RowFormat::Csv => {
                self.run.push(b',');
                push_csv(&mut self.run, session_id.as_bytes());
                self.run.push(b',');
            }
            RowFormat::Jsonl => {
                self.run.extend_from_slice(b",\"session_id\":");
                push_json(&mut self.run, session_id.as_bytes());
                self.run.extend_from_slice(b",\"run\":");
            }
        }
        push_unsigned(&mut self.run, u64::from(run));
        self.next_segment(packet);
    }

    /// Begins another segment of the same session and run.
    #[inline]
    fn next_segment(&mut self, packet: u64) {
        self.prefix.clear();
        if self.format == RowFormat::Jsonl {
            self.prefix.extend_from_slice(b"{\"packet\":");
        }
        push_unsigned(&mut self.prefix, packet);
        self.prefix.extend_from_slice(&self.run);
    }

    /// Appends one message's row.
    pub fn row(&mut self, sequence: u64, message: &Message<'_>, out: &mut Vec<u8>) {
        match self.format {
            RowFormat::Csv => self.row_as(RowFormat::Csv, sequence, message, out),
            RowFormat::Jsonl => self.row_as(RowFormat::Jsonl, sequence, message, out),
        }
    }

    /// Each format gets its own copy, in which all names and separators are constants.
    #[inline(always)]
    fn row_as(&mut self, format: RowFormat, sequence: u64, message: &Message<'_>, out: &mut Vec<u8>) {
        let (mut own, mut has_aux, mut is_plain) = ([None; 3], false, true);
        message.fields(
            #[inline(always)]
            |name, value| match (own_column(name), value) {
                (Some(column), _) => own[column] = Some(value),
                (None, Value::Text(text)) => (has_aux, is_plain) = (true, is_plain & is_bare(text)),
                (None, _) => has_aux = true,
            },
        );
        out.extend_from_slice(&self.prefix);
        let mut columns = Columns { format, out, next: 3, escaped: &mut self.escaped };
        columns.number(sequence);
        columns.text(Some(&[message.kind()]));
        columns.optional(Some(Value::Signed(message.timestamp_ns())));
        columns.text(message.symbol().as_ref().map(Symbol::as_bytes));
        columns.number(u64::from(message.flags()));
        columns.optional(own[0]);
        columns.optional(own[1]);
        columns.optional(own[2]);
        if !has_aux {
            columns.optional(None);
        } else if is_plain {
            columns.plain(|out| push_aux(out, message));
        } else {
            self.text.clear();
            push_aux(&mut self.text, message);
            columns.printable(Some(&self.text));
        }
        columns.end();
    }

    /// Appends the row of a TotalView-ITCH message. `aux` ends with the whole body, as in [`RowWriter::foreign`].
    pub fn itch(&mut self, sequence: u64, message: &itch::Message<'_>, context: ItchContext, out: &mut Vec<u8>) {
        let (mut price, mut size, mut trade_id) = (None, None, None);
        message.fields(|column, value| match (column, value) {
            (itch::Column::Price, itch::Value::Number(number)) => price = Some(number),
            (itch::Column::Size, itch::Value::Number(number)) => size = Some(number),
            (itch::Column::TradeId, itch::Value::Number(number)) => trade_id = Some(number),
            _ => {}
        });
        out.extend_from_slice(&self.prefix);
        let mut columns = Columns { format: self.format, out, next: 3, escaped: &mut self.escaped };
        columns.number(sequence);
        columns.text(Some(&[message.kind()]));
        columns.optional(context.timestamp_ns.map(Value::Signed));
        columns.text(context.symbol.as_ref().map(Symbol::as_bytes));
        columns.optional(None);
        for column in [price, size, trade_id] {
            columns.optional_number(column);
        }
        let fields = |aux: &mut Vec<u8>| {
            push_pair(aux, b"stock_locate=", u64::from(message.stock_locate()));
            push_pair(aux, b";tracking_number=", u64::from(message.tracking_number()));
            push_pair(aux, b";time_of_day_ns=", message.time_of_day_ns());
            message.fields(|column, value| {
                let itch::Column::Aux(name) = column else { return };
                aux.push(b';');
                aux.extend_from_slice(name.as_bytes());
                aux.push(b'=');
                match value {
                    itch::Value::Number(number) => push_unsigned(aux, number),
                    itch::Value::Text(text) => push_printable(aux, text.trim_ascii()),
                }
            });
            aux.push(b';');
            push_body(aux, message.body());
        };
        if message.is_plain() {
            columns.plain(fields);
        } else {
            self.text.clear();
            fields(&mut self.text);
            columns.printable(Some(&self.text));
        }
        columns.end();
    }

    /// Appends a row for a MoldUDP64 message whose fields are not known: its first byte as the type, the whole body in
    /// `aux` as hexadecimal.
    pub fn foreign(&mut self, sequence: u64, body: &[u8], out: &mut Vec<u8>) {
        self.text.clear();
        self.body(sequence, body.get(..1), body, out);
    }

    /// As [`RowWriter::foreign`], with the type `kind` where it is known, and the body's length before it: for the messages of every
    /// other protocol.
    pub fn unread(&mut self, sequence: u64, kind: Option<&[u8]>, body: &[u8], out: &mut Vec<u8>) {
        self.text.clear();
        push_pair(&mut self.text, b"length=", body.len() as u64);
        self.text.push(b';');
        self.text.extend_from_slice(&self.of_header);
        self.body(sequence, kind, body, out);
    }

    /// Appends a row without fields. `aux` is what `text` holds, and the body.
    fn body(&mut self, sequence: u64, kind: Option<&[u8]>, body: &[u8], out: &mut Vec<u8>) {
        push_body(&mut self.text, body);
        out.extend_from_slice(&self.prefix);
        let mut columns = Columns { format: self.format, out, next: 3, escaped: &mut self.escaped };
        columns.number(sequence);
        columns.text(kind);
        for _ in 0..6 {
            columns.optional(None);
        }
        columns.printable(Some(&self.text));
        columns.end();
    }
}

/// The place of a field among those with a column of their own.
#[inline(always)]
fn own_column(name: &str) -> Option<usize> {
    match name {
        "price" => Some(0),
        "size" => Some(1),
        "trade_id" => Some(2),
        _ => None,
    }
}

/// The other fields, as `name=value;…`.
fn push_aux(out: &mut Vec<u8>, message: &Message<'_>) {
    let mut is_first = true;
    message.fields(
        #[inline(always)]
        |name, value| {
            if own_column(name).is_none() {
                if !mem::take(&mut is_first) {
                    out.push(b';');
                }
                out.extend_from_slice(name.as_bytes());
                out.push(b'=');
                push_value(out, value);
            }
        },
    );
}

/// Fields that a TotalView-ITCH message does not have itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ItchContext {
    /// The message's time, ns since the Unix epoch.
    pub timestamp_ns: Option<i64>,
    /// The symbol of the stock that the message is about.
    pub symbol: Option<Symbol>,
}

/// The bodies of a segment with their sequence numbers.
fn numbered<'a>(segment: &Segment<'a>) -> impl Iterator<Item = (u64, &'a [u8])> {
    let first = segment.first;
    segment.messages().enumerate().map(move |(index, body)| (first.wrapping_add(index as u64), body))
}

/// Numbers the runs of each session by the plain rule: a segment with first sequence 1 and stream offset 0 after higher
/// ones begins the next run. (`feed::session_runs` has the rule that survives losses; rows are in file order.)
#[derive(Debug, Default)]
pub struct RunCounter {
    /// Run and highest end so far.
    sessions: Vec<(u32, u64)>,
    index: SessionIndex,
}

impl RunCounter {
    /// The run of `segment`, from 0. Sessions beyond [`SESSIONS_MAX`] stay in run 0.
    #[inline]
    pub fn run(&mut self, segment: &Segment<'_>) -> u32 {
        let place = match self.index.find(&segment.session) {
            Some(place) => place,
            None if self.sessions.len() >= SESSIONS_MAX => return 0,
            None => {
                self.sessions.push((0, 0));
                self.index.add(&segment.session)
            }
        };
        let (run, highest) = &mut self.sessions[place];
        if segment.first == 1 && segment.offset == Some(0) && *highest > 1 {
            *run += 1;
            *highest = 0;
        }
        *highest = (*highest).max(segment.first.saturating_add(u64::from(segment.count)));
        *run
    }
}

/// The counters of a decoder.
#[derive(Clone, Debug)]
pub struct DecodeCounts {
    /// Frames seen.
    pub frames: u64,
    /// Frames without a UDP payload, by [`PacketReason`].
    pub skipped: [u64; PacketReason::ALL.len()],
    /// UDP payloads that are no segment, by [`SegmentError`].
    pub not_segment: [u64; SegmentError::ALL.len()],
    /// Segments with messages.
    pub segments: u64,
    /// Segments without.
    pub heartbeats: u64,
    /// Rows written.
    pub messages: u64,
    /// Messages of a type, or of a message protocol, that is not known.
    pub unknown: u64,
    /// Messages shorter than their type's fields.
    pub short: u64,
}

/// Frames in, rows out.
#[derive(Debug)]
pub struct Decoder {
    /// `None`: the protocol is detected for each payload.
    protocol: Option<Protocol>,
    rows: RowWriter,
    runs: RunCounter,
    counts: DecodeCounts,
    /// The last segment's session and its text: nearly always the next one's too.
    session: Option<(SessionKey, String)>,
    /// The run of that session which `rows` has.
    run: Option<u32>,
    groups: Groups,
    /// Packets to these addresses are no part of the feed.
    others: &'static [SocketAddr],
    unread: others::Unread,
    clock: NewYorkClock,
    itch: ItchSessions,
}

impl Decoder {
    /// A decoder of the segments of one transport protocol. MoldUDP64 carries any exchange's messages: the fields of
    /// Nasdaq TotalView-ITCH are decoded, of others the rows hold the body as it is.
    pub fn new(protocol: Protocol, format: RowFormat) -> Decoder {
        Decoder { protocol: Some(protocol), ..Decoder::auto(format) }
    }

    /// A decoder that recognises IEX-TP and MoldUDP64 by the payload.
    pub fn auto(format: RowFormat) -> Decoder {
        let counts = DecodeCounts {
            frames: 0,
            skipped: Default::default(),
            not_segment: Default::default(),
            segments: 0,
            heartbeats: 0,
            messages: 0,
            unknown: 0,
            short: 0,
        };
        Decoder {
            protocol: None,
            rows: RowWriter::new(format),
            runs: RunCounter::default(),
            counts,
            session: None,
            run: None,
            groups: Groups::default(),
            others: &[],
            unread: others::Unread::default(),
            clock: NewYorkClock::default(),
            itch: ItchSessions::default(),
        }
    }

    /// Sets the capture time of the next frame, ns since the Unix epoch; 0 if unknown. TotalView-ITCH
    /// messages have only a time of day, and get their date from it.
    #[inline]
    pub fn captured(&mut self, capture_ns: i64) {
        self.clock.set((capture_ns != 0).then_some(capture_ns));
    }

    /// Writes no rows for packets to these addresses.
    pub fn leave_out(&mut self, addresses: &'static [SocketAddr]) {
        self.others = addresses;
    }

    /// Appends the header line, where the format has one.
    pub fn header(&self, out: &mut Vec<u8>) {
        self.rows.header(out);
    }

    /// The counters so far.
    pub fn counts(&self) -> &DecodeCounts {
        &self.counts
    }

    /// Packets that could not be unpacked or cut into messages. Each has a row for its unread bytes.
    pub fn uncut(&self) -> u64 {
        self.unread.uncut
    }

    /// Appends the rows of one frame; `index` is its number in its file.
    pub fn frame(&mut self, index: u64, frame: &[u8], link: LinkType, out: &mut Vec<u8>) {
        self.counts.frames += 1;
        // The short path keeps the fields of the usual frame in registers.
        if let Some(view) = packet::plain(frame, link)
            && self.others.is_empty()
            && self.protocol.map_or_else(|| !moldudp64::recognise(view.payload), |protocol| protocol == Protocol::IexTp)
            && let Ok(segment) = Protocol::IexTp.parse(view.payload)
        {
            return self.segment(index, &segment, view.payload, out);
        }
        let view = match packet::udp(frame, link) {
            Ok(view) => view,
            Err(reason) => {
                self.counts.skipped[reason as usize] += 1;
                return;
            }
        };
        if !self.others.is_empty() && self.others.contains(&SocketAddr::new(view.dst, view.dst_port)) {
            return;
        }
        let protocol = match self.protocol {
            Some(protocol) => protocol,
            None if moldudp64::recognise(view.payload) => Protocol::MoldUdp64,
            None => Protocol::IexTp,
        };
        let mut rest = Some(view.payload);
        while let Some(payload) = rest {
            rest = protocol.next(payload);
            match protocol.parse(payload) {
                Ok(segment) if protocol.by_group() => self.of_group(index, segment, payload, &view, out),
                Ok(segment) => self.segment(index, &segment, payload, out),
                Err(error) => self.counts.not_segment[error as usize] += 1,
            }
        }
    }

    /// A segment whose stream the multicast group names: the group is a part of the session's text.
    fn of_group(
        &mut self,
        index: u64,
        mut segment: Segment<'_>,
        payload: &[u8],
        view: &UdpView<'_>,
        out: &mut Vec<u8>,
    ) {
        let to = SocketAddr::new(view.dst, view.dst_port);
        segment.session = segment.session.in_group(self.groups.place(to));
        if self.session.as_ref().is_none_or(|(known, _)| *known != segment.session) {
            let name = segment.session.in_group(0).to_string();
            let names = name.split_once('/').map_or(String::new(), |(_, names)| format!("/{names}"));
            self.session = Some((segment.session, format!("{to}{names}")));
            self.run = None;
        }
        if let Protocol::Described(plan) = segment.session.protocol {
            self.rows.set_header(plan.get(), if plan.get().form().by_message { view.payload } else { payload });
        }
        self.segment(index, &segment, payload, out);
    }

    fn segment(&mut self, index: u64, segment: &Segment<'_>, payload: &[u8], out: &mut Vec<u8>) {
        let run = self.runs.run(segment);
        if segment.kind != SegmentKind::Data {
            self.counts.heartbeats += 1;
            return;
        }
        self.counts.segments += 1;
        if self.session.as_ref().is_none_or(|(known, _)| *known != segment.session) {
            (self.session, self.run) = (Some((segment.session, segment.session.session_text())), None);
        }
        match &self.session {
            Some((_, text)) if self.run.replace(run) != Some(run) => self.rows.segment(index, text, run),
            _ => self.rows.next_segment(index),
        }
        if segment.session.protocol == Protocol::IexTp {
            self.iex(segment, out);
        } else if segment.session.protocol == Protocol::MoldUdp64 {
            self.moldudp64(segment, out);
        } else {
            self.counts.messages += self.unread.rows(segment, payload, &mut self.rows, out);
        }
    }

    fn iex(&mut self, segment: &Segment<'_>, out: &mut Vec<u8>) {
        let known = known_protocol(&segment.session);
        for (sequence, body) in numbered(segment) {
            match Message::decode(body) {
                _ if !known => self.counts.unknown += 1,
                Ok(message) => {
                    self.rows.row(sequence, &message, out);
                    self.counts.messages += 1;
                }
                Err(MessageError::Unknown { .. }) => self.counts.unknown += 1,
                Err(MessageError::Short { .. } | MessageError::Empty) => self.counts.short += 1,
            }
        }
    }

    fn moldudp64(&mut self, segment: &Segment<'_>, out: &mut Vec<u8>) {
        let session = self.itch.session(segment, &self.clock);
        for (sequence, body) in numbered(segment) {
            match session.read(body) {
                Some(message) => {
                    let timestamp_ns = self.clock.utc_ns(message.time_of_day_ns());
                    let context = ItchContext { timestamp_ns, symbol: session.symbol(&message) };
                    self.rows.itch(sequence, &message, context, out);
                }
                None => self.rows.foreign(sequence, body, out),
            }
            self.counts.messages += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_other_protocols_have_their_type_length_and_body() {
        let (mut rows, mut out) = (RowWriter::new(RowFormat::Csv), Vec::new());
        rows.segment(3, "7", 0);
        rows.unread(40, Some(b"17"), b"Tab", &mut out);
        rows.unread(41, None, b"", &mut out);
        let wanted = "3,7,0,40,17,,,,,,,length=3;body=546162\n3,7,0,41,,,,,,,,length=0;body=\n";
        assert_eq!(String::from_utf8(out).as_deref(), Ok(wanted));
    }
}
