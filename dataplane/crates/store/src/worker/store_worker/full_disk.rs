//! Detects when the disk becomes full, and when it has space again.

/// A disk counts as full until it has had space for this long. A disk can get a little space again and again, for example when a log is
/// rotated. This is then one event, not many.
const ROOM_AGAIN_NS: i64 = 1_000_000_000;

/// Whether the disk is full and segments can be made. Each change is one log line, whatever the number of tries.
#[derive(Debug, Default)]
pub struct Shortage {
    /// Number of failed tries. While tries fail: their number before the first one, and its time.
    pub failed: u64,
    pub row: Option<(u64, i64)>,
    /// The last failure, for the log.
    pub error: String,
    /// Since when the disk is full, and how often it became full.
    pub full_since: Option<i64>,
    pub full_times: u64,
    /// When the disk was last full.
    pub full_seen: i64,
}

impl Shortage {
    pub fn failed(&mut self, error: String, now: i64) {
        self.failed += 1;
        self.error = error;
        self.row.get_or_insert((self.failed - 1, now));
    }

    /// Takes a successful try. Returns the number of failed tries before it, and their time.
    pub fn made(&mut self, now: i64) -> Option<(u64, i64)> {
        self.row.take().map(|(before, since)| (self.failed - before, now - since))
    }

    /// Takes the state of the disk. Returns `Some` if the disk became full, or has space again after this many ns.
    pub fn update(&mut self, short: bool, now: i64) -> Option<Result<(), i64>> {
        if short {
            self.full_seen = now;
            self.full_times += u64::from(self.full_since.is_none());
            let before = self.full_since.replace(self.full_since.unwrap_or(now));
            return before.is_none().then_some(Ok(()));
        }
        let since = self.full_since.filter(|_| now - self.full_seen >= ROOM_AGAIN_NS)?;
        self.full_since = None;
        Some(Err(self.full_seen - since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_one_event_however_often_it_is_tried() {
        let mut shortage = Shortage::default();
        let (second, mut changes) = (1_000_000_000, Vec::new());
        // The disk is full from 10 s to 20 s, except for a moment in each second. There are 5 tries in a second.
        for fifth in 0..150_i64 {
            let now = fifth * second / 5;
            let short = (50..100).contains(&fifth) && fifth % 5 != 4;
            if short {
                shortage.failed("no space".into(), now);
            }
            changes.extend(shortage.update(short, now).map(|event| (now / second, event)));
        }
        assert_eq!(changes, [(10, Ok(())), (20, Err(9_600_000_000))]);
        assert_eq!((shortage.full_times, shortage.failed), (1, 40));
        assert_eq!(shortage.made(31 * second), Some((40, 21 * second)), "from the first failed try on");
        assert_eq!(shortage.made(31 * second), None);
    }
}
