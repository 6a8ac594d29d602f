//! The data-quality report of a real `sluice run` over files: on request, at the end, and over two processes of one day.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Output;

use serde_json::Value;
use sluice::internal::feed::generate::{Product, Settings};
use sluice::internal::feed::split::SideSplit;
use sluice::internal::metrics::client;
use sluice::internal::values;
use sluice::internal::wire::framing::iextp;
use sluice::internal::wire::packet::{self, LinkType};

use crate::support::command::sluice;
use crate::support::memory_queue::Scripted;
use crate::support::pipeline::{Sides, number, sides, write_pcap};
use crate::support::ring::mirrors::tcp_address;
use crate::support::{Process, control};

const MESSAGES: u64 = 20_000;

fn lossy() -> Sides {
    let side =
        |delay_ns| SideSplit { loss: 0.05, duplicate: 0.01, delay_ns, jitter_ns: 40_000, ..SideSplit::default() };
    sides(&Settings { idle_every: 0, ..Settings::new(Product::Deep, MESSAGES, 11) }, 11, &[side(0), side(15_000)])
}

/// Two files, a store, a directory for the reports; `more` is further TOML.
fn configuration(folder: &Path, made: &Sides, more: &str) -> std::path::PathBuf {
    let shown = folder.display();
    let mut text = format!(
        "[[core]]\nname = \"all\"\ncpu = 0\n[report]\ndir = \"{shown}/reports\"\n{more}\n\
         [[store]]\nname = \"main\"\npath = \"{shown}/store\"\ncore = \"all\"\nsegment = \"16MiB\"\ndirect = false\n\
         [[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"all\"\nstore = \"main\"\n"
    );
    for (name, packets) in ["north", "south"].iter().zip(&made.packets) {
        let file = folder.join(format!("{name}.pcap"));
        write_pcap(&file, packets);
        let file = file.display();
        text += &format!("[[feed.side]]\nname = \"{name}\"\nsource = \"file\"\nfile = \"{file}\"\ncore = \"all\"\n");
    }
    let path = folder.join("sluice.toml");
    std::fs::write(&path, text).expect("writes");
    path
}

