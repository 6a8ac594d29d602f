//! Flags, examples of the documents, and `sluice run` with rings.

use super::*;

/// The mappings of the serve process: slots read-only; of what it may write only the header's page, and none without futex.
#[test]
fn a_serve_maps_the_ring_read_only() {
    let ring = Shm::new("source");
    let mut source = Source::create(&ring, CAPACITY, 11);
    source.push(10, 0);
    let (bind, copy) = (tcp_address(), Shm::new("copy"));
    let served = serve(&ring, &bind, &Way::Unicast.serve());
    let _mirrored = mirror(&bind, &copy, "oldest", &["--unicast"]);
    Checker::attach(&copy, 11).whole_until(10);
    let (writable, readable) = mappings(served.id(), &ring);
    let bytes = std::fs::metadata(&*ring).expect("the ring").len().next_multiple_of(4_096);
    assert_eq!(readable, bytes, "the whole ring, to read");
    assert_eq!(writable, 4_096, "one page, to sleep");
    let config = Shm::new("config");
    let text = format!(
        "[[core]]\nname=\"r\"\ncpu=0\n[[ring.serve]]\nname=\"s\"\ncore=\"r\"\nring=\"{}\"\nbind=\"{}\"\nfutex=false\n{}",
        ring.text(),
        tcp_address(),
        support::control("listen = \"127.0.0.1:0\"")
    );
    std::fs::write(&*config, text).expect("writes");
    let appliance = Process::sluice(&["run", config.text()]);
    until("it serves", || (mappings(appliance.id(), &ring).1 == bytes).then_some(()));
    assert_eq!(mappings(appliance.id(), &ring).0, 0, "nothing to write without futex");
    assert_eq!(appliance.terminate(), Some(0));
}

/// Bytes of `ring` that a process has mapped (writable, read-only).
fn mappings(pid: u32, ring: &Path) -> (u64, u64) {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    let (mut writable, mut readable) = (0, 0);
    for line in maps.lines().filter(|line| line.ends_with(ring.to_str().expect("ASCII"))) {
        let mut parts = line.split_whitespace();
        let (range, mode) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
        let (from, to) = range.split_once('-').expect("a range");
        let number = |text| u64::from_str_radix(text, 16).expect("an address");
        *(if mode.contains('w') { &mut writable } else { &mut readable }) += number(to) - number(from);
    }
    (writable, readable)
}

