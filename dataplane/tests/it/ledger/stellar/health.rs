//! `/healthz` on the JSON-RPC port of a server with a live source.

use std::fs::{self, File};
use std::io::Write;

use serde_json::Value;
use sluice::internal::sys::clock;

use super::{Client, healthz};
use crate::ledger::history::kept::{chain, has, stream};
use crate::ledger::history::site::{Server, Site};

const HOUR_SECONDS: u64 = 3_600;

fn now() -> u64 {
    clock::utc_ns().unsigned_abs() / 1_000_000_000
}

/// A server whose node is the growing file `meta`.
fn serve(site: &Site, latency_max: &str) -> Server {
    let node = ["--source", "pipe", "--pipe-cmd", "exec tail -s 0.05 -c +1 -f meta >&3"];
    site.serve(&[&node[..], &["--rpc", "127.0.0.1:0", "--rpc-latency-max", latency_max]].concat())
}

#[test]
fn a_restarted_server_and_its_relay_are_out_until_a_new_ledger_comes() {
    let Some(site) = Site::new() else { return };
    // No pause of the test makes these ledgers old.
    let ledgers = chain(&site, now() + HOUR_SECONDS, 2..=6);
    site.cat(&stream(&ledgers[..4]), &[]).end(0);
    site.cat(&stream(&ledgers[..4]), &["--data-dir", "relay"]).end(0);

    // The node repeats the stored ledgers.
    let mut node = File::create(site.path("meta")).expect("a file");
    node.write_all(&stream(&ledgers[..4])).expect("written");
    let server = serve(&site, "30s");
    let upstream = format!("ws://{}", server.address());
    let relay = site.serve(&["--source=follow", "--upstream", &upstream, "--data-dir", "relay", "--rpc=127.0.0.1:0"]);
    for server in [&server, &relay] {
        Client::of(server).reach(2, 5);
        let answer = healthz(server);
        assert!(
            answer.starts_with("HTTP/1.1 503") && answer.contains("no ledger since the server started"),
            "{answer}"
        );
    }

    node.write_all(&stream(&ledgers[4..])).expect("written");
    for server in [&server, &relay] {
        Client::of(server).reach(2, 6);
        has(&healthz(server), "HTTP/1.1 200");
    }
}

#[test]
fn a_stalled_server_is_out_before_get_health_fails() {
    for (latency_max, limit) in [("9h", "the limit is 21600 s"), ("0s", "the limit is 20 s")] {
        let Some(site) = Site::new() else { return };
        fs::write(site.path("meta"), stream(&chain(&site, now() - 7 * HOUR_SECONDS, 2..=3))).expect("written");
        let server = serve(&site, latency_max);
        Client::of(&server).reach(2, 3);

        let answer = healthz(&server);
        assert!(answer.starts_with("HTTP/1.1 503") && answer.contains(limit), "{answer}");
        assert_eq!(Client::of(&server).call("getHealth", Value::Null)["status"], "healthy");
    }
}
