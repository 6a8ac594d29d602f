//! The sockets of a served ring.

use std::net::SocketAddr;
use std::os::fd::AsFd;

use super::ServeWorker;
use crate::sys::net::tcp;
use crate::sys::net::udp::UdpSocket;

/// Size of the send buffer for datagrams: four of the longest GSO sends.
const SEND_BUFFER_BYTES: usize = 1 << 20;

impl ServeWorker {
    /// Binds the sockets, once.
    pub(crate) fn open_sockets(&mut self) -> Result<(), String> {
        if self.listener.socket.is_some() {
            return Ok(());
        }
        let parts = &self.parts;
        let listener = tcp::patiently(|| tcp::listen(&parts.bind))
            .map_err(|error| format!("bind = \"{}\": {error}; {}", parts.bind, tcp::unbound(&error)))?;
        let address = tcp::local_address(listener.as_fd()).map_err(|error| format!("bind: {error}"))?;
        let _ = parts.address.set(address);
        self.listener.socket = Some(listener);
        let any = SocketAddr::from((std::net::Ipv4Addr::UNSPECIFIED, 0));
        if let Some(multicast) = &parts.settings.multicast {
            let failed = |what: &str, error: std::io::Error| {
                let (group, interface) = (multicast.group, parts.interface);
                format!("multicast = \"{group}\" through {interface}: {what}: {error}; name an interface's own address")
            };
            let socket = UdpSocket::bind(&any, false).map_err(|error| failed("socket", error))?;
            socket.send_multicast(parts.interface, multicast.ttl).map_err(|error| failed("interface", error))?;
            let _ = socket.send_buffer(SEND_BUFFER_BYTES);
            socket.connect(&multicast.group.into()).map_err(|error| failed("route", error))?;
            self.datagram_sockets.multicast = Some(socket);
        }
        if let Some(port) = parts.settings.unicast_port {
            // Mirrors accept datagrams only from the address that they connected to.
            let ip = if parts.bind.is_ipv4() { parts.bind.ip() } else { any.ip() };
            let socket = tcp::patiently(|| UdpSocket::bind(&SocketAddr::from((ip, port)), false))
                .map_err(|error| format!("udp = {port}: {error}; {}", tcp::unbound(&error)))?;
            let _ = socket.send_buffer(SEND_BUFFER_BYTES);
            self.datagram_sockets.unicast = Some(socket);
            self.punches = Some(Box::default());
        }
        Ok(())
    }
}
