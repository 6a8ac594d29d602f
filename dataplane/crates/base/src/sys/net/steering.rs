//! Reads steering rules (`ethtool -n`), and tells whether they send a group to a queue with a socket. It changes nothing.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::interface::Interface;

const ETHTOOL_GRXCLSRLCNT: u32 = 0x2e;
const ETHTOOL_GRXCLSRULE: u32 = 0x2f;
const ETHTOOL_GRXCLSRLALL: u32 = 0x30;

/// Words of `struct ethtool_rxnfc` (linux/ethtool.h): cmd 0, flow type 1, data 2..4, the rule 4..46, count 46, then the
/// locations. Within the rule: type 4, its values from 5, its masks 23..41, queue 42..44, location 44.
const RXNFC_WORDS: usize = 48;
const RXNFC_COUNT: usize = 46;
const RXNFC_LOCATIONS: usize = 47;
const RULE_TYPE: usize = 4;
const RULE_VALUES: usize = 5;
const RULE_MASKS: usize = 23;
/// The masks of `struct ethtool_flow_ext`, behind those of the flow.
const RULE_MASKS_EXTENDED: Range<usize> = 36..41;
const RULE_QUEUE: usize = 42;
const RULE_LOCATION: usize = 44;

const UDP_V4_FLOW: u32 = 0x02;
const UDP_V6_FLOW: u32 = 0x06;
const IP_USER_FLOW: u32 = 0x0d;
const IPV6_USER_FLOW: u32 = 0x0e;
/// Flags in the upper bits of a rule's type: the extended masks count, the queues are those of an RSS context.
const FLOW_EXT: u32 = 0x8000_0000;
const FLOW_MAC_EXT: u32 = 0x4000_0000;
const FLOW_RSS: u32 = 0x2000_0000;
const FLOW_TYPE_MASK: u32 = 0x00ff_ffff;

/// Most rules that are read: mlx5 has space for 1,024 and i40e for 8,192.
const RULES_MAX: u32 = 8_192;

/// One steering rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct FlowRule {
    /// Its number for `ethtool -N … delete`. Of several rules that match a frame, the lowest number counts.
    pub location: u32,
    pub udp: bool,
    /// The destination address of the rule; none: any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The destination port of the rule; none: any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The queue that it steers to; none: it drops.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<u32>,
    /// The rule has another condition, such as a sender, or uses several queues: some frames to address and port
    /// can arrive on other queues.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

impl FlowRule {
    /// Whether it names the group, or its address or port.
    pub fn takes(&self, group: SocketAddr) -> bool {
        let names = self.address.is_some() || self.port.is_some();
        names
            && self.address.is_none_or(|address| address == group.ip())
            && self.port.is_none_or(|port| self.udp && port == group.port())
    }

    /// Whether it may match a frame of the group.
    fn concerns(&self, group: SocketAddr) -> bool {
        self.takes(group) || (self.udp && self.address.is_none() && self.port.is_none())
    }
}

/// Why frames of a group can arrive on a queue without a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Astray {
    /// No rule matches all of them: the NIC chooses the queue.
    NoRule,
    /// This rule drops them, or leads them to such a queue.
    By(FlowRule),
}

/// Whether the rules lead every frame of the group to one of the first `queues` queues; if not, why.
pub fn astray(rules: &[FlowRule], group: SocketAddr, queues: u32) -> Option<Astray> {
    astray_from(rules, group, |queue| queue < queues)
}

/// The same for any set of queues.
pub fn astray_from(rules: &[FlowRule], group: SocketAddr, is_right: impl Fn(u32) -> bool) -> Option<Astray> {
    let mut rules: Vec<&FlowRule> = rules.iter().filter(|rule| rule.concerns(group)).collect();
    rules.sort_unstable_by_key(|rule| rule.location);
    for rule in rules {
        if !rule.queue.is_some_and(&is_right) {
            return Some(Astray::By(*rule));
        }
        if !rule.partial {
            return None;
        }
    }
    Some(Astray::NoRule)
}

