//! `--table trades`: prints the commands that lead from the user's source to its trades as CSV.
//!
//! Never does: find a trade. Only the SQL view does that, because it must join several tables.

use std::path::Path;

use super::source::{Asked, Decoding};
use crate::cli::Failure;
use crate::cli::arguments::typed;
use crate::offline::folder::CaptureList;
use crate::offline::path_kind::Kind;
use crate::offline::protocol;
use crate::store::coverage::AskedDay;
use crate::store::{Answer, parse_key};
use crate::units::quoted;
use crate::wire::framing::segment::Protocol;

/// The name under which CME publishes the schema of MDP 3.0.
const CME_SCHEMA: &str = "templates_FixBinary.xml";
/// Reads the views from standard input, and then runs the query in its argument.
const DUCKDB: &str = "python3 -c 'import duckdb, sys; duckdb.execute(sys.stdin.read() + sys.argv[1])'";

/// Fails with the commands if the user asks for the trades of a feed that has this view. It reads only the first packets of captures.
pub(super) fn refuse_with_commands(path: &Path, decoding: &Decoding, asked: &Asked<'_>) -> Result<(), Failure> {
    if !asked.has_rows || !asked.messages.table.as_deref().is_some_and(|table| asked.schemas.names_trades_view(table)) {
        return Ok(());
    }
    let Some(feed) = protocols(path, decoding)?.into_iter().find_map(feed_name) else { return Ok(()) };

    let mut needs = "\"pip install duckdb\"".to_string();
    let mut flags = typed(&["protocol", "schema"]);
    if feed == "cme" && decoding.schema.is_empty() {
        needs += &format!(", and CME's schema {CME_SCHEMA} in this directory");
        flags += &format!(" --schema {CME_SCHEMA}");
    }

    // Tables of another source would add their trades, so the directory must be new.
    let (lake, csv) = (unused("lake", ""), unused("trades", ".csv"));
    let source = quoted(&path.to_string_lossy());
    let query = format!("copy (select * from {feed}.trades{}) to '{csv}'", clauses(asked));
    let mut message = format!(
        "trades come from several tables, which the SQL view \"trades\" joins. These commands write them to {csv}. They need {needs}:\n  \
         sluice store tables {source} --out {lake} --feed {feed} --box local{flags}\n  \
         sluice store sql {lake} --feed {feed} > {lake}/views.sql\n  \
         {DUCKDB} {} < {lake}/views.sql",
        shell_word(&query)
    );

    let records = asked.records;
    if records.time.is_some() {
        message += "\nThe query selects by the venue's time, and not by the capture time.";
    }
    if records.stream.is_some() || records.arrival.is_some() || records.day.day == Some(AskedDay::Last) {
        message += "\nThe query does not apply --stream, --arrival or --day last: filter by the column _stream or trading_date.";
    }
    Err(Failure::usage(message))
}

fn protocols(path: &Path, decoding: &Decoding) -> Result<Vec<Protocol>, Failure> {
    Ok(match Kind::of(path) {
        Some(Kind::DayFile) => vec![Protocol::MoldUdp64],
        Some(Kind::Capture) => {
            let files = CaptureList::of_path(&path.to_string_lossy())?;
            Vec::from_iter(protocol::of_files(decoding.protocol, &files)?)
        }
        _ => {
            let answer = Answer::as_stored(path, &Default::default()).map_err(super::failure)?;
            answer.streams().iter().filter_map(|stream| Some(parse_key(&stream.key)?.0.protocol)).collect()
        }
    })
}

/// The name of the feed in SQL, if the view has its trades.
fn feed_name(protocol: Protocol) -> Option<&'static str> {
    match protocol {
        Protocol::IexTp => Some("iex"),
        Protocol::MoldUdp64 => Some("itch"),
        other => (other.name() == "cme-mdp3").then_some("cme"),
    }
}

/// The user's selection and the order, as SQL.
fn clauses(Asked { messages, records, limit, .. }: &Asked<'_>) -> String {
    let mut conditions = Vec::new();
    if !messages.symbol.is_empty() {
        let literals = messages.symbol.iter().map(|symbol| format!("'{}'", symbol.trim().replace('\'', "''")));
        conditions.push(format!("symbol in ({})", Vec::from_iter(literals).join(", ")));
    }
    if let Some(AskedDay::Date(date)) = records.day.day {
        conditions.push(format!("trading_date = date '{date}'"));
    }
    conditions.extend(records.time.map(|time| format!("time_ns between {} and {}", time.first, time.last)));
    conditions.extend(records.sequence.map(|(first, last)| format!("_sequence between {first} and {last}")));

    let filter = if conditions.is_empty() { String::new() } else { format!(" where {}", conditions.join(" and ")) };
    let limit = limit.map_or(String::new(), |rows| format!(" limit {rows}"));
    format!("{filter} order by time_ns, _stream, _sequence, turn{limit}")
}

/// SQL has single quotes, so double quotes are easier to read. Within them a shell still interprets five characters.
fn shell_word(text: &str) -> String {
    if text.contains(['"', '$', '`', '\\', '!']) { quoted(text) } else { format!("\"{text}\"") }
}

/// A name that no file in the current directory has.
fn unused(stem: &str, ending: &str) -> String {
    let numbered = (2..).map(|number| format!("{stem}-{number}{ending}"));
    let mut names = std::iter::once(format!("{stem}{ending}")).chain(numbered);
    names.find(|name| Path::new(name).symlink_metadata().is_err()).expect("the numbers have no end")
}
