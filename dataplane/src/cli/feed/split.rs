//! `sluice feed split`: creates side A and side B from one capture, with chosen losses and delays, and a list of the losses of each side.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use sluice_base::units::Side;
use sluice_base::wire::framing::cut;
use sluice_base::wire::framing::segment::Segment;
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::pcap::{PCAP_HEADER_BYTES, PcapWriter};
use sluice_capture::source::file::{FilePacket, FileSource};
use sluice_feed::channels::{Channels, Named, Origin, Survey};
use sluice_feed::split::{ExpectedLoss, SideSplit, SideTimestamps, Splitter, TRUTH_FORMAT};
use sluice_runtime::disk::output;
use sluice_runtime::disk::output::{Output, OutputError};
use sluice_runtime::metrics::fields::counted;
use sluice_runtime::values::{self, nanos};

use crate::appliance::output::remove_when_interrupted;
use crate::cli::input_flags::TrailerArg;
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::folder::CaptureList;
use crate::offline::inputs::{self, Merge, is_pipe};
use crate::offline::protocol::{self, Transport};
use crate::offline::segments::{Frames, probability};
use crate::offline::sides;

/// The command's name on its outputs.
const COMMAND: &str = "feed split";
/// The two sides' files.
const SIDES: [&str; 2] = ["a.pcap", "b.pcap"];
/// The file with the losses.
const TRUTH: &str = "truth.json";

/// Arguments of `sluice feed split`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The capture, or a folder of captures: pcap or pcapng, plain or compressed; `-` reads standard input.
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub file: String,
    /// The directory for a.pcap, b.pcap and truth.json. It is created if necessary. Earlier files of this command are replaced.
    #[arg(long = "out", alias = "out-dir", value_name = "DIR", value_parser = values::path_argument())]
    pub out_dir: PathBuf,
    /// Replace a.pcap, b.pcap and truth.json even if they are not earlier outputs of this command.
    #[arg(long)]
    pub force: bool,
    /// Probability that side A loses a packet: 0 to 1, or a percentage.
    #[arg(long, value_parser = probability, default_value = "0")]
    pub loss_a: f64,
    /// Probability that side B loses a packet.
    #[arg(long, value_parser = probability, default_value = "0")]
    pub loss_b: f64,
    /// Delay that is added to the timestamps of side A.
    #[arg(long, value_parser = nanos, default_value = "0")]
    pub delay_a: i64,
    /// Delay that is added to the timestamps of side B.
    #[arg(long, value_parser = nanos, default_value = "0")]
    pub delay_b: i64,
    /// Longest random delay that is added to each timestamp of side A. The packets keep their order, unless --reorder is given.
    #[arg(long, value_parser = nanos, default_value = "0")]
    pub jitter_a: i64,
    /// Longest random delay that is added to each timestamp of side B.
    #[arg(long, value_parser = nanos, default_value = "0")]
    pub jitter_b: i64,
    /// Side A loses every packet in this period, which counts from the first packet ("50s..60s").
    #[arg(long, value_name = "A..B", value_parser = values::duration_range)]
    pub silence_a: Option<(i64, i64)>,
    /// Side B loses every packet in this period, which counts from the first packet.
    #[arg(long, value_name = "A..B", value_parser = values::duration_range)]
    pub silence_b: Option<(i64, i64)>,
    /// Probability that a side delivers a packet twice.
    #[arg(long, value_parser = probability, default_value = "0")]
    pub duplicate: f64,
    /// Allow jitter to change the order of a side's packets.
    #[arg(long)]
    pub reorder: bool,
    /// Seed of all random values: the same seed gives the same files.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Print the content of truth.json as one JSON object instead of text.
    #[arg(long)]
    pub(crate) json: bool,
    /// The feed's protocol: a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]]. `auto` detects it from
    /// the first packets.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub protocol: Transport,
    /// The source of the capture times.
    #[command(flatten)]
    pub trailer: TrailerArg,
}

/// One packet for a side's file.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Delayed {
    stamp_ns: i64,
    /// Number of the packet, to keep the order of equal timestamps.
    number: u64,
    original_bytes: u32,
    data: Vec<u8>,
}

struct SideFile {
    path: PathBuf,
    writer: PcapWriter<Output>,
    /// With `--reorder`: packets that wait until no earlier timestamp can come. Otherwise, packets are written in their order.
    waiting: Option<BinaryHeap<Reverse<Delayed>>>,
    delay_ns: i64,
    numbered: u64,
}

