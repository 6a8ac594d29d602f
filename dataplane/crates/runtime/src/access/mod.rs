//! Who may connect to a server: its certificate with the key, and its tokens. SIGHUP reads these files again.
//! `clients` limits their number, `blocking` accepts them, and `requests` reads their HTTP requests.
//!
//! Never does: quote a key or a token in a message.

use std::path::Path;

use sluice_base::sys::file::open_to_all;
use sluice_base::units::quoted_path;

#[cfg(feature = "ledger-tls")]
use self::tls::{TlsLoadError, TlsServer};
use self::tokens::{Tokens, TokensError};
use crate::config::AccessKeys;

#[cfg(feature = "cli")]
pub mod blocking;
pub mod clients;
#[cfg(feature = "cli")]
pub mod requests;
#[cfg(feature = "ledger-tls")]
pub mod tls;
pub mod tokens;

/// Why a part cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The tokens.
    #[error(transparent)]
    Tokens(#[from] TokensError),
    /// The certificate or its key.
    #[cfg(feature = "ledger-tls")]
    #[error(transparent)]
    Tls(#[from] TlsLoadError),
    /// This build has no TLS.
    #[error("cert is given, but this build has no TLS: build it with the feature ledger-tls, or remove cert and key")]
    NoTls,
}

impl ReloadError {
    /// The configuration's key for this part.
    pub fn key(&self) -> &'static str {
        match self {
            ReloadError::Tokens(_) => "tokens",
            #[cfg(feature = "ledger-tls")]
            ReloadError::Tls(TlsLoadError::Key { .. } | TlsLoadError::Read { what: "key", .. }) => "key",
            #[cfg(feature = "ledger-tls")]
            ReloadError::Tls(_) => "cert",
            ReloadError::NoTls => "cert",
        }
    }
}

/// See the module's documentation. Clones share the same values.
#[derive(Clone, Default)]
pub struct Access {
    /// `None`: plain connections.
    #[cfg(feature = "ledger-tls")]
    pub tls: Option<TlsServer>,
    /// `None`: every client may connect.
    pub tokens: Option<Tokens>,
}

impl Access {
    /// Reads the files. [`AccessKeys::check`] says whether they are enough for an address.
    pub fn load(keys: &AccessKeys<'_>) -> Result<Access, Vec<ReloadError>> {
        let mut access = Access::default();
        let mut errors = Vec::new();
        if let (Some(cert), Some(key)) = (keys.cert, keys.key) {
            #[cfg(feature = "ledger-tls")]
            match TlsServer::load(cert, key) {
                Ok(tls) => access.tls = Some(tls),
                Err(error) => errors.push(error.into()),
            }
            #[cfg(not(feature = "ledger-tls"))]
            {
                let _ = (cert, key);
                errors.push(ReloadError::NoTls);
            }
        }
        match keys.tokens.map(Tokens::load) {
            Some(Ok(tokens)) => access.tokens = Some(tokens),
            Some(Err(error)) => errors.push(error.into()),
            None => {}
        }
        if errors.is_empty() { Ok(access) } else { Err(errors) }
    }

    /// Reads everything again, and logs each result. A part that cannot be read stays as it was.
    pub fn reload(&self) {
        #[cfg(feature = "ledger-tls")]
        if let Some(tls) = &self.tls {
            match tls.reload() {
                Ok(()) => {
                    sluice_base::log::info!(cert = %tls.cert().display(), "certificate read again, for new connections")
                }
                Err(error) => sluice_base::log::error!("{error}; the old certificate stays in use"),
            }
        }
        if let Some(tokens) = &self.tokens {
            match tokens.reload() {
                Ok(count @ 1..) => {
                    sluice_base::log::info!(tokens = %tokens.path().display(), count, "tokens read again, for new connections");
                }
                _ => sluice_base::log::error!("{}", tokens.problem().unwrap_or_default()),
            }
        }
        self.warn();
    }

    /// What is wrong with the tokens and the certificate in use.
    pub fn problems(&self) -> Vec<String> {
        let problems = self.tokens.iter().filter_map(Tokens::problem);
        #[cfg(feature = "ledger-tls")]
        let problems = problems.chain(self.tls.iter().filter_map(TlsServer::problem));
        problems.collect()
    }

    /// Warns of secrets that every user of the host may read or write, of quotes in tokens, and of a certificate's dates.
    pub fn warn(&self) {
        #[cfg(feature = "ledger-tls")]
        if let Some(warning) = self.tls.as_ref().and_then(|tls| tls::validity::warning_now(tls.cert())) {
            sluice_base::log::warn!("cert {warning}");
        }
        for warning in self.warnings() {
            sluice_base::log::warn!("{warning}");
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        #[cfg(feature = "ledger-tls")]
        let key = self.tls.as_ref().map(TlsServer::key);
        #[cfg(not(feature = "ledger-tls"))]
        let key: Option<&Path> = None;
        let tokens = self.tokens.as_ref().map(Tokens::path);
        let secrets = [("key", key), ("tokens", tokens)];
        let warning_of = |(what, path): (&str, Option<&Path>)| Some(format!("{what} {}", open_secret(path?)?));
        let punctuation = tokens.and_then(tokens::punctuation).map(|what| format!("tokens {what}"));
        secrets.into_iter().filter_map(warning_of).chain(punctuation).collect()
    }
}

/// A warning if every user of the host may read or write a secret's file.
pub fn open_secret(path: &Path) -> Option<String> {
    let mode = open_to_all(path)?;
    let word = quoted_path(path);
    let path = path.display();
    Some(format!("\"{path}\": has mode {mode:03o}: every user of this host may use it; chmod 600 {word}"))
}
