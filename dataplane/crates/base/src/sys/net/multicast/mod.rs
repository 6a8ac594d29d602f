//! Multicast memberships, receive filters of the NIC, and a watch on the links.

pub mod igmp;
pub mod mld;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use super::netlink::{self, Netlink};
use super::socket_calls::{address_bytes, open_socket, set_option};

/// Most sockets with memberships for each family. The kernel allows 20 for each socket (`net.ipv4.igmp_max_memberships`), so this
/// is enough for 5,120 groups, more than the XDP program has. For IPv6 the limit of a socket is its memory.
const SOCKETS_MAX: usize = 256;
/// `MCAST_JOIN_SOURCE_GROUP`'s level for IPv4 (`SOL_IP`).
const SOL_IP: libc::c_int = libc::IPPROTO_IP;
/// `RTMGRP_LINK`, linux/rtnetlink.h.
const LINK_GROUP: u32 = 1;

/// Why a membership, filter or watch failed.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Only multicast groups can be joined.
    #[error("{group} is not a multicast group: a unicast feed needs no membership")]
    NotMulticast { group: IpAddr },
    /// The kernel refused the join.
    #[error("joining {group}{from} on interface {interface}: {source}", from = from_source(source_address))]
    Join {
        group: IpAddr,
        /// The one source, if the join names one.
        source_address: Option<IpAddr>,
        interface: u32,
        /// The kernel's answer.
        source: io::Error,
    },
    /// More sockets than the bound would be needed.
    #[error("joining {group}: {SOCKETS_MAX} sockets are full: raise {limits} with sysctl", limits = limits_of(group))]
    TooMany { group: IpAddr },
    /// The kernel refused otherwise.
    #[error("{what}: {source}")]
    Kernel {
        /// The failed action.
        what: &'static str,
        /// The kernel's answer.
        source: io::Error,
    },
}

fn limits_of(group: &IpAddr) -> &'static str {
    match group {
        IpAddr::V4(_) => "net.ipv4.igmp_max_memberships (or igmp_max_msf)",
        IpAddr::V6(_) => "net.core.optmem_max (or net.ipv6.mld_max_msf)",
    }
}

fn from_source(source: &Option<IpAddr>) -> String {
    source.map_or_else(String::new, |source| format!(" from {source}"))
}

/// IGMP and MLD memberships, one per (group, interface, source). They end when this is dropped.
///
/// AF_XDP cannot join; the kernel joins and answers the router's queries as long as some socket holds the membership
/// (and the XDP program passes IGMP and ICMPv6). The sockets are never bound, so no datagram is ever queued on them.
#[derive(Debug, Default)]
pub struct Memberships {
    v4: Vec<OwnedFd>,
    v6: Vec<OwnedFd>,
    joined: Vec<(IpAddr, u32, Option<IpAddr>)>,
}

/// The memberships of one interface, by family.
#[derive(Clone, Debug, Default)]
pub struct Joined {
    /// Of IPv4 groups.
    pub v4: Vec<igmp::Membership>,
    /// Of IPv6 groups.
    pub v6: Vec<mld::Membership>,
}

impl Joined {}

