//! `sluice feed play` on veth pairs: the reported packets arrive, at the requested rate.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};

use sluice::internal::sys::net::interface::Interface;
use sluice::internal::sys::net::packet_socket::{Frames, Pace, PacketSender, play};
use sluice::internal::wire::packet::LinkType;
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::Process;
use crate::support::command::{command_in, sluice, sluice_line, text};
use crate::support::frames::Udp;
use crate::support::netns::{self, Veth};

/// Packets of a generated session whose pace is looked at: 0.2 s at 10,000 packets a second.
const PACKETS: u64 = 2_000;
/// A virtual machine's scheduler may take this many times the expected time.
const PATIENCE: f64 = 20.0;

fn fixture() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/deep-2000.pcapng.gz");
    path.to_str().unwrap().to_owned()
}

fn received(veth: &Veth) -> (u64, u64) {
    let statistics = Interface::find(&veth.inside).unwrap().statistics().unwrap();
    (statistics.rx_packets, statistics.rx_bytes)
}

#[test]
fn all_packets_reported_as_sent_arrive() {
    netns::run(|| {
        let veth = Veth::new("p", 1, 1500);
        let before = received(&veth);
        let (file, outside) = (fixture(), veth.outside.as_str());
        let done = sluice(&["feed", "play", &file, "--interface", outside, "--rate", "10k", "--json"]);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        let report: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
        let after = received(&veth);
        let told = |name: &str| report[name].as_u64().unwrap();
        assert_eq!((told("frames"), told("sent")), (PACKETS, PACKETS));
        assert_eq!(after.0 - before.0 + told("dropped"), told("sent"), "{report}");
        assert_eq!((told("dropped"), after.1 - before.1), (0, told("bytes")), "{report}");
        let seconds = report["seconds"].as_f64().unwrap();
        assert!((0.19..0.2 * PATIENCE).contains(&seconds), "2,000 at 10k/s took {seconds} s");
    });
}

#[test]
fn two_interfaces_get_their_own_frames() {
    netns::run(|| {
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let mut frames = Frames::new();
        for index in 0..900_i64 {
            // Every third frame belongs to B and is longer.
            let lane = u16::from(index % 3 == 2);
            frames.push(lane, index * 1_000, &vec![0; 60 + 40 * usize::from(lane)]);
        }
        let before = (received(&a), received(&b));
        let open = |veth: &Veth| {
            let interface = Interface::find(&veth.outside).unwrap();
            PacketSender::open(&interface.name, interface.index).unwrap()
        };
        let mut lanes = [open(&a), open(&b)];
        let played = play(&frames, &mut lanes, Pace::Rate(50_000.0), &mut |_| true).unwrap();
        let after = (received(&a), received(&b));
        assert_eq!((played.sent, played.too_long), (vec![600, 300], 0));
        assert_eq!(played.bytes, [600 * 60, 300 * 100]);
        assert_eq!((after.0.0 - before.0.0, after.1.0 - before.1.0), (600, 300));
        assert_eq!((after.0.1 - before.0.1, after.1.1 - before.1.1), (600 * 60, 300 * 100));
    });
}

#[test]
fn two_files_are_played_as_one() {
    netns::run(|| {
        let (a, b) = (Veth::new("a", 1, 1500), Veth::new("b", 1, 1500));
        let before = (received(&a).0, received(&b).0);
        let deep = fixture();
        let tops = deep.replace("deep", "tops");
        // A capture of two minutes; its silences would take most of them.
        let args = ["feed", "play", &deep, &tops, "--interface", &a.outside, "--interface", &b.outside];
        let done = sluice(&[&args[..], &["--silence-max", "1ms", "--json"]].concat());
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        let report: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
        assert_eq!((received(&a).0 - before.0, received(&b).0 - before.1), (PACKETS, PACKETS), "{report}");
        assert!(report["seconds"].as_f64().unwrap() < PATIENCE, "{report}");
    });
}

#[test]
fn frames_beyond_the_mtu_are_counted_and_the_rest_is_sent() {
    netns::run(|| {
        let veth = Veth::new("m", 1, 1300);
        let (file, outside) = (fixture(), veth.outside.as_str());
        let done = sluice(&["feed", "play", &file, "--interface", outside, "--flat-out", "--json"]);
        // Done, with damage reported: the opening's full segments do not fit.
        assert_eq!(done.status.code(), Some(3), "{}", String::from_utf8_lossy(&done.stderr));
        let report: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
        let (sent, too_long) = (report["sent"].as_u64().unwrap(), report["too_long"].as_u64().unwrap());
        assert!(too_long > 0 && sent + too_long == PACKETS, "{report}");
    });
}

