//! `--insecure` of the commands whose server has no authentication.

use std::net::SocketAddr;

use sluice_runtime::config::{Guard, KeyNames, Listen, Port};

use super::Failure;

/// The permission to listen beyond loopback.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct InsecureFlag {
    /// Accept other hosts. There is no authentication, so every host that reaches --listen is served.
    #[arg(long)]
    insecure: bool,
}

impl InsecureFlag {
    /// Refuses a `--listen` that other hosts reach, unless the flag is given.
    pub(crate) fn check(self, listen: SocketAddr) -> Result<(), Failure> {
        let (address, names) = (Listen::Address(listen), KeyNames::Flags(&[]));
        let port = Port { key: "--listen".into(), address, guard: Guard::None, insecure: self.insecure };
        port.check(names).map_or(Ok(()), |finding| Err(Failure::usage(finding.text(names))))
    }
}
