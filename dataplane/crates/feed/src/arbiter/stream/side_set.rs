//! A set of sides.

use sluice_base::units::Side;

/// A set of sides, one bit each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::arbiter) struct SideSet(u8);

impl SideSet {
    pub(in crate::arbiter) fn first(sides: usize) -> SideSet {
        SideSet((1u16.wrapping_shl(sides as u32) - 1) as u8)
    }

    #[inline]
    pub(in crate::arbiter) fn has(self, side: Side) -> bool {
        self.0 >> side.0 & 1 == 1
    }

    pub(in crate::arbiter) fn insert(&mut self, side: Side) {
        self.0 |= 1 << side.0;
    }

    pub(in crate::arbiter) fn remove(&mut self, side: Side) {
        self.0 &= !(1 << side.0);
    }

    #[inline]
    pub(in crate::arbiter) fn without(self, other: SideSet) -> SideSet {
        SideSet(self.0 & !other.0)
    }

    #[inline]
    pub(in crate::arbiter) fn count(self) -> u32 {
        self.0.count_ones()
    }

    #[inline]
    pub(in crate::arbiter) fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[inline]
    pub(in crate::arbiter) fn iter(self) -> impl Iterator<Item = Side> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let side = Side(rest.trailing_zeros() as u8);
            (rest != 0).then(|| {
                rest &= rest - 1;
                side
            })
        })
    }
}
