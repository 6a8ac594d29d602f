//! The rule for each port that sluice opens: beyond loopback it needs its key or tokens, or `insecure`.

use std::net::Ipv4Addr;

use crate::config::finding::{Finding, KeyNames};
use crate::config::listen::Listen;

/// What keeps other hosts from the data of a port.
#[derive(Clone, Copy, Debug)]
pub enum Guard {
    /// Nothing: the server has no authentication.
    None,
    /// The pre-shared key of a ring's server.
    Key { is_given: bool },
    /// TLS and bearer tokens. Without TLS, each reader of the network sees the tokens.
    Tokens { has_tls: bool, has_tokens: bool },
    /// Only the interface that a group is sent from. A key does not encrypt, so each host that joins reads the records.
    Multicast { interface: Ipv4Addr },
}

/// A port of a server, or the group that it sends to.
#[derive(Clone, Debug)]
pub struct Port {
    /// The key of its address, as in messages.
    pub key: String,
    pub address: Listen,
    pub guard: Guard,
    /// The user accepts that any host gets the data.
    pub insecure: bool,
}

impl Port {
    /// Whether another host gets the data without a secret.
    fn is_exposed(&self) -> bool {
        match self.guard {
            Guard::Multicast { interface } => !interface.is_loopback(),
            Guard::Key { is_given: true } | Guard::Tokens { has_tls: true, has_tokens: true } => false,
            _ => !self.address.is_loopback(),
        }
    }

    /// The error of an exposed port without `insecure`.
    pub fn check(&self, names: KeyNames) -> Option<Finding> {
        if self.insecure || !self.is_exposed() {
            return None;
        }

        let local = format!("listen on \"127.0.0.1:{}\" only", self.address.port());
        let advice = match self.guard {
            Guard::None => format!("and the server answers every client: {local}"),
            Guard::Key { .. } => {
                format!("without a key: set {} here and on each mirror, {local}", names.key("key_file"))
            }
            Guard::Tokens { has_tls, has_tokens } => {
                let tls = (!has_tls).then(|| format!("TLS ({} and {})", names.key("cert"), names.key("key")));
                let missing = Vec::from_iter(tls.into_iter().chain((!has_tokens).then(|| "tokens".into())));
                format!("without {}: give them, {local}", missing.join(" and "))
            }
            Guard::Multicast { .. } => {
                format!("and a key does not hide its records: replace it with {}", names.key("udp"))
            }
        };

        let what =
            format!("is \"{}\", which other hosts reach, {advice}, or set {}", self.address, names.on("insecure"));
        Some(Finding { key: self.key.clone(), what })
    }
}

/// The warning of an `insecure` that none of the ports of its section needs.
pub(in crate::config) fn needless_insecure(section: &str, ports: &[Port]) -> Option<Finding> {
    let first = ports.first().filter(|first| first.insecure)?;
    let what =
        format!("is true, but \"{}\" needs no exception: remove it, so that a later change is refused", first.address);
    (!ports.iter().any(Port::is_exposed)).then(|| Finding { key: format!("{section}: insecure"), what })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_beyond_loopback_needs_its_guard_or_insecure() {
        let tokens = |has_tls, has_tokens| Guard::Tokens { has_tls, has_tokens };
        for (address, guard, is_exposed) in [
            ("127.0.0.1:7", Guard::None, false),
            ("[::1]:7", Guard::Key { is_given: false }, false),
            ("127.0.0.1:7", tokens(false, false), false),
            ("0.0.0.0:7", Guard::None, true),
            ("[::]:7", Guard::Key { is_given: false }, true),
            ("10.0.0.5:7", Guard::Key { is_given: true }, false),
            (":7", tokens(true, false), true),
            (":7", tokens(false, true), true),
            (":7", tokens(true, true), false),
            ("239.255.0.1:7", Guard::Multicast { interface: Ipv4Addr::UNSPECIFIED }, true),
            ("239.255.0.1:7", Guard::Multicast { interface: Ipv4Addr::LOCALHOST }, false),
        ] {
            let plain =
                Port { key: "s: listen".into(), address: address.parse().expect(address), guard, insecure: false };
            let insecure = Port { insecure: true, ..plain.clone() };

            assert_eq!(plain.check(KeyNames::Toml).is_some(), is_exposed, "{plain:?}");
            assert_eq!(insecure.check(KeyNames::Toml), None);
            assert_eq!(needless_insecure("s", &[plain]), None);
            assert_eq!(needless_insecure("s", &[insecure]).is_none(), is_exposed, "{address} {guard:?}");
        }
    }
}
