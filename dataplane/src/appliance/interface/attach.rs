//! Attaches the XDP program to an interface, and reports its mode: native or generic, with or without copies.

use sluice_base::sys::net::interface::{Interface, XdpAttached};
use sluice_base::sys::xdp::frame_size::FrameChoice;
use sluice_base::sys::xdp::program::{BpfError, KeptLinks, XdpMode, XdpProgram, XdpSettings};
use sluice_capture::source::af_xdp::QueueFacts;
use sluice_capture::stats::InterfaceMode;
use sluice_runtime::config::{self, AttachMode, Config, Stamp, ZeroCopy};

use crate::appliance::exit::Failure;
use crate::appliance::interface::{HostInterface, destinations};

/// The settings of an interface's program.
pub(crate) fn xdp_settings(
    config: &Config,
    settings: &config::Interface,
    interface: &Interface,
    frames: FrameChoice,
) -> Result<XdpSettings, Failure> {
    Ok(XdpSettings {
        destinations: destinations(config, &settings.name),
        mode: possible_mode(interface, mode(settings)?),
        multi_buffer: frames.multi_buffer,
        stamp: true,
        nic_time: settings.stamp == Stamp::Hardware,
        replace: settings.replace,
        uncovered_queues: false,
    })
}

/// The generic path runs again after a port has passed a frame to its bond (`__netif_receive_skb_core`). So it works there.
pub(crate) fn possible_mode(interface: &Interface, wanted: XdpMode) -> XdpMode {
    if interface.xdp_ports().is_some() { XdpMode::Generic } else { wanted }
}

/// Only a program in the driver gets frames without a copy, even if the socket reports zero-copy.
fn mode(settings: &config::Interface) -> Result<XdpMode, Failure> {
    match (settings.mode, settings.zero_copy) {
        (AttachMode::Generic, ZeroCopy::Require) => Err(Failure::usage(format!(
            "interface \"{}\": mode = \"generic\" copies every frame, but zero_copy = \"require\": set mode = \"native\", or zero_copy = \"prefer\"",
            settings.name
        ))),
        (AttachMode::Generic, _) if settings.stamp == Stamp::Hardware => Err(Failure::usage(format!(
            "interface \"{}\": mode = \"generic\" has no hardware timestamps: set mode = \"native\", or stamp = \"software\"",
            settings.name
        ))),
        (AttachMode::Generic, _) => Ok(XdpMode::Generic),
        (AttachMode::Native, _) | (AttachMode::Auto, ZeroCopy::Require) => Ok(XdpMode::Native),
        (AttachMode::Auto, _) => Ok(XdpMode::NativeThenGeneric),
    }
}

/// Puts the sockets into the map, then attaches the program. After a failure, no program takes frames. Programs that the service manager
/// keeps stay for the next try.
pub(crate) fn attach(interfaces: &[HostInterface], mut kept: KeptLinks) -> Result<Vec<InterfaceMode>, Failure> {
    let modes: Result<Vec<InterfaceMode>, Failure> =
        interfaces.iter().map(|host| attach_one(host, &mut kept)).collect();
    match &modes {
        Ok(_) => kept.remove(),
        Err(_) => detach(interfaces),
    }
    modes
}

