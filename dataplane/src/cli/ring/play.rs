//! `sluice ring play`: publish a store again.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use sluice_base::sys::net::packet_socket::Pace;
use sluice_base::units::{NANOS_PER_MILLI, counted};
use sluice_history::history::{PlaySettings, is_feed, play};
use sluice_runtime::config::read::ring_sizes::{SLOTS_MIN, default_capacity};
use sluice_runtime::values::{self, Span, path_argument};

use super::history_failure as failure;
use crate::cli::store::interrupt::Interrupt;
use crate::cli::store::select::{Records, refused};
use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice ring play`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The store of a feed, or of `sluice ring record`.
    #[arg(value_parser = path_argument())]
    pub store: PathBuf,
    /// The ring to make, for example /dev/shm/replay. It is deleted when the command ends; attached readers can still read the rest.
    #[arg(value_parser = path_argument())]
    pub ring: PathBuf,
    /// Play this many times as fast as the original. Without this and --rate: with the original speed.
    #[arg(long, value_name = "X")]
    pub speed: Option<f64>,
    /// Records per second, such as 20k or 1.5m.
    #[arg(long, value_parser = values::rate, value_name = "R", conflicts_with = "speed")]
    pub rate: Option<f64>,
    /// Publish as fast as the readers can read: the ring waits for the slowest one.
    #[arg(long, conflicts_with_all = ["rate", "speed"])]
    pub flat_out: bool,
    /// Shorten longer pauses to this (for example 200ms).
    #[arg(long, value_parser = values::duration, value_name = "TIME", conflicts_with_all = ["rate", "flat_out"])]
    pub silence_max: Option<Span>,
    /// Begin when this many readers are attached [default: 1 with --flat-out, else 0].
    #[arg(long, value_name = "N")]
    pub readers: Option<usize>,
    /// Number of records in the ring: a power of two [default: 65536; for a feed up to 1048576, as for `publish_capacity`].
    #[arg(long, value_name = "N", value_parser = values::count)]
    pub capacity: Option<u64>,
    /// Bytes for messages in the ring: a power of two.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = values::size)]
    pub arena: u64,
    /// Replace an existing ring, if no process writes it.
    #[arg(long)]
    pub force: bool,
    /// Exit with code 0 even if records are missing.
    #[arg(long)]
    pub partial: bool,
    /// Print the result as one JSON object instead of text.
    #[arg(long)]
    json: bool,
    /// Which records to play.
    #[command(flatten)]
    pub records: Records,
}

fn pace(args: &Args) -> Result<Pace, Failure> {
    let speed = args.speed.unwrap_or(1.0);
    match (args.flat_out, args.rate) {
        (true, _) => Ok(Pace::Flat),
        (_, Some(rate)) => Ok(Pace::Rate(rate)),
        _ if speed.is_finite() && speed > 0.0 => Ok(Pace::Stamps { speed }),
        _ => Err(Failure::usage(format!("ring play: --speed {speed}: give a number above 0, or use --flat-out"))),
    }
}

pub fn run(args: Args) -> Outcome {
    let pace = pace(&args)?;
    if args.records.unplaced {
        return Err(Failure::usage(
            "ring play: a ring has no unplaced packets: use \"sluice store export --unplaced\"",
        ));
    }
    if !args.force && args.ring.exists() {
        let ring = args.ring.display();
        let what = format!("ring play: {ring} exists: choose another name, or give --force to replace it");
        return Err(Failure { message: what, exit: Exit::Host });
    }
    let mut answer = args.records.open(&args.store, &Default::default()).map_err(refused)?;

    let default_capacity = if is_feed(&answer) { default_capacity(&args.ring, args.arena) } else { SLOTS_MIN };
    let settings = PlaySettings {
        capacity: args.capacity.unwrap_or(default_capacity),
        arena_bytes: args.arena,
        pace,
        silence_ns_max: args.silence_max.map(Span::nanos),
        readers: args.readers.unwrap_or(usize::from(args.flat_out)),
    };
    if settings.readers > 0 {
        let (ring, readers) = (args.ring.display(), counted(settings.readers as u64, "reader"));
        eprintln!(
            "sluice: waiting for {readers} of {ring}. C programs count only with history.h. \"sluice ring tail\" counts only for the ring of a feed"
        );
    }
    // With --flat-out, a reader that has stopped blocks the player. The ring must not stay then.
    let is_made = Arc::new(AtomicBool::new(false));
    let (made, ring) = (Arc::clone(&is_made), args.ring.clone());
    let interrupt = Interrupt::watch_and(move || {
        if made.load(Ordering::Relaxed) {
            let _ = std::fs::remove_file(ring);
        }
    })?;
    let mut continues = |_| {
        is_made.store(true, Ordering::Relaxed);
        !interrupt.came()
    };
    let selection = (args.records.sequence, answer.selected_times().is_some());
    let result = play(&mut answer, selection, &args.ring, &settings, &mut continues);
    is_made.store(false, Ordering::Relaxed);
    let (played, left_out) = result.map_err(failure)?;
    match args.json {
        true => println!("{}", json!({"ring": args.ring.to_string_lossy(), "played": played.messages})),
        false => println!("{}: {} played", args.ring.display(), counted(played.messages, "message")),
    }
    let has_sound_files = [played.too_long, played.damage] == [0; 2];
    let is_whole = has_sound_files && !answer.is_incomplete();
    if played.finished && played.messages == 0 && has_sound_files {
        return Err(crate::cli::store::empty(args.records.nothing_in(&answer), &answer, args.partial));
    }
    crate::cli::store::print_warnings(&answer);
    answer.harmless().iter().chain(&left_out.damage).for_each(|damage| eprintln!("damage: {damage}"));
    let late_ms = played.slipped_ns / NANOS_PER_MILLI;
    for (count, unit, what) in [
        (played.too_long, "message", "left out, too long for the ring: give a larger --arena"),
        (left_out.messages, "message", "missing in the store: the ring has a gap in their place"),
        (played.damage, "part", "of the store could not be read: \"sluice store verify\" names the damage"),
    ] {
        if count > 0 {
            eprintln!("sluice: ring play: {} {what}", counted(count, unit));
        }
    }
    if late_ms > 0 {
        eprintln!("sluice: ring play: {late_ms} ms behind: the pace was too fast to keep");
    }
    if !played.finished {
        eprintln!("sluice: ring play: interrupted before the last record");
    } else if !is_whole && !args.partial {
        eprintln!("sluice: ring play: the replay is incomplete; --partial accepts this");
    }
    Ok(if played.finished && (is_whole || args.partial) { Exit::Done } else { Exit::Damage })
}
