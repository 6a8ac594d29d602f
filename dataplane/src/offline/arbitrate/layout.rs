//! The first reading of a merge. It finds the protocol, the channels, the sides, and the offset between their clocks.

use std::net::SocketAddr;

use foldhash::HashSet;
use sluice_base::units::Side;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::channels::{Channels, ClockOffset, Survey};
use sluice_store::read::known_channels;

use super::error::MergeError;
use super::settings::Settings;
use super::stored::Store;
use crate::offline::protocol::{self, Transport};
use crate::offline::sides::one_file::{self, Sides};
use crate::offline::{Failure, inputs, sides};

/// The files of each side from which the protocol is detected.
const SAMPLED_MAX: usize = 8;

/// What the first reading has found.
#[derive(Clone)]
pub struct Layout {
    pub protocol: Transport,
    pub channels: Channels,
    /// If one input has both sides.
    pub sides: Option<Sides>,
    pub offset: ClockOffset,
    /// If the merge leaves out all other channels.
    pub kept: Option<KeptChannels>,
}

/// The channels that a merge reads.
#[derive(Clone, Default)]
pub(crate) struct KeptChannels {
    pub sessions: HashSet<SessionKey>,
    /// For the datagrams that have no packet of the feed.
    pub groups: HashSet<SocketAddr>,
}

impl Layout {
    pub fn new(protocol: Transport, channels: Channels, sides: Option<Sides>) -> Layout {
        let offset = match &sides {
            Some(sides) => sides.clock_offset(&channels),
            None => channels.clock_offset(|_, input| Some(Side(input as u8))),
        };
        Layout { protocol, channels, sides, offset, kept: None }
    }

    /// Whether one input has both sides with different clocks. Each side then needs its own reader.
    pub fn reads_sides_apart(&self) -> bool {
        self.sides.is_some() && self.offset.ns != 0
    }
}

/// Reads the inputs a first time, unless one of them is a pipe.
pub fn find(settings: &Settings, stores: &mut [Option<Store>; 2]) -> Result<Layout, MergeError> {
    let paths = &settings.paths;
    let mut named = settings.named.clone();
    // A truth file has the places of its own source.
    let continued = settings.out.as_deref().filter(|_| settings.truth.is_none());
    if let Some(out) = continued {
        named.known = known_channels::known(out).map_err(MergeError::Store)?;
    }
    stores.iter().flatten().try_for_each(|store| store.add_groups(&mut named))?;

    let captures = paths.iter().zip(&*stores).filter(|(_, store)| store.is_none());
    let mut sampled: Vec<String> =
        captures.flat_map(|(files, _)| protocol::spread(files, SAMPLED_MAX)).cloned().collect();
    sampled.dedup();
    // A repair has named the channels of its store, and reads the captures in their protocol.
    let given = match settings.protocol {
        Transport::Auto if !settings.named.known.channels.is_empty() => {
            protocol::of_store(&named.known.channels, &sampled)
        }
        Transport::Auto => {
            protocol::described_in_store(&named.known.channels, &sampled).map_or(Transport::Auto, Transport::Is)
        }
        given => given,
    };
    let protocol = protocol::settled(given, &sampled)?;
    named.protocol = continued.and(protocol.fixed());

    if paths[1].is_empty() && stores[0].is_some() && settings.out.is_none() {
        let remedy = "give the other side too, or --out STORE";
        return Err(Failure::usage(format!("{}: a store has one copy of the feed: {remedy}", paths[0].name())).into());
    }
    if paths[1].is_empty() && stores[0].is_none() {
        let takes_one_side = settings.takes_one_side || settings.out.is_some();
        let found = one_file::find(&paths[0], protocol, settings.trailer, &named, takes_one_side)?;
        let (sides, channels) =
            found.map_err(|nothing| MergeError::NoFeed { inputs: vec![*nothing], has_stored_packets: false })?;
        return Ok(Layout::new(protocol, channels, Some(sides)));
    }

    let mut survey = Survey::default();
    let has_pipe = settings.has_pipe();
    if stores.iter().all(Option::is_none) && !has_pipe {
        survey = sides::survey_both(paths, protocol, settings.trailer)?;
    } else {
        for ((side, files), store) in [Side::A, Side::B].into_iter().zip(paths).zip(&mut *stores) {
            match store {
                Some(store) => store.survey(&mut survey)?,
                None if has_pipe || files.is_empty() => {}
                None => sides::survey(&mut survey, side, inputs::open(files, settings.trailer)?, protocol),
            }
        }
    }
    if let [Some(a), Some(b)] = stores {
        a.keep_common_raises(b);
        b.keep_common_raises(a);
    }

    let mut channels = sides::channels(survey, &named, protocol)?;
    if has_pipe {
        channels.follow_stores(&named);
    }
    sides::check_proved(&channels)?;
    Ok(Layout::new(protocol, channels, None))
}
