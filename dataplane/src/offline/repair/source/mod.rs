//! The other copy of a repair. Each kind lists its runs, and gives their messages by number.

mod captures;
#[cfg(feature = "object-store")]
mod server;
mod store;

use std::collections::HashMap;
use std::path::Path;

use indicatif::ProgressBar;
use sluice_base::sys::process::stop;
use sluice_base::units::Side;
use sluice_base::wire::tri::REPAIRED_LATE;
use sluice_feed::arbiter::unplaced::Unplaced;
use sluice_store::read::catalog::Catalog;
use sluice_store::repair::difference::runs::{Numbers, Run, Times};
use sluice_store::streams::groups::SideGroups;
use sluice_store::streams::keys::can_recover;

use super::offer::{Offer, OfferedChannel};
use crate::appliance::import_inputs::ImportInputs;
use crate::offline::arbitrate::Merged;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::settings::Settings;
use crate::offline::arbitrate::stored::is_store;
use crate::offline::arbitrate::tap::Message;
use crate::offline::protocol::Transport;
use crate::offline::{Failure, styled_bar};

pub(crate) enum Source {
    Captures(Box<captures::Captures>),
    Store(Box<store::Store>),
    #[cfg(feature = "object-store")]
    Server(Box<server::Server>),
}

/// Some numbers of one run of the source.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub channel: &'a OfferedChannel,
    pub run: &'a Run,
    pub numbers: Numbers,
    /// The source is expected to have them within this time.
    pub times: Times,
}

impl<'a> Request<'a> {
    pub fn new(channel: &'a OfferedChannel, run: &'a Run, numbers: Numbers) -> Request<'a> {
        Request { channel, run, numbers, times: run.times }
    }

    /// The side in which the source has the answers of `recover`, if its run can have any.
    fn recover_side(&self) -> Option<Side> {
        can_recover(&self.run.key).then(|| SideGroups::parse(&self.channel.groups)?.recover_side())?
    }
}

/// How a store or a server finds the messages. Captures have no index, so they are read through once in each case.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// One request after the other.
    ByNumber,
    /// All requests together, so that each block is read once. This can miss a message whose time is out of order.
    ByTime,
    /// All of some captures, with their unplaced packets. Of a store, only those.
    Everything,
}

pub(super) enum Item<'a> {
    /// With the index of its request.
    Message(usize, &'a Message<'a>),
    Unplaced {
        feed: &'a str,
        packet: Unplaced<'a>,
    },
    /// Packets with a wrong checksum were kept between two capture times.
    Damaged {
        packets: u64,
        times: Times,
    },
    /// A part of the source cannot be read.
    Unreadable(String),
}

pub(super) type Take<'a> = dyn FnMut(Item<'_>) -> Result<(), MergeError> + 'a;

impl Source {
    /// A store, a capture or a folder of captures. `target` is the store to repair.
    pub fn local(path: &str, target: &Path, protocol: Transport) -> Result<Source, MergeError> {
        if is_store(Path::new(path)) {
            return Ok(Source::Store(Box::new(store::Store::new(Catalog::new(Path::new(path))))));
        }
        Ok(Source::Captures(Box::new(captures::Captures::open(path, target, protocol)?)))
    }

    #[cfg(feature = "object-store")]
    pub fn server(url: &str, token_file: Option<&Path>, authorities: Option<&Path>) -> Result<Source, Failure> {
        Ok(Source::Server(Box::new(server::Server::new(url, token_file, authorities)?)))
    }

    #[cfg(not(feature = "object-store"))]
    pub fn server(_: &str, _: Option<&Path>, _: Option<&Path>) -> Result<Source, Failure> {
        let remedy = "use a build with the feature object-store, or give a copy of the store";
        Err(Failure::usage(format!("this build has no HTTP client, so it cannot repair from a URL: {remedy}")))
    }

    pub(super) fn is_local(&self) -> bool {
        matches!(self, Source::Captures(_) | Source::Store(_))
    }

    pub(super) fn has_index(&self) -> bool {
        !matches!(self, Source::Captures(_))
    }

