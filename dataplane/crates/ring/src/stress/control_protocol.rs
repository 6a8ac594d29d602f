//! The connection between the source and a reader of a run.
//!
//! A frame has a header and a payload. The header is kind u32 and payload bytes u32; the payload is little-endian words of 8 bytes.
//! A frame that breaks the protocol ends the connection. Every wait has a limit.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use sluice_base::measure::clock_offset::{Offset, Probe};
use sluice_base::sys::clock::monotonic_ns;
use sluice_base::units::NANOS_PER_SECOND;

use super::{CHECK, StressError, check_stop};

/// First word of HELLO: "sluice-s".
pub(super) const MAGIC: u64 = u64::from_le_bytes(*b"sluice-s");
/// The only version of the protocol.
pub(super) const VERSION: u64 = 1;
/// Timestamps of one ECHO: a frame of 32 KiB.
pub(super) const ECHO_STAMPS: usize = 4_096;
/// Longest payload: ECHO's.
const PAYLOAD_WORDS_MAX: usize = 1 + ECHO_STAMPS;
const HEADER_BYTES: usize = 8;
const BUFFER_BYTES: usize = HEADER_BYTES + 8 * PAYLOAD_WORDS_MAX;
/// Longest wait for an answer that needs no work.
pub(super) const ANSWER_NS_MAX: i64 = 5 * NANOS_PER_SECOND;
/// Longest time without progress of a send.
const SEND_MAX: Duration = Duration::from_secs(5);
/// Timestamp of a record that was not read.
pub(super) const NOT_READ: i64 = i64::MIN;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub(super) enum Kind {
    /// Reader: magic, version.
    Hello = 1,
    /// Source: run, record bytes, records, stride of timed ones.
    Welcome = 2,
    /// Source: all readers are connected already.
    Busy = 3,
    /// Reader: attached to its ring.
    Ready = 4,
    /// Source: asks for an answer at once.
    Probe = 5,
    /// Reader: when the probe came, when the answer left.
    Answer = 6,
    /// Source: the run begins.
    Start = 7,
    /// Source: the run has ended; number of the last record.
    Ended = 8,
    /// Reader: its counters.
    Counts = 9,
    /// Source: asks for the timestamps.
    Fetch = 10,
    /// Reader: index of the first timestamp, timestamps.
    Echo = 11,
    /// Both: the last frame.
    Bye = 12,
}

impl Kind {
    const ALL: [Kind; 12] = [
        Kind::Hello,
        Kind::Welcome,
        Kind::Busy,
        Kind::Ready,
        Kind::Probe,
        Kind::Answer,
        Kind::Start,
        Kind::Ended,
        Kind::Counts,
        Kind::Fetch,
        Kind::Echo,
        Kind::Bye,
    ];
}

/// One end of the connection.
pub(super) struct Link<'a> {
    stream: TcpStream,
    stop: &'a AtomicBool,
    /// Received bytes; `begin..end` is not taken yet.
    buffer: Box<[u8]>,
    begin: usize,
    end: usize,
}

impl<'a> Link<'a> {
    pub fn new(stream: TcpStream, stop: &'a AtomicBool) -> Result<Link<'a>, StressError> {
        let failed = StressError::io("the connection");
        stream
            .set_nonblocking(false)
            .and_then(|()| stream.set_nodelay(true))
            .and_then(|()| stream.set_read_timeout(Some(CHECK)))
            .and_then(|()| stream.set_write_timeout(Some(SEND_MAX)))
            .map_err(failed)?;
        Ok(Link { stream, stop, buffer: vec![0; BUFFER_BYTES].into(), begin: 0, end: 0 })
    }

    pub fn send(&mut self, kind: Kind, words: &[u64]) -> Result<(), StressError> {
        assert!(words.len() <= PAYLOAD_WORDS_MAX, "{kind:?}: {} words", words.len());
        let mut bytes = Vec::with_capacity(HEADER_BYTES + 8 * words.len());
        bytes.extend_from_slice(&(kind as u32).to_le_bytes());
        bytes.extend_from_slice(&(8 * words.len() as u32).to_le_bytes());
        words.iter().for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
        self.stream.write_all(&bytes).map_err(StressError::io("sending to the other end"))
    }

    /// Waits for the next frame until `until_ns`. Returns its kind and words.
    pub fn receive(&mut self, until_ns: i64) -> Result<(Kind, Vec<u64>), StressError> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(frame);
            }
            self.fill(until_ns)?;
        }
    }

    /// The same, for a frame of this kind and number of words.
    pub fn expect(&mut self, kind: Kind, words: usize, until_ns: i64) -> Result<Vec<u64>, StressError> {
        match self.receive(until_ns)? {
            (found, payload) if found == kind && payload.len() == words => Ok(payload),
            (Kind::Busy, _) => Err(StressError::Failed("all readers of the source are connected already".into())),
            (found, payload) => {
                Err(StressError::Failed(format!("{found:?} of {} words came instead of {kind:?}", payload.len())))
            }
        }
    }

    /// The next frame, if it is complete.
    fn take(&mut self) -> Result<Option<(Kind, Vec<u64>)>, StressError> {
        let there = &self.buffer[self.begin..self.end];
        let Some((header, rest)) = there.split_at_checked(HEADER_BYTES) else { return Ok(None) };
        let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let bytes = number(4) as usize;
        let kind = Kind::ALL.into_iter().find(|kind| *kind as u32 == number(0));
        let Some(kind) = kind.filter(|_| bytes <= 8 * PAYLOAD_WORDS_MAX && bytes.is_multiple_of(8)) else {
            let what = format!("not a frame of sluice ring stress: kind {}, {bytes} bytes", number(0));
            return Err(StressError::Failed(what));
        };
        let Some(payload) = rest.get(..bytes) else { return Ok(None) };
        let words = payload.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
        self.begin += HEADER_BYTES + bytes;
        Ok(Some((kind, words)))
    }

    fn fill(&mut self, until_ns: i64) -> Result<(), StressError> {
        self.buffer.copy_within(self.begin..self.end, 0);
        (self.begin, self.end) = (0, self.end - self.begin);
        loop {
            match self.stream.read(&mut self.buffer[self.end..]) {
                Ok(0) => return Err(StressError::Failed("the other end closed the connection".into())),
                Ok(count) => {
                    self.end += count;
                    return Ok(());
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(StressError::io("receiving from the other end")(error)),
            }
            check_stop(self.stop)?;
            if monotonic_ns() > until_ns {
                return Err(StressError::Failed("the other end did not answer in time".into()));
            }
        }
    }
}

