//! Creates the workers of the capture, and the links between them, from the configuration.

pub mod channels;
mod teams;
mod views;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;
use std::sync::{Arc, Mutex};

use sluice_base::sys::xdp::frame::{Areas, FrameToken};
use sluice_base::units::{AreaId, Side};
use sluice_feed::arbiter::output::StoreItem;
use sluice_feed::arbiter::publish::Publisher;
use sluice_feed::arbiter::{Arbiter, ArbiterSettings, StoredRuns};
use sluice_runtime::config::{
    self, Config, Feed, Finding, Interface, Record, SourceKind, Span, Stamp, StartAt, Trailer,
};
use sluice_runtime::metrics::counter::counters;
use sluice_runtime::runtime::link::{Doorbell, LinkReceiver, LinkSender, link};
use sluice_runtime::runtime::worker::Worker;

use self::channels::{AllChannels, FeedChannels};
use self::teams::{Team, teams};
pub use self::views::{FeedView, QueueView, SideView};
use super::arbiter_worker::{ArbiterParts, ArbiterWorker, Loss, ReportRequest, TimeSource};
use super::file_worker::{FileSide, FileWorker};
use super::queue_worker::gate::Gate;
use super::queue_worker::heard::Heard;
use super::queue_worker::{Destination, FeedPort, FrameQueue, Intake, QueueWorker};
use super::received::{MissingMessages, RxItem};
use super::recover_worker::server_status::RequestServers;
use super::recover_worker::{RecoverParts, RecoverWorker};
use super::source::file::FileSource;

/// Places for lost ranges on their way to the control thread, which reads them only for the status. A range is complete before it is sent.
/// But two causes that alternate make a range for each change. 640 KiB.
const LOSSES_CAPACITY: usize = 16_384;

/// The end of that link at the control thread.
pub(super) type Losses = Mutex<LinkReceiver<Loss>>;

/// The number of receive queues of each interface; 0 for one that the host lacks.
pub type QueueCounts = BTreeMap<String, u32>;

/// The links between the capture and a store, for the store's worker.
pub struct StoreLink {
    /// The store's name.
    pub name: String,
    /// One link for each feed that writes to it.
    pub inputs: Vec<LinkReceiver<StoreItem<FrameToken>>>,
    /// The feeds' names, in the order of `inputs`.
    pub feeds: Vec<String>,
    /// For each area, the link that returns its frames.
    pub returns: Vec<Option<LinkSender<FrameToken>>>,
}

/// A receive queue whose socket the caller must make.
pub struct PlannedQueue {
    /// The interface's section of the configuration.
    pub interface: Interface,
    /// The receive queue.
    pub queue: u32,
    /// The area of its frames.
    pub area: AreaId,
}

/// The planned capture job.
pub struct CapturePlan {
    /// (core name, worker) in polling order.
    pub workers: Vec<(String, Box<dyn Worker>)>,
    /// The links to each store.
    pub stores: Vec<StoreLink>,
    /// Frame areas.
    pub areas: Areas,
    /// Every queue, and the files of each feed.
    pub queues: Vec<QueueView>,
    /// Every side on each queue.
    pub sides: Vec<SideView>,
    /// Every feed. A feed with `cores` has a view for each part.
    pub feeds: Vec<FeedView>,
    /// Damage found in files.
    pub damage: Arc<Mutex<Vec<String>>>,
    /// Requests for lost messages.
    pub requests: RequestServers,
}

/// The name of a feed's files as a source.
pub fn files_of(feed: &str) -> String {
    format!("files of {feed}")
}

