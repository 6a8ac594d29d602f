//! Further situations of an operator's day, each on one driver. Each returns its result in a few words.

use super::service::{CONFIG, RING, STORE, Service, Setup, ZERO_COPY};
use super::traffic::{self, Exchange, Frame};
use super::trials::{contains, require};

const COMPLETE: &str = "zero-copy, nothing lost";

/// Sends more frames, and compares the store.
pub fn complete(service: &mut Service<'_>, mtu: usize) -> Result<String, String> {
    service.send_some(mtu)?;
    require(service.mode()? == ZERO_COPY, "the sockets have no zero-copy")?;
    service.finish().map(|_| COMPLETE.into())
}

pub fn idle_modes(service: &mut Service<'_>) -> Result<String, String> {
    for (core, interface) in [("idle = \"nap\"", ""), ("idle = \"spin\"", "busy_poll = true")] {
        service.start(Setup { core, interface, ..Setup::default() })?;
        complete(service, 1_500)?;
    }
    Ok(COMPLETE.into())
}

/// Each of these commands resets the NIC under the running capture.
pub fn resets(service: &mut Service<'_>) -> Result<String, String> {
    // With an XDP program, igb refuses an MTU above its present buffers (`igb_change_mtu`). At 1,800 it has the large ones.
    service.start(Setup { mtu: 1_800, ..Setup::default() })?;
    for command in
        ["ip link set $nic down; ip link set $nic up", "ethtool -G $nic rx 2048", "ip link set $nic mtu 3046"]
    {
        service.send_some(1_500)?;
        service.each_nic(command)?;
        service.links_up()?;
    }
    let result = complete(service, 3_046);
    service.each_nic("ethtool -G $nic rx 1024")?;
    result
}

pub fn more_queues(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup::default())?;
    service.each_nic("ethtool -L $nic combined 2")?;
    require(service.refusal()?.is_none(), "the service does not start")?;
    service.send_some(1_500)?;
    service.guest.run(&format!("ethtool -L {} combined 4", service.driver.nics()[0]))?;
    service.guest.until("[ $(systemctl show --value -p NRestarts sluice) = 1 ]")?;
    service.started()?;
    contains(&service.log()?, &["has 4 receive queues now, but had 2"])?;
    complete(service, 1_500).map(|_| "sluice gives the reason, and systemd starts it with all queues".into())
}

/// The driver accepts an MTU whose frames do not fit the buffers of the start.
pub fn larger_mtu(service: &mut Service<'_>) -> Result<String, String> {
    service.start(Setup::default())?;
    service.send_some(1_500)?;
    service.guest.run(&format!("ip link set {} mtu 3000", service.driver.nics()[0]))?;
    service.guest.until("[ $(systemctl show --value -p NRestarts sluice) = 1 ]")?;
    service.started()?;
    contains(&service.log()?, &["has MTU 3000 now, but had 1500"])?;
    let frames = service.exchange.some(3_000);
    service.expect(&frames)?;
    service.play([&frames, &[]])?;
    service.received()?;
    complete(service, 1_500).map(|_| "sluice gives the reason, and systemd starts it with larger buffers".into())
}

/// The frames of one group all come on one queue.
fn of_one_group(service: &mut Service<'_>, count: usize) -> Vec<Frame> {
    let group = Exchange::groups()[0];
    let all = std::iter::repeat_with(|| service.exchange.some(300)).flatten();
    all.filter(|frame| traffic::groups(std::slice::from_ref(frame)).contains(&group)).take(count).collect()
}

/// Plays frames on side A while the process does not run.
pub fn play_in_a_pause(service: &mut Service<'_>, frames: &[Frame]) -> Result<(), String> {
    service.guest.run("systemctl kill --kill-whom=main --signal=STOP sluice")?;
    // The kernel needs time to empty the NIC's ring, and QEMU counts no frames that it drops.
    for batch in frames.chunks(RING / 2) {
        service.play([batch, &[]])?;
        service.guest.run("sleep 1")?;
    }
    service.guest.run("systemctl kill --kill-whom=main --signal=CONT sluice").map(drop)
}

