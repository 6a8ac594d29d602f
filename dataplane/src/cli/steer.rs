//! `sluice steer CONFIG`: the `ethtool` commands that send each group to a receive queue on the core of its arbiter.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;

use sluice_base::sys::net::interface as nic;
use sluice_base::sys::net::steering::{FlowRule, NO_RULES, RuleKind};
use sluice_host::needs::reach::{QueueChoice, useful_queues};
use sluice_host::needs::steering::{self, Detour, Placed, Remedy};
use sluice_runtime::config::{self, Config, Interface, Through};
use sluice_runtime::metrics::fields::counted;

use super::{Exit, Failure, Outcome};
use crate::appliance::output;

/// Arguments of `sluice steer`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration file.
    #[arg(value_parser = sluice_runtime::values::path_argument())]
    pub config: PathBuf,
}

/// The facts about a NIC. One that this host lacks counts as an unknown driver without rules in its table.
#[derive(Default)]
struct Card {
    /// ethtool changes rules only by the kernel's name of the interface.
    name: String,
    queues: u32,
    driver: String,
    has_table: bool,
    lacks_rules: bool,
    rules: Vec<FlowRule>,
    rules_max: Option<u32>,
}

/// The output for all interfaces.
#[derive(Default)]
struct Script {
    text: String,
    /// Why groups will not arrive on their cores.
    obstacles: Vec<String>,
}

pub fn run(args: Args) -> Outcome {
    let config = config::load(&args.config).map_err(|error| Failure::usage(error.to_string()))?;
    let mut script = Script::default();
    let is_here = |interface: &Interface| nic::Interface::find(&interface.name).is_ok();
    for interface in config.interfaces.iter().filter(|interface| interface.through != Through::Libpcap) {
        match Card::of(interface) {
            // A capture host that has lost one NIC still needs the rules of the others.
            Err(_) if !is_here(interface) && config.interfaces.iter().any(is_here) => {
                script.obstacle(&interface.name, "this host does not have this interface");
            }
            card => script.add(&config, interface, &card?),
        }
    }
    if script.text.is_empty() {
        let message = format!("{}: no side captures on an interface, so there are no rules", args.config.display());
        return Err(Failure { message, exit: Exit::NothingFound });
    }
    output::print(&script.text)?;
    match script.obstacles.is_empty() {
        true => Ok(Exit::Done),
        false => Err(Failure { message: script.obstacles.join("\n"), exit: Exit::Damage }),
    }
}

impl Card {
    fn of(interface: &Interface) -> Result<Card, Failure> {
        let Ok(here) = nic::Interface::find(&interface.name) else {
            if interface.queues == 0 {
                return Err(Failure::usage(format!(
                    "interface \"{}\": this host does not have this interface: run the command on the capture host, or set queues in its section",
                    interface.name
                )));
            }
            return Ok(Card { name: interface.name.clone(), queues: interface.queues, ..Card::default() });
        };
        let queues = match interface.queues {
            0 => here.rx_queues_attached(interface.mode == config::AttachMode::Generic),
            queues => Ok(queues),
        };
        // Some drivers list no rules while `ntuple` is off, so the feature decides.
        let ntuple = here.features().ok().and_then(|features| features.get("rx-ntuple-filter").copied());
        let rules = here.flow_rules();
        Ok(Card {
            queues: queues.map_err(|error| Failure::host(error.to_string()))?,
            driver: here.driver(),
            has_table: QueueChoice::of(&here).has_table(),
            lacks_rules: rules.is_err() && ntuple.is_some_and(|ntuple| ntuple.fixed && !ntuple.on),
            rules: rules.unwrap_or_default(),
            rules_max: here.flow_rules_max(),
            name: here.name,
        })
    }

    /// The rules that are for exactly this group.
    fn rules_of(&self, placed: &Placed<'_>) -> impl Iterator<Item = &FlowRule> {
        let named = (Some(placed.flow.group.ip()), Some(placed.flow.group.port()));
        self.rules.iter().filter(move |rule| !rule.partial && (rule.address, rule.port) == named)
    }
}

