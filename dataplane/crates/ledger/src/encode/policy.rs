//! Decides whether a chunk is compressed, and at which level. This depends on the configuration, the encoders' backlog, and the speed of
//! the subscribers' links.
//!
//! docs/decisions.md#compression-levels explains the numbers.

/// The configured compression.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// Chunks are compressed, unless the links are fast enough for raw chunks.
    #[default]
    Auto,
    /// Chunks are compressed, at a faster level while the encoders are behind.
    Always,
    /// Chunks are sent raw.
    Never,
}

/// The load at the moment when a chunk is ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EncoderLoad {
    /// Bytes that wait for the encoder with the shortest queue.
    pub waiting_bytes: u64,
    /// Bytes that the source had ready in this turn or in the one before, whichever is more. A core that keeps up finds less than a
    /// chunk.
    pub ready_bytes: u64,
    /// Bytes of a full chunk.
    pub chunk_bytes: u64,
    /// The links are fast enough for raw chunks of this ledger ([`has_slack`]).
    pub slack: bool,
}

/// How a chunk is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkEncoding {
    /// Uncompressed.
    Raw,
    /// Compressed at this zstd level.
    Level(i32),
}

/// The faster levels that replace the configured one, and from how many half chunks of backlog on. At 256 KiB a core of a slow host
/// compresses 1.9 GiB/s at level 1, 2.4 at −1, 2.8 at −3 and 3.3 at −7 (real metas).
const FASTER: [(u64, i32); 3] = [(1, -1), (2, -3), (3, -7)];

/// The number of steps in [`FASTER`] for this backlog.
fn steps_behind(load: &EncoderLoad) -> usize {
    let EncoderLoad { waiting_bytes, ready_bytes, chunk_bytes, .. } = *load;
    // While one chunk is compressed on the source's core, half a chunk arrives.
    let behind_bytes = waiting_bytes.saturating_add(ready_bytes.saturating_sub(chunk_bytes / 2));
    let halves = behind_bytes.saturating_mul(2) / chunk_bytes.max(1);
    FASTER.iter().take_while(|(from, _)| halves >= *from).count()
}

/// Chooses the encoding of a chunk: `level` or a faster one. A backlog never makes a chunk raw: on a link of 5 Gbit/s one raw chunk
/// takes as long as a core needs to compress six.
pub fn choose(policy: Policy, level: i32, load: &EncoderLoad) -> ChunkEncoding {
    match policy {
        Policy::Never => return ChunkEncoding::Raw,
        Policy::Auto if load.slack => return ChunkEncoding::Raw,
        Policy::Always | Policy::Auto => {}
    }
    let faster = steps_behind(load).checked_sub(1).map_or(level, |step| FASTER[step].1);
    ChunkEncoding::Level(level.min(faster))
}

/// The host is too slow for a level if more than one chunk in this many needed a faster one. The next ledger then begins one step faster.
/// A pause of the host of 1 ms delays 8 of 58 chunks, which is too few.
const HASTENED_ONE_IN: u32 = 4;
/// After this many ledgers without backlog a slower level is tried again. That is 20 s of the network's ledgers, so a level that is
/// too slow is used for 3 % of them.
const CALM_LEDGERS: u32 = 32;

/// Finds the level that keeps up with the source, from the ledgers before. A ledger that begins too slow is late before the backlog
/// shows it.
#[derive(Clone, Copy, Debug)]
pub struct LevelTracker {
    policy: Policy,
    level: i32,
    /// Steps of [`FASTER`] with which ledgers begin.
    steps: usize,
    chunks: u32,
    /// Chunks that needed more steps.
    faster: u32,
    /// Chunks that needed at least as many steps.
    pressed: u32,
    calm: u32,
}

impl LevelTracker {
    /// Begins with the configured level.
    pub fn new(policy: Policy, level: i32) -> LevelTracker {
        LevelTracker { policy, level, steps: 0, chunks: 0, faster: 0, pressed: 0, calm: 0 }
    }

    /// The level with which the next ledger begins.
    pub fn level(&self) -> i32 {
        self.steps.checked_sub(1).map_or(self.level, |step| self.level.min(FASTER[step].1))
    }

