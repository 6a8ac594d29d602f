//! Checks the source of capture times against the other settings of the interface.

use super::Findings;
use crate::config::capture::{AttachMode, Interface, Stamp, Through, Trailer};

pub(super) fn check_times(interface: &Interface, findings: &mut Findings) {
    let key = |field: &str| format!("interface \"{}\": {field}", interface.name);
    let without_nic_time = match (interface.through, interface.mode) {
        (Through::Libpcap, _) => Some("through = \"libpcap\""),
        (_, AttachMode::Generic) => Some("mode = \"generic\""),
        _ => None,
    };
    if let (Stamp::Hardware, Some(other)) = (interface.stamp, without_nic_time) {
        findings.add(
            key("stamp"),
            format!(
                "is \"hardware\", but with {other} there are no timestamps of the NIC: change it, or set stamp = \"software\""
            ),
        );
    }
    if interface.trailer == Some(Trailer::Arista) && interface.through == Through::AfXdp {
        findings.add(
            key("trailer"),
            "is \"arista\", but the XDP program does not capture frames with Arista's header: let the switch remove it, or set through = \"libpcap\"",
        );
    }
}
