//! Writes a plan as TOML, with a comment for each choice.

use std::cmp::Ordering;

use sluice_base::units::counted;
use sluice_base::wire::framing::segment::Protocol;
use sluice_runtime::config::capture::protocols::{about_name, to_toml};

use super::host::{Host, Nic};
use super::notes::Notes;
use super::plan::{Feed, Plan, Side, numbered};
use super::storing::Storing;
use crate::appliance::explain::rate::Limits;
use crate::appliance::output::clean;

const STORE_NAME: &str = "main";

/// The names of a feed's sides. Counters and stores name them by their position.
pub const SIDES: [&str; 2] = ["A", "B"];
/// Columns of a line, and the column of a comment after a key.
const LINE_COLUMNS: usize = 120;
const COMMENT_COLUMN: usize = 28;
/// Items in a line of a long list.
const ITEMS_PER_LINE: usize = 4;
/// Most bytes of an interface's name (IFNAMSIZ, without the zero).
const NAME_BYTES_MAX: usize = 15;

#[derive(Default)]
struct Text(String);

impl Text {
    fn section(&mut self, name: &str) {
        self.0 += &format!("\n[[{name}]]\n");
    }

    /// `value` is TOML.
    fn key(&mut self, key: &str, value: &str, why: &str) {
        let (line, why) = (format!("{key} = {value}"), clean(why));
        let commented = format!("{:width$} # {why}\n", line, width = COMMENT_COLUMN - 1);
        if why.is_empty() || line.contains('\n') || commented.len() > LINE_COLUMNS {
            self.comment(&why);
            self.0 += &(line + "\n");
        } else {
            self.0 += &commented;
        }
    }

    /// Wraps the text. A line break in it would end the comment, so control characters are removed.
    fn comment(&mut self, text: &str) {
        let mut line = String::new();
        for word in clean(text).split_whitespace() {
            if !line.is_empty() && line.len() + word.len() + 2 > LINE_COLUMNS {
                self.0 += &format!("#{}\n", std::mem::replace(&mut line, "  ".into()));
            }
            line += &format!(" {word}");
        }
        if !line.is_empty() {
            self.0 += &format!("#{line}\n");
        }
    }
}

fn string(text: &str) -> String {
    toml::Value::from(text).to_string()
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| string(&item.to_string())).collect();
    if items.len() <= ITEMS_PER_LINE {
        return format!("[{}]", items.join(", "));
    }
    format!(
        "[\n{}]",
        items.chunks(ITEMS_PER_LINE).map(|line| format!("    {},\n", line.join(", "))).collect::<String>()
    )
}

fn core_name(index: usize) -> String {
    numbered("capture", index)
}

pub fn rate(Limits { clean, late_line }: &Limits) -> String {
    let late_line = late_line.map(|million| format!(", or {million:.1} million with a late, lossy side"));
    format!("at most {clean:.1} million packets/s{} (estimated)", late_line.unwrap_or_default())
}

/// The comments above the first section.
pub fn head(files: &[String], rate: &str, notes: &Notes) -> String {
    let mut text = Text::default();
    text.comment(&format!("Written by \"sluice init\" from {}.", files.join(" and ")));
    text.comment("Groups without a packet in the capture are missing: compare with the exchange's list.");
    text.comment(&format!("This layout takes {rate}."));
    notes.lines().for_each(|line| text.comment(&format!("Note: {line}")));
    text.0
}

pub fn process(user: &str) -> String {
    let mut text = Text("\n[process]\n".into());
    text.key("user", &string(user), "\"sudo sluice run\" changes to this user, who then owns the store");
    text.0
}

