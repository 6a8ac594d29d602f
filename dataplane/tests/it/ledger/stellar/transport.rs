//! HTTP and the objects of JSON-RPC 2.0, with their limits.

use std::fs;
use std::io::{self, Read};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{Client, RPC, Site, address, import_of, imported, loaded};
use crate::support::command::text;
use crate::support::wait::{BOUND, together, until};

const HEALTH: &str = r#"{"jsonrpc":"2.0","id":1,"method":"getHealth"}"#;

#[test]
fn ids_come_back_unchanged_and_wrong_calls_get_the_errors_of_jrpc2() {
    let Some(site) = imported() else { return };
    let server = site.serve(&RPC);
    let mut client = Client::of(&server);
    let mut answer = |body: &str| {
        client.ask(body);
        client.answer()
    };
    for id in [r#""a\u0041""#, "18446744073709551616", "-1.50"] {
        let (_, body) = answer(&HEALTH.replace(":1,", &format!(":{id},")));
        assert!(body.starts_with(&format!(r#"{{"jsonrpc":"2.0","id":{id},"result":"#)), "{body}");
    }
    let deep = "[".repeat(100_000);
    let many = format!("[{}]", [HEALTH; 101].join(","));
    for (body, id, code, message) in [
        ("{", Value::Null, -32_700, "invalid request value"),
        (&deep, Value::Null, -32_700, "invalid request value"),
        ("5", Value::Null, -32_700, "request is not a JSON object"),
        ("[]", Value::Null, -32_600, "empty request batch"),
        (&many, Value::Null, -32_600, "batch of 101 calls: it must not exceed 100"),
        (r#"{"id":1,"method":"getHealth"}"#, json!(1), -32_600, "invalid version marker"),
        (r#"{"jsonrpc":"2.0","id":{},"method":"getHealth"}"#, Value::Null, -32_600, "invalid request ID"),
        (r#"{"jsonrpc":"2.0","id":1}"#, json!(1), -32_600, "empty method name"),
        (
            r#"{"jsonrpc":"2.0","id":1,"method":"a","params":1}"#,
            json!(1),
            -32_600,
            "parameters must be array or object",
        ),
    ] {
        let (head, body) = answer(body);
        let expected = json!({ "jsonrpc": "2.0", "id": id, "error": { "code": code, "message": message } });
        assert_eq!((&head[..12], serde_json::from_str::<Value>(&body).expect("JSON")), ("HTTP/1.1 200", expected));
    }
    let notification = r#"{"jsonrpc":"2.0","method":"getHealth"}"#;
    assert!(answer(&format!("[{notification}]")).0.starts_with("HTTP/1.1 204"));
    let batch: Value = serde_json::from_str(&answer(&format!("[{notification},{HEALTH},7]")).1).expect("JSON");
    assert_eq!(
        [&batch[0]["result"]["latestLedger"], &batch[1]["error"]["code"], &batch[2]],
        [&json!(29), &json!(-32_700), &Value::Null]
    );
}

#[test]
fn each_form_of_a_request_is_read_or_refused() {
    let Some(site) = loaded("10049") else { return };
    let server = site.serve(&RPC);
    let (mut client, json) = (Client::of(&server), "Content-Type: application/JSON; charset=utf-8\r\n");
    let (first, second) = HEALTH.split_at(16);
    client.send(&format!("POST /rpc HTTP/1.1\r\n{json}Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n"));
    assert_eq!(client.head(), "HTTP/1.1 100 Continue\r\n");
    // The next requests do not wait for the answer.
    client.send(&format!(
        "10;a=b\r\n{first}\r\n{:X}\r\n{second}\r\n0\r\nA: b\r\n\r\nOPTIONS / HTTP/1.1\r\n\r\n",
        second.len()
    ));
    client.ask(&format!("{HEALTH}{}", " ".repeat((512 << 10) - HEALTH.len())));
    assert!(client.answer().1.contains("healthy"));
    assert!(client.answer().0.contains("Access-Control-Allow-Origin: *"));
    assert!(client.answer().1.contains("healthy"));
    // nginx speaks HTTP/1.0 to a server by default.
    let (latest, mut answer) = (HEALTH.replace("Health", "LatestLedger"), String::new());
    client.send(&format!("POST / HTTP/1.0\r\n{json}Content-Length: {}\r\n\r\n{latest}", latest.len()));
    client.0.read_to_string(&mut answer).expect("it ends");
    let body: Value = serde_json::from_str(answer.split_once("\r\n\r\n").expect("a head").1).expect("no chunks");
    assert_eq!(body["result"]["sequence"], 10_049);
    for (request, status) in [
        ("GET / HTTP/1.1\r\n\r\n".to_string(), "405"),
        ("POST / HTTP/1.1\r\nContent-Type: text/plain\r\n\r\n".into(), "415"),
        (format!("POST / HTTP/1.1\r\n{json}Content-Length: 524289\r\n\r\n{}", " ".repeat(524_289)), "413"),
        (format!("POST / HTTP/1.1\r\n{json}Transfer-Encoding: chunked\r\n\r\n80001\r\n"), "413"),
        (format!("POST / HTTP/1.1\r\n{json}Transfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n"), "400"),
        ("\x16\x03\x01".into(), "400"),
    ] {
        let mut client = Client::of(&server);
        client.send(&request);
        let (head, body) = client.answer();
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")) && body.ends_with('\n'), "{head}{body}");
    }
}

#[test]
#[ignore = "slow"]
fn a_client_that_reads_nothing_holds_one_place_and_one_ledger() {
    // Ledger 93 has 20 KB, and ledger 94 has 1.8 MB.
    let Some(site) = Site::new() else { return };
    let ledgers = site.stellar.join("framed/load-test-ledgers-v23.xdr.zstd");
    import_of("load test network", 0, &ledgers, &site.path("data"), &["--end", "94"]);
    let server = site.serve(&[&RPC[..], &["--rpc-clients-max", "1"]].concat());
    let resident_kib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", server.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the field");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number")
    };
    let mut slow = Client::of(&server);
    slow.page(94);
    let (before, page) =
        (resident_kib(), r#"{"jsonrpc":"2.0","id":1,"method":"getLedgers","params":{"startLedger":93}}"#);
    // An answer of more than 200 MB.
    slow.ask(&format!("[{}]", [page; 100].join(",")));
    assert!(slow.head().starts_with("HTTP/1.1 200 "));
    (0..160).for_each(|_| drop(slow.bytes(1 << 20)));
    // The start of the server can still have been filling about 50 MiB of buffers.
    assert!(resident_kib() < before + (96 << 10), "{before} KiB, then {}", resident_kib());
    server.follow(0, 93, 94);

    // More clients wait than there are connections, and other calls still get their answers.
    let mut waiting = Vec::new();
    for _ in 0..70 {
        let mut client = Client::of(&server);
        client.ask(&page.replace("93", r#"93,"pagination":{"limit":1}"#));
        waiting.push(client);
    }
    assert_eq!(Client::of(&server).call("getHealth", Value::Null)["latestLedger"], 94);
    drop(slow);
    for mut client in waiting {
        assert!(client.head().starts_with("HTTP/1.1 200 "));
    }

    // More silent connections than the server has room for.
    let _silent: Vec<Client> = (0..70).map(|_| Client::of(&server)).collect();
    Client::of(&server).reach(93, 94);
}

/// A paused server accepts nothing, as one at its limit.
#[test]
fn hundreds_of_connections_wait_in_the_kernels_queue() {
    let Some(site) = imported() else { return };
    let server = site.serve(&RPC);
    let rpc = address(&server).parse().expect("an address");

    server.halt();
    let connect = |_| TcpStream::connect_timeout(&rpc, BOUND);
    let waiting: io::Result<Vec<TcpStream>> = (0..300).map(connect).collect();
    server.signal(Signal::SIGCONT);
    waiting.expect("the queue has room");
}

#[test]
#[ignore = "slow"]
fn tls_and_tokens_are_those_of_the_stream() {
    let Some(site) = loaded("10048") else { return };
    if Command::new("curl").arg("--version").output().is_err() {
        return crate::support::skip("no curl", false);
    }
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_string()]).expect("a certificate");
    let (old, new) = ("0123456789abcdef", "fedcba9876543210");
    for (name, content) in
        [("cert", made.cert.pem()), ("key", made.signing_key.serialize_pem()), ("tokens", old.into())]
    {
        fs::write(site.path(name), content).expect("written");
    }
    let server = site.serve(&[&RPC[..], &["--cert", "cert", "--key", "key", "--tokens", "tokens"]].concat());
    let latest = |query: &str, field: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--header", "Content-Type: application/json", "--header", field]);
        curl.args(["--data", &HEALTH.replace("Health", "LatestLedger"), "--cacert"]).arg(site.path("cert"));
        let body = text(&curl.arg(format!("https://{}/{query}", address(&server))).output().expect("it runs").stdout);
        serde_json::from_str::<Value>(&body).map(|answer| answer["result"]["sequence"].clone()).map_err(|_| body)
    };
    assert!(latest("", "A: b").is_err_and(|body| body.contains("needs a token")));
    assert_eq!(latest("", &format!("Authorization: Bearer {old}")), Ok(json!(10_048)));
    assert_eq!(latest(&format!("?token={old}"), "A: b"), Ok(json!(10_048)));
    fs::write(site.path("tokens"), new).expect("written");
    server.signal(Signal::SIGHUP);
    until("the new token counts", || latest(&format!("?token={new}"), "A: b").ok());
    assert!(latest(&format!("?token={old}"), "A: b").is_err());
}

#[test]
#[ignore = "slow"]
fn slow_readers_get_only_a_part_of_the_memory() {
    let Some(site) = loaded("10048") else { return };
    let server = site.serve(&[&RPC[..], &["--rpc-memory-max", "64MiB"]].concat());
    let page = r#"{"jsonrpc":"2.0","id":1,"method":"getLedgers","params":{"startLedger":10048}}"#;
    let mut slow: Vec<Client> = (0..12).map(|_| Client::of(&server)).collect();
    slow.iter_mut().for_each(|client| client.ask(&format!("[{HEALTH},{}]", [page; 99].join(","))));
    let has_begun = |client: &&Client| {
        client.0.get_ref().set_read_timeout(Some(Duration::from_millis(100))).expect("set");
        client.0.get_ref().peek(&mut [0]).is_ok()
    };
    until("some answers begin", || (slow.iter().filter(has_begun).count() >= 4).then_some(()));
    assert_eq!(Client::of(&server).call("getLatestLedger", Value::Null)["sequence"], 10_048);
    assert!(slow.iter().filter(has_begun).count() < 12);

    // Each client that leaves makes room for a waiting one.
    together(slow, |mut client| {
        until("its turn", || has_begun(&&client).then_some(()));
        client.0.get_ref().set_read_timeout(Some(BOUND)).expect("set");
        assert!(client.head().contains(" 200 "));
    });
}

#[test]
fn a_promised_connection_stays_open_among_many_pollers() {
    let Some(site) = imported() else { return };
    let server = site.serve(&RPC);
    let poll = |mut client: Client| {
        client.ask(HEALTH);
        client.answer().0.contains("Keep-Alive").then_some(client)
    };
    let kept: Vec<Client> = (0..140).filter_map(|_| poll(Client::of(&server))).collect();
    assert_eq!(kept.len(), 64);

    // Silent clients replace only each other.
    let _silent: Vec<Client> = (0..70).map(|_| Client::of(&server)).collect();
    poll(Client::of(&server));
    kept.into_iter().for_each(|client| drop(poll(client)));
}

#[test]
#[ignore = "slow"]
fn a_stop_completes_an_answer_with_a_short_page() {
    let Some(site) = loaded("10063") else { return };
    let server = site.serve(&RPC);
    let mut client = Client::of(&server);
    client.ask(r#"{"jsonrpc":"2.0","id":1,"method":"getLedgers","params":{"startLedger":10048}}"#);
    client.0.get_ref().peek(&mut [0]).expect("the answer begins");
    server.signal(Signal::SIGTERM);
    until("the listener closes", || std::net::TcpStream::connect(address(&server)).err());

    let answer: Value = serde_json::from_str(&client.answer().1).expect("complete JSON");
    let count = answer["result"]["ledgers"].as_array().expect("a page").len();
    assert!(count < 16 && answer["result"]["cursor"] == (10_047 + count).to_string().as_str(), "{count}");
    server.end(0);
}

#[test]
fn a_load_balancer_gets_the_result_of_get_health_without_a_token() {
    let Some(site) = imported() else { return };
    fs::write(site.path("tokens"), "0123456789abcdef").expect("written");
    for (latency, status, text) in [("0s", " 200 ", "healthy"), ("30s", " 503 ", "is too high")] {
        let server =
            site.serve(&["--rpc", "127.0.0.1:0", "--rpc-latency-max", latency, "--tokens", "tokens"]).reach(29);
        for method in ["GET", "HEAD"] {
            let (mut client, mut answer) = (Client::of(&server), String::new());
            client.send(&format!("{method} /healthz HTTP/1.0\r\n\r\n"));
            client.0.read_to_string(&mut answer).expect("it ends");
            assert!(answer.contains(status) && answer.contains(text) == (method == "GET"), "{answer}");
        }
        server.stop(0);
    }
}
