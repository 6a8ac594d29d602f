//! Network interfaces: names, MTU, link, queues, driver, statistics, and which program or route uses them.

use std::io;
use std::os::fd::AsRawFd;

use super::netlink::{self, Netlink};
use super::socket_calls::open_socket;

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_STATS64: u16 = 23;
const IFLA_NUM_RX_QUEUES: u16 = 32;
const IFLA_CARRIER: u16 = 33;
const IFLA_XDP: u16 = 43;
const IFLA_XDP_ATTACHED: u16 = 2;
const IFLA_XDP_PROG_ID: u16 = 4;
/// First of the program ids for each mode (driver, generic, hardware), used if several programs are attached.
const IFLA_XDP_DRV_PROG_ID: u16 = 5;
const IFLA_CARRIER_UP_COUNT: u16 = 47;
const IFLA_PROP_LIST: u16 = 52;
const IFLA_ALT_IFNAME: u16 = 53;

/// The commands of linux/ethtool.h whose answers have a fixed size.
#[derive(Clone, Copy)]
pub(super) enum Query {
    DriverInfo = 0x03,
    Coalescing = 0x0e,
    Rings = 0x10,
    /// `ETHTOOL_GRXFHINDIR` with a size of 0.
    IndirectionSize = 0x38,
    Channels = 0x3c,
    Timestamps = 0x41,
}

/// The largest of these answers is `struct ethtool_drvinfo`.
const QUERY_WORDS: usize = 49;

const ETHTOOL_GSTRINGS: u32 = 0x1b;
const ETHTOOL_GSTATS: u32 = 0x1d;
const ETH_SS_STATS: u32 = 1;
const ETH_GSTRING_BYTES: usize = 32;
/// Most counters of a driver; mlx5 with 64 queues has about 3,000.
const STATISTICS_MAX: u32 = 65_536;

/// Why an interface cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NicError {
    /// No interface of this name or alternative name.
    #[error("interface {name:?}: this network namespace has no such interface: run \"ip link\" for a list")]
    Unknown { name: String },
    /// The kernel refused a question.
    #[error("interface {name:?}: {what}: {source}")]
    Kernel {
        name: String,
        /// The failed action.
        what: &'static str,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The interface carries the default route.
    #[error(
        "interface {name:?} carries the default route: capturing on it can cut this host off: \
         use another interface, or set force = true"
    )]
    DefaultRoute { name: String },
}

/// How an XDP program is attached, in the kernel's numbering (`IFLA_XDP_ATTACHED`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum XdpAttached {
    /// In the driver.
    Native,
    /// In the kernel's generic receive path.
    Generic,
    /// In the NIC.
    Hardware,
    /// Several at once.
    Several,
}

impl XdpAttached {
    /// The mode's name in messages and exports.
    pub fn label(self) -> &'static str {
        match self {
            XdpAttached::Native => "native",
            XdpAttached::Generic => "generic",
            XdpAttached::Hardware => "hardware",
            XdpAttached::Several => "several",
        }
    }
}

/// One interface as the kernel described it at the time of the question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Interface {
    /// Index in this network namespace. All other calls use it.
    pub index: u32,
    /// The kernel's name (not an alternative one).
    pub name: String,
    pub alternative_names: Vec<String>,
    /// MTU in bytes, without the Ethernet header.
    pub mtu: u32,
    /// Hardware address; empty or other than 6 bytes for links that are not Ethernet.
    pub address: Vec<u8>,
    /// Set up by the administrator.
    pub up: bool,
    /// The link is there.
    pub carrier: bool,
    /// Most receive queues that it can ever have (queue indexes stay below).
    pub rx_queues_max: u32,
    /// The attached XDP program: how, and its id.
    pub xdp: Option<(XdpAttached, u32)>,
}

impl Interface {
    /// Finds an interface by name or alternative name in the calling thread's network namespace.
    pub fn find(name: &str) -> Result<Interface, NicError> {
        let mut body = netlink::ifinfo(0);
        let mut zero_terminated = name.as_bytes().to_vec();
        zero_terminated.push(0);
        // The kernel also finds alternative names here.
        netlink::push_attribute(&mut body, IFLA_ALT_IFNAME, &zero_terminated);
        Interface::ask(name, &body)
    }

    /// Reads the interface again, by index: a changed name is followed.
    pub fn refresh(&self) -> Result<Interface, NicError> {
        Interface::ask(&self.name, &netlink::ifinfo(self.index))
    }

    fn ask(name: &str, body: &[u8]) -> Result<Interface, NicError> {
        let answer = link_message(name, body)?;
        Interface::decode(&answer).ok_or_else(|| NicError::Kernel {
            name: name.to_owned(),
            what: "reading the link",
            source: io::Error::other("the kernel's answer has no index, name or MTU"),
        })
    }

