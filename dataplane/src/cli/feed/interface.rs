//! A live capture on one interface, for commands that also read files: no configuration, no pinned core, one thread.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::time::Duration;

use serde::Serialize;
use sluice_base::sys::clock;
use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::net::multicast::{LinkEvent, LinkWatcher, ReceiveFilter, ReceiveMode};
use sluice_base::sys::process::signal::{Signal, Signals};
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::frame_size::FrameRequest;
use sluice_base::sys::xdp::program as bpf;
use sluice_base::sys::xdp::program::{BpfError, Destination, KeptLinks, Reason, XdpMode, XdpProgram, XdpSettings};
use sluice_base::sys::xdp::socket::{XskQueue, XskSettings};
use sluice_base::units::{AreaId, NANOS_PER_MILLI};
use sluice_base::wire::packet::LinkType;
use sluice_runtime::config::{self, Span};
use sluice_runtime::values;

use crate::appliance::interface::attach::possible_mode;
use crate::appliance::interface::joins::Joins;
use crate::appliance::interface::listeners::{Listeners, Receivers};
use crate::cli::{Exit, Failure, take_signals};

/// Frames taken from each queue at a time, as in the examples of AF_XDP.
const BATCH_FRAMES: usize = 64;
/// Time between two checks for signals, the end and links.
const LOOK_NS: i64 = 50 * NANOS_PER_MILLI;
/// Pause when no queue has a frame. A receive ring of 8,192 frames is full after 13 ms at 600,000 packets a second. This code takes so many
/// by measurement.
const IDLE: Duration = Duration::from_millis(1);
/// The receive rings count as empty after so many checks without a frame, once the program is detached.
const DRAINED_ROUNDS: u32 = 3;

/// The source of a live capture's frames.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum LiveSourceKind {
    /// AF_XDP: takes the frames of the groups away from the kernel. Counts losses exactly.
    #[value(name = "af_xdp")]
    AfXdp,
    /// libpcap: copies the frames, and other programs still get them. Needs a build with the feature `libpcap`.
    Libpcap,
}

/// Arguments of a live capture.
#[derive(clap::Args, Debug)]
pub struct LiveArgs {
    /// Capture on this interface (name or altname) instead of reading a file. Ends after --for, or with Ctrl-C.
    #[arg(long, value_name = "IF")]
    pub interface: Option<String>,
    /// How to capture the frames.
    #[arg(long, value_enum, default_value = "af_xdp", requires = "interface")]
    pub source: LiveSourceKind,
    /// Multicast group (or address) and port. The group is joined during the capture. af_xdp needs at least one. libpcap takes all frames
    /// without it.
    #[arg(long = "group", value_name = "ADDRESS:PORT", value_delimiter = ',', requires = "interface",
          value_parser = group)]
    pub groups: Vec<SocketAddr>,
    /// End after this time, such as 10s.
    #[arg(long = "for", value_name = "DURATION", requires = "interface")]
    pub bound: Option<Span>,
    /// Let the NIC take frames of any hardware address.
    #[arg(long, requires = "interface")]
    pub promiscuous: bool,
    /// Replace the XDP program of another process.
    #[arg(long, requires = "interface")]
    pub replace: bool,
    /// Capture even if the interface has the default route, or another program would lose its packets.
    #[arg(long, requires = "interface")]
    pub force: bool,
}

fn group(text: &str) -> Result<SocketAddr, String> {
    let to = values::socket(text)?;
    // As in a configuration: an address that packets can have.
    config::group(&to.to_string()).ok_or_else(|| {
        format!("\"{text}\" is not a valid destination; write for example 233.215.21.4:10378 or [ff3e::1234]:10378")
    })
}

/// A result of the capture.
pub enum LiveEvent<'a> {
    Frame {
        data: &'a [u8],
        link: LinkType,
        /// When it was captured, UTC ns.
        capture_ns: i64,
    },
    /// No frame waits: a good moment to print the results so far.
    Quiet,
}

