//! Limits on connections and subscribers, in total and for each address; and subscriptions with several flows.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

use sluice_base::sys::clock;
use sluice_base::wire::http::Refusal;

use super::flows::FlowShare;
use super::subscriber::AccessPolicy;

/// Connections in addition to the subscribers: requests, answers and closes. A handshake takes a round trip, so this
/// allows for many clients that reconnect after a restart.
const OTHERS_MAX: usize = 512;
/// The same for one address.
const OTHERS_PER_ADDRESS_MAX: usize = 64;

/// Limits on connections and subscribers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubscriberLimits {
    /// Most connections of subscribers.
    pub subscribers_max: usize,
    /// Most of them from one address.
    pub per_address_max: usize,
    /// Most flows of a subscription. 1: the server answers the parameter, but offers no further flow.
    pub flows_max: u32,
}

/// Why a connection was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LimitReached {
    All,
    /// Too many from its address.
    Address,
}

#[derive(Clone, Copy, Default)]
struct ConnectionCounts {
    connections: usize,
    streams: usize,
}

/// How a subscriber's connection was counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CountedSubscriber {
    /// The subscription, if this is its first flow. It ends with this connection.
    group: Option<u64>,
    /// Whether it counts as a subscriber: only the first flow does.
    pub first: bool,
}

/// Refused requests, by reason.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct RefusalCounts {
    pub(crate) subscribers: u64,
    pub(crate) address: u64,
    pub(crate) token: u64,
    /// The run was not known yet.
    pub(crate) early: u64,
}

/// The address for the limits. Of IPv6 it is the first 64 bits: one host may have all addresses that begin with them.
fn host(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
    }
}

/// Counts the connections, and refuses those above a limit.
pub(crate) struct ConnectionLimits {
    settings: SubscriberLimits,
    all: ConnectionCounts,
    subscribers: usize,
    /// By the address that [`host`] returns.
    addresses: HashMap<IpAddr, ConnectionCounts>,
    /// The number of flows of each subscription with several.
    groups: HashMap<u64, u32>,
    /// Why the server refuses every subscriber for now.
    pub(crate) shut: Option<&'static str>,
    pub(crate) refused: RefusalCounts,
}

impl ConnectionLimits {
    pub(crate) fn new(settings: SubscriberLimits) -> ConnectionLimits {
        ConnectionLimits {
            settings,
            all: ConnectionCounts::default(),
            subscribers: 0,
            addresses: HashMap::new(),
            groups: HashMap::new(),
            shut: None,
            refused: RefusalCounts::default(),
        }
    }

    /// Subscribers; one with several flows counts once.
    pub(crate) fn subscribers(&self) -> usize {
        self.subscribers
    }

    /// Connections of any kind.
    pub(crate) fn connections(&self) -> usize {
        self.all.connections
    }

    /// Counts a new connection.
    pub(crate) fn connect(&mut self, address: IpAddr) -> Result<(), LimitReached> {
        let address = host(address);
        let (limits, one) = (self.settings, self.addresses.get(&address).copied().unwrap_or_default());
        if self.all.connections >= limits.subscribers_max.saturating_add(OTHERS_MAX) {
            return Err(LimitReached::All);
        }
        if one.connections >= limits.per_address_max.saturating_add(OTHERS_PER_ADDRESS_MAX) {
            return Err(LimitReached::Address);
        }
        self.all.connections += 1;
        self.addresses.entry(address).or_default().connections += 1;
        Ok(())
    }

    /// A connection has closed and no longer counts.
    pub(crate) fn disconnect(&mut self, address: IpAddr, counted: Option<CountedSubscriber>) {
        if let Some(counted) = counted {
            self.leave(address, counted);
        }
        self.all.connections -= 1;
        let address = host(address);
        let one = self.addresses.get_mut(&address).expect("a connection is counted at its address");
        one.connections -= 1;
        if one.connections == 0 {
            self.addresses.remove(&address);
        }
    }

    /// A connection is no longer a subscriber.
    pub(crate) fn leave(&mut self, address: IpAddr, counted: CountedSubscriber) {
        self.all.streams -= 1;
        self.addresses.get_mut(&host(address)).expect("a connection is counted at its address").streams -= 1;
        self.subscribers -= usize::from(counted.first);
        if let Some(group) = counted.group {
            self.groups.remove(&group);
        }
    }

    fn enter(
        &mut self,
        address: IpAddr,
        share: FlowShare,
        id: Option<u64>,
        flows: bool,
    ) -> Result<CountedSubscriber, Refusal> {
        if let Some(why) = self.shut {
            self.refused.early += 1;
            return Err(Refusal::new(503, why.to_string()));
        }
        let one = self.addresses.get_mut(&host(address)).expect("a connection is counted at its address");
        if self.all.streams >= self.settings.subscribers_max {
            self.refused.subscribers += 1;
            let text = format!("this server has {} subscribers, which is its limit: try again later", self.all.streams);
            return Err(Refusal::new(503, text));
        }
        if one.streams >= self.settings.per_address_max {
            self.refused.address += 1;
            let text = format!("your address has {} subscribers, which is its limit: try again later", one.streams);
            return Err(Refusal::new(429, text));
        }
        self.all.streams += 1;
        one.streams += 1;
        let first = share.flow() == 0;
        self.subscribers += usize::from(first);
        let group = (first && flows).then_some(id).flatten();
        if let Some(group) = group {
            self.groups.insert(group, share.flows());
        }
        Ok(CountedSubscriber { group, first })
    }
}

/// Checks a token: `Authorization`, and the parameter `token`.
pub type TokenCheck = Box<dyn FnMut(Option<&str>, Option<&str>) -> bool + Send>;

