//! TLS for the server, without I/O.
//!
//! A session takes received bytes and returns the bytes to send. It owns no socket and never waits. It uses the
//! unbuffered interface of rustls, which encrypts a chunk directly into the buffer that is sent. The owner of the
//! connection limits its time; the session limits the bytes of a handshake.
//!
//! The kernel's TLS is not used: the kernel would have to return every key update and alert. Encryption here costs 1.4 ms for a ledger
//! of 14.5 MiB (AES-GCM at 10 GiB/s).

pub mod validity;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, UnbufferedServerConnection};
use rustls::sign::CertifiedKey;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use rustls::{ServerConfig, version};
use sluice_base::sync::latest::Latest;
use sluice_base::sys::file::{SmallFileError, read_small};
use sluice_base::text_file;

/// Largest file of certificates or of a key. A chain of ten with keys of 4,096 bits is below 32 KiB.
pub const FILE_BYTES_MAX: u64 = 1 << 20;
/// Most bytes of a client's handshake. Its first message has a few hundred, below 2 KiB with a post-quantum key share,
/// and there is no client certificate.
pub const HANDSHAKE_BYTES_MAX: usize = 32 << 10;
/// Most bytes that wait for the rest of a record or a handshake. A record has up to 2^14 + 2,048 bytes and a header (RFC 5246, 6.2.3).
const INBOX_BYTES_MAX: usize = HANDSHAKE_BYTES_MAX;
/// Bytes that each buffer of an idle session may keep.
const KEPT_BYTES_MAX: usize = 4 << 10;
/// Payload of a record at most (RFC 8446, 5.1).
const RECORD_PAYLOAD: usize = 1 << 14;
/// Most bytes of a record without its payload: header 5, nonce 8 (TLS 1.2), content type 1 (TLS 1.3), tag 16.
const RECORD_OVERHEAD: usize = 5 + 8 + 1 + 16;
/// The first byte of a handshake record (RFC 8446, 5.1). A client that begins with another one does not speak TLS.
const HANDSHAKE: u8 = 22;
/// Most records that rustls may still send after an error: a flight of the handshake, and the alert.
const LAST_WORDS_MAX: usize = 16;
/// Most steps of rustls in one call. Each one takes a record or returns one, and an inbox has room for as many headers.
const TURNS_MAX: usize = INBOX_BYTES_MAX / 5 + 64;

/// Why a certificate and its key cannot be used. No message has a part of the key.
#[derive(Debug, thiserror::Error)]
pub enum TlsLoadError {
    /// A file cannot be read.
    #[error("{what} \"{path}\": {error}")]
    Read {
        /// `cert` or `key`.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        error: SmallFileError,
    },
    /// No certificate, or a broken one.
    #[error(
        "cert \"{path}\": {what}: it must have the server's certificate in PEM, then the certificates that signed it"
    )]
    Certificate {
        /// The file.
        path: PathBuf,
        /// The error.
        what: String,
    },
    /// The file holds no private key.
    #[error("key \"{path}\": has no private key in PEM (PKCS #8, PKCS #1 or SEC 1, not encrypted)")]
    Key {
        /// The file.
        path: PathBuf,
    },
    /// The certificate does not match the key, or their kind is not supported.
    #[error(
        "cert \"{cert}\" with key \"{key}\": {error}: both must be of one pair, RSA, ECDSA (P-256, P-384) or Ed25519"
    )]
    Pair {
        /// The certificates' file.
        cert: PathBuf,
        /// The key's.
        key: PathBuf,
        /// Why.
        error: rustls::Error,
    },
    /// No random numbers for session tickets.
    #[error("keys for session tickets: {0}")]
    Tickets(rustls::Error),
}

