//! `sluice feed gaps`: reports gaps, duplicates and reordering of every stream in capture files.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::ControlFlow;

use serde::Serialize;

use super::capture_file::FileDamage;
use super::inputs::{self, Inputs, Unread};
use super::interface as live;
use super::interface::{LiveArgs, LiveEvent, LiveReport};
use super::nothing::Nothing;
use super::protocol::{self, Transport};
use super::segments::{self, Frames, TrailerArg};
use super::sides::route;
use crate::capture::source::file::FilePacket;
use crate::cli::{Exit, Outcome};
use crate::config::Trailer;
use crate::feed::bursts::{Bursts, Peak};
use crate::feed::copies::{CopyGaps, CopyScanner, Route, SessionGaps, lost_on_all};
use crate::feed::gap::{GapScanner, GapSettings, StreamGaps};
use crate::feed::groups::{Carried, Groups};
use crate::feed::intervals::{self, Range};
use crate::metrics::fields::counted;
use crate::metrics::text;
use crate::units::CaptureClock;
use crate::wire::framing::segment::{Protocol, SegmentError};
use crate::wire::packet::trailer::TrailerFaults;
use crate::wire::packet::{LinkType, VLAN_NONE};

/// Most gap ranges of a stream in the table; `--json` has [`RANGES_MAX`].
const RANGES_TOLD: usize = 5;
/// Most streams in the table. If there are more, it shows those with the most losses.
const STREAMS_TOLD: usize = 20;
/// Most gap ranges of a stream in memory, 16 bytes each. A day with a bad connection has fewer. The numbers of gaps and of missing messages
/// are exact in any case.
const RANGES_MAX: usize = 1 << 22;

/// Arguments of `sluice feed gaps`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Captures of a feed: pcap or pcapng, plain or compressed; `-` reads standard input.
    ///
    /// Several files are read as one, in the order of their first timestamps. If the input has several copies of a feed, each copy has its
    /// own result. Gaps are no failure. The exit code is 0 with and without gaps, 3 if a part of the input was not read, and 6 if it has no
    /// feed.
    #[arg(value_name = "FILE", required_unless_present = "interface", conflicts_with_all = ["interface", "source", "groups", "bound", "promiscuous", "replace", "force"])]
    pub files: Vec<String>,
    /// A live capture instead of files.
    #[command(flatten)]
    pub live: LiveArgs,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub json: bool,
    /// How the feed numbers its packets: a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]]. `auto`
    /// finds it out from the first packets.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub protocol: Transport,
    /// Most messages that a packet may skip before a second one confirms it.
    #[arg(long, default_value_t = crate::feed::session_runs::JUMP_MAX_DEFAULT)]
    pub jump_max: u64,
    /// The source of the capture times.
    #[command(flatten)]
    pub trailer: TrailerArg,
}

/// The JSON report.
#[derive(Serialize)]
struct Report {
    streams: Vec<Stream>,
    /// Sessions with several copies in the input.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    copies: Vec<Copies>,
    frames: Frames,
    damage: Vec<FileDamage>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<Unread>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    interrupted: bool,
    /// The files in the order in which they were read, if this is another order.
    #[serde(skip_serializing_if = "Option::is_none")]
    read_order: Option<Vec<String>>,
    /// For each input without a feed, its content. Empty if any input has a feed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nothing_found: Vec<Nothing>,
    /// The highest load of each group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bursts: Vec<GroupBursts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    live: Option<LiveReport>,
}

/// The highest load of one group.
#[derive(Serialize)]
struct GroupBursts {
    group: String,
    peaks: [Peak; 2],
}

/// Most groups whose load is measured, 256 KiB each.
const BURSTS_MAX: usize = 64;

/// One stream, or one copy of it.
#[derive(Serialize)]
struct Stream {
    #[serde(flatten)]
    gaps: StreamGaps,
    /// The path of this copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    copy: Option<String>,
}

/// A session with several copies.
#[derive(Serialize)]
struct Copies {
    session: String,
    copies: Vec<String>,
    /// Messages that are missing in all copies.
    lost_on_all: u64,
    /// Their ranges, by run.
    gaps_on_all: Vec<(usize, Vec<Range>)>,
}

/// Collects the results while the frames are read.
struct Scan {
    scanner: CopyScanner,
    /// One for each file, or one for the interface.
    frames: Vec<Frames>,
    /// For files that cover the same time: the first file of each lane.
    lanes: HashMap<u32, usize>,
    protocol: Transport,
    groups: Groups,
    carried: Carried,
    bursts: Vec<(SocketAddr, Bursts)>,
}

