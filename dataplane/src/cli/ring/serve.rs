//! `sluice ring serve RING`: sends a ring of this host to mirrors.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use sluice_ring::replication::metrics::ServeCounter;
use sluice_ring::replication::plan;
use sluice_runtime::config::{Linger, Ring, Serve};
use sluice_runtime::values;

use super::run_worker;
use super::run_worker::{CORE, CoreArgs};
use crate::cli::{Failure, Outcome};

/// Arguments of `sluice ring serve`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The ring's file. It need not exist yet, and its producer may replace it while it is served.
    #[arg(value_parser = values::path_argument())]
    pub ring: PathBuf,
    /// The address for mirrors (TCP), for example 10.0.0.5:7400. For other hosts it needs --key-file or --insecure.
    #[arg(long = "listen", alias = "bind", value_name = "ADDRESS", value_parser = values::listen)]
    pub bind: SocketAddr,
    /// Send live records to this multicast group and port, once for all mirrors. A key does not hide them, so this needs --insecure.
    #[arg(long, value_name = "GROUP:PORT", value_parser = values::socket_v4)]
    pub multicast: Option<SocketAddrV4>,
    /// Send multicast from this interface: its name or its address [default: that of the route to the group].
    #[arg(long = "interface", alias = "iface", value_name = "IF", default_value = "0.0.0.0", hide_default_value = true,
          value_parser = values::interface)]
    pub iface: Ipv4Addr,
    /// Send live records by UDP from this port to each mirror that asks for it.
    #[arg(long, value_name = "PORT")]
    pub udp: Option<u16>,
    /// Send each datagram this many times.
    #[arg(long, value_name = "N", default_value = "1")]
    pub dup: u8,
    /// Payload bytes of a datagram: the MTU of the path minus 28.
    #[arg(long, value_name = "BYTES", default_value = "1472")]
    pub mtu: u32,
    /// The number of routers that multicast may pass.
    #[arg(long, value_name = "N", default_value = "1")]
    pub ttl: u8,
    /// Wait this many µs for a frame to fill. "auto": send a frame as soon as the previous one is sent.
    #[arg(long, value_name = "N|auto", default_value = "auto", value_parser = linger)]
    pub linger_us: Linger,
    /// The maximum number of records in a frame.
    #[arg(long, value_name = "N", default_value = "256")]
    pub batch: u32,
    /// Serve one TCP mirror, and end when it disconnects. Not with --multicast or --udp.
    #[arg(long, conflicts_with_all = ["multicast", "udp"])]
    pub once: bool,
    /// Serve other hosts without --key-file, and allow --multicast. Every host that reaches the port or the group can read the ring.
    #[arg(long)]
    pub insecure: bool,
    /// The flags of both commands.
    #[command(flatten)]
    pub core: CoreArgs,
}

pub(super) fn linger(text: &str) -> Result<Linger, String> {
    match text {
        "auto" => Ok(Linger::Auto),
        number => match number.parse() {
            Ok(microseconds) => Ok(Linger::Fixed(Duration::from_micros(microseconds))),
            Err(_) => Err("write \"auto\" or a number of microseconds".into()),
        },
    }
}

pub fn run(args: Args) -> Outcome {
    let serve = Serve {
        multicast: args.multicast,
        interface: args.iface,
        ttl: args.ttl,
        udp: args.udp,
        mtu: args.mtu,
        dup: args.dup,
        linger: args.linger_us,
        batch: args.batch,
        key_file: args.core.key_file.clone(),
        insecure: args.insecure,
        // A worker that never sleeps needs no wake-up, so the ring can stay read-only.
        futex: !args.core.spin,
        ..Serve::new(name(&args.ring), CORE, args.ring.clone(), args.bind)
    };
    run_worker::check(&args.core, Ring { serves: vec![serve.clone()], ..Ring::default() })?;
    let (worker, view) = plan::plan_serve(&serve, args.once).map_err(Failure::usage)?;
    run_worker::run(&args.core, worker, || view.get(ServeCounter::Ended) == 1, || view.status())
}

/// The name in logs: the name of the ring's file.
pub(super) fn name(ring: &std::path::Path) -> String {
    ring.file_name().map_or_else(|| "ring".into(), |name| name.to_string_lossy().into_owned())
}
