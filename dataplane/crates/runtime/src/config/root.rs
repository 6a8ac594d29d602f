//! The complete configuration.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use sluice_base::wire::framing::form::{Form, FormError};
use sluice_base::wire::framing::known;
use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::Protocol;

use super::capture::protocols::{FeedProtocol, find, nearest};
use super::capture::side::Side;
use super::capture::{Control, Core, Feed, Interface, Store};
use super::finding::KeyNames;
use super::ledger::rpc::Rpc;
use super::ledger::supervise::Supervise;
use super::ledger::{Ledger, LedgerSource};
use super::process::Process;
use super::ready::Ready;
use super::report::Report;
use super::ring::Ring;
use crate::values::near;

/// The complete configuration.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Pinned threads.
    #[serde(rename = "core", default)]
    pub cores: Vec<Core>,
    /// Captured NICs.
    #[serde(rename = "interface", default)]
    pub interfaces: Vec<Interface>,
    /// Feeds.
    #[serde(rename = "feed", default)]
    pub feeds: Vec<Feed>,
    /// Protocols that sluice does not know by name.
    #[serde(rename = "protocol", default, skip_serializing_if = "Vec::is_empty")]
    pub protocols: Vec<Form>,
    /// Stores.
    #[serde(rename = "store", default)]
    pub stores: Vec<Store>,
    /// Rings that are served, and copies of rings.
    #[serde(default, skip_serializing_if = "Ring::is_empty")]
    pub ring: Ring,
    /// The server of ledgers.
    #[serde(default, skip_serializing_if = "Ledger::is_empty")]
    pub ledger: Ledger,
    /// JSON-RPC for Stellar's programs.
    #[serde(default)]
    pub rpc: Rpc,
    /// Restarts of the ledger node.
    #[serde(default)]
    pub supervise: Supervise,
    /// The control thread.
    #[serde(default)]
    pub control: Control,
    /// The process.
    #[serde(default)]
    pub process: Process,
    /// The daily report.
    #[serde(default)]
    pub report: Report,
    /// More conditions for a ready process.
    #[serde(default)]
    pub ready: Ready,

    /// How messages name its keys. A command that creates the configuration from its flags uses the names of the flags.
    #[serde(skip)]
    pub names: KeyNames,
}

impl Config {
    /// Whether the ledger server has no source.
    pub fn serves_only_stored_ledgers(&self) -> bool {
        self.ledger.serve.as_ref().is_some_and(|serve| self.rpc.turns_off(serve.source))
    }

    /// Whether the ledger server has a node, and starts it again after its end.
    pub fn restarts_node(&self) -> bool {
        let source = self.ledger.serve.as_ref().map(|serve| serve.source);
        self.supervise.node_restart && matches!(source, Some(LedgerSource::Captive | LedgerSource::Pipe))
    }

    /// Whether another side has the same group on the same interface. Then the VLAN decides which side a frame belongs to.
    pub fn shares_a_group(&self, side: &Side) -> bool {
        if side.interface.is_none() {
            return false;
        }
        let own: BTreeSet<SocketAddr> = side.destinations().collect();
        let others = self.feeds.iter().flat_map(|feed| &feed.sides).filter(|other| !std::ptr::eq(*other, side));
        let mut others = others.filter(|other| other.interface == side.interface);
        others.any(|other| other.destinations().any(|to| own.contains(&to)))
    }

    /// Whether VLAN tags decide to which side a frame of the interface belongs.
    pub fn needs_tags(&self, interface: &str) -> bool {
        let sides = self.feeds.iter().flat_map(|feed| &feed.sides);
        let mut sides = sides.filter(|side| side.interface.as_deref() == Some(interface));
        sides.any(|side| side.vlan.is_some() || self.shares_a_group(side))
    }

    /// The protocol that reads a feed's packets.
    ///
    /// # Errors
    /// The name is unknown, or its description is wrong.
    pub fn protocol(&self, protocol: FeedProtocol) -> Result<Protocol, FormError> {
        match self.protocols.iter().find(|form| form.name == protocol.name()) {
            Some(form) => known::know(Plan::new(form)?),
            None => find(protocol.name()).ok_or_else(|| self.unknown(protocol.name())),
        }
    }

    pub(super) fn unknown(&self, name: &str) -> FormError {
        let own: Vec<String> = self.protocols.iter().map(|form| form.name.clone()).collect();
        let near = near(name, &own).or_else(|| nearest(name));
        let near = near.map_or(String::new(), |near| format!(" (did you mean {near}?)"));
        let what = format!(
            "is \"{name}\", which is unknown{near}: \"sluice feed protocols\" lists all; describe your own in a [[protocol]]"
        );
        FormError { key: "protocol", what }
    }
}
