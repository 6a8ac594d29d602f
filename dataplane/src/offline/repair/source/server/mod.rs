//! The requests of a repair to the `store serve` of another host. It can run any version from 0.7.0 on.
//!
//! Messages come as pcapng, because only that format has the headers of their packets.

mod queries;
mod slices;

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use sluice_base::sys::file;
use sluice_base::units::{CaptureClock, Side, size_text};
use sluice_base::wire::framing::envelope::{Envelope, Envelopes};
use sluice_base::wire::framing::segment::{Segment, SegmentKind};
use sluice_store::NO_TIME;
use sluice_store::repair::difference::runs::Times;

use self::queries::{Numbered, Offered, Query, rebuilt_side};
use self::slices::Slices;
use super::{Access, Item, Request, Take, check_stop};
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::tap::Message;
use crate::offline::folder::CaptureList;
use crate::offline::http_client::{GetError, HttpClient};
use crate::offline::protocol::Transport;
use crate::offline::repair::offer::Offer;
use crate::offline::segments::Frames;
use crate::offline::{Failure, inputs};

/// The coverage has about 200 bytes for each span, so this is room for 600,000 gaps.
const COVERAGE_BYTES_MAX: u64 = 256 << 20;
/// The answers of all threads together. They wait in `TMPDIR`, so that a slow store does not keep the server waiting.
const ANSWERS_BYTES_MAX: u64 = 1 << 30;
/// A thread stores one answer while the next one arrives.
const ANSWERS_PER_THREAD: u64 = 2;

pub(crate) struct Server {
    client: HttpClient,
    offered: Arc<Offered>,
    /// If it fetches one share of the channels: the number of threads.
    threads: Option<usize>,
    /// The bytes and the requested messages of all answers so far. They give the size of the first slices.
    bytes: u64,
    messages: u64,
}

struct Downloaded<'a> {
    query: &'a Query<'a>,
    /// It has no name, so not even a kill leaves it behind.
    file: File,
    bytes: u64,
}

impl Server {
    pub(super) fn new(url: &str, token_file: Option<&Path>, authorities: Option<&Path>) -> Result<Server, Failure> {
        // `store serve` prints its URL with this route.
        let client = HttpClient::new(url.trim_suffix("/records"), token_file, authorities)?;
        Ok(Server { client, offered: Arc::default(), threads: None, bytes: 0, messages: 0 })
    }

    pub(super) fn for_share(&self, threads: usize) -> Result<Server, Failure> {
        Ok(Server {
            client: self.client.for_thread()?,
            offered: Arc::clone(&self.offered),
            threads: Some(threads),
            ..*self
        })
    }

    /// The requests since the last call, and the received bytes.
    pub(super) fn take_traffic(&mut self) -> (u64, u64) {
        self.client.take_traffic()
    }

    pub(super) fn offer(&mut self, times: Option<Times>) -> Result<Offer, Failure> {
        let query = Vec::from_iter(times.map(|(from_ns, to_ns)| ("time", format!("{from_ns}ns..{to_ns}ns"))));
        let mut json = Vec::new();
        if self.get("coverage", &query, COVERAGE_BYTES_MAX, &mut json)?.is_none() {
            return Err(self.failure("its list of ranges is longer than 256 MiB: ask for less with --day DATE"));
        }

        let offer = Offer::parse(&json).map_err(|error| self.failure(&error.to_string()))?;
        self.offered = Arc::new(Offered::new(&offer));
        Ok(offer)
    }

