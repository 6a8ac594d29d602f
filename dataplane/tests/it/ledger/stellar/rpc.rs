//! The four methods. Fields and texts are from stellar-rpc's `methods/get_*.go` and the Go SDK's `protocols/rpc`.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::super::history::site::{HISTORY, NETWORK, Site, framed, hashes};
use super::{Client, RPC, imported};
use crate::support::ledger::command::{PASSPHRASE, import, path_text};
use crate::support::wait::until;
use crate::support::{Process, control};

fn error(code: i32, message: &str) -> Value {
    json!({ "code": code, "message": message })
}

#[test]
fn results_have_the_fields_and_types_of_stellar_rpc() {
    let Some(site) = Site::new() else { return };
    // The example of getLedgers in stellar-docs has this ledger, with this hash and this time.
    let file = site.stellar.join("lcm/rpc-stellar-docs-36233-v1.xdr");
    let (meta, closed) = (fs::read(&file).expect("real data"), 1_734_032_457);
    let hash = "434de11b427aa4b6f8cda259ac2111a6aa148d2ab6b4c7affe864e94a9f4bd80";
    import(0, &file, &site.path("data"), &[]);
    let server = site.serve(&["--rpc", "127.0.0.1:0"]);
    let (mut client, text) = (Client::of(&server), |bytes: &[u8]| STANDARD.encode(bytes));
    let health = json!({
        "status": "healthy", "latestLedger": 36_233, "oldestLedger": 36_233, "ledgerRetentionWindow": 1,
        "latestLedgerCloseTime": closed.to_string(), "oldestLedgerCloseTime": closed.to_string(),
    });
    assert_eq!(client.call("getHealth", Value::Null), health);
    assert_eq!(client.call("getNetwork", json!({})), json!({ "passphrase": PASSPHRASE, "protocolVersion": 22 }));
    // After version and extension comes the entry: a hash of 32 bytes, a header of 428, and an extension of 4.
    let latest = json!({
        "id": hash, "sequence": 36_233, "protocolVersion": 22, "closeTime": closed.to_string(),
        "headerXdr": text(&meta[40..468]), "metadataXdr": text(&meta),
    });
    assert_eq!(client.call("getLatestLedger", Value::Null), latest);
    let ledger = json!({
        "hash": hash, "sequence": 36_233, "ledgerCloseTime": closed.to_string(),
        "headerXdr": text(&meta[8..472]), "metadataXdr": text(&meta),
    });
    let page = json!({
        "ledgers": [ledger], "cursor": "36233", "latestLedger": 36_233, "oldestLedger": 36_233,
        "latestLedgerCloseTime": closed, "oldestLedgerCloseTime": closed,
    });
    let asked =
        json!({ "startLedger": 36_233, "pagination": { "cursor": null, "limit": 0 }, "xdrFormat": null, "more": 1 });
    assert_eq!(client.call("getLedgers", asked), page);
    let ledger = &client.call("getLedgers", json!({ "startLedger": 36_233, "xdrFormat": "json" }))["ledgers"][0];
    assert_eq!([&ledger["headerXdr"], &ledger["metadataXdr"], &ledger["headerJson"]["hash"]], ["", "", hash]);
    assert_eq!(ledger["metadataJson"]["v1"]["ledger_header"], ledger["headerJson"]);
}

