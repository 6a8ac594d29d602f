//! The registered readers of the rings that this process writes: their lag, and the records that they lose.
//!
//! A reader publishes only its position. So a loss is seen only while that position is at an overwritten record, and the count
//! is a lower bound. A history reader takes overwritten records from its store, and reports by itself if that fails.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard};

use serde_json::{Value, json};
use sluice_base::sys::clock;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::health_sign::Sign;
use sluice_runtime::metrics::history::Count;
use sluice_runtime::metrics::loss::{Loss, LossKind};
use sluice_runtime::metrics::table::{Sample, Source};

use super::metrics::RingStatus;
use crate::inspect::{ReaderStatus, STORE_SUFFIX, first_readable, inspect};

/// Time between two checks without a client. Each check maps the file of each ring.
const CHECK_EVERY_NS: i64 = NANOS_PER_SECOND;
/// Most readers of a ring that stay in the list after their end, because they lost records.
const ENDED_MAX: usize = 8;

#[derive(Default)]
struct Reader {
    pid: u32,
    name: String,
    is_running: bool,
    lag: u64,
    lost: u64,
    /// The losses below this sequence are counted.
    counted_to: u64,
    /// The checks that saw the first and the last loss, UTC ns.
    first_loss_ns: Option<i64>,
    last_loss_ns: Option<i64>,
}

#[derive(Default)]
struct Readers {
    capacity: u64,
    head: u64,
    list: Vec<Reader>,
}

impl Readers {
    /// `found` has each running reader with the first sequence that it can still read.
    fn update(&mut self, head: u64, found: &[(&ReaderStatus, u64)], utc_ns: i64) {
        let is_new_ring = head < std::mem::replace(&mut self.head, head);
        let mut before = std::mem::take(&mut self.list);
        for (status, readable) in found {
            let known = before.iter().position(|known| known.pid == status.pid && known.name == status.name);
            let mut reader = known.map(|at| before.remove(at)).unwrap_or_default();
            (reader.pid, reader.name, reader.is_running) = (status.pid, status.name.clone(), true);
            reader.lag = (head + 1).saturating_sub(status.cursor);
            let from = if is_new_ring { status.cursor } else { status.cursor.max(reader.counted_to) };
            if *readable > from && !status.name.ends_with(STORE_SUFFIX) {
                reader.lost += readable - from;
                reader.first_loss_ns.get_or_insert(utc_ns);
                reader.last_loss_ns = Some(utc_ns);
            }
            reader.counted_to = from.max(*readable);
            self.list.push(reader);
        }
        let ended = before.into_iter().filter(|reader| reader.lost > 0).take(ENDED_MAX);
        self.list.extend(ended.map(|reader| Reader { is_running: false, lag: 0, ..reader }));
    }

    fn check(&mut self, path: &Path) {
        let Ok(ring) = inspect(path) else { return self.update(self.head, &[], 0) };
        let running = ring.readers.iter().filter(|reader| reader.active && reader.exists);
        let found: Vec<_> = running.map(|reader| (reader, first_readable(path, &ring, reader.cursor))).collect();
        // A reader that has moved on since the first check may have read these records.
        let later =
            if found.iter().any(|(reader, readable)| *readable > reader.cursor) { inspect(path).ok() } else { None };
        let moved = |reader: &ReaderStatus| {
            let same =
                later.iter().flat_map(|ring| &ring.readers).filter(|it| it.pid == reader.pid && it.name == reader.name);
            same.map(|it| it.cursor).min().is_some_and(|cursor| cursor > reader.cursor)
        };
        let found: Vec<_> = found
            .into_iter()
            .map(|(reader, readable)| (reader, if moved(reader) { ring.oldest } else { readable }))
            .collect();
        self.capacity = ring.header.geometry.capacity;
        self.update(ring.head, &found, clock::utc_ns());
    }

    fn json(&self, ring: &Path) -> impl Iterator<Item = Value> {
        self.list.iter().map(move |reader| {
            json!({
                "ring": ring, "capacity": self.capacity, "name": reader.name, "pid": reader.pid, "running": reader.is_running,
                "lag": reader.lag, "lost_at_least": reader.lost, "first_loss_ns": reader.first_loss_ns,
                "last_loss_ns": reader.last_loss_ns,
            })
        })
    }
}

/// The ring job's status, with the key `readers`.
pub struct RingsWithReaders {
    rings: RingStatus,
    readers: Mutex<BTreeMap<PathBuf, Readers>>,
    check_at: AtomicI64,
}

impl RingsWithReaders {
    pub fn new(rings: RingStatus) -> RingsWithReaders {
        let published = rings.published.iter().map(|view| view.ring.clone());
        let paths = published.chain(rings.mirrors.iter().map(|view| PathBuf::from(&view.ring)));
        let readers = Mutex::new(paths.map(|path| (path, Readers::default())).collect());
        RingsWithReaders { rings, readers, check_at: AtomicI64::new(i64::MIN) }
    }

    fn checked(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Readers>> {
        let mut rings = self.readers.lock().expect("another thread panicked while it held this lock");
        rings.iter_mut().for_each(|(path, readers)| readers.check(path));
        rings
    }
}

impl Source for RingsWithReaders {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.rings.samples(out);
    }

    fn status(&self) -> (&'static str, Value) {
        let (key, mut status) = self.rings.status();
        status["readers"] = self.checked().iter().flat_map(|(path, readers)| readers.json(path)).collect();
        (key, status)
    }

    fn counts(&self, out: &mut Vec<Count>) {
        self.rings.counts(out);
    }

    fn losses(&self, out: &mut Vec<Loss>) {
        self.rings.losses(out);
        let rings = self.readers.lock().expect("another thread panicked while it held this lock");
        for (ring, readers) in rings.iter() {
            out.extend(readers.list.iter().map(|reader| Loss {
                key: format!("{} {}", reader.pid, ring.display()),
                ..Loss::new(LossKind::ReaderLapped, &reader.name, reader.lost)
            }));
        }
    }

    fn health(&self, now: i64, out: &mut Vec<Sign>) {
        self.rings.health(now, out);
        if now >= self.check_at.load(Ordering::Relaxed) {
            self.check_at.store(now + CHECK_EVERY_NS, Ordering::Relaxed);
            drop(self.checked());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_overwritten_record_counts_once_and_stays_after_the_readers_end() {
        let mut readers = Readers::default();
        // (head, cursor, first readable) and the expected (lag, lost).
        for (head, cursor, readable, expected) in [
            (100, 90, 1, (11, 0)),
            (300, 90, 101, (211, 11)),
            (300, 90, 101, (211, 11)),
            (310, 90, 111, (221, 21)),
            (320, 321, 121, (0, 21)),
            // A new ring begins with 1.
            (205, 1, 6, (205, 26)),
        ] {
            let status = ReaderStatus { pid: 7, name: "risk".into(), active: true, cursor, exists: true };
            readers.update(head, &[(&status, readable)], head as i64);
            assert_eq!((readers.list[0].lag, readers.list[0].lost), expected, "at {head}");
        }
        readers.update(205, &[], 0);
        let reader = &readers.list[0];
        assert_eq!((reader.is_running, reader.lost, reader.first_loss_ns), (false, 26, Some(300)));
    }
}
