//! `sluice store info`: shows the segments, streams, and ranges of sequence and time of a store.

use std::path::PathBuf;

use serde_json::json;

use super::{failure, missing_text, print_damage, time_text, totals};
use crate::cli::{Exit, Failure, Outcome};
use crate::metrics::fields::counted;
use crate::store::segment_files::uuid_text;
use crate::store::segments::scan::ScanMode;
use crate::store::streams::groups::{self, SideGroups};
use crate::store::{Reader, SegmentSummary, StreamInfo, is_unplaced};
use crate::sys::file;
use crate::values::path_argument;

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
    // Unsealed segments are not checked completely: they can have gigabytes, and their last records are no damage yet.
    let depth = if file::is_locked(&args.path).unwrap_or(false) { ScanMode::Index } else { ScanMode::Full };
    let mut reader = Reader::open_with(&args.path, depth).map_err(failure)?;
    if let Some(line) = super::empty_text(reader.empty()).filter(|_| reader.segments().is_empty() && !reader.is_live())
    {
        return Err(Failure { message: format!("{}: {line}", args.path.display()), exit: Exit::NothingFound });
    }
    super::say_left_out(&reader);
    let groups = groups::of_streams(&mut reader);
    let streams: Vec<_> = reader.streams().iter().zip(groups).filter(|(stream, _)| !is_unplaced(&stream.key)).collect();
    if args.json {
        println!("{}", as_json(&reader, &streams));
    } else {
        as_text(&reader, &streams);
    }
    Ok(print_damage(reader.damage(), !args.json))
}

fn as_text(reader: &Reader, streams: &[(&StreamInfo, SideGroups)]) {
    let state = if reader.is_live() { ", being written" } else { "" };
    println!(
        "{}: {}, {}{state}",
        reader.path().display(),
        counted(reader.segments().len() as u64, "segment"),
        counted(streams.len() as u64, "stream")
    );
    for segment in reader.segments() {
        let SegmentSummary { blocks, records, bytes, .. } = segment.summary;
        let name =
            segment.path.file_name().map_or_else(|| segment.path.display().to_string(), |n| n.to_string_lossy().into());
        let state = if segment.sealed { "sealed" } else { "open" };
        let span = segment
            .summary
            .times()
            .map_or(String::new(), |(min, max)| format!(", {} .. {}", time_text(min), time_text(max)));
        let blocks = counted(blocks.into(), "block");
        println!("  {name}: {state}, {blocks}, {}, {}{span}", counted(records, "record"), counted(bytes, "byte"));
    }
    for missing in reader.missing() {
        println!("  {}", missing_text(missing));
    }
    for (stream, groups) in streams {
        let StreamInfo { key, data_records, late_fills, mark_records, sequences, .. } = stream;
        let span = sequences.map_or("no data".into(), |(first, last)| format!("sequences {first} .. {last}"));
        let (records, marks) = (counted(*data_records, "record"), counted(*mark_records, "mark"));
        let absent = match totals::absent(stream) {
            0 => String::new(),
            absent => format!(", {absent} absent"),
        };
        let groups = groups.sides().fold(String::new(), |text, (side, group)| format!("{text}, {side} {group}"));
        println!("  {key}: {records} ({late_fills} late), {span}{absent}, {marks}{groups}");
    }
    totals::print_unplaced(reader);
}

fn as_json(reader: &Reader, streams: &[(&StreamInfo, SideGroups)]) -> serde_json::Value {
    let segments = reader.segments().iter().map(|segment| {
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
        "path": reader.path(), "live": reader.is_live(), "segments": segments.collect::<Vec<_>>(),
        "streams": streams.collect::<Vec<_>>(), "unplaced": totals::unplaced(reader), "empty": reader.empty(),
        "copies": reader.copies().iter().map(super::copy_json).collect::<Vec<_>>(),
        "missing": reader.missing().iter().map(super::missing_json).collect::<Vec<_>>(),
        "damage": reader.damage().iter().map(super::damage_json).collect::<Vec<_>>(),
    })
}