/// Finds capture files that `run` would refuse. Changes nothing.
pub fn check_files(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for feed in &config.feeds {
        for side in feed.sides.iter().filter(|side| side.source == SourceKind::File) {
            // A missing file has its own error. Standard input is not checked.
            let Some(path) = side.file.as_deref().filter(|path| *path != Path::new("-")) else { continue };
            let regular = std::fs::metadata(path).map(|metadata| metadata.is_file());
            let what = match regular {
                Err(error) => format!("is \"{}\": {error}; name a capture file", path.display()),
                Ok(false) if path.is_dir() => format!(
                    "is \"{}\", which is a folder: name a capture file, or store the folder with \"sluice feed arbitrate FOLDER --out STORE\"",
                    path.display()
                ),
                // Opening a pipe could wait for its writer.
                Ok(false) => format!("is \"{}\", which is not a regular file: name a capture file", path.display()),
                Ok(true) => match FileSource::open(&path.to_string_lossy()) {
                    Ok(_) => continue,
                    Err(error) => error.to_string(),
                },
            };
            findings.push(Finding { key: format!("feed \"{}\" side \"{}\": file", feed.name, side.name), what });
        }
    }
    findings
}

/// A source of frames in the plan.
enum SourceSpec {
    Queue(PlannedQueue),
    Files(usize),
    Recover(usize),
}

/// Plans the capture job. `open` makes the socket of a queue, but does not open it. `publisher` makes the publisher of a feed, if it has
/// one. The feeds in `stored` continue runs, and store their groups.
///
/// # Errors
/// A message for the user.
pub fn plan(
    config: &Config,
    queue_counts: &QueueCounts,
    doorbells: &BTreeMap<String, Arc<Doorbell>>,
    stored: &BTreeMap<String, StoredRuns>,
    channels: &mut AllChannels,
    mut open: impl FnMut(&PlannedQueue) -> Result<Box<dyn FrameQueue>, String>,
    mut publisher: impl FnMut(&Feed) -> Option<Box<dyn Publisher>>,
) -> Result<CapturePlan, String> {
    let (whole, config) = (config, &config.in_parts());
    let sources = sources(whole, queue_counts)?;
    let areas = Areas::new(sources.len() + config.feeds.len());
    let mut builder = Builder::new(config, doorbells, channels, areas.clone(), sources.len());
    let queues =
        sources.iter().filter_map(|source| if let SourceSpec::Queue(planned) = source { Some(planned) } else { None });
    let teams = teams(config, queues.clone());
    let mut readers = BTreeMap::new();
    for planned in queues {
        let team = teams.iter().find(|team| team.queues.iter().any(|queue| queue.area == planned.area));
        let team = team.expect("each queue has a team");
        let worker = builder.queue(team, planned, open(planned)?)?;
        match readers.entry(team.queues[0].area.0) {
            Entry::Vacant(first) => _ = first.insert((team.core, worker)),
            Entry::Occupied(first) => first.into_mut().1.join(worker),
        }
    }
    for (core, worker) in readers.into_values() {
        builder.workers.push((core.into(), Box::new(worker)));
    }
    for (index, source) in sources.iter().enumerate() {
        match source {
            SourceSpec::Queue(_) => {}
            SourceSpec::Files(feed) => builder.files(index, *feed)?,
            SourceSpec::Recover(feed) => builder.recover(index, *feed)?,
        }
    }
    builder.channels.values().flat_map(|feed| &feed.listed).for_each(|channel| channel.link_copies());
    for (index, feed) in config.feeds.iter().enumerate() {
        builder.arbiter(index, publisher(feed), stored.get(&feed.name))?;
    }
    for view in &mut builder.feeds {
        let feed = whole.feeds.iter().find(|feed| feed.name == view.name).expect("a part has its feed's name");
        (view.store, view.publish) = (feed.store.clone(), feed.publish.clone());
    }
    Ok(builder.finish())
}

