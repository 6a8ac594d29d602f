//! The rules for the keys that decide who may connect to a server.

use std::path::Path;

use crate::config::finding::{Finding, KeyNames};
use crate::config::listen::Listen;
use crate::config::listen::port::{Guard, Port};

/// The keys `cert`, `key`, `tokens` and `insecure` of a server.
pub struct AccessKeys<'a> {
    pub(crate) cert: Option<&'a Path>,
    pub(crate) key: Option<&'a Path>,
    pub(crate) tokens: Option<&'a Path>,
    pub(crate) insecure: bool,
}

impl AccessKeys<'_> {
    /// The errors for a server of this section at this address.
    pub fn check(&self, section: &str, listen: Listen, names: KeyNames) -> Vec<Finding> {
        let lacking = match (self.cert, self.key) {
            (Some(_), None) => Some(("key", "cert", "the certificate's key")),
            (None, Some(_)) => Some(("cert", "key", "the certificate chain")),
            _ => None,
        };
        let unpaired = lacking.map(|(lacking, given, content)| Finding {
            key: format!("{section}: {lacking}"),
            what: format!("is missing, but {} is given: name the file with {content}", names.key(given)),
        });
        unpaired.into_iter().chain(self.port(section, listen).check(names)).collect()
    }

    /// The port of a server of this section at this address.
    pub(in crate::config) fn port(&self, section: &str, address: Listen) -> Port {
        // A certificate without its key has its own error.
        let has_tls = self.cert.is_some() || self.key.is_some();
        let guard = Guard::Tokens { has_tls, has_tokens: self.tokens.is_some() };
        Port { key: format!("{section}: listen"), address, guard, insecure: self.insecure }
    }
}
