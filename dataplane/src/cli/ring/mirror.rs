//! `sluice ring mirror SOURCE RING`: keeps a copy of another host's ring.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use sluice_ring::replication::metrics::MirrorCounter;
use sluice_ring::replication::plan;
use sluice_runtime::config::{Bytes, Mirror, MirrorStart, Ring, Span};
use sluice_runtime::values;

use super::run_worker;
use super::run_worker::{CORE, CoreArgs};
use super::serve::name;
use crate::appliance::run_end;
use crate::cli::{Failure, Outcome};

/// Arguments of `sluice ring mirror`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The source: address or name, and port, for example 10.0.0.5:7400.
    pub source: String,
    /// The local ring's file.
    #[arg(value_parser = values::path_argument())]
    pub ring: PathBuf,
    /// The first record of a new copy: latest, oldest or a sequence number. An existing copy continues after its last record, or with the
    /// oldest record of a new ring. With
    /// resume a new copy begins at the oldest record.
    #[arg(long, value_name = "START", default_value = "latest")]
    pub from: MirrorStart,
    /// Join the group on this interface: its name or its address [default: that of the route to the group].
    #[arg(long = "interface", alias = "iface", value_name = "IF", default_value = "0.0.0.0", hide_default_value = true,
          value_parser = values::interface)]
    pub iface: Ipv4Addr,
    /// Ask for UDP unicast even if the source offers multicast.
    #[arg(long)]
    pub unicast: bool,
    /// End when the first connection ends. The exit code is then 4 if records are missing.
    #[arg(long)]
    pub once: bool,
    /// The pause before each reconnection, in ms [default: 10 before the first, doubled up to 2,000].
    #[arg(long, value_name = "N")]
    pub reconnect_ms: Option<u64>,
    /// Accept datagrams from this address too, for a source that sends multicast from another address. May be given more than once.
    #[arg(long, value_name = "ADDRESS", value_parser = values::address)]
    pub datagrams_from: Vec<IpAddr>,
    /// Refuse a source whose ring is larger than this, because the mirror allocates the whole ring at once.
    #[arg(long, value_name = "SIZE", default_value = "4GiB")]
    pub geometry_max: Bytes,
    /// The flags of both commands.
    #[command(flatten)]
    pub core: CoreArgs,
}

pub fn run(args: Args) -> Outcome {
    let mut mirror = Mirror::new(name(&args.ring), CORE, args.source, args.ring);
    mirror.from = args.from;
    mirror.interface = args.iface;
    mirror.unicast = args.unicast;
    mirror.key_file = args.core.key_file.clone();
    mirror.geometry_max = args.geometry_max;
    mirror.datagrams_from = args.datagrams_from;
    if let Some(pause) = args.reconnect_ms.map(|ms| Span(Duration::from_millis(ms))) {
        (mirror.reconnect, mirror.reconnect_max) = (pause, pause);
    }
    run_worker::check(&args.core, Ring { mirrors: vec![mirror.clone()], ..Ring::default() })?;
    let (worker, view) = plan::plan_mirror(&mirror, args.once).map_err(Failure::usage)?;
    // A signal ends the worker too, but only after the last check.
    let ended_by_itself = Cell::new(false);
    let has_ended = || {
        ended_by_itself.set(view.get(MirrorCounter::Ended) == 1);
        ended_by_itself.get()
    };
    run_worker::run(&args.core, worker, has_ended, || view.status())?;
    match view.end.get() {
        Some(Err(what)) => Err(Failure::host(what.clone())),
        _ => run_end::of_worker(&[view.loss()], ended_by_itself.get()),
    }
}