impl Memberships {
    /// Joins `group` on the interface with index `interface`, from one `source` of its family or any. Joining again does nothing.
    /// The kernel limits the memberships of one socket. When a socket is full, this opens the next one.
    pub fn join<A: Into<IpAddr>>(&mut self, group: A, interface: u32, source: Option<A>) -> Result<(), SocketError> {
        let (group, source) = (group.into(), source.map(A::into));
        if !group.is_multicast() {
            return Err(SocketError::NotMulticast { group });
        }
        let key = (group, interface, source);
        if self.joined.contains(&key) {
            return Ok(());
        }
        let (family, sockets) = match group {
            IpAddr::V4(_) => (libc::AF_INET, &mut self.v4),
            IpAddr::V6(_) => (libc::AF_INET6, &mut self.v6),
        };
        if sockets.is_empty() {
            sockets.push(udp_socket(family)?);
        }
        loop {
            let last = sockets.last().expect("pushed above").as_fd();
            match join(last, group, interface, source) {
                Ok(()) => break,
                // ENOMEM: a new group in IPv6 (net/ipv6/mcast.c); ENOBUFS: everything else.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOBUFS | libc::ENOMEM)) => {
                    if sockets.len() == SOCKETS_MAX {
                        return Err(SocketError::TooMany { group });
                    }
                    sockets.push(udp_socket(family)?);
                }
                Err(error) => {
                    return Err(SocketError::Join { group, source_address: source, interface, source: error });
                }
            }
        }
        self.joined.push(key);
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.joined.len()
    }

    /// Those on the interface with index `interface`.
    pub fn on(&self, interface: u32) -> Joined {
        let mut found = Joined::default();
        for (group, _, source) in self.joined.iter().filter(|(_, on, _)| *on == interface) {
            match (*group, *source) {
                (IpAddr::V4(group), None) => found.v4.push((group, None)),
                (IpAddr::V4(group), Some(IpAddr::V4(source))) => found.v4.push((group, Some(source))),
                (IpAddr::V6(group), None) => found.v6.push((group, None)),
                (IpAddr::V6(group), Some(IpAddr::V6(source))) => found.v6.push((group, Some(source))),
                _ => unreachable!("the kernel joins no group from a source of another family"),
            }
        }
        found
    }

    pub fn socket_count(&self) -> usize {
        self.v4.len() + self.v6.len()
    }

    pub fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.v4.iter().chain(&self.v6).map(AsFd::as_fd)
    }

    /// Ends the memberships now, even if another process holds the sockets too.
    pub fn leave(self) {
        for (group, interface, _) in &self.joined {
            // SAFETY: an all-zero group_req is valid.
            let mut request: libc::group_req = unsafe { std::mem::zeroed() };
            request.gr_interface = *interface;
            request.gr_group = address_bytes(&(*group, 0).into()).0;

            let (level, sockets) = if group.is_ipv4() { (SOL_IP, &self.v4) } else { (libc::IPPROTO_IPV6, &self.v6) };
            for socket in sockets {
                // A socket without this group refuses.
                let _ = set_option(socket.as_fd(), level, libc::MCAST_LEAVE_GROUP, &request);
            }
        }
    }
}

fn join(fd: BorrowedFd<'_>, group: IpAddr, interface: u32, source: Option<IpAddr>) -> io::Result<()> {
    let level = if group.is_ipv4() { SOL_IP } else { libc::IPPROTO_IPV6 };
    match (group, source) {
        (_, Some(source)) => {
            if source.is_ipv4() != group.is_ipv4() {
                return Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT));
            }
            // The older IP_ADD_SOURCE_MEMBERSHIP names the interface by address, which it need not have.
            // SAFETY: an all-zero group_source_req is valid.
            let mut request: libc::group_source_req = unsafe { std::mem::zeroed() };
            request.gsr_interface = interface;
            request.gsr_group = address_bytes(&(group, 0).into()).0;
            request.gsr_source = address_bytes(&(source, 0).into()).0;
            set_option(fd, level, libc::MCAST_JOIN_SOURCE_GROUP, &request)
        }
        (IpAddr::V4(group), None) => {
            let request = libc::ip_mreqn {
                imr_multiaddr: in_addr(group),
                imr_address: in_addr(Ipv4Addr::UNSPECIFIED),
                imr_ifindex: interface as libc::c_int,
            };
            set_option(fd, level, libc::IP_ADD_MEMBERSHIP, &request)
        }
        (IpAddr::V6(group), None) => {
            let group = libc::in6_addr { s6_addr: group.octets() };
            let request = libc::ipv6_mreq { ipv6mr_multiaddr: group, ipv6mr_interface: interface };
            set_option(fd, level, libc::IPV6_ADD_MEMBERSHIP, &request)
        }
    }
}

/// Whether a socket has joined `group` on the interface with index `interface`. The kernel gives a source filter only to a
/// member (`ip_mc_gsfget`, `ip6_mc_msfget`).
pub(crate) fn has_joined(socket: BorrowedFd<'_>, group: IpAddr, interface: u32) -> bool {
    /// `struct group_filter` of linux/in.h, without sources. It begins as a `group_req` does.
    #[repr(C)]
    struct GroupFilter {
        request: libc::group_req,
        mode: u32,
        sources: u32,
    }

    let request = libc::group_req { gr_interface: interface, gr_group: address_bytes(&(group, 0).into()).0 };
    let mut filter = GroupFilter { request, mode: 0, sources: 0 };
    let mut bytes = size_of::<GroupFilter>() as libc::socklen_t;
    let level = if group.is_ipv4() { SOL_IP } else { libc::IPPROTO_IPV6 };
    // SAFETY: `filter` is readable and writable for `bytes` bytes. It has room for no source, so the kernel writes none.
    unsafe {
        libc::getsockopt(socket.as_raw_fd(), level, libc::MCAST_MSFILTER, (&raw mut filter).cast(), &mut bytes) == 0
    }
}

fn in_addr(address: Ipv4Addr) -> libc::in_addr {
    libc::in_addr { s_addr: u32::from_ne_bytes(address.octets()) }
}

