//! Checks whether a start would take the packets of another program, possibly beside a sluice that still runs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde_json::Value;
use sluice_base::sys::net::interface::Interface;
use sluice_runtime::config::{Config, Through, Transport};
use sluice_runtime::metrics::client;
use sluice_runtime::metrics::fields::{items, word};

use super::{HostProblems, holder};
use crate::appliance::groups;
use crate::appliance::interface::joins::{self, Users};
use crate::appliance::interface::listeners::{self, Listeners};

pub(super) fn check(config: &Config, problems: &mut HostProblems) {
    let with_program = config.interfaces.iter().filter(|settings| settings.through == Through::AfXdp);
    let found: Vec<_> =
        with_program.filter_map(|settings| Some((settings, Interface::find(&settings.name).ok()?))).collect();
    if found.is_empty() {
        return;
    }

    let own = own_memberships(config, found.iter().any(|(_, interface)| interface.xdp.is_some()));
    for (settings, interface) in found {
        match listeners::refusal(config, settings, |membership| own.get(&membership).copied().unwrap_or(0)) {
            Some(finding) => problems.expected.push(finding),
            None => problems.warnings.extend(Listeners::of(&groups(config, &settings.name)).warnings(&interface, &own)),
        }
    }
}

/// The kernel only counts a group's users. So a running sluice counts with the joins of this file, except for the groups that
/// the file has gained since its start.
fn own_memberships(config: &Config, is_attached: bool) -> Users {
    let is_listening = holder::of_socket(&config.control.listen, Transport::Tcp).is_some();
    if !is_attached && !is_listening {
        return Users::new();
    }

    let mut own = joins::users_of(config);
    if is_attached
        && is_listening
        && let Some(captured) = captured_groups(config.control.listen)
    {
        own.retain(|(_, group), _| captured.contains(group));
    }
    own
}

/// The groups in the status of a running capture.
fn captured_groups(control: SocketAddr) -> Option<BTreeSet<IpAddr>> {
    let status: Value = serde_json::from_str(&client::get(control, "/status").ok()?).ok()?;
    let rows = status["capture"]["feeds"].as_array()?.iter().flat_map(|feed| items(&feed["groups"]));
    rows.map(|row| word(&row["address"]).parse().ok().map(|to: SocketAddr| to.ip())).collect()
}
