//! The SQL of each engine: its names, its types, and the statements that declare a table of Parquet files.

use crate::tables::columns::{Column, Table, Type, precision};

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Engine {
    Duckdb,
    Clickhouse,
    Spark,
    Trino,
}

impl Engine {
    /// Names have only letters, digits and `_`. But they can be words of SQL.
    pub(super) fn name(self, name: &str) -> String {
        match self {
            Engine::Duckdb | Engine::Trino => format!("\"{name}\""),
            Engine::Clickhouse | Engine::Spark => format!("`{name}`"),
        }
    }

    fn text(self, text: &str) -> String {
        match self {
            Engine::Duckdb | Engine::Trino => format!("'{}'", text.replace('\'', "''")),
            Engine::Clickhouse | Engine::Spark => format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'")),
        }
    }

    fn columns(self, columns: &[Column], between: &str) -> Vec<String> {
        columns
            .iter()
            .map(|column| format!("{}{between}{}", self.name(&column.name), self.kind(&column.kind)))
            .collect()
    }

    pub(crate) fn kind(self, kind: &Type) -> String {
        let choose = |names: [&str; 4]| names[self as usize].to_string();
        let members = |members: &[Column]| match self {
            Engine::Duckdb => format!("struct({})", self.columns(members, " ").join(", ")),
            Engine::Clickhouse => format!("Tuple({})", self.columns(members, " ").join(", ")),
            Engine::Spark => format!("struct<{}>", self.columns(members, ": ").join(", ")),
            Engine::Trino => format!("row({})", self.columns(members, " ").join(", ")),
        };
        let plain = match (kind, self) {
            (Type::Struct(inner), _) => return members(inner),
            (Type::List(inner), Engine::Duckdb) => return format!("{}[]", members(inner)),
            (Type::List(inner), Engine::Clickhouse) => return format!("Array({})", members(inner)),
            (Type::List(inner), Engine::Spark) => return format!("array<{}>", members(inner)),
            (Type::List(inner), Engine::Trino) => return format!("array({})", members(inner)),
            (Type::Int32, _) => choose(["integer", "Int32", "int", "integer"]),
            (Type::Int64, _) => choose(["bigint", "Int64", "bigint", "bigint"]),
            (Type::Time, _) => choose(["timestamptz", "DateTime64(6, 'UTC')", "timestamp", "timestamp"]),
            (Type::Date, _) => choose(["date", "Date", "date", "date"]),
            (Type::Float, _) => choose(["double", "Float64", "double", "double"]),
            (Type::Text, _) => choose(["varchar", "String", "string", "varchar"]),
            (Type::Bytes, _) => choose(["blob", "String", "binary", "varbinary"]),
            (Type::Decimal { digits, scale }, _) => format!("Decimal({}, {scale})", precision(*digits)),
        };
        if self == Engine::Clickhouse { format!("Nullable({plain})") } else { plain.to_ascii_lowercase() }
    }

    pub(super) fn create_schema(self, schema: &str) -> String {
        let word = if self == Engine::Clickhouse { "database" } else { "schema" };
        format!("create {word} if not exists {}", self.name(schema))
    }

    /// Declares the files of a table with all their columns. Otherwise an engine takes the columns of one file, and omits newer ones.
    pub(super) fn declare(self, (schema, name): (&str, &str), table: &Table, folder: &str) -> Vec<String> {
        let full = format!("{}.{}", self.name(schema), self.name(name));
        let files = self.text(&format!("{folder}/*/*/*.parquet"));
        let columns = self.columns(&table.columns, " ");
        // The tables are external: to drop one deletes no file.
        let drop = format!("drop table if exists {full}");
        let create =
            |partitions: &str| format!("create table {full} (\n  {},\n  {partitions}\n)", columns.join(",\n  "));
        match self {
            Engine::Duckdb => {
                vec![format!("create or replace view {full} as\n{}", self.read_parquet(table, folder, ""))]
            }
            Engine::Clickhouse => {
                let function = match folder.split_once("://") {
                    None => "file",
                    Some(_) => "s3",
                };
                vec![format!(
                    "create or replace view {full} as\nselect *,\n  toDate32(extract(_path, '/date=([^/]+)/box=[^/]+/[^/]+$')) as `date`,\n  \
                     extract(_path, '/box=([^/]+)/[^/]+$') as `box`\nfrom {function}({files}, 'Parquet', {})\nsettings use_hive_partitioning = 0",
                    self.text(&format!("\n  {}", columns.join(",\n  ")))
                )]
            }
            Engine::Spark => {
                let create = create("`date` date,\n  `box` string");
                let create =
                    format!("{create} using parquet partitioned by (`date`, `box`) location {}", self.text(folder));
                vec![drop, create, format!("msck repair table {full}")]
            }
            Engine::Trino => {
                let with = format!(
                    "format = 'PARQUET', partitioned_by = array['date', 'box'], external_location = {}",
                    self.text(folder)
                );
                let [schema, name] = [schema, name].map(|name| self.text(&name.to_ascii_lowercase()));
                let find = format!("call system.sync_partition_metadata({schema}, {name}, 'FULL')");
                vec![drop, format!("{} with ({with})", create("\"date\" date,\n  \"box\" varchar")), find]
            }
        }
    }