fn udp_socket(family: libc::c_int) -> Result<OwnedFd, SocketError> {
    open_socket(family, libc::SOCK_DGRAM | libc::SOCK_NONBLOCK, 0)
        .map_err(|source| SocketError::Kernel { what: "opening a UDP socket for memberships", source })
}

/// Frames that the NIC receives in addition to its own address and the joined groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReceiveMode {
    /// Every frame.
    Promiscuous,
    AllMulticast,
}

/// Promiscuous or all-multicast mode of one interface. It ends when the last user drops it (the kernel counts them).
#[derive(Debug)]
pub struct ReceiveFilter {
    _fd: OwnedFd,
}

impl ReceiveFilter {
    /// Sets the mode on the interface with index `interface`. Needs CAP_NET_RAW.
    pub fn set(interface: u32, admit: ReceiveMode) -> Result<ReceiveFilter, SocketError> {
        let error = |source| SocketError::Kernel { what: "setting promiscuous mode (needs CAP_NET_RAW)", source };
        // Protocol 0: the socket receives nothing.
        let fd = open_socket(libc::AF_PACKET, libc::SOCK_RAW, 0).map_err(error)?;
        let mode = match admit {
            ReceiveMode::Promiscuous => libc::PACKET_MR_PROMISC,
            ReceiveMode::AllMulticast => libc::PACKET_MR_ALLMULTI,
        };
        let request = libc::packet_mreq {
            mr_ifindex: interface as libc::c_int,
            mr_type: mode as libc::c_ushort,
            mr_alen: 0,
            mr_address: [0; 8],
        };
        set_option(fd.as_fd(), libc::SOL_PACKET, libc::PACKET_ADD_MEMBERSHIP, &request).map_err(error)?;
        Ok(ReceiveFilter { _fd: fd })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkEvent {
    State {
        interface: u32,
        /// Set up by the administrator.
        up: bool,
        carrier: bool,
    },
    Removed {
        interface: u32,
    },
    /// Some changes are lost because the socket was full: read the state of every link again.
    Overrun,
}

/// Changes of all links of the namespace it was opened in, without blocking.
#[derive(Debug)]
pub struct LinkWatcher {
    netlink: Netlink,
    messages: Vec<netlink::Message>,
}

impl LinkWatcher {
    /// Opens the watch. It does not report earlier changes: read the links after it.
    pub fn open() -> Result<LinkWatcher, SocketError> {
        let netlink = Netlink::open(LINK_GROUP, true)
            .map_err(|source| SocketError::Kernel { what: "opening a netlink socket to watch links", source })?;
        Ok(LinkWatcher { netlink, messages: Vec::new() })
    }

    /// The next change, if there is one.
    pub fn change(&mut self) -> Result<Option<LinkEvent>, SocketError> {
        loop {
            while !self.messages.is_empty() {
                if let Some(event) = decode(&self.messages.remove(0)) {
                    return Ok(Some(event));
                }
            }
            match self.netlink.receive(&mut self.messages) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(Some(LinkEvent::Overrun)),
                Err(source) => return Err(SocketError::Kernel { what: "watching links", source }),
            }
        }
    }
}

fn decode(message: &netlink::Message) -> Option<LinkEvent> {
    // A bridge reports a port that leaves it as `RTM_DELLINK` of the family `AF_BRIDGE` (`br_ifinfo_notify`).
    if libc::c_int::from(*message.body.first()?) != libc::AF_UNSPEC {
        return None;
    }
    let interface = netlink::word(message.body.get(4..)?)?;
    let flags = netlink::word(message.body.get(8..)?)?;
    match message.kind {
        libc::RTM_DELLINK => Some(LinkEvent::Removed { interface }),
        libc::RTM_NEWLINK => Some(LinkEvent::State {
            interface,
            up: flags & libc::IFF_UP as u32 != 0,
            carrier: flags & libc::IFF_LOWER_UP as u32 != 0,
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unicast_address_is_no_group() {
        for address in ["10.0.0.1", "2001:db8::1"] {
            let text = Memberships::default().join(address.parse::<IpAddr>().expect("an address"), 1, None);
            let text = text.expect_err("unicast").to_string();
            assert!(text.contains(&format!("{address} is not a multicast group")), "{text}");
        }
    }

    #[test]
    fn a_quiet_namespace_tells_no_change() {
        let mut watcher = LinkWatcher::open().expect("netlink needs no privilege");
        // Other programs of the host may change links meanwhile; what matters is that the call returns.
        let _ = watcher.change().expect("readable");
    }
}
