//! `sluice ring stat`: prints a ring's layout, head, producer and readers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use sluice_base::units::counted;
use sluice_base::wire::ring::flag;
use sluice_ring::feed::follow::FeedFollower;
use sluice_ring::feed::part_files::ring_files;
use sluice_ring::inspect::{Inspected, held_records, inspect};
use sluice_ring::producer_liveness::{Producer, STALL_AFTER_NS};
use sluice_ring::{ConsumerSettings, RingError, StartAt, Wait};

use super::failure;
use crate::cli::{Exit, Outcome};

/// Arguments of `sluice ring stat`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The ring's file, or the directory with the rings of a feed's parts.
    #[arg(value_parser = sluice_runtime::values::path_argument())]
    pub ring: PathBuf,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

/// Runs the command. It maps the ring read-only and changes nothing.
pub fn run(args: Args) -> Outcome {
    if args.ring.is_dir() {
        return of_parts(&args);
    }
    let (status, held) = read(&args.ring).map_err(failure)?;
    match args.json {
        true => println!("{}", as_json(&args.ring, &status, held)),
        false => as_text(&args.ring, &status, held),
    }
    Ok(Exit::Done)
}

/// The state of a ring, and the number of its records.
fn read(ring: &Path) -> Result<(Inspected, u64), RingError> {
    let (oldest, held) = held_records(ring)?;
    let mut status = inspect(ring)?;
    if status.producer == Producer::Stalled {
        // A producer in another time namespace has another clock. Its heartbeat looks old, but changes.
        sluice_base::sys::clock::sleep(Duration::from_nanos(STALL_AFTER_NS as u64));
        if inspect(ring).is_ok_and(|later| later.header.heartbeat_ms != status.header.heartbeat_ms) {
            (status.producer, status.heartbeat_age_ms) = (Producer::Alive, None);
        }
    }
    Ok((Inspected { oldest, ..status }, held))
}

/// Prints the sums of a feed's parts, and each part. The feed's producer has the state of its worst part.
fn of_parts(args: &Args) -> Outcome {
    let files = ring_files(&args.ring).map_err(failure)?;
    let (mut parts, mut missing) = (Vec::new(), Vec::new());
    for file in &files {
        match read(file) {
            Ok((status, held)) => parts.push((file, status, held)),
            Err(error) if error.is_not_yet() => missing.push(file),
            Err(error) => return Err(failure(error)),
        }
    }
    let held: u64 = parts.iter().map(|(.., held)| held).sum();
    let with = |state| parts.iter().filter(|(_, status, _)| status.producer == state).count();
    let worst = [Producer::Died, Producer::Replaced, Producer::Stalled].into_iter().find(|state| with(*state) > 0);
    let fault = first_fault(&args.ring).map(|fault| fault.to_string());

    if args.json {
        let producer =
            producer_label(if missing.is_empty() { worst.unwrap_or(Producer::Alive) } else { Producer::Died });
        let feed = parts.iter().all(|(_, status, _)| is_feed(status));
        let parts: Vec<Value> = parts.iter().map(|(file, status, held)| as_json(file, status, *held)).collect();
        let whole = json!({
            "ring": args.ring, "feed": feed, "held": held, "producer": producer, "parts": parts, "missing": missing,
            "fault": fault,
        });
        println!("{whole}");
    } else {
        let (ring, count, alive) = (args.ring.display(), counted(files.len() as u64, "part"), with(Producer::Alive));
        println!("{ring}: a feed in {count}, {alive} alive, {} held", counted(held, "record"));
        parts.iter().for_each(|(file, status, held)| as_text(file, status, *held));
    }
    missing.iter().for_each(|file| eprintln!("sluice: ring stat: {}: this part is missing", file.display()));
    fault.iter().for_each(|fault| eprintln!("sluice: ring stat: {fault}"));
    Ok(if missing.is_empty() && fault.is_none() { Exit::Done } else { Exit::Damage })
}

/// What a new reader would report at once. Only the records show how many parts the feed really has.
fn first_fault(directory: &Path) -> Option<RingError> {
    let unseen = ConsumerSettings { register: false, sleeps: false, prefault: false, ..ConsumerSettings::default() };
    let mut reader = FeedFollower::open(directory, StartAt::Head, &unseen).ok()?;
    reader.recv(Wait::Spin, Duration::ZERO).err().filter(RingError::is_of_part)
}

