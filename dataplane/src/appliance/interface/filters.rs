//! The filters of a captured NIC, as this host has set them.

use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::process::host;
use sluice_host::needs::filters::{FilteredSide, NicFilters, filtered_sides};
use sluice_runtime::config::{self, Config, Finding};

/// The sides whose frames the NIC will drop.
pub(crate) fn filtered(config: &Config, settings: &config::Interface, interface: &Interface) -> Vec<FilteredSide> {
    let features = interface.features().unwrap_or_default();
    let nic = NicFilters {
        name: &interface.name,
        driver: &interface.driver(),
        filters_vlans: features.get("rx-vlan-filter").is_some_and(|filter| filter.on),
        addresses: &host::addresses(&interface.name).unwrap_or_default(),
        admitted: &interface.admitted().unwrap_or_default(),
    };
    filtered_sides(config, settings, &nic)
}

/// A warning for each of these sides.
pub(crate) fn warnings(config: &Config, settings: &config::Interface, interface: &Interface) -> Vec<Finding> {
    let warning = |FilteredSide { feed, side, cause, remedy }| Finding {
        key: format!("feed \"{feed}\" side \"{side}\""),
        what: format!("{cause}: {remedy}"),
    };
    filtered(config, settings, interface).into_iter().map(warning).collect()
}

/// Whether the NIC may remove the outer tag of a frame: that of a VLAN (802.1Q) or of a provider (802.1ad).
pub(crate) fn removes_tags(interface: &Interface) -> bool {
    let features = interface.features().unwrap_or_default();
    ["rx-vlan-hw-parse", "rx-vlan-stag-hw-parse"].iter().any(|name| features.get(*name).is_some_and(|strip| strip.on))
}
