//! Finds the packets of a feed in the frames of capture files, and counts every frame. All feed commands use this.

use std::collections::BTreeMap;

use indicatif::ProgressBar;

use super::protocol::Transport;
use crate::cli::styled_bar;
use crate::config::Trailer;
use crate::feed::recognise::Sample;
use crate::feed::seen::Seen;
use crate::metrics::fields::counted;
use crate::wire::framing::cut;
use crate::wire::framing::segment::Segment;
use crate::wire::packet::trailer::TrailerFaults;
use crate::wire::packet::{self, LinkType, PacketReason, UdpView};

/// Packets between two updates of the progress bar.
pub const PROGRESS_PACKETS: u64 = 4096;

/// `--trailer` of the feed commands.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct TrailerArg {
    /// Take the capture times that a tap or a switch wrote into the frames. A frame without one keeps the time of the file, and standard
    /// error reports their number.
    #[arg(long, value_enum, value_name = "DEVICE")]
    pub trailer: Option<Trailer>,
}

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
    /// The content of the input, until a packet of a feed was found.
    #[serde(skip)]
    pub seen: Seen,
    /// Some of its payloads, until a packet of a feed was found.
    #[serde(skip)]
    pub samples: Vec<Sample>,
}

/// Most payloads that are kept to detect a protocol.
const SAMPLES_KEPT: usize = 200;

impl Frames {
    /// Calls `take` with each packet of a feed in the frame. Counts the frame, or the reason why it has none. `take` can refuse a packet
    /// with a reason. With `cut`, `take` also gets packets whose messages were cut off by a snap length: their numbers are right, but their
    /// bodies are missing.
    #[inline]
    pub fn datagram<'a>(
        &mut self,
        frame: &'a [u8],
        link: LinkType,
        transport: Transport,
        cut: bool,
        mut take: impl FnMut(Segment<'a>, &UdpView<'a>) -> Result<(), &'static str>,
    ) {
        self.read += 1;
        let found = match packet::udp(frame, link) {
            Ok(view) => segments_of(&view, transport, &mut take),
            Err(PacketReason::Truncated) if cut => cut_segment(frame, link, transport, &mut take),
            Err(reason) => Err(reason.label()),
        };
        match found {
            Ok(()) => self.matched += 1,
            Err(reason) => self.skip(frame, link, reason),
        }
    }

    #[cold]
    fn skip(&mut self, frame: &[u8], link: LinkType, reason: &'static str) {
        *self.skipped.entry(reason).or_default() += 1;
        if self.matched > 0 {
            return;
        }
        self.seen.frame(frame, link);
        if let (true, Ok(view)) = (self.samples.len() < SAMPLES_KEPT, packet::udp(frame, link)) {
            self.samples.push(Sample::of(&view, 0));
        }
    }

    /// Adds the counters of another input.
    pub fn add(&mut self, other: &Frames) {
        self.read += other.read;
        self.matched += other.matched;
        for (reason, count) in &other.skipped {
            *self.skipped.entry(reason).or_default() += count;
        }
    }

    /// `12 of 15 frames have a packet of the feed (not_udp 3)`.
    pub fn told(&self) -> String {
        let skipped: Vec<String> = self.skipped.iter().map(|(reason, count)| format!("{reason} {count}")).collect();
        let why = if skipped.is_empty() { String::new() } else { format!(" ({})", skipped.join(", ")) };
        format!("{} of {} frames have a packet of the feed{why}", self.matched, self.read)
    }
}

/// All packets of the feed in a datagram. Returns an error only if none was taken.
#[inline]
fn segments_of<'a>(
    view: &UdpView<'a>,
    transport: Transport,
    take: &mut impl FnMut(Segment<'a>, &UdpView<'a>) -> Result<(), &'static str>,
) -> Result<(), &'static str> {
    let protocol = transport.of(view.payload).filter(|_| !transport.leaves_out(view)).ok_or(NOT_A_FEED)?;
    let mut found = Err(NOT_A_FEED);
    let mut rest = Some(view.payload);
    while let Some(payload) = rest {
        rest = protocol.next(payload);
        let taken = protocol.parse(payload).map_err(|error| error.label()).and_then(|segment| take(segment, view));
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
    let protocol = transport.of_cut(datagram.view.payload).ok_or(NOT_A_FEED)?;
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
