//! Cases that `sluice run` refuses, with reason and remedy, and the setting that allows them.

use std::path::Path;
use std::process::{Command, Stdio};

use sluice::internal::sys::net::interface::Interface;
use sluice::internal::sys::xdp::program::{Destination, XdpProgram, XdpSettings};

use crate::appliance::{Config, GROUP, PORT, Publisher, Run, check_sent, emitted, output, workspace};
use crate::support::Process;
use crate::support::netns::{self, Raw, Veth, ip};

/// `run` must end with `exit` and say every one of `said`; nothing stays attached.
#[track_caller]
pub fn refused(directory: &Path, config: &Config, exit: i32, said: &[&str]) {
    let config = config.write(directory);
    let done = output(directory, &["run", config, "--for", "5s"]);
    let told = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(exit), "{told}");
    let last = told.lines().last().unwrap_or_default();
    said.iter().for_each(|said| assert!(last.contains(said), "\"{said}\" in: {last}"));
}

fn on(interface: &str) -> Config<'_> {
    Config { sides: vec![interface], ..Config::default() }
}

/// Captures ten segments.
#[track_caller]
fn captures(directory: &Path, veth: &Veth, config: &Config) {
    let run = Run::start(directory, config);
    let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(9, 60));
    (0..10).for_each(|_| sender.send(&publisher.frame(1)));
    run.until("captured", |status| emitted(status) == 10);
    run.stop();
}

#[test]
fn a_foreign_program_is_named_and_replaced_only_when_asked() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let inside = Interface::find(&veth.inside).expect("just made");
        let destinations = vec![Destination { address: GROUP.into(), port: PORT + 1 }];
        let settings = XdpSettings { destinations, uncovered_queues: true, ..XdpSettings::default() };
        let mut foreign = XdpProgram::load(&inside, &settings).expect("loads as root");
        foreign.attach().expect("attaches");
        let id = foreign.program_id().expect("loaded").to_string();
        let said = [&veth.inside, &id, "\"sluice\"", "replace = true"];
        refused(folder.path(), &on(&veth.inside), 4, &said);
        let still = Interface::find(&veth.inside).expect("there").xdp.expect("it is left alone");
        assert_eq!(still.1.to_string(), id);
        let interface = "ring = 1024\nframes = 8192\nzero_copy = \"off\"\nreplace = true";
        captures(folder.path(), &veth, &Config { interface, ..on(&veth.inside) });
    });
}

#[test]
fn the_default_routes_interface_is_refused_unless_forced() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        veth.address("10.9.0.2/24");
        ip(&format!("route add default via 10.9.0.1 dev {}", veth.inside));
        refused(folder.path(), &on(&veth.inside), 4, &[&veth.inside, "default route", "force = true"]);
        let interface = "ring = 1024\nframes = 8192\nzero_copy = \"off\"\nforce = true";
        captures(folder.path(), &veth, &Config { interface, ..on(&veth.inside) });
    });
}

#[test]
fn frame_bytes_sets_the_size_unless_the_mtu_is_too_large() {
    netns::run(|| {
        let folder = workspace();
        let (usual, large) = (Veth::new("v", 1, 1500), Veth::new("w", 1, 3000));
        let interface = "ring = 1024\nframes = 8192\nframe_bytes = 2048";
        let said = ["frame_bytes = 2048 is enough up to MTU 1754, but the MTU is 3000", "set frame_bytes = 4096"];
        refused(folder.path(), &Config { interface, ..on(&large.inside) }, 4, &said);
        let interface = "ring = 1024\nframes = 8192\nframe_bytes = 4096";
        let mut run = Run::start(folder.path(), &Config { interface, ..on(&usual.inside) });
        // The headers of Ethernet, IP, UDP and IEX-TP, and the message's length, take 84 bytes.
        let frame = Publisher::new(9, 1514 - 84).frame(1);
        assert_eq!(frame.len(), 1514);
        Raw::sender(&usual.outside).send(&frame);
        run.until("captured", |status| emitted(status) == 1);
        run.logs("\"chunk_bytes\":4096");
        run.stop();
    });
}

/// A bridge is in no table of drivers, and has no XDP. The kernel copies its frames, so small chunks lose none.
#[test]
fn a_driver_without_xdp_gets_small_chunks_and_no_other_advice() {
    netns::run(|| {
        let folder = workspace();
        ip("link add bridge0 up type bridge");
        let interface = "ring = 1024\nframes = 8192\nmode = \"native\"";
        let said = ["bridge has no XDP: use an interface with another driver, or set mode = \"generic\""];
        refused(folder.path(), &Config { interface, ..on("bridge0") }, 4, &said);
        let mut run = Run::start(folder.path(), &Config { interface: "ring = 1024\nframes = 8192", ..on("bridge0") });
        run.logs("\"chunk_bytes\":2048");
        let log = run.log();
        assert!(!log.contains("ethtool -L"), "{log}");
        run.stop();
    });
}