/// Without `storing`, the store has the defaults.
pub fn sections(plan: &Plan, host: &Host, storing: Option<&Storing>) -> String {
    let mut text = Text::default();
    for (index, cpu) in plan.cpus.iter().enumerate() {
        text.section("core");
        text.key("name", &string(&core_name(index)), &why_core(plan, index));
        text.key("cpu", &cpu.to_string(), &host.cpus.why(*cpu));
    }
    for (index, nic) in host.interfaces.iter().enumerate() {
        interface(&mut text, plan, nic, index);
    }
    plan.feeds.iter().for_each(|own| feed(&mut text, plan, host, own));

    text.section("store");
    text.key("name", &string(STORE_NAME), "");
    text.key("path", &string(&plan.store), "it grows without limit: retain = \"500GB\" deletes the oldest data");
    if !plan.has_parts && plan.cpus.len() > 1 {
        text.key("core", &string(&core_name(0)), "");
    }
    if let Some(own) = storing {
        text.key("zstd", &own.zstd.to_string(), &own.why_zstd);
        match own.blocks {
            Some(blocks) => text.key("blocks_in_flight", &blocks.to_string(), &own.why_blocks),
            None => text.comment(&format!("The write buffer has its default size: {}.", own.why_blocks)),
        }
    }

    if let Protocol::Described(described) = plan.feeds[0].protocol
        && about_name(&described.get().form().name).is_none()
    {
        text.0 += &format!("\n{}", to_toml(described.get().form()));
    }
    text.0
}

fn why_core(plan: &Plan, index: usize) -> String {
    let rate = format!("the capture has up to {} a second", counted(plan.peak_rate, "packet"));
    match (plan.cpus.len(), index) {
        (1, _) => format!("one core receives, merges and stores; {rate}"),
        (cores, 0) => format!("{cores} cores share the channels, because {rate}"),
        _ => String::new(),
    }
}

fn interface(text: &mut Text, plan: &Plan, nic: &Nic, index: usize) {
    let sides = plan.feeds.iter().flat_map(|feed| &feed.sides).filter(|side| side.port.interface == index);
    if sides.count() == 0 {
        return;
    }
    let name = &nic.name;
    let cores = if plan.has_parts { 0..plan.cpus.len() } else { 0..1 };
    let queues = counted(nic.queues.into(), "receive queue");
    let best = cores.len();
    let why = match (nic.queues as usize).cmp(&best) {
        Ordering::Equal => format!("{name} has {queues}"),
        Ordering::Less => format!("{name} has {queues}; one for each core is best: ethtool -L {name} combined {best}"),
        Ordering::Greater => format!("{name} has {queues}; \"sluice doctor\" shows how to use only {best}"),
    };
    text.section("interface");
    if plan.cpus.len() == 1 {
        text.key("name", &string(name), &why);
    } else {
        text.key("name", &string(name), "");
        text.key("cores", &list(cores.take(nic.queues as usize).map(core_name)), &why);
    }
}

fn feed(text: &mut Text, plan: &Plan, host: &Host, feed: &Feed) {
    text.section("feed");
    text.key("name", &string(&feed.name), "");
    text.key("protocol", &string(feed.protocol.name()), "the packets were read with this protocol");
    match plan.has_parts {
        true => text.key("cores", &list((0..plan.cpus.len()).map(core_name)), ""),
        false if plan.cpus.len() > 1 => text.key("core", &string(&core_name(0)), ""),
        false => {}
    }
    text.key("store", &string(STORE_NAME), "");
    if let Some(most) = feed.streams_max {
        text.key("streams_max", &most.to_string(), "room for the sessions of the capture, and for their restarts");
    }
    text.key("# record", &string("both"), "also stores the original frames, which no export can rebuild later");
    let is_looping = |channel: &usize| feed.sides.iter().any(|side| side.lines[*channel].is_looping);
    let looping = Vec::from_iter((0..feed.channels()).filter(is_looping).map(|index| feed.sides[0].lines[index].group));
    if !looping.is_empty() {
        let why =
            "these groups count from 1 in each loop, so only their gaps count in a verdict, and not their silence";
        text.key("quiet", &list(looping), why);
    }

    let channels = counted(feed.channels() as u64, "channel");
    for (index, own) in feed.sides.iter().enumerate() {
        let why = match (index, feed.sides.len()) {
            (0, 1) => format!("{channels} without a second side"),
            (0, _) => channels.clone(),
            _ => "the copies of side A's groups, in the same order".into(),
        };
        text.section("feed.side");
        text.key("name", &string(SIDES[index]), "");
        side(text, own, &host.interfaces[own.port.interface]);
        text.key("groups", &list(own.lines.iter().map(|line| line.group)), &why);
    }
    hours(text);
}

