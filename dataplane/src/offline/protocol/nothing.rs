//! The answer if a command found no feed: the content of the input, the likely cause, and what to try. This does not mean "no loss".

use std::path::Path;

pub use sluice_base::units::quoted;
use sluice_base::wire::framing::segment::{Protocol, SegmentError};
use sluice_base::wire::packet::PacketReason;
use sluice_capture::source::file::FileSource;
use sluice_feed::recognise::Sample;
use sluice_feed::seen::{Kind, Looks, Seen};
use sluice_runtime::metrics::fields::counted;

use super::Transport;
use crate::offline::capture_file::is_pipe;
use crate::offline::folder::any_capture;
use crate::offline::protocol;

const KINDS_NAMED: usize = 5;

/// The answer for one input without a feed.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Nothing {
    /// The file, or the interface.
    pub input: String,
    pub frames: u64,
    /// Its content, by number and kind.
    pub holds: Vec<String>,
    pub cause: String,
    /// The command to try.
    #[serde(rename = "try")]
    pub attempt: String,
}

impl Nothing {
    /// The answer of `sluice feed VERB` for `input`, which was read as `transport`. `samples` are some of its payloads.
    pub fn explain(seen: &Seen, samples: &[Sample], verb: &str, input: &str, transport: Transport) -> Nothing {
        let (cause, attempt) = cause(seen, samples, verb, input, transport);
        Nothing { input: input.to_string(), frames: seen.frames(), holds: seen.lines(KINDS_NAMED), cause, attempt }
    }

    /// Prints the answer on standard error.
    pub fn print(&self) {
        let holds = match self.frames {
            0 => "no frame at all".to_string(),
            frames => format!("{}: {}", counted(frames, "frame"), self.holds.join("; ")),
        };
        eprintln!("sluice: {}: no feed found, so losses are unknown. The input has {holds}", self.input);
        eprintln!("  likely cause: {}", self.cause);
        eprintln!("  try: {}", self.attempt);
    }
}

/// The likely cause, and the command to try.
fn cause(seen: &Seen, samples: &[Sample], verb: &str, file: &str, transport: Transport) -> (String, String) {
    let kinds = seen.kinds();
    if let Some(damaged) = kinds.is_empty().then(|| damaged_file(file)).flatten() {
        return damaged;
    }

    let (file, from) = match file.strip_prefix("interface ") {
        Some(interface) => (format!("--interface {interface}"), format!("-i {interface}")),
        None => (quoted(file), format!("-r {}", quoted(file))),
    };
    let from_pipe = file == "-";
    let look = |filter: &str| format!("tcpdump -c 5 -nn -X {from}{filter}");
    if let Some(bytes) = seen.cut_at() {
        let what = format!("the capture kept only the first {bytes} bytes of each frame (its snap length)");
        return (what, "tcpdump -s 0 -i INTERFACE -w FILE udp".into());
    }
    if let Some((protocol, flag)) = other_protocol(&kinds, transport) {
        return (format!("the feed is {protocol}"), format!("sluice feed {verb} --protocol {flag} {file}"));
    }
    let beside = |protocol: Protocol| {
        let unnumbered = |sample: &Sample| protocol.parse(&sample.payload).err() == Some(SegmentError::Unnumbered);
        !samples.is_empty() && samples.iter().all(unnumbered)
    };
    if let Some(protocol) = transport.fixed().filter(|protocol| beside(*protocol)) {
        let what = "they are not numbered: snapshots, or packets that were sent again";
        return (
            format!("these are {} packets, but {what}", protocol.name()),
            "the capture of the feed's other groups".into(),
        );
    }
    if let Some(names) = protocol::advice(samples) {
        let first = names.split(' ').next().unwrap_or_default();
        let what =
            if from_pipe { "a pipe needs --protocol, and its packets match" } else { "the packets probably are" };
        return (format!("{what} {names}"), format!("sluice feed {verb} --protocol {first} {file}"));
    }
    let (cause, attempt) = match kinds.first() {
        None => (
            "nothing was sent while the capture ran, or its filter matched nothing",
            "tcpdump -c 5 -nn -i INTERFACE udp".into(),
        ),
        Some((Kind::Unread(reason), _)) if *reason == PacketReason::Truncated as u8 => (
            "the capture kept only the first bytes of each frame (its snap length)",
            "tcpdump -s 0 -i INTERFACE -w FILE udp".into(),
        ),
        Some((Kind::Unread(reason), _)) if *reason == PacketReason::Fragment as u8 => {
            ("sluice does not join IP fragments: capture at a place without fragments", look(""))
        }
        Some((Kind::LinkType(_), _)) => {
            ("sluice cannot read this link type: capture on the network interface itself", format!("capinfos {file}"))
        }
        _ if kinds.iter().any(|(kind, _)| matches!(kind, Kind::Udp(..) | Kind::UdpElsewhere)) => (
            "this is not a feed, or sluice does not know its protocol; docs/feeds.md shows how to describe \
                 another; a capture with only heartbeats needs --protocol",
            look(" udp"),
        ),
        _ => ("feeds use UDP, but the capture has no UDP packet: use another interface or filter", look("")),
    };
    (cause.to_string(), attempt)
}

/// The cause and the command for an input whose first packet is damaged. Such a file does not show that nothing was sent.
fn damaged_file(input: &str) -> Option<(String, String)> {
    let file = any_capture(Path::new(input)).map_or(input.into(), |file| file.to_string_lossy().into_owned());
    let mut source = (!is_pipe(&file)).then(|| FileSource::open(&file))?.ok()?;
    source.next().ok()?;

    let damage = source.damage().first()?;
    let cause = format!("{file} is damaged at offset {}: {}", damage.offset, damage.what);
    Some((cause, format!("capinfos {}", quoted(&file))))
}

/// If the user named a protocol and the packets match another one: its name and its flag.
fn other_protocol(kinds: &[(Kind, u64)], transport: Transport) -> Option<(&'static str, &'static str)> {
    kinds.iter().find_map(|(kind, _)| match kind {
        Kind::Udp(_, Looks::MoldUdp64) if transport != Transport::Is(Protocol::MoldUdp64) => {
            Some(("MoldUDP64", "moldudp64"))
        }
        Kind::Udp(_, Looks::IexTp(_)) if transport != Transport::Is(Protocol::IexTp) => Some(("IEX-TP", "iex-tp")),
        _ => None,
    })
}