/// The reason why an interface cannot steer any group.
pub const NO_RULES: &str = "the driver has no steering rules";

/// The field by which a driver can steer a group, as the sources of Linux 6.12 have it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleKind {
    /// ice, i40e, ixgbe, mlx5, bnxt and sfc, and every unknown driver.
    AddressAndPort,
    /// The destination's MAC address.
    Mac,
}

impl RuleKind {
    /// igc has 16 places for addresses (`IGC_RAR_ENTRIES`), and its own address takes one.
    pub const MACS_MAX: usize = 15;

    /// The kind of rule for a group, or the reason why this driver has none.
    pub fn of(driver: &str, group: SocketAddr) -> Result<RuleKind, &'static str> {
        match driver {
            // `igb_add_ethtool_nfc_entry` takes only Ethernet rules, and only the I210 takes one for a MAC address. But
            // `igb_rar_set_index` never marks a multicast address as valid. The hash has a fixed key (`igb_set_rxfh`), and
            // depends on the sender.
            "igb" => Err("igb has no rules for IP addresses, ports or multicast MAC addresses"),
            // `igc_ethtool_add_nfc_rule` takes only Ethernet rules. `igc_set_mac_filter_hw` takes every address.
            "igc" if group.ip().is_multicast() => Ok(RuleKind::Mac),
            "igc" => Err("igc has rules only for MAC addresses, which are the same for all unicast frames"),
            // `ixgbe_flowspec_to_flow_type`
            "ixgbe" if group.is_ipv6() => Err("ixgbe has no rules for IPv6"),
            _ => Ok(RuleKind::AddressAndPort),
        }
    }
}

impl Interface {
    /// The size of its table of rules; `None` if the driver does not report it.
    pub fn flow_rules_max(&self) -> Option<u32> {
        // SAFETY: `read_rules_max` gives a `struct ethtool_rxnfc` with room for as many locations as it asks for.
        read_rules_max(|words| unsafe { self.ethtool(words) })
    }

    /// Its steering rules.
    ///
    /// # Errors
    /// Errors of the kernel: `EOPNOTSUPP` if the driver has no rules.
    pub fn flow_rules(&self) -> io::Result<Vec<FlowRule>> {
        // SAFETY: `read_rules` gives a `struct ethtool_rxnfc` with room for as many locations as it asks for.
        read_rules(|words| unsafe { self.ethtool(words) })
    }
}

/// Reads the rules with `ask`, which answers a `struct ethtool_rxnfc`, given as words.
fn read_rules(ask: impl Fn(&mut [u32]) -> io::Result<()>) -> io::Result<Vec<FlowRule>> {
    // Two words more than the structure, whose size is that of 64-bit words.
    let mut counted = [0_u32; RXNFC_WORDS + 2];
    counted[0] = ETHTOOL_GRXCLSRLCNT;
    ask(&mut counted)?;
    let count = counted[RXNFC_COUNT].min(RULES_MAX);
    let mut listed = vec![0_u32; RXNFC_WORDS + count as usize];
    (listed[0], listed[RXNFC_COUNT]) = (ETHTOOL_GRXCLSRLALL, count);
    ask(&mut listed)?;
    let count = listed[RXNFC_COUNT].min(count) as usize;
    let rule = |location: &u32| {
        let mut words = [0_u32; RXNFC_WORDS + 2];
        (words[0], words[RULE_LOCATION]) = (ETHTOOL_GRXCLSRULE, *location);
        ask(&mut words)?;
        Ok(decode_rule(&words))
    };
    listed[RXNFC_LOCATIONS..].iter().take(count).map(rule).collect()
}

