//! Finds capture files whose clock is not UTC, by the times at which the venue has sent their packets.
//!
//! Never does: change a time. A slow network looks the same as a late clock, so only the user can decide.

use std::time::Duration;

use sluice_base::units::{NANOS_PER_SECOND, counted};
use sluice_base::wire::framing::segment::{Protocol, Segment};
use sluice_base::wire::packet;
use sluice_capture::source::file::FilePacket;
use sluice_feed::itch::{Message, NewYorkClock};

use super::protocol::Transport;

const HOUR_NS: i64 = 3_600 * NANOS_PER_SECOND;
/// No network delays all packets of a file by more than this, and no venue's clock is so far off.
const DISTANCE_NS_MAX: i64 = NANOS_PER_SECOND;
/// Single packets can have an old send time, such as resent ones.
const WITNESSES_MIN: u64 = 3;
/// TAI minus UTC in seconds, from each Unix time on (IERS Bulletin C): 2009-01-01, 2012-07-01, 2015-07-01 and 2017-01-01.
const TAI_OFFSETS: [(i64, i64); 4] =
    [(1_230_768_000, 34), (1_341_100_800, 35), (1_435_708_800, 36), (1_483_228_800, 37)];

/// The capture time minus the send time, for a sample of one file's packets.
pub(super) struct FileClock {
    protocol: Transport,
    witnesses: u64,
    lowest_ns: i64,
    highest_ns: i64,
    sent_ns: i64,
}

/// A file on another clock.
#[derive(Clone, Debug)]
pub(super) struct OtherClock {
    file: String,
    /// Its capture times are so much later than the send times, on the fastest path.
    distance_ns: i64,
    /// The send time of one of its packets.
    sent_ns: i64,
}

impl FileClock {
    pub fn new(protocol: Transport) -> FileClock {
        FileClock { protocol, witnesses: 0, lowest_ns: i64::MAX, highest_ns: i64::MIN, sent_ns: 0 }
    }

    pub fn note(&mut self, frame: &FilePacket<'_>) {
        let Some(sent_ns) = self.send_time(frame) else { return };
        let distance_ns = frame.capture_ns.saturating_sub(sent_ns);

        self.witnesses += 1;
        self.lowest_ns = self.lowest_ns.min(distance_ns);
        self.highest_ns = self.highest_ns.max(distance_ns);
        self.sent_ns = sent_ns;
    }

    fn send_time(&self, frame: &FilePacket<'_>) -> Option<i64> {
        let view = packet::udp(frame.data, frame.link).ok().filter(|view| !self.protocol.leaves_out(view))?;
        let segment = self.protocol.of(view.payload)?.parse(view.payload).ok().filter(|_| frame.stamped)?;
        // A sender without a clock writes 0.
        segment.send_ns.or_else(|| itch_time(&segment, frame.capture_ns)).filter(|ns| *ns > 0)
    }

    /// `None` if the clock agrees with the venue's, or if the packets have no send times.
    pub fn finish(self, file: &str) -> Option<OtherClock> {
        let is_far = self.lowest_ns > DISTANCE_NS_MAX || self.highest_ns < -DISTANCE_NS_MAX;
        (is_far && self.witnesses >= WITNESSES_MIN).then(|| OtherClock {
            file: file.into(),
            distance_ns: self.lowest_ns,
            sent_ns: self.sent_ns,
        })
    }
}

/// MoldUDP64 has no send time, but each message of ITCH 5.0 has the time of day in New York.
fn itch_time(segment: &Segment<'_>, capture_ns: i64) -> Option<i64> {
    let body = segment.messages().last().filter(|_| segment.session.protocol == Protocol::MoldUdp64)?;
    let time_of_day_ns = Message::read(body).ok()?.time_of_day_ns();
    let near = |ns: i64| {
        let mut clock = NewYorkClock::default();
        clock.set(Some(ns));
        clock.utc_ns(time_of_day_ns)
    };

    // A time of day that is far from the capture time has no known date, unless the distance is that of a time zone.
    let in_zone = |hours: i64| {
        let utc_ns = capture_ns.saturating_sub(hours * HOUR_NS);
        near(utc_ns).filter(|sent_ns| sent_ns.abs_diff(utc_ns) < DISTANCE_NS_MAX as u64)
    };
    near(capture_ns).or_else(|| (-12..12).find_map(in_zone))
}

impl OtherClock {
    /// The usual reason for such a distance.
    fn cause(&self) -> Option<&'static str> {
        let is_near = |ns: i64| self.distance_ns.abs_diff(ns) < DISTANCE_NS_MAX as u64 / 2;

        let tai = TAI_OFFSETS.iter().rfind(|(since_s, _)| *since_s <= self.sent_ns / NANOS_PER_SECOND);
        if tai.is_some_and(|(_, offset_s)| is_near(offset_s * NANOS_PER_SECOND)) {
            return Some("This is the distance from UTC to TAI, which hardware timestamps often use. ");
        }
        let is_zone = (-12..=14).any(|hours| is_near(hours * HOUR_NS));
        is_zone.then_some("These are whole hours, so the recorder may have written its local time. ")
    }
}

/// One warning for all such files of an input.
pub(super) fn warning(clocks: &[OtherClock]) -> Option<String> {
    let (first, more) = clocks.split_first()?;
    let is_alike = |other: &OtherClock| other.distance_ns.abs_diff(first.distance_ns) < DISTANCE_NS_MAX as u64;

    let others = match more.len() as u64 {
        0 => String::new(),
        count if more.iter().all(is_alike) => format!(" (also in {})", counted(count, "more file")),
        count => format!(" (and by other distances in {})", counted(count, "more file")),
    };
    let distance = match Duration::from_nanos(first.distance_ns.unsigned_abs()) {
        short if short.as_secs() < 1_000 => format!("{:.3} s", short.as_secs_f64()),
        long => humantime::format_duration(Duration::from_secs(long.as_secs_f64().round() as u64)).to_string(),
    };
    let direction = if first.distance_ns > 0 { "later" } else { "earlier" };

    Some(format!(
        "{}: the capture times are {distance} {direction} than the venue's send times{others}. {}sluice treats this clock as UTC, \
         so --time and --day are off by that much; \"editcap -t SECONDS\" shifts the times of a file",
        first.file,
        first.cause().unwrap_or_default(),
    ))
}
