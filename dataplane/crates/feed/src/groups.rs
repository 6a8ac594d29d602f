//! Numbers the multicast groups of a capture, in order of appearance.
//!
//! Many packets do not name their stream: only their group does.

use core::net::SocketAddr;

/// The place of each group.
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

    /// Each group with its place.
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