    fn decode(body: &[u8]) -> Option<Interface> {
        let flags = netlink::word(body.get(8..)?)?;
        let mut found = Interface {
            index: netlink::word(body.get(4..)?)?,
            name: String::new(),
            alternative_names: Vec::new(),
            mtu: 0,
            address: Vec::new(),
            up: flags & libc::IFF_UP as u32 != 0,
            carrier: flags & libc::IFF_LOWER_UP as u32 != 0,
            rx_queues_max: 1,
            xdp: None,
        };
        for (kind, value) in netlink::attributes(body.get(netlink::IFINFO_BYTES..)?) {
            match kind {
                IFLA_ADDRESS => found.address = value.to_vec(),
                IFLA_IFNAME => found.name = netlink::text(value),
                IFLA_MTU => found.mtu = netlink::word(value)?,
                IFLA_NUM_RX_QUEUES => found.rx_queues_max = netlink::word(value)?,
                IFLA_CARRIER => found.carrier = value.first() == Some(&1),
                IFLA_XDP => found.xdp = decode_xdp(value),
                IFLA_PROP_LIST => {
                    let names = netlink::attributes(value).filter(|(kind, _)| *kind == IFLA_ALT_IFNAME);
                    found.alternative_names = names.map(|(_, name)| netlink::text(name)).collect();
                }
                _ => {}
            }
        }
        (found.index != 0 && !found.name.is_empty() && found.mtu != 0).then_some(found)
    }

    /// Receive queues in use now (`ethtool -l`: combined + rx). For drivers without channels: the number in sysfs.
    pub fn rx_queues(&self) -> Result<u32, NicError> {
        match self.asked(Query::Channels) {
            // Words: cmd, max rx, max tx, max other, max combined, rx, tx, other, combined.
            Ok(channels) => Ok((channels[5] + channels[8]).max(1)),
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(self.rx_queues_listed()),
            Err(source) => Err(self.error("reading its channels (ethtool -l)", source)),
        }
    }