/// The access policy of a server with limits and tokens, for one connection's request.
pub(crate) struct ServerPolicy<'a> {
    pub(crate) limits: &'a mut ConnectionLimits,
    pub(crate) tokens: Option<&'a mut TokenCheck>,
    pub(crate) address: IpAddr,
    /// An unused number: the subscription's, if it asks for flows.
    pub(crate) fresh_id: u64,
    pub(crate) counted: &'a mut Option<CountedSubscriber>,
}

impl AccessPolicy for ServerPolicy<'_> {
    fn admits(&mut self, authorization: Option<&str>, token: Option<&str>) -> bool {
        let admits = self.tokens.as_mut().is_none_or(|check| check(authorization, token));
        self.limits.refused.token += u64::from(!admits);
        admits
    }

    fn utc_ns(&self) -> Option<i64> {
        Some(clock::utc_ns())
    }

    fn flows_max(&self) -> u32 {
        self.limits.settings.flows_max
    }

    fn flows_of(&self, id: u64) -> Option<u32> {
        self.limits.groups.get(&id).copied()
    }

    fn enter(&mut self, share: FlowShare, id: Option<u64>, flows: bool) -> Result<Option<u64>, Refusal> {
        let id = id.unwrap_or(self.fresh_id);
        *self.counted = Some(self.limits.enter(self.address, share, Some(id), flows)?);
        Ok(flows.then_some(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([127, 0, 0, last])
    }

    #[test]
    fn subscribers_are_limited_in_total_and_for_each_address() {
        let mut limits =
            ConnectionLimits::new(SubscriberLimits { subscribers_max: 3, per_address_max: 2, flows_max: 4 });
        let enter = |limits: &mut ConnectionLimits, last| {
            limits.connect(address(last)).expect("room for a connection");
            limits.enter(address(last), FlowShare::WHOLE, None, false).map_err(|refusal| refusal.status)
        };
        let first = enter(&mut limits, 1).expect("room");
        assert!(enter(&mut limits, 1).is_ok());
        assert_eq!(enter(&mut limits, 1), Err(429));
        assert!(enter(&mut limits, 2).is_ok());
        assert_eq!(enter(&mut limits, 3), Err(503));
        assert_eq!((limits.subscribers(), limits.connections()), (3, 5));
        limits.disconnect(address(1), None);
        limits.disconnect(address(1), Some(first));
        assert!(enter(&mut limits, 3).is_ok());
        assert_eq!(limits.refused, RefusalCounts { subscribers: 1, address: 1, token: 0, early: 0 });
    }

    #[test]
    fn other_connections_are_limited_too() {
        let mut limits =
            ConnectionLimits::new(SubscriberLimits { subscribers_max: 100, per_address_max: 1, flows_max: 4 });
        for _ in 0..=OTHERS_PER_ADDRESS_MAX {
            limits.connect(address(1)).expect("room");
        }
        assert_eq!(limits.connect(address(1)), Err(LimitReached::Address));
        let mut taken = OTHERS_PER_ADDRESS_MAX + 1;
        while taken < 100 + OTHERS_MAX {
            limits.connect(IpAddr::from(((taken as u128) << 64).to_be_bytes())).expect("room");
            taken += 1;
        }
        assert_eq!(limits.connect(address(3)), Err(LimitReached::All));
        (0..=OTHERS_PER_ADDRESS_MAX).for_each(|_| limits.disconnect(address(1), None));
        assert!(!limits.addresses.contains_key(&address(1)), "an address without connections is forgotten");
    }

    #[test]
    fn addresses_of_one_ipv6_network_count_as_one() {
        let mut limits =
            ConnectionLimits::new(SubscriberLimits { subscribers_max: 100, per_address_max: 2, flows_max: 4 });
        let of = |network: u128, host: u128| IpAddr::from((network << 64 | host).to_be_bytes());
        let enter = |limits: &mut ConnectionLimits, address| {
            limits.connect(address).expect("room for a connection");
            limits.enter(address, FlowShare::WHOLE, None, false).map_err(|refusal| refusal.status)
        };
        let counted: Vec<_> = (1..=2).map(|host| enter(&mut limits, of(7, host)).expect("room")).collect();
        assert_eq!(enter(&mut limits, of(7, 1 << 63)), Err(429));
        assert!(enter(&mut limits, of(8, 1)).is_ok(), "another network");
        limits.disconnect(of(7, 1 << 63), None);
        (1..=2).zip(counted).for_each(|(host, counted)| limits.disconnect(of(7, host), Some(counted)));
        assert_eq!((limits.addresses.len(), limits.connections()), (1, 1));
    }

    #[test]
    fn a_subscription_with_flows_counts_once_and_ends_with_the_first_flow() {
        let mut limits =
            ConnectionLimits::new(SubscriberLimits { subscribers_max: 9, per_address_max: 9, flows_max: 4 });
        let mut counted = [None, None];
        for (flow, counted) in (0..2).zip(&mut counted) {
            limits.connect(address(1)).expect("room");
            let mut policy =
                ServerPolicy { limits: &mut limits, tokens: None, address: address(1), fresh_id: 7, counted };
            let id = if flow == 0 { None } else { Some(7) };
            assert_eq!(policy.flows_of(7), id.map(|_| 2));
            assert_eq!(policy.enter(FlowShare::new(flow, 2), id, true).map_err(|refusal| refusal.status), Ok(Some(7)));
        }
        assert_eq!((limits.subscribers(), limits.connections(), limits.groups.len()), (1, 2, 1));
        limits.disconnect(address(1), counted[0]);
        assert_eq!((limits.subscribers(), limits.connections(), limits.groups.len()), (0, 1, 0));
        limits.disconnect(address(1), counted[1]);
        assert_eq!(limits.connections(), 0);
    }
}
