//! The rules for the keys that decide who may connect to a server.

use std::path::Path;

use crate::config::finding::{Finding, KeyNames};
use crate::config::listen::Listen;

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
        unpaired.into_iter().chain(self.check_public(section, listen, names)).collect()
    }

    /// An address that other hosts reach needs TLS and tokens.
    pub(in crate::config) fn check_public(&self, section: &str, listen: Listen, names: KeyNames) -> Option<Finding> {
        let missing = self.missing_for_the_public(listen, names);
        (!missing.is_empty() && !self.insecure).then(|| Finding {
            key: format!("{section}: listen"),
            what: format!(
                "is \"{listen}\", which other hosts reach, without {}: give them, listen on \"127.0.0.1:{}\" only, or set {}",
                missing.join(" and "),
                listen.port(),
                names.on("insecure")
            ),
        })
    }

    /// The missing protection of a server that other hosts can reach.
    pub(in crate::config) fn missing_for_the_public(&self, listen: Listen, names: KeyNames) -> Vec<String> {
        if listen.is_loopback() {
            return Vec::new();
        }
        let tls = (self.cert.is_none() && self.key.is_none())
            .then(|| format!("TLS ({} and {})", names.key("cert"), names.key("key")));
        tls.into_iter().chain(self.tokens.is_none().then(|| "tokens".into())).collect()
    }
}
