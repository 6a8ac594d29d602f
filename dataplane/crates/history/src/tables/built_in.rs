//! Describes the tables that need no schema from the user, for the reference page.

use super::columns::{Column, OWN, SYMBOLS, Table};
use super::lake::sql::Engine;
use super::layout::{Layout, Pinned};
use super::schemas::{BuiltIn, Schemas};

/// One table.
pub struct Description {
    pub name: String,
    /// The type bytes of its messages.
    pub kinds: Vec<u8>,
    /// Each column's name, and its type in DuckDB.
    pub columns: Vec<(String, String)>,
}

/// The columns that each table of messages begins with.
pub fn own_columns() -> Vec<(String, String)> {
    typed(&Table::of_messages("").columns)
}

/// The tables of every feed, with all their columns.
pub fn fixed() -> Vec<Description> {
    let describe = |table: Table| Description { columns: typed(&table.columns), name: table.name, kinds: Vec::new() };
    Table::fixed().into_iter().map(describe).collect()
}

/// IEX's tables, without [`own_columns`].
pub fn iex() -> Vec<Description> {
    of_messages(BuiltIn::Iex)
}

/// ITCH's tables, without [`own_columns`].
pub fn itch() -> Vec<Description> {
    of_messages(BuiltIn::Itch)
}

fn of_messages(feed: BuiltIn) -> Vec<Description> {
    let layout = Layout::new(&Schemas::default(), &[feed], &Pinned::new());
    let describe = |(place, table): (usize, &Table)| {
        let templates = layout.families.iter().flat_map(|family| family.templates());
        let kinds = templates.filter(|template| template.table == place).map(|template| template.id as u8).collect();
        Description { name: table.name.clone(), kinds, columns: typed(&table.columns[OWN..]) }
    };
    layout.tables.iter().enumerate().skip(SYMBOLS + 1).map(describe).collect()
}

fn typed(columns: &[Column]) -> Vec<(String, String)> {
    columns.iter().map(|column| (column.name.clone(), Engine::Duckdb.kind(&column.kind))).collect()
}
