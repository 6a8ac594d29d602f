//! Addresses: an IP address, the name of an interface, or the name of a host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use sluice_base::sys::net::dns;
use sluice_base::sys::process::host;

use super::shown;

/// The advice for a text that is not an address.
const EXAMPLE: &str = "write an address such as 10.0.0.5, the name of an interface, or the name of a host";

/// Reads an IPv4 or IPv6 address, the name of an interface (its first IPv4 address), or the name of a host (IPv4 first).
/// Resolving a name takes at most [`dns::WAIT_MAX`].
pub fn address(text: &str) -> Result<IpAddr, String> {
    let plain = text.trim();
    let bare = plain.strip_circumfix('[', ']').unwrap_or(plain);
    if let Ok(address) = bare.parse() {
        return Ok(address);
    }
    // This name needs no resolver. A small container can be without one.
    if plain.eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    let wrong = |why: &str| format!("{} is not an address{why}; {EXAMPLE}", shown(text));
    if host::interface_names().is_ok_and(|names| names.iter().any(|name| name == plain)) {
        let addresses = host::ipv4_addresses(plain).unwrap_or_default();
        return addresses.first().map(|address| IpAddr::V4(*address)).ok_or_else(|| {
            format!("interface {} has no IPv4 address; give it one, or write another address", shown(text))
        });
    }
    if !is_host_name(plain) {
        return Err(wrong(""));
    }
    // Only the end of the system's message: the first part repeats the name.
    let unknown = |why: String| {
        let why = why.rsplit(": ").next().unwrap_or_default().to_string();
        wrong(&format!(" (no interface has this name, and the name cannot be resolved: {why})"))
    };
    let found = dns::lookup(plain, 0).map_err(unknown)?;
    found.first().map(SocketAddr::ip).ok_or_else(|| wrong(""))
}

/// Reads the IPv4 address of an interface, or its name.
///
/// # Errors
/// As [`address()`], and if there is no IPv4 address.
pub fn interface(text: &str) -> Result<Ipv4Addr, String> {
    match address(text)? {
        IpAddr::V4(address) => Ok(address),
        IpAddr::V6(_) => {
            Err(format!("{} is not an IPv4 address; write one such as 10.0.0.5, or an interface's name", shown(text)))
        }
    }
}

/// Reads the address and port of a server to connect to: `10.0.0.5:7400`, `[::1]:7400`, `eth0:7400`, `localhost:7400`. A port without
/// an address (`:7400`) is on this host.
///
/// # Errors
/// As [`address()`], and without a port.
pub fn socket(text: &str) -> Result<SocketAddr, String> {
    if let Ok(socket) = text.trim().parse() {
        return Ok(socket);
    }
    let wrong = |why: &str| {
        format!("{} is not an address and port{why}; write for example 10.0.0.5:7400 or localhost:7400", shown(text))
    };
    if text.contains("://") {
        return Err(wrong(" (it is a URL: write only its host and port)"));
    }
    let (name, port) = text.trim().rsplit_once(':').ok_or_else(|| wrong(" (the port is missing)"))?;
    let port = port_number(port).ok_or_else(|| wrong(" (a port is a number from 0 to 65535)"))?;
    if name.is_empty() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }
    if name.contains(':') && !name.starts_with('[') {
        return Err(wrong(" (write an IPv6 address in brackets, such as [::1]:7400)"));
    }
    Ok(SocketAddr::new(address(name)?, port))
}

/// Reads the address and port on which a server listens: as [`socket()`], but a port without an address is on every IPv4 address.
///
/// # Errors
/// As [`socket()`].
pub fn listen(text: &str) -> Result<SocketAddr, String> {
    match port_alone(text) {
        Some(port) => Ok(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
        None => socket(text),
    }
}

/// The port in `:7400`, `*:7400` and `7400`, which have no address.
pub fn port_alone(text: &str) -> Option<u16> {
    let text = text.trim();
    port_number(text.trim_prefix('*').strip_prefix(':').unwrap_or(text))
}

fn port_number(text: &str) -> Option<u16> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits)
}

/// [`socket()`] for IPv4 only, for example for a multicast group.
///
/// # Errors
/// As [`socket()`], and for IPv6.
pub fn socket_v4(text: &str) -> Result<SocketAddrV4, String> {
    match socket(text)? {
        SocketAddr::V4(socket) => Ok(socket),
        SocketAddr::V6(_) => {
            Err(format!("{} is not an IPv4 address and port; write for example 239.255.0.1:7401", shown(text)))
        }
    }
}

/// Whether a text can be the name of a host: letters, digits, `-`, `_` and points. A number with points is a wrong address.
fn is_host_name(text: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let name = text.trim_suffix('.');
    let numeric = name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    name.len() <= 253 && !numeric && name.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn addresses_interfaces_and_hosts_are_taken() {
        assert_eq!(address("10.0.0.5"), Ok([10, 0, 0, 5].into()));
        assert_eq!(address("[::1]"), Ok("::1".parse().expect("an address")));
        assert_eq!(interface("lo"), Ok(Ipv4Addr::LOCALHOST));
        assert_eq!(socket("lo:7400"), Ok(([127, 0, 0, 1], 7400).into()));
        assert_eq!(socket("localhost:7400"), Ok(([127, 0, 0, 1], 7400).into()));
        assert_eq!(socket("[::1]:7400"), Ok("[::1]:7400".parse().expect("an address")));
        assert_eq!(socket(":7400"), Ok(([127, 0, 0, 1], 7400).into()));
        assert_eq!(listen("10.0.0.5:7400"), Ok(([10, 0, 0, 5], 7400).into()));
        for every in [":7400", "*:7400", "7400", " 0.0.0.0:7400 "] {
            assert_eq!(listen(every), Ok(([0, 0, 0, 0], 7400).into()), "{every}");
        }
        assert_eq!(socket_v4("239.255.0.1:7401").map(|socket| socket.port()), Ok(7401));
    }

    #[test]
    fn what_is_no_address_is_refused_with_an_example() {
        for (text, part) in [
            ("", "write an address such as 10.0.0.5"),
            ("10.0.0.256", "write an address such as 10.0.0.5"),
            ("10.0.0", "write an address such as 10.0.0.5"),
            ("10.0.0.5/24", "write an address such as 10.0.0.5"),
            ("two words", "write an address such as 10.0.0.5"),
        ] {
            let error = address(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
        for (text, part) in [
            ("10.0.0.5", "the port is missing"),
            ("10.0.0.5:x", "a port is a number"),
            ("10.0.0.5:70000", "a port is a number"),
            ("http://10.0.0.5:7400/status", "it is a URL"),
            ("::1:7400:x:1", "brackets"),
        ] {
            let error = socket(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
        for wrong in [":", "*", "", ":70000", "+7400", "*7400:x"] {
            assert!(listen(wrong).is_err(), "{wrong}");
        }
        assert!(interface("::1").is_err() && socket_v4("[::1]:5").is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn an_address_reads_as_itself(four: [u8; 4], six: [u16; 8], port: u16) {
            for address in [IpAddr::from(four), IpAddr::from(six)] {
                let both = SocketAddr::new(address, port);
                prop_assert_eq!((super::address(&address.to_string()), socket(&both.to_string())), (Ok(address), Ok(both)));
            }
        }

        // No text here may be the name of a host: none is looked up.
        #[test]
        fn any_text_is_read_or_refused(text in "[0-9.:\\[\\]/ ]{0,40}|[0-9a-z]{1,9}[!-,;-@][a-z.]{0,40}") {
            let _ = (address(&text), socket(&text), interface(&text));
        }
    }
}
