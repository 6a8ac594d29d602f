//! The short path of the commands that read captures. Nearly every packet has the addresses and the session of an earlier one.
//! So a command keeps what it has looked up for the first packet, and finds all of it with one comparison.

use core::net::IpAddr;

use foldhash::HashMap;
use sluice_base::wire::framing::segment::{Protocol, Segment, SessionKey};
use sluice_base::wire::packet::{self, LinkType, UdpView};
use sluice_capture::source::file::FilePacket;

use super::protocol::Transport;

/// Most paths that are remembered; the largest feeds have some hundred groups. The packets of further ones take the general path.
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
    /// The last two that were looked up. In a file with sides A and B, they take turns.
    last: [Option<(Path, T)>; 2],
    all: HashMap<Path, T>,
}

impl<T> Default for KnownPaths<T> {
    fn default() -> Self {
        KnownPaths { last: [None, None], all: HashMap::default() }
    }
}

impl<T: Copy> KnownPaths<T> {
    /// Remembers `known` for all later packets with these addresses and this session. `lane` is that of the packet's file.
    pub fn learn(&mut self, view: &UdpView<'_>, (interface, lane): (u32, u32), session: &SessionKey, known: T) {
        if let Some(words) = words(view).filter(|_| self.all.len() < PATHS_MAX) {
            self.all.entry(Path::new(words, interface, lane, session)).or_insert(known);
        }
    }

    /// Calls `take` with the UDP payload, if the frame has one whole packet of a known path, and nothing else. With `None`, the caller must read the frame.
    #[inline(always)]
    pub fn take(
        &mut self,
        frame: (&FilePacket<'_>, u32),
        transport: Transport,
        take: impl FnOnce(T, Segment<'_>, &[u8]) -> Option<()>,
    ) -> Option<()> {
        // A function's name would be called through `call_once`, which is not inlined, and so not specialised for the protocol.
        self.take_with(
            frame,
            transport,
            #[inline(always)]
            |protocol, payload| protocol.only_segment(payload),
            take,
        )
    }

    /// As [`KnownPaths::take`], for the packet that `read` finds.
    #[inline(always)]
    pub fn take_with(
        &mut self,
        (frame, lane): (&FilePacket<'_>, u32),
        transport: Transport,
        read: impl FnOnce(Protocol, &[u8]) -> Option<Segment<'_>>,
        take: impl FnOnce(T, Segment<'_>, &[u8]) -> Option<()>,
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
                let segment = read(protocol, payload)?;
                let path = Path::new(words, frame.interface, lane, &segment.session);
                let known = match &self.last {
                    [Some((last, known)), _] if *last == path => *known,
                    [_, Some((last, known))] if *last == path => *known,
                    _ => self.find(path)?,
                };
                take(known, segment, payload)
            },
        )
    }

    #[inline(never)]
    fn find(&mut self, path: Path) -> Option<T> {
        let known = *self.all.get(&path)?;
        self.last = [Some((path, known)), self.last[0]];
        Some(known)
    }
}

#[cfg(test)]
mod tests {
    use core::net::Ipv4Addr;

    use sluice_base::units::CaptureClock;
    use sluice_base::wire::packet::{UdpHeader, VLAN_NONE};

    use super::*;

    /// MoldUDP64 1.00: session, sequence, count, and one message with its length.
    const PAYLOAD: &[u8] = b"SESSION001\0\0\0\0\0\0\0\x07\0\x01\0\x02hi";
    const HEADER: UdpHeader = UdpHeader {
        src_mac: [2; 6],
        vlan: VLAN_NONE,
        src: Ipv4Addr::new(10, 0, 0, 1),
        dst: Ipv4Addr::new(239, 1, 1, 1),
        src_port: 4000,
        dst_port: 5000,
        identification: 0,
    };

    fn frame(header: UdpHeader, payload: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        header.write_frame(payload, &mut frame);
        frame
    }

    fn take(paths: &mut KnownPaths<u8>, data: &[u8], (interface, lane): (u32, u32)) -> Option<(u8, u64)> {
        let (original_bytes, clock, link) = (data.len() as u32, CaptureClock::Recorder, LinkType::Ethernet);
        let (capture_ns, stamped, section, index) = (0, true, 0, 0);
        let packet = FilePacket { data, original_bytes, capture_ns, clock, stamped, interface, section, link, index };
        let mut taken = None;
        paths.take((&packet, lane), Transport::Is(Protocol::MoldUdp64), |known, segment, _| {
            taken = Some((known, segment.first));
            Some(())
        })?;
        taken
    }

    #[test]
    fn only_a_whole_packet_with_the_same_path_is_known() {
        let (mut paths, first) = (KnownPaths::default(), frame(HEADER, PAYLOAD));
        let session = Protocol::MoldUdp64.parse(PAYLOAD).unwrap().session;
        paths.learn(&packet::udp(&first, LinkType::Ethernet).unwrap(), (0, 0), &session, 9);
        let others = [
            frame(UdpHeader { vlan: 5, ..HEADER }, PAYLOAD),
            frame(UdpHeader { src: Ipv4Addr::new(10, 0, 0, 2), ..HEADER }, PAYLOAD),
            frame(UdpHeader { dst: Ipv4Addr::new(239, 1, 1, 2), ..HEADER }, PAYLOAD),
            frame(UdpHeader { src_port: 123, ..HEADER }, PAYLOAD),
            frame(UdpHeader { dst_port: 5001, ..HEADER }, PAYLOAD),
            frame(HEADER, &[b"SESSION002", &PAYLOAD[10..]].concat()),
            frame(HEADER, &[PAYLOAD, b"more"].concat()),
            frame(HEADER, &PAYLOAD[..PAYLOAD.len() - 1]),
        ];
        for other in others {
            assert_eq!(take(&mut paths, &first, (0, 0)), Some((9, 7)));
            assert_eq!(take(&mut paths, &other, (0, 0)), None, "{other:?}");
        }
        assert_eq!([(1, 0), (0, 1)].map(|input| take(&mut paths, &first, input)), [None; 2]);
    }
}