fn sources(config: &Config, queue_counts: &QueueCounts) -> Result<Vec<SourceSpec>, String> {
    let mut sources = Vec::new();
    for interface in &config.interfaces {
        let has = *queue_counts
            .get(&interface.name)
            .ok_or_else(|| format!("interface \"{}\" is not open", interface.name))?;
        let asked = if interface.queues == 0 { has } else { interface.queues };
        if asked != has && has > 0 {
            return Err(format!(
                "interface \"{0}\": queues = {asked}, but it has {has}: frames of a queue without a socket would be lost; set queues = {has}, or run \"ethtool -L {0} combined {asked}\"",
                interface.name
            ));
        }
        let interface = config::sized(config, interface, has);
        for queue in 0..has {
            let area = AreaId(sources.len() as u16);
            sources.push(SourceSpec::Queue(PlannedQueue { interface: interface.clone(), queue, area }));
        }
    }
    for (index, feed) in config.in_parts().feeds.iter().enumerate() {
        if feed.sides.iter().any(|side| side.source == SourceKind::File) {
            sources.push(SourceSpec::Files(index));
        }
        if feed.recover.is_some() {
            sources.push(SourceSpec::Recover(index));
        }
    }
    Ok(sources)
}

/// The links of one feed, collected while the sources are planned.
#[derive(Default)]
struct FeedLinks {
    inputs: Vec<LinkReceiver<RxItem>>,
    returns: Vec<(AreaId, LinkSender<FrameToken>)>,
    missing: Option<LinkSender<MissingMessages>>,
}

struct Builder<'a> {
    config: &'a Config,
    doorbells: &'a BTreeMap<String, Arc<Doorbell>>,
    channels: &'a mut AllChannels,
    areas: Areas,
    sources: usize,
    links: Vec<FeedLinks>,
    store_links: BTreeMap<String, StoreLink>,
    workers: Vec<(String, Box<dyn Worker>)>,
    queues: Vec<QueueView>,
    sides: Vec<SideView>,
    feeds: Vec<FeedView>,
    damage: Arc<Mutex<Vec<String>>>,
    requests: RequestServers,
}

impl<'a> Builder<'a> {
    fn new(
        config: &'a Config,
        doorbells: &'a BTreeMap<String, Arc<Doorbell>>,
        channels: &'a mut AllChannels,
        areas: Areas,
        sources: usize,
    ) -> Self {
        let ends = config.stores.iter().map(|store| {
            let returns = (0..areas.count()).map(|_| None).collect();
            (store.name.clone(), StoreLink { name: store.name.clone(), inputs: Vec::new(), feeds: Vec::new(), returns })
        });
        Builder {
            config,
            doorbells,
            channels,
            store_links: ends.collect(),
            areas,
            sources,
            links: config.feeds.iter().map(|_| FeedLinks::default()).collect(),
            workers: Vec::new(),
            queues: Vec::new(),
            sides: Vec::new(),
            feeds: Vec::new(),
            damage: Arc::default(),
            requests: RequestServers::default(),
        }
    }

