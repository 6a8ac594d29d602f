//! Captures as the source of a repair. They need no temporary file: each reading merges their sides again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::path::Path;

use sluice_base::units::Side;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_feed::channels::known::Known;
use sluice_store::coverage::addresses;
use sluice_store::read::known_channels;
use sluice_store::repair::difference::runs::{Runs, Stretch, Times, common, hull};
use sluice_store::stream_key;

use super::{Access, Item, Request, RunRequests, Take, check_stop};
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::layout::KeptChannels;
use crate::offline::arbitrate::settings::Settings;
use crate::offline::arbitrate::tap::Event;
use crate::offline::arbitrate::{Merged, for_repair};
use crate::offline::folder::CaptureList;
use crate::offline::protocol::Transport;
use crate::offline::repair::offer::{Offer, OfferedChannel, shares_group};

pub(crate) struct Captures {
    pub(super) files: for_repair::Captures,
    pub(super) last_merge: Option<Merged>,
}

/// A run while the captures are listed.
#[derive(Default)]
struct ListedRun {
    key: String,
    /// In the order of their arrival.
    stretches: Vec<Stretch>,
    marks: Marks,
}

/// Appends a stretch, or lengthens the last one.
fn push(stretches: &mut Vec<Stretch>, next: Stretch) {
    match stretches.last_mut() {
        Some(last) if last.numbers.1.checked_add(1) == Some(next.numbers.0) => {
            *last = Stretch { numbers: hull(last.numbers, next.numbers), times: hull(last.times, next.times) };
        }
        _ => stretches.push(next),
    }
}

impl Captures {
    pub(super) fn open(path: &str, target: &Path, protocol: Transport) -> Result<Captures, MergeError> {
        let mut settings = Settings::of(CaptureList::of_path(path)?, protocol);
        settings.named.known = known_channels::known(target).map_err(MergeError::Store)?;
        settings.named.pairs = pairs_of(&settings.named.known);
        Ok(Captures { files: for_repair::Captures::open(settings)?, last_merge: None })
    }

    pub(super) fn offer(&mut self) -> Result<Offer, MergeError> {
        let mut offer = Offer::default();
        let mut runs = Vec::<ListedRun>::new();
        // The indexes in `runs`: by session and run number, and by the arbiter's stream.
        let mut by_name = BTreeMap::<(SessionKey, u32), usize>::new();
        let mut by_stream = foldhash::HashMap::default();
        let merged = self.files.read(&mut |event| {
            match event {
                Event::Begin { stream, session, run } => {
                    let index = by_name.entry((session, run)).or_insert_with(|| {
                        runs.push(ListedRun { key: stream_key(&session, run), ..ListedRun::default() });
                        runs.len() - 1
                    });
                    by_stream.insert(stream, *index);
                }
                Event::Message { stream, message } => {
                    let numbers = (message.sequence, message.sequence);
                    let times = (message.capture_ns, message.capture_ns);
                    push(&mut runs[by_stream[&stream]].stretches, Stretch { numbers, times });
                }
                Event::Gap { stream, numbers } => offer.add_gap(&runs[by_stream[&stream]].key, numbers),
                Event::Marks { stream, marks } => runs[by_stream[&stream]].marks.add(marks),
                Event::Unplaced { .. } | Event::Damaged { .. } => {}
            }
            true
        })?;
        check_stop()?;

        // A late fill joins the stretches around it.
        for run in &mut runs {
            run.stretches.sort_unstable_by_key(|stretch| stretch.numbers);
            std::mem::take(&mut run.stretches).into_iter().for_each(|stretch| push(&mut run.stretches, stretch));
        }

        // Sessions with a common group are one channel.
        let mut channels = Vec::<(String, Vec<&ListedRun>)>::new();
        for ((session, _), index) in by_name {
            let groups = merged.found.groups(&session).map(groups_text).unwrap_or_default();
            match channels.iter_mut().rfind(|(known, _)| shares_group(known, &groups)) {
                Some((_, of_channel)) => of_channel.push(&runs[index]),
                None => channels.push((groups, vec![&runs[index]])),
            }
        }
        offer.channels = channels.into_iter().map(|(groups, runs)| channel(groups, &runs)).collect();
        offer.marks = HashMap::from_iter(runs.into_iter().map(|run| (run.key, run.marks)));
        self.last_merge = Some(merged);
        Ok(offer)
    }

