//! Chooses the links that a worker reads in a turn, so that many idle links cost a busy core almost nothing.

/// So few links are all read in each turn.
const FEW_LINKS: usize = 8;
/// How long a busy worker leaves an idle link alone. At 10 million items a second, an eighth of a default link fills in this time.
const ALL_EVERY_NS: i64 = 50_000;

/// While a worker finds items in each turn, it reads only the links that had some. A turn without items is followed by one that reads
/// all links. So no core sleeps while an item waits.
#[derive(Default)]
pub struct LinkPoller {
    active: Vec<usize>,
    /// When all links must be read again.
    all_at: i64,
}

impl LinkPoller {
    pub fn new(links: usize) -> LinkPoller {
        LinkPoller { active: Vec::with_capacity(links), all_at: i64::MIN }
    }

    /// Calls `take` for the chosen ones of `links`, and returns the sum of their items. `is_busy`: the worker has other work in this turn.
    #[inline(always)]
    pub fn visit(&mut self, links: usize, now: i64, is_busy: bool, mut take: impl FnMut(usize) -> usize) -> usize {
        let mut items = 0;
        if links > FEW_LINKS && now < self.all_at {
            self.active.iter().for_each(|&link| items += take(link));
        } else {
            self.active.clear();
            self.all_at = now + ALL_EVERY_NS;
            for link in 0..links {
                let taken = take(link);
                self.active.extend((taken > 0).then_some(link));
                items += taken;
            }
        }
        if items == 0 && !is_busy {
            self.all_at = i64::MIN;
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_link_is_read_after_a_turn_without_items_and_in_time_under_load() {
        let mut poller = LinkPoller::new(100);
        let mut read = |now, is_busy, with_items: &[usize]| {
            let mut read = 0;
            poller.visit(100, now, is_busy, |link| {
                read += 1;
                usize::from(with_items.contains(&link))
            });
            read
        };
        assert_eq!([read(0, false, &[7]), read(1, false, &[7, 8]), read(2, true, &[8])], [100, 1, 1]);
        assert_eq!([read(ALL_EVERY_NS, false, &[7, 8]), read(ALL_EVERY_NS + 1, false, &[9])], [100, 2]);
        assert_eq!(read(ALL_EVERY_NS + 2, false, &[9]), 100);
    }
}