    /// Makes the same source for each of so many threads. It must have an index.
    #[cfg_attr(not(feature = "object-store"), expect(unused_variables))]
    pub(super) fn for_threads(&self, threads: usize) -> Box<dyn Fn() -> Result<Source, MergeError> + Sync + '_> {
        match self {
            Source::Captures(_) => unreachable!("captures have no index"),
            Source::Store(store) => {
                let catalog = &store.catalog;
                Box::new(|| Ok(Source::Store(Box::new(store::Store::new(catalog.clone())))))
            }
            #[cfg(feature = "object-store")]
            Source::Server(server) => Box::new(move || Ok(Source::Server(Box::new(server.for_share(threads)?)))),
        }
    }

    /// It is hidden for captures, which show the progress of their own reading.
    pub(super) fn progress_bar(&self, messages: u64) -> ProgressBar {
        if !self.has_index() || messages == 0 {
            return ProgressBar::hidden();
        }
        let bar = styled_bar(messages, "{bar:40} {human_pos}/{human_len} messages {eta}");
        bar.tick();
        bar
    }

    /// Lists at least the runs that reach into these times.
    pub(super) fn offer(&mut self, times: Option<Times>) -> Result<Offer, MergeError> {
        match self {
            Source::Captures(captures) => captures.offer(),
            Source::Store(store) => Ok(store.offer(times)?),
            #[cfg(feature = "object-store")]
            Source::Server(server) => Ok(server.offer(times)?),
        }
    }

    /// From now on, only these channels are read.
    pub(super) fn keep<'a>(&mut self, channels: impl Iterator<Item = &'a OfferedChannel>) -> Result<(), MergeError> {
        if let Source::Captures(captures) = self { captures.keep(channels) } else { Ok(()) }
    }

    /// The messages of a request come mostly in the order of their numbers. The caller must notice those that do not come.
    pub(super) fn read(
        &mut self,
        requests: &[Request<'_>],
        access: Access,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        match self {
            Source::Store(store) => store.read(requests, access, take),
            _ if requests.is_empty() => Ok(()),
            Source::Captures(captures) => captures.read(requests, access, take),
            #[cfg(feature = "object-store")]
            Source::Server(server) => server.read(requests, access, take),
        }
    }

    /// What an import of this source would name as its inputs. Call it after a reading of everything.
    pub(super) fn inputs(&self) -> ImportInputs {
        let mut inputs = ImportInputs::default();
        match self {
            Source::Captures(captures) => captures.files.add_to(&mut inputs),
            Source::Store(store) => store.answer.readers().for_each(|part| inputs.add_store(part)),
            #[cfg(feature = "object-store")]
            Source::Server(_) => {}
        }
        inputs
    }

    /// The last reading of captures. It names their damage.
    pub fn last_merge(&self) -> Option<(&Merged, &Settings)> {
        let Source::Captures(captures) = self else { return None };
        Some((captures.last_merge.as_ref()?, &captures.files.settings))
    }

    /// The requests and the received bytes of a server since the last call.
    pub fn take_traffic(&mut self) -> Option<(u64, u64)> {
        #[cfg(feature = "object-store")]
        if let Source::Server(server) = self {
            return Some(server.take_traffic());
        }
        None
    }
}

fn check_stop() -> Result<(), MergeError> {
    if stop::asked() { Err(Failure::host("interrupted").into()) } else { Ok(()) }
}

/// The side of a source's message in the store. The source's own sides mean nothing there, but a late message must stay late.
fn repaired_side(side: Side, recover_side: Option<Side>) -> Side {
    if recover_side.is_some_and(|recover| recover.0 <= side.0) { REPAIRED_LATE } else { Side::A }
}

/// The requests for one run, in the order of their first numbers. They can overlap.
struct RunRequests {
    listed: Vec<Listed>,
    recover_side: Option<Side>,
}

struct Listed {
    index: usize,
    numbers: Numbers,
    /// The highest number of this request and of those before it.
    highest: u64,
}

impl RunRequests {
    /// Each request comes with its index.
    fn by_key<'a>(requests: impl IntoIterator<Item = (usize, &'a Request<'a>)>) -> HashMap<&'a str, RunRequests> {
        let mut requests = Vec::from_iter(requests);
        requests.sort_by_key(|(_, request)| request.numbers);

        let mut by_key = HashMap::<&str, RunRequests>::new();
        for (index, request @ &Request { run, numbers, .. }) in requests {
            let new = || RunRequests { listed: Vec::new(), recover_side: request.recover_side() };
            let listed = &mut by_key.entry(&run.key).or_insert_with(new).listed;
            let highest = listed.last().map_or(0, |before| before.highest).max(numbers.1);
            listed.push(Listed { index, numbers, highest });
        }
        by_key
    }

    /// Gives a message to each request that has its number.
    fn give(&self, message: &Message<'_>, take: &mut Take<'_>) -> Result<(), MergeError> {
        let number = message.sequence;
        let begun = &self.listed[..self.listed.partition_point(|listed| listed.numbers.0 <= number)];
        let near = begun.iter().rev().take_while(|listed| listed.highest >= number);
        near.filter(|listed| listed.numbers.1 >= number)
            .try_for_each(|listed| take(Item::Message(listed.index, message)))
    }
}
