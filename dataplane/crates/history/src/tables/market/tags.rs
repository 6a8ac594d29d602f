//! Reads the fields of CME's messages by their names, because each version of the schema can move them.

use foldhash::HashMap;

use super::prices::CME_SCALE;
use crate::tables::message::Message;
use crate::tables::schema::{Block, Encoding, Field};

/// An index of [`NAMES`].
#[derive(Clone, Copy)]
pub(super) enum Tag {
    Time,
    Event,
    Instrument,
    Counter,
    Kind,
    Action,
    Level,
    Price,
    Size,
    Orders,
    Symbol,
    DisplayFactor,
    FeedType,
    Depth,
    MainFraction,
    Aggressor,
    TradeId,
}

const NAMES: [&str; 17] = [
    "TransactTime",
    "MatchEventIndicator",
    "SecurityID",
    "RptSeq",
    "MDEntryType",
    "MDUpdateAction",
    "MDPriceLevel",
    "MDEntryPx",
    "MDEntrySize",
    "NumberOfOrders",
    "Symbol",
    "DisplayFactor",
    "MDFeedType",
    "MarketDepth",
    "MainFraction",
    "AggressorSide",
    "MDTradeEntryID",
];

/// For each tag: the index of its field in a block.
type Indexes = [Option<usize>; NAMES.len()];

/// By the address of the block. It serves the messages of one layout, whose blocks never move.
#[derive(Default)]
pub(super) struct Tags(HashMap<usize, Indexes>);

impl Tags {
    /// Calls `each` with the fields of a message, and then with those of each entry.
    pub fn read(&mut self, message: &Message<'_>, mut each: impl FnMut(&Tagged<'_>)) {
        message.walk(|block, bytes| {
            let find = || NAMES.map(|name| block.fields.iter().position(|field| field.name == name));
            let indexes = self.0.entry(std::ptr::from_ref(block).addr()).or_insert_with(find);
            let is_entry = !std::ptr::eq(block, &message.template.block);
            each(&Tagged { block, bytes, indexes, version: message.version, is_entry });
            true
        });
    }
}

pub(super) struct Tagged<'a> {
    block: &'a Block,
    bytes: &'a [u8],
    indexes: &'a Indexes,
    version: i64,
    pub is_entry: bool,
}

impl Tagged<'_> {
    pub fn field(&self, tag: Tag) -> Option<&Field> {
        self.indexes[tag as usize].map(|index| &self.block.fields[index]).filter(|field| field.since <= self.version)
    }

    /// A number, a set or an enum, as it was sent.
    pub fn number(&self, tag: Tag) -> Option<i64> {
        match self.field(tag)?.encoding {
            Encoding::Number { number, null, .. } | Encoding::Enum { number, null, .. } => {
                number.read(self.bytes).filter(|bits| Some(*bits) != null)
            }
            _ => None,
        }
    }

    /// With [`CME_SCALE`] digits after the point. The templates before version 9 have seven.
    pub fn decimal(&self, tag: Tag) -> Option<i64> {
        let more = CME_SCALE.checked_sub(self.field(tag)?.kind.scale())?;
        self.number(tag)?.checked_mul(10i64.pow(more.into()))
    }

    pub fn text(&self, tag: Tag) -> Option<&[u8]> {
        self.field(tag).and_then(|field| self.bytes.get(field.at..field.end))
    }
}
