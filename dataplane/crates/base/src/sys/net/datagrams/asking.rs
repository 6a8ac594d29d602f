//! A client's socket that receives from every address, and also learns of ICMP errors.
//!
//! A connected socket gets the errors too. But it hides a server that answers from another port.

use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};

use nix::sys::socket::{MsgFlags, recvmsg, setsockopt, sockopt};

/// Most errors that one call takes from the kernel's queue. The kernel reports the others again.
const ERRORS_MAX: usize = 64;

/// A socket that never blocks. It has both families, if the host has IPv6.
pub struct AskingSocket {
    socket: UdpSocket,
    has_ipv6: bool,
}

impl AskingSocket {
    pub fn open() -> io::Result<AskingSocket> {
        let both = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0));
        let has_ipv6 = both.is_ok();
        let socket = both.or_else(|_| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
        if has_ipv6 {
            setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?;
        }
        Ok(AskingSocket { socket, has_ipv6 })
    }

    pub fn descriptor(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Sends one datagram. The error can be that of an earlier one; then this one is not sent either.
    pub fn send(&self, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        let to = match to {
            SocketAddr::V4(v4) if self.has_ipv6 => SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port())),
            other => other,
        };
        self.socket.send_to(bytes, to).map(drop).inspect_err(|_| self.clear_errors())
    }

    /// The length and the sender of the next datagram, if one waits. An error belongs to a datagram that was sent.
    pub fn receive(&self, bytes: &mut [u8]) -> io::Result<Option<(usize, SocketAddr)>> {
        match self.socket.recv_from(bytes) {
            Ok((length, from)) => Ok(Some((length, SocketAddr::new(from.ip().to_canonical(), from.port())))),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(None),
            Err(error) => {
                self.clear_errors();
                Err(error)
            }
        }
    }

    /// The socket stays ready while its queue of errors has an entry. That would keep a core awake.
    fn clear_errors(&self) {
        let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
        for _ in 0..ERRORS_MAX {
            if recvmsg::<()>(self.descriptor(), &mut [IoSliceMut::new(&mut [])], None, flags).is_err() {
                return;
            }
        }
    }
}
