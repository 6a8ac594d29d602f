//! Finds the packets of a feed in the frames of capture files, and counts every frame. All feed commands use this.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use indicatif::ProgressBar;
use sluice_base::wire::framing::cut;
use sluice_base::wire::framing::segment::{Protocol, Segment, SegmentError};
use sluice_base::wire::packet::trailer::TrailerFaults;
use sluice_base::wire::packet::{self, LinkType, PacketReason, UdpView};
use sluice_feed::arbiter::unplaced::Reason;
use sluice_feed::channels::{is_routed_group, service};
use sluice_feed::recognise::Sample;
use sluice_feed::seen::{Kind, Seen};
use sluice_runtime::metrics::fields::counted;

use super::protocol::Transport;
use super::styled_bar;

/// Packets between two updates of the progress bar.
pub const PROGRESS_PACKETS: u64 = 4096;

/// Most sessions, and most runs of a session. A snapshot group begins a run with each loop, and 100,000 loops are a usual day.
pub const STREAMS_MAX: usize = 1 << 20;

/// Reports how many frames have no usable time of the device, and why.
pub fn print_trailer(file: &str, faults: &TrailerFaults) {
    if faults.frames() > 0 {
        let (frames, reason) = (counted(faults.frames(), "frame"), faults.reason());
        eprintln!("sluice: {file}: {frames} without the device's time: {reason}");
    }
}

/// A UDP payload that is not a packet of a known feed.
const NOT_A_FEED: &str = "not_a_feed";

/// Counters of the frames of one input. In the JSON reports, this is the `frames` object.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Frames {
    pub read: u64,
    /// Frames with a packet of a feed.
    pub matched: u64,
    /// The others, by reason.
    pub skipped: BTreeMap<&'static str, u64>,
    /// The content of these.
    #[serde(skip)]
    pub seen: Seen,
    /// Some of its payloads, until a packet of a feed was found.
    #[serde(skip)]
    pub samples: Vec<Sample>,
    /// By group: the skipped frames that are heartbeats without a number, as Cboe sends them outside its sessions.
    #[serde(skip)]
    pub idle: BTreeMap<SocketAddr, u64>,
}

/// Most payloads that are kept to detect a protocol.
const SAMPLES_KEPT: usize = 200;
/// With more groups, their heartbeats without a number are listed like other frames.
const IDLE_GROUPS_MAX: usize = 4_096;

