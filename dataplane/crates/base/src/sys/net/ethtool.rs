//! Reads for `sluice doctor` from the driver: channels, rings, coalescing, features, clock,
//! XDP abilities. No call changes anything or needs a privilege.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::interface::{Interface, Query};
use super::netlink::{self, Netlink};

const ETHTOOL_GSTRINGS: u32 = 0x1b;
const ETHTOOL_GSSET_INFO: u32 = 0x37;
const ETHTOOL_GRXFHINDIR: u32 = 0x38;
const ETHTOOL_GFEATURES: u32 = 0x3a;
const ETH_SS_FEATURES: u32 = 4;
const ETH_GSTRING_BYTES: usize = 32;

/// Most features and table entries that are asked for: the kernel had 64 features in 2026; an indirection table of ice has
/// 2,048 entries.
const FEATURES_MAX: u32 = 1_024;
const TABLE_MAX: u32 = 65_536;

const GENL_ID_CTRL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
/// Bytes of `struct genlmsghdr`.
const GENL_HEADER_BYTES: usize = 4;
const NETDEV_CMD_DEV_GET: u8 = 1;
const NETDEV_A_DEV_IFINDEX: u16 = 1;
const NETDEV_A_DEV_XDP_FEATURES: u16 = 3;
const NETDEV_A_DEV_XDP_ZC_MAX_SEGS: u16 = 4;
const NETDEV_A_DEV_XDP_RX_METADATA_FEATURES: u16 = 5;
const NETDEV_XDP_RX_METADATA_TIMESTAMP: u64 = 1;
const NETDEV_XDP_ACT_BASIC: u64 = 1;
const NETDEV_XDP_ACT_REDIRECT: u64 = 2;
const NETDEV_XDP_ACT_XSK_ZEROCOPY: u64 = 8;
const NETDEV_XDP_ACT_RX_SG: u64 = 32;

/// The driver of the interface (`ethtool -i`).
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Driver {
    /// The module's name.
    pub name: String,
    /// Its version: the kernel's release for most drivers that come with the kernel.
    pub version: String,
    /// The NIC's firmware.
    pub firmware: String,
    /// The bus address, `0000:41:00.0`; empty for links without a device.
    pub bus: String,
}

/// Queues, as `ethtool -l` lists them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Channels {
    /// Most receive-only queues.
    pub rx_max: u32,
    /// Most combined queues.
    pub combined_max: u32,
    /// Receive-only queues now.
    pub rx: u32,
    /// Combined queues now.
    pub combined: u32,
}

/// Descriptors of the NIC's own rings (`ethtool -g`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Rings {
    /// Most receive descriptors.
    pub rx_max: u32,
    /// Receive descriptors now.
    pub rx: u32,
}

/// When the NIC interrupts (`ethtool -c`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Coalescing {
    /// Microseconds between two interrupts, at least.
    pub rx_usecs: u32,
    pub rx_frames: u32,
    /// The driver changes both as it sees fit.
    pub adaptive_rx: bool,
}

/// One feature (`ethtool -k`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Feature {
    pub on: bool,
    /// The driver has no other state.
    pub fixed: bool,
}

/// The XDP features of the interface, from the driver (kernel 6.3 and later).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct XdpFeatures {
    /// Programs in the driver, with redirection.
    pub native: bool,
    /// AF_XDP in zero-copy mode.
    pub zero_copy: bool,
    /// Programs may see frames of several buffers.
    pub multi_buffer: bool,
    /// Buffers that a zero-copy frame may have.
    pub zero_copy_buffers_max: u32,
}

impl Interface {
    /// The driver.
    ///
    /// # Errors
    /// Errors of the kernel, as in every function here: `EOPNOTSUPP` if the driver does not support the question.
    pub fn driver_told(&self) -> io::Result<Driver> {
        let words = self.asked(Query::DriverInfo)?;
        let bytes = bytes_of(&words);
        // struct ethtool_drvinfo: driver 32, version 32, firmware 32, bus 32 bytes behind the command.
        let part = |at: usize| netlink::text(&bytes[at..at + 32]);
        Ok(Driver { name: part(4), version: part(36), firmware: part(68), bus: part(100) })
    }

