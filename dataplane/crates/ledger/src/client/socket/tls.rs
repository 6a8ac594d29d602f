//! TLS for a client, without a socket: encrypts and decrypts bytes.
//!
//! The client trusts the system's certificate authorities, and those of an additional file. Without the feature `ledger-tls` no
//! session can be created, and the error names the feature.

use std::path::{Path, PathBuf};

/// Why a TLS session cannot begin or continue.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// This build has no TLS.
    #[error(
        "this program was built without TLS: build it with the feature \"ledger-tls\", or use ws:// with a local TLS proxy"
    )]
    Missing,
    /// A wrong file of certificate authorities.
    #[error("{}: {what}: it must be a PEM file with one or more certificates", path.display())]
    Authority {
        /// The file.
        path: PathBuf,
        /// The error.
        what: String,
    },
    /// The system has no certificate authorities.
    #[error("the system has no certificate authorities ({what}): install ca-certificates, or name a file (--ca)")]
    NoRoots {
        /// The error.
        what: String,
    },
    /// A host that is neither a name nor an address.
    #[error("{host:?} is not a valid host name or address")]
    Host {
        /// The host.
        host: String,
    },
    /// An error of the session, such as an untrusted certificate.
    #[error("TLS: {0}")]
    Session(String),
}

#[cfg(feature = "ledger-tls")]
pub use with::{ClientTls, TlsSession};
#[cfg(not(feature = "ledger-tls"))]
pub use without::{ClientTls, TlsSession};

#[cfg(feature = "ledger-tls")]
mod with {
    use std::fs::File;
    use std::io::{self, BufRead, Read, Write};
    use std::sync::Arc;

    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, ServerName};
    use rustls::{CertificateError, ClientConfig, ClientConnection, Error, InvalidMessage, RootCertStore};
    use sluice_base::text_file;

    use super::{Path, TlsError};

    const UNTRUSTED: &str =
        "no trusted authority has signed the server's certificate: name its authority (--ca, upstream_ca)";
    /// Longest file of authorities. Debian's, with all public ones, has about 200 KiB.
    const FILE_BYTES_MAX: u64 = 16 << 20;

    /// The trusted certificate authorities. Clones share them.
    #[derive(Clone, Debug)]
    pub struct ClientTls(Arc<ClientConfig>);

    impl ClientTls {
        /// Trusts the system's roots and the authorities in the PEM file `authorities`.
        ///
        /// # Errors
        /// A wrong file, or no certificate authority.
        pub fn new(authorities: Option<&Path>) -> Result<ClientTls, TlsError> {
            let mut roots = RootCertStore::empty();
            let native = rustls_native_certs::load_native_certs();
            roots.add_parsable_certificates(native.certs);
            if let Some(path) = authorities {
                add_authorities(&mut roots, path)?;
            }
            if roots.is_empty() {
                let what = native.errors.first().map_or("none was found".into(), ToString::to_string);
                return Err(TlsError::NoRoots { what });
            }
            ClientTls::with_roots(roots)
        }

        /// Trusts no server. It is for an HTTP client that needs a configuration also for `http://`.
        pub fn without_authorities() -> Result<ClientTls, TlsError> {
            ClientTls::with_roots(RootCertStore::empty())
        }

        /// For another HTTP client.
        pub fn config(&self) -> ClientConfig {
            ClientConfig::clone(&self.0)
        }

        /// Explains an error of that client, if it is one of TLS.
        pub fn explain(error: &(dyn std::error::Error + 'static)) -> Option<String> {
            // The `source` of an I/O error skips the error that it wraps.
            match error.downcast_ref::<io::Error>() {
                Some(error) => ClientTls::explain(error.get_ref()?),
                None => Some(format!("TLS: {}", explained(error.downcast_ref()?, "http"))),
            }
        }

        fn with_roots(roots: RootCertStore) -> Result<ClientTls, TlsError> {
            // Name the provider: another library of the program may set another default.
            #[expect(
                deprecated,
                reason = "ring has no post-quantum key exchange, but the alternative is a large C library"
            )]
            let provider = Arc::new(rustls::crypto::ring::default_provider());
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(|error| TlsError::Session(error.to_string()))?
                .with_root_certificates(roots)
                .with_no_client_auth();
            Ok(ClientTls(Arc::new(config)))
        }

        /// A session with the server at `host`.
        ///
        /// # Errors
        /// A host that is neither a name nor an address.
        pub fn session(&self, host: &str) -> Result<TlsSession, TlsError> {
            let name = ServerName::try_from(host.to_string()).map_err(|_| TlsError::Host { host: host.into() })?;
            let connection = ClientConnection::new(self.0.clone(), name);
            connection.map(|connection| TlsSession(Box::new(connection))).map_err(broken)
        }
    }

    fn add_authorities(roots: &mut RootCertStore, path: &Path) -> Result<(), TlsError> {
        let wrong = |what: String| TlsError::Authority { path: path.into(), what };
        let before = roots.len();
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| wrong(error.to_string()))? as u64 > FILE_BYTES_MAX {
            return Err(wrong("it is longer than 16 MiB".into()));
        }

        let text = text_file::decode(&bytes).pem();
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
            // Errors of this parser quote the file's lines, which can have a key.
            let certificate = certificate.map_err(|_| wrong("it is not valid PEM; check its line breaks".into()))?;
            roots.add(certificate).map_err(|error| wrong(error.to_string()))?;
        }
        if roots.len() == before { Err(wrong("it has no certificate".into())) } else { Ok(()) }
    }

    fn broken(error: rustls::Error) -> TlsError {
        TlsError::Session(explained(&error, "ws"))
    }

    /// `scheme` is that of the protocol without TLS.
    fn explained(error: &Error, scheme: &str) -> String {
        match error {
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
                format!("the server answers without TLS: write {scheme}:// instead of {scheme}s://")
            }
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                format!("{UNTRUSTED}. If you have, add the intermediate certificates to the server's file")
            }
            Error::InvalidCertificate(CertificateError::BadSignature) => {
                format!("{UNTRUSTED}. If a certificate was renewed, both ends must have the new one")
            }
            Error::InvalidCertificate(
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            ) => "sluice cannot verify the signature in the server's certificate: sign it with Ed25519, or with SHA-256 or \
                  SHA-384 and a key of RSA, P-256 or P-384".into(),
            Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
                "the server's certificate expired: renew it, or correct this host's clock".into()
            }
            // rustls has no type for this error of its verifier.
            Error::InvalidCertificate(CertificateError::Other(other))
                if format!("{other:?}").contains("CaUsedAsEndEntity") =>
            {
                "the server's certificate is for an authority (CA:TRUE), not for a server: create it with CA:FALSE, \
                 as openssl does with -addext basicConstraints=critical,CA:FALSE"
                    .into()
            }
            error => error.to_string(),
        }
    }

    /// The session of one connection.
    #[derive(Debug)]
    pub struct TlsSession(Box<ClientConnection>);

    impl TlsSession {
        /// The session as a stream that blocks.
        pub(crate) fn over(self, stream: impl Read + Write) -> impl Read + Write {
            rustls::StreamOwned::new(*self.0, stream)
        }

        /// Takes received bytes. `plain` gets the decrypted data in parts.
        ///
        /// # Errors
        /// The session has ended. [`TlsSession::take_cipher`] may still return an alert for the server.
        pub fn on_cipher(&mut self, mut bytes: &[u8], mut plain: impl FnMut(&[u8])) -> Result<(), TlsError> {
            while !bytes.is_empty() {
                let io = |error: std::io::Error| TlsError::Session(error.to_string());
                let taken = self.0.read_tls(&mut bytes).map_err(io)?;
                self.0.process_new_packets().map_err(broken)?;
                let mut reader = self.0.reader();
                while let Ok(part) = reader.fill_buf()
                    && !part.is_empty()
                {
                    plain(part);
                    let taken = part.len();
                    reader.consume(taken);
                }
                if taken == 0 {
                    break;
                }
            }
            Ok(())
        }

        /// Encrypts `bytes`, to send them after the handshake.
        ///
        /// # Errors
        /// Too many bytes are unsent.
        pub fn write_plain(&mut self, bytes: &[u8]) -> Result<(), TlsError> {
            self.0.writer().write_all(bytes).map_err(|error| TlsError::Session(error.to_string()))
        }

        /// Appends the encrypted bytes to `out`.
        pub fn take_cipher(&mut self, out: &mut Vec<u8>) {
            while self.0.wants_write() {
                // Writing to memory does not fail.
                if !matches!(self.0.write_tls(out), Ok(1..)) {
                    return;
                }
            }
        }

        /// Tells the server that no more data comes (close_notify).
        pub fn close(&mut self) {
            self.0.send_close_notify();
        }
    }
}