impl Frames {
    /// Calls `take` with each packet of a feed in the frame. Counts the frame, or the reason why it has none. `take` can refuse a packet
    /// with a reason. With `cut`, `take` also gets packets whose messages were cut off by a snap length: their numbers are right, but their
    /// bodies are missing.
    ///
    /// Returns why the frame must be kept whole if it went to a group of the feed: it has more than the packets that `take` got.
    #[inline(never)]
    pub fn datagram<'a>(
        &mut self,
        frame: &'a [u8],
        link: LinkType,
        transport: Transport,
        cut: bool,
        mut take: impl FnMut(Segment<'a>, &UdpView<'a>) -> Result<(), &'static str>,
    ) -> Option<Reason> {
        self.read += 1;
        let mut rest = None;
        let found = match packet::udp(frame, link) {
            Ok(view) => segments_of(&view, transport, &mut take, &mut rest).inspect_err(|&reason| {
                if rest.is_none() && reason == SegmentError::Unnumbered.label() && self.idle.len() < IDLE_GROUPS_MAX {
                    *self.idle.entry(view.to()).or_default() += 1;
                }
            }),
            Err(PacketReason::Truncated) if cut => {
                cut_segment(frame, link, transport, &mut take).inspect_err(|_| rest = Some(Reason::Cut))
            }
            Err(reason) => {
                rest = Reason::of_frame(reason);
                Err(reason.label())
            }
        };
        match found {
            Ok(()) => self.matched += 1,
            Err(reason) => self.skip(frame, link, reason),
        }
        rest
    }

    /// Counts frames of a [known path](super::known_paths).
    #[inline(always)]
    pub(crate) fn add_known(&mut self, frames: u64) {
        self.read += frames;
        self.matched += frames;
    }

    #[cold]
    fn skip(&mut self, frame: &[u8], link: LinkType, reason: &'static str) {
        *self.skipped.entry(reason).or_default() += 1;
        // A damaged frame is of the feed, and has its own line in the report.
        if reason == Reason::Checksum.label() {
            return;
        }
        self.seen.frame(frame, link);
        if self.matched > 0 {
            return;
        }
        if let (true, Ok(view)) = (self.samples.len() < SAMPLES_KEPT, packet::udp(frame, link))
            && !super::protocol::is_repeat(&self.samples, &view)
        {
            self.samples.push(Sample::of(&view, 0));
        }
    }

    /// Adds the counters of another input.
    pub fn add(&mut self, other: &Frames) {
        self.read += other.read;
        self.matched += other.matched;
        self.seen.add(&other.seen);
        other.idle.iter().for_each(|(group, count)| *self.idle.entry(*group).or_default() += count);
        for (reason, count) in &other.skipped {
            *self.skipped.entry(reason).or_default() += count;
        }
    }

    /// `12 of 15 frames have a packet of the feed (not_udp 3)`.
    pub fn told(&self) -> String {
        let skipped: Vec<String> = self.skipped.iter().map(|(reason, count)| format!("{reason} {count}")).collect();
        let why = if skipped.is_empty() { String::new() } else { format!(" ({})", skipped.join(", ")) };
        let verb = if self.read == 1 { "has" } else { "have" };
        format!("{} of {} {verb} a packet of the feed{why}", self.matched, counted(self.read, "frame"))
    }

    /// The frames without a packet of the feed, the most frequent kind first. The heartbeats of a group that `has_stream` are left out.
    pub fn left_out(&self, transport: Transport, has_stream: impl Fn(SocketAddr) -> bool) -> Vec<LeftOut> {
        let protocol = transport.fixed().map_or("iex-tp or moldudp64", Protocol::name);
        let left_out = |(kind, frames): (Kind, u64)| {
            let Kind::Udp(group, looks) = kind else {
                return LeftOut { group: None, frames, why: kind.to_string() };
            };
            let why = match (service(group.port()), transport) {
                (Some(service), _) => service.to_string(),
                (None, Transport::Found(_, others)) if others.contains(&group) => {
                    format!(
                        "the group does not match {protocol} ({looks}); --protocol {protocol} reads it all the same"
                    )
                }
                _ => format!("cut, without a number, or not {protocol} ({looks})"),
            };
            LeftOut { group: Some(group), frames, why }
        };
        let mut kinds = self.seen.kinds();
        let mut others = BTreeMap::<SocketAddr, u64>::new();
        for (kind, frames) in &kinds {
            if let Kind::Udp(group, _) = kind {
                *others.entry(*group).or_default() += frames;
            }
        }
        let is_idle = |group: &SocketAddr| self.idle.get(group) == others.get(group) && has_stream(*group);
        kinds.retain(|(kind, _)| !matches!(kind, Kind::Udp(group, _) if is_idle(group)));
        kinds.into_iter().map(left_out).collect()
    }
}

/// Frames of one group or kind that are in no stream.
#[derive(Clone, Debug, serde::Serialize)]
pub struct LeftOut {
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<SocketAddr>,
    frames: u64,
    why: String,
}

impl LeftOut {
    /// The multicast group, unless a usual service of a network has it.
    pub fn possible_feed(&self) -> Option<SocketAddr> {
        self.group.filter(|group| is_routed_group(group.ip()) && service(group.port()).is_none())
    }
}

/// Most lines about other traffic. Each multicast group has a line in any case.
const OTHERS_SHOWN: usize = 12;

