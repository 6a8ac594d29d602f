//! The settings of a run on one host, and the server and mirror that they configure.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sys::process::cpu;
use sluice_runtime::config::{Linger, Mirror, MirrorStart, Serve};

use super::{Load, StressError};

/// Threads of a run with a mirror: producer, server, mirror and reader.
const ROLES: usize = 4;

/// How a mirror gets its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
pub enum Transport {
    /// On its TCP connection.
    Tcp,
    /// By UDP to its own address.
    Udp,
    /// By UDP to a multicast group.
    Multicast,
}

impl Transport {
    /// The name in JSON.
    pub fn label(self) -> &'static str {
        match self {
            Transport::Tcp => "tcp",
            Transport::Udp => "udp",
            Transport::Multicast => "multicast",
        }
    }
}

/// The settings of a run on one host.
#[derive(Clone, PartialEq, Debug)]
pub struct LocalSettings {
    /// The records to publish.
    pub load: Load,
    /// How the mirror gets them. `None`: there is no mirror, and the reader reads the producer's ring.
    pub mirror: Option<Transport>,
    /// The mirror starts this long after the producer; 0: before it.
    pub join_after: Duration,
    /// How often each datagram is sent.
    pub dup: u8,
    /// How long the server waits to fill a frame.
    pub linger: Linger,
    /// The producer's thread sends the datagrams.
    pub inline: bool,
    /// No thread sleeps.
    pub spin: bool,
    /// The interface of the multicast group.
    pub interface: Ipv4Addr,
    /// Slots of the ring.
    pub capacity: u64,
    /// No CPU; one for producer and server and one for mirror and reader; or one for each of the four.
    pub cpus: Vec<usize>,
    /// A record that counts as lost (tests).
    pub planted_loss: Option<u64>,
    /// The folder of the ring files.
    pub folder: PathBuf,
}

impl LocalSettings {
    pub(super) fn check(&self) -> Result<(), StressError> {
        self.load.check()?;
        let bad = |what: &str| Err(StressError::Settings(what.into()));
        let datagrams = matches!(self.mirror, Some(Transport::Udp | Transport::Multicast));
        if self.inline && !datagrams {
            return bad("--inline: needs --mirror udp or --mirror multicast, because the producer sends datagrams");
        }
        if self.dup == 0 || (self.dup > 1 && !datagrams) {
            return bad("--dup: must be 1 to 255; more than 1 needs --mirror udp or --mirror multicast");
        }
        if !self.join_after.is_zero() && self.mirror.is_none() {
            return bad("--join-after: needs --mirror");
        }
        if self.join_after.as_secs_f64() >= self.load.seconds {
            return bad("--join-after: the mirror must join before the time of --for is over");
        }
        if ![0, 2, ROLES].contains(&self.cpus.len()) {
            return bad("--cpus: give two (source end, mirror end) or four (producer, server, mirror, reader)");
        }
        if !self.capacity.is_power_of_two() {
            return bad(&format!("--capacity {}: must be a power of two", self.capacity));
        }
        Ok(())
    }

    /// Whether each of the four roles has its own thread. Four threads that spin need four CPUs.
    pub(super) fn has_four_threads(&self) -> bool {
        !self.spin || self.cpus.len() == ROLES || (self.cpus.is_empty() && cpu::allowed().len() >= ROLES)
    }

    /// The CPU of producer (0), server (1), mirror (2) or reader (3).
    pub(super) fn cpu(&self, role: usize) -> Option<usize> {
        match self.cpus.len() {
            ROLES => self.cpus.get(role).copied(),
            _ => self.cpus.get(role / 2).copied(),
        }
    }

    pub(super) fn serve(&self, ring: &Path) -> Result<Serve, StressError> {
        let mut serve = Serve::new("stress", "stress", ring.into(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        serve.dup = self.dup;
        serve.linger = self.linger;
        match self.mirror {
            Some(Transport::Udp) => serve.udp = Some(free_port()?),
            Some(Transport::Multicast) => {
                // Administratively scoped, and made from the process id: two runs use different groups.
                let pid = std::process::id();
                let group = Ipv4Addr::new(239, 255, (pid >> 8) as u8, pid as u8);
                serve.multicast = Some(SocketAddrV4::new(group, free_port()?));
                serve.interface = self.interface;
                // The group gets only generated records, and the server's port stays on loopback.
                serve.insecure = true;
            }
            _ => {}
        }
        Ok(serve)
    }

    pub(super) fn mirror(&self, source: SocketAddr, copy: &Path) -> Mirror {
        let mut mirror = Mirror::new("stress", "stress", source.to_string(), copy.into());
        mirror.from = MirrorStart::Latest;
        mirror.unicast = self.mirror == Some(Transport::Udp);
        mirror.interface = self.interface;
        mirror
    }
}

/// A UDP port that is free now.
fn free_port() -> Result<u16, StressError> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.local_addr());
    socket.map(|address| address.port()).map_err(StressError::io("a UDP port"))
}
