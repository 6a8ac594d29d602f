//! IGMP membership reports that this process sends itself.
//!
//! The kernel reports a membership after a join, and when a querier asks. It does not report it when a lost link comes back. A
//! switch that lost its state then sends nothing until the next query (125 s by default). A leave and a new join would also
//! report it, but would close the NIC's filter for a moment, and make an IGMPv2 switch stop the group.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use super::SocketError;
use crate::sys::net::socket_calls::{address_bytes, open_socket, set_option};

/// IPv4 header with the Router Alert option (RFC 2113), which every report has.
const IP_HEADER_BYTES: usize = 24;
/// Records of one IGMPv3 report: 800 bytes at most, far below any MTU.
const RECORDS_MAX: usize = 64;
/// All IGMPv3 routers (RFC 3376, section 4.2.14).
const ROUTERS_V3: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 22);

// Message and record types of RFC 1112, 2236 and 3376.
const REPORT_V1: u8 = 0x12;
const REPORT_V2: u8 = 0x16;
const REPORT_V3: u8 = 0x22;
const CHANGE_TO_EXCLUDE: u8 = 4;
const ALLOW_NEW_SOURCES: u8 = 5;

/// A group, and the one source that it is joined from.
pub(crate) type Membership = (Ipv4Addr, Option<Ipv4Addr>);

/// Sends reports. Only opening it needs CAP_NET_RAW.
#[derive(Debug)]
pub struct Announcer {
    fd: OwnedFd,
}

impl Announcer {
    /// Opens the socket. It only sends.
    pub fn open() -> Result<Announcer, SocketError> {
        let error = |source| SocketError::Kernel { what: "opening a raw socket for IGMP (needs CAP_NET_RAW)", source };
        let fd = open_socket(libc::AF_INET, libc::SOCK_RAW | libc::SOCK_NONBLOCK, libc::IPPROTO_RAW).map_err(error)?;
        // This host's own listeners need no report.
        set_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_MULTICAST_LOOP, &0_i32).map_err(error)?;
        Ok(Announcer { fd })
    }

    /// Reports the memberships on the interface with this index, in the IGMP version that the kernel uses there.
    pub fn announce(&self, interface: u32, memberships: &[Membership]) -> io::Result<()> {
        let out = libc::ip_mreqn {
            imr_multiaddr: libc::in_addr { s_addr: 0 },
            imr_address: libc::in_addr { s_addr: 0 },
            imr_ifindex: interface as libc::c_int,
        };
        set_option(self.fd.as_fd(), libc::IPPROTO_IP, libc::IP_MULTICAST_IF, &out)?;
        let known = std::fs::read_to_string("/proc/thread-self/net/igmp").unwrap_or_default();
        packets(version(&known, interface), memberships)
            .iter()
            .try_for_each(|(to, packet)| send(&self.fd, (*to).into(), packet))
    }
}

