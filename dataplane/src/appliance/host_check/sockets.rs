//! Checks the sockets that `run` listens on: a missing address, a port in use, a port that needs a capability.

use std::io;
use std::net::SocketAddr;

use sluice_base::sys::net::tcp;
use sluice_runtime::config::{self, Config, Finding, Socket, Transport};

use super::start::Start;
use super::{HostProblems, holder};
use crate::appliance::exit::Exit;

/// Tries to bind each address, without listening. So clients see no difference.
pub(super) fn check(config: &Config, start: &Start, problems: &mut HostProblems) {
    interfaces(config, problems);
    let may_bind_low = start.service().map(|service| service.has("CAP_NET_BIND_SERVICE"));
    for socket in config::sockets(config) {
        let is_low = socket.address.candidates().into_iter().any(|address| needs_capability(address.port()));
        if is_low && may_bind_low == Some(false) {
            let what = format!(
                "is \"{}\", which needs CAP_NET_BIND_SERVICE: set a higher port, or add this to CapabilityBoundingSet= and AmbientCapabilities= of {}",
                socket.address,
                start.name()
            );
            problems.stop(socket.key, what, Exit::Host);
            continue;
        }
        let Err((address, mut error)) = free(&socket) else { continue };
        // The service may bind it, but the caller may not even try.
        if is_low && may_bind_low == Some(true) && error.kind() == io::ErrorKind::PermissionDenied {
            match holder::of_socket(&address, socket.transport) {
                Some(_) => error = io::ErrorKind::AddrInUse.into(),
                None => continue,
            }
        }
        let what = format!("is \"{}\": {error}; {}", socket.address, tcp::unbound(&error));
        if error.kind() != io::ErrorKind::AddrInUse {
            problems.stop(socket.key, what, Exit::Host);
            continue;
        }
        // `run` waits a moment for the port, because the kernel closes the sockets of a killed process late.
        let holder = holder::of_socket(&address, socket.transport);
        let (flag, port) = (if socket.transport == Transport::Tcp { "-ltnp" } else { "-lunp" }, address.port());
        let what = match &holder {
            Some(holder) => {
                format!("is \"{}\", which {holder} uses: stop that process, or set another port", socket.address)
            }
            None => format!(
                "is \"{}\", which is in use: set another port, or stop the process (\"sudo ss {flag} 'sport = :{port}'\" shows it)",
                socket.address
            ),
        };
        problems.taken(socket.key, what, holder);
    }
}

/// Whether only a process with CAP_NET_BIND_SERVICE may bind this port (`inet_port_requires_bind_service`).
fn needs_capability(port: u16) -> bool {
    let first_free = std::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").unwrap_or_default();
    port != 0 && u32::from(port) < first_free.trim().parse().unwrap_or(1_024)
}

/// Checks the interface addresses for multicast. A serve with a missing address stops the start; a mirror tries again without end.
fn interfaces(config: &Config, problems: &mut HostProblems) {
    let serves = config.ring.serves.iter().filter(|serve| serve.multicast.is_some());
    let serves = serves.map(|serve| (format!("ring.serve \"{}\": interface", serve.name), serve.interface, true));
    let mirrors = config.ring.mirrors.iter();
    let mirrors =
        mirrors.map(|mirror| (format!("ring.mirror \"{}\": interface", mirror.name), mirror.interface, false));
    for (key, interface, ends) in serves.chain(mirrors).filter(|(_, interface, _)| !interface.is_unspecified()) {
        let Err(error) = tcp::probe(&SocketAddr::from((interface, 0)), true) else { continue };
        let what = format!("is \"{interface}\": {error}; {}", tcp::unbound(&error));
        match ends {
            true => problems.stop(key, what, Exit::Host),
            false => problems.warnings.push(Finding { key, what }),
        }
    }
}

/// Whether the first of the socket's addresses that this host knows is free.
fn free(socket: &Socket) -> Result<(), (SocketAddr, io::Error)> {
    let mut last = Ok(());
    for address in socket.address.candidates() {
        match tcp::probe(&address, socket.transport == Transport::Udp) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err((address, error)),
            Err(error) => last = Err((address, error)),
        }
    }
    last
}
