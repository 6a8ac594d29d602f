//! Finds datagrams that were damaged on their way. A merge then takes the other side's copy.
//!
//! A tool that changes addresses makes all checksums wrong. So each path is judged by its own past.

use std::net::IpAddr;

use foldhash::HashMap;

use crate::capture::source::file::FilePacket;
use crate::wire::packet;
use crate::wire::packet::checksum::{Checksum, Usual};
use crate::wire::template::Untagged;

/// The most paths that are checked.
const PATHS_MAX: usize = 1 << 14;

/// The past of each path: an input, a source and a group.
#[derive(Default)]
pub struct Checksums {
    /// Its place, and its right checksums minus its wrong ones.
    paths: HashMap<(usize, IpAddr, IpAddr), (u16, i8)>,
    /// For each place, the checksums that leave this balance as it is.
    pub usual: Vec<Usual>,
}

impl Checksums {
    /// Whether the frame has a wrong UDP checksum, although most earlier ones of its path were right or unfilled.
    #[inline]
    pub fn is_damaged(&mut self, input: usize, frame: &FilePacket<'_>) -> bool {
        let Ok(view) = packet::udp(frame.data, frame.link) else { return false };
        let (path, is_right) = ((input, view.src, view.dst), Checksum::of(frame.data, &view) != Checksum::Wrong);
        if self.paths.len() >= PATHS_MAX && !self.paths.contains_key(&path) {
            return false;
        }
        let (place, balance) = self.paths.entry(path).or_insert_with(|| {
            self.usual.push(Usual::Nothing);
            (self.usual.len() as u16 - 1, 0)
        });
        *balance = balance.saturating_add(if is_right { 1 } else { -1 });
        self.usual[usize::from(*place)] = match *balance {
            i8::MAX => Usual::NotWrong,
            i8::MIN => Usual::Wrong,
            _ => Usual::Nothing,
        };
        !is_right && *balance >= 0
    }

    /// The place of a frame's path.
    pub fn place(&self, input: usize, frame: &FilePacket<'_>) -> Option<u16> {
        let view = packet::udp(frame.data, frame.link).ok()?;
        self.paths.get(&(input, view.src, view.dst)).map(|(place, _)| *place)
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
