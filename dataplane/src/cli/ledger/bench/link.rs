//! `--link`: two network namespaces, connected by a link with a limited rate from server to client.

use std::process::{Child, Command};
use std::sync::Arc;

use sluice_base::sys::net::namespace::Namespace;
use sluice_base::sys::process::spawn;

use crate::cli::Failure;

/// The server's address. Its end of the link has the limit.
const SERVER: &str = "10.93.0.1";
const CLIENT: &str = "10.93.0.2";
/// Larger bursts would send whole megabytes too fast at the start of each ledger. With these values every millisecond of a transfer
/// is within 6 % of the rate (measured: 4.78 Gbit/s of payload at 5gbit).
const SHAPE: &str = "burst 128kb latency 20ms";

/// Checks a rate in the form that `tc` reads.
pub fn rate(text: &str) -> Result<String, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let known = ["kbit", "mbit", "gbit"].contains(&&text[digits..]);
    match text[..digits].parse::<u32>() {
        Ok(1..) if known => Ok(text.into()),
        _ => Err("write a rate as 5gbit, 500mbit or 800kbit".into()),
    }
}

/// The two namespaces. They have no names, so the kernel deletes them when this process ends.
pub struct Link {
    server: Namespace,
    client: Arc<Namespace>,
}

impl Link {
    /// Creates them.
    ///
    /// # Errors
    /// No privilege, no `ip` or `tc`, or an error of these.
    pub fn new(rate: &str) -> Result<Link, Failure> {
        let made = || Namespace::new();
        let hosts = made().and_then(|server| Ok(Link { server, client: Arc::new(made()?) }));
        let link = hosts.map_err(|error| {
            Failure::host(format!("--link {rate}: no network namespace: {error}; this needs root (CAP_SYS_ADMIN)"))
        })?;
        let peer = link.client.thread();
        let server = [
            "ip link set lo up".to_string(),
            format!("ip link add to-client type veth peer name to-server netns {peer}"),
            format!("ip address add {SERVER}/30 dev to-client"),
            "ip link set to-client up".into(),
            format!("tc qdisc add dev to-client root tbf rate {rate} {SHAPE}"),
        ];
        let client = [
            "ip link set lo up".to_string(),
            format!("ip address add {CLIENT}/30 dev to-server"),
            "ip link set to-server up".into(),
        ];
        run_all(&link.server, &server)?;
        run_all(&link.client, &client)?;
        Ok(link)
    }

    /// The server's address.
    pub fn address(&self) -> std::net::SocketAddr {
        (SERVER.parse::<std::net::Ipv4Addr>().expect("an address"), 8_462).into()
    }

    /// Starts the server's process in its namespace.
    pub fn spawn(&self, command: Command) -> std::io::Result<Child> {
        self.server.spawn(command)
    }

    pub fn client(&self) -> Arc<Namespace> {
        self.client.clone()
    }
}

fn run_all(host: &Namespace, commands: &[String]) -> Result<(), Failure> {
    let done = host.run(|| commands.iter().try_for_each(|command| run(command)));
    done.map_err(|error| Failure::host(format!("--link: entering a network namespace: {error}")))?
}

fn run(command: &str) -> Result<(), Failure> {
    let mut words = command.split(' ');
    let program = words.next().unwrap_or_default();
    let failed = |why: String| Failure::host(format!("--link: \"{command}\": {why}"));
    match spawn::command(program).args(words).output() {
        Ok(done) if done.status.success() => Ok(()),
        Ok(done) => Err(failed(String::from_utf8_lossy(&done.stderr).trim().replace('\n', "; "))),
        Err(error) => Err(failed(format!("{error}; {program} is in the package iproute2"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_tc() {
        for good in ["5gbit", "10gbit", "500mbit", "1kbit"] {
            assert_eq!(rate(good).as_deref(), Ok(good));
        }
        for bad in ["", "5", "gbit", "0gbit", "5GB", "5gbit; rm", "-5gbit", "5 gbit", "99999999999gbit"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