/// The names of the flags that are set.
fn flags(bits: u32) -> Vec<&'static str> {
    const NAMES: [(u32, &str); 7] = [
        (flag::LATEST_WINS, "latest_wins"),
        (flag::LOSSLESS, "lossless"),
        (flag::SINGLE_PRODUCER, "single_producer"),
        (flag::MULTI_PRODUCER, "multi_producer"),
        (flag::ARENA, "arena"),
        (flag::REGISTRY, "registry"),
        (flag::SPARSE, "sparse"),
    ];
    NAMES.iter().filter(|(bit, _)| bits & bit != 0).map(|(_, name)| *name).collect()
}

fn producer_label(producer: Producer) -> &'static str {
    match producer {
        Producer::Alive => "alive",
        Producer::Stalled => "stalled",
        Producer::Died => "died",
        Producer::Replaced => "replaced",
    }
}

fn is_feed(status: &Inspected) -> bool {
    status.header.geometry.is_feed()
}

fn as_json(ring: &Path, status: &Inspected, held: u64) -> Value {
    let geometry = &status.header.geometry;
    let readers: Vec<Value> = status
        .readers
        .iter()
        .map(|reader| {
            json!({"pid": reader.pid, "name": reader.name, "active": reader.active, "cursor": reader.cursor,
                   "lag": lag(status, reader.cursor), "exists": reader.exists})
        })
        .collect();
    json!({
        "ring": ring, "file_bytes": status.file_bytes, "capacity": geometry.capacity,
        "element_size": geometry.element_size, "payload_bytes": geometry.payload_bytes(),
        "slots_straddle_lines": status.slots_straddle_lines(), "flags": flags(geometry.flags),
        "schema_sig": format!("{:#018x}", geometry.schema_sig), "feed": is_feed(status),
        "arena_bytes": geometry.arena_size, "registry_entries": geometry.registry_count,
        "head": status.head, "oldest": status.oldest, "held": held,
        "producer": producer_label(status.producer), "producer_pid": status.header.producer_pid,
        "incarnation": format!("{:#018x}", status.header.incarnation),
        "heartbeat_age_ms": status.heartbeat_age_ms, "sleepers": status.sleepers, "readers": readers,
    })
}

/// Records between a reader and the head.
fn lag(status: &Inspected, cursor: u64) -> u64 {
    (status.head + 1).saturating_sub(cursor)
}

fn as_text(ring: &Path, status: &Inspected, held: u64) {
    let geometry = &status.header.geometry;
    println!(
        "{}: {} slots of {} bytes (payload {}), {} bytes in all",
        ring.display(),
        geometry.capacity,
        geometry.element_size,
        geometry.payload_bytes(),
        status.file_bytes
    );
    if geometry.has_arena() {
        let feed = if is_feed(status) { ", a published feed" } else { "" };
        println!("  blobs: arena of {} bytes{feed}", geometry.arena_size);
    }
    println!("  flags: {}; signature {:#018x}", flags(geometry.flags).join(", "), geometry.schema_sig);
    match status.head {
        0 => println!("  records: none yet"),
        head if held == 0 => println!("  records: the last one was {head} (0 held)"),
        head => println!("  records: {} .. {head} ({held} held)", status.oldest),
    }
    let incarnation = match status.header.incarnation {
        0 => "no incarnation".into(),
        incarnation => format!("incarnation {incarnation:#018x}, pid {}", status.header.producer_pid),
    };
    let beat = status.heartbeat_age_ms.map_or(String::new(), |age| format!(", last heartbeat {age} ms ago"));
    println!("  producer: {}, {incarnation}{beat}", producer_label(status.producer));
    if status.slots_straddle_lines() {
        println!(
            "  slots lie across cache lines: a record of 56 or 120 bytes fills complete lines, one of {} does not",
            geometry.payload_bytes()
        );
    }
    println!("  sleeping readers: {}; registered: {}", status.sleepers, status.readers.len());
    for reader in &status.readers {
        let gone = if reader.exists { "" } else { ", its process has ended" };
        let passive = if reader.active { "" } else { ", not counted" };
        let lag = lag(status, reader.cursor);
        // Another process gave the name, so control characters are escaped for the terminal.
        let name = reader.name.escape_debug();
        println!("    pid {} \"{name}\": next {}, {lag} behind{passive}{gone}", reader.pid, reader.cursor);
    }
}