    fn doorbell(&self, core: &str) -> Result<&'a Arc<Doorbell>, String> {
        self.doorbells.get(core).ok_or_else(|| format!("no [[core]] is named \"{core}\""))
    }

    /// The links that return frames to area `id`, which has `frames` frames and is read by `core`: one from each feed's arbiter, and one
    /// from each store of these feeds.
    fn return_links(
        &mut self,
        id: AreaId,
        frames: usize,
        core: &str,
        feeds: &[usize],
    ) -> Result<Vec<LinkReceiver<FrameToken>>, String> {
        let doorbell = self.doorbell(core)?;
        let mut receivers = Vec::new();
        for &feed in feeds {
            let (sender, receiver) = link(frames, doorbell);
            self.links[feed].returns.push((id, sender));
            receivers.push(receiver);
            let Some(store) = &self.config.feeds[feed].store else { continue };
            let end = self.store_links.get_mut(store).ok_or_else(|| format!("no [[store]] is named \"{store}\""))?;
            if end.returns[usize::from(id.0)].is_none() {
                let (sender, receiver) = link(frames, doorbell);
                end.returns[usize::from(id.0)] = Some(sender);
                receivers.push(receiver);
            }
        }
        Ok(receivers)
    }

    fn channels(&mut self, feed: &Feed) -> &mut FeedChannels {
        self.channels.get_mut(&feed.name).expect("it has every feed")
    }

    /// A link to a feed, which so many `sources` share.
    fn feed_port(&mut self, feed: usize, sources: usize) -> Result<FeedPort, String> {
        let config = &self.config.feeds[feed];
        let (sender, receiver) = link(sources * config.queue_link() as usize, self.doorbell(&config.core)?);
        self.links[feed].inputs.push(receiver);
        Ok(FeedPort {
            protocol: self.channels(config).protocol,
            raw: config.store.is_some() && config.record != Record::Merged,
            link: sender,
        })
    }

    /// A worker for one queue. Only the first one of a team has links to the feeds, and the others join it.
    fn queue(
        &mut self,
        team: &Team<'_>,
        planned: &PlannedQueue,
        queue: Box<dyn FrameQueue>,
    ) -> Result<QueueWorker, String> {
        let interface = &planned.interface;
        let core = team.core;
        let id = planned.area;
        let served: Vec<usize> =
            team.feeds.iter().copied().filter(|feed| planned.serves(&self.config.feeds[*feed])).collect();
        let mut destinations = Vec::new();
        let feeds = &self.config.feeds;
        // The ports of a feed's parts are side by side.
        for (port, &feed) in team.feeds.iter().enumerate().filter(|(_, feed)| feeds[**feed].part().unwrap_or(0) == 0) {
            destinations.extend(self.destinations(port, &feeds[feed], interface)?);
        }
        let (destinations, intakes) = destinations.into_iter().unzip();
        let tokens_max = queue.tokens_max();
        let returns = self.return_links(id, tokens_max as usize, core, &served)?;
        let mut ports = Vec::new();
        for &feed in team.feeds.iter().filter(|_| team.queues[0].area == id) {
            ports.push(self.feed_port(feed, team.queues.iter().filter(|queue| queue.serves(&feeds[feed])).count())?);
        }
        let (writer, reader) = counters();
        let name = format!("rx {} queue {}", interface.name, planned.queue);
        let worker = QueueWorker::new(name, id, queue, self.areas.clone(), destinations, ports, returns, writer);
        let worker = worker.with_trailer(interface.trailer.map(Trailer::format));
        let worker = worker.with_nic_time(interface.stamp == Stamp::Hardware).with_intakes(intakes);
        self.queues.push(QueueView {
            source: interface.name.clone(),
            queue: planned.queue,
            core: core.into(),
            frames: tokens_max,
            counters: reader,
            faults: worker.faults(),
        });
        Ok(worker.with_shares(team.feeds.iter().map(|feed| feeds[*feed].queue_link() as usize)))
    }

    fn destinations(
        &mut self,
        port: usize,
        feed: &Feed,
        interface: &Interface,
    ) -> Result<Vec<(Destination, Intake)>, String> {
        let mut destinations = Vec::new();
        for (index, side) in feed.sides.iter().enumerate() {
            if side.interface.as_deref() != Some(&interface.name) {
                continue;
            }
            for (place, group) in side.groups.iter().enumerate() {
                let to = config::group(group).ok_or_else(|| format!("\"{group}\" is not an address and port"))?;
                let (writer, reader) = counters();
                let gate = Gate::new(to.ip(), &side.join_from, feed.udp_checksums);
                let (vlan, side, port) = (side.vlan, Side(index as u8), port + feed.part_of(place));
                let view =
                    SideView { feed: feed.name.clone(), side, queue: self.queues.len(), counters: reader.clone() };
                self.sides.push(view);
                let (channel, heard) = (self.channels(feed).at(index, place), Arc::<Heard>::default());
                let channel = channel.ok_or_else(|| format!("feed \"{}\" has too many sides", feed.name))?;
                channel.heard[index].push(heard.clone());
                channel.counters[index].push(reader);
                let destination = Destination { to, vlan, feed: port, side, group: channel.number, counters: writer };
                destinations.push((destination, Intake { gate, heard }));
            }
        }
        Ok(destinations)
    }

    fn files(&mut self, index: usize, feed: usize) -> Result<(), String> {
        let config = &self.config.feeds[feed];
        let id = AreaId(index as u16);
        let core = config.sides[0].core.clone().unwrap_or_else(|| config.core.clone());
        let by_group = self.channels(config).by_group;
        let mut sides = Vec::new();
        for (index, side) in config.sides.iter().enumerate() {
            let (writer, reader) = counters();
            let path = side
                .file
                .clone()
                .ok_or_else(|| format!("feed \"{}\" side \"{}\": file is missing", config.name, side.name))?;
            self.sides.push(SideView {
                feed: config.name.clone(),
                side: Side(index as u8),
                queue: self.queues.len(),
                counters: reader,
            });
            sides.push(FileSide {
                side: Side(index as u8),
                path,
                counters: writer,
                groups: side.destinations().collect(),
                vlan: side.vlan,
                by_group,
                trailer: side.trailer.map(Trailer::format),
            });
        }
        let returns = self.return_links(id, FileWorker::FRAMES, &core, &[feed])?;
        let port = self.feed_port(feed, 1)?;
        let (writer, reader) = counters();
        self.queues.push(QueueView {
            source: files_of(&config.name),
            queue: 0,
            core: core.clone(),
            frames: FileWorker::FRAMES as u32,
            counters: reader,
            faults: Arc::default(),
        });
        let worker = FileWorker::new(
            format!("files {}", config.name),
            id,
            port.protocol,
            port.raw,
            self.areas.clone(),
            sides,
            port.link,
            returns,
            writer,
            self.damage.clone(),
        );
        let channels = self.channels(config);
        let known = std::mem::take(&mut channels.known);
        let worker = worker.with_checksums(config.udp_checksums, Arc::clone(&channels.on_damaged));
        let worker = worker.with_claims(channels.claims.take());
        let worker = worker.with_numbers(known, |side, place| Some(channels.at(side, place)?.number));
        self.workers.push((core, Box::new(worker)));
        Ok(())
    }

    /// The worker that requests lost messages: one more source, and the last side of the feed.
    fn recover(&mut self, index: usize, feed: usize) -> Result<(), String> {
        let config = &self.config.feeds[feed];
        let server = config.recover.as_ref().expect("the plan has it from there").server.clone();
        let area = AreaId(index as u16);
        let core = config.core.clone();
        let returns = self.return_links(area, RecoverWorker::FRAMES, &core, &[feed])?;
        let port = self.feed_port(feed, 1)?;
        let (sender, missing) = link(config.link as usize, self.doorbell(&core)?);
        self.links[feed].missing = Some(sender);
        let ((received, queue), (side, of_side)) = (counters(), counters());
        self.sides.push(SideView {
            feed: config.name.clone(),
            side: Side(config.sides.len() as u8),
            queue: self.queues.len(),
            counters: of_side,
        });
        self.queues.push(QueueView {
            source: format!("requests of {}", config.name),
            queue: 0,
            core: core.clone(),
            frames: RecoverWorker::FRAMES as u32,
            counters: queue,
            faults: Arc::default(),
        });
        let worker = RecoverWorker::new(RecoverParts {
            name: format!("recover {}", config.name),
            server,
            area,
            areas: self.areas.clone(),
            missing,
            link: port.link,
            returns,
            received,
            side,
            counters: counters().0,
        });
        self.requests.0.push(worker.view(config.name.clone()));
        self.workers.push((core, Box::new(worker)));
        Ok(())
    }

    fn arbiter(
        &mut self,
        feed: usize,
        publisher: Option<Box<dyn Publisher>>,
        stored: Option<&StoredRuns>,
    ) -> Result<(), String> {
        let config = &self.config.feeds[feed];
        let links = std::mem::take(&mut self.links[feed]);
        let copy_area = AreaId((self.sources + feed) as u16);
        let mut returns: Vec<Option<LinkSender<FrameToken>>> = (0..self.areas.count()).map(|_| None).collect();
        for (id, sender) in links.returns {
            returns[usize::from(id.0)] = Some(sender);
        }
        let (copy_sender, copy_returns) = link(config.copy_frames as usize, self.doorbell(&config.core)?);
        let store = match &config.store {
            None => None,
            Some(name) => {
                let store = self.config.stores.iter().find(|store| &store.name == name);
                let doorbell = self.doorbell(store.map_or("", |store| store.core.as_str()))?;
                let (sender, receiver) = link(config.link as usize, doorbell);
                let end = self.store_links.get_mut(name).ok_or_else(|| format!("no [[store]] is named \"{name}\""))?;
                end.inputs.push(receiver);
                end.feeds.push(config.name.clone());
                end.returns[usize::from(copy_area.0)] = Some(copy_sender);
                Some(sender)
            }
        };
        let files = config.sides.iter().any(|side| side.source == SourceKind::File);
        let (writer, reader) = counters();
        // The control thread reads this link when it wants to, so nothing needs to wake it.
        let nobody = Doorbell::new().map_err(|error| format!("eventfd: {error}"))?;
        let (loss_sender, losses) = link(LOSSES_CAPACITY, &nobody);
        let desk = Arc::new(ReportRequest::default());
        self.feeds.push(FeedView {
            name: config.name.clone(),
            sides: config.sides.iter().map(|side| side.name.clone()).collect(),
            core: config.core.clone(),
            store: config.store.clone(),
            publish: config.publish.clone(),
            from_files: files,
            hours: config.hours.clone(),
            counters: reader,
            desk: desk.clone(),
            losses: Mutex::new(losses),
            copy_frames: config.copy_frames,
        });
        let mut arbiter = Arbiter::keeping(arbiter_settings(config), config.fingerprints as usize);
        arbiter.continue_after(stored.cloned().unwrap_or_default(), config.resume_max.nanos());
        for channel in self.channels(config).listed.iter().filter(|own| own.part == config.part().unwrap_or(0)) {
            arbiter.add_channel(channel.groups, channel.counts.clone());
        }
        let worker = ArbiterWorker::new(ArbiterParts {
            name: format!(
                "arbiter {}{}",
                config.name,
                config.part().map_or(String::new(), |part| format!(" part {part}"))
            ),
            protocol: self.channels(config).protocol,
            arbiter,
            time: if files { TimeSource::Packets } else { TimeSource::Live },
            merged: config.record != Record::Raw,
            raw: config.store.is_some() && config.record != Record::Merged,
            inputs: links.inputs,
            store,
            returns,
            areas: self.areas.clone(),
            copy_area,
            copy_frames: config.copy_frames,
            copy_returns,
            counters: writer,
            desk,
            losses: loss_sender,
            publisher,
        })
        .with_requests(links.missing)
        .with_stored_runs(stored.cloned())
        .with_unplaced_rate(config.unplaced_rate.0);
        self.workers.push((config.core.clone(), Box::new(worker)));
        Ok(())
    }

    fn finish(self) -> CapturePlan {
        CapturePlan {
            workers: self.workers,
            stores: self.store_links.into_values().collect(),
            areas: self.areas,
            queues: self.queues,
            sides: self.sides,
            feeds: self.feeds,
            damage: self.damage,
            requests: self.requests,
        }
    }
}

/// The settings of a feed's arbiter. For files, only the order, the window and the end of the input decide, unless `hold` and
/// `side_timeout` are set. So the result can match a truth file exactly.
pub fn arbiter_settings(feed: &Feed) -> ArbiterSettings {
    ArbiterSettings {
        window_messages: feed.window,
        hold_ns: feed.hold().map(Span::nanos),
        side_timeout_ns: feed.side_timeout().map(Span::nanos),
        jump_max: feed.jump_max,
        // Without a send time there is nothing to compare.
        send_skew_max_ns: Some(feed.send_skew_max.nanos()),
        start_session: feed.start == StartAt::Session,
        recovers: feed.recover.is_some(),
        runs_max: feed.runs_max as usize,
        streams_max: feed.streams_max() as usize,
        gaps_max: ArbiterSettings::ranges_of(feed.streams_max() as usize),
        ..ArbiterSettings::files(feed.sides.len() + usize::from(feed.recover.is_some()))
    }
}
