//! The view `trades`: the same columns for IEX, ITCH and CME. The SQL engine joins the tables.
//!
//! The table `trades` cannot replace it: each host converts its own segments, and only a join has the rows of all.
//!
//! Ids repeat. So each join is within one stream, numbering, instrument and trading date.

use super::copies::{self, FIRST_NS, KEY, LAST_NS, TIME};
use super::sql::Engine;
use super::views::Script;
use crate::tables::columns::{Column, RANGES, SYMBOLS, TRADES, Type};
use crate::tables::layout::{CME_TRADES, Source};
use crate::tables::market::{RAW_PRICE, TRADES_COLUMNS};
use crate::tables::schemas::BuiltIn;

const HOUR_NS: &str = "3600000000000";
const DAY_NS: &str = "86400000000000";
const FACTOR: Type = Type::Decimal { digits: 18, scale: 9 };
/// The columns of each message that the search for its copies needs.
const MESSAGE: &str = "_stream, _sequence, _part, _hash, _content, _send_ns, _capture_ns, box, trading_date, _ns";
/// Orders and trades with one id are the same only if these columns are equal too.
const SCOPE: [&str; 4] = ["_stream", "trading_date", "_numbering", "own_instrument"];

/// When a trading date begins.
#[derive(Clone, Copy)]
enum Calendar {
    /// At midnight in New York.
    NewYork,
    /// At 17:00 in Chicago on the day before. A weekend belongs to Monday.
    Chicago,
}

impl Calendar {
    /// The days from a UTC date to each of its trading dates.
    fn shifts(self) -> std::ops::RangeInclusive<i32> {
        match self {
            Calendar::NewYork => -1..=0,
            Calendar::Chicago => 0..=3,
        }
    }

    /// The shift for the time `ns` on the UTC date `date`.
    fn shift(self, engine: Engine, date: &str, ns: &str) -> String {
        let (day, time) = (engine.quotient(ns, DAY_NS), format!("{ns} % {DAY_NS}"));
        let summer = summer_hours(date, &day);
        match self {
            Calendar::NewYork => format!("case when {time} < (5 - {summer}) * {HOUR_NS} then -1 else 0 end"),
            Calendar::Chicago => {
                let is_evening = format!("{time} >= (23 - {summer}) * {HOUR_NS}");
                // 1970-01-01 was a Thursday. So 1 is a Friday.
                format!(
                    "case when {day} % 7 = 2 then 2 when {day} % 7 = 3 then 1 when not ({is_evening}) then 0 when {day} % 7 = 1 then 3 else 1 end"
                )
            }
        }
    }
}

/// 1 in summer time, else 0: from the second Sunday of March to the first one of November (15 U.S.C. §260a, since 2007).
/// `day` counts the days from 1970 to `date`.
fn summer_hours(date: &str, day: &str) -> String {
    let sunday = format!("day({date}) - ({day} + 4) % 7");
    format!(
        "case when month({date}) between 4 and 10 or month({date}) = 3 and {sunday} >= 8 or month({date}) = 11 and {sunday} < 1 then 1 else 0 end"
    )
}

/// The messages of a built-in type in their table, with their trading date.
struct Messages {
    view: String,
    /// The name of each field, and its column.
    columns: Vec<(String, String)>,
}

/// The SQL for the columns of the view. In ClickHouse an alias hides a column, so inner columns have other names than these.
struct Row<'a> {
    time: &'a str,
    symbol: &'a str,
    price: &'a str,
    raw_price: &'a str,
    size: &'a str,
    aggressor: &'a str,
    instrument: &'a str,
    turn: &'a str,
    flags: &'a str,
}

