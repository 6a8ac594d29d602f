//! `sluice init` on the loopback interface, which every host has. It only reads the interface.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use sluice::internal::capture::source::file::FileSource;
use sluice::internal::config::{self, Config};
use sluice::internal::wire::packet::{self, LinkType};
use sluice::internal::wire::pcap::PcapWriter;

use crate::support::command::{sluice_in, sluice_line, text};
use crate::support::frames::{Udp, VLAN};
use crate::support::{data, mold};

/// 2026-09-21T14:13:20Z.
const START_NS: i64 = 1_790_000_000_000_000_000;
const PACKETS: u32 = 40;

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Folder {
        Folder(tempfile::tempdir().expect("a folder"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes the datagrams of each number, one number in a millisecond.
    fn capture(&self, name: &str, datagrams: impl Fn(u32) -> Vec<Udp>) {
        let file = std::io::BufWriter::new(std::fs::File::create(self.path(name)).expect("a file"));
        let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
        for number in 1..=PACKETS {
            for frame in datagrams(number).iter().map(Udp::frame) {
                writer.packet(sent_ns(number) + 5_000, frame.len() as u32, &frame).expect("written");
            }
        }
        writer.finish().expect("flushed");
    }

    /// Runs `init`, which must end with `code`. Returns its standard error.
    #[track_caller]
    fn ends(&self, code: i32, arguments: &str) -> String {
        let output = sluice_line(self.0.path(), &format!("init {arguments}"));
        assert_eq!(output.status.code(), Some(code), "{arguments}: {output:?}");
        text(&output.stderr)
    }

    /// Runs `init` and `check`. Returns the configuration, its comments in one line, and the standard error of `init`.
    #[track_caller]
    fn init(&self, arguments: &str) -> (Config, String, String) {
        let _ = std::fs::remove_file(self.path("site.toml"));
        let errors = self.ends(0, &format!("{arguments} --interface lo -o site.toml"));
        let check = sluice_line(self.0.path(), "check site.toml");
        assert!(check.status.success(), "{check:?}");
        let written = std::fs::read_to_string(self.path("site.toml")).expect("written");
        let comments = written.lines().filter_map(|line| Some(line.split_once('#')?.1.trim()));
        (config::parse(&written).expect("parses"), comments.collect::<Vec<_>>().join(" "), errors)
    }
}

fn sent_ns(number: u32) -> i64 {
    START_NS + 1_000_000 * i64::from(number)
}

/// A packet of CME MDP 3.0 with one message of template 46. Each channel has other contents.
fn cme(to: [u8; 4], channel: u8, number: u32) -> Udp {
    let sent = (sent_ns(number) + i64::from(channel)).to_le_bytes();
    let message = [18u16, 8, 46, 1, 9].map(u16::to_le_bytes).concat();
    Udp::to(to.into(), 14_310, &[&number.to_le_bytes()[..], &sent, &message, &sent].concat())
}

fn moldudp64(to: [u8; 4], channel: u8, number: u32) -> Udp {
    let body = |number| [&[channel][..], &mold::body(number)].concat();
    Udp::to(to.into(), 14_310, &mold::packet(number.into(), 1, body))
}

/// For each feed and side, the addresses without their port.
fn groups(config: &Config) -> Vec<Vec<String>> {
    let side = |side: &config::Side| side.groups.join(" ").replace(":14310", "");
    config.feeds.iter().map(|feed| feed.sides.iter().map(side).collect()).collect()
}

#[test]
#[ignore = "slow"]
fn the_contents_pair_96_channels() {
    let folder = Folder::new();
    // The addresses of side B are in the opposite order.
    let a = |number| (1..=96).map(move |channel| cme([239, 1, 0, channel], channel, number));
    let b = |number| (1..=96).map(move |channel| cme([239, 2, 0, 97 - channel], channel, number));
    folder.capture("both.pcap", |number| a(number).chain(b(number)).collect());
    folder.capture("a.pcap", |number| a(number).collect());
    folder.capture("b.pcap", |number| b(number).collect());
    let listed = |side: Vec<Udp>| Vec::from_iter(side.iter().map(|udp| udp.destination.to_string())).join(" ");
    for captures in ["both.pcap", "a.pcap b.pcap"] {
        let (config, comments, _) = folder.init(captures);
        assert_eq!(groups(&config), [[listed(a(1).collect()), listed(b(1).collect())]]);
        assert_eq!((config.feeds[0].protocol.name(), config.stores.len()), ("cme-mdp3", 1));
        assert!(comments.contains("96 channels") && !comments.contains("left out"), "{comments}");
        assert!(std::fs::read_to_string(folder.path("site.toml")).expect("written").lines().count() < 100);
    }
}

#[test]
fn the_limit_of_streams_has_room_for_the_sessions_of_the_capture() {
    let folder = Folder::new();
    for (sessions, streams_max) in [(32, 64), (100, 200), (300, 600)] {
        let packet = |session: u32, number: u32| {
            let mut packet = mold::packet(number.into(), 1, mold::body);
            packet[..10].copy_from_slice(format!("SESSION{session:03}").as_bytes());
            Udp::to([239, 1, 0, 1].into(), 14_310, &packet)
        };
        folder.capture("a.pcap", |number| (0..sessions).map(|session| packet(session, number)).collect());

        let (config, ..) = folder.init("a.pcap");
        assert_eq!((config.feeds.len(), config.feeds[0].streams_max), (1, streams_max), "{sessions} sessions");
    }
}

#[test]
fn the_store_is_sized_for_one_copy_of_the_peak_and_compresses_if_it_can() {
    let folder = Folder::new();
    // 80,000 records of 42 bytes in a tenth of a second.
    let side = |to: [u8; 4], number: u32| {
        let packet =
            |at: u32| mold::packet((2_000 * number + 100 * at).into(), 100, |number| number.to_le_bytes().to_vec());
        Vec::from_iter((0..20).map(|at| Udp::to(to.into(), 14_310, &packet(at))))
    };
    folder.capture("a.pcap", |number| side([239, 1, 0, 1], number));
    folder.capture("b.pcap", |number| side([239, 2, 0, 1], number));
    for captures in ["a.pcap", "a.pcap b.pcap"] {
        let (config, comments, _) = folder.init(captures);
        let store = &config.stores[0];
        assert!(comments.contains("peak of 38 MB/s"), "{comments}");
        assert_eq!(comments.contains("with a late, lossy side"), captures.contains("b.pcap"), "{comments}");
        assert_eq!(store.zstd, i32::from(!comments.contains("no compression, because")));
        assert!(store.has_default_blocks, "{comments}");
    }
}

/// MIAX has no send times, so one packet of a group does not show the protocol.
#[test]
fn the_protocol_is_found_if_96_groups_send_in_turn() {
    let Some(data) = data() else { return };
    let real = data.join("feeds/Miax.Tom.Mach.v1.9.Miax.Tom.Mach.v1.9.Example.pcap");
    let (mut source, mut payloads) = (FileSource::open(&real.to_string_lossy()).expect("a capture"), Vec::new());
    while let Some(frame) = source.next().expect("no damage") {
        payloads.push(packet::udp(frame.data, frame.link).expect("UDP").payload.to_vec());
    }
    let folder = Folder::new();
    let payload = |channel: u8, number: u32| &payloads[100 * usize::from(channel) + number as usize];
    let datagram = |channel, number| Udp::to(Ipv4Addr::new(239, 1, 0, channel), 14_310, payload(channel, number));
    folder.capture("miax.pcap", |number| (1..=96).map(|channel| datagram(channel, number)).collect());
    let (config, ..) = folder.init("miax.pcap");
    assert_eq!((config.feeds[0].protocol.name(), config.feeds[0].sides[0].groups.len()), ("miax-mach", 96));
}

#[test]
#[ignore = "slow"]
fn each_group_is_configured_or_named() {
    let folder = Folder::new();
    folder.capture("mixed.pcap", |number| {
        let copies = [1, 2, 3].map(|side| cme([239, side, 0, 1], 1, number));
        let unknown = Udp::to(Ipv4Addr::new(239, 9, 0, 1), 14_310, b"hello");
        [&copies[..], &[cme([239, 1, 0, 2], 2, number), moldudp64([239, 8, 0, 1], 1, number), unknown]].concat()
    });
    let (config, comments, errors) = folder.init("mixed.pcap --protocol cme-mdp3");
    for line in [
        "no pair found for 239.1.0.2:14310",
        "left out 239.3.0.1:14310: a further copy of the channel of 239.1.0.1:14310",
        "left out 239.8.0.1:14310: the packets match moldudp64: run init again with --protocol moldudp64",
        "left out 239.9.0.1:14310: the packets match no protocol",
    ] {
        assert!(comments.contains(line) && errors.contains(line), "{line}: {comments}\n{errors}");
    }
    assert_eq!(groups(&config), [&["239.1.0.1", "239.2.0.1"][..], &["239.1.0.2"]]);
    assert_eq!(config.feeds[0].store, config.feeds[1].store);

    let (config, ..) = folder.init("mixed.pcap --protocol cme-mdp3 --pair 239.1.0.2:14310,239.2.0.2:14310");
    assert_eq!(groups(&config), [["239.1.0.1 239.1.0.2", "239.2.0.1 239.2.0.2"]]);
    let (config, _, errors) = folder.init("mixed.pcap");
    assert_eq!(groups(&config), [["239.8.0.1"]]);
    assert!(errors.contains("239.3.0.1:14310: the packets match cme-mdp3"), "{errors}");
}

#[test]
fn channels_with_one_session_name_stay_apart() {
    let folder = Folder::new();
    folder.capture("one.pcap", |number| [1, 2].map(|channel| moldudp64([239, 1, 0, channel], channel, number)).into());
    let (config, _, errors) = folder.init("one.pcap");
    assert_eq!(groups(&config)[0], ["239.1.0.1"]);
    assert_eq!((config.feeds.len(), config.stores.len()), (2, 1), "{errors}");
}

#[test]
fn a_pair_without_a_common_message_has_a_warning() {
    let folder = Folder::new();
    folder.capture("a.pcap", |number| vec![cme([239, 1, 0, 1], 1, number)]);
    folder.capture("b.pcap", |number| vec![cme([239, 2, 0, 1], 2, number)]);
    let (_, comments, _) = folder.init("a.pcap b.pcap");
    assert!(comments.contains("only their order makes them a pair"), "{comments}");
}

#[test]
#[ignore = "slow"]
fn vlans_and_senders_are_in_the_sides() {
    let folder = Folder::new();
    let on = |vlan, number| Udp { tags: vec![(VLAN, vlan)], ..cme([232, 1, 0, 1], 1, number) };
    folder.capture("vlans.pcap", |number| vec![on(100, number), on(200, number)]);
    let (config, comments, errors) = folder.init("vlans.pcap");
    let sides = &config.feeds[0].sides;
    assert_eq!([sides[0].vlan, sides[1].vlan], [Some(100), Some(200)]);
    assert_eq!(sides[1].join_from, [Ipv4Addr::new(10, 9, 0, 1)]);
    assert!(comments.contains("join = \"lo.200\"") && errors.contains("VLAN 200"), "{comments}\n{errors}");

    folder.capture("one.pcap", |number| vec![on(100, number)]);
    folder.capture("twice.pcap", |number| vec![on(100, number); 2]);
    for captures in ["one.pcap one.pcap", "twice.pcap"] {
        let (config, _, errors) = folder.init(captures);
        assert_eq!((groups(&config), config.feeds[0].sides[0].vlan), (vec![vec!["232.1.0.1".into()]], None));
        assert!(errors.contains("one side takes both copies"), "{errors}");
    }
}

#[test]
fn names_stay_text_and_a_described_protocol_is_copied() {
    let folder = Folder::new();
    let (capture, store) = ("day\n[control]\ninsecure = true\n\u{1b}.pcap", "a \"b\" \\ '''\nc");
    folder.capture(capture, |number| vec![cme([239, 1, 0, 1], 1, number)]);
    let own = "[[protocol]]\nname = 'own'\norder = 'little'\nheader = 12\nsequence = 'u32@0'\n";
    std::fs::write(folder.path("own.toml"), own).expect("written");
    let arguments = ["init", capture, "--interface", "lo", "--store", store, "--protocol", "own.toml"];
    let output = sluice_in(folder.0.path(), &arguments);
    assert!(output.status.success(), "{output:?}");
    let config = config::parse(&text(&output.stdout)).expect("only TOML is printed");
    assert!(!config.control.insecure && config.stores[0].path.is_absolute() && config.stores[0].path.ends_with(store));
    assert_eq!((config.feeds[0].protocol.name(), config.protocols.len()), ("own", 1));
    assert!(text(&output.stderr).contains("sluice run site.toml") && !config.stores[0].path.exists());
}

#[test]
#[ignore = "slow"]
fn each_refusal_has_its_reason_and_writes_nothing() {
    let folder = Folder::new();
    folder.capture("feed.pcap", |number| vec![cme([239, 1, 0, 1], 1, number)]);
    folder.capture("unicast.pcap", |number| vec![cme([10, 9, 0, 2], 1, number)]);
    folder.capture("other.pcap", |_| vec![Udp::to(Ipv4Addr::new(239, 9, 0, 1), 14_310, b"hello")]);
    std::fs::write(folder.path("notes.txt"), "This text is no capture of a feed.\n").expect("written");
    for (code, arguments, reason) in [
        (4, "feed.pcap --interface absent0", "no such interface: run \"ip link\""),
        (2, "feed.pcap --interface lo --interface lo", "names lo twice"),
        (2, "feed.pcap", "--interface"),
        (4, "absent.pcap --interface lo", "absent.pcap"),
        (2, "- --interface lo", "write it to a file first"),
        (2, "notes.txt --interface lo", "notes.txt"),
        (6, "other.pcap --interface lo", "other.pcap: no feed found"),
        (6, "feed.pcap other.pcap --interface lo", "other.pcap: no feed found"),
        (6, "unicast.pcap --interface lo", "left out 10.9.0.2:14310: a unicast address"),
        (2, "feed.pcap --interface lo --store notes.txt", "the configuration has errors"),
    ] {
        let errors = folder.ends(code, &format!("{arguments} --out site.toml"));
        assert!(errors.contains(reason) && !folder.path("site.toml").exists(), "{arguments}: {errors}");
    }
    std::os::unix::fs::symlink("target.toml", folder.path("link.toml")).expect("a link");
    for out in ["notes.txt", "feed.pcap", "link.toml"] {
        let before = std::fs::read(folder.path(out)).ok();
        assert!(folder.ends(2, &format!("feed.pcap --interface lo --out {out}")).contains("already exists"));
        assert_eq!(std::fs::read(folder.path(out)).ok(), before);
    }
}

#[test]
fn a_cut_capture_gives_a_configuration_with_a_warning() {
    let Some(data) = data() else { return };
    let folder = Folder::new();
    let real = std::fs::read(data.join("feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap")).expect("readable");
    std::fs::write(folder.path("cut.pcap"), &real[..100_001]).expect("written");
    let errors = folder.ends(3, "cut.pcap --interface lo --out site.toml");
    let written = std::fs::read_to_string(folder.path("site.toml")).expect("written");
    assert!([&errors, &written].iter().all(|text| text.contains("cut.pcap is cut or damaged")), "{errors}{written}");
    assert_eq!(groups(&config::parse(&written).expect("parses")), [["224.0.31.64:14340", "224.0.32.64:15340"]]);
}
