//! Finds the multicast groups of a capture that carry the same stream.
//!
//! Many packets do not name their stream: only their group does. In a configuration, the position of a group in
//! its side's list names the stream. In a capture with several groups, equal packets show which groups are copies.

use core::net::SocketAddr;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::wire::framing::segment::{Segment, SegmentKind};

/// Numbers of a group that are remembered with what they carried.
const NUMBERS_MAX: usize = 4_096;

/// The stream of each group, by its place.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Groups {
    places: foldhash::HashMap<SocketAddr, u16>,
    recent: Option<(SocketAddr, u16)>,
    next: u16,
}

impl Groups {
    /// The place of a group; a new one gets the next free place.
    #[inline(always)]
    pub fn place(&mut self, to: SocketAddr) -> u16 {
        match &self.recent {
            Some((recent, place)) if *recent == to => *place,
            _ => self.find(to),
        }
    }

    fn of(streams: Vec<Vec<SocketAddr>>) -> Groups {
        let place = |at: usize| u16::try_from(at).unwrap_or(u16::MAX);
        let next = place(streams.len());
        let places =
            streams.into_iter().enumerate().flat_map(|(at, set)| set.into_iter().map(move |to| (to, place(at))));
        Groups { places: places.collect(), recent: None, next }
    }

    /// For each place in order of appearance the place in order of the addresses.
    pub fn sorted(&self) -> Vec<u16> {
        let mut places: Vec<(SocketAddr, u16)> = self.places.iter().map(|(to, place)| (*to, *place)).collect();
        places.sort_unstable();
        let mut sorted = vec![0; places.len()];
        for (at, (_, place)) in places.into_iter().enumerate() {
            sorted[usize::from(place)] = at as u16;
        }
        sorted
    }

    /// The stream of each place: groups that carried the same share one, and have the place of the first.
    pub fn joined(&self, carried: &Carried) -> impl Fn(u16) -> u16 + use<> {
        let streams = carried.streams();
        let mut stream_of: Vec<u16> = (0..self.next).collect();
        let mut places: Vec<(u16, SocketAddr)> = self.places.iter().map(|(to, place)| (*place, *to)).collect();
        places.sort_unstable();
        let mut first: HashMap<u16, u16> = HashMap::new();
        for (place, to) in places {
            if let Some(stream) = streams.places.get(&to) {
                stream_of[usize::from(place)] = *first.entry(*stream).or_insert(place);
            }
        }
        move |place| stream_of.get(usize::from(place)).copied().unwrap_or(place)
    }

    /// Each group with its place.
    #[cfg(feature = "cli")]
    pub(crate) fn places(&self) -> impl Iterator<Item = (SocketAddr, u16)> {
        self.places.iter().map(|(to, place)| (*to, *place))
    }

    fn find(&mut self, to: SocketAddr) -> u16 {
        let next = &mut self.next;
        let place = *self.places.entry(to).or_insert_with(|| {
            *next = next.saturating_add(1);
            *next - 1
        });
        self.recent = Some((to, place));
        place
    }
}

/// The packets of each group, to find groups with the same packets.
#[derive(Clone, Debug, Default)]
pub struct Carried {
    groups: Vec<(SocketAddr, HashMap<u64, u64>)>,
    recent: usize,
}

impl Carried {
    /// Notes one segment.
    pub fn note(&mut self, to: SocketAddr, segment: &Segment<'_>) {
        if segment.kind != SegmentKind::Data {
            return;
        }
        if self.groups.get(self.recent).is_none_or(|(known, _)| *known != to) {
            self.recent = self.groups.iter().position(|(known, _)| *known == to).unwrap_or_else(|| {
                self.groups.push((to, HashMap::new()));
                self.groups.len() - 1
            });
        }
        let numbers = &mut self.groups[self.recent].1;
        if numbers.len() < NUMBERS_MAX {
            let mut hasher = DefaultHasher::new();
            segment.block.hash(&mut hasher);
            numbers.insert(segment.first, hasher.finish());
        }
    }

    /// The stream of each group: groups that carried the same under the same numbers share one. Streams are in the order of their
    /// lowest address.
    pub fn streams(&self) -> Groups {
        Groups::of(self.sets())
    }

    /// Like [`Carried::streams`], for the two sides of a feed. If no group of one side has the packets of a group of the other side,
    /// the order of their addresses decides.
    pub fn streams_of(a: &Carried, b: &Carried) -> Groups {
        let mut both = a.clone();
        both.groups.extend(b.groups.iter().filter(|(to, _)| a.groups.iter().all(|(known, _)| known != to)).cloned());
        let mut sets = both.sets();
        let only = |side: &Carried, other: &Carried, set: &Vec<SocketAddr>| {
            let has = |side: &Carried, to: &SocketAddr| side.groups.iter().any(|(known, _)| known == to);
            set.iter().all(|to| has(side, to) && !has(other, to))
        };
        let of_a: Vec<usize> = (0..sets.len()).filter(|at| only(a, b, &sets[*at])).collect();
        let of_b: Vec<usize> = (0..sets.len()).filter(|at| only(b, a, &sets[*at])).collect();
        if of_a.len() == of_b.len() {
            for (a, b) in of_a.into_iter().zip(&of_b) {
                let set = std::mem::take(&mut sets[*b]);
                sets[a].extend(set);
            }
            sets.retain(|set| !set.is_empty());
        }
        Groups::of(sets)
    }

    fn sets(&self) -> Vec<Vec<SocketAddr>> {
        let mut groups: Vec<&(SocketAddr, HashMap<u64, u64>)> = self.groups.iter().collect();
        groups.sort_by_key(|(to, _)| *to);
        let mut sets: Vec<Vec<&(SocketAddr, HashMap<u64, u64>)>> = Vec::new();
        for group in groups {
            match sets.iter_mut().find(|set| set.iter().any(|other| same(&other.1, &group.1))) {
                Some(set) => set.push(group),
                None => sets.push(vec![group]),
            }
        }
        sets.into_iter().map(|set| set.into_iter().map(|(to, _)| *to).collect()).collect()
    }
}

/// Whether most of the numbers that both have carried the same.
fn same(a: &HashMap<u64, u64>, b: &HashMap<u64, u64>) -> bool {
    let both = a.iter().filter_map(|(number, carried)| b.get(number).map(|other| other == carried));
    let (alike, all) = both.fold((0, 0), |(alike, all), same| (alike + usize::from(same), all + 1));
    all > 0 && 2 * alike > all
}
