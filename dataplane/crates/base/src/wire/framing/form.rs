//! The description of a framing that a user writes: how a feed numbers its packets.
//!
//! A field is `TYPE@OFFSET`, such as `u32@4`: a number of 32 bits at byte 4 of the UDP payload. [`super::field`] reads the
//! texts, and a [`super::plan::Plan`] is made from them.

use std::collections::BTreeMap;
use std::fmt;

/// The order of the bytes of a number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Deserialize, serde::Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ByteOrder {
    /// The lowest byte first.
    #[serde(alias = "Little", alias = "LITTLE", alias = "little-endian")]
    Little,
    /// The highest byte first.
    #[serde(alias = "Big", alias = "BIG", alias = "big-endian")]
    Big,
}

/// One field or several.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Deserialize, serde::Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Fields {
    /// None.
    #[default]
    #[serde(skip)]
    None,
    /// One field.
    One(String),
    /// Several fields that together name a stream.
    Several(Vec<String>),
}

impl Fields {
    /// The fields, in order.
    pub fn each(&self) -> &[String] {
        match self {
            Fields::None => &[],
            Fields::One(field) => std::slice::from_ref(field),
            Fields::Several(fields) => fields,
        }
    }

    /// Whether there is none.
    pub fn is_none(&self) -> bool {
        self.each().is_empty()
    }
}

/// `[[protocol]]`: describes where the packets of a feed carry their sequence numbers. A field is `TYPE@OFFSET` of the UDP payload,
/// such as `u32@4`. Types: `u8`, `u16`, `u32`, `u64`; `aN`: N characters; `bN`: N bytes of two decimal digits each. `[a..b]` after it
/// selects these bits; `+N` adds to the value. A test is `FIELD = 1,2,5..7`, or `FIELD & 6`: any of these bits is set. `and` joins two
/// tests.
#[derive(Clone, PartialEq, Eq, Debug, serde::Deserialize, serde::Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Form {
    /// Its name. A feed refers to it with `protocol`.
    pub name: String,
    /// The byte order of the numeric fields.
    pub order: ByteOrder,
    /// Bytes before the messages.
    pub header: u16,
    /// Bytes of the packet, header included; the rest of the datagram is padding. Without it the packet ends with the datagram.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<String>,
    /// The field that contains the sequence number of the packet's first message.
    #[serde(default)]
    pub sequence: String,
    /// A second field that contains the high bits of the sequence number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence_high: Option<String>,
    /// How many sequence numbers the packet uses. Without it a packet uses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<String>,
    /// Names the stream if several streams share an address: one field, or a list.
    #[serde(default, skip_serializing_if = "Fields::is_none")]
    pub channel: Fields,
    /// The field, or a list of fields, whose value changes when the sequence numbers restart.
    #[serde(default, skip_serializing_if = "Fields::is_none")]
    pub session: Fields,
    /// Send time since 1970: a field and its unit (`u64@4 ns`; also `us`, `ms`, `s`), or a sum of two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// Test for a heartbeat: the packet uses no sequence number, and all messages before `sequence` were sent. By default, a packet
    /// with a `count` of 0 is a heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<String>,
    /// The field of a heartbeat that contains the next sequence number, if that is not `sequence`. Add `+1` if the field contains the
    /// last one sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_sequence: Option<String>,
    /// The most bytes after the header of a heartbeat, or of the packet that ends a session. A longer one is also stored as unplaced.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub heartbeat_bytes: u16,
    /// Test: this heartbeat can come before the message with the same sequence number, so `sequence` is the next one to expect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_early: Option<String>,
    /// Test: the session is over, and this packet uses no sequence number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The field of an end packet that contains the next sequence number, if that is not `sequence`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_sequence: Option<String>,
    /// Test: this last message of a packet ends the session. Positions count as in `message_type`. The message has a sequence
    /// number, and is stored. Without `messages` it must be alone in its packet. Compressed messages are not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_message: Option<String>,
    /// The length of the `end_message` in bytes, if it is fixed. This makes the test faster.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub end_message_bytes: u16,
    /// Test: the sequence numbers restart with this packet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset: Option<String>,
    /// The field of a reset packet that announces the next sequence number, if the packet's own one is meaningless. The packet's
    /// messages are stored with the sequence numbers just below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_next: Option<String>,
    /// Test: the packet is not in the numbered stream, such as a packet that is sent again, or a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip: Option<String>,
    /// The field that contains the length of a whole message. Its offset counts from the start of the message. Without it the packet is
    /// stored as one record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<String>,
    /// The type of a message. Positions count from its start, or from behind a leading length that does not count itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_type: Option<String>,
    /// Bytes of a message before the header of its SBE schema, such as its length.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub schema_offset: u16,
    /// How many messages a packet has, if that is not `count`. sluice fills in this field when it exports or generates packets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_count: Option<String>,
    /// Test: the messages of the packet are compressed with zlib. They are stored as one record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zlib: Option<String>,
    /// Test: the messages of the packet are one block of LZ4. They are stored as one record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lz4: Option<String>,
    /// Each message has its own channel and sequence number. The fields give their positions in the first message of a packet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_message: bool,
    /// A datagram contains several packets, each `length` long.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeat: bool,
    /// The first sequence number of a session, for feeds with `start = "session"`.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub start: u64,
    /// The sequence numbers restart each day, so a higher one after 16 silent hours begins a new run. By default this holds for a
    /// protocol with `end`, `end_message` or `reset`. It has no effect with a `session` of more than 8 bits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub daily: Option<bool>,
    /// Further numeric fields of the header, by name, such as `{ flags = "u16@6" }`. Tables and `feed decode` show them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, String>,
}

fn one() -> u64 {
    1
}

fn is_zero(bytes: &u16) -> bool {
    *bytes == 0
}

fn is_one(start: &u64) -> bool {
    *start == 1
}

impl Form {
    /// The setting `daily`, or its default. A numbering of a week, as CME's, has no mark.
    pub(super) fn is_daily(&self) -> bool {
        self.daily.unwrap_or(self.end.is_some() || self.end_message.is_some() || self.reset.is_some())
    }
}

/// An error in a form: the key, the cause and the next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FormError {
    /// The key.
    pub key: &'static str,
    /// The cause and the next step.
    pub what: String,
}

impl fmt::Display for FormError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.what)
    }
}

impl std::error::Error for FormError {}
