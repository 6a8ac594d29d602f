//! The short path of the commands that read captures. Nearly every packet has the addresses and the session of an earlier one.
//! So a command keeps what it has looked up for the first packet, and finds all of it with one comparison.

use core::net::IpAddr;

use foldhash::HashMap;

use super::protocol::Transport;
use crate::capture::source::file::FilePacket;
use crate::wire::framing::segment::{Protocol, Segment, SessionKey};
use crate::wire::packet::{self, LinkType, UdpView};

/// Most paths that are remembered. The packets of further ones take the general path.
const PATHS_MAX: usize = 1 << 14;

/// Where a packet came from, and its session. Only whole words: the CPU stalls if it compares words that it has just written in pieces.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Path {
    addresses: u64,
    ports_and_vlan: u64,
    input: u64,
    session: (u64, u64, Protocol),
}

/// Addresses, ports and VLAN. `None` for IPv6.
#[inline(always)]
fn words(view: &UdpView<'_>) -> Option<(u64, u64)> {
    let (IpAddr::V4(from), IpAddr::V4(to)) = (view.src, view.dst) else { return None };
    let ports = u64::from(view.src_port) << 16 | u64::from(view.dst_port);
    Some((u64::from(from.to_bits()) << 32 | u64::from(to.to_bits()), u64::from(view.vlan[0]) << 32 | ports))
}

impl Path {
    #[inline(always)]
    fn new((addresses, ports_and_vlan): (u64, u64), interface: u32, lane: u32, session: &SessionKey) -> Path {
        let input = u64::from(lane) << 32 | u64::from(interface);
        Path { addresses, ports_and_vlan, input, session: session.words() }
    }
}

/// What a command knows about each path of one input.
pub(super) struct KnownPaths<T> {
    last: Option<(Path, T)>,
    all: HashMap<Path, T>,
}

impl<T> Default for KnownPaths<T> {
    fn default() -> Self {
        KnownPaths { last: None, all: HashMap::default() }
    }
}

impl<T: Copy> KnownPaths<T> {
    /// Remembers `known` for all later packets with these addresses and this session. `lane` is that of the packet's file.
    pub fn learn(&mut self, view: &UdpView<'_>, (interface, lane): (u32, u32), session: &SessionKey, known: T) {
        if let Some(words) = words(view).filter(|_| self.all.len() < PATHS_MAX) {
            self.all.entry(Path::new(words, interface, lane, session)).or_insert(known);
        }
    }

    /// Calls `take` if the frame has one whole packet of a known path, and nothing else. With `None`, the caller must read the frame.
    #[inline(always)]
    pub fn take(
        &mut self,
        (frame, lane): (&FilePacket<'_>, u32),
        transport: Transport,
        take: impl FnOnce(T, Segment<'_>) -> Option<()>,
    ) -> Option<()> {
        if frame.link != LinkType::Ethernet {
            return None;
        }
        let (words, payload) = packet::udp_with(
            frame.data,
            LinkType::Ethernet,
            #[inline(always)]
            |view| Some((words(&view)?, view.payload)),
        )
        .ok()??;
        transport.of(payload)?.specialise(
            #[inline(always)]
            |protocol| {
                let segment = protocol.only_segment(payload)?;
                let path = Path::new(words, frame.interface, lane, &segment.session);
                let known = match &self.last {
                    Some((last, known)) if *last == path => *known,
                    _ => self.find(path)?,
                };
                take(known, segment)
            },
        )
    }

    #[inline(never)]
    fn find(&mut self, path: Path) -> Option<T> {
        let known = *self.all.get(&path)?;
        self.last = Some((path, known));
        Some(known)
    }
}