/// Probes of one clock comparison, and its longest time. A path of 100 ms still gets thirty probes.
const PROBES: usize = 200;
const PROBES_NS_MAX: i64 = 3 * NANOS_PER_SECOND;
/// Fewest probes: cold caches slow the first one down.
const PROBES_MIN: usize = 8;

/// The source's end of a clock comparison.
pub(super) fn compare(link: &mut Link<'_>) -> Result<Offset, StressError> {
    let mut probes: Vec<Probe> = Vec::with_capacity(PROBES);
    let began = monotonic_ns();
    while probes.len() < PROBES && (probes.len() < PROBES_MIN || monotonic_ns() - began < PROBES_NS_MAX) {
        let sent = monotonic_ns();
        link.send(Kind::Probe, &[])?;
        let answer = link.expect(Kind::Answer, 2, sent + ANSWER_NS_MAX)?;
        probes.push([sent, answer[0] as i64, answer[1] as i64, monotonic_ns()]);
    }
    Offset::of(&probes).ok_or_else(|| StressError::Failed("the reader's clock goes backwards".into()))
}

/// The reader's end: answers probes until another frame comes, and returns that frame.
pub(super) fn answer(
    link: &mut Link<'_>,
    clock: impl Fn() -> i64,
    until_ns: i64,
) -> Result<(Kind, Vec<u64>), StressError> {
    loop {
        let frame = link.receive(until_ns)?;
        let came = clock();
        if frame.0 != Kind::Probe {
            return Ok(frame);
        }
        link.send(Kind::Answer, &[came as u64, clock() as u64])?;
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback");
        let one = TcpStream::connect(listener.local_addr().expect("bound")).expect("connects");
        (one, listener.accept().expect("it is there").0)
    }

    fn soon() -> i64 {
        monotonic_ns() + ANSWER_NS_MAX
    }

    #[test]
    fn frames_do_not_depend_on_the_size_of_the_reads() {
        let (mut raw, there) = pair();
        let stop = AtomicBool::new(false);
        let mut link = Link::new(there, &stop).expect("a link");
        let mut bytes = Vec::new();
        for words in [vec![], vec![7, u64::MAX], vec![1; PAYLOAD_WORDS_MAX]] {
            bytes.extend_from_slice(&(Kind::Echo as u32).to_le_bytes());
            bytes.extend_from_slice(&(8 * words.len() as u32).to_le_bytes());
            words.iter().for_each(|word: &u64| bytes.extend_from_slice(&word.to_le_bytes()));
        }
        std::thread::scope(|scope| {
            scope.spawn(move || bytes.chunks(7).for_each(|chunk| raw.write_all(chunk).expect("writes")));
            for words in [0, 2, PAYLOAD_WORDS_MAX] {
                assert_eq!(link.receive(soon()).expect("a frame").1.len(), words);
            }
            assert!(link.receive(soon()).is_err(), "closed");
        });
    }

    #[test]
    fn wrong_bytes_end_the_connection() {
        for bytes in [[0; 8], *b"GET / HT", [12, 0, 0, 0, 255, 255, 255, 255], [12, 0, 0, 0, 7, 0, 0, 0]] {
            let (mut raw, there) = pair();
            let stop = AtomicBool::new(false);
            let mut link = Link::new(there, &stop).expect("a link");
            raw.write_all(&bytes).expect("writes");
            assert!(link.receive(soon()).is_err(), "{bytes:?}");
        }
        let (_raw, there) = pair();
        let stop = AtomicBool::new(true);
        let mut link = Link::new(there, &stop).expect("a link");
        assert!(matches!(link.receive(i64::MAX), Err(StressError::Stopped)));
        stop.store(false, std::sync::atomic::Ordering::Relaxed);
        assert!(link.receive(monotonic_ns()).is_err(), "nothing came in time");
    }

    #[test]
    fn clocks_are_compared_over_a_connection() {
        let (here, there) = pair();
        let stop = AtomicBool::new(false);
        let ahead = -123_456_789_012;
        std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                let mut link = Link::new(there, &stop).expect("a link");
                answer(&mut link, || monotonic_ns() + ahead, soon()).expect("an end").0
            });
            let mut link = Link::new(here, &stop).expect("a link");
            let offset = compare(&mut link).expect("probes");
            link.send(Kind::Start, &[]).expect("sends");
            assert_eq!(other.join().expect("it ends"), Kind::Start);
            assert!((offset.offset_ns - ahead).abs() <= offset.bound_ns, "{offset:?}");
            assert!(offset.probes >= PROBES_MIN);
        });
    }
}