/// ice, i40e, bnxt and sfc report the size with the number of rules. ixgbe, igc and mlx5 report it only with the list.
fn read_rules_max(ask: impl Fn(&mut [u32]) -> io::Result<()>) -> Option<u32> {
    /// A flag in the size: the driver can choose the location of a rule.
    const RX_CLS_LOC_SPECIAL: u32 = 0x8000_0000;
    let mut count = 0;
    [ETHTOOL_GRXCLSRLCNT, ETHTOOL_GRXCLSRLALL].into_iter().find_map(|command| {
        let mut words = vec![0_u32; RXNFC_WORDS + 2 + count as usize];
        (words[0], words[RXNFC_COUNT]) = (command, count);
        ask(&mut words).ok()?;
        count = words[RXNFC_COUNT].min(RULES_MAX);
        Some(halves(words[2], words[3]).0 & !RX_CLS_LOC_SPECIAL).filter(|size| *size > 0)
    })
}

fn decode_rule(words: &[u32]) -> FlowRule {
    let (flags, kind) = (words[RULE_TYPE], words[RULE_TYPE] & FLOW_TYPE_MASK);
    // The queue's word has the virtual function above it; all ones is RX_CLS_FLOW_DISC.
    let drops = words[RULE_QUEUE] == u32::MAX && words[RULE_QUEUE + 1] == u32::MAX;
    let (queue, function) = halves(words[RULE_QUEUE], words[RULE_QUEUE + 1]);
    let rule = FlowRule { location: words[RULE_LOCATION], queue: (!drops).then_some(queue), ..FlowRule::default() };
    // struct ethtool_tcpip4_spec and ethtool_tcpip6_spec: source, destination, source port, destination port, traffic class;
    // the …usrip… ones have four bytes of any kind in place of the ports, and the protocol behind them. Network order.
    let (udp, address_words) = match kind {
        UDP_V4_FLOW | IP_USER_FLOW => (kind == UDP_V4_FLOW, 1),
        UDP_V6_FLOW | IPV6_USER_FLOW => (kind == UDP_V6_FLOW, 4),
        _ => return FlowRule { partial: true, ..rule },
    };
    let (destination, ports) = (address_words..2 * address_words, 2 * address_words);
    let values = &words[RULE_VALUES..RULE_MASKS];
    let masks = &words[RULE_MASKS..RULE_MASKS_EXTENDED.start];
    let has_address = masks[destination.clone()].iter().all(|mask| *mask == u32::MAX);
    let [_, _, port_masks @ ..] = masks[ports].to_ne_bytes();
    let has_port = udp && port_masks == [0xff, 0xff];
    // The rule also compares something else than a complete address and a complete port.
    let mut others = masks.to_vec();
    if has_address {
        others[destination.clone()].fill(0);
    }
    if has_port {
        others[ports] &= u32::from_ne_bytes([0xff, 0xff, 0, 0]);
    }
    let extended = flags & (FLOW_EXT | FLOW_MAC_EXT) != 0 && words[RULE_MASKS_EXTENDED].iter().any(|mask| *mask != 0);
    let [.., high, low] = values[ports].to_ne_bytes();
    FlowRule {
        udp,
        address: has_address.then(|| address(&values[destination])),
        port: has_port.then(|| u16::from_be_bytes([high, low])),
        partial: others.iter().any(|mask| *mask != 0) || extended || flags & FLOW_RSS != 0 || (!drops && function != 0),
        ..rule
    }
}

/// An address of one word, or of four.
fn address(words: &[u32]) -> IpAddr {
    match *words {
        [a, b, c, d] => {
            let mut bytes = [0; 16];
            for (to, word) in bytes.as_chunks_mut::<4>().0.iter_mut().zip([a, b, c, d]) {
                *to = word.to_ne_bytes();
            }
            bytes.into()
        }
        _ => words[0].to_ne_bytes().into(),
    }
}

