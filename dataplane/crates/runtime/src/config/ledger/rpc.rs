//! The section of the JSON-RPC server for Stellar's programs.

use serde::{Deserialize, Serialize};

use super::LedgerSource;
use crate::config::listen::Listen;
use crate::values::{Bytes, Span};

/// The default of stellar-rpc's `--max-healthy-ledger-latency`.
const LATENCY_MAX: Span = Span(std::time::Duration::from_secs(30));

/// `[rpc]`: answers `getHealth`, `getNetwork`, `getLatestLedger` and `getLedgers` as stellar-rpc does, with the ledgers of
/// `[ledger.serve]`. It has the TLS and the tokens of that section.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Rpc {
    /// The address and port for JSON-RPC; ":8000" is every address. Without a source of real ledgers, only the stored ones are served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<Listen>,
    /// The most clients that read ledgers at the same time. Further clients wait for their turn.
    pub clients_max: u32,
    /// The most memory for the ledgers of all running answers. A request waits until its part is free.
    pub memory_max: Bytes,
    /// getHealth fails while the latest ledger is older than this; "0s": never. The default is 30s, or no limit for a server without a
    /// source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_max: Option<Span>,
}

impl Default for Rpc {
    fn default() -> Rpc {
        Rpc { listen: None, clients_max: 64, memory_max: Bytes(1 << 30), latency_max: None }
    }
}

impl Rpc {
    /// Whether a server with this source has none. JSON-RPC needs real ledgers, so it turns the default source off.
    pub(crate) fn turns_off(&self, source: LedgerSource) -> bool {
        self.listen.is_some() && source == LedgerSource::Synthetic
    }

    /// The age of the latest ledger from which `getHealth` fails.
    pub fn latency_max(&self, has_source: bool) -> Option<std::time::Duration> {
        self.latency_max.or(has_source.then_some(LATENCY_MAX)).map(|span| span.0).filter(|most| !most.is_zero())
    }
}