/// Prints the lines on standard error. `of` names the input, and ends with a space.
pub fn print_left_out(of: &str, left_out: &[LeftOut]) {
    let is_group = |line: &&LeftOut| line.group.is_some_and(|group| is_routed_group(group.ip()));
    let (groups, others): (Vec<&LeftOut>, Vec<&LeftOut>) = left_out.iter().partition(is_group);
    let (others, more) = others.split_at(others.len().min(OTHERS_SHOWN));
    for LeftOut { group, frames, why } in groups.iter().chain(others) {
        let to = group.map_or(String::new(), |group| format!(" to {group}"));
        eprintln!("sluice: {of}{}{to} in no stream: {why}", counted(*frames, "frame"));
    }
    if !more.is_empty() {
        let frames = counted(more.iter().map(|line| line.frames).sum(), "frame");
        eprintln!(
            "sluice: {of}{frames} of {} in no stream (--json lists all)",
            counted(more.len() as u64, "more kind")
        );
    }
}

/// All packets of the feed in a datagram. Returns an error only if none was taken. Sets `rest` if the datagram has other bytes too.
#[inline]
fn segments_of<'a>(
    view: &UdpView<'a>,
    transport: Transport,
    take: &mut impl FnMut(Segment<'a>, &UdpView<'a>) -> Result<(), &'static str>,
    rest: &mut Option<Reason>,
) -> Result<(), &'static str> {
    let Some(protocol) = transport.of(view.payload).filter(|_| !transport.leaves_out(view)) else {
        *rest = Some(Reason::Misfit);
        return Err(NOT_A_FEED);
    };
    let mut found = Err(NOT_A_FEED);
    let mut next = Some(view.payload);
    while let Some(payload) = next {
        next = protocol.next(payload);
        let parsed = protocol.parse(payload);
        if let Some(reason) = Reason::of_packet(protocol, payload, &parsed) {
            *rest = rest.filter(|earlier| earlier.is_fault()).or(Some(reason));
        }
        let taken = parsed.map_err(|error| error.label()).and_then(|segment| take(segment, view));
        found = if taken.is_ok() || found.is_ok() { Ok(()) } else { taken };
    }
    found
}

/// The packet in a datagram that was not captured completely.
fn cut_segment<'a>(
    frame: &'a [u8],
    link: LinkType,
    transport: Transport,
    take: &mut impl FnMut(Segment<'a>, &UdpView<'a>) -> Result<(), &'static str>,
) -> Result<(), &'static str> {
    let datagram = packet::udp_or_cut(frame, link).map_err(|stop| stop.reason.label())?;
    let protocol =
        transport.of_cut(datagram.view.payload).filter(|_| !transport.leaves_out(&datagram.view)).ok_or(NOT_A_FEED)?;
    cut::segment(&datagram, protocol).map_err(|error| error.label()).and_then(|segment| take(segment, &datagram.view))
}

/// A progress bar for compressed bytes, only on a terminal.
pub fn progress_bar(total_bytes: Option<u64>) -> ProgressBar {
    total_bytes.map_or_else(ProgressBar::hidden, |total| styled_bar(total, "{bar:40} {bytes}/{total_bytes} {eta}"))
}

/// Reads a probability, 0 to 1, or a percentage (`2%`).
pub fn probability(text: &str) -> Result<f64, String> {
    let (number, scale) = text.strip_suffix('%').map_or((text, 1.0), |number| (number, 100.0));
    let read = number.trim().parse::<f64>();
    let value = read.map_err(|_| "not a number from 0 to 1; write for example 0.05 or 5%".to_string())? / scale;
    if (0.0..=1.0).contains(&value) { Ok(value) } else { Err(format!("{text} is not within 0 to 1 (or 0% to 100%)")) }
}

/// Prints rows as columns: the first aligned to the left, the others to the right.
pub fn print_rows(rows: &[Vec<String>]) {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    for row in rows {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, &width))| match column {
            0 => format!("{cell:<width$}"),
            _ => format!("{cell:>width$}"),
        });
        println!("{}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
}
