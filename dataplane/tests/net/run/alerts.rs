//! Healthy programs of each job fire no alert. `promtool` gets their real scrapes, as if these were 30 s apart.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use sluice::internal::sys::process::cpu;

use super::hours::{SMALL, closed};
use crate::appliance::{GROUP, PORT, Run, workspace};
use crate::support::command::tied_in;
use crate::support::frames::Udp;
use crate::support::netns::{self, Raw, Veth};
use crate::support::wait::{until, wait};
use crate::support::{control, mold, promtool};

/// 13 minutes. No rule waits for more than 10, and a failed scrape makes it wait again.
const SCRAPES: usize = 26;
const FAILED: [usize; 3] = [1, 23, 24];
/// Each program with its control port.
const SITE: (&str, u16) = ("capture, ring and ledger", 9480);
const FAR: (&str, u16) = ("mirror and relay", 9481);
const NIGHT: (&str, u16) = ("closed", 9482);
/// These describe the test's host, so they get the values of a well-kept one. The time of `promtool` begins at 0.
const OF_THE_HOST: [(&str, f64); 6] = [
    ("sluice_process_start_time_seconds", 0.0),
    ("sluice_clock_synchronized", 1.0),
    ("sluice_clock_readable", 1.0),
    ("sluice_clock_steps_total", 0.0),
    ("sluice_core_round_age_seconds", 0.0),
    ("sluice_store_free_bytes", 1e18),
];

/// The value of each series.
type Scrape = BTreeMap<String, f64>;

fn scrape((_, port): (&str, u16)) -> Option<Scrape> {
    let text = sluice::internal::metrics::client::get(([127, 0, 0, 1], port).into(), "/metrics").ok()?;
    let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    Some(samples.map(|(series, value)| (series.into(), value.parse().expect("a number"))).collect())
}

fn sum(scrape: &Scrape, name: &str) -> f64 {
    scrape.iter().filter(|(series, _)| series.split('{').next() == Some(name)).map(|(_, value)| value).sum()
}

fn start(folder: &Path, (name, port): (&str, u16), jobs: &str) -> Run {
    let (folder, cpu) = (folder.join(name), cpu::allowed()[0]);
    std::fs::create_dir(&folder).expect("a folder");
    let control = control(&format!("listen = '127.0.0.1:{port}'"));
    let text = format!("core = [{{ name = 'c', cpu = {cpu} }}]\n{control}{jobs}");
    std::fs::write(folder.join("config.toml"), text).expect("writable");
    Run::spawn(&folder, tied_in(&folder, &["run", "config.toml"]))
}

/// A feed with an interface for each side.
fn feed(name: &str, veths: &[Veth], keys: &str) -> String {
    let mut text = format!(
        "[[feed]]\nname = '{name}'\nprotocol = 'moldudp64'\ncore = 'c'\nside_timeout = '1m'\n{SMALL}\n{keys}\n"
    );
    for (side, Veth { inside, .. }) in ["A", "B"].iter().zip(veths) {
        text += &format!("[[feed.side]]\nname = '{side}'\ninterface = '{inside}'\ngroups = ['{GROUP}:{PORT}']\n");
        text += &format!("[[interface]]\nname = '{inside}'\ncores = ['c']\nring = 1024\nzero_copy = 'off'\n");
    }
    text
}

/// The first four interfaces get packets. So the feed "late" is closed, and only one of its sides sends.
fn start_all(folder: &Path, veths: &[Veth; 6]) -> [Run; 3] {
    let [ring, copy] = ["ring", "copy"].map(|name| folder.join(name).display().to_string());
    let ledger = "[ledger.serve]\ncore = 'c'\ndata_dir = 'ledgers'\nsegment_bytes = '16MiB'\nspin = 'never'\n";
    let site = [
        &feed("plain", &veths[..2], &format!("store = 's'\npublish = '{ring}'\npublish_arena = '4MiB'")),
        &feed("recovers", &veths[2..3], "recover.server = '127.0.0.1:17000'"),
        &feed("late", &veths[3..5], &closed()),
        "[[store]]\nname = 's'\npath = 'store'\ncore = 'c'\nsegment = '8MiB'\nflush = '10ms'\nfsync = 'block'\n",
        &format!("[[ring.serve]]\nname = 'r'\ncore = 'c'\nring = '{ring}'\nbind = '127.0.0.1:7400'\nudp = 7403\n"),
        ledger,
        "source = 'synthetic'\nsynthetic_size = '4KiB'\nsynthetic_interval = '200ms'\n",
    ];
    let far = [
        &format!(
            "[[ring.mirror]]\nname = 'r'\ncore = 'c'\nsource = '127.0.0.1:7400'\nring = '{copy}'\nunicast = true\n"
        ),
        ledger,
        "source = 'follow'\nupstream = 'ws://127.0.0.1:8462'\nlisten = '127.0.0.1:8463'\n",
    ];
    let night = feed("night", &veths[5..], &closed());
    [start(folder, SITE, &site.concat()), start(folder, FAR, &far.concat()), start(folder, NIGHT, &night)]
}