/// A capture of one day cannot show the venue's calendar, so the user must fill it in.
fn hours(text: &mut Text) {
    text.0.push('\n');
    text.comment(
        "Fill in the venue's trading hours. sluice needs them to tell a closed market from an outage. With them, silence after the open is a fault, \
         and \"sluice STORE --day last\" checks the last trading day.",
    );
    text.0 += "# [feed.hours]\n";
    text.key("# zone", &string("America/New_York"), "");
    text.key("# open", &list(["Mon-Fri 04:00-20:00"]), "the weekdays are those on which a session begins");
    text.key("# closed", &list(["2026-12-25", "2026-12-24 17:00-20:00"]), "holidays and half days");
}

fn side(text: &mut Text, side: &Side, nic: &Nic) {
    text.key("interface", &string(&nic.name), "");
    if let Some(vlan) = side.port.vlan {
        let why = format!("only the tag separates the lines, so keep it: ethtool -K {} rxvlan off", nic.name);
        text.key("vlan", &vlan.to_string(), &why);
    }
    if let Some(join) = &side.port.join {
        text.key("join", &string(join), &format!("the groups are on VLAN {}", side.lines[0].vlan));
    }
    let missing = side.missing_vlans();
    for vlan in &missing {
        let name = Some(format!("{}.{vlan}", nic.name)).filter(|name| name.len() <= NAME_BYTES_MAX);
        let name = clean(&name.unwrap_or(format!("vlan{vlan}")));
        text.key("# join", &string(&name), &format!("VLAN {vlan} needs this, after you have created the interface"));
    }
    if missing.len() > 1 {
        text.comment("A line joins its groups on one VLAN: create all these interfaces, then run init again.");
    }
    let senders = side.join_from();
    if !senders.is_empty() {
        text.key("join_from", &list(senders), "source-specific groups need their senders: add the standby senders");
    }
}

#[cfg(test)]
mod tests {
    use sluice_runtime::config::capture::protocols::find;
    use sluice_runtime::config::{self, Config};

    use super::*;
    use crate::cli::init::channels::{Channel, Line};
    use crate::cli::init::cpus::Cpus;
    use crate::cli::init::plan::CORE_RATE;
    use crate::cli::init::storing;

    /// The records of one packet.
    const PACKET_BYTES: u64 = 100;

    fn host(cpus: usize, queues: u32) -> Host {
        let nic = |name: &str| Nic { name: name.into(), queues, vlans: [(100, format!("{name}.100"))].into() };
        Host {
            interfaces: vec![nic("eth1"), nic("eth2")],
            cpus: Cpus::plain(cpus),
            quotas: Default::default(),
            free_bytes: None,
            lockable_bytes: u64::MAX,
            is_root: true,
        }
    }

    /// The checked configuration and the notes for a CME feed on VLAN 100. Only the first `pairs` channels have a side B.
    fn written(host: &Host, [channels, pairs]: [u8; 2], peak_rate: u64) -> (Config, String) {
        let line = |side, at| Line { packets: 1, ..Line::new(([239, side, 0, at], 1).into(), 100) };
        let channel = |at| Channel {
            protocol: find("cme-mdp3").expect("built in"),
            sessions: [].into(),
            lines: [Some(line(1, at)), (at < pairs).then(|| line(2, at))],
            others: Vec::new(),
        };
        let mut notes = Notes::default();
        let plan = Plan::new((0..channels).map(channel).collect(), host, peak_rate, None, &mut notes).expect("a plan");
        let draft = config::parse(&sections(&plan, host, None)).expect("parses");
        let storing = storing::choose(draft, &plan, host, peak_rate * PACKET_BYTES, &mut notes);
        let config = config::parse(&sections(&plan, host, Some(&storing))).expect("parses");
        assert_eq!(config::check(&config), []);
        assert_eq!(config::warn_whole(&config, &Vec::from_iter(0..host.cpus.count())), []);
        (config, notes.lines().collect())
    }