pub(super) fn send(fd: &OwnedFd, to: IpAddr, packet: &[u8]) -> io::Result<()> {
    let (address, size) = address_bytes(&(to, 0).into());
    // SAFETY: `packet` is readable for its length, and `address` is a valid socket address of the size given.
    let sent = unsafe {
        libc::sendto(fd.as_raw_fd(), packet.as_ptr().cast(), packet.len(), 0, (&raw const address).cast(), size)
    };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// The IGMP version in use on an interface, from `/proc/net/igmp`: `3  eth1 :  2  V3`. Version 3 if the file does not show it.
fn version(table: &str, interface: u32) -> u8 {
    let index = interface.to_string();
    let line = table.lines().find(|line| line.split_whitespace().next() == Some(&index) && !line.starts_with('\t'));
    match line.and_then(|line| line.split_whitespace().last()) {
        Some("V1") => 1,
        Some("V2") => 2,
        _ => 3,
    }
}

/// The reports as IPv4 packets, each with its destination.
fn packets(version: u8, memberships: &[Membership]) -> Vec<(Ipv4Addr, Vec<u8>)> {
    if version == 3 {
        return memberships
            .chunks(RECORDS_MAX)
            .map(|part| (ROUTERS_V3, packet(ROUTERS_V3, &report_v3(part))))
            .collect();
    }
    let kind = if version == 1 { REPORT_V1 } else { REPORT_V2 };
    // The older versions know no sources.
    let mut groups: Vec<Ipv4Addr> = memberships.iter().map(|(group, _)| *group).collect();
    groups.sort_unstable();
    groups.dedup();
    let report = |group: Ipv4Addr| [&[kind, 0, 0, 0], &group.octets()[..]].concat();
    groups.into_iter().map(|group| (group, packet(group, &report(group)))).collect()
}

fn report_v3(memberships: &[Membership]) -> Vec<u8> {
    report_with_sources(REPORT_V3, memberships, Ipv4Addr::octets)
}

/// A report of IGMPv3 or MLDv2. They differ only in the message's type and the length of an address.
pub(super) fn report_with_sources<A, const N: usize>(
    message: u8,
    memberships: &[(A, Option<A>)],
    octets: fn(&A) -> [u8; N],
) -> Vec<u8> {
    let mut report = vec![message, 0, 0, 0, 0, 0, 0, memberships.len() as u8];
    for (group, source) in memberships {
        let kind = if source.is_some() { ALLOW_NEW_SOURCES } else { CHANGE_TO_EXCLUDE };
        report.extend([kind, 0, 0, u8::from(source.is_some())]);
        report.extend(octets(group));
        report.extend(source.iter().flat_map(octets));
    }
    report
}

/// An IPv4 packet around a report whose checksum is still 0. The kernel fills in length, source and the header's checksum.
fn packet(to: Ipv4Addr, report: &[u8]) -> Vec<u8> {
    let mut packet = vec![0_u8; IP_HEADER_BYTES];
    packet[0] = 0x40 | (IP_HEADER_BYTES / 4) as u8;
    // Internetwork control: the kernel's own reports have the same class.
    packet[1] = 0xc0;
    packet[8] = 1;
    packet[9] = libc::IPPROTO_IGMP as u8;
    packet[16..20].copy_from_slice(&to.octets());
    packet[20..24].copy_from_slice(&[0x94, 4, 0, 0]);
    packet.extend_from_slice(report);
    let sum = checksum(report).to_be_bytes();
    packet[IP_HEADER_BYTES + 2..IP_HEADER_BYTES + 4].copy_from_slice(&sum);
    packet
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks::<2>().0.iter().map(|word| u32::from(u16::from_be_bytes(*word)));
    let sum = words.sum::<u32>();
    let sum = (sum & 0xffff) + (sum >> 16);
    !((sum & 0xffff) + (sum >> 16)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 2, 3);
    const SOURCE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

    #[test]
    fn the_version_is_the_interfaces_own() {
        let table = "Idx\tDevice    : Count Querier\tGroup    Users Timer\tReporter\n\
                     1\tlo        :     1      V3\n\t\t\t\t010000E0     1 0:00000000\t\t0\n\
                     2\teth1      :     2      V2\n\t\t\t\t030201EF     1 0:00000000\t\t1\n";
        assert_eq!([1, 2, 7].map(|interface| version(table, interface)), [3, 2, 3]);
        assert_eq!(version("", 1), 3, "/proc is not there");
    }

    #[test]
    fn each_report_is_valid_and_carries_every_membership_once() {
        let memberships: Vec<Membership> = (0..130).map(|last| (Ipv4Addr::new(239, 1, 1, last), None)).collect();
        let records: Vec<u8> = packets(3, &memberships).iter().map(|(_, packet)| packet[31]).collect();
        assert_eq!(records, [64, 64, 2]);
        for (version, mixed) in [(1, 2), (2, 2), (3, 1)] {
            let packets = packets(version, &[(GROUP, Some(SOURCE)), (SOURCE, None), (GROUP, None)]);
            assert_eq!(packets.len(), mixed, "version {version}");
            for (to, packet) in packets {
                assert_eq!(packet[16..20], to.octets());
                assert_eq!(checksum(&packet[IP_HEADER_BYTES..]), 0, "version {version}: a valid checksum sums to 0");
            }
        }
    }

    #[test]
    fn a_source_is_allowed_and_a_group_excludes_none() {
        let report = report_v3(&[(GROUP, Some(SOURCE)), (GROUP, None)]);
        assert_eq!(report[8..20], [5, 0, 0, 1, 239, 1, 2, 3, 10, 0, 0, 9]);
        assert_eq!(report[20..], [4, 0, 0, 0, 239, 1, 2, 3]);
    }
}
