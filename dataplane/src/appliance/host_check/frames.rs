//! Checks the frames of an interface against its driver and its MTU: short rings, lost frames, several buffers, twice the memory.

use sluice_base::sys::net::interface::Interface;
use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::frame_size::{USUAL_MTU, working_mtu};
use sluice_base::units::size_text;
use sluice_host::needs::reach::{QueueChoice, Reach, ShortRings, short_rings};
use sluice_host::needs::{self, SMALL_MTU_MAX};
use sluice_runtime::config::{self, AttachMode, Config, Finding, UMEM_BYTES_MAX};

use super::HostProblems;
use crate::appliance::exit::Exit;

pub(super) fn check(
    config: &Config,
    settings: &config::Interface,
    queues: u32,
    interface: &Interface,
    problems: &mut HostProblems,
) {
    let driver = DriverFacts::of(interface);
    let choice = QueueChoice::of(interface);
    if let Some(ShortRings { seen, command, ring }) = short_rings(config, settings, queues, &choice) {
        let remedy =
            command.map_or(format!("set ring = {ring}"), |command| format!("run \"{command}\" before the start"));
        let what = format!("{seen}: {remedy}");
        problems.warnings.push(Finding { key: format!("interface \"{}\"", settings.name), what });
    }
    let reach = Reach::of(config, settings, queues, &choice);
    let sized = needs::sized(config, settings, &reach, &driver);
    let needed = needs::sized(config, &config::Interface { frames: 0, ..settings.clone() }, &reach, &driver).frames;
    // A smaller number is an error of the file.
    if (config::frames_needed(config, settings)..needed.into()).contains(&settings.frames.into()) {
        let (frames, entries) = (settings.frames, driver.ring_entries);
        let what = format!(
            "is {frames}, but the NIC's ring holds {entries} of them, so a burst can be lost: remove it, or raise it to {needed}"
        );
        problems.warnings.push(Finding { key: format!("interface \"{}\": frames", settings.name), what });
    }
    judge(&sized, &interface.name, &driver, interface.mtu, problems);
}

/// `settings` has the real number of frames.
fn judge(settings: &config::Interface, name: &str, driver: &DriverFacts, mtu: u32, problems: &mut HostProblems) {
    let key = format!("interface \"{}\"", settings.name);
    let frames = match needs::frames(settings, driver, mtu) {
        Ok(frames) => frames,
        Err(refusal) => return problems.stop(key, refusal.what(name), Exit::Host),
    };
    let frame_bytes = u64::from(frames.frame_bytes);
    let bytes = u64::from(settings.frames) * frame_bytes;
    if bytes > UMEM_BYTES_MAX {
        let (count, most) = (settings.frames, UMEM_BYTES_MAX / frame_bytes);
        let what = format!(
            "is {count}, but a frame needs {frame_bytes} bytes here, and a queue can have at most 4GiB: lower it to {most}"
        );
        return problems.stop(format!("{key}: frames"), what, Exit::Host);
    }
    let mut warn = |what| problems.warnings.push(Finding { key: key.clone(), what });
    if let Some((what, remedy)) = needs::frames_risk(settings, driver) {
        warn(format!("{what}: {remedy}"));
    }
    if driver.lossy_at(mtu).is_some() && !frames.multi_buffer && settings.mode != AttachMode::Generic {
        warn(format!(
            "with MTU {mtu} driver {} cuts the longest frames once a program switches the NIC's timestamps on: run \"ip link set dev {name} mtu {}\"",
            driver.name,
            working_mtu(&driver.name)
        ));
    }
    // Only if a lower MTU would save memory.
    if needs::frames(settings, driver, USUAL_MTU).is_ok_and(|usual| usual.frame_bytes < frames.frame_bytes) {
        let several = if frames.multi_buffer { ", and larger packets need several" } else { "" };
        warn(format!(
            "with MTU {mtu} a frame needs {frame_bytes} bytes{several}: each queue uses {} of memory, twice as much as up to MTU {SMALL_MTU_MAX}",
            size_text(bytes)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stops and warnings.
    fn judged(driver: &str, mtu: u32, frames: u32, frame_bytes: u32) -> [Vec<String>; 2] {
        let settings = config::Interface { frames, frame_bytes, ..config::Interface::new("eth1".into()) };
        let driver = DriverFacts { name: driver.into(), ..DriverFacts::default() };
        let mut problems = HostProblems::default();
        judge(&settings, "eth1", &driver, mtu, &mut problems);
        let stops = problems.stops.iter().map(|stop| stop.0.to_string()).collect();
        [stops, problems.warnings.iter().map(ToString::to_string).collect()]
    }

    #[test]
    fn twice_the_memory_is_a_warning_only_if_a_lower_mtu_saves_it() {
        for (driver, mtu, frame_bytes) in
            [("ice", 1_500, 0), ("ice", 3_000, 4_096), ("igb", 1_500, 0), ("igb", 1_800, 0)]
        {
            assert!(judged(driver, mtu, 16_384, frame_bytes).concat().is_empty(), "{driver}, MTU {mtu}");
        }
        let [_, warnings] = judged("ice", 3_000, 16_384, 0);
        assert!(warnings[0].contains("MTU 3000 a frame needs 4096 bytes: each queue uses 64 MiB"), "{warnings:?}");
    }

    #[test]
    fn larger_frames_can_exceed_the_memory_of_a_queue() {
        assert!(judged("ice", 1_500, 2_000_000, 0)[0].is_empty());
        for (driver, mtu) in [("ice", 3_000), ("igb", 1_500)] {
            let [stops, _] = judged(driver, mtu, 2_000_000, 0);
            assert!(stops[0].ends_with("lower it to 1048064"), "{stops:?}");
        }
    }

    #[test]
    fn a_known_loss_stops_the_start_and_a_possible_one_warns() {
        let [stops, _] = judged("igb", 1_500, 16_384, 2_048);
        assert!(stops[0].contains("driver igb can lose every frame above 1024 bytes"), "{stops:?}");
        for (driver, mtu, frame_bytes, part) in
            [("idpf", 1_500, 2_048, "unknown whether idpf"), ("igb", 3_046, 0, "dev eth1 mtu 3034")]
        {
            let [stops, warnings] = judged(driver, mtu, 16_384, frame_bytes);
            assert!(stops.is_empty() && warnings[0].contains(part), "{stops:?} {warnings:?}");
        }
    }
}
