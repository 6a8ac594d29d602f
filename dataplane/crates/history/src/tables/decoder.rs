//! The fields of single records, such as those of a live feed.

use std::sync::Arc;

use foldhash::HashMap;
use sluice_store::RecordKind;
use sluice_store::{Answer, FoundRecord, StoreError, StreamInfo};

use super::cells::{Fields, Rows};
use super::columns::OWN;
use super::fields::{self, Extent};
use super::layout::{Layout, Pinned, Source};
use super::message::Message;
use super::schemas::{BuiltIn, Owner, Schemas};
use super::stream::Stream;
use super::streams::{Lookup, Streams};

/// Most streams that it remembers. Then it begins again.
const STREAMS_MAX: usize = 4_096;

/// A layout, and the memory for one row of each of its tables.
struct Prepared {
    built_in: Option<BuiltIn>,
    layout: Arc<Layout>,
    rows: Vec<Option<Rows>>,
}

/// Decodes one record at a time, with the columns of the tables.
///
/// ```
/// # use sluice_history as sluice;
/// use sluice::history::{Decoder, Schemas, Value};
///
/// // The example of a trade in IEX's specification of TOPS 1.6.
/// let body = b"T\0\xc3\xdf\xf7\x05\xa2\x86\x6d\x14ZIEXT   \x64\0\0\0\x24\x1d\x0f\0\0\0\0\0\x96\x8f\x06\0\0\0\0\0";
/// let (mut decoder, mut prices) = (Decoder::new(Schemas::default()), Vec::new());
/// decoder.decode("iex-tp/0x8003/1/0x42870000/r0", body, |table, mut fields| {
///     if let Some((_, Value::Decimal(digits, scale))) = fields.find(|(name, _)| *name == "price") {
///         prices.push((table.to_string(), digits, scale));
///     }
/// });
/// assert_eq!(prices, [("trade".into(), 990_500, 4)]);
/// ```
pub struct Decoder {
    schemas: Schemas,
    prepared: Vec<Prepared>,
    /// By key, with a place in `prepared`.
    streams: HashMap<String, (Stream, usize)>,
}

impl Decoder {
    /// A decoder for these schemas, and for IEX and ITCH 5.0.
    pub fn new(schemas: Schemas) -> Decoder {
        Decoder { schemas, prepared: Vec::new(), streams: HashMap::default() }
    }

    /// Calls `each` with the table and the fields of each message in the body of a record. `key` is that of its stream.
    ///
    /// Bytes that it cannot decode have the table `other`, and the fields `reason` and `body`.
    pub fn decode(&mut self, key: &str, body: &[u8], each: impl FnMut(&str, Fields<'_>)) {
        let Some((stream, place)) = self.streams.get(key) else {
            self.prepare(key);
            return self.decode(key, body, each);
        };
        let Prepared { layout, rows, .. } = &mut self.prepared[*place];
        each_message(stream, layout, rows, body, each);
    }

    fn prepare(&mut self, key: &str) {
        if self.streams.len() == STREAMS_MAX {
            self.streams.clear();
        }
        let built_in = self.schemas.built_in([key].into_iter()).pop();
        let place = self.prepared.iter().position(|known| known.built_in == built_in).unwrap_or_else(|| {
            let layout = Arc::new(Layout::new(&self.schemas, built_in.as_slice(), &Pinned::new()));
            self.prepared.push(Prepared { built_in, rows: layout.tables.iter().map(|_| None).collect(), layout });
            self.prepared.len() - 1
        });
        // One record does not show whether a schema fits its stream. But IEX has no SBE.
        let families = self.prepared[place].layout.families_where(|_, family| match &family.source {
            Source::User(owner @ Owner::Named(_)) => owner.has(key) == Some(true),
            Source::User(_) => built_in != Some(BuiltIn::Iex),
            Source::BuiltIn(_) => true,
        });
        let stream = Stream::new(key).with_families(families);
        self.streams.insert(key.into(), (stream, place));
    }
}

/// Decodes single records of a store. Each stream has the same schemas as in a table.
pub struct StoreDecoder {
    infos: Vec<StreamInfo>,
    streams: Streams,
    rows: Vec<Option<Rows>>,
}

impl StoreDecoder {
    /// For the records of this answer.
    pub fn new(answer: &Answer, schemas: &Schemas) -> StoreDecoder {
        let infos = answer.streams();
        let schemas = schemas.for_input(&super::schemas::protocols(infos));
        let built_in = schemas.built_in(infos.iter().map(|stream| stream.key.as_str()));
        let layout = Layout::new(&schemas, &built_in, &Pinned::new());
        let rows = layout.tables.iter().map(|_| None).collect();
        StoreDecoder { infos: infos.to_vec(), streams: Streams::new(Lookup::of(answer), layout.into()), rows }
    }

    /// As [`Decoder::decode`].
    pub fn decode(&mut self, found: &FoundRecord<'_>, each: impl FnMut(&str, Fields<'_>)) -> Result<(), StoreError> {
        let (stream, layout) = self.streams.get(found.stream, &self.infos)?;
        each_message(stream, layout, &mut self.rows, found.body, each);
        Ok(())
    }
}

/// `rows` has the memory for one row of each table.
fn each_message(
    stream: &Stream,
    layout: &Layout,
    rows: &mut [Option<Rows>],
    body: &[u8],
    mut each: impl FnMut(&str, Fields<'_>),
) {
    stream.parts(layout, RecordKind::Message, body, |part| {
        let place = stream.table(&part);
        let table = &layout.tables[place];
        let rows = rows[place].get_or_insert_with(|| Rows::new(table));
        rows.clear();
        match part.message {
            Ok(Message { template, bytes, block_length, version }) => {
                let extent = Extent { at: 0, length: block_length as u32, version };
                fields::append(&template.block, bytes, &mut [extent], &mut rows.cells);
            }
            Err(unread) => stream.append_unread(unread, part.bytes, body.len() as u32, rows),
        }
        each(&table.name, rows.fields(table, 0, OWN));
    });
}