fn json(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// The only report of the directory: its day and its JSON. (A test that runs over midnight finds two, and fails.)
fn written(folder: &Path) -> (String, Value) {
    let names = std::fs::read_dir(folder.join("reports")).expect("reads").map(|entry| entry.expect("an entry").path());
    let mut files: Vec<_> =
        names.filter(|path| path.extension().is_some_and(|extension| extension == "json")).collect();
    assert_eq!(files.len(), 1, "{files:?}");
    let file = files.remove(0);
    let report: Value = serde_json::from_str(&std::fs::read_to_string(&file).expect("reads")).expect("JSON");
    let text = std::fs::read_to_string(file.with_extension("txt")).expect("the text beside it");
    assert!(text.contains("feed deep (timestamps: file)"), "{text}");
    (report["day"].as_str().expect("a day").to_string(), report)
}

#[test]
#[ignore = "slow"]
fn a_report_has_the_counters_of_the_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let made = lossy();
    let config = configuration(folder.path(), &made, &control("listen = '127.0.0.1:0'"));
    let config = config.to_str().expect("ASCII");
    let status = json(&sluice(&["run", config, "--json"]));
    let stream = &status["capture"]["feeds"][0]["report"]["streams"][0];
    let (day, report) = written(folder.path());
    let feed = &report["feeds"][0];
    for (ours, theirs) in [
        ("messages", "unique"),
        ("duplicates", "duplicate"),
        ("late_fills", "late_fill"),
        ("gap_messages", "gap"),
        ("offered", "offered"),
    ] {
        assert_eq!(feed[ours], stream[theirs], "{ours}");
    }
    assert_eq!(number(&feed["gaps"]), stream["gaps"].as_array().expect("ranges").len() as u64);
    assert!(number(&feed["gap_messages"]) > 0 && number(&feed["messages"]) < MESSAGES, "something was lost: {feed}");
    assert_eq!(number(&feed["stored"]), number(&feed["messages"]) + number(&feed["late_fills"]), "all is on disk");
    assert_eq!((&feed["held"], &feed["in_flight"]), (&0.into(), &0.into()), "it has drained");
    for (side, of) in feed["sides"].as_array().expect("sides").iter().zip(stream["sides"].as_array().expect("sides")) {
        for (ours, theirs) in
            [("lost", "lost"), ("recovered", "recovered"), ("first", "wins"), ("messages", "messages")]
        {
            assert_eq!(side[ours], of[theirs], "{ours} of {side}");
        }
    }
    assert_eq!(feed["sides"][1]["name"], "south");
    assert_eq!((&report["parts"][0]["end"], &report["clock"]["steps"]), (&"stopped".into(), &0.into()));
    // Files' stamps, of the first and the last segment that carried messages (heartbeats surround them).
    let carries = |packet: &&Scripted| {
        let view = packet::udp(&packet.frame, LinkType::Ethernet).expect("a UDP frame");
        iextp::parse(view.payload).expect("a segment").count > 0
    };
    let stamps = |side: &Vec<Scripted>| side.iter().filter(carries).map(|packet| packet.capture_ns).collect::<Vec<_>>();
    let stamps: Vec<Vec<i64>> = made.packets.iter().map(stamps).collect();
    let moment = |value: &Value| values::time(value.as_str().expect("text")).expect("a moment");
    let (first, last) = (moment(&feed["first"]), moment(&feed["last"]));
    assert!(stamps.iter().any(|side| side[0] == first), "{feed}");
    assert!(stamps.iter().any(|side| side[side.len() - 1] == last), "{feed}");

    // A second process on the same day: its part is added.
    let again = json(&sluice(&["run", config, "--json"]));
    assert_eq!(again["capture"]["feeds"][0]["report"]["streams"][0]["unique"], stream["unique"]);
    let (same, both) = written(folder.path());
    assert_eq!((&same, both["parts"].as_array().map(Vec::len)), (&day, Some(2)));
    assert_eq!(number(&both["feeds"][0]["messages"]), 2 * number(&feed["messages"]));

    // The command prints what is in the file.
    assert_eq!(json(&sluice(&["report", config, "--day", &day, "--json"])), both);
    let text = sluice(&["report", config, "--day", &day]);
    assert!(String::from_utf8_lossy(&text.stdout).starts_with(&format!("data quality of {day}")));
    let missing = sluice(&["report", config, "--day", "2001-01-01"]);
    assert_eq!(missing.status.code(), Some(2));
    let said = String::from_utf8_lossy(&missing.stderr);
    assert!(said.contains(&format!("there is 1 day: {day}")), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_running_process_serves_its_report_and_a_killed_one_leaves_a_complete_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let listen = tcp_address();
    // A server of ledgers beside the files keeps the process alive after their end.
    let control = control(&format!("listen = '{listen}'"));
    let more = format!(
        "{control}[ledger.serve]\ncore = \"all\"\nlisten = \"{}\"\ndata_dir = \"{}/ledgers\"\nsegment_bytes = \"16MiB\"\n",
        tcp_address(),
        folder.path().display()
    );
    let config = configuration(folder.path(), &lossy(), &more);
    let config = config.to_str().expect("ASCII");
    let mut running = Process::sluice(&["run", config]);
    let address: SocketAddr = listen.parse().expect("an address");
    let told = running.until("all messages", |_| {
        let told: Value = serde_json::from_str(&client::get(address, "/report").ok()?).ok()?;
        let feed = &told["feeds"][0];
        // Its last packets are with the arbiter, but not yet on the disk.
        let all = number(&feed["messages"]) > 0 && feed["held"] == 0 && feed["messages"] == feed["stored"];
        all.then_some(told)
    });
    assert_eq!(told["parts"][0]["end"], "running");
    let by_command = json(&sluice(&["report", config, "--json"]));
    assert_eq!(by_command["feeds"][0]["messages"], told["feeds"][0]["messages"]);
    // Killed, it leaves what it had written: whole, and as much as a minute old.
    let file = running.until("a file", |_| {
        std::fs::read_dir(folder.path().join("reports"))
            .ok()?
            .flatten()
            .find(|entry| entry.path().extension().is_some_and(|extension| extension == "txt"))
    });
    running.kill();
    assert!(file.path().exists());
    let (_, left) = written(folder.path());
    assert_eq!((&left["parts"][0]["end"], left["parts"].as_array().map(Vec::len)), (&"running".into(), Some(1)));
    let mut after = Process::sluice(&["run", config]);
    after.until("it is back", |_| client::get(address, "/report").ok());
    assert_eq!(after.terminate(), Some(0));
    let (_, report) = written(folder.path());
    let ends: Vec<&Value> = report["parts"].as_array().expect("parts").iter().map(|part| &part["end"]).collect();
    assert_eq!(ends, ["broken_off", "stopped"]);
    assert_eq!(report["parts"][0]["feeds"], left["parts"][0]["feeds"], "what was written stays");
}

#[test]
fn a_report_without_feeds_names_that() {
    let folder = tempfile::tempdir().expect("a folder");
    let listen = tcp_address();
    let control = control(&format!("listen = '{listen}'"));
    let text = format!(
        "[[core]]\nname = \"all\"\ncpu = 0\n{control}[ledger.serve]\ncore = \"all\"\nlisten = \"{}\"\n\
         data_dir = \"{}/ledgers\"\nsegment_bytes = \"16MiB\"\n",
        tcp_address(),
        folder.path().display()
    );
    let config = folder.path().join("sluice.toml");
    std::fs::write(&config, text).expect("writes");
    let mut running = Process::sluice(&["run", config.to_str().expect("ASCII")]);
    let address: SocketAddr = listen.parse().expect("an address");
    running.until("it runs", |_| client::get(address, "/readyz").ok());
    let told = sluice(&["report", "--control", &listen]);
    let said = String::from_utf8_lossy(&told.stderr);
    assert!(said.contains(&format!("the sluice process at {listen} has no feed")), "{said}");
    assert_eq!(told.status.code(), Some(2));
    assert_eq!(running.terminate(), Some(0));
    let gone = sluice(&["report", "--control", &listen]);
    assert!(String::from_utf8_lossy(&gone.stderr).contains("no answer from"), "{gone:?}");
    assert_eq!(gone.status.code(), Some(4));
}
