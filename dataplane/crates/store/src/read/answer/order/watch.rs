//! Notices the first late message of a reader that keeps the order of arrival.

use std::collections::HashMap;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::tri::{FLAG_LATE_FILL, RecordHeader, RecordKind};

use crate::without_run;

/// Channels are captured on several cores, so their times can be out of order by this much.
const DISORDER_NS: i64 = 10 * NANOS_PER_SECOND;

/// Watches the records of one selection.
#[derive(Default)]
pub struct LateWatch {
    /// For each stream, the first stream of its session.
    sessions: Vec<usize>,
    /// For each such stream: the stream and the capture time of the session's last message.
    last: Vec<Option<(usize, i64)>>,
    newest_ns: Option<i64>,
    has_warned: bool,
}

impl LateWatch {
    pub fn new<'a>(keys: impl Iterator<Item = &'a str>) -> LateWatch {
        let mut firsts = HashMap::new();
        let sessions = Vec::from_iter(keys.zip(0..).map(|(key, at)| *firsts.entry(without_run(key)).or_insert(at)));
        LateWatch { last: vec![None; sessions.len()], sessions, ..LateWatch::default() }
    }

    /// The beginning of a warning, for the first message that comes after later ones.
    #[inline]
    pub fn note(&mut self, stream: usize, header: &RecordHeader) -> Option<String> {
        if self.has_warned || header.kind != RecordKind::Message {
            return None;
        }

        let before = self.last[*self.sessions.get(stream)?].replace((stream, header.capture_ns));
        let is_of_earlier_run = before.is_some_and(|(other, time_ns)| other != stream && header.capture_ns < time_ns);
        let is_older = Some(header.capture_ns.saturating_add(DISORDER_NS)) < self.newest_ns;
        self.newest_ns = self.newest_ns.max(Some(header.capture_ns));

        self.has_warned = header.flags & FLAG_LATE_FILL != 0 || is_of_earlier_run || is_older;
        self.has_warned.then(|| {
            format!("message {} has come after later ones, because a store gives the order of arrival", header.sequence)
        })
    }
}
