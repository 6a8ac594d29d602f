//! Finds datagrams that were damaged on their way. A merge then takes the other side's copy.
//!
//! A tool that changes addresses makes all checksums wrong. So each path is judged by its own past.

use std::net::IpAddr;

use foldhash::HashMap;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::packet::checksum::{Checksum, Usual};
use sluice_base::wire::packet::trailer::{TapCheck, TrailerFormat};
use sluice_base::wire::packet::{self, LinkType, UdpView};
use sluice_base::wire::template::Untagged;

use crate::source::file::FilePacket;

/// The most paths that are checked.
const PATHS_MAX: usize = 1 << 14;
/// Most separate times with damaged packets. The last one then grows.
const BURSTS_MAX: usize = 1024;

/// A checksum, judged by the past of its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sum {
    /// Right, unfilled, or wrong since the path began.
    Usual,
    /// Wrong, although most earlier ones were right or unfilled. Or the frame reached a tap damaged.
    Damaged,
    /// Wrong for a long time, after right ones.
    Failing,
}

impl Sum {
    /// Whether a merge of files keeps the packet aside as unplaced. Without another line, a damaged packet is better than none.
    pub fn is_refused(self, has_other_line: bool) -> bool {
        self == Sum::Damaged && has_other_line
    }
}

struct PathPast {
    /// Its index in [`Checksums::usual`].
    place: u16,
    /// Its right checksums minus its wrong ones.
    balance: i8,
    /// The balance has been above 0.
    was_right: bool,
}

/// The packets that an import has kept with a wrong checksum: their number and their times, for each burst.
#[derive(Default)]
pub struct KeptDamaged(pub Vec<(u64, (i64, i64))>);

impl KeptDamaged {
    #[cold]
    pub fn note(&mut self, capture_ns: i64) {
        let is_full = self.0.len() == BURSTS_MAX;
        match self.0.last_mut() {
            Some((packets, times)) if is_full || capture_ns.abs_diff(times.1) <= NANOS_PER_SECOND as u64 => {
                *packets += 1;
                *times = (times.0.min(capture_ns), times.1.max(capture_ns));
            }
            _ => self.0.push((1, (capture_ns, capture_ns))),
        }
    }
}

/// The past of each path: an input, a source and a group.
pub struct Checksums {
    /// For each input.
    taps: Vec<Option<TapCheck>>,
    paths: HashMap<(usize, IpAddr, IpAddr), PathPast>,
    /// For each place, the checksums that leave its balance as it is.
    pub usual: Vec<Usual>,
}

impl Checksums {
    /// Takes the trailer of each input.
    pub fn new(trailers: impl IntoIterator<Item = Option<TrailerFormat>>) -> Checksums {
        Checksums {
            taps: trailers.into_iter().map(TapCheck::of).collect(),
            paths: HashMap::default(),
            usual: Vec::new(),
        }
    }

    /// Whether the frame reached a tap damaged, or has a wrong UDP checksum after right or unfilled ones of its path.
    #[inline]
    pub fn is_damaged(&mut self, input: usize, frame: &FilePacket<'_>) -> bool {
        self.of_frame(input, frame) != Sum::Usual
    }

    #[inline]
    pub fn of_frame(&mut self, input: usize, frame: &FilePacket<'_>) -> Sum {
        packet::udp(frame.data, frame.link)
            .map_or(Sum::Usual, |view| self.of_datagram(input, frame.data, frame.link, &view, frame.capture_ns))
    }

    #[inline]
    pub(super) fn of_datagram(
        &mut self,
        input: usize,
        frame: &[u8],
        link: LinkType,
        view: &UdpView<'_>,
        capture_ns: i64,
    ) -> Sum {
        let tap = self.taps.get_mut(input).and_then(Option::as_mut);
        let has_tap = tap.is_some();
        if tap.is_some_and(|tap| tap.is_damaged(frame, link, capture_ns)) {
            return Sum::Damaged;
        }
        let path = (input, view.src, view.dst);
        if self.paths.len() >= PATHS_MAX && !self.paths.contains_key(&path) {
            return Sum::Usual;
        }
        let past = self.paths.entry(path).or_insert_with(|| {
            self.usual.push(Usual::Nothing);
            PathPast { place: self.usual.len() as u16 - 1, balance: 0, was_right: false }
        });
        let is_right = Checksum::of(frame, view) != Checksum::Wrong;
        past.balance = past.balance.saturating_add(if is_right { 1 } else { -1 });
        past.was_right |= past.balance > 0;
        self.usual[usize::from(past.place)] = match past.balance {
            // The short paths read no trailer.
            _ if has_tap => Usual::Nothing,
            i8::MAX => Usual::NotWrong,
            i8::MIN if !past.was_right => Usual::Wrong,
            _ => Usual::Nothing,
        };
        match past.balance {
            _ if is_right || !past.was_right => Sum::Usual,
            0.. => Sum::Damaged,
            _ => Sum::Failing,
        }
    }

    /// The place of a frame's path.
    pub fn place(&self, input: usize, frame: &FilePacket<'_>) -> Option<u16> {
        let view = packet::udp(frame.data, frame.link).ok()?;
        self.paths.get(&(input, view.src, view.dst)).map(|past| past.place)
    }

    /// The place of a frame's path, if that has usual checksums.
    pub fn steady_place(&self, input: usize, frame: &FilePacket<'_>) -> Option<u16> {
        self.place(input, frame).filter(|place| self.usual[usize::from(*place)] != Usual::Nothing)
    }

    /// As [`Checksums::is_damaged`], but a usual Ethernet frame needs no look-up.
    #[inline(always)]
    pub fn is_damaged_at(&mut self, place: u16, input: usize, frame: &FilePacket<'_>) -> bool {
        let usual = self.usual[usize::from(place)];
        !Untagged::of(frame.data).is_some_and(|frame| usual.has_v4(frame.summed())) && self.is_damaged(input, frame)
    }
}