impl Script<'_> {
    /// Adds the view, if the tables have trades of one of the venues.
    pub(super) fn add_trades(&mut self) {
        let venues = [self.iex(), self.itch(), self.cme()];
        let venues: Vec<String> =
            venues.into_iter().flatten().map(|query| format!("select * from (\n{query}\n) v")).collect();
        if !venues.is_empty() {
            let name = self.free_name(TRADES.into());
            self.view(&name, &venues.join("\nunion all\n"));
        }
    }

    fn cast(&self, value: &str, kind: &Type) -> String {
        format!("cast({value} as {})", self.engine.kind(kind))
    }

    /// The rows of a table, once for each trading date of their UTC date. So a filter for a trading date selects files.
    /// With `ns`, each row stays only for its own trading date.
    fn shifted(&self, table: usize, calendar: Calendar, ns: Option<&str>) -> String {
        let date = self.engine.name("date");
        let of_shift = |shift| {
            let rows = self.engine.with_trading_date(
                &self.rows(table),
                &self.layout.tables[table],
                &self.folder(table),
                shift,
            );
            let own =
                ns.map_or(String::new(), |ns| format!("\nwhere {} = {shift}", calendar.shift(self.engine, &date, ns)));
            format!("select *, {shift} as _shift from ({rows}) s{own}")
        };
        calendar.shifts().map(of_shift).collect::<Vec<_>>().join("\nunion all\n")
    }

    /// The view with the rows of a table, their `trading_date`, and their time `_ns`.
    fn dated(&mut self, table: usize, calendar: Calendar) -> String {
        let (name, ns) =
            (format!("_dated_{}", self.layout.tables[table].name), if table == SYMBOLS { "_ns" } else { TIME });
        let time = if table == SYMBOLS { String::new() } else { format!(", {TIME} as _ns") };
        let query = format!("select *{time} from (\n{}\n) d", self.shifted(table, calendar, Some(ns)));
        self.helper(&name, &query)
    }

    /// Adds the numbering of its trading date to each row.
    fn numbered(&mut self, rows: &[String], calendar: Calendar) -> String {
        let name = match calendar {
            Calendar::NewYork => "_new_york_numberings",
            Calendar::Chicago => "_chicago_numberings",
        };
        let ranges = format!("(\n{}\n)", self.shifted(RANGES, calendar, None));
        let numberings = self.helper(name, &copies::numberings(self.engine, &ranges, "trading_date"));
        copies::numbered(&format!("(\n{}\n)", rows.join("\nunion all\n")), &numberings, "trading_date", "_ns")
    }

    /// Joins one row for each id, with some aggregates. The names of its columns begin with `name`.
    fn join(&mut self, name: &str, rows: &[String], calendar: Calendar, ids: &[&str], aggregates: &str) -> String {
        let keys: Vec<&str> = SCOPE.into_iter().chain(ids.iter().copied()).collect();
        let named: Vec<String> = keys.iter().map(|key| format!("{key} as {name}_key_{key}")).collect();
        let equal: Vec<String> = keys.iter().map(|key| format!("{name}_key_{key} = {key}")).collect();
        let (numbered, keys) = (self.numbered(rows, calendar), keys.join(", "));
        format!(
            "\nleft join (\nselect {}, {aggregates}\nfrom {numbered}\ngroup by {keys}\n) {name}s on {}",
            named.join(", "),
            equal.join(" and ")
        )
    }

    fn row(&self, row: &Row<'_>) -> String {
        let columns = TRADES_COLUMNS.map(|(name, kind, _)| {
            let value = match name {
                "time_ns" => row.time,
                "symbol" => row.symbol,
                "price" => row.price,
                "raw_price" => row.raw_price,
                "size" => row.size,
                "aggressor" => row.aggressor,
                "instrument" => row.instrument,
                "turn" => row.turn,
                "flags" => row.flags,
                "trade_id" => return format!("id as {name}"),
                // A cast would keep a filter from selecting files.
                _ => return name.into(),
            };
            format!("{} as {name}", self.cast(value, &kind))
        });
        format!("select {}", columns.join(",\n  "))
    }

    /// The messages with one of these types, which share a table. `None` if it has no file.
    fn messages(&mut self, built_in: BuiltIn, types: &str) -> Option<Messages> {
        let layout = self.layout;
        let family = layout.families.iter().find(|family| family.source == Source::BuiltIn(built_in))?;
        let templates: Vec<_> = types.bytes().map(|id| family.template(id.into(), None)).collect::<Option<_>>()?;
        let table = Some(templates[0].table).filter(|table| self.has(*table))?;
        let fields = templates.iter().flat_map(|template| &template.block.fields);
        let column = |place: usize| self.engine.name(&layout.tables[table].columns[place].name);
        let columns = fields.map(|field| (format!("{{{}}}", field.name), column(field.column))).collect();
        Some(Messages { columns, view: self.dated(table, Calendar::NewYork) })
    }

    /// Selects from the messages of some built-in types. Their fields are in braces. Other feeds can have rows in the same table.
    fn select(&mut self, built_in: BuiltIn, parts: &[(&str, String, &str)]) -> Vec<String> {
        let (time, instrument) = match built_in {
            BuiltIn::Iex => ("{timestamp_ns}", "{symbol}"),
            BuiltIn::Itch => ("{time_of_day_ns}", "{stock_locate}"),
        };
        let mut selects = Vec::new();
        for (types, values, condition) in parts {
            let Some(Messages { view, columns }) = self.messages(built_in, types) else { continue };
            let select = format!(
                "select {MESSAGE}, _shift, {time} as own_ns, {instrument} as own_instrument, {values}\nfrom {view} where {time} is not null{condition}"
            );
            selects.push(columns.iter().fold(select, |select, (field, column)| select.replace(field, column)));
        }
        selects
    }

    /// Symbol, price and side of an order or of a trade, and the order's id.
    fn values(&self, [symbol, price, side, order]: [&str; 4]) -> String {
        let values = [(symbol, Type::Text), (price, RAW_PRICE), (side, Type::Text), (order, Type::Int64)];
        let [symbol, price, side, order] = values.map(|(value, kind)| self.cast(value, &kind));
        format!("{symbol} as own_symbol, {price} as own_price, {side} as own_side, {order} as resting")
    }

    /// The trades of IEX or ITCH that are not broken, each with its resting order. Each part has types, values and a condition.
    fn with_orders(
        &mut self,
        built_in: BuiltIn,
        trades: &[(&str, [&str; 4], &str)],
        orders: &[(&str, [&str; 4])],
    ) -> Option<(String, Row<'static>, &'static str)> {
        let flags = self.cast(if built_in == BuiltIn::Iex { "{flags}" } else { "null" }, &Type::Int32);
        let own = format!("{} as amount, {{trade_id}} as id, {flags} as own_flags", self.cast("{size}", &Type::Int64));
        let trades =
            trades.iter().map(|(types, values, only)| (*types, format!("{}, {own}", self.values(*values)), *only));
        let trades = Some(self.select(built_in, &trades.collect::<Vec<_>>())).filter(|trades| !trades.is_empty())?;
        let columns = "_stream, _sequence, trading_date, _numbering, _ns, _shift, own_ns, own_instrument, own_symbol, own_price, resting, amount, id, own_flags";
        let numbered = self.numbered(&trades, Calendar::NewYork);
        let mut from =
            format!("(\n{}\n) t", copies::once(self.engine, columns, &numbered, &format!("trading_date, {KEY}")));
        let orders: Vec<_> = orders.iter().map(|(types, values)| (*types, self.values(*values), "")).collect();
        let orders = self.select(built_in, &orders);
        let mut row = Row {
            time: "own_ns",
            symbol: "own_symbol",
            price: "own_price",
            raw_price: "own_price",
            size: "amount",
            aggressor: "null",
            instrument: "null",
            turn: "0",
            flags: "own_flags",
        };
        let mut kept = "";
        if !orders.is_empty() {
            let aggregates =
                "min(own_symbol) as order_symbol, min(own_price) as order_price, min(own_side) as order_side";
            from += &self.join("order", &[executed(&orders, &trades)], Calendar::NewYork, &["resting"], aggregates);
            row.aggressor = "case order_side when 'buy' then 'sell' when 'sell' then 'buy' end";
            row.symbol = "coalesce(own_symbol, order_symbol)";
            row.price = "coalesce(own_price, order_price)";
            row.raw_price = row.price;
        }
        let breaks = self.select(built_in, &[("B", "{trade_id} as id".into(), "")]);
        if !breaks.is_empty() {
            from += &self.join("break", &breaks, Calendar::NewYork, &["id"], "min(own_ns) as break_ns");
            kept = "\nwhere break_ns is null";
        }
        Some((from, row, kept))
    }

    /// TOPS 1.6 and DEEP 1.0, "Trade Report" and "Trade Break". DEEP+ 1.0 reports the trades of displayed orders as "Order Executed".
    fn iex(&mut self) -> Option<String> {
        let trades = [
            ("T", ["{symbol}", "{price}", "null", "null"], ""),
            ("L", ["{symbol}", "{price}", "null", "{order_id}"], ""),
        ];
        let orders = [("a", ["{symbol}", "{price}", "{side}", "{order_id}"])];
        let (from, row, kept) = self.with_orders(BuiltIn::Iex, &trades, &orders)?;
        Some(format!("{}\nfrom {from}{kept}", self.row(&row)))
    }

    /// TotalView-ITCH 5.0, §1.4 and §1.5. A cross reports the shares of its executions again, so these are not printable. The side of
    /// a hidden order is always `B`. A replace has no side.
    fn itch(&mut self) -> Option<String> {
        let trades = [
            ("EC", ["null", "{price}", "null", "{order_id}"], " and coalesce({printable}, 'Y') = 'Y'"),
            ("P", ["{symbol}", "{price}", "null", "null"], ""),
            ("Q", ["{symbol}", "{price}", "null", "null"], " and {size} > 0"),
        ];
        let orders = [
            ("A", ["{symbol}", "{price}", "{side}", "{order_id}"]),
            ("U", ["null", "{price}", "null", "{new_order_id}"]),
        ];
        let (mut from, row, kept) = self.with_orders(BuiltIn::Itch, &trades, &orders)?;
        let mut symbol = row.symbol.to_string();
        if self.has(SYMBOLS) {
            let (number, view) = (self.cast("instrument", &Type::Int32), self.dated(SYMBOLS, Calendar::NewYork));
            let names = format!(
                "select _scope as _stream, trading_date, _ns, {number} as locate, symbol from {view} where _scope <> ''"
            );
            let names = format!("select _stream, trading_date, _ns, locate as own_instrument, symbol from ({names}) s");
            from += &self.join("name", &[names], Calendar::NewYork, &[], "max_by(symbol, _ns) as name_symbol");
            symbol = format!("coalesce({symbol}, name_symbol)");
        }
        // A message has the time since midnight in New York. Its day is the one that puts it nearest to its capture.
        let day = format!("({} + _shift)", self.engine.quotient("_ns", DAY_NS));
        let utc = format!("own_ns + (5 - {}) * {HOUR_NS}", summer_hours("trading_date", &day));
        let time = format!("_ns + ({utc} - _ns % {DAY_NS} + 36 * {HOUR_NS}) % {DAY_NS} - 12 * {HOUR_NS}");
        let row = Row { time: &time, symbol: &symbol, instrument: "own_instrument", ..row };
        Some(format!("{}\nfrom {from}{kept}", self.row(&row)))
    }

    /// The tables with files whose names begin so.
    fn tables_named(&self, beginning: &str) -> Vec<usize> {
        let tables = self.layout.tables.iter().enumerate();
        tables.filter(|(at, table)| table.name.starts_with(beginning) && self.has(*at)).map(|(at, _)| at).collect()
    }

    /// The entries of a table of trade summaries. Schemas before version 7 have no id.
    fn entries(&mut self, table: usize) -> Option<String> {
        let columns = &self.layout.tables[table].columns;
        let group = find(columns, "NoMDEntries").filter(|_| find(columns, "TransactTime").is_some())?;
        let (join, values) = self.engine.entries(&self.dated(table, Calendar::Chicago), group);
        let of = |name: &str, kind: &Type| {
            let place = group.members().iter().position(|member| member.name == name);
            place.map(|place| self.cast(&values[place], kind))
        };
        let [long, text] = [Type::Int64, Type::Text];
        let id = of("MDTradeEntryID", &long).unwrap_or(self.cast("null", &long));
        let select = format!(
            "select {MESSAGE}, {} as own_ns, {} as own_instrument, {} as own_price, {} as amount, {} as own_side, {} as act, {} as own_turn, {id} as id",
            self.cast(&self.engine.name("TransactTime"), &long),
            of("SecurityID", &long)?,
            of("MDEntryPx", &RAW_PRICE)?,
            of("MDEntrySize", &long)?,
            of("AggressorSide", &text)?,
            of("MDUpdateAction", &text)?,
            of("RptSeq", &long)?,
        );
        Some(format!("{select}\nfrom {join}"))
    }

    /// The symbol and the factor of each instrument, as the view `symbols` has them. A product with fractions has no factor.
    fn definitions(&mut self) -> Option<String> {
        let of_table = |table: usize| {
            let column = |name| find(&self.layout.tables[table].columns, name).map(|it| self.engine.name(&it.name));
            let (factor, one) = (self.cast(&column("DisplayFactor")?, &FACTOR), self.cast("1", &FACTOR));
            let has_fractions =
                column("MainFraction").map(|fraction| format!("case when {fraction} > 0 then {one} else {factor} end"));
            let number = self.cast(&column("SecurityID")?, &Type::Int64);
            let values = format!(
                "{number} as defined, {} as defined_symbol, {} as factor",
                column("Symbol")?,
                has_fractions.unwrap_or(factor)
            );
            Some(format!("select {values}, {TIME} as defined_ns from {}", self.rows(table)))
        };
        let all: Vec<String> = self.tables_named("MDInstrumentDefinition").into_iter().filter_map(of_table).collect();
        let query = format!(
            "select defined, defined_symbol, factor, case when row_number() over w = 1 then {FIRST_NS} else defined_ns end as valid_ns,
  coalesce(lead(defined_ns) over w, {LAST_NS}) as invalid_ns
from (
  select *, lag(defined_symbol) over v as symbol_before, lag(factor) over v as factor_before
  from (\n{}\n) x
  window v as (partition by defined order by defined_ns, defined_symbol, factor)
) y
where symbol_before is null or symbol_before <> defined_symbol or factor_before <> factor
window w as (partition by defined order by defined_ns, defined_symbol, factor)",
            all.join("\nunion all\n")
        );
        (!all.is_empty()).then(|| self.helper("_cme_definitions", &query))
    }

    /// MDP 3.0, "Trade Summary" and "Trade Correction". Several entries can share an id. Then the size shows which one is meant.
    fn cme(&mut self) -> Option<String> {
        let tables = self.tables_named(CME_TRADES);
        let entries: Vec<String> = tables.into_iter().filter_map(|table| self.entries(table)).collect();
        let numbered = (!entries.is_empty()).then(|| self.numbered(&entries, Calendar::Chicago))?;
        let columns = "_stream, _sequence, trading_date, _numbering, _ns, own_ns, own_instrument, own_price, amount, own_side, act, own_turn, id";
        let key = format!("trading_date, {KEY}, own_instrument, own_turn, own_price");
        let aggregates = |name: &str| {
            let (changed, deleted) =
                ("case when act = 'Change' then own_turn end", "case when act = 'Delete' then own_price end");
            format!(
                "count(distinct case when act = 'New' then own_turn end) as {name}_news, max({changed}) as {name}_change,
  max_by(own_price, {changed}) as {name}_price, max_by(amount, {changed}) as {name}_amount,
  min({deleted}) as {name}_low, max({deleted}) as {name}_high"
            )
        };
        let mut from = format!("(\n{}\n) t", copies::once(self.engine, columns, &numbered, &key));
        from += &self.join("fix", &entries, Calendar::Chicago, &["id"], &aggregates("fix"));
        from += &self.join("twin", &entries, Calendar::Chicago, &["id", "amount"], &aggregates("twin"));
        let changed = |name: &str| {
            let own = if name == "price" { "own_price" } else { name };
            format!("coalesce(case when fix_news <= 1 then fix_{name} when twin_news = 1 then twin_{name} end, {own})")
        };
        let (raw, size) = (changed("price"), changed("amount"));
        let (mut symbol, mut price) = ("null", "null".to_string());
        if let Some(definitions) = self.definitions() {
            from += &format!(
                "\nleft join {definitions} i on defined = own_instrument and _ns >= valid_ns and _ns < invalid_ns"
            );
            (symbol, price) = ("defined_symbol", format!("{raw} * factor"));
        }
        let aggressor = "case own_side when 'Buy' then 'buy' when 'Sell' then 'sell' end";
        let row = Row {
            time: "own_ns",
            symbol,
            price: &price,
            raw_price: &raw,
            size: &size,
            aggressor,
            instrument: "own_instrument",
            turn: "own_turn",
            flags: "null",
        };
        Some(format!(
            "{}\nfrom {from}
where (act = 'New' or fix_news = 0 and own_turn = fix_change)
  and (fix_low is null or fix_news > 1 and (twin_low is null or twin_news > 1 and own_price <> twin_low and own_price <> twin_high))",
            self.row(&row)
        ))
    }
}

/// Only the orders that a trade names, so that the engine holds no others in memory.
/// A filter for `trading_date` reaches both sides of a join, but not a subquery of `in`.
fn executed(orders: &[String], trades: &[String]) -> String {
    format!(
        "select o.* from (\n{}\n) o
join (
select distinct trading_date as executed_date, resting as executed_id from (\n{}\n) x where resting is not null
) e on executed_date = trading_date and executed_id = resting",
        orders.join("\nunion all\n"),
        trades.join("\nunion all\n")
    )
}

fn find<'a>(columns: &'a [Column], name: &str) -> Option<&'a Column> {
    columns.iter().find(|column| column.name == name)
}
