//! The socket for the source's datagrams, which is read by plain system calls.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;

use sluice_base::sys::net::tcp;
use sluice_base::sys::net::udp::{CALL_MESSAGES, UdpSocket};
use sluice_base::units::NANOS_PER_SECOND;

use super::MirrorWorker;
use crate::mirror::receiver::{DATAGRAMS_PER_STEP, FallbackCause, MirrorStatus, Transport};

/// If the source answers by TCP but no datagram comes for this long, the path of its datagrams is blocked. The worker
/// logs that, and joins the group again each time: an interface that was created again has lost the group.
const DATAGRAMS_LATE_NS: i64 = 5 * NANOS_PER_SECOND;

impl MirrorWorker {
    /// Opens the datagram socket that the source's way of delivery needs. All memory of the local ring is there by now,
    /// so no datagram waits for it.
    pub(super) fn follow_transport(&mut self, now: i64) {
        let transport = self.receiver.transport();
        if transport == self.transport {
            return;
        }
        match self.open_datagrams(transport) {
            Ok(()) => {}
            // Only this trial fails: TCP brings the records meanwhile.
            Err(what) if self.receiver.fallback_cause().is_some() => {
                sluice_base::log::warn!(mirror = self.parts.name, what, "datagrams cannot be tried again");
            }
            Err(what) => self.lost(now, Err(&what)),
        }
    }

    fn open_datagrams(&mut self, transport: Option<Transport>) -> Result<(), String> {
        self.close_datagrams();
        self.transport = transport;
        let failed = |what: &str, error: std::io::Error| format!("{what}: {error}");
        match transport {
            None | Some(Transport::Stream) => {}
            Some(Transport::Multicast(group)) => {
                let socket =
                    UdpSocket::bind(&group.into(), true).map_err(|error| failed("binding the group", error))?;
                self.tune(&socket);
                self.join(&socket, *group.ip()).map_err(|error| {
                    let interface = self.parts.interface;
                    format!("joining {group} on {interface}: {error}; name an interface's own address (--interface)")
                })?;
                self.group = Some(socket);
            }
            Some(Transport::Unicast(to)) => {
                let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
                let socket = UdpSocket::bind(&any, false).map_err(|error| failed("a datagram socket", error))?;
                self.tune(&socket);
                socket.connect(&to).map_err(|error| failed("connecting to the source's port", error))?;
                self.datagram_sockets.unicast = Some(socket.into());
            }
        }
        Ok(())
    }

    /// Without an interface, a join needs a route to the group (`ip_mc_find_dev` in Linux's net/ipv4/igmp.c).
    /// A host that has none joins where it reaches the source.
    fn join(&self, socket: &UdpSocket, group: Ipv4Addr) -> std::io::Result<()> {
        let Err(error) = socket.join(group, self.parts.interface) else { return Ok(()) };

        match self.socket.as_ref().map(|stream| tcp::local_address(stream.as_fd())) {
            Some(Ok(SocketAddr::V4(own))) if self.parts.interface.is_unspecified() => socket.join(group, *own.ip()),
            _ => Err(error),
        }
    }

    /// Leaves the group. A waiting poll holds its socket open, so the next turn cancels it.
    pub(super) fn close_datagrams(&mut self) {
        self.transport = None;
        (self.group, self.datagram_sockets.unicast) = (None, None);
        if std::mem::take(&mut self.polled) {
            self.stale_poll = Some(self.poll_number);
        }
        self.poll_number = (self.poll_number + 1) & 0xFFFF;
        self.batch.clear();
    }

    fn tune(&self, socket: &UdpSocket) {
        socket.receive_trains();
        // The kernel returns twice the size if it granted all of it.
        match socket.receive_buffer(self.parts.receive_buffer) {
            Ok(granted) if granted / 2 < self.parts.receive_buffer => sluice_base::log::warn!(
                mirror = self.parts.name,
                asked = self.parts.receive_buffer,
                granted = granted / 2,
                "the receive buffer is smaller than configured: bursts may be lost; raise net.core.rmem_max"
            ),
            Ok(_) => {}
            Err(error) => sluice_base::log::warn!(mirror = self.parts.name, %error, "receive buffer"),
        }
    }

