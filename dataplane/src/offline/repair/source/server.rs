//! The requests of a repair to the `store serve` of another host. They use only parameters that version 0.4.0 has too.
//!
//! Messages come as pcapng, because only that format has the headers of their packets.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;

use super::slices::{ANSWER_BYTES_MAX, Phase, Slices, phases};
use super::{Access, Item, Request, Take, check_stop};
use crate::offline::Failure;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::tap::Message;
use crate::offline::folder::CaptureList;
use crate::offline::http_client::{GetError, HttpClient};
use crate::offline::inputs;
use crate::offline::protocol::Transport;
use crate::offline::repair::offer::Offer;
use crate::offline::segments::Frames;
use crate::store::NO_TIME;
use crate::store::coverage::addresses;
use crate::store::repair::difference::runs::{Run, Stretch, Times, common, count};
use crate::sys::file;
use crate::units::{CaptureClock, Side};
use crate::wire::framing::envelope::{Envelope, Envelopes};
use crate::wire::framing::marks::Point;
use crate::wire::framing::segment::{Segment, SegmentKind};
use crate::wire::packet;

/// The coverage has about 200 bytes for each span, so this is room for 600,000 gaps.
const COVERAGE_BYTES_MAX: u64 = 256 << 20;
/// An answer for a time has all channels of the source. It is used if those with a loss are at least this fraction of them,
/// and have at least this fraction of the traffic.
const SHARED_FROM_ONE_IN: usize = 8;
/// An export gives the frames that it rebuilds from messages a source address that begins so (`frame_of` in the store).
const REBUILT_MAC: [u8; 5] = [2, 0, 0, 0, 0];

pub(crate) struct Server {
    client: HttpClient,
    /// The bytes and the requested messages of all answers so far. They give the size of the first slices.
    bytes: u64,
    messages: u64,
    channels: usize,
    /// The extent of each of its runs.
    runs: Vec<Stretch>,
}

/// A request with its index.
type Numbered<'a> = (usize, &'a Request<'a>);

