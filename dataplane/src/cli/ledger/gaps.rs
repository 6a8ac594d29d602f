//! `sluice ledger gaps`: List the ledgers that a data lake lacks.

use std::path::Path;

use serde_json::{Value, json};
use sluice_base::units::counted;
use sluice_base::wire::ledger::SEQUENCE_MAX;
use sluice_base::wire::url_secrets::without_secrets;
use sluice_ledger::archive::{ReadError, Reader};
use sluice_ledger::meta_stream::chain::Link;
use sluice_ledger::ranges::Ranges;
use sluice_ledger::transfer::import::{self, ImportError};
use sluice_ledger::transfer::listing::{self, Listing};
use sluice_ledger::transfer::names::{self, Names};
use sluice_ledger::transfer::verify::{Holder, NotChecked, Verified, Verifier};
use sluice_ledger::transfer::verify_files;
use sluice_runtime::disk::location::{Location, LocationError};
use sluice_runtime::values;

use super::progress_bar;
use crate::cli::{Exit, Failure, Outcome};

#[derive(clap::Args, Debug)]
#[command(allow_negative_numbers = true)]
pub(in crate::cli) struct Args {
    /// A data lake in a directory or at s3://, gs://, az://. Or ledger-<sequence>.xdr files, or a data directory.
    place: String,
    /// The first ledger that PLACE must contain. The default is its oldest one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    start: Option<u32>,
    /// The last ledger that PLACE must contain. The default is its latest one.
    #[arg(long, value_name = "M", value_parser = clap::value_parser!(u32).range(1..))]
    end: Option<u32>,
    /// Also read each ledger, and check its hashes. If its transactions or results contradict its header, the exit code is 3.
    #[arg(long)]
    verify: bool,
    /// One JSON object instead of text.
    #[arg(long)]
    json: bool,
}

/// The contents of a place.
#[derive(Default)]
struct Found {
    held: Ranges,
    /// Ledgers that it should have, also outside of `held`'s bounds.
    damaged: Ranges,
    /// Keys, each with its fault. Of the keys that do not fit the layout, only the first ones.
    faults: Vec<(String, String)>,
    fault_count: u64,
    /// One of the faults is a ledger that contradicts its header.
    has_wrong: bool,
    not_checked: NotChecked,
}

impl Found {
    fn of(held: Ranges, Verified { faults, has_wrong, not_checked }: Verified) -> Found {
        Found { held, damaged: Ranges::default(), fault_count: faults.len() as u64, faults, has_wrong, not_checked }
    }
}

pub(super) fn run(args: Args) -> Outcome {
    let (start, end) = (args.start.unwrap_or(0), args.end.unwrap_or(SEQUENCE_MAX));
    if start > end {
        return Err(Failure::usage(format!("ledgers {start} to {end}: the end is before the start")));
    }
    let found = read(&args, (start, end))?;
    let (oldest, latest) = match Ranges::from_iter(found.held.iter().chain(found.damaged.iter())).bounds() {
        Some(bounds) => bounds,
        None if found.fault_count > 0 => (u32::MAX, 0),
        None => {
            return Err(Failure { message: format!("{}: it has no ledgers", args.place), exit: Exit::NothingFound });
        }
    };
    // A given end counts also if it is outside of the lake.
    let first = args.start.unwrap_or(oldest.min(args.end.unwrap_or(u32::MAX)));
    let last = args.end.unwrap_or(latest.max(start));
    let (held, gaps) = (found.held.within(first, last), found.held.missing(first, last));
    print(&args, &found, &held, &gaps);

    if found.has_wrong {
        return Ok(Exit::Damage);
    }
    Ok(if gaps.is_empty() && found.fault_count == 0 { Exit::Done } else { Exit::Difference })
}

fn read(args: &Args, range: (u32, u32)) -> Result<Found, Failure> {
    let host = |error: LocationError| Failure::host(error.to_string());
    let text = match args.place.contains("://") {
        true => args.place.clone(),
        false => values::path_or_url(&args.place).map_err(Failure::usage)?.display().to_string(),
    };
    let place = Location::parse(&text).map_err(|error| Failure::usage(error.to_string()))?;
    if let Some(path) = place.directory() {
        std::fs::read_dir(path).map_err(|error| Failure::host(format!("{text}: {error}")))?;
    }
    let manifest = import::manifest(&place).map_err(|error| {
        let exit = if matches!(error, ImportError::Place(_)) { Exit::Host } else { Exit::Damage };
        Failure { message: error.to_string(), exit }
    })?;
    let listing = Listing::read(&place, manifest.as_ref().map(|manifest| manifest.layout()), range).map_err(host)?;
    if listing.layout.is_none() {
        return match place.directory().map(names::directory_of_ledgers).filter(|path| names::has_only_segments(path)) {
            Some(directory) => of_data_directory(&directory, range, args.verify),
            None => of_plain_files(&place, range, args.verify),
        };
    }

    let mut verified = Verified::default();
    if let Some(layout) = listing.layout.filter(|_| args.verify) {
        let ledgers = listing.held.within(layout.batch(range.0).first, layout.batch(range.1).last);
        let (bar, passphrase) = (progress_bar(ledgers.count()), manifest.map(|manifest| manifest.network_passphrase));
        let result = listing::verify(&place, &listing, &ledgers, passphrase.as_deref(), |count| bar.inc(count));
        bar.finish_and_clear();
        verified = result.map_err(host)?;
    }

    let found = Found::of(listing.held, verified);
    let fault_count = listing.misfit_count + found.fault_count;
    Ok(Found { faults: [listing.misfits, found.faults].concat(), fault_count, ..found })
}

