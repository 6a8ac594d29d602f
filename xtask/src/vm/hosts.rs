//! Trials of the host around the capture: its CPUs, its bonds and its cards. CPU 1 of their guest is isolated.

use super::service::{CONFIG, RING, Service, Setup};
use super::situations::complete;
use super::trials::{contains, require};

/// Runs a trial between two scripts. The second one runs after a failure too. `$a` and `$b` are the NICs.
pub fn between(
    service: &mut Service<'_>,
    [before, after]: [&str; 2],
    trial: impl FnOnce(&mut Service<'_>) -> Result<String, String>,
) -> Result<String, String> {
    let [a, b] = service.driver.nics();
    let script = |script| format!("systemctl stop sluice; a={a} b={b}; {script}");
    let result = service.guest.run(&script(before)).and_then(|_| trial(service));
    let undone = service.guest.run(&script(after));
    result.and_then(|result| undone.map(|_| result))
}

/// Waits until the health has this reason, or until it has ended.
pub fn reason(service: &mut Service<'_>, label: &str, is_there: bool) -> Result<(), String> {
    let line = format!("sluice_health_reasons{{reason=\"{label}\"}} {}", u8::from(is_there));
    service.metric_lines(&line).map(drop)
}

/// The core must have the isolated CPU, and the control thread the other one.
fn pinned(service: &mut Service<'_>) -> Result<(), String> {
    let threads = service.guest.run(
        "awk '/^Name/ { name = $2 } /^Cpus_allowed_list/ { print name, $2 }' \
         /proc/$(systemctl show --value -p MainPID sluice)/task/*/status",
    )?;
    contains(&threads, &["sluice-all 1\n", "sluice-control 0\n"])
}

pub fn isolated(service: &mut Service<'_>) -> Result<String, String> {
    let capture = |service: &mut Service<'_>| {
        service.start(Setup::default())?;
        service.guest.run(&format!("sluice check --here {CONFIG}; sluice doctor {CONFIG}"))?;
        pinned(service)?;
        complete(service, 1_500)
    };
    service.guest.run("grep -x 1 /sys/devices/system/cpu/isolated")?;
    capture(service)?;
    let drop_in = "sed s/=0-5/=0-1/ $(dpkg --listfiles sluice | grep 10-cpuset) |
                   install -D -m 644 /dev/stdin /run/systemd/system/sluice.service.d/10-cpuset.conf; systemctl daemon-reload";
    between(service, [drop_in, "rm -r /run/systemd/system/sluice.service.d; systemctl daemon-reload"], capture)
}

pub fn offline(service: &mut Service<'_>) -> Result<String, String> {
    between(service, ["", "chcpu --enable 1"], |service| {
        service.start(Setup::default())?;
        service.guest.run("chcpu --disable 1")?;
        reason(service, "core_unpinned", true)?;
        service.send_some(1_500)?;
        service.guest.run("chcpu --enable 1")?;
        reason(service, "core_unpinned", false)?;
        contains(&service.log()?, &["the CPU is offline", "pinned to its CPU again"])?;
        pinned(service)?;
        complete(service, 1_500).map(|result| format!("{result}; the core is pinned again"))
    })
}

pub fn long_ring(service: &mut Service<'_>) -> Result<String, String> {
    between(service, ["ethtool -G $a rx 4096", "ethtool -G $a rx 1024"], |service| {
        service.configure(Setup { interface: "frames = 4096", ..Setup::default() })?;
        contains(&service.guest.run(&format!("sluice check --here {CONFIG}"))?, &["the NIC's ring holds 4096"])?;
        service.start(Setup::default())?;
        // Each of the four queues of a NIC has its own ring, the receive ring and two links.
        let frames = [4_096, 1_024].map(|entries| 4 * (entries + 3 * RING as u64));
        service.reaches("sluice_capture_home_frames", frames.iter().sum())?;
        complete(service, 1_500).map(|result| format!("{result}; the queues have frames for it"))
    })
}

