//! HTTP and the objects of JSON-RPC 2.0, with their limits.

use std::fs;
use std::io::{BufReader, Read};
use std::os::fd::AsRawFd;
use std::process::Command;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn};
use serde_json::{Value, json};

use super::{Client, RPC, address, imported, loaded};
use crate::support::command::text;
use crate::support::wait::until;

const HEALTH: &str = r#"{"jsonrpc":"2.0","id":1,"method":"getHealth"}"#;

fn of_another_address(server: &str) -> Client {
    let socket = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).expect("a socket");
    socket::bind(socket.as_raw_fd(), &SockaddrIn::new(127, 0, 0, 2, 0)).expect("bound");
    socket::connect(socket.as_raw_fd(), &server.parse::<SockaddrIn>().expect("an address")).expect("it listens");
    Client(BufReader::new(socket.into()))
}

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
    let Some(site) = loaded("10053") else { return };
    let server = site.serve(&[&RPC[..], &["--rpc-clients-max", "1"]].concat());
    let resident_kib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", server.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the field");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number")
    };
    let mut slow = Client::of(&server);
    slow.page(10_053);
    let (before, page) =
        (resident_kib(), r#"{"jsonrpc":"2.0","id":1,"method":"getLedgers","params":{"startLedger":10048}}"#);
    // An answer of more than 600 MB.
    slow.ask(&format!("[{}]", [page; 100].join(",")));
    assert!(slow.head().starts_with("HTTP/1.1 200 "));
    slow.bytes(40 << 20);
    assert!(resident_kib() < before + (24 << 10), "{before} KiB, then {}", resident_kib());
    let asked = || {
        let mut other = Client::of(&server);
        other.ask(&HEALTH.replace("Health", "LatestLedger"));
        other.answer()
    };
    let (head, body) = asked();
    assert!(
        head.starts_with("HTTP/1.1 503 ") && head.contains("Retry-After: 1") && body.contains("clients_max"),
        "{head}{body}"
    );
    Client::of(&server).reach(10_048, 10_053);
    server.follow(0, 10_052, 10_053);
    assert_eq!(of_another_address(&address(&server)).page(10_053), (10_053, 10_053));
    drop(slow);
    until("the place is free", || asked().0.starts_with("HTTP/1.1 200 ").then_some(()));
    // More silent connections than the server has room for.
    let _silent: Vec<Client> = (0..70).map(|_| Client::of(&server)).collect();
    Client::of(&server).reach(10_048, 10_053);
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
    assert!(
        Command::new("sh").args(["-c", &format!("kill -HUP {}", server.id())]).status().expect("a shell").success()
    );
    until("the new token counts", || latest(&format!("?token={new}"), "A: b").ok());
    assert!(latest(&format!("?token={old}"), "A: b").is_err());
}

#[test]
#[ignore = "slow"]
fn slow_readers_get_only_a_part_of_the_memory() {
    let Some(site) = loaded("10048") else { return };
    let server = site.serve(&[&RPC[..], &["--rpc-memory-max", "64MiB"]].concat());
    let page = r#"{"jsonrpc":"2.0","id":1,"method":"getLedgers","params":{"startLedger":10048}}"#;
    let admitted = || {
        let mut slow = Client::of(&server);
        slow.ask(&format!("[{HEALTH},{}]", [page; 99].join(",")));
        let head = slow.head();
        assert!(head.contains(" 200 ") || head.contains(" 503 ") && slow.line().contains("memory_max"), "{head}");
        head.contains(" 200 ").then_some(slow)
    };
    let slow: Vec<Client> = std::iter::from_fn(admitted).collect();
    assert!((4..12).contains(&slow.len()), "{}", slow.len());
    assert_eq!(Client::of(&server).call("getLatestLedger", Value::Null)["sequence"], 10_048);
    assert_eq!(of_another_address(&address(&server)).page(10_048), (10_048, 10_048));
    drop(slow);
    until("the memory is free", admitted);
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