/// The ledgers of a data directory. With `verifies`, all in the range are read. A damaged one counts as missing.
fn of_data_directory(directory: &Path, (first, last): (u32, u32), verifies: bool) -> Result<Found, Failure> {
    let mut reader = Reader::open(directory).map_err(|error| Failure::host(error.to_string()))?;
    let mut verifier = Verifier::new(Holder::Store(directory));
    reader.unreadable().iter().for_each(|bad| verifier.fault(bad.path.display().to_string(), bad.what.clone()));
    let stored = reader.ranges().clone();
    let mut damaged = reader.damaged().clone();
    let wanted = if verifies { stored.clone() } else { stored.minus(&stored.minus(&damaged)) }.within(first, last);
    let (bar, mut before) = (progress_bar(wanted.count()), None);
    for sequence in wanted.sequences() {
        let key = format!("ledger {sequence}");
        let fault = match reader.read(sequence) {
            Ok(ledger) => {
                let link = Link::of(sequence, ledger.bytes);
                if verifies && link.is_some() {
                    verifier.check(&key, sequence, ledger.bytes.to_vec());
                }

                let pair = link.zip(std::mem::replace(&mut before, link));
                pair.and_then(|(link, before)| link.after(&before).err()).map(|other| other.to_string())
            }
            Err(ReadError::Io(error)) => {
                return Err(Failure::host(format!("{}: ledger {sequence}: {error}", directory.display())));
            }
            Err(error) => {
                damaged.insert(sequence, sequence);
                Some(error.to_string())
            }
        };
        if let Some(fault) = fault {
            verifier.fault(key, fault);
        }
        bar.inc(1);
    }
    let verified = verifier.finish();
    bar.finish_and_clear();
    let held = stored.minus(&damaged);
    Ok(Found { damaged, ..Found::of(held, verified) })
}

/// The ledgers of a folder with a file for each. With `verifies`, all in the range are read.
fn of_plain_files(place: &Location, (first, last): (u32, u32), verifies: bool) -> Result<Found, Failure> {
    let (names, _) = place.list_folder("").map_err(|error| Failure::host(error.to_string()))?;
    let mut files = Names::of(names).plain;
    let held = files.keys().map(|&sequence| (sequence, sequence)).collect();
    if !verifies {
        return Ok(Found { held, ..Found::default() });
    }

    files.retain(|sequence, _| (first..=last).contains(sequence));
    let bar = progress_bar(files.len() as u64);
    let verified = verify_files::check(place, &files, || bar.inc(1));
    bar.finish_and_clear();
    Ok(Found::of(held, verified.map_err(|error| Failure::host(error.to_string()))?))
}

pub(super) fn as_json(ranges: &Ranges) -> Value {
    ranges.iter().map(|(first, last)| json!({ "first": first, "last": last })).collect()
}

fn print(args: &Args, found: &Found, held: &Ranges, gaps: &Ranges) {
    let (first, last) = held.bounds().unwrap_or_default();
    if args.json {
        let faults: Value = found.faults.iter().map(|(key, what)| json!({ "key": key, "what": what })).collect();
        return println!(
            "{}",
            json!({
                "place": without_secrets(&args.place),
                "first": first, "last": last, "ledgers": held.count(), "missing": gaps.count(),
                "gaps": as_json(gaps), "faults": faults, "fault_count": found.fault_count,
                "not_checked": found.not_checked.ledgers.count(),
            })
        );
    }
    let range = if held.is_empty() { String::new() } else { format!(" from {first} to {last}") };
    let missing = match (gaps.count(), found.fault_count) {
        (0, 0) => "no gap".into(),
        (0, faults) => counted(faults, "fault"),
        (missing, _) => format!("{missing} missing"),
    };
    println!("{}: {}{range}, {missing}", without_secrets(&args.place), counted(held.count(), "ledger"));
    gaps.iter().for_each(|(first, last)| println!("  gap: ledgers {first} to {last}"));
    found.faults.iter().for_each(|(key, what)| println!("  {key}: {what}"));
    if let more @ 1.. = found.fault_count - found.faults.len() as u64 {
        println!("  and {} more", counted(more, "fault"));
    }
    if let Some(line) = found.not_checked.line() {
        println!("  {line}");
    }
}