/// More frames arrive than the rings hold, while the process does not run.
pub fn stopped(service: &mut Service<'_>) -> Result<String, String> {
    service.start(Setup::default())?;
    // With the first frames, sluice replaces the buffers that the NIC took from the fill ring.
    service.send_some(1_500)?;
    let frames = of_one_group(service, 2 * RING);
    play_in_a_pause(service, &frames)?;
    service.reaches("sluice_capture_\\(rx_ring_full_\\|rx_dropped_\\)\\?frames_total", service.frames)?;
    service.guest.until(&format!("! sluice stat --check {CONFIG} >/run/health; grep frames_lost /run/health"))?;
    contains(&service.log()?, &["rx_ring_full"])?;
    Ok("each frame is received or counted as lost; the health is `frames_lost`".into())
}

pub fn vlan(service: &mut Service<'_>) -> Result<String, String> {
    service.each_nic("ethtool -K $nic rxvlan off")?;
    service.start(Setup { interface: "promiscuous = \"on\"", side: "vlan = 100", ..Setup::default() })?;
    service.exchange.vlan = Some(100);
    let result = complete(service, 1_500);
    service.each_nic("ethtool -K $nic rxvlan on")?;
    result
}

/// The NIC would drop the feed before sluice sees it.
pub fn filters(service: &mut Service<'_>) -> Result<String, String> {
    for side in ["vlan = 100", "join = \"off\""] {
        service.start(Setup { side, ..Setup::default() })?;
        let judged = ["check --here", "doctor"].map(|command| format!("sluice {command} {CONFIG}"));
        for text in [service.log()?, service.guest.attempt(&judged[0])?.1, service.guest.attempt(&judged[1])?.1] {
            let warns = text.lines().any(|line| line.contains("filter") && !line.trim_start().starts_with("ok"));
            require(warns, format!("with {side}, this does not name the NIC's filter:\n{text}"))?;
        }
    }
    service.start(Setup {
        interface: "promiscuous = \"all_multicast\"",
        side: "join = \"off\"",
        ..Setup::default()
    })?;
    complete(service, 1_500).map(|_| "the log, `check --here` and the doctor warn".into())
}

/// Settings that cannot work with this driver, and a part of the reason that each must get.
pub fn refusals(service: &mut Service<'_>) -> Result<String, String> {
    for (mtu, interface, reason) in [
        (1_500, "zero_copy = \"require\"\nframe_bytes = 2048", "frame_bytes"),
        (9_000, "zero_copy = \"require\"", "zero-copy only up to MTU 3034"),
        (1_500, "stamp = \"hardware\"", "timestamps"),
    ] {
        service.configure(Setup { mtu, interface, ..Setup::default() })?;
        contains(&service.refusal()?.ok_or_else(|| format!("the service starts with {interface}"))?, &[reason])?;
    }
    Ok("refused, with the reason".into())
}

/// No emulated NIC gives its timestamps to an XDP program. But on Linux 6.1 sluice reads the NIC's clock before it finds that.
pub fn nic_clock(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup { interface: "stamp = \"hardware\"", ..Setup::default() })?;
    let log = service.refusal()?.ok_or("the service starts without timestamps of the NIC")?;
    require(log.contains("the NIC's clock is") || log.contains("6.3"), "the service cannot read the NIC's clock")?;
    Ok("the service reads the NIC's clock, and then refuses the start".into())
}

pub fn tuned(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup::default())?;
    let [a, b] = service.driver.nics();
    let what = format!("--interface {a} --interface {b} --cores 1");
    service.guest.run(&format!("sluice-tune apply {what}"))?;
    let shown = service.guest.run(&format!("sluice-tune show {what}"))?;
    contains(&shown, &["RSS table: equal 1"])?;
    // igb leaves its interrupts alone, so this moves one as bnxt_en and ena do. The service must move it back.
    let irq = format!("$(awk -F: '/{a}.*[Rr]x-0/ {{ print $1 + 0 }}' /proc/interrupts)");
    service.guest.run(&format!("echo 1 >/proc/irq/{irq}/smp_affinity_list"))?;
    require(service.refusal()?.is_none(), "the service does not start")?;
    let result = service.guest.until(&format!("sluice-tune show {what}")).and_then(|_| complete(service, 1_500));
    service.guest.run("sluice-tune undo")?;
    result
}