impl Scan {
    fn packet(&mut self, packet: &FilePacket<'_>, file: usize, lane: u32) {
        let Scan { scanner, frames, lanes, groups, carried, bursts, .. } = self;
        let (mut messages, mut group) = (0, None);
        frames[file].datagram(packet.data, packet.link, self.protocol, true, |mut segment, view| {
            messages += segment.count;
            group = Some(SocketAddr::new(view.dst, view.dst_port));
            let route = route(view, packet.interface, lane);
            if lane > 0 || lanes.is_empty() {
                lanes.entry(lane).or_insert(file);
            }
            if segment.session.protocol.by_group() {
                let to = SocketAddr::new(view.dst, view.dst_port);
                segment.session = segment.session.in_group(groups.place(to));
                carried.note(to, &segment);
            }
            scanner.on_segment(&segment, &route, packet.capture_ns);
            Ok(())
        });
        if let (Some(group), true) = (group, packet.stamped) {
            if bursts.len() < BURSTS_MAX && bursts.iter().all(|(known, _)| *known != group) {
                bursts.push((group, Bursts::default()));
            }
            if let Some((_, bursts)) = bursts.iter_mut().find(|(known, _)| *known == group) {
                bursts.packet(packet.capture_ns, messages, packet.original_bytes);
            }
        }
    }

    fn live(&mut self, data: &[u8], link: LinkType, capture_ns: i64, clock: CaptureClock) {
        let (original_bytes, stamped, interface, section, index) = (data.len() as u32, true, 0, 0, 0);
        let packet = FilePacket { data, original_bytes, capture_ns, clock, stamped, interface, section, link, index };
        self.packet(&packet, 0, 0);
    }
}

pub fn run(args: Args) -> Outcome {
    let mut settings = GapSettings { gaps_max: RANGES_MAX, ..GapSettings::default() };
    settings.doubt.jump_max = args.jump_max;
    let frames = vec![Frames::default(); args.files.len().max(1)];
    let protocol = protocol::settled(args.protocol, &args.files)?;
    let mut scan = Scan {
        scanner: CopyScanner::new(settings),
        frames,
        lanes: HashMap::new(),
        protocol,
        groups: Groups::default(),
        carried: Carried::default(),
        bursts: Vec::new(),
    };
    let (mut live, mut read) = (None, Inputs::default());
    let mut names = args.files.clone();
    if let Some(interface) = &args.live.interface {
        names = vec![format!("interface {interface}")];
        let (trailer, mut faults) = (args.trailer.trailer.map(Trailer::format), TrailerFaults::default());
        live = Some(live::look(&args.live, &mut |seen| {
            if let LiveEvent::Frame { data, link, capture_ns } = seen {
                match trailer.map(|trailer| trailer.time(data, link, capture_ns)) {
                    Some(Ok(time_ns)) => scan.live(data, link, time_ns, CaptureClock::Device),
                    fault => {
                        fault.and_then(Result::err).into_iter().for_each(|fault| faults.add(fault));
                        scan.live(data, link, capture_ns, CaptureClock::Recorder);
                    }
                }
            }
            ControlFlow::Continue(())
        })?);
        segments::print_trailer(&names[0], &faults);
    } else {
        read = inputs::read_timed(&args.files, args.trailer.trailer, &mut |from| {
            scan.packet(&from.packet, from.file, from.lane)
        })?;
    }
    let Scan { mut scanner, frames, lanes, groups, carried, bursts, .. } = scan;
    let bursts = bursts.iter().map(|(group, bursts)| GroupBursts { group: group.to_string(), peaks: bursts.peaks() });
    let bursts: Vec<GroupBursts> = bursts.collect();
    scanner.finish();
    let label = |lane: u32| lanes.get(&lane).map_or(String::new(), |file| names[*file].clone());
    let (streams, copies) = streams(scanner.sessions_in(groups.joined(&carried)), &label);
    let mut total = Frames::default();
    frames.iter().for_each(|frames| total.add(frames));
    let empty: Vec<Nothing> = names
        .iter()
        .zip(&frames)
        .filter(|(name, frames)| frames.matched == 0 && read.unread.iter().all(|unread| unread.file != **name))
        .map(|(name, frames)| Nothing::explain(&frames.seen, &frames.samples, "gaps", name, protocol))
        .collect();
    let nothing_found = if total.matched == 0 { empty.clone() } else { Vec::new() };
    let report = Report {
        streams,
        copies,
        frames: total,
        damage: read.damage.clone(),
        unread: read.unread.clone(),
        interrupted: read.interrupted,
        read_order: read.reordered.clone(),
        nothing_found,
        bursts,
        live,
    };
    if args.json {
        println!("{}", serde_json::to_string(&report).expect("a report is plain data"));
    } else if report.frames.matched > 0 {
        print_table(&report);
    }
    if let Some(protocol) = protocol.fixed() {
        print_unfit(&report.frames, protocol);
    }
    let mut exit = read.report();
    exit = print_rejected(&scanner).unwrap_or(exit);
    if let Some(Exit::Damage) = report.live.as_ref().map(LiveReport::print_lost) {
        exit = Exit::Damage;
    }
    if report.frames.matched > 0 {
        for nothing in empty.iter().filter(|nothing| nothing.frames > 0) {
            eprintln!("sluice: {}: no feed in its {}", nothing.input, counted(nothing.frames, "frame"));
        }
        return Ok(exit);
    }
    empty.iter().for_each(Nothing::print);
    Ok(if exit == Exit::Done { Exit::NothingFound } else { exit })
}

