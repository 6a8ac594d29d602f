//! The server outlives its node, and a raised `start_ledger` skips the replay.

use std::fs;

use super::gaps::configure;
use super::site::{HISTORY, OTHER, Site, framed};
use crate::support::ledger::command::path_text;
use crate::support::wait::wait;

#[test]
fn a_failing_node_leaves_the_server_unhealthy_and_its_pauses_grow() {
    let Some(site) = Site::with_ledgers() else { return };
    let source = "source = \"pipe\"\npipe_cmd = \"exit 7\"";
    configure(&site, &format!("{source}\n[supervise]\nnode_restart = true\n"));
    let server = site.start(&["run", "sluice.toml"]);
    assert!(server.control("/healthz", "ended with exit code 7").starts_with("HTTP/1.1 503"));
    wait("the second pause", || server.log().contains("starts again in 2 s"));
    server.stop(0);
}

#[test]
#[ignore = "slow"]
fn a_subscriber_stays_through_torn_ledgers_until_another_history_comes() {
    let Some(site) = Site::new() else { return };
    let torn = |stream: Vec<u8>| stream[..stream.len() - 100].to_vec();
    let last = [site.stream(19..=22), framed(&site.meta(OTHER, 23))].concat();
    let command = "until mv next now 2>/dev/null; do sleep 0.02; done; cat now >&3";
    let server = site.serve(&["--source", "pipe", "--pipe-cmd", command, "--node-restart"]);
    let url = format!("ws://{}", server.address());
    let client =
        site.start(&["ledger", "follow", &url, "--start", "2", "--end", "22", "--out", "files", "--retry-for", "0s"]);
    wait("the client connects", || client.log().contains("connected"));
    let give = |stream| {
        fs::write(site.path("new"), stream)
            .and_then(|()| fs::rename(site.path("new"), site.path("next")))
            .expect("written");
        wait("a node takes the stream", || !site.path("next").exists());
    };
    give(torn(site.stream(2..=2)));
    give(torn(site.stream(2..=21)));
    server.follow(0, 2, 20);
    give(last);
    client.end(0);
    assert_eq!(fs::read(site.path("files/ledger-21.xdr")).expect("a ledger"), site.meta(HISTORY, 21));
    let log = server.end(4);
    assert!(log.contains("another history") && log.matches("starts again in 1 s").count() == 2, "{log}");
    site.assert_stored("data", &[(2, 22)]);
}

#[test]
#[ignore = "slow"]
fn a_captive_node_continues_after_a_crash_and_is_rebuilt_for_a_raised_start() {
    let Some(site) = Site::new() else { return };
    site.set(&[("crash", "10")]);
    let node =
        ["--source", "captive", "--core-binary", path_text(&site.node), "--core-config", "core.cfg", "--node-restart"];
    let more = ["--history-archive-urls", "http://127.0.0.1:1/", "--storage-dir", "core", "--start-ledger", "5"];
    site.serve(&[&node[..], &more].concat()).reach(20).stop(0);
    site.assert_stored("data", &[(5, 20)]);
    let calls = || fs::read_to_string(site.path("node/calls")).expect("written");
    assert_eq!(["new-db", "run"].map(|call| calls().matches(call).count()), [1, 2]);
    let _server = site.captive(&site.node, "390");
    wait("the rebuild", || calls().ends_with("new-db\ncatchup 389/0\n"));
}
