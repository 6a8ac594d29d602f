//! The trials that every driver gets. Each returns its result in a few words, for the table of drivers.

use super::guest::Driver;
use super::service::{CONFIG, Service, Setup, ZERO_COPY};
use super::traffic::{self, Frame};

/// Returns an error with this text if the condition is false.
pub fn require(condition: bool, otherwise: impl Into<String>) -> Result<(), String> {
    condition.ok_or_else(|| otherwise.into())
}

/// Returns an error if the text lacks one of the parts.
pub fn contains(text: &str, parts: &[&str]) -> Result<(), String> {
    parts.iter().try_for_each(|part| require(text.contains(part), format!("\"{part}\" is missing in:\n{text}")))
}

/// Captures a file alone, so that the number of messages is that of the file.
pub fn file(service: &mut Service<'_>, frames: &[Frame]) -> Result<String, String> {
    let groups = Vec::from_iter(traffic::groups(frames));
    service.start(Setup { groups: &groups, ..Setup::default() })?;
    service.send(frames)?;
    let mode = expected_mode(service)?;
    let messages = service.finish()?;
    Ok(format!("{mode}, {messages} of {messages} messages, byte for byte", messages = thousands(messages)))
}

/// One feed on two cores and four queues: real packets and long generated ones, on eight groups. The frames are on huge pages.
///
/// igb has no rules for groups. Both NICs hash with the same key (`netdev_rss_key_fill`), and their cores are in opposite order. So
/// each group arrives on the core of its part on one side, and on the wrong core on the other side.
pub fn parts(service: &mut Service<'_>, frames: &[Frame]) -> Result<String, String> {
    service.configure(Setup { has_parts: true, ..Setup::default() })?;
    service.start_on_huge_pages()?;
    let frames = [traffic::on_all_groups(frames, 200), service.exchange.some(1_500)].concat();
    service.send(&frames)?;
    let mode = expected_mode(service)?;
    spread(service)?;
    let passed: u64 = service.metric("sluice_capture_handed_over_frames_total")?.iter().map(|(_, frames)| frames).sum();
    let is_half = (2 * service.frames..3 * service.frames).contains(&(5 * passed));
    require(is_half, format!("{passed} of {} frames changed their core, but it must be half", service.frames))?;
    contains(&service.log()?, &["8 groups can arrive on any core, because igb has no rules"])?;
    service.guest.run("test -d /var/lib/sluice/main/part-0 -a -d /var/lib/sluice/main/part-1")?;
    let messages = thousands(service.finish()?);
    Ok(format!("{mode}, {messages} of {messages} messages, byte for byte; half of the frames arrive on the wrong core"))
}

fn thousands(number: usize) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", thousands(number / 1_000), number % 1_000) }
}

/// The mode at MTU 1,500. Where the driver has zero-copy, no other mode passes.
fn expected_mode(service: &mut Service<'_>) -> Result<&'static str, String> {
    let release: Vec<u32> = service.guest.kernel.split('.').filter_map(|number| number.parse().ok()).collect();
    let has_it = matches!(service.driver, Driver::Igb | Driver::Virtio) && release[..] >= [6, 18][..];
    let mode = service.mode()?;
    require(mode == ZERO_COPY || !has_it, format!("the driver has zero-copy, but the mode is \"{mode}\""))?;
    Ok(mode)
}

/// Captures frames of all lengths up to the MTU.
pub fn lengths(service: &mut Service<'_>, mtu: usize) -> Result<String, String> {
    service.configure(Setup { mtu, ..Setup::default() })?;
    if let Some(log) = service.refusal()? {
        // Sockets for frames of several buffers came with Linux 6.6.
        require(mtu > 4_096 && service.guest.kernel.starts_with("6.1."), "the service does not start")?;
        return contains(&log, &["6.6"]).map(|()| "refused".into());
    }
    let frames = service.exchange.up_to(mtu);
    service.send(&frames)?;
    let mode = service.mode()?;
    service.finish().map(|_| mode.into())
}

/// Captures frames of all lengths at MTU 1,500, then more after a restart, after a kill, and with a cable out and in.
pub fn operation(service: &mut Service<'_>) -> Result<String, String> {
    service.start(Setup::default())?;
    let frames = service.exchange.up_to(1_500);
    service.send(&frames)?;
    let mode = expected_mode(service)?;
    spread(service)?;
    service.guest.until(&format!("sluice stat --check {CONFIG}"))?;

    let link_changes = "cat /sys/class/net/$nic/carrier_changes";
    let (before, messages) = (service.each_nic(link_changes)?, service.messages());
    service.guest.run("systemctl restart sluice")?;
    service.started()?;
    service.send_some(1_500)?;

    // A kill loses the blocks in memory, so wait until they are written.
    service.reaches("sluice_store_stored_messages_total", service.messages() - messages)?;
    service.guest.run("systemctl kill --kill-whom=main --signal=KILL sluice")?;
    service.guest.until("[ $(systemctl show --value -p NRestarts sluice) = 1 ]")?;
    service.started()?;
    service.send_some(1_500)?;
    require(service.each_nic(link_changes)? == before, "a link went down in the restart, or after the kill")?;

    cable(service)?;
    require(service.mode()? == mode, format!("the mode is no longer \"{mode}\""))?;
    service.finish().map(|_| mode.into())
}

/// Each NIC that spreads its frames must have used several queues, and each frame must have its timestamp.
fn spread(service: &mut Service<'_>) -> Result<(), String> {
    let queues = service.metric("sluice_capture_frames_total")?;
    for nic in service.driver.nics().iter().filter(|_| service.driver == Driver::Igb) {
        let used = queues.iter().filter(|(labels, frames)| labels.contains(nic) && *frames > 0).count();
        require(used > 1, format!("{nic} used only one queue: {queues:?}"))?;
    }
    service.reaches("sluice_capture_unstamped_frames_total", 0)
}

/// Side B alone carries the feed while the cable of side A is out. Afterwards side A alone carries it.
fn cable(service: &mut Service<'_>) -> Result<(), String> {
    let [nic, _] = service.driver.nics();
    for (connected, line) in [(false, "link is down"), (true, "link is up")] {
        service.guest.cable(&nic, connected)?;
        let last = "journalctl --unit=sluice --output=cat | grep 'link is' | tail -1";
        service.guest.until(&format!("{last} | grep '{line}' | grep {nic}"))?;
        service.send_on(usize::from(!connected))?;
    }
    Ok(())
}

/// `zero_copy = "require"` starts only with zero-copy, and otherwise gives the reason.
pub fn required(service: &mut Service<'_>) -> Result<String, String> {
    service.configure(Setup { interface: "zero_copy = \"require\"", ..Setup::default() })?;
    match service.refusal()? {
        Some(log) => contains(&log, &[service.driver.name()]).map(|()| "refused".into()),
        None => require(service.mode()? == ZERO_COPY, "it starts without zero-copy").map(|()| "starts".into()),
    }
}

/// `check --here` and the doctor accept the configuration of the running service, for root.
pub fn judged(service: &mut Service<'_>) -> Result<String, String> {
    service.start(Setup::default())?;
    service.guest.run(&format!("sluice doctor {CONFIG}; sluice check --here {CONFIG}"))?;
    service.guest.run(&format!("systemctl stop sluice; sluice doctor --trial-bind {CONFIG}"))?;
    Ok("both pass".into())
}