pub fn run(args: Args) -> Outcome {
    let side = |loss, delay_ns, jitter_ns, silence_ns| SideSplit {
        silence_ns,
        loss,
        duplicate: args.duplicate,
        delay_ns,
        jitter_ns,
        reorder: args.reorder,
    };
    let sides = [
        side(args.loss_a, args.delay_a, args.jitter_a, args.silence_a),
        side(args.loss_b, args.delay_b, args.jitter_b, args.silence_b),
    ];
    let files = CaptureList::of_path(&args.file)?;
    let writer = output::Writer::new(COMMAND).force(args.force).earlier(&written_before);
    let writer = files.iter().fold(writer, output::Writer::input);
    let paths = [SIDES[0], SIDES[1], TRUTH].map(|name| args.out_dir.join(name));
    paths.iter().try_for_each(|path| writer.check(path))?;
    remove_when_interrupted(COMMAND)?;
    let protocol = protocol::settled(args.protocol, &files)?;
    protocol::print_others(protocol);
    let mut source = inputs::open_without_signals(&files, args.trailer.trailer)?;
    let mut channels = channels(&files, protocol)?;
    let made = std::fs::create_dir_all(&args.out_dir);
    made.map_err(|error| OutputError::Io { path: args.out_dir.clone(), error })?;
    let (a, b, mut truth_file) = (writer.open(&paths[0])?, writer.open(&paths[1])?, writer.open(&paths[2])?);
    let mut splitter = Splitter::new(args.seed, &sides);
    let mut destinations = BTreeSet::new();
    let by = (protocol, &mut channels);
    let (frames, written) = split(&mut source, &mut splitter, [a, b], &args, &mut destinations, by)?;
    let read = source.finish();
    let mut truth = splitter.truth();
    if let Some(protocol) = protocol.fixed().filter(|protocol| protocol.by_group() && is_pipe(&args.file)) {
        // The groups got their places as they came, but `feed arbitrate` orders them by address.
        let channel =
            |&(address, port)| channels.channel(Side::A, Origin::Group(SocketAddr::new(address, port)), protocol);
        let by_address: Vec<u16> = destinations.iter().map(channel).map(|channel| channel.number).collect();
        for stream in &mut truth.streams {
            stream.group = by_address.iter().position(|place| *place == stream.group).map_or(0, |at| at as u16);
        }
    }
    truth.destinations =
        destinations.iter().map(|&(address, port)| SocketAddr::new(address, port).to_string()).collect();
    let path = args.out_dir.join(TRUTH);
    let json = serde_json::to_string_pretty(&truth).expect("a truth is plain data");
    truth_file.write_all((json + "\n").as_bytes()).map_err(|error| truth_file.failed(error))?;
    for output in written.into_iter().chain([truth_file]) {
        output.finish()?;
    }
    match args.json {
        true => println!("{}", serde_json::to_string(&truth).expect("a truth is plain data")),
        false => print_summary(&frames, &truth, &path),
    }
    read.report_files();
    if frames.matched == 0 {
        let message = format!(
            "{}: {}: the sides are written, but {TRUTH} has no message; for a MoldUDP64 feed give --protocol moldudp64",
            args.file,
            frames.told()
        );
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    Ok(if read.complete() { Exit::Done } else { Exit::Damage })
}

fn print_summary(frames: &Frames, truth: &ExpectedLoss, path: &Path) {
    println!("{}", frames.told());
    for side in &truth.sides {
        println!(
            "side {}: {} written, {} dropped",
            side.side,
            counted(side.packets_written, "packet"),
            side.packets_dropped
        );
    }
    let residual: u64 = truth.streams.iter().map(|s| sluice_feed::intervals::count(&s.residual)).sum();
    let (streams, lost) = (counted(truth.streams.len() as u64, "stream"), counted(residual, "message"));
    println!("{streams}; {lost} lost on every side; truth in {}", path.display());
}

/// The channels of a capture, as `feed arbitrate` will find them. A pipe is not read for this.
fn channels(files: &CaptureList, protocol: Transport) -> Result<Channels, Failure> {
    let (mut survey, mut frames) = (Survey::default(), Frames::default());
    if !is_pipe(files.name()) {
        inputs::open_without_signals(files, None)?.run(|inputs::Packet { packet, .. }| {
            frames.datagram(packet.data, packet.link, protocol, false, |segment, view| {
                survey.note(Side::A, Origin::Group(view.to()), &segment, packet.capture_ns);
                Ok(())
            });
        });
    }
    sides::channels(survey, &Named::default(), protocol)
}

/// Whether a file without a mark is an output of this command: a truth file, or a side with as many packets as the truth file says.
fn written_before(path: &Path) -> bool {
    let truth = sluice_base::text_file::read(&path.with_file_name(TRUTH)).ok();
    let truth: Option<ExpectedLoss> = truth.and_then(|text| serde_json::from_str(&text).ok());
    let Some(truth) = truth.filter(|truth| truth.format == TRUTH_FORMAT) else { return false };
    let Some(side) = SIDES.iter().position(|name| path.ends_with(name)) else { return true };
    let as_ours = |bytes: &[u8]| {
        let link = bytes.get(20..22).map(|link| LinkType::from_value(u16::from_le_bytes([link[0], link[1]])));
        let header = link.and_then(|link| PcapWriter::new(Vec::new(), link).and_then(PcapWriter::finish).ok());
        header.is_some_and(|header| bytes == header)
    };
    let mut begin = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PCAP_HEADER_BYTES as u64).read_to_end(&mut begin));
    if read.is_err() || !as_ours(&begin) {
        return false;
    }
    let packets = || {
        let mut source = FileSource::open(path.to_str()?).ok()?;
        let mut packets = 0_u64;
        while source.next().ok()?.is_some() {
            packets += 1;
        }
        (source.damage_count() == 0).then_some(packets)
    };
    truth.sides.get(side).is_some_and(|side| packets() == Some(side.packets_written))
}