#[test]
fn errors_have_the_codes_and_texts_of_stellar_rpc() {
    let Some(site) = imported() else { return };
    let server = site.serve(&["--rpc", "127.0.0.1:0", "--rpc-latency-max", "90s"]);
    let mut client = Client::of(&server);
    let between = "must be between the oldest ledger: 2 and the latest ledger: 29 for this rpc instance";
    let cursor = |cursor: &str| json!({ "pagination": { "cursor": cursor } });
    for (asked, code, message) in [
        (json!({ "startLedger": 30 }), -32_600, format!("start ledger (30) {between}")),
        (json!({ "startLedger": 1 }), -32_600, format!("start ledger (1) {between}")),
        (Value::Null, -32_600, format!("start ledger (0) {between}")),
        (cursor("29"), -32_602, format!("cursor ('29') {between}")),
        (cursor("4294967295"), -32_602, format!("cursor ('4294967295') {between}")),
        (cursor("4294967296"), -32_602, r#"strconv.ParseUint: parsing "4294967296": value out of range"#.into()),
        (cursor("+5"), -32_602, r#"strconv.ParseUint: parsing "+5": invalid syntax"#.into()),
        (
            json!({ "startLedger": 5, "pagination": { "cursor": "4" } }),
            -32_600,
            "startLedger (5) and cursor (4) cannot both be set".into(),
        ),
        (json!({ "startLedger": 5, "pagination": { "limit": 201 } }), -32_600, "limit must not exceed 200".into()),
        (
            json!({ "startLedger": 5, "xdrFormat": "hex" }),
            -32_600,
            "got 'hex': expected base64, json for optional 'xdrFormat'".into(),
        ),
    ] {
        assert_eq!(client.call("getLedgers", asked), error(code, &message));
    }
    for asked in [
        json!([5]),
        json!({ "startLedger": "5" }),
        json!({ "startLedger": -1 }),
        json!({ "pagination": { "cursor": 4 } }),
    ] {
        let found = client.call("getLedgers", asked);
        assert!(
            found["code"] == -32_602 && found["message"] == "invalid parameters" && found["data"].is_string(),
            "{found}"
        );
    }
    assert_eq!(
        client.call("getEvents", json!({})),
        json!({ "code": -32_601, "message": "method not found", "data": "getEvents" })
    );
    let health = client.call("getHealth", Value::Null);
    let message = health["message"].as_str().expect("an error");
    assert!(
        message.starts_with("latency (") && message.ends_with("s) since last known ledger closed is too high (>1m30s)"),
        "{health}"
    );
    let unknown = "the server does not know the network's passphrase: set its network_passphrase";
    assert_eq!(client.call("getNetwork", Value::Null), error(-32_603, unknown));
    assert_eq!(client.call("getLedgers", json!({ "Pagination": { "Cursor": "1", "limit": 3 } }))["cursor"], "4");
}

#[test]
fn an_empty_server_is_not_healthy_and_old_ledgers_are_not_either() {
    let Some(site) = Site::new() else { return };
    site.set(&[("tip", "1")]);
    let server = site.pipe(&["--rpc", "127.0.0.1:0"]);
    let mut client = Client::of(&server);
    assert_eq!(client.call("getHealth", Value::Null), error(-32_603, "data stores are not initialized: DB is empty"));
    assert_eq!(client.call("getLedgers", json!({ "startLedger": 2 })), error(-32_603, "DB is empty"));
    assert_eq!(client.call("getLatestLedger", Value::Null), error(-32_603, "could not get latest ledger sequence"));
    site.set(&[("tip", "3")]);
    until("the default limit", || {
        client.call("getHealth", Value::Null)["message"].as_str()?.ends_with("(>30s)").then_some(())
    });
}

#[test]
fn a_page_ends_at_a_gap_and_a_relay_answers_too() {
    let Some(site) = Site::with_ledgers() else { return };
    site.set(&[("lcl", "23"), ("tip", "27")]);
    let server = site.pipe(&RPC);
    let mut client = Client::of(&server);
    assert_eq!(client.reach(24, 27)["ledgerRetentionWindow"], 4);
    assert_eq!([client.page(18), client.page(24)], [(18, 20), (24, 27)]);
    let message = "cursor ('20') must be between the oldest ledger: 24 and the latest ledger: 27 for this rpc instance";
    assert_eq!(client.call("getLedgers", json!({ "pagination": { "cursor": "20" } })), error(-32_602, message));
    let upstream = format!("ws://{}", server.address());
    let source = ["--data-dir", "relay", "--source", "follow", "--upstream", &upstream, "--start-ledger", "24"];
    let relay = site.serve(&[&source[..], &["--network-passphrase", NETWORK], &RPC].concat());
    site.set(&[("tip", "29")]);
    let mut client = Client::of(&relay);
    client.reach(24, 29);
    assert_eq!(client.call("getNetwork", Value::Null)["passphrase"], NETWORK);
    let (latest, meta) = (client.call("getLatestLedger", Value::Null), site.meta(HISTORY, 29));
    assert_eq!([&latest["metadataXdr"], &latest["id"]], [&json!(STANDARD.encode(&meta)), &json!(hashes(&meta).0)]);
    assert!(!relay.log().contains("has no effect"), "{}", relay.log());
}

#[test]
fn retention_moves_the_oldest_ledger_and_no_segment_stays_open() {
    let Some(site) = Site::new() else { return };
    site.set(&[("tip", "6")]);
    let server = site.pipe(&[&RPC[..], &["--retention", "5"]].concat());
    let mut client = Client::of(&server);
    client.reach(2, 6);
    let segments = || {
        let open = fs::read_dir(format!("/proc/{}/fd", server.id())).expect("it runs");
        open.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
            .filter(|path| path_text(path).contains("segment-"))
            .count()
    };
    site.set(&[("tip", "29")]);
    assert_eq!(client.reach(25, 29)["ledgerRetentionWindow"], 5);
    assert_eq!(
        (client.page(25), &client.call("getLedgers", json!({ "startLedger": 24 }))["code"]),
        ((25, 29), &json!(-32_600))
    );
    // The archive itself has each segment open once.
    until("only the archive has files", || {
        (segments()
            == fs::read_dir(site.path("data/ledgers"))
                .ok()?
                .flatten()
                .filter(|entry| entry.file_name().to_string_lossy().starts_with("segment-"))
                .count())
        .then_some(())
    });
}

#[test]
fn a_damaged_ledger_ends_a_page_and_then_counts_as_missing() {
    let Some(site) = imported() else { return };
    let stored = site.reader("data").find(15).expect("imported").stored;
    let end = site.reader("data").find(16).expect("imported").stored.offset;
    let path = site.path("data/ledgers").join(sluice::internal::ledger::archive::segment_name(stored.segment));
    let mut bytes = fs::read(&path).expect("a segment");
    bytes[(stored.offset + end) as usize / 2] ^= 1;
    fs::write(&path, bytes).expect("written");
    let server = site.serve(&RPC);
    let mut client = Client::of(&server);
    assert_eq!(client.page(2), (2, 14));
    client.reach(16, 29);
    assert_eq!(client.call("getLedgers", json!({ "pagination": { "cursor": "14" } }))["code"], -32_602);
    // The stream has the same list, and so has the next process.
    let log = server.show("{\"oldest\":16,").stop(0);
    assert_eq!(log.matches("a stored ledger is damaged").count(), 1);
    Client::of(&site.serve(&RPC)).reach(16, 29);
}

/// The version of the meta is one that no protocol has yet. The header keeps its hash.
#[test]
fn a_ledger_of_a_newer_protocol_is_served_as_base64() {
    let Some(site) = Site::new() else { return };
    let mut meta = site.meta(HISTORY, 3);
    meta[3] = 3;
    fs::write(site.path("stream"), [site.stream([2]), framed(&meta)].concat()).expect("written");
    let server =
        site.serve(&[&["--source", "pipe", "--pipe-cmd", "cat stream >&3; exec sleep 600"], &RPC[..]].concat());
    let mut client = Client::of(&server);
    client.reach(2, 3);
    assert_eq!(client.call("getLatestLedger", Value::Null)["metadataXdr"], STANDARD.encode(&meta));
    assert_eq!(client.call("getLedgers", json!({ "startLedger": 2, "xdrFormat": "json" }))["cursor"], "2");
    let refused = client.call("getLedgers", json!({ "startLedger": 3, "xdrFormat": "json" }));
    assert!(refused["code"] == -32_603 && refused["message"].to_string().contains("a newer protocol"), "{refused}");
    let url = format!("ws://{}", server.address());
    let printed = crate::support::ledger::command::run(3, &["events", &url, "--start", "2"]);
    assert!(printed.contains("upgrade sluice, and continue at this ledger"), "{printed}");
}

#[test]
fn a_server_without_a_source_deletes_nothing() {
    let Some(site) = imported() else { return };
    let server = site.serve(&["--rpc", "127.0.0.1:0", "--retention", "5"]).reach(29);
    Client::of(&server).reach(2, 29);
    server.follow(0, 2, 29);
    assert!(server.stop(0).contains("a server without a source deletes no ledger"));
    let file = site.stellar.join(HISTORY);
    for (flags, part) in [
        (&["--reset"][..], "--reset: is true, but there is no source"),
        (&["--data-dir", "none"], "--data-dir: is \"none\", which has no real ledgers"),
        (&["--network-passphrase", "x"], "has ledgers of another network than --network-passphrase"),
        (&["--source", "file", "--file-dir", path_text(&file)], "--rpc: needs ledgers with their own sequence numbers"),
        (&["--rpc-clients-max", "0"], "--rpc-clients-max: is 0, but must be from 1 to 1024"),
    ] {
        let log = site.serve(&[&RPC[..], flags].concat()).end(2);
        assert!(log.contains(part), "{log}");
    }
    assert!(site.serve(&["--rpc", "0.0.0.0:0"]).end(2).contains("--rpc: is \"0.0.0.0:0\", which other hosts reach"));
    site.assert_stored("data", &[(2, 29)]);
}

#[test]
fn the_toml_starts_it_beside_the_cores_with_the_lowest_priority() {
    let Some(site) = imported() else { return };
    let cpus = sluice::internal::sys::process::cpu::allowed();
    let control = control("listen = \"127.0.0.1:0\"");
    let config = format!(
        "[[core]]\nname = \"c\"\ncpu = {}\nidle = \"park\"\n{control}[process]\nlock_memory = false\n\
         [ledger.serve]\ncore = \"c\"\nlisten = \"127.0.0.1:0\"\ndata_dir = \"data\"\n[rpc]\nlisten = \"127.0.0.1:0\"\n",
        cpus[0]
    );
    fs::write(site.path("sluice.toml"), config).expect("written");
    let explained = Process::run(&mut site.command(&["check", "--explain", "sluice.toml"])).stdout;
    let is_budget = |line: &str| line.contains("ledgers of running answers") && line.contains(" 1 GiB");
    assert!(String::from_utf8_lossy(&explained).lines().any(is_budget));
    let server = site.start(&["run", "sluice.toml"]);
    server.control("/readyz", "200 OK");
    let mut client = Client::of(&server);
    assert_eq!(client.page(2), (2, 29));
    server.control("/metrics", "sluice_ledger_rpc_sent_ledgers_total 28");
    let threads = fs::read_dir(format!("/proc/{}/task", server.id())).expect("it runs").flatten();
    let read = |thread: &fs::DirEntry, file: &str| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
    let own: Vec<_> = threads.filter(|thread| read(thread, "comm") == "sluice-rpc\n").collect();
    assert_eq!(own.len(), 2, "one accepts, and one has the client");
    for thread in own {
        // proc_pid_stat(5): field 19 is the nice value.
        assert_eq!(read(&thread, "stat").split(' ').nth(18), Some("19"));
        let status = read(&thread, "status");
        let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t")).expect("the field");
        assert!(cpus.len() == 1 || allowed.split([',', '-']).next() == Some(&cpus[1].to_string()), "{allowed}");
    }
    server.stop(0);
}
