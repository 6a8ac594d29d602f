//! A server's socket that answers from the address that was asked.
//!
//! On a wildcard address the kernel would take the source address from the route. A client drops such an answer.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};

/// A socket that blocks for a limited time.
pub struct AnsweringSocket {
    socket: UdpSocket,
    control: Vec<u8>,
}

/// Both ends of a request.
pub struct Client {
    address: SockaddrStorage,
    asked_ipv4: Option<libc::in_pktinfo>,
    asked_ipv6: Option<libc::in6_pktinfo>,
}

impl AnsweringSocket {
    /// `wait`: the longest time that [`AnsweringSocket::receive`] takes.
    pub fn bind(address: SocketAddr, wait: Duration) -> io::Result<AnsweringSocket> {
        let socket = UdpSocket::bind(address)?;
        socket.set_read_timeout(Some(wait))?;
        // A socket of IPv6 also receives IPv4.
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        if address.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }
        Ok(AnsweringSocket { socket, control: nix::cmsg_space!(libc::in_pktinfo, libc::in6_pktinfo) })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// The length and the client of the next request; `None` if none has come in time.
    pub fn receive(&mut self, bytes: &mut [u8]) -> Option<(usize, Client)> {
        let (descriptor, mut parts) = (self.socket.as_raw_fd(), [IoSliceMut::new(bytes)]);
        let control = Some(&mut self.control[..]);
        let request = recvmsg::<SockaddrStorage>(descriptor, &mut parts, control, MsgFlags::empty()).ok()?;
        let mut client = Client { address: request.address?, asked_ipv4: None, asked_ipv6: None };
        // Without an interface the route decides: the way back can be another one.
        for message in request.cmsgs().ok()? {
            match message {
                ControlMessageOwned::Ipv4PacketInfo(asked) => {
                    client.asked_ipv4 = Some(libc::in_pktinfo { ipi_ifindex: 0, ..asked });
                }
                ControlMessageOwned::Ipv6PacketInfo(asked) => client.asked_ipv6 = source_of(asked),
                _ => {}
            }
        }
        Some((request.bytes, client))
    }

    pub fn answer(&self, client: &Client, bytes: &[u8]) -> io::Result<()> {
        let ipv4 = client.asked_ipv4.as_ref().map(ControlMessage::Ipv4PacketInfo);
        let source = ipv4.or_else(|| client.asked_ipv6.as_ref().map(ControlMessage::Ipv6PacketInfo));
        let (descriptor, parts) = (self.socket.as_raw_fd(), [IoSlice::new(bytes)]);
        sendmsg(descriptor, &parts, source.as_slice(), MsgFlags::empty(), Some(&client.address))?;
        Ok(())
    }
}

/// The source of an answer. A group cannot be one, and a link-local address needs its interface.
fn source_of(asked: libc::in6_pktinfo) -> Option<libc::in6_pktinfo> {
    let address = std::net::Ipv6Addr::from(asked.ipi6_addr.s6_addr);
    let ipi6_ifindex = if address.is_unicast_link_local() { asked.ipi6_ifindex } else { 0 };
    (!address.is_multicast()).then_some(libc::in6_pktinfo { ipi6_ifindex, ..asked })
}
