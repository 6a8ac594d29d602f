//! `sluice feed generate`: writes a generated session of a protocol as pcapng. The same flags give the same file.

use std::fs::File;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use sluice_base::units::{NANOS_PER_SECOND, SIDES_MAX, Side};
use sluice_base::wire::framing::segment;
use sluice_base::wire::framing::write::key_of;
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::pcap::{InterfaceName, PcapWriter, PcapngWriter};
use sluice_feed::generate::framed::Framed;
use sluice_feed::generate::{Generator, MESSAGES_PER_RUN_MIN, Product, Settings, SideAddresses};
use sluice_runtime::disk::output;
use sluice_runtime::disk::output::{Output, OutputError, Packing};
use sluice_runtime::metrics::fields::counted;
use sluice_runtime::values;

use crate::appliance::output::remove_when_interrupted;
use crate::cli::{Exit, Failure, Outcome};
use crate::offline::protocol::{self, Transport};
use crate::offline::styled_bar;

/// The command's name on its outputs.
const COMMAND: &str = "feed generate";

/// Packets between two updates of the progress bar.
const PROGRESS_PACKETS: u64 = 4_096;
/// Suffixes of capture formats that this command does not write.
const OTHER_KINDS: [&str; 8] = ["csv", "json", "jsonl", "parquet", "erf", "snoop", "tri", "txt"];
/// The names of the interfaces in the capture.
const INTERFACES: [&str; SIDES_MAX] = ["A", "B", "C", "D"];

/// Arguments of `sluice feed generate`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The protocol: `deep` or `tops` of IEX, a name that `sluice feed protocols` lists, or a file FILE.toml with a [[protocol]].
    #[arg(long, value_name = "NAME", value_parser = spoken)]
    pub protocol: Spoken,
    /// Exact number of messages in the session, such as 20k or 1.5m.
    #[arg(long, value_parser = messages, value_name = "N")]
    pub messages: u64,
    /// Seed of all random values: the same seed gives the same file.
    #[arg(long, default_value_t = 1, value_name = "S")]
    pub seed: u64,
    /// Number of restarts in the session. After a pause, the sequence numbers and offsets restart with the same session id.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub restarts: u32,
    /// The output file: pcapng, or pcap if its name ends in .pcap; compressed if it ends in .gz or .zst. `-` is standard output.
    #[arg(long, value_name = "FILE", value_parser = values::path_argument())]
    pub out: PathBuf,
    /// Replace --out even if it is not an earlier output of this command.
    #[arg(long)]
    pub force: bool,
    /// Packets per second while trading, in the time of the session, such as 20k or 1.5m.
    #[arg(long, default_value = "20k", value_parser = rate, value_name = "R")]
    pub rate: u64,
    /// Time of the first packet, UTC.
    #[arg(long, default_value = "2024-03-15T13:29:50Z", value_parser = time, value_name = "TIME")]
    pub start: i64,
    /// Session id, decimal or 0x….
    #[arg(long, default_value = "0x4b210000", value_parser = number, value_name = "ID")]
    pub session: u32,
    /// Channel.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub channel: u32,
    /// Average number of packets between two pauses; 0 for no pause.
    #[arg(long, default_value_t = 1_000, value_name = "PACKETS")]
    pub idle_every: u64,
    /// Number of sides (copies of the feed), each on its own interface in the file. 1 writes only side A.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub sides: u8,
    /// Destination groups, one for each side, IPv4 or IPv6 [default: 239.192.0.1, 239.192.0.2, …].
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub group: Vec<IpAddr>,
    /// Destination ports, one for each side [default: 10378].
    #[arg(long, value_delimiter = ',', value_name = "PORT")]
    pub port: Vec<u16>,
    /// Source addresses, one for each side [default: 198.51.100.1, 198.51.100.2, …; for IPv6 groups 2001:db8::1, 2001:db8::2, …].
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub source: Vec<IpAddr>,
    /// VLAN ids with which the frames are tagged, one for each side [default: no tag].
    #[arg(long, value_delimiter = ',', value_name = "ID", value_parser = clap::value_parser!(u16).range(1..=4094))]
    pub vlan: Vec<u16>,
    /// Print the result as one JSON object on standard output.
    #[arg(long)]
    pub json: bool,
}

/// `--protocol`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Spoken {
    /// A product of IEX, in its own protocol.
    Product(Product),
    /// The events of DEEP, in another protocol.
    Framing(segment::Protocol),
}

fn spoken(text: &str) -> Result<Spoken, String> {
    match text {
        "deep" => return Ok(Spoken::Product(Product::Deep)),
        "tops" => return Ok(Spoken::Product(Product::Tops)),
        _ => {}
    }
    match protocol::argument(text)? {
        Transport::Is(segment::Protocol::IexTp) => Ok(Spoken::Product(Product::Deep)),
        Transport::Is(protocol) | Transport::Found(protocol, _) => Ok(Spoken::Framing(protocol)),
        Transport::Auto => Err("write deep, tops, or the name of a protocol".into()),
    }
}

