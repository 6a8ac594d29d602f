//! Plans the workers of the three jobs from the configuration.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use sluice_base::sys::process::cpu;
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::wire::framing::segment::SessionKey;
use sluice_capture::plan::channels::AllChannels;
use sluice_capture::plan::{CapturePlan, QueueCounts, plan};
use sluice_feed::arbiter::StoredRuns;
use sluice_host::needs;
use sluice_ledger::metrics::LedgerStatus;
use sluice_ledger::reload::Reload;
use sluice_ring::feed::directory;
use sluice_ring::feed::publish::{FirstRun, publisher, publisher_with_runs};
use sluice_ring::feed::publish_worker::PublishWorker;
use sluice_ring::replication::metrics::RingStatus;
use sluice_runtime::config::{self, Config, Record, SourceKind};
use sluice_runtime::runtime::link::Doorbell;
use sluice_runtime::runtime::worker::Worker;
use sluice_store::coverage::FileProgress;
use sluice_store::plan::parts::{Disks, open_store};
use sluice_store::plan::{StoreParts, StoreView, start_compressor};
use sluice_store::{KnownRuns, StampSource, StoreError};

use super::channel_watch::ChannelWatch;
use crate::appliance::channel_keys::ChannelKeys;
use crate::appliance::delivery;
use crate::appliance::exit::Failure;
use crate::appliance::import_inputs::ImportInputs;
use crate::appliance::interface::HostInterface;
use crate::appliance::interface::open::open_queue;

/// The workers of all jobs, each with the name of its core, and what reports on them.
pub struct Jobs {
    pub workers: Vec<(String, Box<dyn Worker>)>,
    pub capture: CapturePlan,
    pub stores: Vec<Arc<StoreView>>,
    pub channels: ChannelWatch,
    pub rings: RingStatus,
    pub ledger: Option<(Arc<LedgerStatus>, Reload)>,
    /// Set before the stop if all files were read. The stores then end their imports.
    pub files_read: Arc<FileProgress>,
}

/// The configuration with the rings and frames that fit its NICs.
fn sized(config: &Config, interfaces: &[HostInterface]) -> Config {
    let mut sized = config.clone();
    for section in &mut sized.interfaces {
        if let Some(host) = interfaces.iter().find(|host| host.config.name == section.name) {
            *section = needs::sized(config, section, &host.reach, &DriverFacts::of(&host.interface));
        }
    }
    sized
}

impl Jobs {
    pub fn plan(
        config: &Config,
        counts: &QueueCounts,
        doorbells: &BTreeMap<String, Arc<Doorbell>>,
        interfaces: &[HostInterface],
    ) -> Result<Jobs, Failure> {
        // Set when the stores are open. It is needed when the first stream begins.
        let runs: Arc<OnceLock<BTreeMap<String, Vec<KnownRuns>>>> = Arc::default();
        let stored = stored_runs(config);
        let mut keys = ChannelKeys::find(config)?;
        let mut producers = producers(config, doorbells);
        let publisher = |feed: &config::Feed| {
            let (runs, name) = (Arc::clone(&runs), feed.name.clone());
            let stored = stored.get(&feed.name).cloned().unwrap_or_default();
            // An arbiter counts from 0, unless it knows the stored runs of the session.
            let first = move |key: &SessionKey| match stored.get().is_some_and(|stored| stored.contains_key(key)) {
                true => None,
                false => runs.get()?.get(&name)?.iter().map(|part| part.next_run(key)).max(),
            };
            let first: FirstRun = Box::new(move |key| first(key).unwrap_or(0));
            match producers.get_mut(&feed.name) {
                Some((_, producer)) => Some(producer.add_part(feed, Arc::clone(&doorbells[&feed.core]), first)),
                None => publisher_with_runs(feed, first),
            }
        };
        let mut capture = plan(
            &sized(config, interfaces).with_filling_cores(),
            counts,
            doorbells,
            &stored,
            &mut keys.feeds,
            |queue| open_queue(interfaces, queue),
            publisher,
        )
        .map_err(Failure::usage)?;
        let mut workers = std::mem::take(&mut capture.workers);
        let files_read = Arc::default();
        let stores = plan_stores(config, doorbells, &stored, &files_read, &mut capture, &mut workers)?;
        keys.record();
        note_damaged_packets(config, &keys.feeds, &stores);
        let channels = ChannelWatch::new(config, &keys.feeds, &stores);
        workers.extend(producers.into_values().map(|(core, producer)| (core, Box::new(producer) as Box<dyn Worker>)));
        let known = |feed: &config::Feed| {
            let parts = stores.iter().filter(|part| Some(part.name()) == feed.store.as_deref());
            (feed.name.clone(), parts.map(|part| part.known_runs().clone()).collect())
        };
        runs.get_or_init(|| config.feeds.iter().map(known).collect());
        config.feeds.iter().try_for_each(directory::prepare).map_err(Failure::host)?;
        let rings = sluice_ring::replication::plan::plan(config).map_err(Failure::usage)?;
        workers.extend(rings.workers);
        let ledger = sluice_ledger::plan::plan(config, doorbells).map_err(Failure::host)?;
        let ledger = ledger.map(|planned| {
            workers.extend(planned.workers);
            (planned.status, planned.reload)
        });
        Ok(Jobs { workers, capture, stores, channels, rings: rings.status, ledger, files_read })
    }
}

