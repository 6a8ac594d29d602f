//! The tables of several schemas, and the choice of the template for a message.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use sluice_base::wire::framing;
use sluice_base::wire::framing::segment::Protocol;
use sluice_runtime::values::near;
use sluice_store::{StoreError, StreamInfo, parse_key};

use super::columns::{ALL, BOOK, CONTENT, Column, OTHER, OWN, Role, SYMBOLS, TRADES, Table, Type};
use super::schema::{Block, Content, Encoding, Field, Header, Schema, Template, Word};
use super::schemas::{BuiltIn, Owner, Schemas, loose, protocols};

/// Names that no table of messages may have: the fixed tables, and a printed view.
const TABLES_TAKEN: [&str; 5] = ["other", "unplaced", "ranges", "symbols", "gaps"];
/// The columns that the folders give.
const COLUMNS_TAKEN: [&str; 2] = ["date", "box"];

/// The columns that each table has in files, after its own ones. The names of the tables are in small letters.
pub(super) type Pinned = BTreeMap<String, Vec<Column>>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Source {
    User(Owner),
    BuiltIn(BuiltIn),
}

/// The versions of one schema.
#[derive(Debug)]
pub(super) struct Family {
    pub id: i64,
    pub header: Header,
    pub source: Source,
    /// By the template's id, oldest version first.
    templates: Vec<Vec<Arc<Template>>>,
}

impl Family {
    /// Whether it is a fixed layout of the user.
    pub fn is_own_layout(&self) -> bool {
        matches!(self.source, Source::User(_)) && self.header.schema.is_none()
    }

    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        self.templates.iter().flatten().map(Arc::as_ref)
    }

    /// The template of this version; else that of the next newer one; else the newest. Venues delete templates, and move fields.
    #[inline(always)]
    pub(crate) fn template(&self, id: i64, version: Option<i64>) -> Option<&Arc<Template>> {
        let versions = self.templates.get(id as usize)?;
        version.and_then(|version| versions.iter().find(|template| template.version >= version)).or(versions.last())
    }
}

#[derive(Debug)]
pub(crate) struct Layout {
    pub tables: Vec<Table>,
    pub(super) families: Vec<Family>,
    /// The named fields of the packets' headers. They are the last columns of each table of messages.
    pub(super) header_fields: BTreeSet<String>,
    /// Those of the store's streams, if they are known.
    protocols: BTreeSet<&'static str>,
}

impl Layout {
    /// The user's schemas, and the built-in ones of `needed`.
    pub(super) fn new(schemas: &Schemas, needed: &[BuiltIn], pinned: &Pinned) -> Layout {
        let given = schemas.each().map(|given| (given.owner.clone(), (*given.schema).clone()));
        Layout::of(given.collect(), needed, pinned)
    }

    pub(super) fn of(mut given: Vec<(Owner, Schema)>, needed: &[BuiltIn], pinned: &Pinned) -> Layout {
        given.sort_by_key(|(_, schema)| (schema.id, schema.version));
        let given = given.into_iter().map(|(owner, schema)| (Source::User(owner), schema));
        let built_in = needed.iter().map(|built_in| (Source::BuiltIn(*built_in), built_in.schema().clone()));
        let mut all: Vec<(Source, Schema)> = given.chain(built_in).collect();
        let (mut tables, mut by_name) = (Table::fixed(), HashMap::new());
        for template in all.iter_mut().flat_map(|(_, schema)| &mut schema.templates) {
            let mut name = plain_name(&template.name, &TABLES_TAKEN);
            if name.to_ascii_lowercase().ends_with(ALL) {
                name.push('_');
            }
            template.table = *by_name.entry(name.to_ascii_lowercase()).or_insert_with(|| {
                let mut table = Table::of_messages(&name);
                table.columns.extend(pinned.get(&name.to_ascii_lowercase()).into_iter().flatten().cloned());
                tables.push(table);
                tables.len() - 1
            });
            add_block(&mut template.block, &mut tables[template.table].columns);
        }
        let mut families: Vec<Family> = Vec::new();
        for (source, Schema { id, header, templates, .. }) in all {
            let is_its = |family: &Family| (family.id, family.header, &family.source) == (id, header, &source);
            let place = families.iter().position(is_its).unwrap_or_else(|| {
                families.push(Family { id, header, source, templates: Vec::new() });
                families.len() - 1
            });
            let by_id = &mut families[place].templates;
            for mut template in templates {
                finish_block(&mut template.block, &tables[template.table].columns, OWN);
                by_id.resize_with(by_id.len().max(template.id + 1), Vec::new);
                by_id[template.id].push(Arc::new(template));
            }
        }
        Layout { tables, families, header_fields: BTreeSet::new(), protocols: BTreeSet::new() }
    }