#[test]
fn a_wrong_number_of_queues_names_the_command() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 2, 1500);
        for (queues, remedy) in [(9, "ethtool -L vi combined 9"), (1, "ethtool -X vi equal 1")] {
            let interface = format!("ring = 1024\nframes = 8192\nqueues = {queues}");
            let config = Config { interface: &interface, ..on(&veth.inside) };
            refused(folder.path(), &config, 2, &["\"vi\"", &format!("queues = {queues}"), "has 2", remedy]);
        }
        let interface = "ring = 1024\nframes = 8192\nqueues = 2";
        captures(folder.path(), &veth, &Config { interface, ..on(&veth.inside) });
    });
}

#[test]
fn an_alternative_name_works_as_the_interfaces_name() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 2, 1500);
        let name = "the-feed-of-side-a-on-port-1";
        ip(&format!("link property add dev {} altname {name}", veth.inside));
        let run = Run::start(folder.path(), &on(name));
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(9, 60));
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured", |status| emitted(status) == 10);
        let report = run.stop();
        let counted = Veth { outside: veth.outside.clone(), inside: name.into() };
        check_sent(&report, &counted, 10);
    });
}

#[test]
fn zero_copy_that_veth_has_not_is_refused_where_it_is_required() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let interface = "ring = 1024\nframes = 8192\nzero_copy = \"require\"";
        let config = Config { interface, ..on(&veth.inside) };
        refused(folder.path(), &config, 4, &["vi", "veth", "zero-copy", "zero_copy = \"prefer\""]);
        assert_eq!(Interface::find(&veth.inside).expect("there").xdp, None);
        let interface = "ring = 1024\nframes = 8192\nzero_copy = \"prefer\"";
        let config = Config { interface, ..on(&veth.inside) };
        let run = Run::start(folder.path(), &config);
        assert_eq!(run.status()["capture"]["interfaces"][0]["zero_copy"], false, "the mode really got");
        run.stop();
    });
}

#[test]
fn a_second_capture_of_an_interface_is_refused_and_the_first_continues() {
    netns::run(|| {
        let (folder, second) = (workspace(), workspace());
        let veth = Veth::new("v", 1, 1500);
        let run = Run::start(folder.path(), &on(&veth.inside));
        let config = Config { control: "listen = \"127.0.0.1:9481\"", ..on(&veth.inside) };
        refused(second.path(), &config, 4, &["\"vi\"", "stop"]);
        // And the same store is not opened twice.
        let config = config.write(folder.path());
        let done = output(folder.path(), &["run", config, "--for", "5s"]);
        assert_eq!(done.status.code(), Some(4), "{}", String::from_utf8_lossy(&done.stderr));
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(9, 60));
        (0..10).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("captured", |status| emitted(status) == 10);
        run.stop();
    });
}

#[test]
fn a_control_address_in_use_is_refused_and_nothing_stays_attached() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        let _taken = std::net::TcpListener::bind(crate::appliance::CONTROL).expect("free in this namespace");
        refused(folder.path(), &on(&veth.inside), 4, &["127.0.0.1:9480"]);
        crate::appliance::detached(&veth.inside);
    });
}

#[test]
fn without_capabilities_the_missing_ones_are_named() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("v", 1, 1500);
        on(&veth.inside).write(folder.path());
        open_to_all(folder.path());
        let run_with = |how: &[&str]| {
            let mut setpriv = Command::new("setpriv");
            setpriv.args(how).args(["--", env!("CARGO_BIN_EXE_sluice"), "run", "config.toml", "--for", "5s"]);
            Process::run(setpriv.current_dir(folder.path()).stdin(Stdio::null()))
        };
        let none = ["--bounding-set", "-all", "--inh-caps", "-all"];
        let other = ["--reuid", "65534", "--regid", "65534", "--clear-groups"];
        for how in [none.to_vec(), [&none[..], &other[..]].concat(), other.to_vec()] {
            let done = run_with(&how);
            let told = String::from_utf8_lossy(&done.stderr);
            if told.contains("setpriv: failed to execute") {
                crate::support::skip("the binary is not readable for another user", false);
                continue;
            }
            assert_eq!(done.status.code(), Some(4), "{how:?}: {told}");
            for capability in ["CAP_BPF", "CAP_PERFMON", "CAP_NET_ADMIN", "CAP_NET_RAW", "setcap"] {
                assert!(told.contains(capability), "{capability} for {how:?} in: {told}");
            }
        }
        // One alone is missing.
        let keep = ["--bounding-set", "-net_raw", "--inh-caps", "-net_raw"];
        let done = run_with(&keep);
        let told = String::from_utf8_lossy(&done.stderr);
        assert_eq!(done.status.code(), Some(4), "{told}");
        assert!(told.contains("capture needs CAP_NET_RAW, which"), "{told}");
    });
}

fn open_to_all(directory: &Path) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o777)).expect("ours");
}