/// Lets each feed of files tell its store the packets that it keeps with a wrong checksum.
fn note_damaged_packets(config: &Config, channels: &AllChannels, stores: &[Arc<StoreView>]) {
    for feed in config.feeds.iter().filter(|feed| feed.is_files()) {
        if let Some(store) = stores.iter().find(|part| Some(part.name()) == feed.store.as_deref()) {
            let notes = Arc::clone(&store.notes);
            let tell = move |packets, times| notes.kept_damaged(packets, times);
            channels[&feed.name].on_damaged.get_or_init(|| Box::new(tell));
        }
    }
}

/// For each feed with `publish_core`, by its name: that core, and the producer of the one ring.
fn producers(
    config: &Config,
    doorbells: &BTreeMap<String, Arc<Doorbell>>,
) -> BTreeMap<String, (String, PublishWorker)> {
    let producer = |feed: &config::Feed| {
        let core = feed.publish_core.clone()?;
        let worker = PublishWorker::new(&feed.name, publisher(feed)?, Arc::clone(&doorbells[&core]));
        Some((feed.name.clone(), (core, worker)))
    };
    config.feeds.iter().filter_map(producer).collect()
}

/// The runs of its store for each feed that stores messages, by its name. They are empty until the store is open.
fn stored_runs(config: &Config) -> BTreeMap<String, StoredRuns> {
    let mut of_stores: BTreeMap<&String, StoredRuns> = BTreeMap::new();
    let merged = config.feeds.iter().filter(|feed| feed.record != Record::Raw);
    merged
        .filter_map(|feed| Some((feed.name.clone(), Arc::clone(of_stores.entry(feed.store.as_ref()?).or_default()))))
        .collect()
}

fn plan_stores(
    config: &Config,
    doorbells: &BTreeMap<String, Arc<Doorbell>>,
    stored: &BTreeMap<String, StoredRuns>,
    files_read: &Arc<FileProgress>,
    planned: &mut CapturePlan,
    workers: &mut Vec<(String, Box<dyn Worker>)>,
) -> Result<Vec<Arc<StoreView>>, Failure> {
    let (mut views, in_parts) = (Vec::new(), config.in_parts());
    let streams_max = config.feeds.iter().map(|feed| feed.streams_max()).max().unwrap_or(1);
    let mut disks = (config.stores.len() > 1).then(Disks::default);
    for store in &config.stores {
        let store_folder =
            Arc::new(sluice_store::archive::delivery::StoreFolder::new(&store.path, config.writer_cores(store).len()));
        // A wrong value is a mistake in the configuration, not a fault of the host.
        delivery::destinations(config, store, store, &store_folder)?;
        let writes = |feed: &&config::Feed| feed.store.as_ref() == Some(&store.name);
        let files = config.feeds.iter().filter(writes).flat_map(|f| &f.sides).any(|s| s.source == SourceKind::File);
        let filling_core = config.filling_core(store);
        let cores = filling_core.map_or_else(|| config.writer_cores(store).to_vec(), |core| vec![core.to_string()]);
        let mut writers = Vec::new();
        for (part, core) in cores.iter().enumerate() {
            let name = if cores.len() > 1 { store.part(part).name } else { store.name.clone() };
            let end = planned.stores.iter().position(|end| end.name == name).expect("the plan has every store");
            let end = planned.stores.remove(end);
            let stored = end.feeds.iter().map(|feed| stored.get(feed).cloned()).collect();
            let parts = StoreParts {
                settings: in_parts.stores.iter().find(|part| part.name == name).expect("it has every part").clone(),
                stamp_source: if files { StampSource::File } else { StampSource::Software },
                inputs: end.inputs,
                feeds: end.feeds,
                streams_max,
                returns: end.returns,
                areas: planned.areas.clone(),
                doorbell: doorbells[core].clone(),
            };
            writers.push((parts, stored));
        }
        let destinations = |part: &config::Store| {
            delivery::destinations(config, store, part, &store_folder)
                .map_err(|wrong| StoreError::Unsupported(wrong.message))
        };
        let (mut writers, parts) = open_store(store, writers, disks.as_mut(), destinations)
            .map_err(|error| Failure::host(error.to_string()))?;
        delivery::keep_box_name(store);
        let mut inputs = ImportInputs::default();
        for side in config.feeds.iter().filter(writes).flat_map(|feed| &feed.sides) {
            side.file.iter().for_each(|file| inputs.add_path(file, side.trailer));
        }
        for writer in &mut writers {
            // Live packets cannot wait for a comparison.
            if !config.feeds.iter().filter(writes).all(config::Feed::is_files) {
                writer.compare_with(None);
                continue;
            }
            let begun = writer.begin_import(|notes| inputs.begin(notes), Arc::clone(files_read));
            begun.map_err(|error| Failure::host(error.to_string()))?;
        }
        start_compressor(&mut writers, needs::compressor::cpus(config, store, &cpu::allowed()))
            .map_err(|error| Failure::host(error.to_string()))?;
        if filling_core.is_some() {
            let disk = writers[0].split(&doorbells[&store.core]).map_err(|error| Failure::host(error.to_string()))?;
            workers.push((store.core.clone(), disk));
        }
        workers.extend(cores.into_iter().zip(writers.into_iter().map(|worker| Box::new(worker) as Box<dyn Worker>)));
        views.extend(parts);
    }
    // The status has the stores in the order of their names.
    views.sort_by(|a, b| a.name().cmp(b.name()));
    Ok(views)
}
