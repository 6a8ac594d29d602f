//! The rules of `[rpc]`.

use super::key;
use crate::config::check::Findings;
use crate::config::ledger::rpc::Rpc;
use crate::config::ledger::{LedgerServe, LedgerSource};
use crate::config::root::Config;

const LISTEN: &str = "rpc: listen";

pub(super) fn check_rpc(config: &Config, findings: &mut Findings) {
    let (rpc, names) = (&config.rpc, findings.names);
    findings.limits("rpc", "rpc", &[("clients_max", rpc.clients_max.into()), ("memory_max", rpc.memory_max.into())]);
    if let Some(most) = rpc.latency_max {
        findings.limits("rpc", "rpc", &[("latency_max", most.into())]);
    }
    let Some(listen) = rpc.listen else { return };
    if cfg!(not(feature = "appliance")) {
        return findings.add(LISTEN, "is given, but this build has no JSON-RPC: build it with the default features");
    }
    let Some(serve) = &config.ledger.serve else {
        return findings.add(LISTEN, "is given, but there are no ledgers to serve: add [ledger.serve]");
    };
    findings.found.extend(serve.access_keys().port("rpc", listen).check(names));
    if config.serves_only_stored_ledgers() {
        if serve.reset {
            let what =
                "is true, but there is no source: it would delete the ledgers that JSON-RPC is to serve; remove it";
            findings.add(key("reset"), what);
        }
    } else if serve.source != LedgerSource::Follow && serve.renumber() {
        let name = names.key("renumber");
        findings.add(
            LISTEN,
            format!(
                "needs ledgers with their own sequence numbers, but this source gives them new ones: set {name}=false"
            ),
        );
    }
}

/// Keys that have no effect.
pub(super) fn warn_rpc(config: &Config, warnings: &mut Findings) {
    if config.rpc.listen.is_none() && config.rpc != Rpc::default() {
        warnings.add(LISTEN, "is missing, so the other settings of [rpc] have no effect");
    }
    let (Some(serve), usual) = (&config.ledger.serve, LedgerServe::default()) else { return };
    let limits = |serve: &LedgerServe| (serve.retention, serve.retention_bytes, serve.retention_age);
    if config.serves_only_stored_ledgers() && limits(serve) != limits(&usual) {
        warnings.add(key("retention"), "has no effect: a server without a source deletes no ledger");
    }
}