    pub(super) fn read(
        &mut self,
        requests: &[Request<'_>],
        access: Access,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        let queries = match access {
            Access::ByNumber => requests.iter().enumerate().map(Query::by_number).collect(),
            _ => self.offered.queries_by_time(requests, self.threads.is_none()),
        };

        let mut bytes = 0;
        let mut messages = 0;
        let result = std::thread::scope(|scope| {
            // Without a buffer, only one answer waits. An early return drops the receiver, which ends the downloads.
            let (sender, answers) = sync_channel(0);
            let thread = std::thread::Builder::new().name("sluice-fetch".into());
            let thread = thread.spawn_scoped(scope, || self.download(&queries, access, sender));
            let thread = thread.map_err(|error| Failure::host(format!("cannot start a thread: {error}")))?;

            for answer in answers {
                bytes += answer.bytes;
                self.read_answer(&answer.file, answer.query, &mut |item| {
                    messages += 1;
                    take(item)
                })?;
            }
            Ok(thread.join().expect("a download has panicked")?)
        });
        self.bytes += bytes;
        self.messages += messages;
        result
    }

    fn download<'a>(
        &self,
        queries: &'a [Query<'a>],
        access: Access,
        answers: SyncSender<Downloaded<'a>>,
    ) -> Result<(), Failure> {
        let bytes_max = ANSWERS_BYTES_MAX / ANSWERS_PER_THREAD / self.threads.unwrap_or(1) as u64;
        let message_bytes = self.bytes / self.messages.max(1);
        for query in queries {
            let mut slices = Slices::new(query.range, query.messages.saturating_mul(message_bytes), bytes_max);
            while let Some((first, last)) = slices.current() {
                // With `partial`, damage in the source costs only the damaged messages.
                let mut parameters = vec![("format", "pcapng".into()), ("partial", "1".into())];
                parameters.extend_from_slice(&query.streams);
                parameters.push(match access {
                    Access::ByNumber => ("sequence", format!("{first}..{last}")),
                    _ => ("time", format!("{first}ns..{last}ns")),
                });

                let mut file = file::create_nameless(&std::env::temp_dir()).map_err(|error| unwritten(&error))?;
                if let Some(bytes) = self.get("records", &parameters, bytes_max, &mut file)? {
                    slices.advance(bytes);
                    let Ok(()) = answers.send(Downloaded { query, file, bytes }) else { return Ok(()) };
                } else if !slices.shorten() {
                    let remedy = if self.threads > Some(1) { ": give --threads 1" } else { "" };
                    let size = size_text(bytes_max);
                    return Err(self
                        .failure(&format!("it sends more than {size} for a single time or sequence number{remedy}")));
                }
            }
        }
        Ok(())
    }

    /// Returns the size of the answer; `None` if it is too long.
    fn get(
        &self,
        route: &str,
        query: &[(&str, String)],
        bytes_max: u64,
        out: &mut dyn Write,
    ) -> Result<Option<u64>, Failure> {
        match self.client.get(route, query, bytes_max, out) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(GetError::TooLong) => Ok(None),
            Err(GetError::Write(error)) => Err(unwritten(&error)),
            Err(GetError::Transfer(why)) => Err(self.failure(&why)),
        }
    }

    fn failure(&self, why: &str) -> Failure {
        Failure::host(format!("{}: {}", self.client.url(), why.replace(char::is_control, " ")))
    }

    fn read_answer(&self, answer: &File, query: &Query<'_>, take: &mut Take<'_>) -> Result<(), MergeError> {
        let wrong = || self.failure("its answer is no complete pcapng file: check the URL");
        let mut capture = inputs::open(&CaptureList::of_path(&format!("/proc/self/fd/{}", answer.as_raw_fd()))?, None)
            .map_err(|_| wrong())?;
        capture.hide_progress();

        let mut frames = Frames::default();
        let mut recover_sides = foldhash::HashMap::default();
        let mut taken = Ok(());
        let read = capture.run(|inputs::Packet { packet, .. }| {
            for (index, request) in query.requests_for(packet.data, packet.capture_ns) {
                let Some(session) = request.run.session else { continue };
                let side = rebuilt_side(packet.data);
                let recover_side = *recover_sides.entry(index).or_insert_with(|| request.recover_side());
                let arrival = (super::repaired_side(side, recover_side), packet.capture_ns);
                let mut envelopes = Envelopes::default();
                frames.datagram(packet.data, packet.link, Transport::Is(session.protocol), false, |segment, view| {
                    let envelope = envelopes.next(view.payload, &segment);
                    if taken.is_ok() && segment.session.in_group(0) == session.in_group(0) {
                        taken = give((index, request), &segment, envelope.as_ref(), arrival, take);
                    }
                    Ok(())
                });
            }
        });
        taken?;
        check_stop()?;
        if read.damage.is_empty() && read.unread.is_empty() { Ok(()) } else { Err(wrong().into()) }
    }
}

/// Gives the requested messages of a packet.
fn give(
    (index, request): Numbered<'_>,
    segment: &Segment<'_>,
    envelope: Option<&Envelope<'_>>,
    (side, capture_ns): (Side, i64),
    take: &mut Take<'_>,
) -> Result<(), MergeError> {
    let Some(next) = segment.end() else { return Ok(()) };
    if segment.kind == SegmentKind::Data {
        let send_ns = segment.send_ns.unwrap_or(NO_TIME);
        let clock = CaptureClock::Recorder;
        for (sequence, body) in (segment.first..next).zip(segment.part(segment.first, next).1) {
            if (request.numbers.0..=request.numbers.1).contains(&sequence) {
                take(Item::Message(index, &Message { sequence, side, clock, capture_ns, send_ns, body, envelope }))?;
            }
        }
    }
    Ok(())
}

fn unwritten(error: &std::io::Error) -> Failure {
    let folder = std::env::temp_dir();
    Failure::host(format!("cannot keep an answer in {}: {error}: free 1 GiB, or set TMPDIR", folder.display()))
}
