//! The reference page of the built-in tables, and of the rows of `sluice feed decode`.

use sluice_feed::rows::COLUMNS;
use sluice_feed::{itch, messages};
use sluice_history::tables::built_in::{self, Description};

/// The meanings of [`built_in::own_columns`], in the same order.
const OWN: [&str; 9] = [
    "the stream name, without its run",
    "the run. Each host counts its own runs",
    "the sequence number",
    "the message's position in its packet, if the packet has only one sequence number",
    "the line that delivered the message first: A, B, or C for a retransmission. Null if a repair brought it",
    "the capture time, in ns since 1970",
    "the send time, in ns since 1970. Null if the protocol has none",
    "the capture time in µs, UTC",
    "a hash of the message, if the protocol has neither a send time nor a session. Otherwise null",
];

/// The meanings of [`COLUMNS`], in the same order.
const ROW: [&str; COLUMNS.len()] = [
    "the packet's number in its file, from 0",
    "the feed's session. Except for IEX-TP and MoldUDP64: the multicast group, then channel and session if they exist",
    "the run of the session, from 0. A restart of the sequence numbers begins the next run",
    "the sequence number. If a protocol numbers packets, all messages of a packet have the same one",
    "the message's type byte",
    "the message's own time, in ns since 1970",
    "the symbol, without padding",
    "IEX only: the byte after the type, as a number",
    "the price of an order or a trade, in 10⁻⁴ USD",
    "the shares of an order or a trade",
    "the trade's number",
    "the other fields as `name=value`, with `;` between them",
];

/// Longer than each message of IEX and ITCH.
const MESSAGE_BYTES_MAX: usize = 256;

pub(super) fn markdown() -> String {
    let own = built_in::own_columns();
    assert_eq!(own.len(), OWN.len(), "each column has a meaning");
    let own: String =
        own.iter().zip(OWN).map(|((name, kind), meaning)| format!("| `{name}` | {kind} | {meaning} |\n")).collect();
    let row: String = COLUMNS.iter().zip(ROW).map(|(name, meaning)| format!("| `{name}` | {meaning} |\n")).collect();
    let (iex, itch) = (built_in::iex(), built_in::itch());
    format!(
        include_str!("columns_page.txt"),
        own = own,
        fixed = fixed_tables(),
        iex_tables = tables(&iex),
        itch_tables = tables(&itch),
        row = row,
        iex_rows = rows(&iex, iex_fields),
        itch_rows = rows(&itch, itch_fields),
    )
}

fn fixed_tables() -> String {
    let own = built_in::own_columns();
    let row = |table: &Description| match table.columns.strip_prefix(own.as_slice()) {
        Some(rest) => format!("| `{}` | the columns above, {} |\n", table.name, typed(rest)),
        None => format!("| `{}` | {} |\n", table.name, typed(&table.columns)),
    };
    built_in::fixed().iter().map(row).collect()
}

fn tables(tables: &[Description]) -> String {
    let row = |table: &Description| {
        let kinds = quoted(table.kinds.iter().map(|kind| char::from(*kind)));
        format!("| `{}` | {kinds} | {} |\n", table.name, typed(&table.columns))
    };
    tables.iter().map(row).collect()
}

fn typed(columns: &[(String, String)]) -> String {
    columns.iter().map(|(name, kind)| format!("`{name}` {kind}")).collect::<Vec<_>>().join(", ")
}

fn quoted(names: impl Iterator<Item = impl std::fmt::Display>) -> String {
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// One line for each message type that `feed decode` knows.
fn rows(tables: &[Description], fields_of: fn(u8) -> Option<Vec<&'static str>>) -> String {
    let row = |kind: u8| {
        let fields = fields_of(kind)?;
        let table = tables.iter().find(|table| table.kinds.contains(&kind)).expect("each decoded type has a table");
        let columns = quoted(COLUMNS.iter().filter(|column| fields.contains(column)));
        let aux = quoted(fields.iter().filter(|field| !COLUMNS.contains(field)));
        Some(format!("| `{}` | {} | {columns} | {aux} |\n", char::from(kind), table.name.replace('_', " ")))
    };
    (0..=u8::MAX).filter_map(row).collect()
}

/// The names of a type's fields, as the decoder gives them for an empty message.
fn iex_fields(kind: u8) -> Option<Vec<&'static str>> {
    let mut body = [0; MESSAGE_BYTES_MAX];
    body[0] = kind;
    let message = messages::Message::decode(&body).ok()?;
    let mut names = Vec::from_iter(message.symbol().map(|_| "symbol"));
    message.fields(|name, _| names.push(name));
    Some(names)
}

/// The same for ITCH. Its decoder checks length and values: "B" is valid as a side and in a symbol, and 0 as the time.
fn itch_fields(kind: u8) -> Option<Vec<&'static str>> {
    let mut body = [b'B'; MESSAGE_BYTES_MAX];
    body[0] = kind;
    body[5..11].fill(0);
    let message = (1..=body.len()).find_map(|bytes| itch::Message::read(&body[..bytes]).ok())?;
    let mut names = Vec::new();
    message.fields(|column, _| {
        names.push(match column {
            itch::Column::Symbol => "symbol",
            itch::Column::Price => "price",
            itch::Column::Size => "size",
            itch::Column::TradeId => "trade_id",
            itch::Column::Aux(name) => name,
        });
    });
    Some(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_of_the_decoders_has_a_row() {
        assert_eq!(rows(&built_in::iex(), iex_fields).lines().count(), 19);
        assert_eq!(rows(&built_in::itch(), itch_fields).lines().count(), 23);
        assert!(markdown().contains("| `A` | add order | `symbol`, `price`, `size` | `order_id`, `side` |"));
    }
}