/// Why a session has ended.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The client does not speak TLS.
    #[error("the client does not speak TLS (its first byte is {0:#04x}): it must connect to wss://")]
    NotTls(u8),
    /// The handshake does not end.
    #[error("a handshake of more than {HANDSHAKE_BYTES_MAX} bytes")]
    HandshakeTooLong,
    /// A record or message that is longer than the limit.
    #[error("a message of more than {INBOX_BYTES_MAX} bytes")]
    MessageTooLong,
    /// The handshake is not done: nothing can be sent yet.
    #[error("nothing can be sent before the handshake is done")]
    Handshaking,
    /// The session has ended before, with an error or by the server.
    #[error("the session is over")]
    Over,
    /// An error of rustls.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// A certificate and its key. Clones share them: after a reload, new sessions of all clones have the new pair.
#[derive(Clone)]
pub struct TlsServer {
    cert: PathBuf,
    key: PathBuf,
    latest: Latest<Loaded>,
}

/// The content of the two files.
struct Loaded {
    config: Arc<ServerConfig>,
    expiry: Option<SystemTime>,
}

impl TlsServer {
    /// Reads the certificate chain and its key, both PEM.
    ///
    /// # Errors
    /// See [`TlsLoadError`].
    pub fn load(cert: &Path, key: &Path) -> Result<TlsServer, TlsLoadError> {
        let latest = Latest::new(server_config(cert, key)?);
        Ok(TlsServer { cert: cert.to_path_buf(), key: key.to_path_buf(), latest })
    }

    /// Reads both files again. New sessions have the new pair; old ones continue.
    ///
    /// # Errors
    /// See [`TlsLoadError`]; the old pair stays.
    pub fn reload(&self) -> Result<(), TlsLoadError> {
        self.latest.set(server_config(&self.cert, &self.key)?);
        Ok(())
    }

    /// The file of certificates.
    pub fn cert(&self) -> &Path {
        &self.cert
    }

    /// When the first certificate of the chain in use expires, in seconds since the Unix epoch.
    pub fn expiry_seconds(&self) -> Option<u64> {
        Some(self.latest.clone().look().expiry?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
    }

    /// Why clients refuse the certificate in use. Its file may be renewed already.
    pub(super) fn problem(&self) -> Option<String> {
        let expiry = self.latest.clone().look().expiry.filter(|expiry| *expiry < validity::now())?;
        let expiry = humantime::format_rfc3339_seconds(expiry);
        Some(format!("the certificate from \"{}\" expired at {expiry}, so clients refuse it", self.cert.display()))
    }

    /// The file of the key.
    pub fn key(&self) -> &Path {
        &self.key
    }

    /// A session for a new connection.
    ///
    /// # Errors
    /// Errors of rustls; none is known.
    pub fn session(&mut self) -> Result<TlsSession, TlsError> {
        let connection = UnbufferedServerConnection::new(Arc::clone(&self.latest.look().config))?;
        Ok(TlsSession {
            connection,
            inbox: Vec::new(),
            plain: Vec::new(),
            cipher: Vec::new(),
            handshake_bytes: 0,
            ready: false,
            peer_closed: false,
            over: false,
        })
    }
}

fn read_pem(path: &Path) -> Result<Vec<u8>, SmallFileError> {
    Ok(text_file::decode(&read_small(path, FILE_BYTES_MAX)?).pem().into_bytes())
}

fn server_config(cert: &Path, key: &Path) -> Result<Loaded, TlsLoadError> {
    let read = |what, path: &Path| {
        read_pem(path).map_err(|error| TlsLoadError::Read { what, path: path.to_path_buf(), error })
    };
    let wrong = |what: String| TlsLoadError::Certificate { path: cert.to_path_buf(), what };
    // Errors of this parser quote the file's lines, and both files can have the key.
    let chain = CertificateDer::pem_slice_iter(&read("cert", cert)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| wrong("is not valid PEM; check its line breaks".into()))?;
    if chain.is_empty() {
        return Err(wrong("has no certificate".into()));
    }
    if validity::is_version_1(&chain[0]) {
        return Err(wrong(
            "its first certificate has version 1; create it with a subjectAltName, which gives version 3".into(),
        ));
    }

    let pair_key =
        PrivateKeyDer::from_pem_slice(&read("key", key)?).map_err(|_| TlsLoadError::Key { path: key.to_path_buf() })?;
    let has_key = |certificate: &CertificateDer<'static>| {
        CertifiedKey::from_der(vec![certificate.clone()], pair_key.clone_key(), &provider()).is_ok()
    };
    if let Some(index @ 1..) = chain.iter().position(has_key) {
        return Err(wrong(format!(
            "has the wrong order or the wrong key, because the key belongs to certificate {}",
            index + 1
        )));
    }