#[test]
fn a_full_frame_is_sent_without_its_trailer() {
    netns::run(|| {
        let (veth, folder) = (Veth::new("fcs", 1, 1500), tempfile::tempdir().unwrap());
        let with_checksum = |payload_bytes: usize| {
            let frame = Udp::to(Ipv4Addr::new(239, 1, 1, 1), 30_001, &vec![7; payload_bytes]).frame();
            [frame, vec![0xfc; 4]].concat()
        };
        let mut file = PcapWriter::new(Vec::new(), LinkType::Ethernet).unwrap();
        for frame in [100, 1_472, 1_500].map(with_checksum) {
            file.packet(0, frame.len() as u32, &frame).unwrap();
        }
        std::fs::write(folder.path().join("day.pcap"), file.finish().unwrap()).unwrap();

        // The short frame keeps its last bytes, and the last one is too long without them too.
        let before = received(&veth);
        let done = sluice_line(folder.path(), &format!("feed play day.pcap --interface {}", veth.outside));
        let after = received(&veth);
        assert_eq!((after.0 - before.0, after.1 - before.1), (2, 146 + 1_514));
        let advice = format!("1546 bytes: run \"ip link set {} mtu 1532\"", veth.outside);
        assert!(done.status.code() == Some(3) && text(&done.stderr).contains(&advice), "{done:?}");
    });
}

#[test]
fn refusals_name_the_remedy() {
    netns::run(|| {
        let veth = Veth::new("r", 1, 1500);
        veth.address("10.99.0.1/24");
        netns::ip(&format!("route add default dev {}", veth.inside));
        let file = fixture();
        let refused = |args: &[&str], exit: i32, said: &str| {
            let done = sluice(&[&["feed", "play", &file, "--interface"], args].concat());
            let told = String::from_utf8_lossy(&done.stderr).into_owned();
            assert_eq!(done.status.code(), Some(exit), "{args:?}: {told}");
            assert!(told.contains(said), "{args:?}: {told}");
        };
        refused(&[&veth.inside], 2, "--force");
        refused(&["none0"], 4, "no such interface");
        refused(&[&veth.outside, "--speed", "0"], 2, "above 0");
        refused(&[&veth.outside, "--interface", "lo", &file, &file], 2, "one for each file");
        netns::ip(&format!("link set {} down", veth.outside));
        refused(&[&veth.outside, "--flat-out"], 4, "link set");
        // Without the capability.
        let done = Process::run(
            Command::new("setpriv")
                .args(["--bounding-set", "-all", "--inh-caps", "-all", "--", env!("CARGO_BIN_EXE_sluice")])
                .args(["feed", "play", &file, "--interface", &veth.outside])
                .stdin(Stdio::null()),
        );
        let told = String::from_utf8_lossy(&done.stderr).into_owned();
        assert_eq!(done.status.code(), Some(4), "{told}");
        assert!(told.contains("CAP_NET_RAW"), "{told}");
    });
}

fn reported(name: &str) -> Option<String> {
    let path = crate::support::data()?.join("reported/captures").join(name);
    Some(path.to_str()?.to_owned())
}

#[test]
fn a_long_silence_is_reported() {
    let (Some(first), Some(second)) = (reported("day1.pcap"), reported("day2.pcap")) else { return };
    netns::run(move || {
        let veth = Veth::new("s", 1, 1500);
        let args = ["feed", "play", &first, &second, "--interface", &veth.outside];
        let mut playing = Process::start(&mut command_in(Path::new("."), &args));
        let line = playing.until("its first line", |playing| Some(playing.log().split_once('\n')?.0.to_owned()));
        assert!(line.contains("pause of 23h59m59s") || line.contains("pause of 1day"), "{line}");
        assert!(line.contains("--silence-max"), "{line}");
    });
}

#[test]
fn a_capture_on_any_is_refused_with_its_cause() {
    let Some(file) = reported("any.pcap") else { return };
    netns::run(move || {
        let veth = Veth::new("y", 1, 1500);
        let done = sluice(&["feed", "play", &file, "--interface", &veth.outside]);
        let told = String::from_utf8_lossy(&done.stderr).into_owned();
        assert_eq!(done.status.code(), Some(6), "{told}");
        assert!(told.contains("captured on the interface \"any\"") && told.contains("tcpdump -i eth0"), "{told}");
    });
}