    /// The layout for the streams of a store.
    pub(super) fn of_streams(schemas: &Schemas, streams: &[StreamInfo]) -> Layout {
        let protocols = protocols(streams);
        let schemas = schemas.for_input(&protocols);
        let needed = schemas.built_in(streams.iter().map(|stream| stream.key.as_str()));
        let layout = Layout::new(&schemas, &needed, &Pinned::new()).with_last_columns(false, header_names(streams));
        Layout { protocols, ..layout }
    }

    /// The next step for a feed whose messages are unknown.
    pub(super) fn how_to_describe(&self) -> String {
        /// Their messages use Simple Binary Encoding.
        const SBE: [&str; 6] = ["b3-umdf", "cme-mdp3", "coinbase-derivatives", "deribit", "memoir", "optiq"];
        const UNSUPPORTED: [&str; 2] = ["moex-simba", "t7-fast"];

        let step = |protocol: &&str| match () {
            () if SBE.contains(protocol) => {
                format!("{protocol} needs the venue's SBE schema: give that XML file with --schema")
            }
            () if UNSUPPORTED.contains(protocol) => format!("it cannot decode {protocol}, whose messages remain bytes"),
            () => format!(
                "{protocol} needs a layout of its messages: write one as in \"A fixed layout\" of tables.md, and give it with --schema"
            ),
        };
        match self.protocols.is_empty() {
            true => "give the venue's SBE schema, or a fixed layout as in tables.md".into(),
            false => Vec::from_iter(self.protocols.iter().map(step)).join("; "),
        }
    }

    /// Adds the columns after the fields of each message.
    pub(super) fn with_last_columns(mut self, has_content: bool, header_fields: BTreeSet<String>) -> Layout {
        let content = has_content.then(|| Column::new(CONTENT, Type::Int32, Role::Hash));
        let column = |name| Column::new(&format!("_header_{name}"), Type::Int64, Role::None);
        for place in [OTHER].into_iter().chain(SYMBOLS + 1..self.tables.len()) {
            self.tables[place].columns.extend(content.clone().into_iter().chain(header_fields.iter().map(column)));
        }
        Layout { header_fields, ..self }
    }

    /// The places of the schemas that a stream has. A fixed layout of the user replaces the built-in ones.
    pub(super) fn families_where(&self, has: impl Fn(usize, &Family) -> bool) -> Vec<usize> {
        let mut places: Vec<usize> = (0..self.families.len()).filter(|at| has(*at, &self.families[*at])).collect();
        if places.iter().any(|at| self.families[*at].is_own_layout()) {
            places.retain(|at| matches!(self.families[*at].source, Source::User(_)));
        }
        places
    }

    /// The tables that have rows of a store's records.
    pub(crate) fn names(&self) -> Vec<String> {
        let (fixed, of_messages) = self.tables.split_at(SYMBOLS + 1);
        of_messages.iter().chain(&fixed[..2]).map(|table| table.name.clone()).collect()
    }

    /// The table with this name. Capital letters and `_` do not matter.
    pub(super) fn find(&self, wanted: &str) -> Result<usize, StoreError> {
        let names = self.names();
        let name = names.iter().find(|name| *name == wanted);
        let name = name.or_else(|| names.iter().find(|name| loose(name) == loose(wanted)));
        if let Some(place) = self.tables.iter().position(|table| Some(&table.name) == name) {
            return Ok(place);
        }
        if [BOOK, TRADES].contains(&wanted) {
            let what = format!("the table {wanted} has rows, but no records: choose CSV, JSON, Parquet or Arrow");
            return Err(StoreError::Unsupported(what));
        }
        let also = format!("IEX, ITCH, CME, Cboe and NYSE also have {TRADES} and {BOOK}");
        let next = match near(wanted, &names) {
            _ if self.families.is_empty() => {
                format!("sluice knows no message of this feed: {}; {also}", self.how_to_describe())
            }
            _ if loose(wanted) == "trade" => format!("did you mean {TRADES}?"),
            Some(near) => format!("did you mean {near}?"),
            None => format!("the tables are {}; {also}", names.join(", ")),
        };
        Err(StoreError::Unsupported(format!("there is no table \"{}\": {next}", wanted.escape_debug())))
    }
}

/// The beginning of the names of CME's tables with trades.
pub(super) const CME_TRADES: &str = "MDIncrementalRefreshTradeSummary";

