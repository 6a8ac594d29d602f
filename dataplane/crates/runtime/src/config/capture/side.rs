//! `[[feed.side]]`: one copy of a feed, and the frames that belong to it.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Trailer;
use crate::config::fields;

/// Where a side's frames come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum SourceKind {
    /// An AF_XDP interface (`interface`).
    AfXdp,
    /// A capture file (`file`), replayed at full speed with its own timestamps.
    File,
}

/// `[[feed.side]]`: one line of the feed, such as A or B.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Side {
    /// The side's name. Sides count as A, B and so on, in the order of their sections.
    pub name: String,
    /// Where its frames come from.
    #[serde(default = "Side::source_default")]
    pub source: SourceKind,
    /// With `source = "af_xdp"`: the interface that receives the line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// With `source = "file"`: the capture file.
    #[serde(default, deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// With `source = "file"`: the core that reads the file. Required with several `[[core]]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub core: Option<String>,
    /// The tap or switch that wrote the capture time into each frame of `file`. That time replaces the file's own timestamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trailer: Option<Trailer>,
    /// Destination addresses and ports, `"233.215.21.4:10378"` or `"[ff3e::1234]:10378"`: multicast groups are joined.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Only capture frames of this VLAN; 0: only frames without a tag. Without it: frames of every VLAN. If a frame has two
    /// tags, the outer one counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// Join the groups on this interface instead of `interface`, for example on a VLAN's (`"eth1.100"`). `"off"` joins nothing,
    /// for taps and mirror ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join: Option<String>,
    /// The only senders from which the groups are joined (source-specific multicast, needed in 232.0.0.0/8 and ff30::/12).
    /// Packets of other senders to these groups are unplaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join_from: Vec<IpAddr>,
}

/// In `join`: no group is joined.
const JOIN_OFF: &str = "off";

/// The frames of its groups that belong to a side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::config) enum Tags<'a> {
    /// All.
    Every,
    /// Those of this VLAN.
    Of(u16),
    /// Those of the VLAN interface on which it joins the groups. Only the host knows the number.
    Joined(&'a str),
}

impl Tags<'_> {
    /// Whether a frame can belong to both sides, as far as the file shows.
    pub(in crate::config) fn meet(self, other: Tags<'_>) -> bool {
        self == other || self == Tags::Every || other == Tags::Every
    }
}

/// Reads an entry of `groups`: an address that a packet can be sent to, and a port.
pub fn group(text: &str) -> Option<SocketAddr> {
    let to: SocketAddr = text.parse().ok()?;
    // Packets have no interface name in their address, and no IPv4 address in an IPv6 header.
    let on_wire = match to {
        SocketAddr::V4(_) => true,
        SocketAddr::V6(to) => to.scope_id() == 0 && to.ip().to_ipv4_mapped().is_none(),
    };
    (on_wire && to.port() > 0 && !to.ip().is_unspecified()).then_some(to)
}

impl Side {
    fn source_default() -> SourceKind {
        SourceKind::AfXdp
    }

    /// The name of the interface on which the groups are joined, if they are.
    pub fn joined_on(&self) -> Option<&str> {
        self.join.as_deref().or(self.interface.as_deref()).filter(|name| *name != JOIN_OFF)
    }

    /// Its groups as addresses. [`crate::config::check`] reports invalid entries.
    pub fn destinations(&self) -> impl Iterator<Item = SocketAddr> + Clone {
        self.groups.iter().filter_map(|text| group(text))
    }

    /// The senders from which this group is joined; `None` among them: any.
    pub fn senders(&self, group: IpAddr) -> Vec<Option<IpAddr>> {
        match self.join_from.is_empty() {
            true => vec![None],
            false => {
                self.join_from.iter().filter(|from| from.is_ipv4() == group.is_ipv4()).copied().map(Some).collect()
            }
        }
    }

    pub(in crate::config) fn tags(&self) -> Tags<'_> {
        match (self.vlan, self.join.as_deref()) {
            (Some(vlan), _) => Tags::Of(vlan),
            (None, Some(name)) if name != JOIN_OFF && self.interface.as_deref() != Some(name) => Tags::Joined(name),
            _ => Tags::Every,
        }
    }
}
