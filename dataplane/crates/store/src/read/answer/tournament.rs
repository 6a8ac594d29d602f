//! A tournament tree: it knows the least key among some numbered sources. Unlike a heap, it can change the key of any source.

/// The key of a source that has nothing.
const ABSENT: i128 = i128::MAX;

#[derive(Default)]
pub(super) struct Tournament {
    keys: Vec<i128>,
    /// For each node, the source with the least key below it. The root is 1, and the leaves begin at `keys.len()`.
    winners: Vec<u32>,
}

impl Tournament {
    /// No source has a key yet.
    pub fn new(sources: usize) -> Tournament {
        let leaves = sources.next_power_of_two();
        let mut winners = vec![0; leaves];
        winners.extend(0..leaves as u32);
        for node in (1..leaves).rev() {
            winners[node] = winners[2 * node];
        }
        Tournament { keys: vec![ABSENT; leaves], winners }
    }

    /// The same key again costs one comparison. The messages of a packet have one time.
    #[inline]
    pub fn set(&mut self, source: usize, key: Option<i128>) {
        let key = key.map_or(ABSENT, |key| key.min(ABSENT - 1));
        if std::mem::replace(&mut self.keys[source], key) == key {
            return;
        }

        let mut node = (self.keys.len() + source) / 2;
        while node > 0 {
            let (left, right) = (self.winners[2 * node], self.winners[2 * node + 1]);
            let is_right = self.keys[right as usize] < self.keys[left as usize];
            self.winners[node] = std::hint::select_unpredictable(is_right, right, left);
            node /= 2;
        }
    }

    /// The least key, if a source has one.
    #[inline]
    pub fn least(&self) -> Option<i128> {
        self.winner().map(|source| self.keys[source])
    }

    /// The source that wins without the winner, and its key.
    #[inline]
    pub fn second(&self) -> Option<(usize, i128)> {
        let path = std::iter::successors(Some(self.keys.len() + self.winner()?), |node| Some(node / 2));
        let beaten = path.take_while(|node| *node > 1).map(|node| self.winners[node ^ 1] as usize);
        let (key, source) = beaten.map(|source| (self.keys[source], source)).min()?;
        (key != ABSENT).then_some((source, key))
    }

    /// The first source with the least key.
    #[inline]
    pub fn winner(&self) -> Option<usize> {
        let source = *self.winners.get(1)? as usize;
        (self.keys[source] != ABSENT).then_some(source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_winner_is_that_of_a_plain_search() {
        for sources in [1, 2, 5, 33] {
            let mut tournament = Tournament::new(sources);
            let mut keys = vec![None; sources];
            for step in 0_u64..2_000 {
                let [source, key, ..] = xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes()).to_le_bytes();
                let source = usize::from(source) % sources;
                keys[source] = [None, None, Some(i128::MIN), Some(0), Some(i128::MAX)][usize::from(key) % 5];
                tournament.set(source, keys[source]);

                let present = (0..sources).filter(|&source| keys[source].is_some());
                assert_eq!(tournament.winner(), present.clone().min_by_key(|&source| keys[source]));
                let others = present.filter(|&source| Some(source) != tournament.winner());
                assert_eq!(tournament.second().unzip().0, others.min_by_key(|&source| keys[source]));
            }
        }
    }
}