/// The requests that one answer serves.
enum Served<'a> {
    /// The answer has only this request's run.
    One(Numbered<'a>),
    /// The answer has all channels, which differ by their groups.
    ByGroup(foldhash::HashMap<SocketAddr, Vec<Numbered<'a>>>),
}

impl Server {
    pub(super) fn new(url: &str, token_file: Option<&Path>, authorities: Option<&Path>) -> Result<Server, Failure> {
        // `store serve` prints its URL with this route.
        let client = HttpClient::new(url.strip_suffix("/records").unwrap_or(url), token_file, authorities)?;
        Ok(Server { client, bytes: 0, messages: 0, channels: 0, runs: Vec::new() })
    }

    /// The requests since the last call, and the received bytes.
    pub(super) fn take_traffic(&mut self) -> (u64, u64) {
        (std::mem::take(&mut self.client.requests), std::mem::take(&mut self.client.bytes))
    }

    pub(super) fn offer(&mut self, times: Option<Times>) -> Result<Offer, Failure> {
        let query = Vec::from_iter(times.map(|(from_ns, to_ns)| ("time", format!("{from_ns}ns..{to_ns}ns"))));
        let mut json = Vec::new();
        if !self.get("coverage", &query, COVERAGE_BYTES_MAX, &mut json)? {
            return Err(self.failure("its list of ranges is longer than 256 MiB: ask for less with --day DATE"));
        }

        let wrong = |error| format!("its answer is not that of \"sluice store serve\" ({error}): check the URL");
        let offer = Offer::parse(&json).map_err(|error| self.failure(&wrong(error)))?;
        self.channels = offer.channels.len();
        self.runs = offer.channels.iter().flat_map(|channel| channel.runs.all()).map(extent).collect();
        Ok(offer)
    }

    pub(super) fn read(
        &mut self,
        requests: &[Request<'_>],
        access: Access,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        let message_bytes = self.bytes / self.messages.max(1);
        let bytes_of = |messages: u64| messages.saturating_mul(message_bytes);
        if access == Access::ByNumber {
            return requests.iter().enumerate().try_for_each(|(index, request)| {
                let (first, last) = request.numbers;
                let slices = Slices::new((first.into(), last.into()), bytes_of(count(request.numbers)));
                self.read_slices(slices, access, &Served::One((index, request)), take)
            });
        }

        let shared_from = (self.channels / SHARED_FROM_ONE_IN).max(2);
        for Phase { times, is_shared } in phases(requests.iter().map(|request| request.times), shared_from) {
            let is_shared = is_shared && self.has_enough_traffic(requests, times);
            let slices =
                |(from_ns, to_ns): Times, messages| Slices::new((from_ns.into(), to_ns.into()), bytes_of(messages));
            let mut by_group = foldhash::HashMap::<_, Vec<_>>::default();
            let mut shared_messages = 0_u64;
            for (index, request) in requests.iter().enumerate() {
                let Some(own) = common(request.times, times) else { continue };
                let messages = messages_in(Stretch { numbers: request.numbers, times: request.times }, own);
                if is_shared && is_recognisable(request) {
                    let groups = addresses(&request.channel.groups).filter_map(|group| group.parse().ok());
                    groups.for_each(|group| by_group.entry(group).or_default().push((index, request)));
                    shared_messages = shared_messages.saturating_add(messages);
                } else {
                    self.read_slices(slices(own, messages), access, &Served::One((index, request)), take)?;
                }
            }
            if !by_group.is_empty() {
                self.read_slices(slices(times, shared_messages), access, &Served::ByGroup(by_group), take)?;
            }
        }
        Ok(())
    }

    /// False if only quiet channels have a loss in this time. A shared answer would then consist mostly of the busy ones.
    fn has_enough_traffic(&self, requests: &[Request<'_>], times: Times) -> bool {
        let lost =
            requests.iter().filter_map(|request| Some(messages_in(extent(request.run), common(request.times, times)?)));
        let all = self.runs.iter().filter_map(|&run| Some(messages_in(run, common(run.times, times)?)));
        lost.fold(0, u64::saturating_add) >= all.fold(0, u64::saturating_add) / SHARED_FROM_ONE_IN as u64
    }

    fn read_slices(
        &mut self,
        mut slices: Slices,
        access: Access,
        served: &Served<'_>,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        while let Some((first, last)) = slices.current() {
            // With `partial`, damage in the source costs only the damaged messages.
            let mut query = vec![("format", "pcapng".into()), ("partial", "1".into())];
            if let Served::One((_, request)) = served {
                query.push(("stream", request.run.key.clone()));
            }
            query.push(match access {
                Access::ByNumber => ("sequence", format!("{first}..{last}")),
                _ => ("time", format!("{first}ns..{last}ns")),
            });

            // The file has no name, so not even a kill leaves it behind.
            let mut answer = file::create_nameless(&std::env::temp_dir()).map_err(|error| unwritten(&error))?;
            let bytes_before = self.client.bytes;
            if self.get("records", &query, ANSWER_BYTES_MAX, &mut answer)? {
                let mut messages = 0;
                self.read_answer(&answer, served, &mut |item| {
                    messages += 1;
                    take(item)
                })?;
                self.messages += messages;
                self.bytes += self.client.bytes - bytes_before;
                slices.advance(self.client.bytes - bytes_before);
            } else if !slices.shorten() {
                return Err(self.failure("it sends more than 1 GiB for a single time or sequence number").into());
            }
        }
        Ok(())
    }

    /// Returns false if the answer is too long.
    fn get(
        &mut self,
        route: &str,
        query: &[(&str, String)],
        bytes_max: u64,
        out: &mut dyn Write,
    ) -> Result<bool, Failure> {
        match self.client.get(route, query, bytes_max, out) {
            Ok(()) => Ok(true),
            Err(GetError::TooLong) => Ok(false),
            Err(GetError::Write(error)) => Err(unwritten(&error)),
            Err(GetError::Transfer(why)) => Err(self.failure(&why)),
        }
    }

    fn failure(&self, why: &str) -> Failure {
        Failure::host(format!("{}: {}", self.client.url, why.replace(char::is_control, " ")))
    }

    fn read_answer(&self, answer: &File, served: &Served<'_>, take: &mut Take<'_>) -> Result<(), MergeError> {
        let wrong = || self.failure("its answer is no complete pcapng file: check the URL");
        let mut capture = inputs::open(&CaptureList::of_path(&format!("/proc/self/fd/{}", answer.as_raw_fd()))?, None)
            .map_err(|_| wrong())?;
        capture.hide_progress();

        let mut frames = Frames::default();
        let mut taken = Ok(());
        let read = capture.run(|inputs::Packet { packet, .. }| {
            for (index, request) in served.requests_for(packet.data, packet.capture_ns) {
                let Some(session) = request.run.session else { continue };
                let mut envelopes = Envelopes::default();
                frames.datagram(packet.data, packet.link, Transport::Is(session.protocol), false, |segment, view| {
                    let envelope = envelopes.next(view.payload, &segment);
                    if taken.is_ok() && segment.session.in_group(0) == session.in_group(0) {
                        taken = give((index, request), &segment, envelope.as_ref(), packet.capture_ns, take);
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

impl<'a> Served<'a> {
    fn requests_for(&self, frame: &[u8], capture_ns: i64) -> impl Iterator<Item = Numbered<'a>> {
        let requests = match self {
            Served::One(request) => std::slice::from_ref(request),
            // With `record = "both"`, the answer also has the raw frames. Those can be damaged.
            Served::ByGroup(_) if frame.get(6..11) != Some(&REBUILT_MAC) => &[],
            Served::ByGroup(by_group) => {
                let group = packet::udp(frame, packet::LinkType::Ethernet).ok().map(|view| view.to());
                group.and_then(|group| by_group.get(&group)).map_or(&[][..], Vec::as_slice)
            }
        };
        requests.iter().copied().filter(move |(_, request)| {
            matches!(self, Served::One(_)) || (request.times.0..=request.times.1).contains(&capture_ns)
        })
    }
}

/// Whether group, session, number and time show that a packet belongs to a request's run. A packet does not name its run.
fn is_recognisable(Request { channel, run, numbers, times }: &Request<'_>) -> bool {
    let mut others = channel.runs.within(*times).filter(|other| other.key != run.key && other.has_session_of(run));
    !channel.groups.is_empty() && others.all(|other| common(other.numbers(), *numbers).is_none())
}

fn extent(run: &Run) -> Stretch {
    Stretch { numbers: run.numbers(), times: run.times }
}

/// An estimate of the messages in a part of a stretch's time.
fn messages_in(stretch: Stretch, part: Times) -> u64 {
    let length = |(from_ns, to_ns): Times| to_ns.abs_diff(from_ns) as f64 + 1.0;
    (count(stretch.numbers) as f64 * length(part) / length(stretch.times)) as u64
}

/// Gives the requested messages of a packet, and its end mark.
fn give(
    (index, request): Numbered<'_>,
    segment: &Segment<'_>,
    envelope: Option<&Envelope<'_>>,
    capture_ns: i64,
    take: &mut Take<'_>,
) -> Result<(), MergeError> {
    let Some(next) = segment.end() else { return Ok(()) };
    if segment.kind == SegmentKind::Data {
        let send_ns = segment.send_ns.unwrap_or(NO_TIME);
        let clock = CaptureClock::Recorder;
        for (sequence, body) in (segment.first..next).zip(segment.part(segment.first, next).1) {
            if (request.numbers.0..=request.numbers.1).contains(&sequence) {
                take(Item::Message(
                    index,
                    &Message { sequence, side: Side::A, clock, capture_ns, send_ns, body, envelope },
                ))?;
            }
        }
    }
    if segment.is_end_mark() { take(Item::End(index, Point { next, at_ns: capture_ns })) } else { Ok(()) }
}

fn unwritten(error: &std::io::Error) -> Failure {
    let folder = std::env::temp_dir();
    Failure::host(format!("cannot keep an answer in {}: {error}: free 1 GiB, or set TMPDIR", folder.display()))
}