    /// Chooses the encoding of a chunk.
    pub fn choose(&mut self, load: &EncoderLoad) -> ChunkEncoding {
        // Chunks that are raw because the links are fast show nothing about the encoders.
        if self.policy != Policy::Auto || !load.slack {
            self.chunks += 1;
            let steps = steps_behind(load);
            self.faster += u32::from(steps > self.steps);
            self.pressed += u32::from(steps >= self.steps);
        }
        choose(self.policy, self.level(), load)
    }

    /// A ledger has ended: chooses the level of the next one.
    pub fn ledger(&mut self) {
        if self.chunks == 0 {
            return;
        }
        let many = self.chunks / HASTENED_ONE_IN;
        if self.faster > many {
            (self.steps, self.calm) = (self.steps + 1, 0);
        } else if self.pressed <= many {
            self.calm += 1;
        }
        if self.calm >= CALM_LEDGERS {
            (self.steps, self.calm) = (self.steps.saturating_sub(1), 0);
        }
        (self.chunks, self.faster, self.pressed) = (0, 0, 0);
    }
}

/// How much faster than the source the slowest live subscriber must be before chunks are sent raw. The margin is for other traffic on
/// the link and for errors of both rates.
const SLACK_TIMES: (u64, u64) = (3, 2);

/// Whether the links are fast enough for raw chunks. The slowest live subscriber must take bytes more than 1.5 times as fast as the source
/// writes them. Rates in bytes/s; the source's is 0 before its first ledger.
pub fn has_slack(live_subscribers: u32, slowest_rate: Option<u64>, source_rate: u64) -> bool {
    let (times, of) = SLACK_TIMES;
    let wide = |slowest: u64| slowest / times > source_rate / of;
    live_subscribers > 0 && source_rate > 0 && slowest_rate.is_some_and(wide)
}

/// Ledgers whose rates are stored.
const LEDGERS_REMEMBERED: usize = 8;

/// How fast the source wrote its last ledgers.
#[derive(Clone, Copy, Debug, Default)]
pub struct SourceRate {
    rates: [u64; LEDGERS_REMEMBERED],
    next: usize,
}

impl SourceRate {
    /// Adds a ledger of `bytes` that was written in `ns`.
    pub fn ledger(&mut self, bytes: u64, ns: i64) {
        let ns = u128::try_from(ns).unwrap_or(0).max(1);
        let rate = u128::from(bytes) * 1_000_000_000 / ns;
        self.rates[self.next] = u64::try_from(rate).unwrap_or(u64::MAX);
        self.next = (self.next + 1) % LEDGERS_REMEMBERED;
    }