/// One entry for each stream or copy, and the sessions with copies.
fn streams(sessions: Vec<SessionGaps>, file: &dyn Fn(u32) -> String) -> (Vec<Stream>, Vec<Copies>) {
    let (mut streams, mut several) = (Vec::new(), Vec::new());
    for session in sessions {
        if session.copies.is_empty() {
            let copy = session.group.map(|route| SocketAddr::new(route.destination, route.port).to_string());
            streams.extend(session.streams.into_iter().map(|gaps| Stream { gaps, copy: copy.clone() }));
            continue;
        }
        let labels = labels(&session.copies, file);
        let gaps_on_all = lost_on_all(&session.copies);
        several.push(Copies {
            session: match (session.streams.first(), session.group) {
                (Some(stream), Some(route)) => {
                    format!("{} at {}", stream.name, SocketAddr::new(route.destination, route.port))
                }
                (stream, _) => stream.map(|stream| stream.name.clone()).unwrap_or_default(),
            },
            copies: labels.clone(),
            lost_on_all: gaps_on_all.iter().map(|(_, gaps)| intervals::count(gaps)).sum(),
            gaps_on_all,
        });
        for (copy, label) in session.copies.into_iter().zip(labels) {
            streams.extend(copy.streams.into_iter().map(|gaps| Stream { gaps, copy: Some(label.clone()) }));
        }
    }
    (streams, several)
}

/// Names each copy by the parts in which they differ.
fn labels(copies: &[CopyGaps], file: &dyn Fn(u32) -> String) -> Vec<String> {
    let differs =
        |part: &dyn Fn(&Route) -> String| copies.iter().any(|copy| part(&copy.route) != part(&copies[0].route));
    let to = |route: &Route| std::net::SocketAddr::new(route.destination, route.port).to_string();
    let from = |route: &Route| format!("from {}", route.source);
    let vlan = |route: &Route| match route.vlan {
        VLAN_NONE => "no VLAN".to_string(),
        vlan => format!("VLAN {vlan}"),
    };
    let interface = |route: &Route| format!("interface {}", route.interface);
    let of_file = |route: &Route| file(route.file);
    // The group is the most useful part. The others are only added if the groups are the same.
    let unique =
        copies.iter().enumerate().all(|(at, copy)| copies[..at].iter().all(|c| to(&c.route) != to(&copy.route)));
    let parts: [&dyn Fn(&Route) -> String; 4] = [&from, &vlan, &interface, &of_file];
    let parts: Vec<_> = parts.into_iter().filter(|part| !unique && differs(part)).collect();
    let label = |copy: &CopyGaps| {
        let twin = (copy.twin > 0).then(|| format!("copy {}", copy.twin));
        let further = parts.iter().map(|part| part(&copy.route)).chain(twin);
        std::iter::once(to(&copy.route)).chain(further).collect::<Vec<_>>().join(", ")
    };
    copies.iter().map(label).collect()
}