    pub fn channels(&self) -> io::Result<Channels> {
        let words = self.asked(Query::Channels)?;
        Ok(Channels { rx_max: words[1], combined_max: words[4], rx: words[5], combined: words[8] })
    }

    pub fn rings(&self) -> io::Result<Rings> {
        let words = self.asked(Query::Rings)?;
        Ok(Rings { rx_max: words[1], rx: words[5] })
    }

    /// When it interrupts.
    pub fn coalescing(&self) -> io::Result<Coalescing> {
        let words = self.asked(Query::Coalescing)?;
        Ok(Coalescing { rx_usecs: words[1], rx_frames: words[2], adaptive_rx: words[10] != 0 })
    }

    /// Its features by the kernel's names (`rx-gro-hw`).
    pub fn features(&self) -> io::Result<BTreeMap<String, Feature>> {
        let mut info = vec![0_u32; 5];
        (info[0], info[2]) = (ETHTOOL_GSSET_INFO, 1 << ETH_SS_FEATURES);
        // SAFETY: `struct ethtool_sset_info` has four words, and one for each set in the mask.
        unsafe { self.ethtool(&mut info) }?;
        let count = info[4].min(FEATURES_MAX) as usize;
        let mut names = vec![0_u32; 3 + FEATURES_MAX as usize * ETH_GSTRING_BYTES / 4];
        (names[0], names[1], names[2]) = (ETHTOOL_GSTRINGS, ETH_SS_FEATURES, count as u32);
        // SAFETY: it has room for `FEATURES_MAX` names, far more than the kernel has.
        unsafe { self.ethtool(&mut names) }?;
        let blocks = count.div_ceil(32);
        let mut states = vec![0_u32; 2 + FEATURES_MAX as usize / 32 * 4];
        (states[0], states[1]) = (ETHTOOL_GFEATURES, blocks as u32);
        // SAFETY: the kernel writes at most `blocks` blocks of four words.
        unsafe { self.ethtool(&mut states) }?;
        let names = bytes_of(&names[3..]);
        let names = names.chunks(ETH_GSTRING_BYTES).map(netlink::text).take(count);
        Ok(names.enumerate().map(|(at, name)| (name, feature_at(&states[2..], at))).collect())
    }

    /// The queue of each entry of its RSS table; empty without a table.
    pub fn indirection(&self) -> io::Result<Vec<u32>> {
        let size = self.asked(Query::IndirectionSize)?[1].min(TABLE_MAX);
        let mut words = vec![0_u32; 2 + size as usize];
        (words[0], words[1]) = (ETHTOOL_GRXFHINDIR, size);
        // SAFETY: the kernel writes at most `size` entries.
        unsafe { self.ethtool(&mut words) }?;
        Ok(words.split_off(2))
    }

    /// The number of its clock (`/dev/ptpN`); none without a clock.
    pub fn clock_index(&self) -> io::Result<Option<u32>> {
        Ok(u32::try_from(self.asked(Query::Timestamps)?[2].cast_signed()).ok())
    }

    /// Its XDP features, from the driver; none if the kernel is older than 6.3.
    pub fn xdp_features(&self) -> io::Result<Option<XdpFeatures>> {
        Ok(self.netdev()?.and_then(|body| decode_xdp_features(&body)))
    }

    /// Whether its driver gives XDP programs the NIC's receive timestamps; none if the kernel is older than 6.7.
    pub fn rx_timestamps(&self) -> io::Result<Option<bool>> {
        let features = self.netdev()?.and_then(|body| attribute(&body, NETDEV_A_DEV_XDP_RX_METADATA_FEATURES));
        Ok(features.map(|features| features & NETDEV_XDP_RX_METADATA_TIMESTAMP != 0))
    }

