//! `sluice feed play`: sends the frames of a capture on an interface.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::net::packet_socket;
use sluice_base::sys::net::packet_socket::{Frames, Pace, PacketSender, Played, play};
use sluice_base::sys::process::signal::{Signal, Signals};
use sluice_base::units::{NANOS_PER_MILLI, NANOS_PER_SECOND};
use sluice_base::wire::packet::{ETHERNET_BYTES, LinkType};
use sluice_capture::source::file::{FileSource, SourceError};
use sluice_runtime::values::{self, Span};

use crate::cli::{Exit, Failure, Outcome};
use crate::offline::folder::CaptureList;
use crate::offline::path_kind::Kind;
use crate::offline::styled_bar;

/// Most bytes of frames in memory. A full day of a feed fits. A larger capture must be cut first.
const FRAMES_BYTES_MAX: u64 = 16 << 30;
/// Time between two checks for signals, and two updates of the progress bar.
const LOOK_NS: i64 = 50 * NANOS_PER_MILLI;
/// A pause of at least this length is announced, so that the user knows why no frame comes.
const SILENCE_REPORTED_NS: i64 = 5 * NANOS_PER_SECOND;

/// A frame has 16 bits for its lane.
const LANES_MAX: usize = 1 << 16;

/// The Ethernet types of IPv4, IPv6, and the inner and the outer VLAN tag.
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const VLAN: u16 = 0x8100;
const OUTER_VLAN: u16 = 0x88a8;
const VLAN_TAG_BYTES: usize = 4;
const IPV6_HEADER_BYTES: usize = 40;

/// Arguments of `sluice feed play`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Captures to play, or their folders: pcap or pcapng, plain or compressed; `-` reads standard input. Several are merged by timestamp.
    #[arg(required = true, value_name = "FILE", value_parser = crate::cli::input_flags::local_text)]
    pub files: Vec<String>,
    /// Interface to send from. If you give several, the first file or folder is sent on the first interface, and so on. With a
    /// single file or folder, the interfaces that it has recorded are assigned in the same way.
    #[arg(long, value_name = "IF", required = true)]
    pub interface: Vec<String>,
    /// Frames a second for all interfaces together, such as 20k or 1.5m. Bursts have at most 32 frames.
    #[arg(long, value_parser = values::rate, value_name = "R", conflicts_with = "speed")]
    pub rate: Option<f64>,
    /// Play at this multiple of the capture's own speed (default: 1).
    #[arg(long, value_name = "X")]
    pub speed: Option<f64>,
    /// Send as fast as the interface can.
    #[arg(long, conflicts_with_all = ["rate", "speed"])]
    pub flat_out: bool,
    /// Shorten pauses of the capture to this length (for example 200ms).
    #[arg(long, value_parser = values::duration, value_name = "TIME", conflicts_with_all = ["rate", "flat_out"])]
    pub silence_max: Option<Span>,
    /// Also send from the interface of the default route.
    #[arg(long)]
    pub force: bool,
    /// Print the report as one JSON object.
    #[arg(long)]
    pub json: bool,
}

/// Frames that cannot be sent, by reason.
#[derive(Default)]
struct LeftOut {
    /// Damaged places of the files.
    damage: u64,
    not_ethernet: u64,
    cut: u64,
    unmapped: u64,
    /// Frames that are sent without the bytes behind their IP packet.
    shortened: u64,
    /// Link types of frames that are not Ethernet, by their number in capture files.
    links: BTreeMap<u16, u64>,
}

impl LeftOut {
    /// Why no frame can be sent, and what to do.
    fn reason(&self) -> String {
        let link = self.links.iter().max_by_key(|(_, count)| **count).map(|(link, _)| LinkType::from_value(*link));
        match (link, self.cut, self.unmapped) {
            (Some(LinkType::LinuxSll | LinkType::LinuxSll2), ..) => format!(
                "its {} frames were captured on the interface \"any\", which leaves out their Ethernet headers: capture on one interface (tcpdump -i eth0 -w FILE)",
                self.not_ethernet
            ),
            (Some(LinkType::Raw | LinkType::Null), ..) => format!(
                "its {} frames begin with the IP header, without Ethernet: capture on an Ethernet interface",
                self.not_ethernet
            ),
            (Some(LinkType::Ethernet), ..) => {
                format!("its {} frames are shorter than an Ethernet header", self.not_ethernet)
            }
            (Some(LinkType::Other(link)), ..) => {
                format!("its {} frames are not Ethernet, but of link type {link}", self.not_ethernet)
            }
            (None, 1.., _) => format!(
                "it has only the beginning of each of its {} frames: capture complete frames (tcpdump -s 0 -w FILE)",
                self.cut
            ),
            (None, _, 1..) => "its frames are from several interfaces: give --interface for each of them".into(),
            (None, ..) => "it has no frame".into(),
        }
    }
}

