//! One connection of the blocking client: a non-blocking socket, with or without TLS, for a [`Connection`].

pub mod tls;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use sluice_base::sys::clock::{self, time_left};
use sluice_base::sys::net::tcp;
use sluice_base::sys::poll::{self, PollEvents};

use super::connection::Connection;
use super::socket::tls::{ClientTls, TlsError, TlsSession};
use super::url::Url;

/// A connection without any answer for this long, also not to probes, is lost. Silence alone shows nothing: a server sends no bytes
/// while its source is silent.
const DEAD_AFTER: Duration = Duration::from_secs(30);
/// Bytes of one read with TLS. Without TLS the connection has the buffer.
const CIPHER_BYTES: usize = 256 << 10;
/// A client sends a few hundred bytes. A connection that does not take them in this time is lost.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);

/// Why a connection failed or ended.
#[derive(Debug)]
pub(crate) enum SocketError {
    Io(io::Error),
    Tls(TlsError),
}

impl From<io::Error> for SocketError {
    fn from(error: io::Error) -> SocketError {
        SocketError::Io(error)
    }
}

impl From<TlsError> for SocketError {
    fn from(error: TlsError) -> SocketError {
        SocketError::Tls(error)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SocketRead {
    Bytes,
    Nothing,
    End,
}

pub(crate) struct Socket {
    stream: TcpStream,
    tls: Option<TlsSession>,
    /// Encrypted bytes to read or to send. The buffer is used again.
    cipher: Vec<u8>,
    /// Fewest bytes that end a wait.
    low_water: usize,
    /// When the connection was begun.
    pub(crate) since_ns: i64,
}

impl Socket {
    /// Tries each address of the host until one answers.
    pub(crate) fn dial(url: &Url, tls: Option<&ClientTls>, deadline_ns: i64) -> Result<Socket, SocketError> {
        let tls = tls.map(|tls| tls.session(&url.host)).transpose()?;
        let stream = tcp::dial((url.host.as_str(), url.port), deadline_ns)?;
        tcp::tune(stream.as_fd(), DEAD_AFTER)?;
        stream.set_nonblocking(true)?;
        Ok(Socket { stream, tls, cipher: Vec::new(), low_water: 1, since_ns: clock::monotonic_ns() })
    }

    /// A second handle of the socket, to end it from another thread.
    pub(crate) fn handle(&self) -> io::Result<TcpStream> {
        self.stream.try_clone()
    }

    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Moves the received bytes to `line`. Never waits.
    pub(crate) fn read(&mut self, line: &mut Connection) -> Result<SocketRead, SocketError> {
        let Some(tls) = &mut self.tls else {
            let got = judge(self.stream.read(line.space()))?;
            if let RawRead::Bytes(bytes) = got {
                line.filled(bytes);
            }
            return Ok(got.into());
        };
        self.cipher.resize(CIPHER_BYTES, 0);
        let got = judge(self.stream.read(&mut self.cipher))?;
        if let RawRead::Bytes(bytes) = got {
            tls.on_cipher(&self.cipher[..bytes], |plain| line.feed(plain))?;
        }
        Ok(got.into())
    }

    /// Sends the output of `line` and of TLS. Waits a limited time while the socket takes no bytes.
    pub(crate) fn flush(&mut self, line: &mut Connection) -> Result<(), SocketError> {
        let Some(tls) = &mut self.tls else {
            if line.output().is_empty() {
                return Ok(());
            }
            let written = write_all(&mut self.stream, line.output());
            line.sent(line.output().len());
            return Ok(written?);
        };
        let said = line.output().len();
        tls.write_plain(line.output())?;
        line.sent(said);
        self.cipher.clear();
        tls.take_cipher(&mut self.cipher);
        Ok(write_all(&mut self.stream, &self.cipher)?)
    }

    /// The next waits end only with this many bytes. With TLS any byte ends them: its content is not known before it is decrypted.
    pub(crate) fn wake_from(&mut self, bytes: usize) -> io::Result<()> {
        let bytes = if self.tls.is_some() { 1 } else { bytes.max(1) };
        if bytes != self.low_water {
            poll::readable_from(self.stream.as_fd(), bytes)?;
            self.low_water = bytes;
        }
        Ok(())
    }

    /// Sends a close, and waits until the deadline for the server's close. An error does not matter here.
    pub(crate) fn leave(mut self, line: &mut Connection, deadline_ns: i64) {
        if let Some(tls) = &mut self.tls {
            tls.close();
        }
        let _ = self.flush(line);
        let _ = self.stream.shutdown(Shutdown::Write);
        let _ = self.wake_from(1);
        let mut rest = [0; 4096];
        loop {
            match judge(self.stream.read(&mut rest)) {
                Ok(RawRead::Bytes(_)) => {}
                Ok(RawRead::Nothing) => {
                    let Ok(left) = time_left(deadline_ns) else { return };
                    if poll::wait([(self.stream.as_fd(), PollEvents::Readable)], Some(left)).is_err() {
                        return;
                    }
                }
                Ok(RawRead::End) | Err(_) => return,
            }
        }
    }
}

#[derive(Clone, Copy)]
enum RawRead {
    Bytes(usize),
    Nothing,
    End,
}

impl From<RawRead> for SocketRead {
    fn from(read: RawRead) -> SocketRead {
        match read {
            RawRead::Bytes(_) => SocketRead::Bytes,
            RawRead::Nothing => SocketRead::Nothing,
            RawRead::End => SocketRead::End,
        }
    }
}

fn judge(read: io::Result<usize>) -> io::Result<RawRead> {
    match read {
        Ok(0) => Ok(RawRead::End),
        Ok(bytes) => Ok(RawRead::Bytes(bytes)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(RawRead::Nothing),
        Err(error) => Err(error),
    }
}

fn write_all(stream: &mut TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    let deadline_ns = clock::monotonic_ns().saturating_add(nanos(WRITE_TIME_MAX));
    while !bytes.is_empty() {
        match stream.write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                poll::wait([(stream.as_fd(), PollEvents::Writable)], Some(time_left(deadline_ns)?))?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(crate) fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX / 2)
}
