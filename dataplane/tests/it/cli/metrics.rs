//! A process with every job serves exactly the metrics of the table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use sluice::internal::capture::link_state::Links;
use sluice::internal::capture::recover_worker::server_status::{RequestServers, ServerView};
use sluice::internal::capture::stats::{InterfaceMode, XdpQueue};
use sluice::internal::capture::status::CaptureStatus;
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::feed::split::SideSplit;
use sluice::internal::metrics::client;
use sluice::internal::metrics::counter::counters;
use sluice::internal::metrics::table::{Kind, Sources};

use crate::support::metrics_page::listed_metrics;
use crate::support::pipeline::{sides, write_pcap};
use crate::support::ring::mirrors::{Shm, tcp_address, udp_port};
use crate::support::wait::until_ok;
use crate::support::{self, Process};

/// What a scrape shows: each metric's kind and the sets of labels of its samples.
#[derive(Default)]
struct Scrape(BTreeMap<String, (String, BTreeSet<Vec<String>>)>);

impl Scrape {
    fn take(&mut self, text: &str) {
        let mut name = String::new();
        for line in text.lines() {
            if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (metric, kind) = kind.split_once(' ').expect("a name and a kind");
                name = metric.to_string();
                self.0.entry(name.clone()).or_default().0 = kind.to_string();
            } else if !line.starts_with('#') {
                let labels = line.split_once('{').map_or("", |(_, rest)| rest.split_once('}').expect("closed").0);
                // No label of the tests holds a comma.
                let names = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0.to_string()));
                self.0.get_mut(&name).expect("a type before its samples").1.insert(names.collect());
            }
        }
    }

    /// The samples of a source, without a server.
    fn take_sources(&mut self, sources: &Sources) {
        for sample in sources.samples() {
            let kind = if sample.kind == Kind::Counter { "counter" } else { "gauge" };
            let entry = self.0.entry(sample.name.to_string()).or_default();
            entry.0 = kind.to_string();
            entry.1.insert(sample.labels.iter().map(|(name, _)| (*name).to_string()).collect());
        }
    }
}

/// A feed of two files that is stored and published, its ring served and mirrored, a server of ledgers.
fn everything(folder: &Path, control: &str, ledgers: &str, rings: [&Shm; 2]) -> String {
    let split = [
        SideSplit { loss: 0.05, ..SideSplit::default() },
        SideSplit { loss: 0.05, delay_ns: 15_000, ..SideSplit::default() },
    ];
    let made = sides(&Settings { idle_every: 0, ..Settings::new(Product::Deep, 2_000, 7) }, 7, &split);
    let control = support::control(&format!("listen = '{control}'"));
    let mut text = format!(
        "[[core]]\nname = \"all\"\ncpu = 0\n{control}[report]\ndir = \"{0}/reports\"\n\
         [[store]]\nname = \"main\"\npath = \"{0}/store\"\ncore = \"all\"\nsegment = \"1MiB\"\nblock = \"128KiB\"\ndirect = false\n\
         on_seal = [\"/bin/true\"]\n\
         [[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"all\"\nstore = \"main\"\npublish = \"{1}\"\n",
        folder.display(),
        rings[0].text()
    );
    for (name, packets) in ["a", "b"].iter().zip(&made.packets) {
        let file = folder.join(format!("{name}.pcap"));
        write_pcap(&file, packets);
        let file = file.display();
        text += &format!("[[feed.side]]\nname = \"{name}\"\nsource = \"file\"\nfile = \"{file}\"\ncore = \"all\"\n");
    }
    let (serve, udp) = (tcp_address(), udp_port());
    text += &format!(
        "[[ring.serve]]\nname = \"out\"\ncore = \"all\"\nring = \"{}\"\nbind = \"{serve}\"\nudp = {udp}\n\
         [[ring.mirror]]\nname = \"in\"\ncore = \"all\"\nsource = \"{serve}\"\nring = \"{}\"\nunicast = true\nfrom = \"oldest\"\n\
         [ledger.serve]\ncore = \"all\"\nlisten = \"{ledgers}\"\nsource = \"synthetic\"\nsynthetic_interval = \"100ms\"\n\
         data_dir = \"{}/ledgers\"\nsegment_bytes = \"16MiB\"\n",
        rings[0].text(),
        rings[1].text(),
        folder.display()
    );
    text
}

