//! Hardware timestamps on two ports, whose clocks step and drift. `nic_clock.c` is the mock of the cards.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde_json::Value;
use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::Interface;
use sluice::internal::units::{NANOS_PER_MILLI as MS, NANOS_PER_SECOND as S};

use crate::appliance::{Config, Publisher, Run, check_store, done, emitted, get, output, queues, workspace};
use crate::support::command::tied_in;
use crate::support::netns::{self, Raw, Veth, command};
use crate::support::{Process, status_keys};

/// TAI − UTC since 2017 (IERS, Bulletin C 52).
const TAI_NS: i64 = 37 * S;
const MOCK: (&str, &str) = ("LD_PRELOAD", "./nic_clock.so");

struct Card {
    veth: Veth,
    cable: Raw,
    clock: File,
}

impl Card {
    fn two(folder: &Path, mtu: u32) -> [Card; 2] {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/net/capture/nic_clock.c");
        command("cc", &format!("-O2 -Wall -Werror -shared -fPIC {source} -o {}", folder.join(MOCK.1).display()));
        ["a", "b"].map(|name| {
            let veth = Veth::new(name, 1, mtu);
            let index = Interface::find(&veth.inside).expect("just made").index;
            let clock = File::create(folder.join(format!("ptp{index}"))).expect("writable");
            let card = Card { cable: Raw::sender(&veth.outside), veth, clock };
            card.set_clock(0);
            card
        })
    }

    fn set_clock(&self, minus_utc_ns: i64) {
        self.clock.write_all_at(&minus_utc_ns.to_ne_bytes(), 0).expect("writable");
    }

    fn receive(&self, mut frame: Vec<u8>, timestamp_ns: i64) {
        frame[4..12].copy_from_slice(&timestamp_ns.to_ne_bytes());
        self.cable.send(&frame);
    }
}

fn config(cards: &[Card]) -> Config<'_> {
    Config {
        sides: cards.iter().map(|card| card.veth.inside.as_str()).collect(),
        interface: "ring = 1024\nframes = 8192\nzero_copy = \"off\"\nstamp = \"hardware\"",
        control: "[report]\ndir = \"reports\"",
        ..Config::default()
    }
}

fn messages(folder: &Path) -> Vec<Value> {
    let rows = done(folder, &["store", "query", "store", "--format", "jsonl"]);
    let rows = rows.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    rows.filter(|row| row["kind"] == "message").collect()
}