    /// At most [`DATAGRAMS_PER_STEP`] datagrams, from at most one system call.
    ///
    /// A caller that reads the copy between steps would wait for each further call: 2 µs in the median at 200,000 records a second.
    pub(super) fn take_datagrams(&mut self, now: i64) -> usize {
        let Some(socket) = self.group.as_ref().or(self.datagram_sockets.unicast.as_deref()) else { return 0 };
        if self.batch.is_empty() {
            // A lone record must not wait while the kernel looks for a second datagram.
            let messages = if self.had_datagrams { CALL_MESSAGES } else { 1 };
            self.had_datagrams = matches!(socket.receive(&mut self.batch, messages), Ok(1..));
        }

        let mut taken = 0;
        while taken < DATAGRAMS_PER_STEP
            && let Some((from, bytes, segment)) = self.batch.front()
        {
            let room = (DATAGRAMS_PER_STEP - taken) * usize::from(segment);
            let part = &bytes[..bytes.len().min(room)];
            let used = self.receiver.on_datagrams(from, part, segment, now).clamp(1, part.len().max(1));
            taken += used.div_ceil(usize::from(segment));
            self.batch.consume(used);
        }
        // A call that has brought only cut datagrams is work too: the socket can have more.
        taken.max(usize::from(self.had_datagrams))
    }

    /// Logs when TCP replaces the datagrams, and when they return.
    pub(super) fn log_fallback(&mut self, status: &MirrorStatus) {
        let cause = self.receiver.fallback_cause();
        if std::mem::replace(&mut self.fallback_cause, cause) == cause || !status.live {
            return;
        }
        let Some(cause) = cause else {
            return sluice_base::log::info!(mirror = self.parts.name, "records come in datagrams again");
        };
        self.fallbacks += 1;
        let cause = match cause {
            FallbackCause::Blocked => {
                "no datagram arrives; check for a firewall, another interface (--interface) or another address (--datagrams-from)"
            }
            FallbackCause::Repairs => {
                "most records came as repair; if the path drops long packets, lower --mtu at the source. Otherwise the link or this host is too slow"
            }
            FallbackCause::Behind => {
                "the copy falls behind; the link is probably narrower than the feed, or this host is too slow"
            }
        };
        let foreign = self.receiver.counters().foreign;
        sluice_base::log::warn!(mirror = self.parts.name, cause, foreign, "records come by TCP instead of datagrams");
    }

    /// Warns if no datagrams come from a source that has no fall-back. The mirror is then slow, but every record comes as repair.
    pub(super) fn check_datagrams(&mut self, status: &MirrorStatus, now: i64) {
        let waits = status.live && matches!(status.transport, Some(Transport::Multicast(_) | Transport::Unicast(_)));
        if !waits || status.silent || self.receiver.reports() {
            self.datagrams_late_ns = None;
            return;
        }
        let since = *self.datagrams_late_ns.get_or_insert(now);
        if status.datagram_ns.is_some_and(|came| came > since) {
            (self.datagrams_late_ns, self.late_logged) = (status.datagram_ns, false);
        } else if now - since > DATAGRAMS_LATE_NS {
            self.datagrams_late_ns = Some(now);
            if !std::mem::replace(&mut self.late_logged, true) {
                sluice_base::log::warn!(
                    mirror = self.parts.name,
                    foreign = self.receiver.counters().foreign,
                    "the source answers by TCP, but none of its datagrams arrive: every record comes as repair; check for a firewall, another interface (--interface) or another address (--datagrams-from)"
                );
            }
            // The next frame of the stream opens it again, at the latest the next heartbeat.
            if matches!(status.transport, Some(Transport::Multicast(_))) {
                self.close_datagrams();
            }
        }
    }
}
