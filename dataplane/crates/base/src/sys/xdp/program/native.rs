//! Why a driver does not run the XDP program itself, and the command that helps.

use crate::sys::xdp::frame_size::{USUAL_MTU, working_mtu};

/// The kernel's reason for a driver without XDP (`dev_xdp_attach`, net/core/dev.c).
const NO_XDP: &str = "does not support XDP in native mode";
/// Drivers that write their reason only into the kernel's log.
const LOGGERS: [&str; 3] = ["mlx5_core", "bnxt_en", "sfc"];

/// An interface whose driver refused the program.
pub(super) struct NativeRefusal<'a> {
    pub interface: &'a str,
    pub driver: &'a str,
    pub mtu: u32,
    pub queues: u32,
    /// Virtual functions (SR-IOV) that are switched on.
    pub virtual_functions: u32,
}

impl NativeRefusal<'_> {
    /// The driver's own reason, if it gave one, and the next step.
    pub fn remedy(&self, reason: Option<&str>) -> String {
        let cure = self.cure(&reason.unwrap_or_default().to_lowercase());
        let or_generic = "or set mode = \"generic\"";
        match reason {
            Some(reason) if reason.contains(NO_XDP) => {
                format!("{} has no XDP: use an interface with another driver, {or_generic}", self.driver)
            }
            Some(reason) => format!("the driver says \"{reason}\": {cure}, {or_generic}"),
            None if LOGGERS.contains(&self.driver) => {
                format!("the kernel's log (dmesg) has the reason; {cure}, {or_generic}")
            }
            None => format!("{cure}, {or_generic}"),
        }
    }

    /// Chooses by the words of the reason, else by unusual settings of the interface.
    fn cure(&self, reason: &str) -> String {
        let NativeRefusal { interface, queues, .. } = self;
        let names = |words: &[&str]| words.iter().any(|word| reason.contains(word));
        // A driver's limit is lower with some settings, such as "legacy-rx" of Intel's drivers.
        let mtu = Some(working_mtu(self.driver)).filter(|mtu| *mtu < self.mtu).unwrap_or(USUAL_MTU);
        let lower_mtu = format!("run \"ip link set dev {interface} mtu {mtu}\"");
        let fewer_queues = format!("run \"ethtool -L {interface} combined {}\"", queues.div_ceil(2));
        let no_merging = format!("run \"ethtool -K {interface} lro off rx-gro-hw off\"");
        if names(&["ddp"]) {
            "install the NIC's firmware package (DDP) and reload its driver".into()
        } else if names(&["mtu", "jumbo", "frags", "linear", "frame size"]) {
            lower_mtu
        } else if names(&["lro", "gro", "rsc"]) {
            no_merging
        } else if names(&["peer"]) {
            format!("reduce the queues of the other end of {interface} to the number that {interface} has")
        } else if names(&["queue", "channel"]) {
            fewer_queues
        } else if self.driver == "ixgbe" && self.virtual_functions > 0 {
            format!("run \"echo 0 > /sys/class/net/{interface}/device/sriov_numvfs\"")
        } else if self.mtu > USUAL_MTU {
            lower_mtu
        } else {
            format!("{fewer_queues} (many drivers need spare queues) and {}", no_merging.trim_start_matches("run "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_its_command() {
        let eth1 = NativeRefusal { interface: "eth1", driver: "ice", mtu: 1_500, queues: 8, virtual_functions: 0 };
        for (reason, command) in [
            ("Please provide working DDP firmware package in order to use XDP", "install the NIC's firmware package"),
            ("MTU is too large for linear frames and XDP prog does not support frags", "ip link set dev eth1 mtu 1500"),
            ("Can't set XDP while host is implementing GRO_HW/CSUM, disable GRO_HW/CSUM first", "rx-gro-hw off"),
            ("XDP expects number of rx queues not less than peer tx queues", "to the number that eth1 has"),
            ("the Rx/Tx channel count should be at most half of the maximum", "ethtool -L eth1 combined 4"),
        ] {
            let message = eth1.remedy(Some(reason));
            assert!(
                message.starts_with(&format!("the driver says \"{reason}\": ")) && message.contains(command),
                "{message}"
            );
        }
    }

    #[test]
    fn a_refused_mtu_is_answered_with_one_that_works() {
        for (driver, mtu, reason, advised) in [
            ("igb", 9_000, "igb: The RX buffer size is too small for the frame size", 3_034),
            ("igb", 3_000, "igb: The RX buffer size is too small for the frame size", 1_500),
            ("igc", 1_501, "igc: Jumbo frames not supported", 1_500),
            ("vmxnet3", 9_000, "vmxnet3: MTU 9000 too large for XDP", 3_494),
            ("other", 9_000, "MTU too large", 1_500),
        ] {
            let refusal = NativeRefusal { interface: "eth1", driver, mtu, queues: 8, virtual_functions: 0 };
            let message = refusal.remedy(Some(reason));
            assert!(message.contains(&format!("\"ip link set dev eth1 mtu {advised}\"")), "{message}");
        }
    }

    #[test]
    fn a_driver_without_xdp_gets_no_advice_on_its_settings() {
        let eth1 = NativeRefusal { interface: "eth1", driver: "e1000e", mtu: 9_000, queues: 1, virtual_functions: 0 };
        assert_eq!(
            eth1.remedy(Some("Underlying driver does not support XDP in native mode")),
            "e1000e has no XDP: use an interface with another driver, or set mode = \"generic\""
        );
    }

    #[test]
    fn without_a_reason_what_is_unusual_is_named() {
        let of = |driver, mtu, virtual_functions| {
            NativeRefusal { interface: "eth1", driver, mtu, queues: 8, virtual_functions }.remedy(None)
        };
        assert!(of("ixgbe", 1_500, 4).contains("sriov_numvfs"));
        assert!(of("i40e", 9_000, 4).contains("mtu 3046"));
        assert!(of("ixgbe", 1_500, 0).contains("\"ethtool -L eth1 combined 4\""));
        assert!(of("mlx5_core", 1_500, 0).starts_with("the kernel's log (dmesg) has the reason; "));
    }
}