/// A relay of the server above.
fn relay(folder: &Path, control: &str, ledgers: &str) -> String {
    let control = support::control(&format!("listen = '{control}'"));
    format!(
        "[[core]]\nname = \"all\"\ncpu = 0\n{control}[ledger.serve]\ncore = \"all\"\n\
         listen = \"{}\"\nsource = \"follow\"\nupstream = \"ws://{ledgers}\"\ndata_dir = \"{}/relayed\"\nsegment_bytes = \"16MiB\"\n\
         [rpc]\nlisten = \"{}\"\n",
        tcp_address(),
        folder.display(),
        tcp_address()
    )
}

fn start(folder: &Path, name: &str, text: &str) -> Process {
    let path = folder.join(name);
    std::fs::write(&path, text).expect("writes");
    Process::sluice(&["run", path.to_str().expect("ASCII")])
}

/// What only a captured interface and a feed with a request server have.
fn interface_samples(scrape: &mut Scrape) {
    let frames = || vec![XdpQueue { interface: "eth1".into(), queue: 0, counts: vec![("redirected", 7)] }];
    let mode = InterfaceMode { interface: "eth1".into(), xdp: "native".into(), ..InterfaceMode::default() };
    let damage = Arc::new(Mutex::new(Vec::new()));
    let (none, books) = (Vec::new(), Box::new(Vec::new));
    let capture = CaptureStatus::new(Vec::new(), Vec::new(), none, damage, Box::new(frames), vec![mode], books);
    let mut sources = Sources::default();
    sources.add(Arc::new(capture));
    let links = Links::new([("eth1".to_string(), true)]);
    links.set_lost([("eth1".to_string(), false)].into(), Vec::new());
    sources.add(Arc::new(links));
    let server =
        ServerView { feed: "itch".into(), requests: counters().1, server: String::new(), counters: counters().1 };
    sources.add(Arc::new(RequestServers(vec![server])));
    scrape.take_sources(&sources);
}

#[test]
fn the_metrics_endpoint_matches_the_table() {
    let folder = tempfile::tempdir().expect("a folder");
    let (control, other, ledgers) = (tcp_address(), tcp_address(), tcp_address());
    let rings = [Shm::new("published"), Shm::new("mirrored")];
    let text = everything(folder.path(), &control, &ledgers, [&rings[0], &rings[1]]);
    let whole = start(folder.path(), "whole.toml", &text);
    let relayed = start(folder.path(), "relay.toml", &relay(folder.path(), &other, &ledgers));
    let table = listed_metrics();
    let mut scrape = Scrape::default();
    interface_samples(&mut scrape);
    // Some are there only after a while: a first datagram, a first chunk, a first stream.
    until_ok("every metric", || {
        for address in [&control, &other] {
            let address: SocketAddr = address.parse().expect("an address");
            scrape.take(&client::get(address, "/metrics").unwrap_or_default());
        }
        // Only a live capture has these. The tests on virtual networks check them.
        let live = [
            "sluice_capture_group_",
            "sluice_capture_side_weak",
            "sluice_capture_nic_clock_",
            "sluice_store_last_day_",
        ];
        let expected = table.iter().filter(|metric| !live.iter().any(|prefix| metric.name.starts_with(prefix)));
        // Only real ledgers have a close time. The tests of a history check it.
        let expected = expected.filter(|metric| metric.name != "sluice_ledger_latest_close_time_seconds");
        // Only a server with TLS has a certificate. The tests of relays check it.
        let expected = expected.filter(|metric| metric.name != "sluice_ledger_certificate_expiry_seconds");
        let missing = Vec::from_iter(expected.map(|metric| &metric.name).filter(|name| !scrape.0.contains_key(*name)));
        if missing.is_empty() { Ok(()) } else { Err(format!("none of {missing:?}")) }
    });
    for (name, (kind, labels)) in &scrape.0 {
        let metric = table.iter().find(|metric| metric.name == *name);
        let metric = metric.unwrap_or_else(|| panic!("{name} is scraped and not in the table"));
        assert_eq!(*kind, metric.kind, "{name}");
        assert_eq!(labels.iter().collect::<Vec<_>>(), [&metric.labels], "{name}");
    }
    assert_eq!(relayed.terminate(), Some(0));
    assert_eq!(whole.terminate(), Some(0));
}