    pub(super) fn keep<'a>(&mut self, channels: impl Iterator<Item = &'a OfferedChannel>) -> Result<(), MergeError> {
        let mut kept = KeptChannels::default();
        kept.groups.extend(self.files.settings.named.known.channels.iter().flat_map(|own| own.all_groups()));
        for channel in channels {
            kept.sessions.extend(channel.sessions());
            kept.groups.extend(addresses(&channel.groups).filter_map(|group| group.parse::<SocketAddr>().ok()));
        }
        self.files.keep(kept);

        // The faults of other channels must not fail the repair, even if it has nothing more to read.
        if self.last_merge.as_ref().is_some_and(|merged| !merged.covers_input()) {
            self.read(&[], Access::ByNumber, &mut |_| Ok(()))?;
        }
        Ok(())
    }

    pub(super) fn read(
        &mut self,
        requests: &[Request<'_>],
        access: Access,
        take: &mut Take<'_>,
    ) -> Result<(), MergeError> {
        let by_key = RunRequests::by_key(requests.iter().enumerate());
        let is_requested = |times| requests.iter().any(|request| common(request.times, times).is_some());
        let mut by_stream = foldhash::HashMap::default();
        let mut taken = Ok(());
        let merged = self.files.read(&mut |event| {
            taken = match event {
                Event::Begin { stream, session, run } => {
                    by_stream.insert(stream, by_key.get(stream_key(&session, run).as_str()));
                    Ok(())
                }
                Event::Message { stream, message } => by_stream[&stream].map_or(Ok(()), |run| run.give(&message, take)),
                Event::Unplaced { feed, packet } if access == Access::Everything => {
                    take(Item::Unplaced { feed, packet })
                }
                Event::Damaged { packets, times } if is_requested(times) => take(Item::Damaged { packets, times }),
                _ => Ok(()),
            };
            taken.is_ok()
        });
        taken?;
        self.last_merge = Some(merged?);
        check_stop()
    }
}

/// The store's channels as `--pair` would name them. By contents alone, two quiet channels can look like the lines of one.
fn pairs_of(known: &Known) -> Vec<[SocketAddr; 2]> {
    // A group belongs to the newest channel that has it.
    let mut taken = HashSet::new();
    let newest = known.channels.iter().rev().filter(|own| own.groups.iter().all(|group| taken.insert(*group)));
    newest
        .filter(|own| own.groups.len() <= 2)
        .filter_map(|own| Some([*own.groups.first()?, *own.groups.last()?]))
        .collect()
}

fn groups_text(sides: &[Vec<SocketAddr>; 2]) -> String {
    let named = (0..).zip(sides).flat_map(|(side, groups)| groups.iter().map(move |to| format!("{}={to}", Side(side))));
    Vec::from_iter(named).join(" ")
}

fn channel(groups: String, listed: &[&ListedRun]) -> OfferedChannel {
    let idle = listed.iter().filter(|run| run.stretches.is_empty()).map(|run| run.key.clone()).collect();
    let runs =
        Runs::new(listed.iter().flat_map(|run| run.stretches.iter().map(|&stretch| (run.key.as_str(), stretch))));

    // Only the time within a stretch counts as proved.
    let mut unproved = Vec::<Times>::new();
    let mut from_ns = i64::MIN;
    for stretch in runs.all().iter().flat_map(|run| &run.stretches) {
        unproved.push((from_ns, stretch.times.0));
        from_ns = stretch.times.1;
    }
    unproved.push((from_ns, i64::MAX));
    OfferedChannel { groups, runs, idle, unproved }
}