    /// The answer of the generic netlink family `netdev`; none if the kernel has no such family.
    fn netdev(&self) -> io::Result<Option<Vec<u8>>> {
        let mut netlink = Netlink::open_family(libc::NETLINK_GENERIC, 0, false)?;
        let mut body = vec![CTRL_CMD_GETFAMILY, 1, 0, 0];
        netlink::push_attribute(&mut body, CTRL_ATTR_FAMILY_NAME, b"netdev\0");
        let family = match netlink.request(GENL_ID_CTRL, 0, &body) {
            Ok(answer) => answer.and_then(|message| attribute(&message.body, CTRL_ATTR_FAMILY_ID)),
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => return Ok(None),
            Err(error) => return Err(error),
        };
        let Some(family) = family else { return Ok(None) };
        let mut body = vec![NETDEV_CMD_DEV_GET, 1, 0, 0];
        netlink::push_attribute(&mut body, NETDEV_A_DEV_IFINDEX, &self.index.to_ne_bytes());
        let answer = netlink.request(family as u16, 0, &body)?;
        Ok(answer.map(|message| message.body))
    }
}

/// Block *i* of 32 features: available, requested, active, never changed (`struct ethtool_get_features_block`).
fn feature_at(states: &[u32], at: usize) -> Feature {
    let bit = |word: usize| states.get(at / 32 * 4 + word).is_some_and(|bits| bits >> (at % 32) & 1 == 1);
    Feature { on: bit(2), fixed: !bit(0) || bit(3) }
}

fn decode_xdp_features(body: &[u8]) -> Option<XdpFeatures> {
    let flags = attribute(body, NETDEV_A_DEV_XDP_FEATURES)?;
    let has = |bits: u64| flags & bits == bits;
    Some(XdpFeatures {
        native: has(NETDEV_XDP_ACT_BASIC | NETDEV_XDP_ACT_REDIRECT),
        zero_copy: has(NETDEV_XDP_ACT_XSK_ZEROCOPY),
        multi_buffer: has(NETDEV_XDP_ACT_RX_SG),
        zero_copy_buffers_max: attribute(body, NETDEV_A_DEV_XDP_ZC_MAX_SEGS).unwrap_or(0) as u32,
    })
}

/// An unsigned attribute of 2, 4 or 8 bytes in a generic netlink message.
fn attribute(body: &[u8], wanted: u16) -> Option<u64> {
    let mut attributes = netlink::attributes(body.get(GENL_HEADER_BYTES..)?);
    let value = attributes.find(|(kind, _)| *kind == wanted)?.1;
    Some(match *value {
        [a, b] => u64::from(u16::from_ne_bytes([a, b])),
        [a, b, c, d] => u64::from(u32::from_ne_bytes([a, b, c, d])),
        _ => u64::from_ne_bytes(value.try_into().ok()?),
    })
}

fn bytes_of(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_stand_in_blocks_of_32() {
        let mut states = [0_u32; 8];
        (states[4], states[6], states[7]) = (0b11, 0b10, 0b01);
        assert_eq!(feature_at(&states, 32), Feature { on: false, fixed: true }, "never changed");
        assert_eq!(feature_at(&states, 33), Feature { on: true, fixed: false });
        assert_eq!(feature_at(&states, 34), Feature { on: false, fixed: true }, "not available");
        assert_eq!(feature_at(&states, 500), Feature { on: false, fixed: true }, "beyond the answer");
    }

    #[test]
    fn xdp_features_are_read_from_their_attributes() {
        let mut body = vec![1, 1, 0, 0];
        netlink::push_attribute(&mut body, NETDEV_A_DEV_IFINDEX, &2_u32.to_ne_bytes());
        netlink::push_attribute(&mut body, NETDEV_A_DEV_XDP_FEATURES, &43_u64.to_ne_bytes());
        netlink::push_attribute(&mut body, NETDEV_A_DEV_XDP_ZC_MAX_SEGS, &18_u32.to_ne_bytes());
        let all = XdpFeatures { native: true, zero_copy: true, multi_buffer: true, zero_copy_buffers_max: 18 };
        assert_eq!(decode_xdp_features(&body), Some(all));
        for cut in 0..body.len() {
            assert!(decode_xdp_features(&body[..cut]).is_none_or(|reported| reported.native), "cut at {cut}");
        }
    }

    #[test]
    fn the_loopback_tells_its_features() {
        let lo = Interface::find("lo").expect("every namespace has lo");
        let features = lo.features().expect("every device has features");
        assert!(features.get("loopback").is_some_and(|feature| feature.on && feature.fixed), "{features:?}");
    }
}