/// Writes the sides. Returns their files, which have no final names yet.
fn split(
    source: &mut Merge,
    splitter: &mut Splitter,
    outputs: [Output; 2],
    args: &Args,
    destinations: &mut BTreeSet<(IpAddr, u16)>,
    (protocol, channels): (Transport, &mut Channels),
) -> Result<(Frames, Vec<Output>), Failure> {
    let mut outputs = Some(outputs);
    let mut frames = Frames::default();
    let mut files: Option<(LinkType, Vec<SideFile>)> = None;
    let (mut copies, mut segments): ([SideTimestamps; 2], Vec<Segment<'static>>) = Default::default();
    source.advance();
    while let Some(packet) = source.head() {
        segments.clear();
        frames.datagram(packet.data, packet.link, protocol, false, |mut segment, view| {
            destinations.insert((view.dst, view.dst_port));
            let channel = channels.channel(Side::A, Origin::Group(view.to()), segment.session.protocol);
            segment.session = segment.session.in_group(channel.number);
            // The truth file needs only the numbers.
            segments.push(Segment { block: cut::blank(segment.block.len()), ..segment });
            Ok(())
        });
        splitter.split(packet.capture_ns, &segments, &mut copies);
        if let Some(outputs) = outputs.take() {
            files = Some((packet.link, begin_sides(outputs, packet.link, args)?));
        }
        let (link, files) = files.as_mut().expect("the first packet begins the sides");
        if *link != packet.link {
            let what = format!("packet {} has link type {:?}, those before {link:?}", packet.index, packet.link);
            return Err(Failure::usage(format!(
                "{}: {what}: a pcap file can have only one; write them to separate files first",
                args.file
            )));
        }
        for (file, copies) in files.iter_mut().zip(&copies) {
            file.take(&packet, copies)?;
        }
        source.advance();
    }
    let files = match (files, outputs) {
        (Some((_, files)), _) => files,
        (None, Some(outputs)) => begin_sides(outputs, LinkType::Ethernet, args)?,
        (None, None) => Vec::new(),
    };
    let written = files.into_iter().map(SideFile::finish).collect::<Result<_, _>>()?;
    Ok((frames, written))
}

fn begin_sides(outputs: [Output; 2], link: LinkType, args: &Args) -> Result<Vec<SideFile>, OutputError> {
    let begin = |(output, delay_ns): (Output, i64)| {
        let path = output.path().to_path_buf();
        let writer = PcapWriter::new(output, link).map_err(|error| OutputError::Io { path: path.clone(), error })?;
        let waiting = args.reorder.then(BinaryHeap::new);
        Ok(SideFile { path, writer, waiting, delay_ns, numbered: 0 })
    };
    outputs.into_iter().zip([args.delay_a, args.delay_b]).map(begin).collect()
}

impl SideFile {
    fn take(&mut self, packet: &FilePacket<'_>, copies: &SideTimestamps) -> Result<(), OutputError> {
        for stamp_ns in copies.iter().flatten() {
            let Some(waiting) = &mut self.waiting else {
                self.write(*stamp_ns, packet.original_bytes, packet.data)?;
                continue;
            };
            self.numbered += 1;
            waiting.push(Reverse(Delayed {
                stamp_ns: *stamp_ns,
                number: self.numbered,
                original_bytes: packet.original_bytes,
                data: packet.data.to_vec(),
            }));
        }
        self.write_until(packet.capture_ns.saturating_add(self.delay_ns))
    }

    fn write(&mut self, stamp_ns: i64, original_bytes: u32, data: &[u8]) -> Result<(), OutputError> {
        let written = self.writer.packet(stamp_ns, original_bytes, data);
        written.map_err(|error| OutputError::Io { path: self.path.clone(), error })
    }

    fn write_until(&mut self, stamp_ns: i64) -> Result<(), OutputError> {
        let due = |waiting: &mut BinaryHeap<Reverse<Delayed>>| {
            waiting.peek().is_some_and(|Reverse(next)| next.stamp_ns <= stamp_ns).then(|| waiting.pop()).flatten()
        };
        while let Some(Reverse(next)) = self.waiting.as_mut().and_then(due) {
            self.write(next.stamp_ns, next.original_bytes, &next.data)?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Output, OutputError> {
        self.write_until(i64::MAX)?;
        let path = self.path;
        self.writer.finish().map_err(|error| OutputError::Io { path, error })
    }
}