    #[test]
    fn the_rate_and_the_host_decide_the_cores() {
        // CPUs, queues, channels and rate; then all cores, those of the feed's parts, and those of an interface.
        for (cpus, queues, channels, rate, expected) in [
            (32, 64, 96, 100_000, [1, 0, 1]),
            (32, 64, 96, 6 * CORE_RATE, [6, 6, 6]),
            (32, 2, 96, 6 * CORE_RATE, [6, 6, 2]),
            (4, 4, 96, 6 * CORE_RATE, [3, 3, 3]),
            (8, 4, 1, 2 * CORE_RATE, [1, 0, 1]),
            (2, 2, 96, 6 * CORE_RATE, [1, 0, 1]),
            (1, 1, 1, 1, [1, 0, 1]),
        ] {
            let (config, notes) = written(&host(cpus, queues), [channels; 2], rate);
            assert_eq!([config.cores.len(), config.feeds[0].cores.len(), config.interfaces[1].cores.len()], expected);
            assert_eq!(notes.contains("too slow"), cpus <= 8 && rate > 1, "{notes}");
            assert_eq!(config.feeds[0].sides[1].join.as_deref(), Some("eth2.100"));
        }
    }

    #[test]
    fn zstd_needs_a_free_cpu_and_its_quota() {
        for (cpus, quota, zstd) in [(1, None, 0), (2, None, 1), (8, Some(199), 0), (8, Some(200), 1)] {
            let mut host = host(cpus, 1);
            host.quotas.cpu_percent = quota;
            assert_eq!(written(&host, [1, 1], 1).0.stores[0].zstd, zstd, "{cpus} CPUs, {quota:?}");
        }
    }

    #[test]
    fn blocks_cover_a_second_of_one_side_as_far_as_the_host_can_lock_them() {
        let blocks = |host: &Host, channels, rate| {
            let (config, notes) = written(host, [channels; 2], rate);
            (config.stores[0].blocks_in_flight, notes.contains("stalls"))
        };
        // One side brings 56.25 MB a second, which fill 54 blocks.
        let rate = 1_000_000;
        assert_eq!(blocks(&host(1, 1), 1, rate), (64, false));
        assert_eq!(blocks(&host(2, 1), 1, rate), (74, false));
        assert_eq!(blocks(&host(2, 1), 1, 1), (64, false));
        assert_eq!(blocks(&host(2, 1), 1, 80 * rate), (4_096, true));
        assert_eq!(blocks(&host(8, 4), 4, 4 * CORE_RATE), blocks(&host(8, 1), 1, CORE_RATE));

        let config = written(&host(2, 1), [1, 1], rate).0;
        let locked = sluice_host::needs::locked(
            &config,
            &sluice_host::needs::memory(&config, &sluice_host::needs::Links::here(&config)),
        );
        assert_eq!(blocks(&Host { lockable_bytes: locked - 1, is_root: false, ..host(2, 1) }, 1, rate), (73, true));
        assert_eq!(blocks(&Host { lockable_bytes: 8 << 20, is_root: false, ..host(2, 1) }, 1, rate), (74, false));
        assert_eq!(blocks(&Host { lockable_bytes: 8 << 20, ..host(2, 1) }, 1, rate), (64, true));
        assert_eq!(blocks(&Host { free_bytes: Some(locked), ..host(2, 1) }, 1, rate), (64, true));
    }

    #[test]
    fn a_channel_without_a_pair_is_a_second_feed_of_the_store() {
        let (config, notes) = written(&host(1, 1), [3, 2], 1);
        assert_eq!((config.feeds.len(), config.stores.len()), (2, 1));
        assert!(!notes.contains("left out"), "{notes}");
    }
}
