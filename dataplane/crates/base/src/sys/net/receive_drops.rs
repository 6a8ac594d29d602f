//! Frames that a NIC or its driver dropped before the XDP program. Each driver counts them in other places.

use std::io;

use super::interface::{Interface, NicError, link_message};
use super::netlink;

// linux/if_link.h: `struct rtnl_link_stats64`, and the places of its words.
const IFLA_STATS64: u16 = 23;
const RX_ERRORS: usize = 4;
const RX_LENGTH_ERRORS: usize = 10;
const RX_OVER_ERRORS: usize = 11;
const RX_CRC_ERRORS: usize = 12;
const RX_FRAME_ERRORS: usize = 13;
const RX_FIFO_ERRORS: usize = 14;
const RX_MISSED_ERRORS: usize = 15;

/// Dropped frames of any kind, since the driver began to count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReceiveDrops {
    /// The NIC had no buffer.
    pub no_buffer: u64,
    /// Longer than the MTU or the buffer. igb, igc, e1000e, bnxt and virtio_net also count too short frames here.
    pub too_long: u64,
    /// All bad frames, also those of a wrong length (linux/if_link.h).
    pub errors: u64,
}

/// Counters of `ethtool -S` with drops that the interface's statistics lack.
struct OwnCounters {
    driver: &'static str,
    /// In addition to the interface's statistics.
    no_buffer: &'static [&'static str],
    /// Instead of the interface's statistics, unless it is empty.
    too_long: &'static [&'static str],
}

/// From the sources of Linux 7.3. The interface's `rx_dropped` is of no use: the kernel adds each frame of an unknown protocol to it.
const OWN_COUNTERS: [OwnCounters; 6] = [
    // `ice_get_stats64` passes on no `rx_missed_errors`, and nothing sets `rx_length_errors`.
    OwnCounters { driver: "ice", no_buffer: &["rx_dropped", "rx_dropped.nic"], too_long: &["rx_oversize.nic"] },
    // `i40e_update_vsi_stats` takes neither from the port's counters.
    OwnCounters { driver: "i40e", no_buffer: &["port.rx_discards"], too_long: &["port.rx_oversize"] },
    // `ixgbe_update_stats` leaves the registers QPRDC and ROC out.
    OwnCounters { driver: "ixgbe", no_buffer: &["rx_no_dma_resources"], too_long: &["rx_long_length_errors"] },
    // `mlx5e_get_stats` leaves out what the driver drops, and adds frames with a wrong length field.
    OwnCounters {
        driver: "mlx5_core",
        no_buffer: &["rx_discards_phy"],
        too_long: &[
            "rx_oversize_pkts_phy",
            "rx_oversize_pkts_buffer",
            "rx_oversize_pkts_sw_drop",
            "rx_xsk_oversize_pkts_sw_drop",
        ],
    },
    // `efx_ef10_update_stats_common` puts it into `rx_dropped`.
    OwnCounters { driver: "sfc", no_buffer: &["port_rx_nodesc_drops"], too_long: &[] },
    // `vmxnet3_get_stats64` leaves it out. Each queue has a counter of this name.
    OwnCounters { driver: "vmxnet3", no_buffer: &["pkts rx OOB"], too_long: &[] },
];

impl Interface {
    /// The frames that the NIC or its driver dropped.
    pub fn receive_drops(&self) -> Result<ReceiveDrops, NicError> {
        let answer = link_message(&self.name, &netlink::ifinfo(self.index))?;
        let mut attributes = netlink::attributes(answer.get(netlink::IFINFO_BYTES..).unwrap_or_default());
        let drops = attributes.find(|(kind, _)| *kind == IFLA_STATS64).and_then(|(_, words)| of_statistics(words));
        let drops = drops.ok_or_else(|| NicError::Kernel {
            name: self.name.clone(),
            what: "reading its statistics",
            source: io::Error::other("the kernel's answer does not contain them"),
        })?;
        let driver = self.driver();
        match OWN_COUNTERS.iter().find(|own| own.driver == driver) {
            Some(own) => Ok(own.added_to(drops, &self.driver_statistics()?)),
            None => Ok(drops),
        }
    }
}

fn of_statistics(words: &[u8]) -> Option<ReceiveDrops> {
    let word = |index: usize| words.as_chunks().0.get(index).copied().map(u64::from_ne_bytes);
    Some(ReceiveDrops {
        // `igb_update_stats` and `igc_update_stats` count the port's drops in both, and those of a queue only in the second.
        no_buffer: word(RX_MISSED_ERRORS)?.max(word(RX_FIFO_ERRORS)?),
        too_long: word(RX_LENGTH_ERRORS)? + word(RX_OVER_ERRORS)?,
        // The total should contain the other two, but tun leaves its frame errors out.
        errors: word(RX_ERRORS)?.max(word(RX_CRC_ERRORS)? + word(RX_FRAME_ERRORS)?),
    })
}

impl OwnCounters {
    fn added_to(&self, drops: ReceiveDrops, counters: &[(String, u64)]) -> ReceiveDrops {
        let sum = |names: &[&str]| {
            let named = counters.iter().filter(|(name, _)| names.contains(&name.trim()));
            named.map(|(_, frames)| *frames).reduce(u64::saturating_add)
        };
        ReceiveDrops {
            no_buffer: drops.no_buffer + sum(self.no_buffer).unwrap_or(0),
            too_long: sum(self.too_long).unwrap_or(drops.too_long),
            ..drops
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_in_two_statistics_counts_once() {
        let mut words = [0_u64; 24];
        (words[RX_MISSED_ERRORS], words[RX_FIFO_ERRORS]) = (5, 12);
        (words[RX_LENGTH_ERRORS], words[RX_OVER_ERRORS]) = (3, 4);
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        assert_eq!(of_statistics(&bytes), Some(ReceiveDrops { no_buffer: 12, too_long: 7, errors: 0 }));
        assert_eq!(of_statistics(&bytes[..RX_MISSED_ERRORS * 8]), None);
    }

    #[test]
    fn the_counters_of_a_driver_complete_the_statistics() {
        let with = |driver: &str, counters: &[(&str, u64)]| {
            let own = OWN_COUNTERS.iter().find(|own| own.driver == driver).expect("in the table");
            let counters: Vec<(String, u64)> = counters.iter().map(|(name, count)| ((*name).into(), *count)).collect();
            let drops = own.added_to(ReceiveDrops { no_buffer: 1, too_long: 2, errors: 0 }, &counters);
            (drops.no_buffer, drops.too_long)
        };
        let ice = [("rx_unicast", 900), ("rx_dropped", 30), ("rx_dropped.nic", 40), ("rx_oversize.nic", 7)];
        assert_eq!(with("ice", &ice), (71, 7));
        assert_eq!(with("vmxnet3", &[("  pkts rx OOB", 10), ("  pkts rx OOB", 20)]), (31, 2));
        assert_eq!(with("ixgbe", &[]), (1, 2), "another version of the driver");
    }

    #[test]
    fn the_loopback_drops_nothing() {
        let lo = Interface::find("lo").expect("every namespace has lo");
        assert_eq!(lo.receive_drops().expect("the kernel answers"), ReceiveDrops::default());
    }
}
