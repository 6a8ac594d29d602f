//! The SQL for a lake: its tables, views without the copies of several boxes, the symbols, and the gaps.

use std::collections::HashSet;

use super::sql::Engine;
use super::{Lake, LakeError};
use crate::store::StoreError;
use crate::tables::columns::{ALL, Column, OWN, RANGES, Role, SYMBOLS, Table, Type, UNPLACED};
use crate::tables::layout::Layout;
use crate::tables::schemas::Schemas;

/// Each definition holds until the next one of its number. The first one also holds before its time.
const SYMBOLS_VIEW: &str = "select _scope, instrument, symbol,
  case when row_number() over w = 1 then -9223372036854775807 else _ns end as _from_ns,
  coalesce(lead(_ns) over w, 9223372036854775807) as _until_ns
from (
  select _scope, instrument, symbol, _ns,
    lag(symbol) over (partition by _scope, instrument order by _ns, symbol) as symbol_before
  from {all}
) x
where symbol_before is null or symbol_before <> symbol
window w as (partition by _scope, instrument order by _ns, symbol)";

/// Each box, and each capture file, counts its own runs. So runs that overlap in time have one numbering, and only they can fill each other's holes.
const GAPS_VIEW: &str = "with runs as (
  select _stream, box, _capture, _run, {date}, min(_first_ns) as begin_ns, max(_last_ns) as end_ns
  from {all} group by _stream, box, _capture, _run, {date}
), marked as (
  select _stream, box, _capture, _run, {date}, begin_ns, end_ns,
    case when begin_ns <= max(end_ns) over (partition by _stream order by begin_ns, end_ns, box, _capture, _run
      rows between unbounded preceding and 1 preceding) then 0 else 1 end as is_new
  from runs
), numberings as (
  select _stream, box, _capture, _run, {date}, sum(is_new) over (partition by _stream order by begin_ns, end_ns, box, _capture, _run
    rows between unbounded preceding and current row) as numbering
  from marked
), held as (
  select r._stream as _stream, n.numbering as numbering, r._first as _first, r._last as _last,
    r._first_ns as _first_ns, r._last_ns as _last_ns
  from {all} r
  join numberings n on r._stream = n._stream and r.box = n.box and r._capture = n._capture and r._run = n._run
    and r.{date} = n.{date}
), holes as (
  select _stream, _first as next_number, _first_ns as next_ns, max(_last) over w as seen, max(_last_ns) over w as seen_ns
  from held
  window w as (partition by _stream, numbering order by _first, _last rows between unbounded preceding and 1 preceding)
  union all
  select _stream, lowest, begin_ns, lag(highest) over v, lag(end_ns) over v
  from (
    select _stream, numbering, min(_first) as lowest, max(_last) as highest, min(_first_ns) as begin_ns, max(_last_ns) as end_ns
    from held group by _stream, numbering
  ) x
  window v as (partition by _stream order by numbering)
)
select _stream, seen + 1 as _first, next_number - 1 as _last, next_number - seen - 1 as missing,
  seen_ns as _after_ns, next_ns as _before_ns
from holes where next_number > seen + 1";

struct Script {
    engine: Engine,
    schema: String,
    has_symbols: bool,
    /// The names of tables and views, in small letters.
    taken: HashSet<String>,
    statements: Vec<String>,
}

impl Lake {
    /// The statements for the tables that have files. `seen_as` is the destination as the engine reaches it.
    ///
    /// Also returns the tables that no schema describes.
    pub fn sql(&self, engine: Engine, seen_as: Option<&str>) -> Result<(String, Vec<String>), LakeError> {
        let refusal = |what: String| Err(StoreError::Unsupported(what).into());
        let layout = Layout::new(&self.with_stored(&Schemas::default())?, &self.built_in()?)
            .with_header_fields(self.header_fields()?);
        let mut folders = Vec::new();
        for folder in self.place.list_folder(&self.feed)?.1.into_iter().filter(|folder| !folder.starts_with('.')) {
            if self.has_file(&format!("{}/{folder}", self.feed), 2)? {
                folders.push(folder);
            }
        }
        if folders.is_empty() {
            let feeds = self.place.list_folder("")?.1.join(", ");
            let next = if feeds.is_empty() {
                "\"sluice store tables\" writes them".into()
            } else {
                format!("the folders are {feeds}")
            };
            return refusal(format!("{} has no tables: {next}", self.name()));
        }
        let (own, server) = self.place.identity();
        let top = engine.address(&format!("{}/{}", seen_as.unwrap_or(&own).trim_end_matches('/'), self.feed), &server);
        if top.contains(['*', '?', '[', '{', '\n']) {
            return refusal(format!("{top}: engines take *, ?, [ and {{ as patterns: give another path with --as"));
        }
        let schema = self.feed.replace(['-', '.'], "_");
        let has_symbols = folders.contains(&layout.tables[SYMBOLS].name);
        let taken =
            layout.tables.iter().flat_map(|table| ["", ALL].map(|end| table.name.to_ascii_lowercase() + end)).collect();
        let mut script = Script { engine, has_symbols, taken, statements: vec![engine.create_schema(&schema)], schema };
        for (place, table) in layout.tables.iter().enumerate().filter(|(_, table)| folders.contains(&table.name)) {
            script.add(place, table, &format!("{top}/{}", table.name));
        }
        folders.retain(|folder| layout.tables.iter().all(|table| table.name != *folder));
        folders.sort_unstable();
        Ok((script.statements.iter().map(|statement| format!("{statement};\n\n")).collect(), folders))
    }