/// The scrapes of one program in the form of `promtool`.
fn input_series(instance: &str, scrapes: &[Scrape]) -> Vec<Value> {
    let mut all = BTreeMap::from([("up", vec!["0".to_string(); SCRAPES])]);
    for (at, scrape) in scrapes.iter().enumerate().filter(|(at, _)| !FAILED.contains(at)) {
        for (series, value) in scrape.iter().map(|(series, value)| (series.as_str(), *value)).chain([("up", 1.0)]) {
            let value = OF_THE_HOST.iter().find(|(name, _)| series.starts_with(name)).map_or(value, |host| host.1);
            all.entry(series).or_insert_with(|| vec!["stale".into(); SCRAPES])[at] = value.to_string();
        }
    }
    let row = |(series, values): (&str, Vec<String>)| {
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        json!({"series": format!("{name}{{job='sluice',instance='{instance}',{labels}"), "values": values.join(" ")})
    };
    // Series that no rule reads would only cost time.
    let rules = std::fs::read_to_string(promtool::shipped("sluice-alerts.yml")).expect("the rules");
    all.retain(|series, _| series.split('{').next().is_some_and(|name| rules.contains(name)));
    all.into_iter().map(row).collect()
}

#[test]
fn healthy_programs_fire_no_alert_also_after_failed_scrapes() {
    netns::run(|| {
        let (folder, veths) = (workspace(), ["a", "b", "c", "d", "e", "f"].map(|name| Veth::new(name, 1, 1500)));
        let _request_server = std::net::UdpSocket::bind("127.0.0.1:17000").expect("a free port");
        let _runs = start_all(folder.path(), &veths);
        let senders = Vec::from_iter(veths[..4].iter().map(|veth| Raw::sender(&veth.outside)));
        let mut sent = 0;
        let mut send = || {
            sent += 1;
            let frame = Udp::to(GROUP, PORT, &mold::packet(sent, 1, mold::body)).frame();
            senders.iter().for_each(|sender| sender.send(&frame));
        };
        let has = |program, name| scrape(program).is_some_and(|scrape| sum(&scrape, name) > 0.0);
        send();
        wait("the mirror is live", || has(FAR, "sluice_ring_mirror_live"));
        for program in [SITE, FAR, NIGHT] {
            wait(program.0, || has(program, "sluice_health_ready") && has(program, "sluice_health_healthy"));
        }
        let mut scrapes: [Vec<Scrape>; 3] = Default::default();
        let ledgers = ("sluice_ledger_latest_sequence", 3);
        // A busy host must not look like a standstill. So each of these must have grown within so many scrapes.
        let progress = [&[("sluice_store_durable_records", 1), ledgers][..], &[ledgers], &[]];
        for _ in 0..SCRAPES {
            send();
            for ((program, progress), scrapes) in [SITE, FAR, NIGHT].into_iter().zip(progress).zip(&mut scrapes) {
                let has_grown = |new: &Scrape| {
                    let before = |back: usize| scrapes.iter().nth_back(back - 1);
                    progress.iter().all(|&(name, back)| before(back).is_none_or(|old| sum(new, name) > sum(old, name)))
                };
                let new = until(program.0, || scrape(program).filter(has_grown));
                scrapes.push(new);
            }
        }
        let series = [SITE, FAR, NIGHT].iter().zip(&scrapes).flat_map(|(program, all)| input_series(program.0, all));
        let fired = "count_over_time(ALERTS{alertstate='firing'}[1h])";
        let test = json!({
            "interval": "30s",
            "input_series": Vec::from_iter(series),
            "promql_expr_test": [{"expr": fired, "eval_time": format!("{}s", 30 * (SCRAPES - 1)), "exp_samples": []}],
        });
        let rules = promtool::shipped("sluice-alerts.yml");
        let file = folder.path().join("healthy.yml");
        let text = json!({"rule_files": [rules], "evaluation_interval": "30s", "tests": [test]}).to_string();
        std::fs::write(&file, text).expect("writable");
        promtool::rules("test", &file);
    });
}