    let expiry = chain.iter().filter_map(|certificate| Some(validity::validity(certificate)?.to)).min();
    let pair = |error| TlsLoadError::Pair { cert: cert.to_path_buf(), key: key.to_path_buf(), error };
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])
        .map_err(pair)?
        .with_no_client_auth()
        .with_single_cert(chain, pair_key)
        .map_err(pair)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // A client's ticket holds everything for a fast second handshake: the server stores nothing.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = ring::Ticketer::new().map_err(TlsLoadError::Tickets)?;
    Ok(Loaded { config: Arc::new(config), expiry })
}

/// Data to send as soon as possible.
#[derive(Clone, Copy)]
enum Outgoing<'a> {
    Nothing,
    Data(&'a [u8]),
    Close,
}

/// How far one step of rustls came.
enum TlsProgress {
    /// Another step can follow.
    More,
    /// The data is sent, and rustls needs more bytes.
    Said,
    /// No data can be sent before more bytes come.
    Waits,
}

/// One connection's session.
pub struct TlsSession {
    connection: UnbufferedServerConnection,
    /// Received bytes of an incomplete record.
    inbox: Vec<u8>,
    /// Decrypted bytes that no one has taken yet.
    plain: Vec<u8>,
    /// Bytes to send: handshake, tickets, alerts.
    cipher: Vec<u8>,
    handshake_bytes: usize,
    ready: bool,
    peer_closed: bool,
    over: bool,
}

impl TlsSession {
    /// Takes received bytes. Call [`TlsSession::read_plain`] and [`TlsSession::take_cipher`] afterwards, also after an
    /// error: the client gets an alert.
    ///
    /// # Errors
    /// See [`TlsError`]: the session has ended, and [`TlsSession::take_cipher`] returns its last bytes.
    pub fn on_bytes(&mut self, mut bytes: &[u8]) -> Result<(), TlsError> {
        if self.over {
            return Err(TlsError::Over);
        }
        if let (0, Some(&first)) = (self.handshake_bytes, bytes.first())
            && first != HANDSHAKE
        {
            self.end();
            return Err(TlsError::NotTls(first));
        }
        while !bytes.is_empty() && !self.peer_closed {
            let count = bytes.len().min(INBOX_BYTES_MAX - self.inbox.len());
            let (now, later) = bytes.split_at(count);
            self.inbox.extend_from_slice(now);
            bytes = later;
            if let Err(error) = self.take_in(count) {
                self.last_word();
                self.end();
                return Err(error);
            }
        }
        shrink(&mut self.inbox);
        Ok(())
    }

    fn take_in(&mut self, count: usize) -> Result<(), TlsError> {
        if self.is_handshaking() {
            self.handshake_bytes = self.handshake_bytes.saturating_add(count);
        }
        self.advance()?;
        if self.is_handshaking() && self.handshake_bytes > HANDSHAKE_BYTES_MAX {
            return Err(TlsError::HandshakeTooLong);
        }
        if self.inbox.len() >= INBOX_BYTES_MAX {
            return Err(if self.is_handshaking() { TlsError::HandshakeTooLong } else { TlsError::MessageTooLong });
        }
        Ok(())
    }

    /// Handles the inbox until rustls needs more bytes.
    fn advance(&mut self) -> Result<(), TlsError> {
        let mut cipher = std::mem::take(&mut self.cipher);
        let turned = self.turn_while_more(Outgoing::Nothing, &mut cipher);
        self.cipher = cipher;
        turned.map(drop)
    }