/// The lower and the upper half of a 64-bit value in two words.
fn halves(first: u32, second: u32) -> (u32, u32) {
    if cfg!(target_endian = "little") { (first, second) } else { (second, first) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// `struct ethtool_rxnfc` as linux/ethtool.h has it, with the flow's 52 bytes as bytes.
    #[repr(C)]
    #[derive(Clone, Copy)]
    struct Rxnfc {
        cmd: u32,
        flow_type: u32,
        data: u64,
        fs: FlowSpec,
        rule_cnt: u32,
        rule_locs: [u32; 0],
    }

    #[repr(C)]
    #[derive(Clone, Copy)]
    struct FlowSpec {
        flow_type: u32,
        h_u: [u8; 52],
        h_ext: FlowExt,
        m_u: [u8; 52],
        m_ext: FlowExt,
        ring_cookie: u64,
        location: u32,
    }

    #[repr(C)]
    #[derive(Clone, Copy, Default)]
    struct FlowExt {
        padding: [u8; 2],
        h_dest: [u8; 6],
        vlan_etype: u16,
        vlan_tci: u16,
        data: [u32; 2],
    }

    /// A flow as `ethtool -N eth1 flow-type udp4 dst-ip A dst-port P action Q loc L` gives it to the kernel.
    fn udp(group: &str, queue: u64, location: u32) -> FlowSpec {
        let group: SocketAddr = group.parse().expect("an address and port");
        let (mut h_u, mut m_u) = ([0; 52], [0; 52]);
        let (flow_type, address) = match group.ip() {
            IpAddr::V4(address) => (UDP_V4_FLOW, address.octets().to_vec()),
            IpAddr::V6(address) => (UDP_V6_FLOW, address.octets().to_vec()),
        };
        let length = address.len();
        h_u[length..2 * length].copy_from_slice(&address);
        m_u[length..2 * length].fill(0xff);
        h_u[2 * length + 2..2 * length + 4].copy_from_slice(&group.port().to_be_bytes());
        m_u[2 * length + 2..2 * length + 4].fill(0xff);
        let none = FlowExt::default();
        FlowSpec { flow_type, h_u, h_ext: none, m_u, m_ext: none, ring_cookie: queue, location }
    }

    /// Answers as a driver with these rules does.
    fn driver(rules: &[FlowSpec]) -> impl Fn(&mut [u32]) -> io::Result<()> {
        let rules: BTreeMap<u32, FlowSpec> = rules.iter().map(|rule| (rule.location, *rule)).collect();
        move |words| {
            let asked = words.as_mut_ptr().cast::<Rxnfc>();
            assert!(size_of_val(words) >= size_of::<Rxnfc>());
            // SAFETY: the words have room for the structure, as was just asserted, and any bits are a valid one.
            let mut request = unsafe { asked.read_unaligned() };
            let mut locations = Vec::new();
            match request.cmd {
                ETHTOOL_GRXCLSRLCNT => request.rule_cnt = rules.len() as u32,
                ETHTOOL_GRXCLSRLALL => {
                    assert_eq!(request.rule_cnt as usize, rules.len(), "the kernel refuses fewer with EMSGSIZE");
                    locations.extend(rules.keys());
                    request.data = 1_024;
                }
                ETHTOOL_GRXCLSRULE => request.fs = rules[&request.fs.location],
                other => panic!("command {other:#x}"),
            }
            // SAFETY: as above.
            unsafe { asked.write_unaligned(request) };
            // The first stands in the padding at the structure's end.
            let at = std::mem::offset_of!(Rxnfc, rule_locs) / 4;
            words[at..].iter_mut().zip(locations).for_each(|(to, location)| *to = location);
            Ok(())
        }
    }

    fn group(text: &str) -> SocketAddr {
        text.parse().expect("an address and port")
    }

    #[test]
    fn rules_are_read_from_the_kernels_structure() {
        let groups = ["233.215.21.4:10378", "[ff3e::1234]:9000"];
        let rules = read_rules(driver(&[udp(groups[0], 3, 7), udp(groups[1], 1, 1_023)])).expect("answers");
        let expected = |text: &str, queue, location| {
            let (address, port) = (Some(group(text).ip()), Some(group(text).port()));
            FlowRule { location, udp: true, address, port, queue: Some(queue), partial: false }
        };
        assert_eq!(rules, [expected(groups[0], 3, 7), expected(groups[1], 1, 1_023)]);
        assert_eq!(read_rules(driver(&[])).expect("answers"), []);
        let refused = read_rules(|_| Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP)));
        assert!(refused.is_err(), "a driver without rules");
    }

    #[test]
    fn the_size_of_the_table_comes_with_the_count_or_with_the_list() {
        assert_eq!(read_rules_max(driver(&[udp("239.1.1.1:9000", 3, 7)])), Some(1_024));
        let with_flag = |words: &mut [u32]| {
            (words[2], words[3]) = halves(0x8000_0200, 0);
            Ok(())
        };
        assert_eq!(read_rules_max(with_flag), Some(512));
        assert_eq!(read_rules_max(|_| Ok(())), None);
    }

    #[test]
    fn what_else_a_rule_asks_for_makes_it_partial() {
        let whole = udp("239.1.1.1:9000", 1, 0);
        let one = |spec: FlowSpec| read_rules(driver(&[spec])).expect("answers")[0];
        assert!(!one(whole).partial);
        // Masks that the flags do not switch on mean nothing.
        let vlan = FlowExt { vlan_tci: 0x0fff, ..FlowExt::default() };
        assert!(!one(FlowSpec { m_ext: vlan, ..whole }).partial);
        assert!(one(FlowSpec { m_ext: vlan, flow_type: UDP_V4_FLOW | FLOW_EXT, ..whole }).partial);
        assert!(one(FlowSpec { flow_type: UDP_V4_FLOW | FLOW_RSS, ..whole }).partial);
        assert!(one(FlowSpec { ring_cookie: 2 << 32 | 1, ..whole }).partial, "a virtual function's queue");
        for (byte, what) in [(0, "source"), (8, "source port"), (12, "type of service")] {
            let mut spec = whole;
            spec.m_u[byte] = 0xff;
            let rule = one(spec);
            assert!(rule.partial && rule.address.is_some() && rule.port == Some(9_000), "{what}: {rule:?}");
        }
        let mut network = whole;
        network.m_u[7] = 0;
        assert_eq!((one(network).address, one(network).partial), (None, true), "239.1.1.0/24");
        assert_eq!(one(FlowSpec { ring_cookie: u64::MAX, ..whole }).queue, None, "it drops");
    }

    #[test]
    fn a_group_is_led_by_its_first_rule() {
        let (ours, other) = (group("239.1.1.1:9000"), group("239.1.1.2:9000"));
        let read = |rules: &[FlowSpec]| read_rules(driver(rules)).expect("answers");
        let led = read(&[udp("239.1.1.1:9000", 1, 5), udp("239.1.1.1:9000", 7, 6)]);
        assert_eq!(astray(&led, ours, 2), None);
        assert_eq!(astray(&led, other, 2), Some(Astray::NoRule));
        assert_eq!(astray(&led, ours, 1), Some(Astray::By(led[0])), "queue 1 has no socket");
        // One sender's frames are led right, the others' are not.
        let mut one_sender = udp("239.1.1.1:9000", 0, 1);
        one_sender.m_u[..4].fill(0xff);
        assert_eq!(astray(&read(&[one_sender]), ours, 2), Some(Astray::NoRule));
        let mut all_udp = udp("239.1.1.1:9000", 6, 0);
        all_udp.m_u.fill(0);
        let caught = read(&[all_udp, udp("239.1.1.1:9000", 1, 5)]);
        assert_eq!(astray(&caught, ours, 2), Some(Astray::By(caught[0])), "a rule for all UDP comes first");
        let dropped = read(&[udp("239.1.1.1:9000", u64::MAX, 0)]);
        assert_eq!(astray(&dropped, ours, 2), Some(Astray::By(dropped[0])));
    }
}
