//! A source for measurements: starts when all subscribers are connected, and does not end by itself.

use std::os::fd::RawFd;

use sluice_base::units::NANOS_PER_MILLI;

use super::{Poll, Source, SourceError};
use crate::pool::Buffer;

/// How often it checks whether the subscribers are connected.
const CHECK_EVERY_NS: i64 = NANOS_PER_MILLI;

/// Another source that waits for its start.
pub struct StartWhenReady {
    source: Box<dyn Source>,
    /// Whether the subscribers are connected; `None` after they were.
    ready: Option<Box<dyn Fn() -> bool + Send>>,
    /// It does not report its end.
    stay: bool,
    ended: bool,
    check_at: i64,
}

impl StartWhenReady {
    /// Starts `source` when `ready` returns true. With `stay` it never ends by itself.
    pub fn new(source: Box<dyn Source>, ready: impl Fn() -> bool + Send + 'static, stay: bool) -> StartWhenReady {
        StartWhenReady { source, ready: Some(Box::new(ready)), stay, ended: false, check_at: 0 }
    }
}

impl Source for StartWhenReady {
    fn description(&self) -> String {
        self.source.description()
    }

    fn network(&self) -> [u8; 8] {
        self.source.network()
    }

    fn start(&mut self, now: i64) -> Result<Vec<RawFd>, SourceError> {
        self.source.start(now)
    }

    fn poll(&mut self, room: &mut [u8], now: i64) -> Result<Poll, SourceError> {
        if let Some(ready) = &self.ready {
            if !ready() {
                self.check_at = now + CHECK_EVERY_NS;
                return Ok(Poll::Wait);
            }
            self.ready = None;
        }
        if self.ended {
            return Ok(Poll::Wait);
        }
        match self.source.poll(room, now)? {
            Poll::Finished if self.stay => {
                self.ended = true;
                Ok(Poll::Wait)
            }
            other => Ok(other),
        }
    }

    fn chunk(&mut self) -> Option<Buffer> {
        self.source.chunk()
    }

    fn deadline(&self) -> Option<i64> {
        match self.ready {
            Some(_) => Some(self.check_at),
            None if self.ended => None,
            None => self.source.deadline(),
        }
    }

    fn stop(&mut self, now: i64) -> bool {
        self.source.stop(now)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    struct Two(u32);

    impl Source for Two {
        fn description(&self) -> String {
            "two".into()
        }

        fn start(&mut self, _now: i64) -> Result<Vec<RawFd>, SourceError> {
            Ok(Vec::new())
        }

        fn poll(&mut self, _room: &mut [u8], _now: i64) -> Result<Poll, SourceError> {
            self.0 += 1;
            Ok(if self.0 <= 2 { Poll::End } else { Poll::Finished })
        }

        fn deadline(&self) -> Option<i64> {
            Some(77)
        }
    }

    #[test]
    fn it_waits_for_the_subscribers() {
        let there = Arc::new(AtomicBool::new(false));
        let looked = there.clone();
        let mut held = StartWhenReady::new(Box::new(Two(0)), move || looked.load(Ordering::Relaxed), false);
        held.start(0).expect("starts");
        let mut poll = |now| held.poll(&mut [0], now).expect("polls");
        assert_eq!([poll(5), poll(6)], [Poll::Wait, Poll::Wait]);
        assert_eq!(held.deadline(), Some(6 + CHECK_EVERY_NS));
        there.store(true, Ordering::Relaxed);
        let mut poll = |now| held.poll(&mut [0], now).expect("polls");
        assert_eq!(poll(7), Poll::End);
        // A subscriber that disconnects later does not stop the source.
        there.store(false, Ordering::Relaxed);
        assert_eq!([poll(8), poll(9)], [Poll::End, Poll::Finished]);
        assert_eq!(held.deadline(), Some(77));
        assert!(held.stop(9));
    }

    #[test]
    fn with_stay_it_reports_no_end() {
        let mut held = StartWhenReady::new(Box::new(Two(2)), || true, true);
        assert_eq!(held.poll(&mut [0], 1).expect("polls"), Poll::Wait);
        assert_eq!(held.poll(&mut [0], 2).expect("polls"), Poll::Wait);
        assert_eq!(held.deadline(), None);
    }
}
