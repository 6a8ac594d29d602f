//! The sockets of a served ring.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sluice_base::sys::net::tcp;
use sluice_base::sys::net::udp::UdpSocket;

use super::{Connection, ServeWorker};

/// Size of the send buffer for datagrams: four of the longest GSO sends.
const SEND_BUFFER_BYTES: usize = 1 << 20;
const ANY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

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
        self.open_multicast()?;
        let parts = &self.parts;
        if let Some(port) = parts.settings.unicast_port {
            let ip = if parts.bind.is_ipv4() { parts.bind.ip() } else { ANY.ip() };
            let socket = tcp::patiently(|| UdpSocket::bind(&SocketAddr::from((ip, port)), false))
                .map_err(|error| format!("udp = {port}: {error}; {}", tcp::unbound(&error)))?;
            let _ = socket.send_buffer(SEND_BUFFER_BYTES);
            self.datagram_sockets.unicast = Some(Arc::new(socket));
            self.punches = Some(Box::default());
        }
        Ok(())
    }

    fn open_multicast(&mut self) -> Result<(), String> {
        let Some(multicast) = &self.parts.settings.multicast else { return Ok(()) };
        let (group, interface) = (multicast.group, self.parts.interface);
        let failed = |what: &str, error: std::io::Error| {
            format!("multicast = \"{group}\" through {interface}: {what}: {error}; name an interface's own address")
        };
        let socket = UdpSocket::bind(&ANY, false).map_err(|error| failed("socket", error))?;
        socket.send_multicast(interface, multicast.ttl).map_err(|error| failed("interface", error))?;
        let _ = socket.send_buffer(SEND_BUFFER_BYTES);
        socket.connect(&group.into()).map_err(|error| failed("route", error))?;

        let listen = self.parts.bind.ip();
        if interface.is_unspecified()
            && !listen.is_unspecified()
            && let Ok(from) = socket.local_address()
            && from.ip() != listen
        {
            sluice_base::log::warn!(
                serve = self.parts.name,
                from = %from.ip(),
                %listen,
                "multicast leaves from another address than mirrors connect to, perhaps into another network; name the right one (--interface)"
            );
        }
        self.datagram_sockets.multicast = Some(Arc::new(socket));
        Ok(())
    }

    /// Opens the group's socket again if it has failed. `IP_MULTICAST_IF` keeps the interface's index, and an interface that is made
    /// again has another one (ip(7)).
    pub(super) fn check_multicast(&mut self) {
        if !self.datagram_sockets.has_group_failed.swap(false, Ordering::Relaxed) {
            return;
        }
        match self.open_multicast() {
            Ok(()) => {
                self.multicast_errors.clear();
                self.share_sockets();
            }
            Err(what) if self.multicast_errors.take(&what).is_some() => {
                sluice_base::log::warn!(serve = self.parts.name, what, "no datagram can be sent to the group");
            }
            Err(_) => {}
        }
    }

    /// Gives each unicast mirror a socket with the address that it has connected to. It accepts no other, and neither does its NAT.
    /// Without a free descriptor it gets its datagrams from the common socket.
    pub(super) fn follow_destinations(&mut self) {
        self.destinations_version = self.sender.destinations_version();
        let sockets = &self.datagram_sockets;
        let Some(common) = &sockets.unicast else { return };
        let open = |connection: &Connection| {
            let socket = common.sibling(tcp::local_address(connection.socket.as_fd()).ok()?.ip()).ok()?;
            let _ = socket.send_buffer(SEND_BUFFER_BYTES);
            Some(Arc::new(socket))
        };
        let of_connection = |connection: &Connection| {
            let to = self.sender.destination(connection.id)?;
            Some((to, sockets.of_mirror(&to).cloned().or_else(|| open(connection))?))
        };
        let mut by_mirror: Vec<_> = self.connections.iter().flatten().filter_map(of_connection).collect();
        by_mirror.sort_unstable_by_key(|(to, _)| *to);
        self.datagram_sockets.by_mirror = by_mirror;
        self.share_sockets();
    }

    fn share_sockets(&mut self) {
        if let Some(inline) = &self.inline {
            inline.set_sockets(self.datagram_sockets.clone());
            self.inline_check_at = i64::MIN;
        }
    }
}
