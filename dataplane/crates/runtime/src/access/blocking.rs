//! A server with a thread for each client: its accept loop, and its connections with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use sluice_base::sys::clock;

use super::tls::{TlsServer, TlsSession};
use crate::access::clients::{Admitted, Connections};

/// Time limit for a complete request, and for a client that reads nothing of its answer.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Time limit of one write. A write that has sent a part reports it only then (socket(7), `SO_SNDTIMEO`).
const WRITE_TIME: Duration = Duration::from_millis(500);
const READ_BYTES: usize = 4 << 10;
/// Most bytes that are read and dropped at the end: more than the largest request.
const UNREAD_BYTES_MAX: usize = 4 << 20;
/// Time limit for these bytes.
const UNREAD_TIME: Duration = Duration::from_millis(500);
/// The pause after a connection could not be accepted.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The parts in which the servers differ.
pub trait Service: Send + Sync + 'static {
    /// Names a client in the log.
    const CLIENT: &'static str;
    /// A client is disconnected when it is 30 s behind a reader of this speed.
    const BYTES_PER_SECOND_MIN: u32 = 1;

    /// The name and the stack of a client's thread.
    fn thread() -> thread::Builder;

    /// `None`: plain connections.
    fn tls(&self) -> Option<&TlsServer>;

    /// Whether the accept loop ends. Shut the listener down to wake the loop.
    fn is_stopped(&self) -> bool {
        false
    }

    /// Answers one client. An error means that the client has left, or was silent for too long.
    fn serve(&self, connection: BlockingConnection) -> io::Result<()>;
}

/// Starts a thread for each client, until the service is stopped.
pub fn accept_clients<S: Service>(listener: &TcpListener, connections: &Arc<Connections>, service: &Arc<S>) {
    while !service.is_stopped() {
        let Ok((stream, _)) = listener.accept() else {
            // The client has already left, or there is no free descriptor.
            connections.close_silent();
            clock::sleep(RETRY_AFTER);
            continue;
        };
        let (admitted, service) = (connections.admit(stream), Arc::clone(service));
        let serve =
            move || service.serve(BlockingConnection::accept(admitted, service.tls(), S::BYTES_PER_SECOND_MIN)?);
        if let Err(error) = S::thread().spawn(serve) {
            sluice_base::log::warn!("a {} was disconnected: cannot start a thread: {error}", S::CLIENT);
        }
    }
}

pub struct BlockingConnection {
    pub admitted: Admitted,
    tls: Option<TlsSession>,
    cipher: Vec<u8>,
    patience: Patience,
}

/// How long writes may still wait for a client. Each byte that it takes gives some time back.
struct Patience {
    left: Duration,
    bytes_per_second_min: u32,
}

impl Patience {
    /// Counts a write. Returns whether time is left.
    fn note(&mut self, bytes: usize, took: Duration) -> bool {
        let earned = Duration::from_secs(bytes as u64) / self.bytes_per_second_min;
        self.left = (self.left + earned).saturating_sub(took).min(SILENCE_MAX);
        !self.left.is_zero()
    }

    fn write_all(&mut self, mut stream: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let begun = clock::monotonic_ns();
            let count = match stream.write(bytes) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => 0,
                written => written?,
            };
            bytes = &bytes[count..];
            // A longer time is not the client's fault: this thread had no CPU.
            let took = Duration::from_nanos((clock::monotonic_ns() - begun).unsigned_abs()).min(2 * WRITE_TIME);
            if !self.note(count, took) {
                sluice_base::log::warn!(client = %stream.peer_addr()?, "a client was disconnected: it reads its answer too slowly");
                return Err(ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    }
}

impl BlockingConnection {
    fn accept(
        admitted: Admitted,
        tls: Option<&TlsServer>,
        bytes_per_second_min: u32,
    ) -> io::Result<BlockingConnection> {
        let stream = admitted.stream();
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        stream.set_write_timeout(Some(WRITE_TIME))?;
        let tls = tls.cloned().map(|mut tls| tls.session()).transpose().map_err(io::Error::other)?;
        Ok(BlockingConnection {
            admitted,
            tls,
            cipher: Vec::new(),
            patience: Patience { left: SILENCE_MAX, bytes_per_second_min },
        })
    }

    /// Appends what the client has sent; returns `false` at its end.
    pub(crate) fn receive(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        let mut bytes = [0; READ_BYTES];
        let count = self.admitted.stream().read(&mut bytes)?;
        let Some(tls) = &mut self.tls else {
            out.extend_from_slice(&bytes[..count]);
            return Ok(count > 0);
        };
        let taken = tls.on_bytes(&bytes[..count]);
        tls.read_plain(out);
        self.cipher.clear();
        tls.take_cipher(&mut self.cipher);
        self.patience.write_all(self.admitted.stream(), &self.cipher)?;
        taken.map_err(io::Error::other)?;
        Ok(count > 0)
    }

    pub fn send(&mut self, plain: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.patience.write_all(self.admitted.stream(), plain) };
        self.cipher.clear();
        tls.encrypt(plain, &mut self.cipher).map_err(io::Error::other)?;
        self.patience.write_all(self.admitted.stream(), &self.cipher)
    }

    /// Says that nothing more comes, and reads what the client still sends: else it could lose the end of its answer.
    pub fn end(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            tls.close();
            self.cipher.clear();
            tls.take_cipher(&mut self.cipher);
            self.patience.write_all(self.admitted.stream(), &self.cipher)?;
        }
        self.admitted.stream().shutdown(Shutdown::Write)?;
        self.admitted.stream().set_read_timeout(Some(UNREAD_TIME))?;
        let (mut bytes, begun) = ([0; READ_BYTES], clock::monotonic_ns());
        for _ in 0..UNREAD_BYTES_MAX / READ_BYTES {
            match self.admitted.stream().read(&mut bytes) {
                Ok(0) => break,
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => break,
                read => drop(read?),
            }
            if clock::monotonic_ns() - begun > UNREAD_TIME.as_nanos() as i64 {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reader_has_30_seconds_whatever_it_read_before() {
        for (bytes_per_second, end) in [(0, Some(30)), (1 << 10, Some(31)), (16 << 10, Some(60)), (32 << 10, None)] {
            let mut patience = Patience { left: SILENCE_MAX, bytes_per_second_min: 32 << 10 };
            assert!(patience.note(1 << 30, Duration::ZERO));
            assert_eq!((1..1_000).find(|_| !patience.note(bytes_per_second, Duration::from_secs(1))), end);
        }
    }
}