/// Counters of the frames before they reached this program. In the JSON reports, this is `live`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct LiveReport {
    pub interface: String,
    /// `af_xdp` or `libpcap`.
    pub source: &'static str,
    /// Frames taken.
    pub received: u64,
    /// Lost frames, by counter.
    pub lost: BTreeMap<&'static str, u64>,
    /// Frames without a timestamp of the XDP program. They have the time at which they were read.
    #[serde(skip_serializing_if = "is_zero")]
    pub unstamped: u64,
    /// Frames that the XDP program saw, by what it did with them (af_xdp).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub xdp: BTreeMap<&'static str, u64>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl LiveReport {
    /// Reports losses on standard error. Returns the exit code: after a loss, a gap can be caused by this program.
    pub fn print_lost(&self) -> Exit {
        let lost = self.lost.iter().filter(|(_, count)| **count > 0);
        let lost: Vec<String> = lost.map(|(counter, count)| format!("{counter} {count}")).collect();
        if lost.is_empty() {
            return Exit::Done;
        }
        eprintln!(
            "sluice: {}: frames lost on this host before they could be read: {}",
            self.interface,
            lost.join(", ")
        );
        Exit::Damage
    }
}

/// Captures on `args.interface` until the time is over, a signal comes, or `take` stops it.
///
/// # Errors
/// Wrong arguments, or an error of the host.
pub fn look(args: &LiveArgs, take: &mut dyn FnMut(LiveEvent<'_>) -> ControlFlow<()>) -> Result<LiveReport, Failure> {
    let name = args.interface.as_deref().expect("the caller looks at it");
    let signals = take_signals()?;
    crate::appliance::output::end_when_blocked()?;
    let interface = Interface::find(name).map_err(|error| Failure::host(error.to_string()))?;
    let groups = args.groups.iter().map(SocketAddr::ip).filter(IpAddr::is_multicast);
    let joins = Joins::open([(name, groups.map(|group| (group, [None].into())).collect())].into())?;
    let now_ns = clock::monotonic_ns();
    let mut watch = Watch {
        signals,
        end_ns: args.bound.map(|bound| now_ns.saturating_add(bound.nanos())),
        links: LinkWatcher::open().map_err(|error| Failure::host(error.to_string()))?,
        joins,
        captured: interface.clone(),
    };
    watch.joins.begin(now_ns);
    match args.source {
        LiveSourceKind::AfXdp => read_af_xdp(args, &interface, &mut watch, take),
        LiveSourceKind::Libpcap => read_libpcap(args, name, &mut watch, take),
    }
}

/// Ends the capture, and announces its groups again.
struct Watch {
    signals: Signals,
    end_ns: Option<i64>,
    links: LinkWatcher,
    joins: Joins,
    captured: Interface,
}

impl Watch {
    /// Announces the groups again after a link came up. Returns whether the capture is over.
    fn tend(&mut self, now_ns: i64) -> bool {
        while let Ok(Some(event)) = self.links.change() {
            if event == (LinkEvent::Removed { interface: self.captured.index }) {
                eprintln!("sluice: interface \"{}\" is gone: nothing more is captured", self.captured.name);
            }
            self.joins.note(event, now_ns);
            self.joins.follow(now_ns);
        }
        self.joins.send(now_ns);
        self.over(Duration::ZERO)
    }

    /// Waits at most `bound`. Returns whether the capture is over.
    fn over(&self, bound: Duration) -> bool {
        let asked = matches!(self.signals.wait(bound), Ok(Some(Signal::Stop)) | Err(_));
        asked || self.end_ns.is_some_and(|end_ns| clock::monotonic_ns() >= end_ns)
    }
}

fn read_af_xdp(
    args: &LiveArgs,
    interface: &Interface,
    watch: &mut Watch,
    take: &mut dyn FnMut(LiveEvent<'_>) -> ControlFlow<()>,
) -> Result<LiveReport, Failure> {
    if args.groups.is_empty() {
        return Err(Failure::usage(format!(
            "--interface {}: --source af_xdp needs at least one --group ADDRESS:PORT: it captures only these \
             groups",
            interface.name
        )));
    }
    if !args.force && interface.carries_default_route() {
        return Err(Failure::usage(format!(
            "interface {:?} has the default route: capturing on it can disconnect this host: use another interface, or add \
             --force",
            interface.name
        )));
    }

    let own = watch.joins.users();
    let receivers = Receivers::find(interface, &args.groups, |membership| own.get(&membership).copied().unwrap_or(0));
    if !args.force
        && let Some(refusal) = receivers.refusal("--force")
    {
        return Err(Failure::host(format!("interface \"{}\": {refusal}", interface.name)));
    }

    let warnings = Listeners::of(&args.groups).warnings(interface, &own);
    let mut rig = Rig::open(args, interface)?;
    rig.program.begin(&mut KeptLinks::default(), false).map_err(attach_failure)?;
    warnings.iter().for_each(|warning| eprintln!("sluice: warning: {warning}"));
    let mut look_at_ns = 0;
    loop {
        let now_ns = clock::monotonic_ns();
        if now_ns >= look_at_ns {
            look_at_ns = now_ns + LOOK_NS;
            if watch.tend(now_ns) {
                break;
            }
        }
        match rig.round(take) {
            ControlFlow::Break(()) => break,
            ControlFlow::Continue(0) if take(LiveEvent::Quiet).is_break() || watch.over(IDLE) => break,
            ControlFlow::Continue(_) => {}
        }
    }
    // Detach first: then no new frames arrive, and the frames until then can be read.
    rig.program.detach();
    let mut quiet = 0;
    while quiet < DRAINED_ROUNDS {
        match rig.round(take) {
            ControlFlow::Break(()) => break,
            ControlFlow::Continue(0) => quiet += 1,
            ControlFlow::Continue(_) => quiet = 0,
        }
    }
    rig.report()
}

fn attach_failure(error: BpfError) -> Failure {
    match error {
        BpfError::Foreign { .. } => Failure::host(format!("{error} (for this command: --replace)")),
        _ => Failure::host(error.to_string()),
    }
}

/// The XDP program and every queue of the interface, all in this thread.
struct Rig {
    program: XdpProgram,
    queues: Vec<XskQueue>,
    received: u64,
    _filter: Option<ReceiveFilter>,
}

impl Rig {
    /// Opens every queue and adds its socket to the program's map.
    fn open(args: &LiveArgs, interface: &Interface) -> Result<Rig, Failure> {
        let host = |error: &dyn std::fmt::Display| Failure::host(error.to_string());
        let frames = FrameRequest::default()
            .choose(&DriverFacts::of(interface), interface.mtu)
            .map_err(|refusal| host(&refusal.message(&interface.name)))?;
        let settings = XdpSettings {
            destinations: args.groups.iter().copied().map(Destination::from).collect(),
            mode: possible_mode(interface, XdpMode::NativeThenGeneric),
            multi_buffer: frames.multi_buffer,
            stamp: true,
            nic_time: false,
            replace: args.replace,
            uncovered_queues: false,
        };
        let mut program = XdpProgram::load(interface, &settings).map_err(|error| host(&error))?;
        let mut queues = Vec::new();
        for queue in 0..program.settle_queues(&mut KeptLinks::default()).map_err(attach_failure)? {
            let settings = XskSettings::new(queue, AreaId(queue as u16), frames);
            let opened = XskQueue::open(interface, &settings).map_err(|error| host(&error))?;
            program.insert_socket(queue, opened.fd()).map_err(|error| host(&error))?;
            queues.push(opened);
        }
        let filter = args.promiscuous.then(|| ReceiveFilter::set(interface.index, ReceiveMode::Promiscuous));
        let filter = filter.transpose().map_err(|error| host(&error))?;
        Ok(Rig { program, queues, received: 0, _filter: filter })
    }

    /// Reads one batch of every queue, in the order of the timestamps. Returns the number of frames.
    fn round(&mut self, take: &mut dyn FnMut(LiveEvent<'_>) -> ControlFlow<()>) -> ControlFlow<(), usize> {
        let mut tokens = Vec::with_capacity(BATCH_FRAMES * self.queues.len());
        for queue in &mut self.queues {
            queue.receive(BATCH_FRAMES, |token| tokens.push(token));
        }
        tokens.sort_by_key(|token| token.capture_ns);
        let count = tokens.len();
        self.received += count as u64;
        let mut flow = ControlFlow::Continue(count);
        for token in tokens {
            let queue = &mut self.queues[usize::from(token.area.0)];
            if flow.is_continue() {
                let area = queue.area();
                let seen = LiveEvent::Frame {
                    data: area.packet(&token),
                    link: LinkType::Ethernet,
                    capture_ns: token.capture_ns,
                };
                if take(seen).is_break() {
                    flow = ControlFlow::Break(());
                }
            }
            queue.recycle(token);
        }
        self.queues.iter_mut().for_each(|queue| {
            queue.refill();
        });
        flow
    }

    fn report(&self) -> Result<LiveReport, Failure> {
        let mut report = LiveReport {
            interface: self.program.interface().name.clone(),
            source: "af_xdp",
            received: self.received,
            ..LiveReport::default()
        };
        for queue in &self.queues {
            let kernel = queue.statistics().map_err(|error| Failure::host(error.to_string()))?;
            *report.lost.entry("rx_dropped").or_default() += kernel.rx_dropped + queue.counters().oversize;
            *report.lost.entry("rx_ring_full").or_default() += kernel.rx_ring_full;
            report.unstamped += queue.counters().unstamped;
        }
        if report.unstamped > 0 {
            let (count, reason) = (report.unstamped, self.program.no_timestamps().unwrap_or(bpf::NO_ROOM));
            let interface = &report.interface;
            eprintln!(
                "sluice: {interface}: {count} frames have no timestamp; each got the time at which it was read: {reason}"
            );
        }
        for queue in self.program.counters().map_err(|error| Failure::host(error.to_string()))? {
            for reason in Reason::ALL {
                *report.xdp.entry(reason.label()).or_default() += queue.get(reason);
            }
        }
        Ok(report)
    }
}

#[cfg(feature = "libpcap")]
fn read_libpcap(
    args: &LiveArgs,
    name: &str,
    watch: &mut Watch,
    take: &mut dyn FnMut(LiveEvent<'_>) -> ControlFlow<()>,
) -> Result<LiveReport, Failure> {
    use sluice_capture::source::live::{LiveSettings, LiveSource};

    let settings =
        LiveSettings { promiscuous: args.promiscuous, filter: filter(&args.groups), ..LiveSettings::default() };
    let mut source = LiveSource::open(name, &settings)?;
    let mut report = LiveReport { interface: name.into(), source: "libpcap", ..LiveReport::default() };
    let mut look_at_ns = 0;
    loop {
        let now_ns = clock::monotonic_ns();
        if now_ns >= look_at_ns {
            look_at_ns = now_ns + LOOK_NS;
            if watch.tend(now_ns) {
                break;
            }
        }
        let seen = match source.next()? {
            None => LiveEvent::Quiet,
            Some(packet) => {
                report.received += 1;
                LiveEvent::Frame { data: packet.data, link: packet.link, capture_ns: packet.capture_ns }
            }
        };
        if take(seen).is_break() {
            break;
        }
    }
    let counts = source.counts()?;
    report.lost.insert("dropped", counts.dropped.into());
    report.lost.insert("interface_dropped", counts.interface_dropped.into());
    Ok(report)
}

/// A filter for the groups in the language of tcpdump, with and without a VLAN tag. Without groups it is empty: all frames.
#[cfg(feature = "libpcap")]
fn filter(groups: &[SocketAddr]) -> String {
    if groups.is_empty() {
        return String::new();
    }
    let group = |to: &SocketAddr| format!("(dst host {} and udp dst port {})", to.ip(), to.port());
    let any = groups.iter().map(group).collect::<Vec<_>>().join(" or ");
    // Each "vlan" changes the offsets of all later parts, so the cases with a tag come last.
    format!("({any}) or (vlan and (({any}) or (vlan and ({any}))))")
}

#[cfg(not(feature = "libpcap"))]
fn read_libpcap(
    _: &LiveArgs,
    name: &str,
    _: &mut Watch,
    _: &mut dyn FnMut(LiveEvent<'_>) -> ControlFlow<()>,
) -> Result<LiveReport, Failure> {
    Err(Failure::usage(format!(
        "--interface {name}: --source libpcap: this build has no libpcap: build it with --features libpcap, or use --source \
         af_xdp"
    )))
}

#[cfg(all(test, feature = "libpcap"))]
mod tests {
    use super::*;

    #[test]
    fn the_filter_finds_groups_with_and_without_tags() {
        assert_eq!(filter(&[]), "");
        let groups = ["239.1.2.3:5".parse().unwrap(), "239.1.2.4:6".parse().unwrap()];
        let any = "(dst host 239.1.2.3 and udp dst port 5) or (dst host 239.1.2.4 and udp dst port 6)";
        assert_eq!(filter(&groups), format!("({any}) or (vlan and (({any}) or (vlan and ({any}))))"));
    }
}