    /// Queue directories in sysfs, if sysfs shows this namespace; else the largest possible number.
    fn rx_queues_listed(&self) -> u32 {
        let base = format!("/sys/class/net/{}", self.name);
        let index = std::fs::read_to_string(format!("{base}/ifindex")).ok().and_then(|text| text.trim().parse().ok());
        if index != Some(self.index) {
            return self.rx_queues_max;
        }
        let Ok(queues) = std::fs::read_dir(format!("{base}/queues")) else { return self.rx_queues_max };
        let count = queues.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with("rx-")).count();
        (count as u32).max(1)
    }

    /// The driver's name (`ethtool -i`), or `unknown`.
    pub fn driver(&self) -> String {
        self.driver_info().map_or_else(|| "unknown".into(), |info| netlink::text(&info[4..36]))
    }

    /// Whether it is a real device on a bus, and not a virtual link.
    pub fn is_hardware(&self) -> bool {
        let on_bus = self.driver_info().is_some_and(|info| !netlink::text(&info[100..132]).is_empty());
        on_bus && self.driver() != "virtio_net"
    }

    /// Enabled virtual functions (SR-IOV); 0 if sysfs shows none.
    pub fn virtual_functions(&self) -> u32 {
        let path = format!("/sys/class/net/{}/device/sriov_numvfs", self.name);
        std::fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    /// `struct ethtool_drvinfo`: driver at 4, place on the bus at 100, statistics count at 180.
    fn driver_info(&self) -> Option<[u8; 196]> {
        self.asked(Query::DriverInfo).ok()?.map(u32::to_ne_bytes).as_flattened().try_into().ok()
    }

    /// Refuses the interface that carries a default route, unless `forced`.
    pub fn check_not_default_route(&self, forced: bool) -> Result<(), NicError> {
        if !forced && self.carries_default_route() {
            return Err(NicError::DefaultRoute { name: self.name.clone() });
        }
        Ok(())
    }

    /// Whether a default route (IPv4 or IPv6, main table) of this namespace leaves through the interface.
    pub fn carries_default_route(&self) -> bool {
        // /proc/net is the namespace of the process's first thread; this one may be in another.
        let v4 = std::fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
        let v6 = std::fs::read_to_string("/proc/thread-self/net/ipv6_route").unwrap_or_default();
        default_route_v4(&v4, &self.name) || default_route_v6(&v6, &self.name)
    }

    /// How often the link came up since the interface exists. It also counts a loss that was too short for an event.
    pub fn carrier_ups(&self) -> Result<u32, NicError> {
        let answer = link_message(&self.name, &netlink::ifinfo(self.index))?;
        let mut attributes = netlink::attributes(answer.get(netlink::IFINFO_BYTES..).unwrap_or_default());
        let value =
            attributes.find(|(kind, _)| *kind == IFLA_CARRIER_UP_COUNT).and_then(|(_, value)| netlink::word(value));
        value.ok_or_else(|| {
            self.error("reading its carrier count", io::Error::other("the kernel's answer does not contain it"))
        })
    }

    /// The kernel's counters of the interface.
    pub fn statistics(&self) -> Result<LinkStatistics, NicError> {
        let answer = link_message(&self.name, &netlink::ifinfo(self.index))?;
        let attributes = netlink::attributes(answer.get(netlink::IFINFO_BYTES..).unwrap_or_default());
        let value = attributes.into_iter().find(|(kind, _)| *kind == IFLA_STATS64).map(|(_, value)| value);
        value.and_then(LinkStatistics::decode).ok_or_else(|| {
            self.error("reading its statistics", io::Error::other("the kernel's answer does not contain them"))
        })
    }

    /// The driver's own counters by name (`ethtool -S`); empty for a driver that has none.
    pub fn driver_statistics(&self) -> Result<Vec<(String, u64)>, NicError> {
        let Some(info) = self.driver_info() else { return Ok(Vec::new()) };
        let count = netlink::word(&info[180..]).unwrap_or(0);
        if count == 0 {
            return Ok(Vec::new());
        }
        // Room for twice as many: a driver may add queues between the two questions, and the kernel gives no bound.
        let room = count as usize * 2;
        // struct ethtool_gstrings: cmd, string_set, len, then len names; as words for their alignment.
        let mut names = vec![0_u32; 3 + room * ETH_GSTRING_BYTES / 4];
        (names[0], names[1], names[2]) = (ETHTOOL_GSTRINGS, ETH_SS_STATS, count);
        // SAFETY: the answer fits, unless the driver has more than doubled its counters since `driver_info`.
        unsafe { self.ethtool(&mut names) }.map_err(|e| self.error("reading its counters' names", e))?;
        // struct ethtool_stats: cmd and n_stats (one 64-bit word), then the values.
        let mut values = vec![0_u64; 1 + room];
        values[0] = u64::from(ETHTOOL_GSTATS) | u64::from(count) << 32;
        // SAFETY: as for the names.
        unsafe { self.ethtool(&mut values) }.map_err(|e| self.error("reading its counters", e))?;
        let names: Vec<u8> = names[3..].iter().flat_map(|word| word.to_ne_bytes()).collect();
        let named = names.chunks(ETH_GSTRING_BYTES).map(netlink::text).zip(values[1..].iter().copied());
        Ok(named.take(count.min(STATISTICS_MAX) as usize).collect())
    }

    /// The answer to a query, as the words of its structure.
    pub(super) fn asked(&self, query: Query) -> io::Result<[u32; QUERY_WORDS]> {
        let mut words = [0; QUERY_WORDS];
        words[0] = query as u32;
        // SAFETY: the structure of each query fits into these words.
        unsafe { self.ethtool(&mut words) }?;
        Ok(words)
    }

    /// One `SIOCETHTOOL` call. `data` begins with the command.
    ///
    /// # Safety
    /// `data` must be integers, with room for the command's whole answer: the kernel does not know the slice's length.
    pub(super) unsafe fn ethtool<T: Into<u64>>(&self, data: &mut [T]) -> io::Result<()> {
        // SAFETY: the caller ensures the room.
        unsafe { self.ioctl(libc::SIOCETHTOOL, data.as_mut_ptr().cast()) }
    }

    /// One call about the interface.
    ///
    /// # Safety
    /// `data` must point to a writable structure of the type and size that the command asks for.
    pub(super) unsafe fn ioctl(&self, command: libc::Ioctl, data: *mut libc::c_char) -> io::Result<()> {
        let fd = open_socket(libc::AF_INET, libc::SOCK_DGRAM, 0)?;
        // SAFETY: an all-zero ifreq is valid.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        let name = self.name.as_bytes();
        assert!(name.len() < libc::IFNAMSIZ, "the kernel gave an interface name of {} bytes", name.len());
        for (to, from) in request.ifr_name.iter_mut().zip(name) {
            *to = *from as libc::c_char;
        }
        request.ifr_ifru.ifru_data = data;
        // SAFETY: `request` is a valid ifreq, and the caller answers for its data pointer.
        let result = unsafe { libc::ioctl(fd.as_raw_fd(), command, &raw mut request) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    fn error(&self, what: &'static str, source: io::Error) -> NicError {
        NicError::Kernel { name: self.name.clone(), what, source }
    }
}

pub(crate) fn link_message(name: &str, body: &[u8]) -> Result<Vec<u8>, NicError> {
    let error = |source: io::Error| match source.raw_os_error() {
        // ERANGE: longer than any name may be.
        Some(libc::ENODEV | libc::ERANGE | libc::EINVAL) => NicError::Unknown { name: name.to_owned() },
        _ => NicError::Kernel { name: name.to_owned(), what: "reading the link", source },
    };
    let mut netlink = Netlink::open(0, false).map_err(error)?;
    match netlink.request(libc::RTM_GETLINK, 0, body).map_err(error)? {
        Some(message) if message.kind == libc::RTM_NEWLINK => Ok(message.body),
        _ => Err(error(io::Error::other("the kernel's answer has no link"))),
    }
}

fn decode_xdp(value: &[u8]) -> Option<(XdpAttached, u32)> {
    let attribute = |wanted: u16| netlink::attributes(value).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    let mode = match attribute(IFLA_XDP_ATTACHED)?.first()? {
        1 => XdpAttached::Native,
        2 => XdpAttached::Generic,
        3 => XdpAttached::Hardware,
        4 => XdpAttached::Several,
        _ => return None,
    };
    let per_mode = (IFLA_XDP_DRV_PROG_ID..IFLA_XDP_DRV_PROG_ID + 3).find_map(attribute);
    let id = attribute(IFLA_XDP_PROG_ID).or(per_mode).and_then(netlink::word).unwrap_or(0);
    Some((mode, id))
}

/// `/proc/net/route`: interface, destination and mask (eighth column) in hex.
fn default_route_v4(table: &str, name: &str) -> bool {
    table.lines().skip(1).any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields.len() >= 8 && fields[0] == name && fields[1] == "00000000" && fields[7] == "00000000"
    })
}