/// A number of messages, such as 20k or 1.5m.
fn messages(text: &str) -> Result<u64, String> {
    let least = MESSAGES_PER_RUN_MIN;
    let wrong = format!("write how many, at least {least} a run: for example \"{least}\", \"20k\" or \"1.5m\"");
    let messages = values::rate(text).map_err(|_| format!("\"{text}\" is not a count; {wrong}"))?;
    whole(text, messages)
}

/// A whole number of packets per second, such as 20k or 1.5m.
fn rate(text: &str) -> Result<u64, String> {
    whole(text, values::rate(text)?)
}

fn whole(text: &str, number: f64) -> Result<u64, String> {
    // Above 2^53, a float cannot have every whole number.
    let whole = number.fract() == 0.0 && number < (1u64 << 53) as f64;
    whole.then_some(number as u64).ok_or_else(|| format!("\"{text}\" is not a whole number"))
}

fn number(text: &str) -> Result<u32, String> {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u32::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.map_err(|error| format!("{error}: write a decimal number or 0x and hexadecimal digits, below 2^32"))
}

fn time(text: &str) -> Result<i64, String> {
    let time = values::time(text)?;
    if time < 0 { Err("a capture's timestamps begin at 1970".into()) } else { Ok(time) }
}

#[derive(Default)]
struct Written {
    packets: u64,
    heartbeats: u64,
    messages: u64,
    bytes: u64,
    runs: u32,
    first_ns: i64,
    last_ns: i64,
}

pub fn run(args: Args) -> Outcome {
    let generator =
        Generator::new(settings(&args)?).map_err(|error| Failure::usage(format!("feed generate: {error}")))?;
    let as_pcap = as_pcap(&args)?;
    remove_when_interrupted(COMMAND)?;
    let out = output::Writer::new(COMMAND).force(args.force).earlier(&written_before).open(&args.out)?;
    match write(generator, &args, out, as_pcap) {
        Ok(written) => report(&args, &written),
        // The reader has closed the pipe.
        Err(OutputError::Io { error, .. }) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => return Err(error.into()),
    }
    Ok(Exit::Done)
}

/// Whether the name is that of a pcap file.
fn as_pcap(args: &Args) -> Result<bool, Failure> {
    let refused = |what: &str| Err(Failure::usage(format!("{}: {what}", args.out.display())));
    match output::kind(&args.out).as_str() {
        "pcap" | "cap" | "dmp" if args.sides > 1 => refused(
            "a pcap file has no interfaces, so it cannot separate the sides: name it .pcapng, or give --sides 1",
        ),
        "pcap" | "cap" | "dmp" => Ok(true),
        kind if OTHER_KINDS.contains(&kind) => refused("this command writes captures: name it .pcapng or .pcap"),
        _ => Ok(false),
    }
}

/// Whether a pcapng file begins like those of this command: same program, same interfaces. For files without a mark.
fn written_before(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut begin = Vec::new();
    let read = match output::packing(path) {
        Ok(Packing::Gzip) => GzDecoder::new(file).take(1_024).read_to_end(&mut begin),
        _ => file.take(1_024).read_to_end(&mut begin),
    };
    // Packets follow the last interface.
    let same = |sides| {
        let header =
            PcapngWriter::new(Vec::new(), &interfaces(sides)).and_then(PcapngWriter::finish).unwrap_or_default();
        begin.strip_prefix(&header[..]).is_some_and(|packets| packets.starts_with(&6_u32.to_le_bytes()))
    };
    read.is_ok() && (1..=SIDES_MAX).any(same)
}

fn interfaces(sides: usize) -> Vec<InterfaceName<'static>> {
    INTERFACES.iter().take(sides).map(|name| InterfaceName { name, link: LinkType::Ethernet }).collect()
}

fn settings(args: &Args) -> Result<Settings, Failure> {
    let product = match args.protocol {
        Spoken::Product(product) => product,
        Spoken::Framing(_) => Product::Deep,
    };
    let given = [
        ("group", args.group.len()),
        ("port", args.port.len()),
        ("source", args.source.len()),
        ("vlan", args.vlan.len()),
    ];
    for (name, given) in given {
        if given > 1 && given != usize::from(args.sides) {
            let sides = args.sides;
            return Err(Failure::usage(format!(
                "feed generate: --{name} has {given} values for {sides} sides: give one, or one for each side"
            )));
        }
    }
    let sides = (0..args.sides).map(Side).map(|side| {
        let usual = SideAddresses::of(side);
        // One value counts for every side.
        let at = |given: usize| side.index().min(given.saturating_sub(1));
        let group = args.group.get(at(args.group.len())).copied().unwrap_or(usual.group);
        let source = if group.is_ipv6() { SideAddresses::source_v6(side) } else { usual.source };
        SideAddresses {
            source: args.source.get(at(args.source.len())).copied().unwrap_or(source),
            source_port: usual.source_port,
            group,
            port: args.port.get(at(args.port.len())).copied().unwrap_or(usual.port),
            vlan: args.vlan.get(at(args.vlan.len())).copied().unwrap_or(usual.vlan),
        }
    });
    Ok(Settings {
        rate: args.rate,
        start_ns: args.start,
        session: args.session,
        channel: args.channel,
        restarts: args.restarts,
        idle_every: args.idle_every,
        sides: sides.collect(),
        ..Settings::new(product, args.messages, args.seed)
    })
}

