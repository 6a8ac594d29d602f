//! The number of receive queues to open: all queues of the interface, or fewer if steering rules send every group to these.

use std::io;
use std::net::SocketAddr;

use sluice_base::sys::net::interface as nic;
use sluice_base::sys::net::steering::{Astray, FlowRule, astray};
use sluice_host::needs::steering::{self, Detour, Remedy};
use sluice_runtime::config::{Config, Finding, Interface};
use sluice_runtime::metrics::fields::counted;

/// The number of sockets for an interface with `has` receive queues, or what is wrong with `queues`. `adds`: the driver adds
/// queues with the XDP program, so `ethtool` does not set their number.
///
/// # Errors
/// More queues than the interface has, or a group whose frames can come on another queue. The message has the command that helps.
pub fn opened(
    settings: &Interface,
    has: u32,
    adds: bool,
    groups: &[SocketAddr],
    rules: impl FnOnce() -> io::Result<Vec<FlowRule>>,
) -> Result<u32, String> {
    let (asked, name) = (settings.queues, &settings.name);
    if asked == 0 || asked == has {
        return Ok(has);
    }
    let all = match adds {
        true => "set queues = 0, because the driver can add queues with the XDP program".into(),
        false if asked < has => format!(
            "set queues = 0, and let the NIC use fewer queues (\"ethtool -X {name} equal {asked}\", or the doctor's command for this driver)"
        ),
        false => format!("set queues = {has}, or run \"ethtool -L {name} combined {asked}\""),
    };
    if asked > has {
        return Err(format!("queues = {asked}, but it has {has}: {all}"));
    }
    let Ok(rules) = rules() else {
        return Err(format!(
            "queues = {asked}, but it has {has}, and its driver has no steering rules: frames of a queue without a socket would be lost; {all}"
        ));
    };
    let led_astray: Vec<(SocketAddr, Astray)> =
        groups.iter().filter_map(|group| Some((*group, astray(&rules, *group, asked)?))).collect();
    let Some((group, why)) = led_astray.first() else { return Ok(asked) };
    let more = match led_astray.len() {
        1 => String::new(),
        count => format!(" and {}", counted(count as u64 - 1, "more group")),
    };
    let steer = format!("\"sluice steer FILE | sudo sh\" adds the rules; or {all}");
    Err(match why {
        Astray::NoRule => format!(
            "queues = {asked}, but it has {has}, and no steering rule sends {group}{more} to one of the {asked}: {steer}"
        ),
        Astray::By(rule) => {
            let does = rule.queue.map_or("drops it".into(), |queue| format!("sends it to queue {queue}"));
            format!(
                "queues = {asked}, but it has {has}, and {group}{more} would be lost: steering rule {0} {does}; \"sudo ethtool -N {name} delete {0}\" removes it, then {steer}",
                rule.location
            )
        }
    })
}

/// A warning for each reason why frames arrive on another core than that of their arbiter.
pub fn detours(config: &Config, settings: &Interface, interface: &nic::Interface, queues: u32) -> Vec<Finding> {
    let rules = interface.flow_rules().ok();
    let warning = |Detour { seen, remedy }| {
        let remedy = match &remedy {
            Remedy::Steer => "\"sluice steer FILE | sudo sh\" sets the rules",
            Remedy::Advice(text) => text,
        };
        Finding { key: format!("interface \"{}\"", settings.name), what: format!("{seen}: {remedy}") }
    };
    let detours = steering::detours(config, settings, queues, &interface.driver(), rules.as_deref());
    detours.into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(location: u32, group: &str, queue: u32) -> FlowRule {
        let group: SocketAddr = group.parse().expect("an address and port");
        let (address, port) = (Some(group.ip()), Some(group.port()));
        FlowRule { location, udp: true, address, port, queue: Some(queue), partial: false }
    }

    #[test]
    fn fewer_queues_need_a_rule_for_each_group() {
        let groups = ["239.1.1.1:9000", "239.1.1.2:9000"].map(|group| group.parse().expect("a group"));
        let of = |queues: u32, rules: Option<&[FlowRule]>| {
            let settings = Interface { queues, ..Interface::new("eth1".into()) };
            let unsupported = || io::Error::from(io::ErrorKind::Unsupported);
            opened(&settings, 8, false, &groups, || rules.map(<[_]>::to_vec).ok_or_else(unsupported))
        };
        let both = [rule(1, "239.1.1.1:9000", 0), rule(2, "239.1.1.2:9000", 1)];
        assert_eq!([of(0, None), of(8, None), of(2, Some(&both))], [Ok(8), Ok(8), Ok(2)]);
        for (queues, rules, parts) in [
            (9, None, ["it has 8", "set queues = 8", "\"ethtool -L eth1 combined 9\""]),
            (2, None, ["no steering rules", "set queues = 0", "\"ethtool -X eth1 equal 2\""]),
            (
                2,
                Some(&both[..0]),
                ["239.1.1.1:9000 and 1 more group to one of the 2", "\"sluice steer FILE | sudo sh\"", ""],
            ),
            (2, Some(&both[..1]), ["no steering rule sends 239.1.1.2:9000 to", "\"sluice steer FILE | sudo sh\"", ""]),
            (1, Some(&both[..]), ["rule 2 sends it to queue 1", "\"sudo ethtool -N eth1 delete 2\"", "sluice steer"]),
        ] {
            let message = of(queues, rules).expect_err("a group without a socket");
            parts.iter().for_each(|part| assert!(message.contains(part), "{part}: {message}"));
        }
    }

    #[test]
    fn a_driver_that_adds_queues_gets_no_advice_to_set_their_number() {
        let settings = Interface { queues: 2, ..Interface::new("eth1".into()) };
        let refused = opened(&settings, 4, true, &[], || Err(io::ErrorKind::Unsupported.into())).expect_err("it has 4");
        assert!(refused.contains("set queues = 0") && !refused.contains("ethtool"), "{refused}");
    }
}