/// `/proc/net/ipv6_route`: destination, prefix length, …, interface (last). `::/0` on `lo` is the unreachable entry.
fn default_route_v6(table: &str, name: &str) -> bool {
    table.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields.len() >= 10
            && fields[9] == name
            && name != "lo"
            && fields[0].bytes().all(|digit| digit == b'0')
            && fields[1] == "00"
    })
}

/// Counters of an interface (`struct rtnl_link_stats64`). Do not use them as "captured": they also count frames that XDP drops.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkStatistics {
    /// Frames received.
    pub rx_packets: u64,
    /// Frames sent.
    pub tx_packets: u64,
    pub rx_bytes: u64,
    pub tx_bytes: u64,
    /// Frames dropped in receiving.
    pub rx_dropped: u64,
    /// Frames dropped in sending (for veth: the peer's ring was full).
    pub tx_dropped: u64,
    /// Frames lost because no buffer was free.
    pub rx_missed: u64,
    /// Receive errors of every kind.
    pub rx_errors: u64,
}

impl LinkStatistics {
    fn decode(value: &[u8]) -> Option<LinkStatistics> {
        let word = |index: usize| Some(u64::from_ne_bytes(value.get(index * 8..index * 8 + 8)?.try_into().ok()?));
        Some(LinkStatistics {
            rx_packets: word(0)?,
            tx_packets: word(1)?,
            rx_bytes: word(2)?,
            tx_bytes: word(3)?,
            rx_errors: word(4)?,
            rx_dropped: word(6)?,
            tx_dropped: word(7)?,
            rx_missed: word(15)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_routes_are_found_by_interface() {
        let v4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                  eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                  eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        assert!(default_route_v4(v4, "eth0"));
        assert!(!default_route_v4(v4, "eth1"));
        let zero = "0".repeat(32);
        let v6 = format!(
            "{zero} 00 {zero} 00 fe80{} 00000400 00000001 00000000 00000003 eth2\n\
             {zero} 00 {zero} 00 {zero} ffffffff 00000001 00000000 00200200 lo\n",
            "0".repeat(28)
        );
        assert!(default_route_v6(&v6, "eth2"));
        assert!(!default_route_v6(&v6, "lo"));
    }

    #[test]
    fn the_loopback_is_found_and_nonsense_is_not() {
        let lo = Interface::find("lo").expect("every namespace has lo");
        assert_eq!((lo.name.as_str(), lo.refresh().expect("still there").index), ("lo", lo.index));
        for name in ["no-such-interface", "", &"x".repeat(15), &"x".repeat(127), &"x".repeat(500)] {
            assert!(matches!(Interface::find(name), Err(NicError::Unknown { .. })), "{name:?}");
        }
    }
}