    /// DuckDB takes the columns from `schema`, so it opens no file for them. Version 1.5 cannot read the names of the folders then.
    /// Only a value that is computed here selects files: so `more` are further columns, in which `{date}` is the date.
    fn read_parquet(self, table: &Table, folder: &str, more: &str) -> String {
        // The name of the file has this column.
        let inner = |name: &str| if name.eq_ignore_ascii_case("filename") { format!("_{name}") } else { name.into() };
        let declared = table.columns.iter().map(|Column { name, kind, .. }| {
            format!("'{name}': {{name: '{}', type: '{}', default_value: null}}", inner(name), self.kind(kind))
        });
        let names = table.columns.iter().map(|Column { name, .. }| match inner(name) {
            inner if inner == *name => self.name(name),
            inner => format!("{} as {}", self.name(&inner), self.name(name)),
        });
        let date = "cast(regexp_extract(filename, '/date=([^/]+)/box=[^/]+/[^/]+$', 1) as date)";
        format!(
            "select {},\n  {date} as \"date\",\n  regexp_extract(filename, '/box=([^/]+)/[^/]+$', 1) as \"box\"{}\n\
             from read_parquet({}, hive_partitioning = false, filename = true, schema = map {{\n  {}}})",
            names.collect::<Vec<_>>().join(", "),
            more.replace("{date}", date),
            self.text(&format!("{folder}/*/*/*.parquet")),
            declared.collect::<Vec<_>>().join(",\n  ")
        )
    }

    /// The rows of a declared table, with a column `trading_date` that is so many days after `date`.
    pub(super) fn with_trading_date(self, rows: &str, table: &Table, folder: &str, days: i32) -> String {
        let date = match self {
            Engine::Duckdb => {
                return self.read_parquet(table, folder, &format!(",\n  {{date}} + {days} as trading_date"));
            }
            Engine::Clickhouse => format!("addDays(`date`, {days})"),
            Engine::Spark => format!("date_add(`date`, {days})"),
            Engine::Trino => format!("date_add('day', {days}, \"date\")"),
        };
        format!("select *, {date} as trading_date from {rows}")
    }

    /// The quotient of two whole numbers, without its fraction.
    pub(super) fn quotient(self, number: &str, divisor: &str) -> String {
        match self {
            Engine::Duckdb => format!("({number} // {divisor})"),
            Engine::Clickhouse => format!("intDiv({number}, {divisor})"),
            Engine::Spark => format!("({number} div {divisor})"),
            Engine::Trino => format!("({number} / {divisor})"),
        }
    }

    /// The folder of the feed as this engine writes it. `server` is that of an S3 bucket, if it is not Amazon's.
    pub(super) fn address(self, folder: &str, server: &str) -> String {
        match (self, folder.split_once("://")) {
            (Engine::Clickhouse, Some(("s3", path))) if !server.is_empty() => format!("{server}/{path}"),
            (Engine::Spark, Some(("s3", path))) => format!("s3a://{path}"),
            (Engine::Spark | Engine::Trino, None) => format!("file://{folder}"),
            _ => folder.into(),
        }
    }

    /// A row for each entry of a group of `rows`, whose columns are those of `m`. Also the names of the entry's columns.
    pub(super) fn entries(self, rows: &str, group: &Column) -> (String, Vec<String>) {
        let list = format!("m.{}", self.name(&group.name));
        let names: Vec<String> = group.members().iter().map(|member| self.name(&member.name)).collect();
        let join = match self {
            // A join would keep a filter from selecting files.
            Engine::Duckdb => format!("(select *, unnest({list}) as _entry from {rows} m) m"),
            Engine::Clickhouse => format!("{rows} m\narray join {list} as _entry"),
            Engine::Spark => format!("{rows} m\nlateral view explode({list}) entries as _entry"),
            Engine::Trino => format!("{rows} m\ncross join unnest({list}) as _entry({})", names.join(", ")),
        };
        (join, names.iter().map(|name| format!("_entry.{name}")).collect())
    }
}
