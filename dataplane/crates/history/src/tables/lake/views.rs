//! The SQL for a lake: its tables, and views without the copies of several boxes.

use std::collections::HashSet;

use sluice_store::StoreError;

use super::copies::{self, KEY, TIME};
use super::sql::Engine;
use super::{Lake, LakeError};
use crate::tables::columns::{ALL, Column, OWN, RANGES, Role, SYMBOLS, Table, Type, UNPLACED};
use crate::tables::layout::Layout;

/// Most dates that a warning names.
const DATES_NAMED: usize = 10;
const NUMBERINGS: &str = "_numberings";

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

/// The SQL, and what the user must know about it.
pub struct Sql {
    pub text: String,
    pub warnings: Vec<String>,
    /// Why its views lack rows, or repeat some.
    pub fault: Option<String>,
}

pub(super) struct Script<'a> {
    pub engine: Engine,
    pub layout: &'a Layout,
    schema: String,
    /// The folder of the feed as the engine writes it, and the tables that have files.
    top: String,
    folders: &'a [String],
    /// The names of tables and views, in small letters.
    taken: HashSet<String>,
    statements: Vec<String>,
}

impl Lake {
    /// The statements for the tables that have files. `seen_as` is the destination as the engine reaches it.
    pub fn sql(&self, engine: Engine, seen_as: Option<&str>) -> Result<Sql, LakeError> {
        let refusal = |what: String| Err(StoreError::Unsupported(what).into());
        let layout = &self.layout()?;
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
        if top.contains(['*', '?', '[', '{', '\\', '\n']) {
            return refusal(format!("{top}: engines take *, ?, [, {{ and \\ as patterns: give another path with --as"));
        }
        let schema = self.feed.replace(['-', '.'], "_");
        let taken =
            layout.tables.iter().flat_map(|table| ["", ALL].map(|end| table.name.to_ascii_lowercase() + end)).collect();
        let statements = vec![engine.create_schema(&schema)];
        let mut script = Script { engine, layout, top, folders: &folders, taken, statements, schema };
        // The views of the messages need these two.
        for table in
            [RANGES, SYMBOLS].into_iter().chain((0..layout.tables.len()).filter(|it| ![RANGES, SYMBOLS].contains(it)))
        {
            if script.has(table) {
                script.add(table);
            }
        }
        if script.has(RANGES) {
            script.add_trades();
        }
        let text = script.statements.iter().map(|statement| format!("{statement};\n\n")).collect();
        folders.retain(|folder| layout.tables.iter().all(|table| table.name != *folder));
        folders.sort_unstable();
        self.judge(text, &folders)
    }

    /// `unknown` are the tables that no schema describes.
    fn judge(&self, text: String, unknown: &[String]) -> Result<Sql, LakeError> {
        let mut sql = Sql { text, warnings: Vec::new(), fault: None };
        let (dates, has_more) = self.released_dates()?;
        if !dates.is_empty() {
            let mut named: Vec<&str> = dates.iter().take(DATES_NAMED).map(String::as_str).collect();
            named.extend((has_more || dates.len() > DATES_NAMED).then_some("more dates"));
            let result =
                "the views find their copies by the send time, and not by the content; convert their segments again";
            sql.warnings.push(format!("release 0.2.0 wrote files of {}: {result}", named.join(", ").escape_debug()));
            sql.fault = self.dispute()?;
        }
        if !unknown.is_empty() {
            let (unknown, next) = (unknown.join(", "), "convert their segments again, or delete these folders");
            let (unknown, name) = (unknown.escape_debug(), self.name());
            sql.fault = Some(format!("the SQL is missing {unknown}, because no schema in {name} has them: {next}"));
        }
        Ok(sql)
    }
}