impl Script {
    fn add(&mut self, config: &Config, interface: &Interface, card: &Card) {
        let (name, placed) = (&card.name, steering::place(config, interface, card.queues));
        if placed.is_empty() {
            return;
        }
        let (count, over) = (counted(placed.len() as u64, "group"), counted(card.queues.into(), "queue"));
        let _ = writeln!(self.text, "# {name}: {count} over {over}. \"ethtool -n {name}\" lists the rules,");
        let _ = writeln!(self.text, "# \"ethtool -N {name} delete NUMBER\" removes one.");
        if placed.len() < card.queues as usize {
            let used = counted(placed.len() as u64, "queue");
            let _ = writeln!(
                self.text,
                "# All packets of a group go to one queue, so they stay in order: {count} can use only {used}."
            );
        }
        if let Some(Detour { seen, remedy: Remedy::Advice(advice) }) = steering::parts_without_queue(interface, &placed)
        {
            self.obstacle(name, &format!("{seen}: {advice}"));
        } else if let Some(remote) = placed.iter().find(|one| !one.is_local) {
            let core = remote.flow.core;
            let _ = writeln!(self.text, "# Core \"{core}\" serves no queue, so its groups take the queues in turn.");
        }
        // With `queues`, the other queues and the table are for other programs.
        if card.has_table && interface.queues == 0 {
            let _ =
                writeln!(self.text, "ethtool -X {name} equal {}", useful_queues(config, interface).min(card.queues));
        }
        let commands = self.commands(card, &placed);
        if !commands.is_empty() {
            let _ = writeln!(self.text, "ethtool -K {name} ntuple on");
        }
        for command in commands {
            let _ = writeln!(self.text, "ethtool -N {name} {command}");
        }
    }

    /// `sluice-tune` reads these lines.
    fn obstacle(&mut self, interface: &str, what: &str) {
        let _ = writeln!(self.text, "# {interface}: not possible: {what}");
        self.obstacles.push(format!("interface \"{interface}\": {what}"));
    }