    /// The rate of the fastest of these ledgers, bytes/s; 0 before the first.
    pub fn bytes_per_second(&self) -> u64 {
        self.rates.into_iter().max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 262_144;
    const EASY: EncoderLoad = EncoderLoad { waiting_bytes: 0, ready_bytes: 0, chunk_bytes: CHUNK, slack: false };

    #[test]
    fn the_level_follows_the_load() {
        for (halves, level) in [(0, 1), (1, -1), (2, -3), (3, -7), (32, -7)] {
            let load = EncoderLoad { waiting_bytes: halves * CHUNK / 2, ..EASY };
            assert_eq!(choose(Policy::Auto, 1, &load), ChunkEncoding::Level(level), "{halves} halves");
        }
        let tail = EncoderLoad { waiting_bytes: 40_000, ..EASY };
        assert_eq!(
            choose(Policy::Auto, 3, &tail),
            ChunkEncoding::Level(3),
            "the backlog is counted in bytes: the small chunks at the end are little"
        );
    }

    #[test]
    fn a_configured_level_is_only_made_faster() {
        let load = |waiting_bytes| EncoderLoad { waiting_bytes, ..EASY };
        assert_eq!(choose(Policy::Auto, -4, &load(0)), ChunkEncoding::Level(-4));
        assert_eq!(choose(Policy::Auto, -4, &load(CHUNK)), ChunkEncoding::Level(-4), "-3 would be slower");
        assert_eq!(choose(Policy::Auto, -4, &load(CHUNK * 3 / 2)), ChunkEncoding::Level(-7));
        assert_eq!(choose(Policy::Auto, 9, &load(CHUNK / 2)), ChunkEncoding::Level(-1));
    }

    #[test]
    fn the_configured_policy_decides() {
        let busy = EncoderLoad { waiting_bytes: u64::MAX, slack: true, ..EASY };
        assert_eq!(choose(Policy::Always, 2, &busy), ChunkEncoding::Level(-7), "compressed, at the fastest level");
        assert_eq!(choose(Policy::Always, 2, &EncoderLoad { waiting_bytes: 0, ..busy }), ChunkEncoding::Level(2));
        assert_eq!(
            choose(Policy::Never, 2, &EncoderLoad { waiting_bytes: 0, slack: false, ..busy }),
            ChunkEncoding::Raw
        );
        assert_eq!(choose(Policy::Auto, 2, &EncoderLoad { waiting_bytes: 0, ..busy }), ChunkEncoding::Raw, "slack");
    }

    #[test]
    fn links_have_slack_from_one_and_a_half_times_the_source() {
        for (live, slowest, source, slack) in [
            (1, Some(3_100), 2_000, true),
            (1, Some(2_990), 2_000, false),
            (0, Some(u64::MAX), 1, false),
            (5, None, 2_000, false),
            (5, Some(u64::MAX), 0, false),
            (1, Some(u64::MAX), u64::MAX, false),
        ] {
            assert_eq!(has_slack(live, slowest, source), slack, "{live} at {slowest:?} of {source}");
        }
    }

    #[test]
    fn the_rate_of_the_source_is_that_of_its_fastest_recent_ledger() {
        let mut rate = SourceRate::default();
        assert_eq!(rate.bytes_per_second(), 0);
        rate.ledger(1_000, 1_000_000_000);
        rate.ledger(1_000, 500_000_000);
        rate.ledger(1_000, 2_000_000_000);
        assert_eq!(rate.bytes_per_second(), 2_000);
        for _ in 0..LEDGERS_REMEMBERED {
            rate.ledger(10, 1_000_000_000);
        }
        assert_eq!(rate.bytes_per_second(), 10, "older ledgers are forgotten");
        rate.ledger(u64::MAX, 0);
        rate.ledger(5, -1);
        assert_eq!(rate.bytes_per_second(), u64::MAX, "a ledger that took no time has the highest rate");
    }

    #[test]
    fn ready_bytes_count_like_waiting_bytes() {
        let ready = |ready_bytes| {
            let load = EncoderLoad { ready_bytes, ..EASY };
            choose(Policy::Auto, 1, &load)
        };
        assert_eq!([ready(0), ready(CHUNK - 1)], [ChunkEncoding::Level(1); 2], "less than a chunk is normal");
        assert_eq!(ready(CHUNK), ChunkEncoding::Level(-1));
        assert_eq!(ready(CHUNK * 3 / 2), ChunkEncoding::Level(-3));
        assert_eq!(ready(9 * CHUNK), ChunkEncoding::Level(-7), "but never raw");
    }

    #[test]
    fn a_level_that_is_too_slow_is_not_used_for_the_next_ledger() {
        let load = |ready_bytes, slack| EncoderLoad { ready_bytes, slack, ..EASY };
        let (easy, hard) = (load(0, false), load(9 * CHUNK, false));
        let mut tracker = LevelTracker::new(Policy::Auto, 1);
        let mut ledger = |late: usize, slack| {
            for chunk in 0..40 {
                let ready = if chunk < late { hard } else { easy };
                tracker.choose(&EncoderLoad { slack, ..ready });
            }
            tracker.ledger();
            tracker.level()
        };
        assert_eq!(ledger(10, false), 1, "a quarter is not too much");
        assert_eq!([ledger(11, false), ledger(40, false), ledger(40, false), ledger(40, false)], [-1, -3, -7, -7]);
        assert_eq!(ledger(40, true), -7, "raw chunks on fast links show nothing about the encoders");
        assert!((1..CALM_LEDGERS).all(|_| ledger(0, false) == -7));
        assert_eq!([ledger(0, false), ledger(0, false)], [-3, -3], "a slower one is tried now and then");
        let mut fast = LevelTracker::new(Policy::Always, -5);
        (0..40).for_each(|_| assert!(matches!(fast.choose(&hard), ChunkEncoding::Level(-7))));
        fast.ledger();
        assert_eq!(fast.level(), -5, "never slower than configured");
    }

    /// Simulates ledgers with one encoder, and chunks at even intervals. Returns the time from the last byte to the last sent chunk in µs,
    /// and the number of raw chunks, for the last ledger. `costs` are µs for a chunk at levels 1, −1, −3 and −7.
    fn tail_us(costs: [u64; 4], own_core: bool) -> (u64, usize) {
        const LEDGERS: usize = 8;
        let mut tracker = LevelTracker::new(Policy::Auto, 1);
        let mut last = (0, 0);
        for _ in 0..LEDGERS {
            last = ledger_us(&mut tracker, costs, own_core);
            tracker.ledger();
        }
        last
    }

    fn ledger_us(tracker: &mut LevelTracker, costs: [u64; 4], own_core: bool) -> (u64, usize) {
        const WINDOW: u64 = 7_500;
        const LEDGER: u64 = 15_196_160;
        /// Reading with hashing, and sending a packed chunk, on the source's core.
        const READ: u64 = 35;
        const SEND: u64 = 15;
        let mut sizes = vec![CHUNK; (LEDGER / CHUNK) as usize];
        let rest = LEDGER % CHUNK;
        sizes.extend(std::iter::repeat_n(32_768, (rest / 32_768) as usize));
        sizes.push(LEDGER - sizes.iter().sum::<u64>());
        let (mut now, mut encoder_free, mut raw, mut came) = (0, 0, 0, 0);
        let mut queue = std::collections::VecDeque::new();
        let (mut next, mut under_way, mut ready_before) = (0, 0, 0);
        while next < sizes.len() || !queue.is_empty() {
            let (before, turn) = (now, now);
            let mut ready = 0;
            while next < sizes.len() && WINDOW * (came + sizes[next]) / LEDGER <= turn {
                came += sizes[next];
                ready += sizes[next];
                now += READ * sizes[next] / CHUNK;
                let at_work = if encoder_free > now { under_way } else { 0 };
                let waiting_bytes = at_work + queue.iter().map(|(bytes, _)| bytes).sum::<u64>();
                let ready_bytes = ready.max(ready_before);
                match tracker.choose(&EncoderLoad { waiting_bytes, ready_bytes, ..EASY }) {
                    ChunkEncoding::Raw => raw += 1,
                    ChunkEncoding::Level(level) => queue.push_back((sizes[next], level)),
                }
                next += 1;
            }
            ready_before = ready;
            let mut packed = 0;
            while packed < CHUNK
                && let Some(&(bytes, level)) = queue.front()
                && (!own_core || encoder_free <= now)
            {
                queue.pop_front();
                packed += bytes;
                let cost =
                    costs[[1, -1, -3, -7].iter().position(|known| *known == level).expect("known")] * bytes / CHUNK;
                if own_core {
                    (encoder_free, under_way) = (now + cost, bytes);
                } else {
                    now += cost;
                }
                now += SEND * bytes / CHUNK;
            }
            now += u64::from(now == before);
        }
        (now.max(encoder_free).saturating_sub(WINDOW), raw)
    }

    #[test]
    fn the_tail_stays_short_where_level_1_takes_longer_than_the_window() {
        // On a slow host level 1 takes 8 ms for the 58 chunks of a real ledger, and 7.5 ms for a generated one.
        let real = [138, 109, 95, 80];
        let shown = |costs, own_core| {
            let (tail, raw) = tail_us(costs, own_core);
            println!("{costs:?}, own core {own_core}: {tail} µs, {raw} raw");
            (tail, raw)
        };
        let (tail, raw) = shown(real, false);
        assert!(tail <= 200 && raw == 0, "one core: {tail} µs, {raw} raw");
        let (tail, raw) = shown(real, true);
        assert!(tail <= 120 && raw == 0, "a core of its own: {tail} µs, {raw} raw");
        let (tail, raw) = shown([129, 111, 72, 66], false);
        assert!(tail <= 130 && raw == 0, "synthetic: {tail} µs, {raw} raw");
        let (tail, raw) = shown([66, 54, 38, 35], false);
        assert!(tail <= 80 && raw == 0, "synthetic, a fast host: {tail} µs, {raw} raw");
    }
}