impl Script<'_> {
    fn full(&self, name: &str) -> String {
        format!("{}.{}", self.engine.name(&self.schema), self.engine.name(name))
    }

    /// Whether a table has files.
    pub fn has(&self, table: usize) -> bool {
        self.folders.contains(&self.layout.tables[table].name)
    }

    pub fn folder(&self, table: usize) -> String {
        format!("{}/{}", self.top, self.layout.tables[table].name)
    }

    /// Unplaced packets and ranges are what one box has seen, so they are not merged.
    fn name_of_rows(&self, table: usize) -> String {
        format!("{}{}", self.layout.tables[table].name, if matches!(table, UNPLACED | RANGES) { "" } else { ALL })
    }

    /// The rows of all boxes.
    pub fn rows(&self, table: usize) -> String {
        self.full(&self.name_of_rows(table))
    }

    pub fn view(&mut self, name: &str, query: &str) {
        self.statements.push(format!("create or replace view {} as\n{query}", self.full(name)));
    }

    /// Adds a view for other views, unless it exists. Returns its full name.
    pub fn helper(&mut self, name: &str, query: &str) -> String {
        if self.taken.insert(name.to_ascii_lowercase()) {
            self.view(name, query);
        }
        self.full(name)
    }

    /// The tables of the schemas keep their names.
    pub fn free_name(&mut self, mut name: String) -> String {
        while !self.taken.insert(name.to_ascii_lowercase()) {
            name.push('_');
        }
        name
    }

    fn add(&mut self, place: usize) {
        let (table, all, date) = (&self.layout.tables[place], self.rows(place), self.engine.name("date"));
        self.statements.extend(self.engine.declare(
            (&self.schema, &self.name_of_rows(place)),
            table,
            &self.folder(place),
        ));
        match place {
            UNPLACED => {}
            RANGES => {
                let numberings = self.helper(NUMBERINGS, &copies::numberings(self.engine, &all, &date));
                self.view("gaps", &copies::gaps(&all, &numberings, &date));
            }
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
        let key: Vec<String> = ["date"].into_iter().chain(more).map(|name| self.engine.name(name)).collect();
        let numbered = match self.has(RANGES) {
            true => copies::numbered(all, &self.full(NUMBERINGS), &key[0], TIME),
            // Raw frames have no numbers.
            false => format!("(select *, 0 as _is_current, 0 as _numbering from {all}) r"),
        };
        let columns: Vec<Column> = table.columns.iter().filter(|column| column.role != Role::Hash).cloned().collect();
        let merged = copies::once(
            self.engine,
            &self.names(&columns).join(", "),
            &numbered,
            &format!("{}, {KEY}", key.join(", ")),
        );
        self.view(&table.name, &self.with_symbol(merged, &columns));
        let has_instrument = |column: &&Column| matches!(column.kind, Type::List(_)) && column.names_instrument();
        for group in fields.iter().filter(has_instrument) {
            self.add_entries(&table.name, &columns, group);
        }
    }

    /// One row for each entry of a group, with the other fields of its message.
    fn add_entries(&mut self, table: &str, all: &[Column], group: &Column) {
        let is_free = |name: &str| group.members().iter().all(|member| !member.name.eq_ignore_ascii_case(name));
        let is_kept = |column: &&Column| !matches!(column.kind, Type::List(_)) && is_free(&column.name);
        let mut columns: Vec<Column> = all.iter().filter(is_kept).cloned().collect();
        let (join, entry) = self.engine.entries(&self.full(table), group);
        let mut selected: Vec<String> = self.names(&columns).iter().map(|name| format!("m.{name} as {name}")).collect();
        selected
            .extend(entry.iter().zip(self.names(group.members())).map(|(value, name)| format!("{value} as {name}")));
        columns.extend_from_slice(group.members());
        let query = format!("select {}\nfrom {join}", selected.join(", "));
        let name = self.free_name(format!("{table}_{}", group.name));
        self.view(&name, &self.with_symbol(query, &columns));
    }

    /// Adds the column `symbol` to a query that has only the number of an instrument. With a share class, it adds `full_symbol`.
    fn with_symbol(&self, query: String, columns: &[Column]) -> String {
        let with_role = |role| columns.iter().find(|column| column.role == role).map(|it| self.engine.name(&it.name));
        let is_free = columns.iter().all(|column| !column.name.eq_ignore_ascii_case("full_symbol"));
        if let (Some(root), Some(class), true) = (with_role(Role::Symbol), with_role(Role::Class), is_free) {
            let full = format!("case when {class} <> '' then concat({root}, '.', {class}) else {root} end");
            return format!("select *, {full} as full_symbol from (\n{query}\n) y");
        }
        let has_symbol = columns.iter().any(|column| column.name.eq_ignore_ascii_case("symbol"));
        let Some((number, by_stream)) = self.instrument("t", columns).filter(|_| self.has(SYMBOLS) && !has_symbol)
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