    /// Makes steps until rustls waits. Appends TLS's own records to `out`, then `say`. Returns whether `say` could be sent.
    fn turn_while_more(&mut self, say: Outgoing<'_>, out: &mut Vec<u8>) -> Result<bool, TlsError> {
        let mut used = 0;
        let mut turned = Ok(TlsProgress::More);
        for _ in 0..TURNS_MAX {
            turned = self.turn(&mut used, say, out);
            if !matches!(turned, Ok(TlsProgress::More)) {
                break;
            }
        }
        // Once, and not for each record: there may be a thousand small ones.
        self.inbox.drain(..used);
        turned.map(|turn| matches!(turn, TlsProgress::Said))
    }

    fn turn(&mut self, used: &mut usize, say: Outgoing<'_>, out: &mut Vec<u8>) -> Result<TlsProgress, TlsError> {
        let left = self.inbox.len() - *used;
        let UnbufferedStatus { mut discard, state } = self.connection.process_tls_records(&mut self.inbox[*used..]);
        let state = match state {
            Ok(state) => state,
            Err(error) => {
                *used += discard.min(left);
                return Err(error.into());
            }
        };
        let turn = match state {
            ConnectionState::ReadTraffic(mut traffic) => {
                while let Some(record) = traffic.next_record() {
                    let record = record?;
                    discard += record.discard;
                    self.plain.extend_from_slice(record.payload);
                }
                TlsProgress::More
            }
            ConnectionState::EncodeTlsData(mut data) => {
                encode(out, |room| data.encode(room))?;
                TlsProgress::More
            }
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                TlsProgress::More
            }
            ConnectionState::WriteTraffic(mut traffic) => {
                self.ready = true;
                match say {
                    Outgoing::Nothing => {}
                    Outgoing::Data(plain) => {
                        append(out, cipher_bytes(plain.len()), |room| traffic.encrypt(plain, room))?
                    }
                    Outgoing::Close => append(out, cipher_bytes(2), |room| traffic.queue_close_notify(room))?,
                }
                TlsProgress::Said
            }
            // Comes once; the next step can send.
            ConnectionState::PeerClosed => {
                self.peer_closed = true;
                TlsProgress::More
            }
            // Early data is off. A state that a later rustls adds waits for more bytes.
            _ => TlsProgress::Waits,
        };
        *used += discard.min(left);
        Ok(turn)
    }

    /// After an error: fetches the client's alert from rustls. rustls panics if it finds the same error twice. So it must not get the
    /// received bytes again, and must have data to send.
    fn last_word(&mut self) {
        for _ in 0..LAST_WORDS_MAX {
            if !self.connection.wants_write() {
                return;
            }
            let UnbufferedStatus { state, .. } = self.connection.process_tls_records(&mut []);
            match state {
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    if encode(&mut self.cipher, |room| data.encode(room)).is_err() {
                        return;
                    }
                }
                // Data that came before the error is complete.
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(Ok(record)) = traffic.next_record() {
                        self.plain.extend_from_slice(record.payload);
                    }
                }
                _ => return,
            }
        }
    }

    fn end(&mut self) {
        self.over = true;
        self.inbox = Vec::new();
    }

    /// Moves the decrypted bytes to the end of `out`; returns how many. Since the last call these are at most the
    /// received ones and [`HANDSHAKE_BYTES_MAX`].
    pub fn read_plain(&mut self, out: &mut Vec<u8>) -> usize {
        let count = self.plain.len();
        out.append(&mut self.plain);
        shrink(&mut self.plain);
        count
    }

    /// Encrypts `plain` to the end of `out`. Bytes that [`TlsSession::take_cipher`] would return come first.
    ///
    /// # Errors
    /// [`TlsError::Handshaking`], [`TlsError::Over`], or an error of rustls: then the session has ended.
    pub fn encrypt(&mut self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), TlsError> {
        if self.over {
            return Err(TlsError::Over);
        }
        if !self.ready {
            return Err(TlsError::Handshaking);
        }
        self.take_cipher(out);
        if plain.is_empty() {
            return Ok(());
        }
        match self.turn_while_more(Outgoing::Data(plain), out) {
            Ok(true) => Ok(()),
            Ok(false) => {
                self.end();
                Err(TlsError::Over)
            }
            Err(error) => {
                self.end();
                Err(error)
            }
        }
    }

    /// As [`TlsSession::encrypt`], for [`TlsSession::take_cipher`].
    ///
    /// # Errors
    /// As [`TlsSession::encrypt`].
    #[cfg(test)]
    pub fn write_plain(&mut self, plain: &[u8]) -> Result<(), TlsError> {
        let mut cipher = std::mem::take(&mut self.cipher);
        let encrypted = self.encrypt(plain, &mut cipher);
        cipher.append(&mut self.cipher);
        self.cipher = cipher;
        encrypted
    }

    /// Moves the bytes to send to the end of `out`; returns how many.
    pub fn take_cipher(&mut self, out: &mut Vec<u8>) -> usize {
        let count = self.cipher.len();
        out.append(&mut self.cipher);
        shrink(&mut self.cipher);
        count
    }

    /// Whether [`TlsSession::take_cipher`] has bytes.
    #[cfg(test)]
    pub fn wants_write(&self) -> bool {
        !self.cipher.is_empty()
    }

    /// Whether no data can be sent yet.
    pub fn is_handshaking(&self) -> bool {
        !self.ready
    }

    /// Whether the client has closed its half.
    pub fn peer_closed(&self) -> bool {
        self.peer_closed
    }

    /// Closes our half (close_notify), for [`TlsSession::take_cipher`]. Nothing can be sent or received afterwards.
    pub fn close(&mut self) {
        if self.over {
            return;
        }
        if self.ready {
            let mut cipher = std::mem::take(&mut self.cipher);
            let _ = self.turn_while_more(Outgoing::Close, &mut cipher);
            self.cipher = cipher;
        }
        self.end();
    }

    /// Bytes of its buffers, without those of rustls (about 2 KiB, which do not grow).
    #[cfg(test)]
    pub fn buffered_bytes(&self) -> usize {
        self.inbox.capacity() + self.plain.capacity() + self.cipher.capacity()
    }
}

