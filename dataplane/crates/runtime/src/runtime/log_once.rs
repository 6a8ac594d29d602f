//! Logs each connection error once, until a connection succeeds.

/// Most errors that are remembered. A source has a few (nothing listens, a wrong key, a ring that is too large).
/// Further ones are only counted.
const REASONS_MAX: usize = 8;

/// The errors that were logged since the last success, and how many were not.
#[derive(Default)]
pub struct ErrorLogLimiter {
    reasons: Vec<String>,
    unsaid: u64,
}

impl ErrorLogLimiter {
    /// Whether to log `reason` now. If so: how many attempts failed without a line since the last one.
    pub fn take(&mut self, reason: &str) -> Option<u64> {
        if self.reasons.len() >= REASONS_MAX || self.reasons.iter().any(|logged| logged == reason) {
            self.unsaid += 1;
            return None;
        }
        self.reasons.push(reason.to_string());
        Some(std::mem::take(&mut self.unsaid))
    }

    /// A connection succeeded: every error is new from now on. Returns how many attempts failed without a line.
    pub fn clear(&mut self) -> u64 {
        self.reasons.clear();
        std::mem::take(&mut self.unsaid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_said_once_and_the_rest_is_counted() {
        let mut logged = ErrorLogLimiter::default();
        assert_eq!(logged.take("refused"), Some(0));
        assert_eq!((0..1_000).filter_map(|_| logged.take("refused")).count(), 0);
        assert_eq!(logged.take("wrong key"), Some(1_000), "the next change says how often it was so");
        assert_eq!((logged.take("refused"), logged.take("wrong key")), (None, None), "taking turns is no change");
        assert_eq!(logged.clear(), 2);
        assert_eq!((logged.take("refused"), logged.clear()), (Some(0), 0), "news again");
    }

    #[test]
    fn reasons_without_end_are_bounded() {
        let mut logged = ErrorLogLimiter::default();
        assert_eq!((0..1_000).filter(|n| logged.take(&format!("reason {n}")).is_some()).count(), REASONS_MAX);
        assert_eq!(logged.clear(), 1_000 - REASONS_MAX as u64);
    }
}
