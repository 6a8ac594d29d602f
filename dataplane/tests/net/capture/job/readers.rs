//! Each reader of a store that has dropped messages on a full disk.

use super::*;
use crate::appliance::get_from;
use crate::support::Process;
use crate::support::command::{json, sluice_line, text, tied_in};

#[test]
fn each_reader_reports_the_messages_that_a_full_disk_has_cost() {
    netns::run(|| {
        let folder = workspace();
        let directory = folder.path();
        std::fs::create_dir(directory.join("store")).expect("writable");
        let _disk = SmallDisk::new(&directory.join("store"), 16);
        let veth = Veth::new("v", 1, 1500);
        let store = "segment = \"512KiB\"\nblock = \"128KiB\"\nblocks_in_flight = 8\nflush = \"50ms\"";
        let run = Run::start(directory, &Config { sides: sides([&veth]), store, ..Config::default() });
        let (sender, mut publisher) = (Raw::sender(&veth.outside), Publisher::new(7, 1300));
        let count = |key| number(&run.status()["stores"][0], key);
        let mut send_until = |key, least| {
            until(key, || {
                (0..40).for_each(|_| sender.send(&publisher.frame(1)));
                (count(key) >= least).then_some(())
            });
        };
        send_until("stored", 1);
        std::fs::write(directory.join("store/filler"), vec![1; 16 << 20]).expect_err("the disk is smaller");
        send_until("lost", 100);
        std::fs::remove_file(directory.join("store/filler")).expect("there");
        // More than the blocks in memory hold.
        send_until("stored", count("stored") + 900);
        until("the daily report names the loss", || {
            let report: Value = serde_json::from_str(&get("/report").ok()?).expect("JSON");
            report["coverage"][0]["lines"].to_string().contains("lost on this host").then_some(())
        });
        let status = run.stop();
        let loss = &status["stores"][0]["losses"][0];
        check_commands(directory, (number(loss, "first"), number(loss, "last")));
        check_server(directory);
    });
}

fn check_commands(directory: &Path, (first, last): (u64, u64)) {
    let ended = |line: &str, code| {
        let output = sluice_line(directory, line);
        assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output.stderr));
        output
    };
    for line in [
        "store coverage store",
        "store info store",
        "store verify store",
        &format!("store query store --sequence {first}..{last}"),
        &format!("store export store --sequence {first}..{last} --out a.pcap"),
        "store tables store --out lake --feed f --box b",
        "ring play store ring --flat-out --readers=0 --capacity=4096 --arena=1MiB",
    ] {
        let output = ended(line, if line.contains("coverage") { 1 } else { 3 });
        let said = text(&output.stdout) + &text(&output.stderr);
        assert!(said.contains("lost on this host") && !said.contains("damaged"), "{line}: {said}");
    }
    ended(&format!("store query store --sequence {}", first - 1), 0);
    ended(&format!("ring tail none --store store --from {} --cursor cursor --count 1", first - 1), 0);
    ended("ring tail none --store store --cursor cursor --count 9", 3);
    ended(&format!("ring tail none --store store --from {last} --count 9"), 3);
    assert_eq!(json(&ended("store tables store --out lake --feed f --box b --json", 3))["converted"], 0);
}

fn check_server(directory: &Path) {
    let mut server = Process::start(&mut tied_in(directory, &["store", "serve", "store", "--listen", "127.0.0.1:0"]));
    let line = server.until("its address", |server| Some(server.printed()).filter(|line| line.ends_with('\n')));
    let address = line.split('/').nth(2).expect("a URL").parse().expect("an address");
    let [records, streams, coverage] = ["/records", "/streams", "/coverage"].map(|path| get_from(address, path));
    assert!(records.is_err());
    assert!([streams, coverage].into_iter().all(|answer| answer.expect("200").contains("lost on this host")));
}
