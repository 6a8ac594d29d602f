//! `sluice store tables` writes a Parquet table for each message type. `sluice store sql` prints the SQL for them.

use std::io::Write;
use std::path::PathBuf;

use sluice_history::tables::lake::sql::Engine;
use sluice_history::tables::lake::{Lake, LakeError};
use sluice_runtime::config::capture::tables::folder_name;
use sluice_runtime::disk::location::{Location, LocationError};
use sluice_runtime::values::path_argument;

use super::source::Decoding;
use crate::appliance::output;
use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice store tables`.
///
/// The files are DEST/FEED/TABLE/date=DAY/box=BOX/SEGMENT.parquet. A second run converts only what is missing. A segment that a capture
/// still writes is left for a later run.
///
/// The exit code is 3 if the store is damaged or incomplete. The tables then have the rest.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, one .tri file, a capture, a folder of captures, or a day file of Nasdaq's ITCH.
    #[arg(value_parser = path_argument())]
    pub(crate) path: PathBuf,
    /// A directory, or s3://BUCKET/PREFIX, gs://… or az://….
    #[arg(long, value_name = "DEST", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    out: String,
    /// The name of the feed. All hosts that capture it use the same one.
    #[arg(long, value_name = "NAME", value_parser = folder_name)]
    feed: String,
    /// The name of the host that has captured the store.
    #[arg(long = "box", value_name = "NAME", value_parser = folder_name)]
    box_name: String,
    #[command(flatten)]
    decoding: Decoding,
    /// The protocols of a configuration, as TOML: how a running capture passes them on.
    #[arg(long, hide = true)]
    protocols: Option<String>,
    /// A running capture passes a sealed segment on. Damage then has an exit code of its own.
    #[arg(long, hide = true)]
    sealed: bool,
    /// Its store has feeds of several protocols.
    #[arg(long, hide = true)]
    mixed: bool,
    /// Threads that decode [default: one for each CPU, at most 12].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
    /// Convert each segment again, and replace its files. Also replace a stored schema that has the same id and version.
    #[arg(long)]
    force: bool,
    /// Exit with code 0 even if records are missing or damaged.
    #[arg(long)]
    partial: bool,
    /// One JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// Arguments of `sluice store sql`.
///
/// For each table it prints TABLE_boxes, with the rows of all boxes, and the view TABLE, with each message once. The view `gaps` has
/// the messages that no box has, and `trades` the trades of IEX, ITCH and CME. Run the SQL again after a new message type or a new schema; in Spark and Trino also after a new day.
#[derive(clap::Args, Debug)]
pub struct SqlArgs {
    /// The directory or the bucket that `store tables` has written.
    #[arg(value_name = "DEST", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    destination: String,
    /// The name of the feed. It is also the name of the schema in SQL.
    #[arg(long, value_name = "NAME", value_parser = folder_name)]
    feed: String,
    /// The engine that runs the SQL.
    #[arg(long, value_enum, default_value = "duckdb")]
    engine: Engine,
    /// The path or URL under which the engine sees DEST, if it differs from yours.
    #[arg(long = "as", value_name = "DEST")]
    seen_as: Option<String>,
}

fn failure(error: LakeError) -> Failure {
    match error {
        LakeError::Store(error) => super::failure(error),
        LakeError::Location(LocationError::Url(_) | LocationError::NoBuckets(_)) => Failure::usage(error.to_string()),
        LakeError::Location(error) => Failure::host(error.to_string()),
        #[cfg(feature = "parquet")]
        LakeError::Interrupted => Failure { message: error.to_string(), exit: Exit::Damage },
    }
}

fn location(text: &str) -> Result<Location, Failure> {
    Location::for_files(text).map_err(|error| failure(error.into()))
}

pub(super) fn print_sql(args: &SqlArgs) -> Outcome {
    let lake = Lake::new(location(&args.destination)?, &args.feed);
    let sql = lake.sql(args.engine, args.seen_as.as_deref()).map_err(failure)?;
    output::written(std::io::stdout().write_all(sql.text.as_bytes()))?;
    super::warn(&sql.warnings);
    sql.fault.map_or(Ok(Exit::Done), |message| Err(Failure { message, exit: Exit::Damage }))
}

#[cfg(not(feature = "parquet"))]
pub(super) fn run(_args: Args) -> Outcome {
    Err(Failure::usage("this build has no Parquet: build with --features parquet"))
}

#[cfg(feature = "parquet")]
pub(super) use converting::run;

#[cfg(feature = "parquet")]
mod converting {
    use std::path::Path;

    use sluice_base::sys::process::stop;
    use sluice_base::units::counted;
    use sluice_history::tables::lake::Lake;
    use sluice_history::tables::lake::convert::{Conversion, Converted};
    use sluice_runtime::config::capture::protocols;
    use sluice_store::coverage::{self, Cause, Question};
    use sluice_store::{Answer, Selection, StoreError};

    use super::{Args, failure, location};
    use crate::appliance::delivery::{TABLES_OF_DAMAGE, is_within};
    use crate::cli::store::source::Source;
    use crate::cli::store::{damage_json, judge_damage, print_warnings, progress_bar, say_left_out, warn};
    use crate::cli::{Failure, Outcome};
    use crate::offline::folder::has_captures;
    use crate::offline::listen_for_stop;

    /// Each thread takes about 30 MiB. With this many, a conversion stays below 512 MiB.
    const THREADS_MAX: usize = 12;

    pub fn run(args: Args) -> Outcome {
        if let Some(text) = &args.protocols {
            protocols::know_all(text).map_err(Failure::usage)?;
        }
        let (mut schemas, place) = (args.decoding.schemas()?, location(&args.out)?);
        if args.mixed {
            schemas.expect_other_protocols();
        }
        if let Some(directory) = place.directory() {
            if is_within(directory, &args.path) && !has_captures(&args.path) {
                return Err(Failure::usage(format!(
                    "{} is in the store: write to a directory outside of it",
                    args.out
                )));
            }
            let created = match args.path.exists() {
                true if args.sealed => sluice_base::sys::modes::create_top_folder(directory),
                true => sluice_base::sys::modes::create_folder(directory),
                false => Ok(()),
            };
            created.map_err(|source| failure(StoreError::io("create", directory, source).into()))?;
        }
        listen_for_stop()?;
        let directory = place.directory().map(Path::to_path_buf);
        let lake = Lake::new(place, &args.feed);
        let source = match Source::whole(&args.path, &args.decoding, directory.as_deref())? {
            Ok(source) => source,
            Err(exit) => return Ok(exit),
        };
        // A gap is no reason to convert a segment again, and the capture reports it.
        let answer = match args.sealed {
            true => Answer::as_stored(&source.path, &source.notes),
            false => Answer::open_with_notes(&source.path, &source.notes, &Selection::default()),
        };
        let mut answer = answer.map_err(|error| failure(error.into()))?;
        answer.readers().for_each(say_left_out);
        let bar = if source.is_unstored() { indicatif::ProgressBar::hidden() } else { progress_bar(false) };
        // One segment does not show where its streams begin and end.
        let losses = match args.path.parent().filter(|_| args.sealed).zip(answer.times()) {
            Some((store, times)) => {
                coverage::warnings(store, &Question::between_packets(times), times, None, |_| true).losses
            }
            None => answer.losses().to_vec(),
        };
        let conversion = Conversion {
            losses: &losses,
            lake: &lake,
            input: &args.path,
            box_name: &args.box_name,
            schemas: &schemas,
            threads: crate::cli::store::threads(args.threads, THREADS_MAX),
            force: args.force,
            name: source.capture_name()?,
            progress: &|done, all| bar.update(|state| _ = (state.set_len(all), state.set_pos(done))),
            is_over: &stop::asked,
        };
        let converted = conversion.run(&mut answer);
        bar.finish_and_clear();
        let mut converted = converted.map_err(failure)?;
        converted.damage = converted.damage.drain(..).map(|damage| source.shown(damage)).collect();
        if args.json {
            let mut report = serde_json::to_value(&converted).expect("a report is plain data");
            report["out"] = lake.name().into();
            report["damage"] = converted.damage.iter().map(damage_json).collect();
            say(&format!("{report}\n"));
        } else {
            print(&lake.name(), &converted);
        }
        warn(&converted.warnings);
        // A running capture reports its losses itself.
        if !args.sealed {
            print_warnings(&answer);
        }
        let exit = judge_damage(&answer, &converted.damage, args.partial || args.sealed, true);
        // The capture has counted its own losses, and the tables have all of such a segment.
        if args.sealed && !converted.damage.iter().all(|damage| Cause::LostOnThisHost.explains(damage)) {
            return Ok(TABLES_OF_DAMAGE);
        }
        source.judge(Ok(exit), args.partial)
    }

    /// The tables are the result. So a reader that has gone does not change the exit code.
    fn say(text: &str) {
        let _ = std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes());
    }

    fn print(lake: &str, converted: &Converted) {
        let Converted { complete_before, being_written, files, bytes, .. } = *converted;
        let mut line = format!("{lake}: {} converted", counted(converted.converted, "segment"));
        if files > 0 {
            line += &format!(" into {}, {}", counted(files, "file"), counted(bytes, "byte"));
        }
        if complete_before > 0 {
            line += &format!("; {complete_before} complete before");
        }
        if being_written > 0 {
            line += &format!("; {being_written} left for a later run, because a capture still writes there");
        }
        line.push('\n');
        let width = converted.rows.keys().map(String::len).max().unwrap_or(0);
        for (table, rows) in &converted.rows {
            let reasons: Vec<String> =
                converted.other.iter().map(|(reason, rows)| format!("{rows} {reason}")).collect();
            let reasons = if table == "other" { format!(" ({})", reasons.join(", ")) } else { String::new() };
            line += &format!("  {table:width$}  {rows:>12}{reasons}\n");
        }
        say(&line);
        if let Some(bad) = converted.other.get("bad_message") {
            eprintln!(
                "sluice: {} could not be decoded: they are missing in their tables, and the table \"other\" lists them",
                counted(*bad, "message")
            );
        }
    }
}