/// The guest has no irqbalance, so a program that only sleeps has its name and its unit.
pub fn tune_restart(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup::default())?;
    let [nic, _] = service.driver.nics();
    service.guest.run(&format!(
        "cp /usr/bin/sleep /usr/local/bin/irqbalance
         printf '[Service]\\nExecStart=/usr/local/bin/irqbalance 1h\\n' >/run/systemd/system/irqbalance.service
         echo 'ARGS=--interface {nic} --cores 1' >/etc/sluice/tune.env
         systemctl daemon-reload; systemctl start irqbalance; systemctl start sluice-tune"
    ))?;

    // systemd would kill a blocked stop after 90 s.
    service.guest.run("timeout 80 systemctl restart sluice-tune")?;
    service.guest.until("grep -qz BANNED_CPULIST=1 /proc/$(systemctl show --value -p MainPID irqbalance)/environ")?;
    service.guest.run("systemctl stop sluice-tune; systemctl stop irqbalance")?;
    Ok("the restart ends, and irqbalance avoids the cores again".into())
}

/// chrony does both at its first synchronisation after a boot.
pub fn clock_is_set(service: &mut Service<'_>) -> Result<String, String> {
    // adjtimex(2) on x86-64, with ADJ_TAI in `modes` and the offset in `constant`.
    let set_tai = |seconds: u32| {
        format!("perl -e '$state = pack(q(L x44 q x152), 0x80, {seconds}); syscall(159, $state) >= 0 or die'")
    };
    service.start(Setup::default())?;
    service.guest.run("date --set='+1 hour'; date +%s >/run/before")?;

    // The process cannot see the offset that the kernel has while the frames arrive.
    let frames = service.exchange.some(1_500);
    service.expect(&frames)?;
    service.guest.run(&format!("sleep 1; systemctl kill --kill-whom=main --signal=STOP sluice; {}", set_tai(37)))?;
    service.play([&frames, &frames])?;
    service.guest.run(&format!(
        "sleep 2; date +%s >/run/after; {}; systemctl kill --kill-whom=main --signal=CONT sluice",
        set_tai(0)
    ))?;
    service.received()?;

    let messages = service.finish()?;
    let query =
        format!("sluice store query {STORE} --time $(</run/before)..$(</run/after) 2>/dev/null | grep -c ,message,");
    let on_time = service.guest.attempt(&query)?.1;
    require(
        on_time.trim() == messages.to_string(),
        format!("{} of {messages} messages have the right time", on_time.trim()),
    )?;
    Ok("the timestamps follow the clock, and not the offset".into())
}

/// A command that opens its own sockets, without the service.
pub fn command(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup::default())?;
    let ([nic, _], frames) = (service.driver.nics(), service.exchange.some(1_500));
    let groups = Exchange::groups().iter().map(|group| format!(" --group {group}")).collect::<String>();
    service.guest.run(&format!("systemd-run --unit=gaps --collect -p StandardOutput=truncate:/run/gaps sluice feed gaps --json --interface {nic}{groups}"))?;
    service.guest.until(&format!(
        "queues=(/sys/class/net/{nic}/queues/rx-*); ip link show {nic} | grep prog/xdp
         [ $(ss --xdp --no-header | wc -l) = ${{#queues[@]}} ]; sleep 2"
    ))?;
    service.links_up()?;
    service.play([&frames, &[]])?;
    let report = service.guest.run("sleep 3; systemctl stop gaps; tr -d ' \\n' </run/gaps")?;
    contains(&report, &[&format!("\"received\":{},", frames.len())]).map(|()| "every frame is received".into())
}

/// Changes only what a site must change: the interfaces, the groups, and the sizes for this small disk.
pub fn example(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup::default())?;
    let ([a, b], groups) = (service.driver.nics(), Vec::from_iter(Exchange::groups().iter().map(ToString::to_string)));
    service.each_nic("ethtool -L $nic combined 1")?;
    service.guest.run(&format!(
        "sed -e 's/enp65s0f0/{a}/; s/enp65s0f1/{b}/; s/^groups = .*/groups = {groups:?}/' \
             -e 's/^segment = .*/segment = \"64MiB\"/; s/^free_min = .*/free_min = \"1GB\"/' \
             -e 's/^record = .*/&\\nhold = \"5s\"/' /usr/share/sluice/config/capture-10g.toml >{CONFIG}"
    ))?;
    service.start_on_huge_pages()?;
    let frames = service.exchange.up_to(1_500);
    service.send(&frames)?;
    complete(service, 1_500)
}