#[test]
fn flags_of_ringfire_are_accepted_and_wrong_ones_are_refused() {
    let refused = |args: &[&str], part: &str| {
        let mut process = Process::sluice(args);
        assert_eq!(process.wait().code(), Some(2), "{args:?}: {}", process.log());
        assert!(process.log().contains(part), "{args:?}: {}", process.log());
    };
    let serve = ["ring", "serve", "/dev/shm/none", "--bind", "127.0.0.1:1"];
    let with = |more: &[&'static str]| [&serve[..], more].concat();
    refused(&["ring", "serve", "/dev/shm/none"], "--listen");
    refused(&with(&["--colour", "3"]), "--colour");
    refused(&with(&["--mtu", "many"]), "--mtu");
    refused(&with(&["--mtu", "10"]), "--mtu: is 10");
    refused(&with(&["--dup", "0"]), "--dup: is 0");
    refused(&with(&["--batch", "70000"]), "--batch: is 70000");
    refused(&with(&["--multicast", "10.0.0.1:7401"]), "--multicast: 10.0.0.1:7401 is not a multicast group");
    refused(&with(&["--once", "--udp", "7403"]), "--udp");
    refused(&with(&["--linger-us", "soon"]), "--linger-us");
    refused(&with(&["--key-file", "/nonexistent"]), "--key-file");
    refused(&["ring", "mirror", "127.0.0.1:1", "/dev/shm/none", "--from", "newest"], "--from");
    refused(&["ring", "mirror", "127.0.0.1", "/dev/shm/none"], "the source");
    let mut without_server = Process::sluice(&["ring", "mirror", &tcp_address(), "/dev/shm/none", "--once"]);
    assert_eq!(without_server.wait().code(), Some(4), "{}", without_server.log());
}

#[test]
fn once_is_one_mirror_and_one_connection() {
    let (ring, copy) = (Shm::new("source"), Shm::new("copy"));
    let mut source = Source::create(&ring, CAPACITY, 12);
    source.push(100, 0);
    let bind = tcp_address();
    let mut served = Process::sluice(&["ring", "serve", ring.text(), "--bind", &bind, "--once"]);
    let mirrored = mirror(&bind, &copy, "oldest", &[]);
    Checker::attach(&copy, 12).whole_until(100);
    mirrored.kill();
    assert_eq!(served.wait().code(), Some(0), "{}", served.log());
    // One that only knocks is none.
    let mut served = Process::sluice(&["ring", "serve", ring.text(), "--bind", &bind, "--once"]);
    drop(until("it listens", || std::net::TcpStream::connect(&bind).ok()));
    served.logs("\"gone\"");
    let copy = Shm::new("copy");
    let mirrored = mirror(&bind, &copy, "oldest", &[]);
    Checker::attach(&copy, 12).whole_until(100);
    mirrored.kill();
    assert_eq!(served.wait().code(), Some(0), "{}", served.log());
    let copy = Shm::new("copy");
    // And the other way round: the mirror ends with its source.
    let again = serve(&ring, &bind, &[]);
    until("it listens", || std::net::TcpStream::connect(&bind).ok());
    let mut mirrored = Process::sluice(&["ring", "mirror", &bind, copy.text(), "--from", "oldest", "--once", "--json"]);
    Checker::attach(&copy, 12).whole_until(100);
    assert_eq!(again.terminate(), Some(0));
    assert_eq!(mirrored.wait().code(), Some(0), "{}", mirrored.log());
    assert!(mirrored.printed().contains("\"records\":100"));
    // One that is asked to end has not failed.
    let (_again, copy) = (serve(&ring, &bind, &[]), Shm::new("copy"));
    until("it listens", || std::net::TcpStream::connect(&bind).ok());
    let mirrored = mirror(&bind, &copy, "oldest", &["--once"]);
    Checker::attach(&copy, 12).whole_until(100);
    assert_eq!(mirrored.terminate(), Some(0));
}

/// The recipes of the documents that the product was asked from, on the loopback; only addresses differ.
#[test]
#[ignore = "slow"]
fn the_recipes_run() {
    // LAN: one datagram for all mirrors.
    let (ring, copy) = (Shm::new("ticks"), Shm::new("copy"));
    let mut source = Source::create(&ring, CAPACITY, 13);
    let (bind, group) = (tcp_address(), crate::support::ring::mirrors::group());
    let _serve = Process::sluice(&[
        "ring",
        "serve",
        ring.text(),
        "--bind",
        &bind,
        "--multicast",
        &group,
        "--iface",
        "127.0.0.1",
        "--spin",
    ]);
    let _mirror = Process::sluice(&["ring", "mirror", &bind, copy.text(), "--iface", "127.0.0.1", "--spin"]);
    joins(&mut source, &copy, 13);

    // Anywhere: unicast, sent twice. And the hub of a site.
    let (ring, copy, leaf) = (Shm::new("ticks"), Shm::new("copy"), Shm::new("leaf"));
    let mut source = Source::create(&ring, CAPACITY, 14);
    let (bind, site) = (tcp_address(), tcp_address());
    let (wan, lan) =
        (crate::support::ring::mirrors::udp_port().to_string(), crate::support::ring::mirrors::udp_port().to_string());
    let _serve = Process::sluice(&["ring", "serve", ring.text(), "--bind", &bind, "--udp", &wan, "--dup", "2"]);
    let _mirror = Process::sluice(&["ring", "mirror", &bind, copy.text(), "--unicast"]);
    joins(&mut source, &copy, 14);
    let _site = Process::sluice(&["ring", "serve", copy.text(), "--bind", &site, "--udp", &lan]);
    let _leaf = Process::sluice(&["ring", "mirror", &site, leaf.text(), "--unicast"]);
    joins(&mut source, &leaf, 14);
}

/// A mirror that began at the latest gets all that comes after it has joined.
fn joins(source: &mut Source, copy: &Path, history: u64) {
    let open = || std::fs::metadata(copy).ok().filter(|file| file.len() > 0);
    until("the copy", || {
        source.push(1, 0);
        open()
    });
    let mut reader = Checker::attach(copy, history);
    until("it delivers", || {
        source.push(1, 0);
        (reader.take() > 0).then_some(())
    });
    source.push(500, 8);
    reader.whole_until(source.head());
}

/// A configuration with rings alone runs, and shows what it does.
#[test]
fn an_appliance_of_rings_shows_its_counters() {
    let (ring, hub, config) = (Shm::new("source"), Shm::new("hub"), Shm::new("config"));
    let mut source = Source::create(&ring, CAPACITY, 18);
    let (bind, site, control) = (tcp_address(), tcp_address(), tcp_address());
    let udp = crate::support::ring::mirrors::udp_port();
    let text = format!(
        "[[core]]\nname = \"r\"\ncpu = 0\n\
         [[ring.serve]]\nname = \"source\"\ncore = \"r\"\nring = \"{}\"\nbind = \"{bind}\"\nudp = {udp}\n\
         [[ring.mirror]]\nname = \"hub\"\ncore = \"r\"\nsource = \"{bind}\"\nring = \"{}\"\nfrom = \"oldest\"\nreconnect = \"10ms\"\n\
         [[ring.serve]]\nname = \"site\"\ncore = \"r\"\nring = \"{}\"\nbind = \"{site}\"\n{}",
        ring.text(),
        hub.text(),
        hub.text(),
        support::control(&format!("listen = \"{control}\""))
    );
    std::fs::write(&*config, text).expect("writes");
    let appliance = Process::sluice(&["run", config.text()]);
    let leaf = Shm::new("leaf");
    let _leaf = mirror(&site, &leaf, "oldest", &[]);
    source.push(1_000, 8);
    Checker::attach(&leaf, 18).whole_until(1_000);
    let get = |path: &str| sluice::internal::metrics::client::get(control.parse().expect("an address"), path).ok();
    let metrics = until("the counters", || {
        get("/metrics").filter(|text| text.contains("sluice_ring_mirror_records_total{mirror=\"hub\"} 1000"))
    });
    for part in [
        "sluice_ring_serve_connections{serve=\"source\"} 1",
        "sluice_ring_serve_connections{serve=\"site\"} 1",
        "sluice_ring_serve_producer_alive{serve=\"source\"} 1",
        "sluice_ring_mirror_live{mirror=\"hub\"} 1",
        "sluice_ring_mirror_source_silent{mirror=\"hub\"} 0",
        "sluice_ring_mirror_gaps_total{mirror=\"hub\"} 0",
    ] {
        assert!(metrics.contains(part), "{part} in\n{metrics}");
    }
    let status = until("the sessions", || {
        let status: serde_json::Value = serde_json::from_str(&get("/status")?).expect("JSON");
        status["ring"]["serve"][0]["sessions"][0].is_object().then_some(status)
    });
    assert_eq!(status["ring"]["mirror"][0]["next"], 1_001, "{status}");
    assert_eq!(status["ring"]["serve"][0]["sessions"][0]["delivery"], "udp", "{status}");
    let mut stat = Process::sluice(&["stat", "--control", &control]);
    assert_eq!(stat.wait().code(), Some(0));
    assert!(stat.printed().contains("mirror hub: ") && stat.printed().contains("serve site: "));
    assert_eq!(appliance.terminate(), Some(0));
}
