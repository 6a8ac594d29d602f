//! Chooses the queries that fetch some requests from a server. No I/O.
//!
//! The channels of a part share their blocks. So the server reads an outage only once if one query asks for them together.

use std::net::SocketAddr;

use sluice_base::units::Side;
use sluice_base::wire::packet;
use sluice_store::coverage::addresses;
use sluice_store::repair::difference::runs::{Run, Stretch, Times, common, count};

use super::slices::{Phase, phases};
use crate::offline::repair::offer::Offer;
use crate::offline::repair::source::Request;

/// An answer may have all channels if those with a loss are at least this fraction of them, and have this fraction of the traffic.
/// It may have a named run whose loss lasts for this fraction of its time.
const SHARED_FROM_ONE_IN: usize = 8;
/// The most runs that a query names. Their keys then fit into the 8 KiB that proxies allow a request line.
const NAMED_RUNS_MAX: usize = 64;
/// An export gives the frames that it rebuilds from messages a source address that begins so (`frame_of` in the store).
const REBUILT_MAC: [u8; 5] = [2, 0, 0, 0, 0];

/// A request with its index.
pub(super) type Numbered<'a> = (usize, &'a Request<'a>);

/// A range of times or numbers, which can take several answers.
pub(super) struct Query<'a> {
    pub range: (i128, i128),
    /// An estimate.
    pub messages: u64,
    /// The parameters that select its streams.
    pub streams: Vec<(&'static str, String)>,
    served: Served<'a>,
}

enum Served<'a> {
    /// The answer has only this request's run.
    One(Numbered<'a>),
    /// The answer has several channels, which differ by their groups.
    ByGroup(foldhash::HashMap<SocketAddr, Vec<Numbered<'a>>>),
}

/// What the choice needs of the server's offer.
#[derive(Default)]
pub(super) struct Offered {
    channels: usize,
    /// The extent of each run.
    runs: Vec<Stretch>,
}

impl Offered {
    pub fn new(offer: &Offer) -> Offered {
        let runs = offer.channels.iter().flat_map(|channel| channel.runs.all()).map(extent).collect();
        Offered { channels: offer.channels.len(), runs }
    }

    /// Unless it `is_alone`, other threads fetch the other channels, so no query asks for all.
    pub fn queries_by_time<'a>(&self, requests: &'a [Request<'a>], is_alone: bool) -> Vec<Query<'a>> {
        let many = self.channels / SHARED_FROM_ONE_IN;

        let mut queries = Vec::new();
        for Phase { times, is_shared } in phases(requests.iter().map(|request| request.times)) {
            let active = requests.iter().enumerate().filter_map(|own| Some((own, common(own.1.times, times)?)));
            let is_for_all = is_shared
                && is_alone
                && active.clone().count() > NAMED_RUNS_MAX.max(many)
                && self.has_enough_traffic(requests, times);
            let is_named = |own| length(own) * SHARED_FROM_ONE_IN as f64 >= length(times);

            let mut together = Vec::new();
            for (request, own) in active {
                if is_shared && (is_for_all || is_named(own)) && is_recognisable(request.1) {
                    together.push(request);
                } else {
                    let messages = requested_in(request.1, own);
                    queries.push(Query { range: (own.0.into(), own.1.into()), messages, ..Query::by_number(request) });
                }
            }

            let chunks = together.chunks(if is_for_all { usize::MAX } else { NAMED_RUNS_MAX });
            queries.extend(chunks.map(|requests| Query::shared(requests, times, !is_for_all)));
        }
        queries
    }

    /// False if only quiet channels have a loss in this time. An answer for all would then consist mostly of the busy ones.
    fn has_enough_traffic(&self, requests: &[Request<'_>], times: Times) -> bool {
        let lost =
            requests.iter().filter_map(|request| Some(messages_in(extent(request.run), common(request.times, times)?)));
        let all = self.runs.iter().filter_map(|&run| Some(messages_in(run, common(run.times, times)?)));
        lost.fold(0, u64::saturating_add) >= all.fold(0, u64::saturating_add) / SHARED_FROM_ONE_IN as u64
    }
}

impl<'a> Query<'a> {
    pub fn by_number((index, request): Numbered<'a>) -> Query<'a> {
        Query {
            range: (request.numbers.0.into(), request.numbers.1.into()),
            messages: count(request.numbers),
            streams: vec![("stream", request.run.key.clone())],
            served: Served::One((index, request)),
        }
    }

    fn shared(requests: &[Numbered<'a>], times: Times, names_runs: bool) -> Query<'a> {
        let mut by_group = foldhash::HashMap::<_, Vec<_>>::default();
        for &(index, request) in requests {
            let groups = addresses(&request.channel.groups).filter_map(|group| group.parse().ok());
            groups.for_each(|group| by_group.entry(group).or_default().push((index, request)));
        }

        let requests = requests.iter().map(|(_, request)| request);
        Query {
            range: (times.0.into(), times.1.into()),
            messages: requests.clone().map(|request| requested_in(request, times)).fold(0, u64::saturating_add),
            streams: requests.filter(|_| names_runs).map(|request| ("run", request.run.key.clone())).collect(),
            served: Served::ByGroup(by_group),
        }
    }

    /// The requests that can want a frame of its answer.
    pub fn requests_for(&self, frame: &[u8], capture_ns: i64) -> impl Iterator<Item = Numbered<'a>> {
        let requests = match &self.served {
            Served::One(request) => std::slice::from_ref(request),
            // With `record = "both"`, the answer also has the raw frames. Those can be damaged.
            Served::ByGroup(_) if frame.get(6..11) != Some(&REBUILT_MAC) => &[],
            Served::ByGroup(by_group) => {
                let group = packet::udp(frame, packet::LinkType::Ethernet).ok().map(|view| view.to());
                group.and_then(|group| by_group.get(&group)).map_or(&[][..], Vec::as_slice)
            }
        };
        requests.iter().copied().filter(move |(_, request)| {
            matches!(self.served, Served::One(_)) || (request.times.0..=request.times.1).contains(&capture_ns)
        })
    }
}

/// The side whose message an export has put into this frame. The last byte of the source address counts the sides from 1.
pub(super) fn rebuilt_side(frame: &[u8]) -> Side {
    let count = frame.get(11).filter(|_| frame[6..11] == REBUILT_MAC);
    count.map_or(Side::A, |count| Side(count.saturating_sub(1)))
}

/// Whether group, session, number and time show that a packet belongs to a request's run. A packet does not name its run.
fn is_recognisable(Request { channel, run, numbers, times }: &Request<'_>) -> bool {
    let mut others = channel.runs.within(*times).filter(|other| other.key != run.key && other.has_session_of(run));
    !channel.groups.is_empty() && others.all(|other| common(other.numbers(), *numbers).is_none())
}

fn extent(run: &Run) -> Stretch {
    Stretch { numbers: run.numbers(), times: run.times }
}

fn length((from_ns, to_ns): Times) -> f64 {
    to_ns.abs_diff(from_ns) as f64 + 1.0
}

/// An estimate of the messages in a part of a stretch's time.
fn messages_in(stretch: Stretch, part: Times) -> u64 {
    (count(stretch.numbers) as f64 * length(part) / length(stretch.times)) as u64
}

fn requested_in(&Request { numbers, times, .. }: &Request<'_>, asked: Times) -> u64 {
    common(times, asked).map_or(0, |part| messages_in(Stretch { numbers, times }, part))
}
