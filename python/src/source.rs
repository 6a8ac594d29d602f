//! Where the records of a feed come from: its ring alone, or its store and its ring.

use std::path::PathBuf;
use std::time::Duration;

use pyo3::exceptions::PyFileNotFoundError;
use pyo3::prelude::*;
use sluice::internal::history::{Begin, CursorReader, HistoryError, HistorySettings, Save};
use sluice::internal::ring::feed::follow::{FeedFollower, Followed};
use sluice::internal::ring::feed::part_files::ring_files;
use sluice::internal::ring::{ConsumerSettings, RawReader, Received, RingError, StartAt, Wait};

use crate::{failed, wrong};

/// The store of a feed, and how it is read.
#[derive(FromPyObject, Clone)]
pub struct Past {
    #[pyo3(item)]
    store: PathBuf,
    #[pyo3(item)]
    stream: Option<String>,
    #[pyo3(item)]
    cursor: Option<PathBuf>,
    #[pyo3(item)]
    autosave: bool,
    /// Begins with the first record that was captured then, and not at `start`.
    #[pyo3(item)]
    time_ns: Option<i64>,
    /// Begins with this message of the feed, and not at `start`.
    #[pyo3(item)]
    sequence: Option<u64>,
}

/// "oldest", "latest", "new", or the sequence of a record in the ring.
pub fn start_at(start: &Bound<'_, PyAny>) -> PyResult<StartAt> {
    if let Ok(sequence) = start.extract::<u64>() {
        return Ok(StartAt::Sequence(sequence));
    }
    match start.extract::<String>().as_deref() {
        Ok("oldest") => Ok(StartAt::Oldest),
        Ok("latest") => Ok(StartAt::Latest),
        Ok("new" | "head") => Ok(StartAt::Head),
        _ => Err(wrong(format!(
            "start = {}, but it is \"oldest\", \"latest\", \"new\" or the sequence number of a record",
            start.repr()?
        ))),
    }
}

/// A reader of a feed.
pub enum Source {
    Ring(Box<FeedFollower>),
    /// With a cursor file, also who writes it.
    Past(Box<CursorReader>, Option<Save>),
}

/// An error of a reader as an exception, in the words of the Python package.
pub fn exception(error: HistoryError) -> PyErr {
    match error {
        error if error.is_not_yet() => PyFileNotFoundError::new_err(error.to_string()),
        HistoryError::Streams { .. } => wrong(error),
        HistoryError::Ring(RingError::Kind { path, blobs }) => {
            let (has, call) = if blobs { ("has", "bodies") } else { ("has no", "ring") };
            failed(format!("ring {} {has} bodies: open it with sluice.{call}()", path.display()))
        }
        HistoryError::Ring(RingError::ReadersFull { path, count }) => {
            failed(format!("ring {} is lossless, and has room for only {count} readers: close one", path.display()))
        }
        error => failed(error),
    }
}

/// A feed that is not open yet.
#[derive(Clone)]
pub struct Opening {
    pub path: PathBuf,
    pub start: StartAt,
    /// `None` follows only a live capture, and waits for no ring.
    pub follow: Option<bool>,
    pub past: Option<Past>,
    /// An attempt has found no ring, or no store. All its records are new for this reader.
    pub lacked_ring: bool,
    pub lacked_store: bool,
}

impl Opening {
    /// Tries once. `None`: the reader follows, and its ring or its store does not exist yet.
    pub fn attempt(&mut self) -> PyResult<Option<Source>> {
        match self.open() {
            Ok(source) => return Ok(Some(source)),
            Err(HistoryError::Ring(RingError::Element { path, .. } | RingError::Schema { path, .. })) => {
                return Err(failed(format!("ring {} holds no feed: open it with sluice.bodies()", path.display())));
            }
            Err(error) if self.follow != Some(true) || !error.is_not_yet() => return Err(exception(error)),
            Err(HistoryError::Ring(_)) => self.lacked_ring = true,
            Err(_) => self.lacked_store = true,
        }
        Ok(None)
    }

    fn open(&mut self) -> Result<Source, HistoryError> {
        let (follow, follow_live) = (self.follow == Some(true), self.follow != Some(false));
        let ring = ConsumerSettings { name: "python".into(), follow, follow_live, ..ConsumerSettings::default() };
        let Some(Past { store, stream, cursor, autosave, time_ns, sequence }) = self.past.clone() else {
            if self.lacked_ring {
                self.start = self.start.after_wait(RawReader::open(&ring_files(&self.path)?[0], false)?.geometry());
            }
            return Ok(Source::Ring(Box::new(FeedFollower::open(&self.path, self.start, &ring)?)));
        };
        let begin = match (time_ns, sequence, self.start) {
            (Some(time), ..) => Begin::Time(time),
            (_, Some(sequence), _) => Begin::Sequence(sequence),
            (.., StartAt::Oldest) => Begin::Oldest,
            (.., StartAt::Latest | StartAt::Head) if self.lacked_store => Begin::Oldest,
            (.., StartAt::Latest | StartAt::Head) if self.lacked_ring => Begin::Ring(StartAt::Sequence(1)),
            (.., start) => Begin::Ring(start),
        };
        let settings = HistorySettings { ring, stream, ..HistorySettings::default() };
        let save = if autosave { Save::EachSecond } else { Save::OnRequest };
        let reader = CursorReader::open(&self.path, &store, &begin, settings, cursor.as_deref(), save)?;
        Ok(Source::Past(Box::new(reader), cursor.map(|_| save)))
    }
}

