//! The address on which a server listens.

pub(super) mod access;
pub(super) mod port;

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use super::fields::as_text;

/// Where a server listens: an address and a port, or a port on every address (`":8462"`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Listen {
    /// This port, on every address of the host.
    Port(u16),
    /// This address and port.
    Address(SocketAddr),
}

impl Listen {
    /// The addresses to try, in order. A port without an address means IPv4 and IPv6 on one socket, if the host has IPv6.
    pub fn candidates(self) -> Vec<SocketAddr> {
        match self {
            Listen::Port(port) => {
                vec![SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)), SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))]
            }
            Listen::Address(address) => vec![address],
        }
    }

    /// Whether only this host can reach it.
    pub fn is_loopback(self) -> bool {
        match self {
            Listen::Port(_) => false,
            Listen::Address(address) => address.ip().to_canonical().is_loopback(),
        }
    }

    /// The port; 0: the kernel chooses one.
    pub fn port(self) -> u16 {
        match self {
            Listen::Port(port) => port,
            Listen::Address(address) => address.port(),
        }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Listen::Port(port) => write!(f, ":{port}"),
            Listen::Address(address) => address.fmt(f),
        }
    }
}

impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Listen, String> {
        match crate::values::port_alone(text) {
            Some(port) => Ok(Listen::Port(port)),
            None => crate::values::socket(text).map(Listen::Address),
        }
    }
}

as_text!(Listen);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_says_who_reaches_it() {
        for (text, loopback, candidates) in [
            ("127.0.0.1:8462", true, "127.0.0.1:8462"),
            ("localhost:8462", true, "127.0.0.1:8462"),
            ("[::1]:8462", true, "[::1]:8462"),
            ("[::ffff:127.0.0.1]:1", true, "[::ffff:127.0.0.1]:1"),
            (":8462", false, "[::]:8462 0.0.0.0:8462"),
            ("0.0.0.0:8462", false, "0.0.0.0:8462"),
            ("10.0.0.1:8462", false, "10.0.0.1:8462"),
        ] {
            let listen: Listen = text.parse().expect(text);
            assert_eq!(listen.is_loopback(), loopback, "{text}");
            let all: Vec<String> = listen.candidates().iter().map(ToString::to_string).collect();
            assert_eq!(all.join(" "), candidates, "{text}");
        }
    }
}
