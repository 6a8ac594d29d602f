//! Which trials run in which guest.

use super::guest::Driver::{self, E1000e, Igb, Virtio, Vmxnet3};
use super::parts::Kernel::{self, Newest, Oldest, Previous, Stable};
use super::service::Service;
use super::traffic::Frame;
use super::{hosts, jobs, queues, situations, trials, unit};

/// The body of a trial. It gets the frames of the capture file.
type Body = fn(&mut Service<'_>, &[Frame]) -> Result<String, String>;

#[derive(Clone, Copy)]
pub struct Trial {
    pub name: &'static str,
    pub body: Body,
}

/// One guest with its trials.
pub struct Boot {
    pub kernel: Kernel,
    /// More words for the kernel's command line.
    pub words: &'static str,
    pub cpus: u32,
    pub trials: Vec<(Driver, Trial)>,
}

const fn trial(name: &'static str, body: Body) -> Trial {
    Trial { name, body }
}

pub const FILE: Trial = trial("capture file", trials::file);
const OPERATION: Trial = trial("MTU 1,500: restart, kill, cable", |service, _| trials::operation(service));
const PARTS: Trial = trial("one feed on two cores, with four queues", trials::parts);
const JUDGED: Trial = trial("`check --here` and the doctor", |service, _| trials::judged(service));

/// The trials of every driver.
pub const COLUMNS: [Trial; 6] = [
    FILE,
    OPERATION,
    trial("MTU 1,800", |service, _| trials::lengths(service, 1_800)),
    trial("MTU 3,046", |service, _| trials::lengths(service, 3_046)),
    trial("MTU 9,000", |service, _| trials::lengths(service, 9_000)),
    trial("`zero_copy = \"require\"`", |service, _| trials::required(service)),
];

const COMMAND: Trial = trial("`sluice feed gaps --interface`", |service, _| situations::command(service));
const STOPPED: Trial = trial("the process stops until its rings are full", |service, _| situations::stopped(service));

/// Further trials on the newest kernel.
const SITUATIONS: [(Driver, Trial); 19] = [
    (Igb, PARTS),
    (Igb, JUDGED),
    (Igb, trial("`idle`: `nap`, and `spin` with `busy_poll`", |service, _| situations::idle_modes(service))),
    (Igb, trial("link down and up, `ethtool -G`, a larger MTU", |service, _| situations::resets(service))),
    (Igb, STOPPED),
    (Igb, trial("a VLAN with its tags", |service, _| situations::vlan(service))),
    (Igb, trial("the NIC filters a VLAN or a group", |service, _| situations::filters(service))),
    (Igb, trial("settings that the driver cannot serve", |service, _| situations::refusals(service))),
    (Igb, trial("after `sluice-tune apply`", |service, _| situations::tuned(service))),
    (Igb, trial("`sluice-tune` restarts beside irqbalance", |service, _| situations::tune_restart(service))),
    (Igb, trial("the TAI offset and the clock are set", |service, _| situations::clock_is_set(service))),
    (Igb, COMMAND),
    (Igb, trial("`ethtool -L` adds queues", |service, _| situations::more_queues(service))),
    (Igb, trial("an RSS table with one of four queues, which then changes", |service, _| queues::table(service))),
    (Virtio, trial("several queues without an RSS table", |service, _| queues::without_table(service))),
    (Virtio, JUDGED),
    (Virtio, STOPPED),
    (Virtio, trial("the MTU grows to 3,000", |service, _| situations::larger_mtu(service))),
    (Virtio, COMMAND),
];

/// All three jobs, for the oldest kernel.
const JOBS: [(Driver, Trial); 5] = [
    (Igb, trial("jobs: capture of the real file", trials::file)),
    (Virtio, trial("jobs: capture with restart, kill and cable", |service, _| trials::operation(service))),
    (Igb, JUDGED),
    (Igb, trial("jobs: a ring and its mirror, on loopback", |service, _| jobs::mirror(service))),
    (Igb, trial("jobs: a ledger server and a relay, on loopback", |service, _| jobs::relay(service))),
];

/// The trials of a guest with an isolated CPU and with bonds.
const HOSTS: [Trial; 7] = [
    trial("host: `isolcpus`, also with `AllowedCPUs=`", |service, _| hosts::isolated(service)),
    trial("host: a core's CPU goes offline and returns", |service, _| hosts::offline(service)),
    trial("host: the NIC's ring is longer than `ring`", |service, _| hosts::long_ring(service)),
    trial("host: the VLAN interface is made again", |service, _| hosts::vlan_again(service)),
    trial("host: the ports of a bond, with a failover", |service, _| hosts::bond_ports(service)),
    trial("host: the bond itself, with a failover", |service, _| hosts::bond_itself(service)),
    trial("host: the card of side B is unbound", |service, _| hosts::unbound(service)),
];

/// The trials of the unit. No driver or kernel changes their result, so the table of drivers omits them.
const UNIT: [Trial; 4] = [
    trial("unit: the limits of the process", |service, _| unit::limits(service)),
    trial("unit: a command runs out of memory", |service, _| unit::child_without_memory(service)),
    trial("unit: a crash leaves no dump", |service, _| unit::crash(service)),
    trial("unit: the archive's disk is missing", |service, _| unit::missing_archive(service)),
];

/// The guest of `cargo xtask verify`: igb with zero-copy.
pub fn one() -> Vec<Boot> {
    let trials = [FILE, OPERATION, PARTS].into_iter().chain(UNIT).map(|trial| (Igb, trial)).collect();
    vec![Boot { kernel: Newest, words: "", cpus: 2, trials }]
}

pub fn all() -> Vec<Boot> {
    let boot = |kernel, drivers: &[Driver], more: &[(Driver, Trial)]| {
        let columns = drivers.iter().flat_map(|driver| COLUMNS.map(|trial| (*driver, trial)));
        Boot { kernel, words: "", cpus: 2, trials: columns.chain(more.iter().copied()).collect() }
    };
    let drivers = [Igb, Virtio, Vmxnet3, E1000e];
    let clock = trial("`stamp = \"hardware\"`", |service, _| situations::nic_clock(service));
    let example = trial("`capture-10g.toml`, with huge pages", |service, _| situations::example(service));
    vec![
        boot(Newest, &drivers, &SITUATIONS),
        boot(Stable, &[Virtio], &[]),
        boot(Previous, &drivers, &[(E1000e, clock)]),
        boot(Oldest, &[], &JOBS),
        // The example has cores on CPUs 2 to 5.
        Boot { kernel: Newest, words: "", cpus: 6, trials: vec![(Igb, example)] },
        Boot {
            kernel: Newest,
            words: "isolcpus=1 extra_modules=1",
            cpus: 2,
            trials: HOSTS.map(|trial| (Igb, trial)).into(),
        },
    ]
}

impl Boot {
    pub fn drivers(&self) -> Vec<Driver> {
        let used = |driver: &Driver| self.trials.iter().any(|(used, _)| used == driver);
        [Igb, Virtio, Vmxnet3, E1000e].into_iter().filter(used).collect()
    }
}