pub fn vlan_again(service: &mut Service<'_>) -> Result<String, String> {
    let [a, _] = service.driver.nics();
    let add = format!("ip link add link {a} name feed up type vlan id 100; ip addr add 10.78.0.2/24 dev feed");
    between(service, [&add, "ip link del feed"], |service| {
        service.start(Setup { side: "join = \"feed\"", ..Setup::default() })?;
        service.exchange.vlan = Some(100);
        service.send_on(0)?;
        service.guest.run(&format!("ip link del feed; {add}"))?;
        service.logs("joined the multicast groups again")?;
        service.send_on(0)?;
        reason(service, "interface_missing", false)?;
        service.finish().map(|_| "sluice joins again, without a restart".into())
    })
}

/// Makes a bond of both NICs, and removes it. The NIC of side A is active while it has a link.
const BOND: [&str; 2] = [
    "ip link add feeds type bond mode active-backup miimon 100
     for nic in $a $b; do ip link set $nic down; ip link set $nic master feeds; done
     ip link set feeds up type bond primary $a; ip addr add 10.79.0.2/24 dev feeds",
    "ip link del feeds; ip link set $a up; ip link set $b up",
];

/// Sends on the active port: before a failover, after it, and after the way back.
fn failover(service: &mut Service<'_>) -> Result<(), String> {
    let nics = service.driver.nics();
    for active in [0, 1, 0] {
        service.guest.cable(&nics[0], active == 0)?;
        // The bond moves its groups to the filter of the active port.
        let nic = &nics[active];
        service.guest.until(&format!(
            "grep -x {nic} /sys/class/net/feeds/bonding/active_slave; ip maddr show {nic} | grep 01:00:5e:4d"
        ))?;
        service.send_on(active)?;
    }
    Ok(())
}

pub fn bond_ports(service: &mut Service<'_>) -> Result<String, String> {
    between(service, BOND, |service| {
        service.start(Setup::default())?;
        contains(&service.guest.run("ip maddr show feeds")?, &["239.77."])?;
        failover(service)?;
        let mode = service.mode()?;
        service.finish().map(|_| format!("{mode}, nothing lost"))
    })
}

pub fn bond_itself(service: &mut Service<'_>) -> Result<String, String> {
    between(service, BOND, |service| {
        service.start(Setup { only: Some("feeds"), ..Setup::default() })?;
        let [a, b] = service.driver.nics();
        for text in [service.log()?, service.guest.run(&format!("sluice check --here {CONFIG}"))?] {
            contains(&text, &["hands a native XDP program to its ports", &a, &b])?;
        }
        failover(service)?;
        service.finish().map(|_| "generic, nothing lost; the start and `check --here` advise the ports".into())
    })
}

pub fn unbound(service: &mut Service<'_>) -> Result<String, String> {
    service.start(Setup::default())?;
    service.send_some(1_500)?;
    let ([_, nic], driver) = (service.driver.nics(), format!("/sys/bus/pci/drivers/{}", service.driver.name()));
    let card = service.guest.run(&format!("basename $(readlink /sys/class/net/{nic}/device) | tee {driver}/unbind"))?;
    reason(service, "interface_missing", true)?;
    service.send_on(0)?;
    service.guest.run("[ $(systemctl show --value -p NRestarts sluice) = 0 ]")?;
    let (code, _) = service.guest.attempt(&format!("sluice check --here {CONFIG}"))?;
    require(code != 0, "check --here accepts a missing interface")?;

    service.guest.run("systemctl restart sluice")?;
    service.frames = 0;
    reason(service, "interface_missing", true)?;
    service.send_on(0)?;

    let (card, preparation) = (card.trim(), service.driver.preparation());
    service.guest.run(&format!(
        "nic={nic}; echo {card} >{driver}/bind; ip link set $(ls {driver}/{card}/net) name $nic up
         ip addr add 10.77.1.2/24 dev $nic; {preparation}"
    ))?;
    reason(service, "restart_needed", true)?;
    service.guest.run("systemctl restart sluice")?;
    service.started()?;
    complete(service, 1_500)
        .map(|_| "side A continues, also after a restart; the card's return asks for a restart".into())
}