impl Source {
    /// Waits for the next record, at most `timeout`. With `is_more`, the records before it do not count as processed yet.
    pub fn recv(
        &mut self,
        py: Python<'_>,
        timeout: Duration,
        is_more: bool,
    ) -> Result<Received<Followed<'_>>, HistoryError> {
        let wait = Wait::default();
        let reader = match self {
            Source::Ring(ring) => {
                // The first check keeps the GIL.
                let got =
                    if timeout.is_zero() { ring.recv(wait, timeout) } else { py.detach(|| ring.recv(wait, timeout)) };
                return Ok(got?);
            }
            Source::Past(reader, _) => reader,
        };
        let is_quick = timeout.is_zero() && reader.is_at_hand();
        match (is_quick, is_more) {
            (true, true) => reader.recv_more(wait, timeout),
            (true, false) => reader.recv(wait, timeout),
            (false, true) => py.detach(|| reader.recv_more(wait, timeout)),
            (false, false) => py.detach(|| reader.recv(wait, timeout)),
        }
    }

    /// Records that the ring overwrote before this reader got them. A reader with a store has none.
    pub fn lapped(&self) -> u64 {
        match self {
            Source::Ring(ring) => ring.lapped(),
            Source::Past(..) => 0,
        }
    }

    /// Whether more records can come after this event of the producer.
    pub fn continues_after(&self, event: &Received<()>) -> bool {
        match (event, self) {
            (Received::Replaced { followed, .. }, _) => *followed,
            (Received::Died, Source::Ring(ring)) => ring.follows(),
            (Received::Died, Source::Past(reader, _)) => reader.reader().follows(),
            _ => true,
        }
    }

    /// The further loss of a reader that ends here: 1 for each copy whose mirror has stopped before the end of its ring.
    pub fn unproved_ends(&self) -> u64 {
        match self {
            Source::Ring(ring) => ring.unproved_ends(),
            Source::Past(reader, _) => reader.reader().unproved_ends(),
        }
    }

    /// The number of records returned so far, for [`Source::save`]. 0 without a store.
    pub fn returned(&self) -> u64 {
        match self {
            Source::Ring(_) => 0,
            Source::Past(reader, _) => reader.returned(),
        }
    }

    /// Whether records of the past remain, so that the reader has work although the ring is quiet.
    pub fn is_behind(&self) -> bool {
        matches!(self, Source::Past(reader, _) if reader.reader().is_behind())
    }

    /// Whether the past is over. Without a store there is none.
    pub fn is_live(&self) -> bool {
        !matches!(self, Source::Past(reader, _) if !reader.reader().is_live())
    }

    pub fn lag(&self) -> u64 {
        match self {
            Source::Ring(ring) => ring.lag(),
            Source::Past(reader, _) => reader.reader().lag(),
        }
    }

    /// Arguments that are probably mistakes, and repaired messages that come late.
    pub fn doubts(&self) -> &[String] {
        match self {
            Source::Ring(_) => &[],
            Source::Past(reader, _) => reader.reader().warnings(),
        }
    }

    /// Silent channels, times that only some parts still have, and repaired messages that the reader has missed.
    pub fn store_warnings(&self) -> &[String] {
        match self {
            Source::Ring(_) => &[],
            Source::Past(reader, _) => reader.reader().store_warnings(),
        }
    }

    /// Whether a new producer gives the streams new numbers.
    pub fn has_new_numbers(&self) -> bool {
        matches!(self, Source::Ring(_))
    }

    /// The program has processed all records, and reads no more.
    pub fn finish(&mut self, py: Python<'_>) -> PyResult<()> {
        let Source::Past(reader, _) = self else { return Ok(()) };
        py.detach(|| reader.finish()).map_err(failed)
    }

    /// Who writes the cursor file.
    pub fn saver(&self) -> PyResult<Save> {
        match self {
            Source::Past(_, Some(save)) => Ok(*save),
            _ => Err(wrong("there is no file for the position: give cursor = to sluice.feed()")),
        }
    }

    /// Writes the position after the record with this number, or after the last one.
    pub fn save(&mut self, py: Python<'_>, through: Option<u64>) -> PyResult<()> {
        let Source::Past(reader, _) = self else { return Ok(()) };
        let saved = py.detach(|| match through {
            Some(ticket) => reader.save_through(ticket),
            None => reader.save(),
        });
        saved.map_err(failed)
    }
}