/// A name that each engine and each file system takes. Only sluice's own columns begin with `_`.
fn plain_name(name: &str, taken: &[&str]) -> String {
    let mut plain: String = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    if !plain.starts_with(|c: char| c.is_ascii_alphabetic()) {
        plain.insert(0, 'x');
    }
    if taken.iter().any(|taken| taken.eq_ignore_ascii_case(&plain)) {
        plain.push('_');
    }
    plain
}

/// The column for a field. It gets a new name if the column of its name has other values, or another field.
fn column_for(name: &str, kind: &Type, role: Role, columns: &mut Vec<Column>, used: &mut Vec<usize>) -> usize {
    let plain = plain_name(name, &COLUMNS_TAKEN);
    let mut names = (1..).map(|count| if count == 1 { plain.clone() } else { format!("{plain}_{count}") });
    let place =
        names.find_map(|name| match columns.iter().position(|column| column.name.eq_ignore_ascii_case(&name)) {
            Some(place) => (!used.contains(&place) && columns[place].kind.widen(kind)).then(|| {
                let column = &mut columns[place];
                column.role = if column.role == Role::None { role } else { column.role };
                place
            }),
            None => {
                columns.push(Column { name, kind: kind.clone(), role });
                Some(columns.len() - 1)
            }
        });
    used.extend(place);
    place.expect("a free name")
}

fn members_of(column: &mut Column) -> &mut Vec<Column> {
    match &mut column.kind {
        Type::Struct(members) | Type::List(members) => members,
        _ => unreachable!("the column was chosen by its type"),
    }
}

fn add_fields(fields: &mut [Field], columns: &mut Vec<Column>) -> Vec<usize> {
    let mut used = Vec::new();
    for field in fields {
        field.column = column_for(&field.name, &field.kind, field.role, columns, &mut used);
        if let Encoding::Composite { fields, .. } = &mut field.encoding {
            add_fields(fields, members_of(&mut columns[field.column]));
        }
    }
    used
}

fn add_block(block: &mut Block, columns: &mut Vec<Column>) {
    let mut used = add_fields(&mut block.fields, columns);
    for tail in &mut block.tail {
        let kind = match tail.content {
            Content::Entries { .. } => Type::List(Vec::new()),
            Content::Text => Type::Text,
            Content::Bytes => Type::Bytes,
        };
        tail.column = column_for(&tail.name, &kind, Role::None, columns, &mut used);
        if let Content::Entries { block, .. } = &mut tail.content {
            let members = members_of(&mut columns[tail.column]);
            add_block(block, members);
            // Parquet has no struct without a column.
            if members.is_empty() {
                members.push(Column::new("_empty", Type::Int32, Role::None));
            }
        }
    }
}

/// Now the columns are final: gives each decimal their scale, and finds the columns from `first` on that the fields lack.
fn finish_fields(fields: &mut [Field], columns: &[Column], first: usize) -> Vec<usize> {
    let mut is_absent = vec![true; columns.len()];
    for field in fields {
        let column = &columns[field.column];
        is_absent[field.column] = false;
        match &mut field.encoding {
            Encoding::Number { factor, .. } => *factor *= 10i128.pow((column.kind.scale() - field.kind.scale()).into()),
            Encoding::Composite { fields, absent } => *absent = finish_fields(fields, column.members(), 0),
            _ => {}
        }
    }
    (first..columns.len()).filter(|place| is_absent[*place]).collect()
}

fn finish_block(block: &mut Block, columns: &[Column], first: usize) {
    block.absent = finish_fields(&mut block.fields, columns, first);
    let word = |field: &Field| Word::of(field, block.bytes, columns[field.column].kind.is_short());
    block.fields.sort_by_key(|field| word(field).is_none());
    block.words = block.fields.iter().map_while(word).collect();
    for tail in &mut block.tail {
        block.absent.retain(|place| *place != tail.column);
        if let Content::Entries { block, .. } = &mut tail.content {
            finish_block(block, columns[tail.column].members(), 0);
        }
    }
}

/// The names of the fields in the headers of some streams.
pub(super) fn header_names(streams: &[StreamInfo]) -> BTreeSet<String> {
    streams.iter().flat_map(|stream| header_fields(&stream.key)).map(|(name, _)| name.clone()).collect()
}

/// The named fields in the headers of a stream.
pub(super) fn header_fields(key: &str) -> &'static [(String, framing::field::Field)] {
    match parse_key(key).map(|(session, _)| session.protocol) {
        Some(Protocol::Described(plan)) => &plan.get().header_fields,
        _ => &[],
    }
}