enum Capture {
    Pcap(PcapWriter<Output>),
    Pcapng(PcapngWriter<Output>),
}

/// Writes the session.
fn write(generator: Generator, args: &Args, out: Output, as_pcap: bool) -> Result<Written, OutputError> {
    let failed = |error| OutputError::Io { path: args.out.clone(), error };
    let mut writer = match as_pcap {
        true => Capture::Pcap(PcapWriter::new(out, LinkType::Ethernet).map_err(failed)?),
        false => Capture::Pcapng(PcapngWriter::new(out, &interfaces(args.sides.into())).map_err(failed)?),
    };
    let bar = styled_bar(args.messages, "{bar:40} {pos}/{len} messages, {eta} left");
    let mut written = Written::default();
    let mut put = |side: Side, capture_ns: i64, run: u32, count: u32, frame: &[u8]| {
        let frame_bytes = frame.len() as u32;
        match &mut writer {
            Capture::Pcap(writer) => writer.packet(capture_ns, frame_bytes, frame),
            Capture::Pcapng(writer) => writer.packet(u32::from(side.0), capture_ns, frame_bytes, frame),
        }
        .map_err(failed)?;
        if written.packets == 0 {
            written.first_ns = capture_ns;
        }
        written.last_ns = capture_ns;
        written.packets += 1;
        written.bytes += u64::from(frame_bytes);
        written.runs = run + 1;
        if side == Side::A {
            written.heartbeats += u64::from(count == 0);
            written.messages += u64::from(count);
        }
        if written.packets.is_multiple_of(PROGRESS_PACKETS) {
            bar.set_position(written.messages);
        }
        Ok(())
    };
    match args.protocol {
        Spoken::Product(_) => {
            let mut generator = generator;
            while let Some(packet) = generator.next_packet() {
                put(packet.side, packet.capture_ns, packet.run, packet.count.into(), packet.frame)?;
            }
        }
        Spoken::Framing(protocol) => {
            for packet in Framed::new(generator, protocol) {
                put(packet.side, packet.capture_ns, packet.run, packet.count, &packet.frame)?;
            }
        }
    }
    bar.finish_and_clear();
    let out = match writer {
        Capture::Pcap(writer) => writer.finish(),
        Capture::Pcapng(writer) => writer.finish(),
    };
    out.map_err(failed)?.finish()?;
    Ok(written)
}

fn report(args: &Args, written: &Written) {
    let seconds = (written.last_ns - written.first_ns) as f64 / NANOS_PER_SECOND as f64;
    if args.json {
        let report = serde_json::json!({
            "out": args.out, "packets": written.packets, "heartbeats": written.heartbeats,
            "messages": written.messages, "runs": written.runs, "sides": args.sides, "bytes": written.bytes,
            "seed": args.seed, "seconds": seconds,
        });
        // If the capture goes to standard output, the report goes to standard error.
        match args.out == Path::new("-") {
            true => eprintln!("{report}"),
            false => println!("{report}"),
        }
        return;
    }
    eprintln!(
        "{}: {}, {} and {} for each side, {}, {}, {} bytes of frames, {seconds:.1} s \
         of session time, seed {}",
        args.out.display(),
        counted(written.packets, "packet"),
        counted(written.messages, "message"),
        counted(written.heartbeats, "heartbeat"),
        counted(written.runs.into(), "run"),
        counted(args.sides.into(), "side"),
        written.bytes,
        args.seed
    );
    if let Spoken::Framing(protocol) = args.protocol
        && !key_of(protocol, args.channel, args.session).has_end_mark()
    {
        eprintln!("{} has no end mark, so only trading hours can prove that a day of it is complete", protocol.name());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_refused_as_a_count_with_its_least() {
        assert_eq!((messages("1.5k"), rate("20k")), (Ok(1_500), Ok(20_000)));
        for wrong in ["1x", "0", ""] {
            let message = messages(wrong).expect_err("no count");
            assert!(
                message.starts_with(&format!("\"{wrong}\" is not a count; write how many, at least 100 a run")),
                "{message}"
            );
        }
        assert_eq!(messages("1.5"), Err("\"1.5\" is not a whole number".into()));
        assert!(rate("1x").expect_err("no rate").contains("per second"));
    }
}
