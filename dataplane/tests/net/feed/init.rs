//! `init`, then `run` with its file: the store of a live capture equals that of `feed arbitrate`.

use std::path::Path;

use sluice::internal::capture::source::file::FileSource;
use sluice::internal::wire::packet::{self, LinkType};
use sluice::internal::wire::pcap::PcapWriter;

use crate::appliance::{Run, done, queues, stored, workspace};
use crate::support::command::tied_in;
use crate::support::netns::{self, Veth};
use crate::support::{control, data};

const CME: &str = "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap";
const IEX: &str = "iex/DEEP10.first-7884.pcap.gz";
const MIAX: &str = "feeds/Miax.Tom.Mach.v1.9.Miax.Tom.Mach.v1.9.Example.pcap";

fn frames(file: &Path) -> u64 {
    let mut source = FileSource::open(file.to_str().expect("text")).expect("a capture");
    while source.next().expect("no damage").is_some() {}
    source.packets()
}

/// Plays each capture on an interface of its own. `make` gives the captures from the real one.
fn equals_arbitrate(real: &str, sides: usize, make: fn(&Path) -> Vec<&'static str>) {
    let Some(real) = data().map(|data| data.join(real).canonicalize().expect("it exists")) else { return };
    netns::run(move || {
        let folder = workspace();
        let directory = folder.path();
        std::os::unix::fs::symlink(real, directory.join("real")).expect("a link");
        let captures = make(directory);
        let links: Vec<Veth> = ["a", "b"][..captures.len()].iter().map(|name| Veth::new(name, 1, 1500)).collect();
        let with = |command: &[&str], end: fn(&Veth) -> &str| {
            let interfaces: Vec<&str> = links.iter().flat_map(|link| ["--interface", end(link)]).collect();
            done(directory, &[command, &captures, &interfaces].concat())
        };

        with(&["init", "--store", "live", "--out", "site.toml"], |link| &link.inside);
        let config = sluice::internal::config::load(&directory.join("site.toml")).expect("a configuration");
        assert_eq!(config.feeds[0].sides.len(), sides);
        let site = std::fs::read_to_string(directory.join("site.toml")).expect("written");
        std::fs::write(directory.join("site.toml"), site + &control("")).expect("writable");
        let run = Run::spawn(directory, tied_in(directory, &["run", "site.toml", "--report", "report.json"]));
        with(&["feed", "play", "--rate", "20k"], |link| &link.outside);
        for (link, capture) in links.iter().zip(&captures) {
            let sent = frames(&directory.join(capture));
            run.until("every frame is received", |status| queues(status, &link.inside, "received") == sent);
        }
        run.stop();

        done(directory, &[&["feed", "arbitrate", "--out", "merged"], &captures[..]].concat());
        // The key of a stream has its channel and its run.
        let (live, merged) = (stored(directory, "live"), stored(directory, "merged"));
        let [ours, theirs] =
            [&live, &merged].map(|store| Vec::from_iter(store.iter().map(|(key, all)| (key, all.len()))));
        assert_eq!(ours, theirs);
        assert!(ours.iter().any(|(_, messages)| *messages >= 5_000), "{ours:?}");
        assert!(live == merged, "the numbers or the bytes differ");
    });
}

fn unchanged(_: &Path) -> Vec<&'static str> {
    vec!["real"]
}

/// Two sides with the same group. Each one loses other packets.
fn split(directory: &Path) -> Vec<&'static str> {
    done(directory, &["feed", "split", "real", "--out-dir", ".", "--loss-a", "2%", "--loss-b", "2%"]);
    vec!["a.pcap", "b.pcap"]
}

/// The real sides of CME, each in its own file.
fn by_port(directory: &Path) -> Vec<&'static str> {
    for (name, port) in [("a.pcap", 14_340), ("b.pcap", 15_340)] {
        let file = std::io::BufWriter::new(std::fs::File::create(directory.join(name)).expect("a file"));
        let mut writer = PcapWriter::new(file, LinkType::Ethernet).expect("a header");
        let mut source = FileSource::open(directory.join("real").to_str().expect("text")).expect("a capture");
        while let Some(frame) = source.next().expect("no damage") {
            if packet::udp(frame.data, frame.link).is_ok_and(|view| view.dst_port == port) {
                writer.packet(frame.capture_ns, frame.original_bytes, frame.data).expect("written");
            }
        }
        writer.finish().expect("flushed");
    }
    vec!["a.pcap", "b.pcap"]
}

#[test]
fn cme_with_both_sides_on_one_interface() {
    equals_arbitrate(CME, 2, unchanged);
}

#[test]
fn cme_with_two_captures_on_two_interfaces() {
    equals_arbitrate(CME, 2, by_port);
}

#[test]
fn iex_with_losses_on_two_interfaces() {
    equals_arbitrate(IEX, 2, split);
}

#[test]
fn miax_with_one_side_on_a_vlan() {
    equals_arbitrate(MIAX, 1, unchanged);
}