/// The first of these paths that is a store.
pub(super) fn store_among(files: &[String]) -> Option<&String> {
    files.iter().find(|file| {
        let path = std::path::Path::new(file);
        let may_be = path.is_dir() || crate::offline::own_files::is_segment(path);
        may_be && (sluice_store::has_parts(path) || Kind::of(path) == Some(Kind::Store))
    })
}

/// A store has messages, and no frames to send.
fn refuse_stores(files: &[String]) -> Result<(), Failure> {
    let Some(store) = store_among(files) else { return Ok(()) };
    let export = format!("sluice store export {} --out replay.pcap", crate::offline::protocol::nothing::quoted(store));
    Err(Failure::usage(format!(
        "{store} is a store, and feed play sends captures: run \"{export}\", then \"sluice feed play replay.pcap --interface NAME\""
    )))
}

pub fn run(args: Args) -> Outcome {
    refuse_stores(&args.files)?;
    let files = CaptureList::of(&args.files)?;
    let pace = pace(&args)?;
    let interfaces = args.interface.iter().map(|name| interface(name, args.force)).collect::<Result<Vec<_>, _>>()?;
    let open = |interface: &Interface| PacketSender::open(&interface.name, interface.index);
    let mut lanes = interfaces.iter().map(open).collect::<Result<Vec<_>, _>>().map_err(failure)?;
    let (frames, left_out) = load(&args, &files, &interfaces)?;
    if frames.is_empty() {
        let message = format!("feed play: {}: no frame that can be sent: {}", args.files.join(", "), left_out.reason());
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    for interface in interfaces.iter().filter(|interface| interface.up && !interface.carrier) {
        eprintln!(
            "sluice: feed play: {} has no link, so frames wait or are lost: \"ip link\" shows it",
            interface.name
        );
    }
    let before = dropped(&interfaces)?;
    let (played, finished) = send(&frames, &mut lanes, pace)?;
    let dropped = dropped(&interfaces)?.iter().zip(&before).map(|(after, before)| after - before).collect::<Vec<_>>();
    report(&args, &interfaces, &frames, &played, &dropped, &left_out, finished);
    let whole = left_out.damage == 0 && left_out.cut == 0 && played.too_long == 0 && finished;
    Ok(if whole { Exit::Done } else { Exit::Damage })
}

fn failure(error: packet_socket::SendError) -> Failure {
    Failure::host(format!("feed play: {error}"))
}

fn pace(args: &Args) -> Result<Pace, Failure> {
    match (args.flat_out, args.rate, args.speed) {
        (true, ..) => Ok(Pace::Flat),
        (_, Some(rate), _) => Ok(Pace::Rate(rate)),
        (_, _, speed) => {
            let speed = speed.unwrap_or(1.0);
            let right = speed.is_finite() && speed > 0.0;
            right.then_some(Pace::Stamps { speed }).ok_or_else(|| {
                Failure::usage(format!("feed play: --speed {speed}: give a number above 0, or use --flat-out"))
            })
        }
    }
}

fn interface(name: &str, force: bool) -> Result<Interface, Failure> {
    let interface = Interface::find(name).map_err(|error| Failure::host(format!("feed play: {error}")))?;
    if !force && interface.carries_default_route() {
        return Err(Failure::usage(format!(
            "feed play: interface {name:?} has the default route: the frames would go to this host's \
             normal network: use another interface, or add --force"
        )));
    }
    Ok(interface)
}

/// The interface of each file. `None`: the interfaces that the file has recorded decide.
fn interfaces_of(files: &CaptureList, interfaces: usize) -> Result<Vec<Option<usize>>, Failure> {
    let given = files.given().len();
    match () {
        () if interfaces == 1 => Ok(vec![Some(0); files.len()]),
        () if given == interfaces => Ok(files.origins().iter().copied().map(Some).collect()),
        () if files.len() == interfaces => Ok((0..interfaces).map(Some).collect()),
        () if given == 1 => Ok(vec![None; files.len()]),
        () => Err(Failure::usage(format!(
            "feed play: {given} files and {interfaces} interfaces: give one interface, or one for each file"
        ))),
    }
}

/// Loads all frames into memory first, so that reading does not delay them.
fn load(args: &Args, files: &CaptureList, senders: &[Interface]) -> Result<(Frames, LeftOut), Failure> {
    let interfaces = senders.len();
    let (mut frames, mut left_out) = (Frames::new(), LeftOut::default());

    // Each file has a lane for each of its interfaces until they are merged. This is the interface of each lane.
    let mut targets = Vec::new();
    for (file, target) in files.iter().zip(interfaces_of(files, interfaces)?) {
        let first = targets.len();
        targets.extend(target.map_or(0..interfaces, |target| target..target + 1).map(|target| target as u16));
        if targets.len() > LANES_MAX {
            return Err(Failure::usage(format!("feed play: more than {LANES_MAX} files: play a part of them")));
        }

        let lane = |recorded: u32| if target.is_some() { first } else { first + recorded as usize };
        let mtu = |lane: usize| targets.get(lane).map(|&target| senders[usize::from(target)].mtu as usize);
        match FileSource::open(file) {
            // A recorder leaves an empty file if no packet came.
            Err(SourceError::Empty { .. }) if files.len() > 1 => {}
            source => load_file(&mut source?, lane, mtu, &mut frames, &mut left_out)?,
        }
    }

    if files.len() > 1 {
        frames.merge_lanes();
    }
    frames.move_lanes(&targets);
    if let Some(silence) = args.silence_max {
        frames.shorten_silences(silence.nanos());
    }
    Ok((frames, left_out))
}

/// `mtu` is `None` for a lane without an interface.
fn load_file(
    source: &mut FileSource,
    lane: impl Fn(u32) -> usize,
    mtu: impl Fn(usize) -> Option<usize>,
    frames: &mut Frames,
    left_out: &mut LeftOut,
) -> Result<(), Failure> {
    while let Some(packet) = source.next()? {
        let lane = lane(packet.interface);
        if packet.link != LinkType::Ethernet || packet.data.len() < ETHERNET_BYTES {
            left_out.not_ethernet += 1;
            *left_out.links.entry(packet.link.value()).or_default() += 1;
        } else if packet.original_bytes as usize > packet.data.len() {
            left_out.cut += 1;
        } else if let Some(mtu) = mtu(lane) {
            let shortened = without_trailer(packet.data, mtu);
            left_out.shortened += u64::from(shortened.is_some());
            frames.push(lane as u16, packet.capture_ns, shortened.unwrap_or(packet.data));
        } else {
            left_out.unmapped += 1;
        }
        if frames.bytes() > FRAMES_BYTES_MAX {
            return Err(Failure::usage(format!(
                "feed play: {}: more than {} GiB of frames: cut it first, for example with \"editcap -r\"",
                source.name(),
                FRAMES_BYTES_MAX >> 30
            )));
        }
    }
    for damage in source.damage() {
        eprintln!("sluice: {}: damage at offset {}: {}", source.name(), damage.offset, damage.what);
    }
    left_out.damage += source.damage_count();
    Ok(())
}

/// The frame up to the end of its IP packet, if only the bytes behind that make it too long for the MTU.
///
/// Many recorders keep the Ethernet checksum, or add a trailer. Other frames keep those bytes, which can have a timestamp.
fn without_trailer(frame: &[u8], mtu: usize) -> Option<&[u8]> {
    let number_at = |at: usize| Some(u16::from_be_bytes(*frame.get(at..)?.first_chunk()?));
    let type_before = |at: usize| number_at(at - 2);

    // The kernel allows one VLAN tag beyond the MTU.
    let tag_bytes = if type_before(ETHERNET_BYTES)? == VLAN { VLAN_TAG_BYTES } else { 0 };
    let bytes_max = ETHERNET_BYTES + tag_bytes + mtu;
    if frame.len() <= bytes_max {
        return None;
    }

    let mut ip_at = ETHERNET_BYTES;
    while matches!(type_before(ip_at)?, VLAN | OUTER_VLAN) {
        ip_at += VLAN_TAG_BYTES;
    }
    let ip_bytes = match type_before(ip_at)? {
        IPV4 => usize::from(number_at(ip_at + 2)?),
        IPV6 => usize::from(number_at(ip_at + 4)?) + IPV6_HEADER_BYTES,
        _ => return None,
    };
    // A sender with segmentation offload records the length 0.
    let end = ip_at + ip_bytes;
    (ip_bytes > 0 && end <= bytes_max).then(|| &frame[..end])
}

/// Sends the frames. Returns whether all were sent before a signal came.
fn send(frames: &Frames, lanes: &mut [PacketSender], pace: Pace) -> Result<(Played, bool), Failure> {
    let signals = Signals::take().map_err(|error| Failure::host(format!("feed play: signalfd: {error}")))?;
    let bar = styled_bar(frames.len() as u64, "{bar:40} {pos}/{len} frames, {per_sec}, {eta} left");
    let (mut finished, mut looked_ns) = (true, clock::monotonic_ns());
    let mut reported = 0;
    let played = play(frames, lanes, pace, &mut |done| {
        if let Some(silence) = silence(frames, pace, done as usize).filter(|_| done > reported) {
            reported = done;
            bar.suspend(|| {
                eprintln!(
                    "sluice: feed play: pause of {silence}, as in the capture; --silence-max 1s shortens such pauses"
                );
            });
        }
        let now_ns = clock::monotonic_ns();
        if now_ns - looked_ns >= LOOK_NS {
            looked_ns = now_ns;
            bar.set_position(done);
            finished = !matches!(signals.wait(Duration::ZERO), Ok(Some(Signal::Stop)));
        }
        finished
    });
    bar.finish_and_clear();
    Ok((played.map_err(failure)?, finished))
}

/// The pause before the next frame in whole seconds, if it is long enough to announce.
fn silence(frames: &Frames, pace: Pace, next: usize) -> Option<Span> {
    let Pace::Stamps { speed } = pace else { return None };
    let silence_ns = (frames.silence_ns(next) as f64 / speed) as i64;
    (silence_ns >= SILENCE_REPORTED_NS).then(|| Span(Duration::from_secs((silence_ns / NANOS_PER_SECOND) as u64)))
}

/// Frames that each interface has dropped since it exists.
fn dropped(interfaces: &[Interface]) -> Result<Vec<u64>, Failure> {
    let read = |interface: &Interface| Ok(interface.statistics()?.tx_dropped);
    let read: Result<Vec<u64>, sluice_base::sys::net::interface::NicError> = interfaces.iter().map(read).collect();
    read.map_err(|error| Failure::host(format!("feed play: {error}")))
}

fn report(
    args: &Args,
    interfaces: &[Interface],
    frames: &Frames,
    played: &Played,
    dropped: &[u64],
    left_out: &LeftOut,
    finished: bool,
) {
    let seconds = played.elapsed_ns as f64 / NANOS_PER_SECOND as f64;
    let (sent, bytes): (u64, u64) = (played.sent.iter().sum(), played.bytes.iter().sum());
    let rate = sent as f64 / seconds.max(1e-9);
    if args.json {
        let interfaces = args.interface.iter().enumerate().map(|(lane, name)| {
            serde_json::json!({
                "interface": name, "sent": played.sent[lane], "bytes": played.bytes[lane],
                "dropped": dropped[lane],
            })
        });
        println!(
            "{}",
            serde_json::json!({
                "frames": frames.len(), "sent": sent, "bytes": bytes, "seconds": seconds,
                "frames_per_second": rate, "interfaces": interfaces.collect::<Vec<_>>(),
                "dropped": dropped.iter().sum::<u64>(), "too_long": played.too_long, "queue_full": played.full,
                "slipped_seconds": played.slipped_ns as f64 / NANOS_PER_SECOND as f64, "cut": left_out.cut,
                "not_ethernet": left_out.not_ethernet, "damage": left_out.damage, "unmapped": left_out.unmapped, "finished": finished,
            })
        );
        return;
    }
    println!("{sent} frames sent, {bytes} bytes, {seconds:.3} s, {rate:.0} frames/s");
    if args.interface.len() > 1 {
        for (lane, name) in args.interface.iter().enumerate() {
            println!("  {name}: {} frames, {} bytes", played.sent[lane], played.bytes[lane]);
        }
    }

    let narrowest = interfaces.iter().min_by_key(|interface| interface.mtu).map_or("", |interface| &interface.name);
    let too_long = format!(
        "frames left out: too long for the interface. The longest has {} bytes: run \"ip link set {narrowest} mtu {}\"",
        played.longest,
        (played.longest as usize).saturating_sub(ETHERNET_BYTES)
    );
    for (count, what) in [
        (dropped.iter().sum(), "frames that the interface dropped (its own counter)".to_string()),
        (played.too_long, too_long),
        (left_out.shortened, "frames sent without their recorded checksum or trailer, to fit the MTU".to_string()),
        (left_out.cut, "frames left out: the capture has only a part of them".to_string()),
        (left_out.not_ethernet, "frames left out: not Ethernet".to_string()),
        (left_out.unmapped, "frames left out: from other interfaces of the capture".to_string()),
        (
            played.slipped_ns as u64 / NANOS_PER_MILLI as u64,
            "ms late: the speed was too high for this host".to_string(),
        ),
    ] {
        if count > 0 {
            eprintln!("sluice: feed play: {count} {what}");
        }
    }
    if !finished {
        eprintln!("sluice: feed play: stopped by a signal, {} frames not sent", frames.len() as u64 - sent);
    }
}