/// The lines of the health about clocks.
fn complaints(status: &Value) -> Vec<String> {
    let reasons = status["health"]["reasons"].as_array().expect("a list").iter();
    let own = reasons.filter(|reason| reason["reason"] == "nic_clock" && reason["level"] == "unhealthy");
    own.map(|reason| reason["what"].as_str().expect("text").into()).collect()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[test]
fn a_card_steps_between_utc_tai_and_nonsense_without_one_wrong_time() {
    // Lanes and links, and both XDP programs.
    for (store_alone, mtu) in [(true, 1_500), (false, 9_000)] {
        netns::run(move || {
            let folder = workspace();
            let cards = Card::two(folder.path(), mtu);
            cards[1].set_clock(TAI_NS);
            let run = Run::start_in(folder.path(), &Config { store_alone, ..config(&cards) }, &[MOCK]);
            let steps_ns = [0, TAI_NS, 0, -1_100 * MS, TAI_NS, 3 * S, -TAI_NS, 2 * TAI_NS, S - clock::utc_ns(), 0];
            let mut publisher = Publisher::new(7, 10);
            let mut expected = Vec::new();
            // The times must also be right if the frames wait in the ring through all steps.
            for is_paused in [false, true] {
                if is_paused {
                    run.halt();
                }
                for minus_utc_ns in steps_ns.iter().flat_map(|step_ns| [*step_ns; 20]) {
                    let frame = publisher.frame(1);
                    let now_ns = clock::utc_ns();
                    cards.iter().for_each(|card| card.receive(frame.clone(), now_ns + minus_utc_ns));
                    expected.push((now_ns, [0, TAI_NS].contains(&minus_utc_ns)));
                }
                run.signal(nix::sys::signal::Signal::SIGCONT);
                run.until("captured", |status| emitted(status) == expected.len() as u64);
            }
            let end_ns = clock::utc_ns();
            let report = run.stop();
            check_store(&report, folder.path());
            for (row, (sent_ns, has_nic_time)) in messages(folder.path()).iter().zip(expected) {
                let times_ns = sent_ns..=if has_nic_time { sent_ns } else { end_ns };
                assert!(times_ns.contains(&row["capture_ns"].as_i64().expect("a time")), "{times_ns:?}: {row}");
                assert_eq!(row["clock"] == "nic", has_nic_time, "{row}");
            }
            assert_eq!(cards.map(|card| queues(&report, &card.veth.inside, "nic_time_missing")), [200; 2]);
        });
    }
}

#[test]
fn a_drifting_card_is_named_with_its_distance_and_the_days_report_keeps_it() {
    netns::run(|| {
        let workspace = workspace();
        let folder = workspace.path();
        let cards = Card::two(folder, 1_500);
        let run = Run::start_in(folder, &config(&cards), &[MOCK]);
        let name = &cards[1].veth.inside;
        cards[0].set_clock(TAI_NS + 3 * MS);
        cards[1].set_clock(TAI_NS - 400 * MS);
        let lines = complaints(&run.until("unhealthy on an idle link", |status| !complaints(status).is_empty()));
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert_has(&lines[0], &format!("the clock of {name} is 400.0 ms behind the host's, and so are the stored"));
        let stat = String::from_utf8(output(folder, &["stat", "config.toml"]).stdout).expect("text");
        assert_has(&stat, &format!("; {name} is 400.0 ms behind it"));
        assert_has(&stat, "clock synchronised, error bound 500.0 µs;");
        let metrics = get("/metrics").expect("answers");
        assert_has(&metrics, &format!("sluice_capture_nic_clock_distance_seconds{{interface=\"{name}\"}} -0."));
        assert_has(&metrics, "sluice_clock_estimated_error_seconds NaN");
        let doctor = Process::run(tied_in(folder, &["doctor", "config.toml"]).envs([MOCK]));
        let doctor = String::from_utf8(doctor.stdout).expect("text");
        assert_has(&doctor, &format!("warn  clock.nic_offset {name}:"));
        assert_has(&doctor, "runs on TAI, 400.0 ms behind the host's clock");

        let slow_ns = clock::utc_ns() - 400 * MS;
        cards[1].receive(Publisher::new(7, 10).frame(1), slow_ns + TAI_NS);
        cards[1].set_clock(0);
        run.until("healthy again", |status| complaints(status).is_empty());
        run.stop();
        assert_eq!(messages(folder)[0]["capture_ns"], slow_ns, "either clock can be the right one");

        Run::start_in(folder, &config(&cards), &[MOCK]).stop();
        // All files, because midnight can have passed.
        let files = std::fs::read_dir(folder.join("reports")).expect("there").flatten();
        let reports: String = files.filter_map(|file| std::fs::read_to_string(file.path()).ok()).collect();
        assert_has(&reports, "(timestamps: hardware)");
        assert_has(&reports, "largest error bound of the host's clock: 500.0 µs");
        assert_has(&reports, &format!("largest distance of the clock of {name}: 400.0 ms behind"));
    });
}

#[test]
fn timestamps_that_do_not_follow_a_right_clock_are_reported() {
    netns::run(|| {
        let folder = workspace();
        let cards = Card::two(folder.path(), 1_500);
        let run = Run::start_in(folder.path(), &config(&cards), &[MOCK]);
        let frame = Publisher::new(7, 10).frame(1);
        let status = run.until("both are named", |status| {
            cards[0].receive(frame.clone(), clock::utc_ns() + 200 * MS);
            cards[1].receive(frame.clone(), clock::utc_ns() - 60 * S);
            complaints(status).len() == 2
        });
        status_keys::assert_has(&status, status_keys::OF_NIC_CLOCKS);
        let lines = complaints(&status).join("\n");
        assert_has(&lines, "ms ahead of the host's, and so are the stored times");
        assert_has(&lines, "60.0 s behind the host's, so its frames get the software timestamp");
    });
}
