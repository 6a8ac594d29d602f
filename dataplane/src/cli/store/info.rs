//! `sluice store info`: shows the segments, streams, and ranges of sequence and time of a store.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde_json::json;
use sluice_runtime::metrics::fields::counted;
use sluice_runtime::values::path_argument;
use sluice_store::read::stream_groups;
use sluice_store::segment_files::uuid_text;
use sluice_store::segments::scan::{Damage, ScanMode};
use sluice_store::streams::groups::SideGroups;
use sluice_store::{Reader, Segment, SegmentSummary, StreamInfo, WholeStore, is_unplaced};

use super::{failure, judge_store, missing_text, time_text, totals};
use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice store info`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A store's directory, or one .tri file.
    #[arg(value_parser = path_argument())]
    pub path: PathBuf,
    /// One JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

pub fn run(args: Args) -> Outcome {
    let mut store = WholeStore::open(&args.path, ScanMode::Full).map_err(failure)?;
    let is_empty = segments(&store).next().is_none() && !store.is_live() && store.missing.is_empty();
    if let Some(line) = super::empty_text(&of_all(&store, Reader::empty)).filter(|_| is_empty) {
        return Err(Failure { message: format!("{}: {line}", args.path.display()), exit: Exit::NothingFound });
    }
    store.readers.iter().for_each(super::say_left_out);
    let mut groups: HashMap<String, SideGroups> = HashMap::new();
    for reader in &mut store.readers {
        for (found, stream) in stream_groups::of_streams(reader).into_iter().zip(reader.streams()) {
            groups.entry(stream.key.clone()).or_default().complete(found);
        }
    }
    let streams = store.streams.iter().filter(|stream| !is_unplaced(&stream.key));
    let streams: Vec<_> = streams.map(|stream| (stream, groups[&stream.key])).collect();
    let mut damage = of_all(&store, Reader::damage);
    damage.extend(store.missing.iter().cloned().chain(store.doubled().into_iter().map(|(_, damage)| damage)));
    if args.json {
        println!("{}", as_json(&args.path, &store, &streams, &damage));
    } else {
        as_text(&args.path, &store, &streams);
    }
    Ok(judge_store(&damage, &of_all(&store, Reader::missing), !args.json))
}

/// One list from those of all parts.
fn of_all<T: Clone>(store: &WholeStore, list: impl Fn(&Reader) -> &[T]) -> Vec<T> {
    store.readers.iter().flat_map(list).cloned().collect()
}

fn segments(store: &WholeStore) -> impl Iterator<Item = &Segment> {
    store.readers.iter().flat_map(Reader::segments)
}

/// The directories of the parts that have segments or a writer.
fn parts<'a>(path: &Path, store: &'a WholeStore) -> Vec<&'a Path> {
    store.readers.iter().map(Reader::path).filter(|part| *part != path).collect()
}

fn as_text(path: &Path, store: &WholeStore, streams: &[(&StreamInfo, SideGroups)]) {
    let state = if store.is_live() { ", being written" } else { "" };
    let parts = match parts(path, store).len() {
        0 => String::new(),
        parts => format!("{}, ", counted(parts as u64, "part")),
    };
    println!(
        "{}: {parts}{}, {}{state}",
        path.display(),
        counted(segments(store).count() as u64, "segment"),
        counted(streams.len() as u64, "stream")
    );
    for segment in segments(store) {
        let SegmentSummary { blocks, records, bytes, .. } = segment.summary;
        let inside = segment.path.strip_prefix(path).ok().filter(|name| !name.as_os_str().is_empty());
        let name = inside.or(segment.path.file_name().map(Path::new)).unwrap_or(&segment.path).display();
        let state = if segment.sealed { "sealed" } else { "open" };
        let span = segment
            .summary
            .times()
            .map_or(String::new(), |(min, max)| format!(", {} .. {}", time_text(min), time_text(max)));
        let blocks = counted(blocks.into(), "block");
        println!("  {name}: {state}, {blocks}, {}, {}{span}", counted(records, "record"), counted(bytes, "byte"));
    }
    for missing in store.readers.iter().flat_map(Reader::missing) {
        println!("  {}", missing_text(missing));
    }
    for (stream, groups) in streams {
        let StreamInfo { key, data_records, late_fills, mark_records, sequences, .. } = stream;
        let span = sequences.map_or("no data".into(), |(first, last)| format!("sequence numbers {first} .. {last}"));
        let (records, marks) = (counted(*data_records, "record"), counted(*mark_records, "event"));
        let absent = match totals::absent(stream) {
            0 => String::new(),
            absent => format!(", {absent} absent"),
        };
        let groups = groups.sides().fold(String::new(), |text, (side, group)| format!("{text}, {side} {group}"));
        println!("  {key}: {records} ({late_fills} late), {span}{absent}, {marks}{groups}");
    }
    totals::print_unplaced(&store.streams);
}

fn as_json(
    path: &Path,
    store: &WholeStore,
    streams: &[(&StreamInfo, SideGroups)],
    damage: &[Damage],
) -> serde_json::Value {
    let segments = segments(store).map(|segment| {
        let (summary, times) = (&segment.summary, segment.summary.times());
        let last = (summary.blocks > 0).then_some(summary);
        json!({
            "file": segment.path, "number": segment.info.number, "uuid": uuid_text(&segment.info.uuid),
            "sealed": segment.sealed, "created_ns": segment.info.created_ns, "blocks": summary.blocks,
            "records": summary.records, "bytes": summary.bytes,
            "time_min_ns": times.map(|times| times.0), "time_max_ns": times.map(|times| times.1),
            "time_min": times.map(|times| time_text(times.0)), "time_max": times.map(|times| time_text(times.1)),
            "stamp_source": last.map(|block| block.stamp_source.name()),
            "clock_epoch": last.map(|block| block.clock_epoch), "tai_offset_s": last.map(|block| block.tai_offset_s),
        })
    });
    let streams = streams.iter().map(|(stream, groups)| {
        let groups: serde_json::Map<_, _> =
            groups.sides().map(|(side, group)| (side.to_string(), group.to_string().into())).collect();
        json!({
            "key": stream.key, "data_records": stream.data_records, "late_fills": stream.late_fills,
            "mark_records": stream.mark_records, "first_sequence": stream.sequences.map(|range| range.0),
            "last_sequence": stream.sequences.map(|range| range.1), "segments": stream.segments.len(),
            "absent": totals::absent(stream), "groups": groups,
        })
    });
    json!({
        "path": path, "live": store.is_live(), "parts": parts(path, store), "segments": segments.collect::<Vec<_>>(),
        "streams": streams.collect::<Vec<_>>(), "unplaced": totals::unplaced(&store.streams),
        "empty": of_all(store, Reader::empty),
        "copies": of_all(store, Reader::copies).iter().map(super::copy_json).collect::<Vec<_>>(),
        "missing": of_all(store, Reader::missing).iter().map(super::missing_json).collect::<Vec<_>>(),
        "damage": damage.iter().map(super::damage_json).collect::<Vec<_>>(),
    })
}
