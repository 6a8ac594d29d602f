//! The encoding policy with the names and fields of earlier releases, for programs that call it.

use super::policy::{self, ChunkEncoding, EncoderLoad, LevelTracker};
pub use super::policy::{Policy, SourceRate, has_slack};

/// Full chunks of backlog from which on `Auto` sends a chunk raw.
const RAW_CHUNKS: u64 = 4;
/// Full chunks at the end of a ledger that are never sent raw because of a backlog.
const TAIL_CHUNKS: u64 = 16;

/// As [`EncoderLoad`], with three more fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Situation {
    /// Bytes that wait for the encoder with the shortest queue.
    pub waiting_bytes: u64,
    /// The part of them that waited before this turn of the source.
    pub carried_bytes: u64,
    /// Bytes that the source had ready in this turn or in the one before.
    pub ready_bytes: u64,
    /// Bytes of a full chunk.
    pub chunk_bytes: u64,
    /// Bytes of the ledger after this chunk, if known.
    pub left_bytes: Option<u64>,
    /// The source is full: its writer waits until it is read.
    pub holds_up: bool,
    /// The links are fast enough for raw chunks.
    pub slack: bool,
}

/// How a chunk is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Choice {
    /// Uncompressed.
    Raw,
    /// Uncompressed, because there is no time to compress it.
    Fallback,
    /// Compressed at this zstd level.
    Level(i32),
}

impl Situation {
    fn load(&self) -> EncoderLoad {
        let Situation { waiting_bytes, ready_bytes, chunk_bytes, slack, .. } = *self;
        EncoderLoad { waiting_bytes, ready_bytes, chunk_bytes, slack }
    }

    /// The choice of the earlier releases, from today's.
    fn choice(&self, policy: Policy, encoding: ChunkEncoding) -> Choice {
        let tail = self.left_bytes.is_some_and(|left| left < TAIL_CHUNKS * self.chunk_bytes);
        match encoding {
            ChunkEncoding::Raw => Choice::Raw,
            ChunkEncoding::Level(_) if self.holds_up => Choice::Fallback,
            ChunkEncoding::Level(_)
                if policy == Policy::Auto && self.carried_bytes >= RAW_CHUNKS * self.chunk_bytes && !tail =>
            {
                Choice::Raw
            }
            ChunkEncoding::Level(level) => Choice::Level(level),
        }
    }
}

/// As [`policy::choose`].
pub fn choose(policy: Policy, level: i32, situation: &Situation) -> Choice {
    situation.choice(policy, policy::choose(policy, level, &situation.load()))
}

/// As [`LevelTracker`].
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    policy: Policy,
    levels: LevelTracker,
}

impl Pace {
    /// Begins with the configured level.
    pub fn new(policy: Policy, level: i32) -> Pace {
        Pace { policy, levels: LevelTracker::new(policy, level) }
    }

    /// The level with which the next ledger begins.
    pub fn level(&self) -> i32 {
        self.levels.level()
    }

    /// Chooses the encoding of a chunk.
    pub fn choose(&mut self, situation: &Situation) -> Choice {
        situation.choice(self.policy, self.levels.choose(&situation.load()))
    }

    /// A ledger has ended.
    pub fn ledger(&mut self) {
        self.levels.ledger();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 262_144;
    const EASY: Situation = Situation {
        waiting_bytes: 0,
        carried_bytes: 0,
        ready_bytes: 0,
        chunk_bytes: CHUNK,
        left_bytes: None,
        holds_up: false,
        slack: false,
    };

    /// The cases that the earlier releases tested.
    #[test]
    fn the_choices_are_those_of_the_earlier_releases() {
        use Choice::{Fallback, Level, Raw};
        let auto = |halves: u64, left_chunks: Option<u64>| {
            let (bytes, left_bytes) = (halves * CHUNK / 2, left_chunks.map(|chunks| chunks * CHUNK));
            choose(Policy::Auto, 1, &Situation { waiting_bytes: bytes, carried_bytes: bytes, left_bytes, ..EASY })
        };
        for (halves, early, late) in [
            (0, Level(1), Level(1)),
            (1, Level(-1), Level(-1)),
            (2, Level(-3), Level(-3)),
            (7, Level(-7), Level(-7)),
            (8, Raw, Level(-7)),
            (32, Raw, Level(-7)),
        ] {
            assert_eq!((auto(halves, Some(40)), auto(halves, Some(15))), (early, late), "{halves} halves");
            assert_eq!(auto(halves, None), early, "the length of the ledger is unknown");
        }
        let full = Situation { ready_bytes: 4 * CHUNK, left_bytes: Some(0), holds_up: true, ..EASY };
        for (policy, choice) in [(Policy::Auto, Fallback), (Policy::Always, Fallback), (Policy::Never, Raw)] {
            assert_eq!(choose(policy, 1, &full), choice);
            assert_eq!(Pace::new(policy, 1).choose(&full), choice);
        }
        assert_eq!(choose(Policy::Auto, 1, &Situation { slack: true, ..full }), Raw, "links with slack come first");
    }
}
