//! MLD membership reports that this process sends itself. They do for IPv6 groups what [`super::igmp`] does for IPv4.
//!
//! Reports are those of version 2 (RFC 3810). No file of the kernel shows which version it uses on an interface. A router of version 1
//! ignores them, and learns the groups from the kernel's answer to its next query.

use std::io;
use std::net::Ipv6Addr;
use std::os::fd::{AsFd, OwnedFd};

use super::SocketError;
use super::igmp::{report_with_sources, send};
use crate::sys::net::socket_calls::{open_socket, set_option};

/// Records of one report: 40 bytes each at most, so that it fits the least MTU of IPv6 (1,280).
const RECORDS_MAX: usize = 30;
/// All MLDv2 routers (RFC 3810, section 5.2.14).
const ROUTERS_V2: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x16);
/// Message type of RFC 3810, section 5.2.
const REPORT_V2: u8 = 143;
/// Options for each hop: the router alert for MLD (RFC 2711), and two bytes of padding. The kernel sets the first byte.
const ROUTER_ALERT: [u8; 8] = [0, 0, 5, 2, 0, 0, 1, 0];
/// `ICMPV6_FILTER`, linux/icmpv6.h: a bit for each type that the socket does not receive.
const ICMPV6_FILTER: libc::c_int = 1;

/// A group, and the one source that it is joined from.
pub(crate) type Membership = (Ipv6Addr, Option<Ipv6Addr>);

/// Sends reports. Only opening it needs CAP_NET_RAW.
#[derive(Debug)]
pub struct Announcer {
    fd: OwnedFd,
}

impl Announcer {
    /// Opens the socket. It only sends.
    pub fn open() -> Result<Announcer, SocketError> {
        let error = |source| SocketError::Kernel { what: "opening a raw socket for MLD (needs CAP_NET_RAW)", source };
        let fd =
            open_socket(libc::AF_INET6, libc::SOCK_RAW | libc::SOCK_NONBLOCK, libc::IPPROTO_ICMPV6).map_err(error)?;
        set_option(fd.as_fd(), libc::IPPROTO_ICMPV6, ICMPV6_FILTER, &[u32::MAX; 8]).map_err(error)?;
        set_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_HOPOPTS, &ROUTER_ALERT).map_err(error)?;
        // This host's own listeners need no report.
        set_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_LOOP, &0_i32).map_err(error)?;
        set_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_HOPS, &1_i32).map_err(error)?;
        Ok(Announcer { fd })
    }

    /// Reports the memberships on the interface with this index, from its link-local address.
    ///
    /// # Errors
    /// The kernel's first refusal; reports after it are not sent. `AddrNotAvailable`: the interface has no IPv6 address, or does not
    /// use it yet.
    pub fn announce(&self, interface: u32, memberships: &[Membership]) -> io::Result<()> {
        let index = interface as libc::c_int;
        set_option(self.fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_IF, &index)?;
        memberships.chunks(RECORDS_MAX).try_for_each(|part| send(&self.fd, ROUTERS_V2.into(), &report(part)))
    }
}

/// The message; the kernel fills in its checksum, as in all ICMPv6.
fn report(memberships: &[Membership]) -> Vec<u8> {
    report_with_sources(REPORT_V2, memberships, Ipv6Addr::octets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_allowed_and_a_group_excludes_none() {
        let (group, source) =
            (Ipv6Addr::new(0xff3e, 0, 0, 0, 0, 0, 0, 1), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 9));
        let report = report(&[(group, Some(source)), (group, None)]);
        assert_eq!(report[..8], [143, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!(report[8..44], [&[5, 0, 0, 1][..], &group.octets(), &source.octets()].concat());
        assert_eq!(report[44..], [&[4, 0, 0, 0][..], &group.octets()].concat());
    }

    #[test]
    fn a_full_report_fits_the_least_mtu() {
        let membership = (Ipv6Addr::LOCALHOST, Some(Ipv6Addr::LOCALHOST));
        assert!(40 + ROUTER_ALERT.len() + report(&[membership; RECORDS_MAX]).len() <= 1_280);
    }
}