/// Most bytes that `plain` bytes need as records.
fn cipher_bytes(plain: usize) -> usize {
    plain + plain.div_ceil(RECORD_PAYLOAD) * RECORD_OVERHEAD
}

/// As [`append`], for the records of a handshake.
fn encode(out: &mut Vec<u8>, mut write: impl FnMut(&mut [u8]) -> Result<usize, EncodeError>) -> Result<(), TlsError> {
    // The longest flight, with the certificates, returns how much it needs.
    append(out, 512, |room| {
        write(room).map_err(|error| match error {
            EncodeError::InsufficientSize(needs) => EncryptError::InsufficientSize(needs),
            EncodeError::AlreadyEncoded => EncryptError::EncryptExhausted,
        })
    })
}

/// Calls `write` with `room` bytes at the end of `out`, and again with more if it needs more.
fn append(
    out: &mut Vec<u8>,
    mut room: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>,
) -> Result<(), TlsError> {
    let before = out.len();
    for _ in 0..2 {
        out.resize(before + room, 0);
        match write(&mut out[before..]) {
            Ok(count) => {
                out.truncate(before + count);
                return Ok(());
            }
            // The answer to a key update comes before the data.
            Err(EncryptError::InsufficientSize(needs)) => room = needs.required_size,
            // These keys may encrypt no more.
            Err(EncryptError::EncryptExhausted) => break,
        }
    }
    out.truncate(before);
    Err(TlsError::Over)
}

/// Frees the memory of an empty buffer, except a small rest.
fn shrink(buffer: &mut Vec<u8>) {
    if buffer.is_empty() && buffer.capacity() > KEPT_BYTES_MAX {
        *buffer = Vec::new();
    }
}

/// The algorithms of TLS.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but the alternative is a large C library")]
pub(crate) fn provider() -> CryptoProvider {
    ring::default_provider()
}

#[cfg(test)]
mod tests;