#[cfg(not(feature = "ledger-tls"))]
mod without {
    use std::convert::Infallible;

    use super::{Path, TlsError};

    /// No value exists.
    #[derive(Clone, Debug)]
    pub struct ClientTls(Infallible);

    impl ClientTls {
        /// Always an error.
        ///
        /// # Errors
        /// Always.
        pub fn new(_authorities: Option<&Path>) -> Result<ClientTls, TlsError> {
            Err(TlsError::Missing)
        }

        /// Never called.
        ///
        /// # Errors
        /// Never.
        pub fn session(&self, _host: &str) -> Result<TlsSession, TlsError> {
            match self.0 {}
        }
    }

    /// No value exists.
    #[derive(Debug)]
    pub struct TlsSession(Infallible);

    impl TlsSession {
        /// Never called.
        pub(crate) fn over<Stream>(self, _stream: Stream) -> Stream {
            match self.0 {}
        }

        /// Never called.
        ///
        /// # Errors
        /// Never.
        pub fn on_cipher(&mut self, _bytes: &[u8], _plain: impl FnMut(&[u8])) -> Result<(), TlsError> {
            match self.0 {}
        }

        /// Never called.
        ///
        /// # Errors
        /// Never.
        pub fn write_plain(&mut self, _bytes: &[u8]) -> Result<(), TlsError> {
            match self.0 {}
        }

        /// Never called.
        pub fn take_cipher(&mut self, _out: &mut Vec<u8>) {
            match self.0 {}
        }

        /// Never called.
        pub fn close(&mut self) {
            match self.0 {}
        }
    }
}
