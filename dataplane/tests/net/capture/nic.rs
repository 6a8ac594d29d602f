//! Events of a real NIC during a capture: links that go up and down, frames that the NIC loses, drivers that refuse.

use std::time::{Duration, Instant};

use serde_json::Value;
use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::Interface;

use crate::appliance::{Config, GROUP, Publisher, Run, emitted, output, workspace};
use crate::support::command::tied_in;
use crate::support::netns::{self, Raw, Veth, ip};
use crate::support::wait::{together, until};

/// Whether the frame is an IGMP report of [`GROUP`], sent by a host and not repeated by one.
fn reports_group(frame: &[u8]) -> bool {
    frame.len() > 38 && frame[12..14] == [8, 0] && frame[23] == 2 && frame[38..].windows(4).any(|w| w == GROUP.octets())
}

/// When reports of the group came within `time`, and their IGMP types.
pub fn reports(switch: &Raw, time: Duration) -> Vec<(Duration, u8)> {
    let (started, mut came) = (Instant::now(), Vec::new());
    while started.elapsed() < time {
        match switch.heard() {
            Some(frame) if reports_group(&frame) => came.push((started.elapsed(), frame[38])),
            Some(_) => {}
            None => clock::sleep(Duration::from_millis(5)),
        }
    }
    came
}

/// Takes the link away and gives it back. What the switch heard until then is forgotten.
pub fn lose_link(veth: &Veth, switch: &Raw) {
    ip(&format!("link set {} down", veth.outside));
    until("the link is lost", || (!Interface::find(&veth.inside).expect("there").carrier).then_some(()));
    while switch.heard().is_some() {}
    ip(&format!("link set {} up", veth.outside));
}

#[test]
fn groups_are_announced_again_when_a_lost_link_is_back() {
    together([(3, 0x22), (2, 0x16)], |(version, kind)| {
        netns::run(move || {
            let folder = workspace();
            let veth = Veth::new("a", 1, 1500);
            veth.address("10.9.0.2/24");
            let forced = format!("/proc/sys/net/ipv4/conf/{}/force_igmp_version", veth.inside);
            std::fs::write(forced, version.to_string()).expect("as root");
            let switch = Raw::listening(&veth.outside);
            let run = Run::start(folder.path(), &Config { sides: vec![&veth.inside], ..Config::default() });
            // Those of the join may be lost: the kernel sends nothing on a link that it has not seen come up yet.
            let came = reports(&switch, Duration::from_secs(4));
            assert!(came.len() >= 2, "after the attach, and 2 s later: {came:x?}");
            lose_link(&veth, &switch);
            let came = reports(&switch, Duration::from_secs(4));
            // With IGMPv2 the kernel repeats the join itself, at any time within 10 s after it.
            let [(first, _), .., (last, _)] = came[..] else { panic!("IGMPv{version}: two reports: {came:?}") };
            assert!(first < Duration::from_secs(2) && last - first > Duration::from_secs(1), "{came:?}");
            assert!(came.iter().all(|(_, came)| *came == kind), "IGMPv{version}, and no leave: {came:x?}");
            run.stop();
        });
    });
}

/// What veth answers where the other end sends on more queues than this one receives on.
const REASON: &str = "veth: XDP expects number of rx queues not less than peer tx queues";

#[test]
fn a_driver_that_refuses_the_program_is_quoted() {
    netns::run(|| {
        let folder = workspace();
        let one = "numrxqueues 1 numtxqueues 1";
        ip(&format!("link add ao numrxqueues 1 numtxqueues 2 type veth peer name ai {one}"));
        ["ao", "ai"].iter().for_each(|link| ip(&format!("link set {link} up")));
        let config = Config { sides: vec!["ai"], ..Config::default() };
        let mut run = Run::start(folder.path(), &config);
        let status = run.status();
        let mode = &status["capture"]["interfaces"][0];
        assert_eq!((mode["xdp"].as_str(), mode["zero_copy"].as_bool()), (Some("generic"), Some(false)));
        run.logs("the kernel copies every frame");
        run.logs(REASON);
        assert_eq!(status["links"][0]["generic_path"], Value::Null, "veth is no NIC: nothing to cure");
        run.stop();
        let interface = "ring = 1024\nframes = 8192\nzero_copy = \"off\"\nmode = \"native\"";
        let refused = Config { interface, ..config }.write(folder.path());
        let refused = output(folder.path(), &["run", refused]);
        let told = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(4), "{told}");
        assert!(
            told.contains(&format!("the driver says \"{REASON}\": reduce the queues of the other end of ai")),
            "{told}"
        );
        assert_eq!(Interface::find("ai").expect("there").xdp, None, "nothing is left behind");
    });
}

#[test]
fn a_core_that_never_sleeps_captures_and_stops() {
    netns::run(|| {
        let folder = workspace();
        let veth = Veth::new("a", 1, 1500);
        let name = Config { sides: vec![&veth.inside], ..Config::default() }.write(folder.path());
        let path = folder.path().join(name);
        let text = std::fs::read_to_string(&path).expect("just written");
        std::fs::write(&path, text.replace("name = \"rx\"\n", "name = \"rx\"\nidle = \"spin\"\n")).expect("writable");
        let run = Run::spawn(folder.path(), tied_in(folder.path(), &["run", name, "--report", "report.json"]));
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 120));
        (0..100).for_each(|_| sender.send(&publisher.frame(1)));
        run.until("every message is there", |status| emitted(status) == 100);
        run.stop();
    });
}
