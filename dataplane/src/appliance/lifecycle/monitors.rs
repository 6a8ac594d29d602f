//! Sources of the status, the metrics and the health of a running process.

use std::sync::{Arc, Mutex};

use sluice_base::sys::xdp::program::{Reason, XdpProgram};
use sluice_capture::host_loss::HostLoss;
use sluice_capture::link_state::Links;
use sluice_capture::nic_clocks::{NicClocks, Reading};
use sluice_capture::plan::CapturePlan;
use sluice_capture::stats::{InterfaceMode, XdpQueue, XdpReader};
use sluice_capture::status::CaptureStatus;
use sluice_host::needs::filters::FilteredSide;
use sluice_ring::replication::metrics::RingStatus;
use sluice_ring::replication::readers::RingsWithReaders;
use sluice_runtime::config::Config;
use sluice_runtime::metrics::loop_counter::LoopCounter;
use sluice_runtime::metrics::process::{LogReader, ProcessMetrics};
use sluice_runtime::metrics::table::Sources;
use sluice_store::plan::{StoreView, store_books};
use sluice_store::status::all_parts::Stores;

use super::nic_drops::NicDrops;
use crate::appliance::daily_report::Reporter;
use crate::appliance::day_watch::DayWatch;
use crate::appliance::exit::Failure;
use crate::appliance::interface::{HostInterface, filters};
use crate::appliance::log;

/// The parts of the status that the control loop updates.
pub struct Monitors {
    pub vitals: Arc<ProcessMetrics>,
    pub links: Arc<Links>,
    pub nic_clocks: Arc<NicClocks>,
    pub nic_drops: Mutex<NicDrops>,
    pub reporter: Option<Reporter>,
}

/// Adds the process metrics, the captured links and, with feeds, the daily report and the verdict of the last day.
pub fn watch(
    config: &Config,
    pulses: &[LoopCounter],
    interfaces: &[HostInterface],
    capture: &Arc<CaptureStatus>,
    sources: &mut Sources,
) -> Result<Monitors, Failure> {
    let cores = pulses.iter().map(|pulse| pulse.name.clone());
    let lines: LogReader = || {
        let counts = log::counts();
        [counts.written, counts.dropped, counts.limited]
    };
    let vitals = Arc::new(ProcessMetrics::new(cores, !interfaces.is_empty(), lines));
    sources.add(vitals.clone());
    let is_up =
        |name| interfaces.iter().any(|host| host.config.name == name && host.interface.up && host.interface.carrier);
    let links = config.interfaces.iter().map(|section| (section.name.clone(), is_up(section.name.as_str())));
    let links = Arc::new(Links::new(links));
    for host in interfaces.iter().filter(|host| host.interface.is_hardware()) {
        if let Some(why) = host.native_refusal() {
            links.set_generic_path(&host.config.name, &why);
        }
    }
    let nic_clocks = Arc::new(NicClocks::default());
    if !interfaces.is_empty() {
        sources.add(nic_clocks.clone());
        read_clocks(interfaces, &nic_clocks);
        sources.add(links.clone());
        capture.set_links(links.clone());
        capture.set_filtered(interfaces.iter().flat_map(|host| filtered(config, host)).collect());
        read_nics(interfaces, &links, capture);
    }
    let reporter = (!config.feeds.is_empty())
        .then(|| Reporter::of_jobs(config, capture.clone(), vitals.clone(), nic_clocks.clone(), sources.clone()));
    let reporter = reporter.transpose()?;
    if let Some(reporter) = &reporter {
        sources.add(reporter.source());
        sources.add(DayWatch::start(config)?);
    }
    let nic_drops = Mutex::new(NicDrops::new(vitals.started_utc_ns()));
    Ok(Monitors { vitals, links, nic_clocks, nic_drops, reporter })
}

/// The sides of an interface whose frames its NIC will drop.
fn filtered(config: &Config, host: &HostInterface) -> Vec<HostLoss> {
    let loss = |FilteredSide { feed, side, cause, remedy }| {
        let (source, reason) = (host.config.name.clone(), "nic_filter".into());
        HostLoss { source, queue: None, feeds: vec![feed], side: Some(side), reason, frames: None, cause, remedy }
    };
    filters::filtered(config, &host.config, &host.interface).into_iter().map(loss).collect()
}

/// Reads how many frames the NICs have dropped or sent to spare queues, and whether they remove VLAN tags now.
pub fn read_nics(interfaces: &[HostInterface], links: &Links, capture: &CaptureStatus) {
    for host in interfaces.iter().filter(|host| !host.is_lost()) {
        let name = &host.config.name;
        if let Ok(drops) = host.interface.receive_drops() {
            links.set_missed(name, drops.no_buffer);
            links.set_bad_frames(name, drops.too_long, drops.errors);
        }
        if let Some((frames, warning)) = host.spare_use() {
            links.set_spare_use(name, frames, warning);
        }
        // libpcap puts the tag back.
        capture.set_nic_removes_tags(name, host.program.is_some() && filters::removes_tags(&host.interface));
    }
}

/// Compares the clock of each NIC that gives timestamps with the host's.
pub fn read_clocks(interfaces: &[HostInterface], clocks: &NicClocks) {
    for host in interfaces {
        let (Some(time), Some(program)) = (&host.nic_time, &host.program) else { continue };
        let frames = program.lock().expect("no thread panics while it holds this lock").take_nic_distance();
        clocks.note(&host.config.name, Reading { clock: time.distance().filter(|_| !host.is_lost()), frames });
    }
}

fn xdp_reader(interfaces: &[HostInterface]) -> XdpReader {
    let program = |host: &HostInterface| Some((host.config.name.clone(), host.queues, host.program.clone()?));
    let programs: Vec<(String, u32, Arc<Mutex<XdpProgram>>)> = interfaces.iter().filter_map(program).collect();
    Box::new(move || {
        let mut queues = Vec::new();
        for (interface, count, program) in &programs {
            let program = program.lock().expect("no thread panics while it holds this lock");
            // A new queue gets a row as soon as it has taken a frame of a feed.
            let more = program.without_socket(*count).into_iter().map(|(queue, _)| queue);
            for queue in (0..*count).chain(more) {
                let Ok(counters) = program.queue_counters(queue) else { continue };
                let counts = Reason::ALL.iter().map(|&reason| (reason.label(), counters.get(reason))).collect();
                queues.push(XdpQueue { interface: interface.clone(), queue, counts });
            }
        }
        queues
    })
}

/// The status of the capture, the stores and the rings.
pub fn status(
    planned: CapturePlan,
    interfaces: &[HostInterface],
    modes: Vec<InterfaceMode>,
    stores: &[Arc<StoreView>],
    rings: RingStatus,
) -> (Arc<CaptureStatus>, Sources) {
    let views = stores.to_vec();
    let capture = CaptureStatus::new(
        planned.queues,
        planned.sides,
        planned.feeds,
        planned.damage,
        xdp_reader(interfaces),
        modes,
        Box::new(move || store_books(&views)),
    );
    let capture = Arc::new(capture);
    let mut sources = Sources::default();
    sources.add(capture.clone());
    sources.add(Arc::new(Stores(stores.to_vec())));
    if !rings.is_empty() {
        sources.add(Arc::new(RingsWithReaders::new(rings)));
    }
    if !planned.requests.0.is_empty() {
        sources.add(Arc::new(planned.requests));
    }
    (capture, sources)
}
