//! The datagram sockets of a served ring or a mirror.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sluice_base::sys::net::udp::{Sent, UdpSocket};

use crate::mirror::{Datagrams, Destination, SendOutcome};

/// The sending sockets of one served ring, or of one mirror. A clone has the same sockets, for another thread.
#[derive(Clone, Default)]
pub(crate) struct DatagramSockets {
    pub(crate) multicast: Option<Arc<UdpSocket>>,
    /// The kernel has refused a datagram for the group.
    pub(crate) has_group_failed: Arc<AtomicBool>,
    /// Bound to the unicast port (a source), or connected to the source's (a mirror).
    pub(crate) unicast: Option<Arc<UdpSocket>>,
    /// A socket for each unicast mirror, sorted by address. So a slow interface fills only the buffers of its own mirrors.
    pub(crate) by_mirror: Vec<(SocketAddr, Arc<UdpSocket>)>,
    /// `unicast` is connected.
    pub(crate) connected: bool,
    /// Destinations that refused a GSO send and took its datagrams one by one. They get no GSO send any more.
    pub(crate) single: Vec<Destination>,
}

/// Most destinations in that list. Others cost a refused GSO send for each burst.
const SINGLE_MAX: usize = 256;

impl DatagramSockets {
    pub(crate) fn of_mirror(&self, address: &SocketAddr) -> Option<&Arc<UdpSocket>> {
        let at = self.by_mirror.binary_search_by_key(address, |(address, _)| *address).ok()?;
        Some(&self.by_mirror[at].1)
    }

    fn socket(&self, to: &Destination) -> Option<(&UdpSocket, Option<SocketAddr>)> {
        match to {
            Destination::Multicast => Some((self.multicast.as_ref()?, None)),
            Destination::Unicast(to) => {
                let named = (!self.connected).then_some(*to);
                Some((self.of_mirror(to).or(self.unicast.as_ref())?, named))
            }
        }
    }

    fn send_or_wait(&mut self, to: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome {
        let Some((socket, named)) = self.socket(&to) else { return SendOutcome::Failed };
        let named = named.as_ref();
        let Some(segment) = segment_bytes.filter(|&segment| segment > 0) else {
            return outcome(socket.send(named, bytes, None));
        };
        if socket.sends_trains() && !self.single.contains(&to) {
            match socket.send(named, bytes, Some(segment)) {
                Sent::TooLong => {}
                other => return outcome(other),
            }
        }
        // One by one, as far as the socket's queue has room.
        let mut sent = 0;
        let mut end = SendOutcome::Sent;
        for datagram in bytes.chunks(usize::from(segment)) {
            match socket.send(named, datagram, None) {
                Sent::Done => sent += 1,
                _ if sent > 0 => {
                    end = SendOutcome::SentPart(sent);
                    break;
                }
                other => return outcome(other),
            }
        }
        if self.single.len() < SINGLE_MAX && !self.single.contains(&to) {
            self.single.push(to);
        }
        end
    }
}

impl Datagrams for DatagramSockets {
    fn send(&mut self, to: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome {
        let destinations = self.by_mirror.len() + usize::from(self.multicast.is_some());
        match self.send_or_wait(to, bytes, segment_bytes) {
            // All destinations get each burst before the next one, so none may wait. This one gets the records by TCP.
            SendOutcome::WouldBlock if destinations > 1 => SendOutcome::Failed,
            SendOutcome::Failed if to == Destination::Multicast => {
                self.has_group_failed.store(true, Ordering::Relaxed);
                SendOutcome::Failed
            }
            outcome => outcome,
        }
    }
}

fn outcome(sent: Sent) -> SendOutcome {
    match sent {
        Sent::Done => SendOutcome::Sent,
        Sent::WouldBlock => SendOutcome::WouldBlock,
        Sent::TooLong => SendOutcome::TooLong,
        Sent::Failed => SendOutcome::Failed,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use sluice_base::sys::net::udp::ReceiveBatch;

    use super::*;

    #[test]
    fn a_burst_is_sent_at_once_or_one_by_one() {
        for single in [false, true] {
            let receiver = UdpSocket::bind(&SocketAddr::from(([127, 0, 0, 1], 0)), false).expect("binds");
            let to = receiver.local_address().expect("bound");
            let sender = UdpSocket::bind(&SocketAddr::from(([127, 0, 0, 1], 0)), false).expect("binds");
            let single = if single { vec![Destination::Unicast(to)] } else { Vec::new() };
            let mut datagram_sockets =
                DatagramSockets { unicast: Some(sender.into()), single, ..DatagramSockets::default() };
            assert_eq!(datagram_sockets.send(Destination::Unicast(to), &[1; 250], Some(100)), SendOutcome::Sent);
            assert_eq!(
                datagram_sockets.send(Destination::Multicast, &[1; 250], None),
                SendOutcome::Failed,
                "no such socket"
            );
            let (mut batch, mut sizes) = (ReceiveBatch::default(), Vec::new());
            for _ in 0..1_000 {
                receiver.receive(&mut batch, 8).expect("receives");
                while let Some((_, bytes)) = batch.next_datagram() {
                    sizes.push(bytes.len());
                }
                if sizes.len() >= 3 {
                    break;
                }
                sluice_base::sys::clock::sleep(Duration::from_millis(1));
            }
            assert_eq!(sizes, [100, 100, 50]);
        }
    }
}