fn print_table(report: &Report) {
    let heads = ["stream", "run", "segments", "heartbeats", "messages", "first", "last", "gaps", "lost"];
    let heads: Vec<&str> = heads.into_iter().chain(["duplicates", "reordered", "unconfirmed", "bytes lost"]).collect();
    let mut rows: Vec<Vec<String>> = vec![heads.iter().map(|head| head.to_string()).collect()];
    let many = report.streams.len() > STREAMS_TOLD;
    let found = |stream: &&Stream| {
        let StreamGaps { duplicates, reordered, unconfirmed, .. } = stream.gaps;
        !many || stream.gaps.lost() + duplicates + reordered + unconfirmed > 0
    };
    let mut listed: Vec<&Stream> = report.streams.iter().filter(found).collect();
    if many {
        listed.sort_by_key(|stream| std::cmp::Reverse(stream.gaps.lost()));
        listed.truncate(STREAMS_TOLD);
    }
    for Stream { gaps: stream, copy } in listed.iter().copied() {
        let name = copy.as_ref().map_or(stream.name.clone(), |copy| format!("{} at {copy}", stream.name));
        let numbers = [
            stream.run as u64,
            stream.segments,
            stream.heartbeats,
            stream.messages,
            stream.first_sequence,
            stream.last_sequence,
            stream.gap_count(),
            stream.lost(),
            stream.duplicates,
            stream.reordered,
            stream.unconfirmed,
            stream.bytes_lost,
        ];
        rows.push(std::iter::once(name).chain(numbers.iter().map(u64::to_string)).collect());
    }
    if rows.len() > 1 {
        super::segments::print_rows(&rows);
    }
    if many {
        let quiet = report.streams.iter().filter(|stream| !found(stream)).count();
        let (all, lost) = (report.streams.len(), report.streams.iter().map(|stream| stream.gaps.lost()).sum::<u64>());
        match quiet == all {
            true => println!("{all} streams: no message lost or repeated (--json lists all)"),
            false => println!(
                "{all} streams: {lost} messages lost; {quiet} streams lost and repeated nothing (--json lists all)"
            ),
        }
    }
    for Stream { gaps: stream, copy } in listed.into_iter().filter(|stream| !stream.gaps.gaps.is_empty()) {
        let at = copy.as_ref().map_or(String::new(), |copy| format!(" at {copy}"));
        let name = if stream.session.is_empty() { &stream.name } else { &stream.session };
        println!("{name} run {}{at}: lost {}", stream.run, told(stream));
    }
    for copies in &report.copies {
        let (count, lost) = (copies.copies.len(), counted(copies.lost_on_all, "message"));
        println!(
            "{}: the input has {count} copies, each with its own line; {lost} lost on all of them",
            copies.session
        );
    }
    let busiest = report.bursts.iter().max_by_key(|group| group.peaks[1].messages);
    if let Some(line) =
        busiest.and_then(|group| Some((group, text::burst(&serde_json::to_value(group.peaks[1]).ok()?)?)))
    {
        println!("{} to {}", line.1, line.0.group);
    }
    println!("{}", report.frames.told());
}

/// The first gaps of a stream, and where to find the others.
fn told(stream: &StreamGaps) -> String {
    let range = |range: &Range| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}–{}", range.first, range.last),
    };
    let listed: Vec<String> = stream.gaps.iter().take(RANGES_TOLD).map(range).collect();
    let (listed, more) = (listed.join(", "), stream.gap_count() - listed.len() as u64);
    match (more, stream.truncated) {
        (0, _) => listed,
        (_, false) => format!("{listed} and {more} more ranges (--json lists all)"),
        (_, true) => format!("{listed} and {more} more ranges (--json lists the last {})", stream.gaps.len()),
    }
}

/// If many packets do not match a description, reports what may be wrong with it.
fn print_unfit(frames: &Frames, protocol: Protocol) {
    let keys = [
        (SegmentError::Spans, "their messages do not fill the packet: check \"header\", \"count\" and \"messages\""),
        (SegmentError::Length, "their length field does not match the packet: check \"length\""),
        (SegmentError::Short, "they end before the sequence number: check \"sequence\" and \"channel\""),
    ];
    for (reason, why) in keys {
        let count = frames.skipped.get(reason.label()).copied().unwrap_or(0);
        if 20 * count > frames.read {
            eprintln!("sluice: {count} of {} packets do not fit {}: {why}", frames.read, protocol.name());
        }
    }
}

/// Reports on standard error which packets are in no stream. If there are too many streams, the report is incomplete.
fn print_rejected(scanner: &CopyScanner) -> Option<Exit> {
    let sum = |count: fn(&GapScanner) -> u64| scanner.scanners().map(count).sum::<u64>();
    let limit = sum(GapScanner::rejected_limit) + scanner.left_out();
    let rejected = [
        (sum(GapScanner::rejected_wild), "have an implausible number that no later packet confirmed (wild)"),
        (sum(GapScanner::rejected_overflow), "have a number that is too large (overflow)"),
        (limit, "belong to more than 4,096 streams, which is the limit (limit)"),
    ];
    for (count, why) in rejected.into_iter().filter(|(count, _)| *count > 0) {
        eprintln!("sluice: {count} packets left out: they {why}");
    }
    (limit > 0).then_some(Exit::Damage)
}