fn attach_one(host: &HostInterface, kept: &mut KeptLinks) -> Result<InterfaceMode, Failure> {
    let interface = host.config.name.clone();
    let Some(program) = &host.program else {
        return Ok(InterfaceMode { interface, xdp: "none (libpcap)".into(), ..InterfaceMode::default() });
    };
    let mut program = program.lock().expect("no thread panics while it holds this lock");
    let (attached, bound) = insert_and_attach(host, &mut program, kept).map_err(|error| failure(host, error))?;
    if let Some((_, id)) = program.interface().xdp {
        let _ = host.program_id.set(id);
    }
    let mode = InterfaceMode {
        interface,
        xdp: attached.label().to_string(),
        zero_copy: zero_copy(bound, attached),
        chunk_bytes: host.frames.frame_bytes,
        multi_buffer: host.frames.multi_buffer,
    };
    tracing::info!(
        interface = mode.interface,
        queues = host.queues,
        xdp = mode.xdp,
        zero_copy = mode.zero_copy,
        chunk_bytes = mode.chunk_bytes,
        multi_buffer = mode.multi_buffer,
        "capturing"
    );
    let in_small_pages = |facts: &QueueFacts| host.config.huge_pages && !facts.huge_pages;
    if host.facts.iter().filter_map(|facts| facts.get()).any(in_small_pages) {
        let interface = &mode.interface;
        tracing::warn!(
            interface,
            "huge_pages = true, but the host has too few free huge pages: \"sysctl vm.nr_hugepages=N\" reserves N of 2 MiB. \
             After \"sluice-tune apply\" the frames need neither the key nor these pages"
        );
    }
    if let Some(reason) = program.native_refusal() {
        let (interface, what) =
            (&mode.interface, "the driver does not run the XDP program: the kernel copies every frame");
        match host.interface.is_hardware() {
            true => tracing::warn!(interface, reason, "{what}"),
            false => tracing::info!(interface, reason, "{what}"),
        }
    }
    Ok(mode)
}

/// Each queue had a socket before the attach. So a queue without one is new, and fewer queues would not help.
fn failure(host: &HostInterface, error: BpfError) -> Failure {
    let BpfError::UncoveredQueue { interface, queues, .. } = &error else { return Failure::host(error.to_string()) };
    let (before, all) = (host.rx_queues, host.interface.rx_queues_max);
    Failure::host(format!(
        "interface \"{interface}\" had {before} receive queues before the XDP program was attached, and {queues} after it: switch on all queues first, with \"ethtool -L {interface} combined {all}\""
    ))
}

/// The mode of the program, and whether every socket has zero-copy.
fn insert_and_attach(
    host: &HostInterface,
    program: &mut XdpProgram,
    kept: &mut KeptLinks,
) -> Result<(XdpAttached, bool), BpfError> {
    let mut bound = true;
    for facts in &host.facts {
        let facts = facts.get().expect("every queue was opened by its worker's start");
        bound &= facts.zero_copy;
        program.insert_socket(facts.queue, facts.socket)?;
    }
    Ok((program.begin(kept, host.queues < host.rx_queues)?, bound))
}

/// The sockets are bound before the program is attached. So zero-copy of a socket does not mean that the driver runs the program.
fn zero_copy(bound: bool, attached: XdpAttached) -> bool {
    bound && attached != XdpAttached::Generic
}

/// A driver can take seconds to detach. So all ports end first: else the losses of the last side would count as lost on all sides.
pub(crate) fn detach(interfaces: &[HostInterface]) {
    for program in interfaces.iter().filter_map(|host| host.program.as_ref()) {
        program.lock().expect("no thread panics while it holds this lock").release_sockets();
    }
    interfaces.iter().for_each(HostInterface::detach);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_zero_copy_never_takes_the_generic_path() {
        let asked = |lines: &str| {
            let text = format!("name = \"eth1\"\ncores = [\"rx\"]\n{lines}");
            mode(&toml::from_str(&text).expect("an interface")).map_err(|failure| failure.message)
        };
        assert_eq!(asked("zero_copy = \"require\""), Ok(XdpMode::Native));
        assert_eq!(asked("zero_copy = \"prefer\""), Ok(XdpMode::NativeThenGeneric));
        assert_eq!(asked("mode = \"generic\""), Ok(XdpMode::Generic));
        let refused = asked("mode = \"generic\"\nzero_copy = \"require\"").expect_err("they exclude each other");
        assert!(refused.contains("interface \"eth1\": mode = \"generic\" copies every frame"), "{refused}");
    }

    #[test]
    fn a_bind_for_zero_copy_is_none_in_the_generic_path() {
        let said = [XdpAttached::Native, XdpAttached::Generic].map(|attached| zero_copy(true, attached));
        assert_eq!((said, zero_copy(false, XdpAttached::Native)), ([true, false], false));
    }
}