    /// The arguments of `ethtool -N` for all groups that the NIC can steer. i40e has one mask for all rules of a kind, so every
    /// rule has address and port.
    fn commands(&mut self, card: &Card, placed: &[Placed<'_>]) -> Vec<String> {
        let others = card.rules.len() - placed.iter().flat_map(|one| card.rules_of(one)).count();
        let mut free = card.rules_max.map_or(usize::MAX, |most| (most as usize).saturating_sub(others));
        let mut commands = Vec::new();
        let mut macs: BTreeMap<String, u32> = BTreeMap::new();
        let mut left_out: BTreeMap<&str, Vec<&Placed<'_>>> = BTreeMap::new();
        for one in placed {
            let (address, port, queue) = (one.flow.group.ip(), one.flow.group.port(), one.queue);
            let kind = if card.lacks_rules { Err(NO_RULES) } else { RuleKind::of(&card.driver, one.flow.group) };
            let rule = match (kind, macs.get(&mac(address))) {
                (Err(reason), _) => Err(reason),
                (Ok(RuleKind::Mac), Some(earlier)) if *earlier == queue => continue,
                (Ok(RuleKind::Mac), Some(_)) => Err("a group for another queue has the same MAC address"),
                (Ok(_), _) if free == 0 || macs.len() == RuleKind::MACS_MAX => Err("the NIC's table of rules is full"),
                (Ok(RuleKind::Mac), None) => {
                    macs.insert(mac(address), queue);
                    Ok(format!("ether dst {}", mac(address)))
                }
                (Ok(RuleKind::AddressAndPort), _) => {
                    Ok(format!("{} dst-ip {address} dst-port {port}", if address.is_ipv4() { "udp4" } else { "udp6" }))
                }
            };
            match rule {
                Ok(rule) => {
                    // An earlier rule of the group would win, or the driver would refuse the new one.
                    let outdated = card.rules_of(one).filter(|rule| rule.queue != Some(queue));
                    commands.extend(outdated.map(|rule| format!("delete {}", rule.location)));
                    commands.push(format!("flow-type {rule} action {queue}"));
                    free -= 1;
                }
                Err(reason) => left_out.entry(reason).or_default().push(one),
            }
        }
        for (reason, groups) in left_out {
            let (count, first) = (counted(groups.len() as u64, "group"), groups[0].flow.group);
            let what =
                format!("no rule for {count} (the first is {first}), because {reason}: the NIC chooses the queue");
            self.obstacle(&card.name, &what);
        }
        commands
    }
}

/// The MAC address of a multicast group (RFC 1112, 6.4; RFC 2464, 7).
fn mac(group: IpAddr) -> String {
    let bytes = match group {
        IpAddr::V4(group) => {
            let [_, b, c, d] = group.octets();
            [0x01, 0x00, 0x5e, b & 0x7f, c, d]
        }
        IpAddr::V6(group) => {
            let [.., a, b, c, d] = group.octets();
            [0x33, 0x33, a, b, c, d]
        }
    };
    bytes.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTS: &str = "cores = [\"x\", \"y\"]";
    const GROUPS: [&str; 4] = ["239.1.1.1:9000", "239.1.1.2:9000", "239.1.1.3:9000", "[ff3e::1]:9000"];

    fn card(driver: &str, queues: u32) -> Card {
        Card { name: "eth1".into(), queues, driver: driver.into(), ..Card::default() }
    }

    fn script(cores: &str, groups: &[&str], card: &Card) -> Script {
        let text = format!(
            "interface = [{{ name = \"eth1\", {PARTS} }}]\n[[feed]]\nname = \"f\"\nprotocol = \"opra\"\n{cores}\n\
             side = [{{ name = \"A\", interface = \"eth1\", groups = {groups:?} }}]"
        );
        let (config, mut script) = (config::parse(&text).expect("parses"), Script::default());
        script.add(&config, &config.interfaces[0], card);
        script
    }

    fn commands(script: &Script) -> Vec<&str> {
        script.text.lines().filter_map(|line| line.strip_prefix("ethtool -N eth1 ")).collect()
    }

    #[test]
    fn groups_of_a_core_without_a_queue_take_the_queues_in_turn() {
        let apart = script("core = \"z\"", &GROUPS, &card("ice", 2));
        assert_eq!(
            commands(&apart),
            [
                "flow-type udp4 dst-ip 239.1.1.1 dst-port 9000 action 0",
                "flow-type udp4 dst-ip 239.1.1.2 dst-port 9000 action 1",
                "flow-type udp4 dst-ip 239.1.1.3 dst-port 9000 action 0",
                "flow-type udp6 dst-ip ff3e::1 dst-port 9000 action 1",
            ]
        );
        assert!(apart.obstacles.is_empty() && apart.text.contains("Core \"z\" serves no queue"), "{}", apart.text);
        assert_eq!(script(PARTS, &[], &card("ice", 2)).text, "");
        let why = "so they stay in order: 1 group can use only 1 queue.";
        assert!(script(PARTS, &GROUPS[..1], &card("ice", 4)).text.contains(why) && !apart.text.contains("in order"));
    }

    #[test]
    fn an_outdated_rule_is_deleted_and_rules_of_others_stay() {
        let rule = |location, last: u8, queue| {
            let address = Some([239, 1, 1, last].into());
            FlowRule { location, udp: true, address, port: Some(9_000), queue: Some(queue), partial: false }
        };
        let rules = vec![rule(7, 1, 0), rule(8, 2, 0), rule(9, 77, 0)];
        let script = script(PARTS, &GROUPS[..3], &Card { rules, rules_max: Some(3), ..card("mlx5_core", 2) });
        assert_eq!(
            commands(&script),
            [
                "flow-type udp4 dst-ip 239.1.1.1 dst-port 9000 action 0",
                "delete 8",
                "flow-type udp4 dst-ip 239.1.1.2 dst-port 9000 action 1",
            ]
        );
        let full = "no rule for 1 group (the first is 239.1.1.3:9000), because the NIC's table of rules is full";
        assert!(script.obstacles.concat().contains(full), "{:?}", script.obstacles);
    }

    #[test]
    fn each_obstacle_has_its_reason() {
        for (card, rules, reason) in [
            (card("igb", 4), 0, "no rule for 4 groups (the first is 239.1.1.1:9000), because igb has no rules"),
            (card("ixgbe", 4), 3, "ixgbe has no rules for IPv6"),
            (Card { lacks_rules: true, ..card("virtio_net", 4) }, 0, NO_RULES),
            (card("ice", 1), 4, "core \"y\" of feed \"f\" serves no queue"),
        ] {
            let script = script(PARTS, &GROUPS, &card);
            assert_eq!((commands(&script).len(), script.obstacles.len()), (rules, 1), "{}", script.text);
            assert!(script.obstacles[0].contains(reason) && script.text.contains(reason), "{}", script.text);
            assert_eq!(script.text.contains("ntuple on"), rules > 0);
        }
    }

    #[test]
    fn igc_steers_by_mac_address() {
        let groups = ["239.129.1.1:1", "239.129.1.1:2", "239.129.1.1:3", "[ff3e::12:3456]:1"];
        let shared = script(PARTS, &groups, &card("igc", 2));
        let expected =
            ["flow-type ether dst 01:00:5e:01:01:01 action 0", "flow-type ether dst 33:33:00:12:34:56 action 1"];
        assert_eq!(commands(&shared), expected);
        assert!(shared.obstacles.concat().contains("(the first is 239.129.1.1:2), because a group for another queue"));
        let many: Vec<String> = (1..=20).map(|last| format!("239.1.1.{last}:1")).collect();
        let full = script(PARTS, &Vec::from_iter(many.iter().map(String::as_str)), &card("igc", 4));
        assert!(commands(&full).len() == 15 && full.obstacles[0].contains("no rule for 5 groups"), "{}", full.text);
    }

    #[test]
    fn a_configuration_for_another_host_names_its_queues() {
        let interface = |queues| Interface { queues, ..Interface::new("no-such-nic".into()) };
        let error = Card::of(&interface(0)).err().expect("not here");
        assert!(error.message.contains("set queues in its section"), "{}", error.message);
        assert_eq!(Card::of(&interface(4)).expect("the file has the number").queues, 4);
    }
}
