//! The parameters of a request.

use clap::{Parser, ValueEnum};
use sluice_base::wire::http::Refusal;
use sluice_base::wire::query::decode;
use sluice_runtime::config::capture::hours::SiteHours;

use crate::cli::question::QuestionArgs;
use crate::cli::store::jsonl::Numbers;
use crate::cli::store::messages::Messages;
use crate::cli::store::select::Records;

/// The parameter of a token, for clients that cannot send the field `Authorization`.
pub(super) const TOKEN: &str = "token";

/// The format of the records.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    Csv,
    Jsonl,
    Pcapng,
    Pcap,
    Parquet,
    Arrow,
}

impl Format {
    /// The content type, and a name for a file with the answer.
    pub(super) fn kind(self) -> (&'static str, &'static str) {
        match self {
            Format::Csv => ("text/csv; charset=utf-8", "records.csv"),
            Format::Jsonl => ("application/x-ndjson", "records.jsonl"),
            Format::Pcapng => ("application/x-pcapng", "records.pcapng"),
            Format::Pcap => ("application/vnd.tcpdump.pcap", "records.pcap"),
            Format::Parquet => ("application/vnd.apache.parquet", "records.parquet"),
            Format::Arrow => ("application/vnd.apache.arrow.stream", "records.arrows"),
        }
    }
}

/// A request's parameters: the flags of `store query` and `store export`.
#[derive(Parser, Debug)]
#[command(no_binary_name = true, disable_help_flag = true, mut_arg("hours", without_files))]
pub(super) struct Asked {
    #[command(flatten)]
    pub(super) records: Records,
    #[command(flatten)]
    pub(super) messages: Messages,
    #[arg(long, conflicts_with = "table")]
    pub(super) fields: bool,
    #[arg(long, value_enum, default_value = "csv")]
    pub(super) format: Format,
    #[arg(long, value_enum, default_value = "plain")]
    pub(super) numbers: Numbers,
    #[arg(long)]
    pub(super) limit: Option<u64>,
    /// Only the records of gaps, and of messages that the store had to drop.
    #[arg(long, conflicts_with_all = ["table", "symbol"])]
    pub(super) gaps: bool,
    /// The client accepts what there is.
    #[arg(long)]
    pub(super) partial: bool,
    /// The whole names of several streams.
    #[arg(long, conflicts_with_all = ["stream", "sequence", "arrival", "day", "unplaced", "table", "symbol"])]
    pub(super) run: Vec<String>,
    /// The client does not read the field `Sluice-Note`.
    #[arg(skip)]
    pub(super) is_minimal: bool,
}

impl Asked {
    pub(super) fn parse_query(query: &str) -> Result<Asked, Refusal> {
        let asked: Asked = parse(query)?;
        let problem = match asked.format {
            format if asked.fields && format != Format::Jsonl => {
                "fields needs the format jsonl; for columns, give a table"
            }
            Format::Csv | Format::Jsonl => return Ok(asked),
            _ if asked.gaps => "gaps works only with the formats csv and jsonl",
            _ if asked.limit.is_some() => "limit works only with the formats csv and jsonl",
            Format::Parquet | Format::Arrow if !cfg!(feature = "parquet") => {
                "this build has no Parquet and no Arrow: take csv, or a build with the feature parquet"
            }
            _ => return Ok(asked),
        };
        Err(Refusal::new(400, problem))
    }
}

/// The parameters of a request for the coverage.
#[derive(Parser, Debug)]
#[command(no_binary_name = true, disable_help_flag = true, mut_arg("hours", without_files))]
pub(super) struct AskedCoverage {
    #[command(flatten)]
    pub(super) question: QuestionArgs,
}

/// A client must not name a file of this host.
fn without_files(hours: clap::Arg) -> clap::Arg {
    hours.value_parser(|_: &str| Err::<SiteHours, _>("a request cannot name a file: start the server with this flag"))
}

/// Reads the parameters as flags.
pub(super) fn parse<T: Parser>(query: &str) -> Result<T, Refusal> {
    let mut flags = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = match name {
            "time" => decode_times(value),
            "symbol" => decode_symbols(value),
            _ => decode(value),
        };
        let (Some(name), Some(value)) = (decode(name), value) else {
            return Err(Refusal::new(400, format!("\"{pair}\": write % as %25")));
        };
        match (&*name, &*value) {
            (TOKEN, _) | ("unplaced" | "raw" | "partial" | "fields" | "gaps", "false" | "0") => {}
            ("unplaced" | "raw" | "partial" | "fields" | "gaps", "" | "true" | "1") => flags.push(format!("--{name}")),
            _ => flags.push(format!("--{name}={value}")),
        }
    }
    T::try_parse_from(flags).map_err(|error| {
        let text = error.to_string();
        let first = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        let line: Vec<&str> = first.split_whitespace().collect();
        Refusal::new(400, line.join(" ").replace("--", ""))
    })
}

/// Decodes a list of symbols. In a query, `+` means a space. But no symbol ends with one, and warrants end with `+`, as `AIG+` does.
fn decode_symbols(value: &str) -> Option<String> {
    let decode_one = |text: &str| {
        let stem = text.trim_end_matches('+');
        let mut symbol = decode(stem)?;
        if stem.len() < text.len() && !symbol.is_empty() && !symbol.ends_with('+') {
            symbol.push('+');
        }
        Some(symbol)
    };
    let list = value.replace("%2C", ",").replace("%2c", ",");
    Some(list.split(',').map(decode_one).collect::<Option<Vec<_>>>()?.join(","))
}

/// Decodes a range of times. In a query, `+` means a space. But between a time of day and a digit, it begins the offset of a zone.
fn decode_times(value: &str) -> Option<String> {
    let mut pieces = value.split('+');
    let mut text = decode(pieces.next()?)?;
    for piece in pieces {
        let time = text.rsplit("..").next().unwrap_or_default();
        let has_time = time.contains([':', 'T']) && time.ends_with(|c: char| c.is_ascii_digit());
        text.push(if has_time && piece.starts_with(|c: char| c.is_ascii_digit()) { '+' } else { ' ' });
        text += &decode(piece)?;
    }
    Some(text)
}