    /// Whether a Parquet file is this many folders below a folder. An engine refuses a table without one.
    fn has_file(&self, folder: &str, depth: usize) -> Result<bool, LakeError> {
        let (files, folders) = self.place.list_folder(folder)?;
        for inner in folders.iter().filter(|_| depth > 0) {
            if self.has_file(&format!("{folder}/{inner}"), depth - 1)? {
                return Ok(true);
            }
        }
        Ok(depth == 0 && files.iter().any(|name| name.ends_with(".parquet")))
    }
}

impl Script {
    fn full(&self, name: &str) -> String {
        format!("{}.{}", self.engine.name(&self.schema), self.engine.name(name))
    }

    fn view(&mut self, name: &str, query: &str) {
        self.statements.push(format!("create or replace view {} as\n{query}", self.full(name)));
    }

    fn add(&mut self, place: usize, table: &Table, folder: &str) {
        // Unplaced packets and ranges are what one box has seen, so they are not merged.
        let all = if matches!(place, UNPLACED | RANGES) { table.name.clone() } else { format!("{}{ALL}", table.name) };
        self.statements.extend(self.engine.declare((&self.schema, &all), table, folder));
        let (all, date) = (self.full(&all), self.engine.name("date"));
        match place {
            UNPLACED => {}
            RANGES => self.view("gaps", &GAPS_VIEW.replace("{all}", &all).replace("{date}", &date)),
            SYMBOLS => self.view(&table.name, &SYMBOLS_VIEW.replace("{all}", &all)),
            _ => self.add_merged(table, &all),
        }
    }

    fn names(&self, columns: &[Column]) -> Vec<String> {
        columns
            .iter()
            .map(|column| column.name.as_str())
            .chain(["date", "box"])
            .map(|name| self.engine.name(name))
            .collect()
    }

    /// One row for each message, from the first box that has it.
    fn add_merged(&mut self, table: &Table, all: &str) {
        // Copies have the same fields. With symbol and time in the key, an engine can filter by them before it merges.
        let fields = &table.columns[OWN..];
        let symbol = fields.iter().find(|column| column.role == Role::Symbol);
        let time = fields
            .iter()
            .find(|column| column.role == Role::Rising && column.name.to_ascii_lowercase().contains("time"));
        let more = symbol
            .into_iter()
            .chain(time.filter(|column| column.members().is_empty()))
            .map(|column| column.name.as_str());
        let key = ["date", "_stream", "_sequence", "_part", "_send_ns", "_hash"].into_iter().chain(more);
        let key: Vec<String> = key.map(|name| self.engine.name(name)).collect();
        let merged = format!(
            "select {}\nfrom (\n  select *, row_number() over (partition by {} order by box, _capture_ns) as _copy\n  from {all}\n) x\nwhere _copy = 1",
            self.names(&table.columns).join(", "),
            key.join(", ")
        );
        self.view(&table.name, &self.with_symbol(merged, &table.columns));
        let has_instrument = |column: &&Column| matches!(column.kind, Type::List(_)) && column.names_instrument();
        for group in fields.iter().filter(has_instrument) {
            self.add_entries(table, group);
        }
    }

    /// One row for each entry of a group, with the other fields of its message.
    fn add_entries(&mut self, table: &Table, group: &Column) {
        let is_free = |name: &str| group.members().iter().all(|member| !member.name.eq_ignore_ascii_case(name));
        let is_kept = |column: &&Column| !matches!(column.kind, Type::List(_)) && is_free(&column.name);
        let mut columns: Vec<Column> = table.columns.iter().filter(is_kept).cloned().collect();
        let (join, entry) = self.engine.entries(group);
        let mut selected: Vec<String> = self.names(&columns).iter().map(|name| format!("m.{name} as {name}")).collect();
        selected
            .extend(entry.iter().zip(self.names(group.members())).map(|(value, name)| format!("{value} as {name}")));
        columns.extend_from_slice(group.members());
        let query = format!("select {}\nfrom {} m\n{join}", selected.join(", "), self.full(&table.name));
        let mut name = format!("{}_{}", table.name, group.name);
        while !self.taken.insert(name.to_ascii_lowercase()) {
            name.push('_');
        }
        self.view(&name, &self.with_symbol(query, &columns));
    }

    /// Adds the column `symbol` to a query that has only the number of an instrument.
    fn with_symbol(&self, query: String, columns: &[Column]) -> String {
        let has_symbol = columns.iter().any(|column| column.name.eq_ignore_ascii_case("symbol"));
        let Some((number, by_stream)) = self.instrument("t", columns).filter(|_| self.has_symbols && !has_symbol)
        else {
            return query;
        };
        let names: Vec<String> = self.names(columns).iter().map(|name| format!("t.{name} as {name}")).collect();
        format!(
            "select {}, s.symbol as symbol\nfrom (select *, coalesce(_send_ns, _capture_ns) as _ns from (\n{query}\n) y) t\nleft join {} s on s._scope = {} and s.instrument = {number}\n  \
             and t._ns >= s._from_ns and t._ns < s._until_ns",
            names.join(", "),
            self.full("symbols"),
            if by_stream { "t._stream" } else { "''" }
        )
    }

    /// The number of the instrument among columns and their composites, and whether it holds only in its stream.
    fn instrument(&self, above: &str, columns: &[Column]) -> Option<(String, bool)> {
        columns.iter().find_map(|column| {
            let path = format!("{above}.{}", self.engine.name(&column.name));
            match (&column.kind, column.role) {
                (Type::Struct(members), _) => self.instrument(&path, members),
                (_, Role::Instrument { by_stream }) => Some((path, by_stream)),
                _ => None,
            }
        })
    }
}
