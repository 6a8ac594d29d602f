//! `store serve` as ordinary HTTP, with `curl` and with plain sockets.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::*;
use crate::store::serve::Server;
use crate::support::command::text;
use crate::support::control;

/// The answer to a request as it is written here.
fn raw(server: &Server, request: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(server.address()).unwrap(), Vec::new());
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_end(&mut answer).unwrap();
    text(&answer)
}

fn field<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn served(messages: u64, arguments: &[&str]) -> (tempfile::TempDir, Server) {
    let folder = tempfile::tempdir().unwrap();
    write_store(folder.path(), SESSION, messages);
    let server = Server::start(folder.path(), arguments);
    (folder, server)
}

#[test]
fn known_damage_is_an_error_status_unless_the_client_accepts_what_there_is() {
    let (folder, mut server) = served(300, &[]);
    let segment = &sealed(folder.path())[2];
    let (first, last) = sequences(segment);
    fs::remove_file(segment).unwrap();
    for query in [String::new(), format!("?sequence={}..{}", first + 1, first + 2), "?format=pcap".into()] {
        let (_, status, body) = server.curl(&query, &[]);
        assert!(status == 500 && text(&body).contains("segment 3 is missing"), "{query}: {status} {}", text(&body));
    }
    assert_eq!(server.curl("", &["--head"]).1, 500);
    for query in ["?sequence=1..5", "?limit=5", "?time=..2024-03-15T13:30:00.005Z"] {
        let (code, status, body) = server.curl(query, &[]);
        assert_eq!((code, status, text(&body).lines().count()), (Some(0), 200, 6), "{query}");
    }
    let (code, status, body) = server.curl("?partial=1", &["--include"]);
    let all = text(&body);
    assert_eq!((code, status, all.matches(",message,").count() as u64), (Some(0), 200, 300 - (last - first + 1)));
    assert!(field(&all, "Sluice-Note").unwrap().contains("segment 3 is missing"));
    server.process.logs("failed with 500: the answer would be incomplete");
}

#[test]
fn head_and_ranges_give_one_answer_although_the_store_grows() {
    let (folder, server) = served(100, &[]);
    let (whole, head) = (server.curl("", &[]).2, text(&server.curl("", &["--head"]).2));
    assert_eq!(field(&head, "Content-Length"), Some(whole.len().to_string().as_str()), "{head}");
    write_store(folder.path(), b"2024031601", 10);
    let (_, status, end) = server.curl("", &["--range", &format!("100-{}", 2 * whole.len())]);
    assert!(status == 206 && end == whole[100..]);
    assert_eq!(server.curl("", &["--range", &format!("{0}-{0}", whole.len())]).1, 416);
    // A new reading gets the new records, and a client that names the old answer is not given a part of the new one.
    let (_, status, grown) = server.curl("", &[]);
    assert_eq!((status, text(&grown).lines().count()), (200, 111));
    let with = |name: &str| format!("{name}: {}", field(&head, "ETag").unwrap());
    assert_eq!(server.curl("", &["--range", "0-9", "--header", &with("If-Match")]).1, 412);
    let (_, status, body) = server.curl("", &["--range", "0-9", "--header", &with("If-Range")]);
    assert!(status == 200 && body == grown);
    assert!(server.curl("", &["--range", "-10"]).2 == grown[grown.len() - 10..]);
}

#[test]
fn an_answer_above_the_limit_of_the_spool_comes_complete_and_without_ranges() {
    let (_folder, server) = served(100, &["--spool", "64KiB"]);
    let head = text(&server.curl("", &["--head"]).2);
    assert_eq!((field(&head, "Accept-Ranges"), field(&head, "Content-Length")), (Some("none"), None), "{head}");
    let (code, status, body) = server.curl("", &["--range", "0-9"]);
    assert_eq!((code, status, text(&body).lines().count()), (Some(0), 200, 101));
    assert_eq!(server.curl("?limit=5", &["--range", "0-6"]), (Some(0), 206, b"arrival".to_vec()));
}

#[test]
fn methods_and_versions_follow_the_rfcs() {
    let (_folder, server) = served(5, &[]);
    let old = raw(&server, "GET /records?limit=2 HTTP/1.0\r\n\r\n");
    assert!(old.starts_with("HTTP/1.1 505 ") && !old.contains("chunked"), "{old}");
    assert_eq!(field(&raw(&server, "DELETE /records HTTP/1.1\r\n\r\n"), "Allow"), Some("GET, HEAD"));
    for path in ["/", "/streams", "/records", "/nothing"] {
        assert!(raw(&server, &format!("HEAD {path} HTTP/1.1\r\n\r\n")).ends_with("\r\n\r\n"), "{path}");
    }
}

#[test]
fn an_empty_range_is_an_empty_table_and_a_plus_is_an_offset() {
    let (_folder, server) = served(100, &[]);
    let (code, status, body) = server.curl("?sequence=20000..", &["--include"]);
    let all = text(&body);
    assert_eq!((code, status, all.matches("\narrival,stream,").count()), (Some(0), 200, 1), "{all}");
    assert!(field(&all, "Sluice-Note").unwrap().ends_with("the stream has 1 to 100"), "{all}");

    let body = server.curl("?time=2030&format=arrow&partial=1", &[]).2;
    let table = arrow_ipc::reader::StreamReader::try_new(&body[..], None).unwrap();
    assert_eq!((table.schema().fields().len(), table.count()), (12, 0));

    for time in [
        "2024-03-15T14:30:00.091+01:00..",
        "2024-03-15+14:30:00.091%2B01:00..",
        "2024-03-15+14%3A30%3A00.091+01%3A00..",
    ] {
        let (_, status, body) = server.curl(&format!("?time={time}"), &[]);
        assert_eq!((status, text(&body).lines().count()), (200, 11), "{time}");
    }
}

#[test]
fn the_server_waits_for_its_store_and_then_lists_streams_and_times() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("later");
    let server = Server::start(&store, &[]);
    assert_eq!(server.curl("", &[]).1, 503);
    write_store(&store, SESSION, 100);
    let answer = raw(&server, "GET /streams HTTP/1.1\r\n\r\n");
    let list: serde_json::Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    let stream = &list["streams"][0];
    assert_eq!((&stream["key"], &stream["last_sequence"]), (&"moldudp64/2024031501/r0".into(), &100.into()));
    assert_eq!(
        (&stream["time_min_ns"], &list["time_max"]),
        (&(BEGIN_NS + 1_000_000).into(), &"2024-03-15T13:30:00.100000000Z".into())
    );
}

#[test]
fn idle_connections_lock_no_client_out() {
    let (_folder, server) = served(5, &[]);
    let idle: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
    // Less than the 30 s after which the server ends a silent connection.
    assert_eq!(server.curl("", &["--max-time", "20"]).1, 200);
    assert_eq!((&idle[0]).read(&mut [0]).unwrap(), 0, "the oldest one was closed");
}

#[test]
fn many_clients_get_complete_answers_with_few_descriptors() {
    let folder = tempfile::tempdir().unwrap();
    write_store(folder.path(), SESSION, 2_400);
    fs::remove_file(folder.path().join("segments.index")).unwrap();
    let server = Server::start_with(super::table::limited(Some(40)), folder.path(), &["--clients", "8"]);
    // On a busy host, the server can replace a client before it has read the request.
    let again = ["--fail", "--retry", "30", "--retry-all-errors"];
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..12).map(|_| scope.spawn(|| server.curl("?format=pcap", &again))).collect();
        for client in clients {
            let (code, status, body) = client.join().unwrap();
            // The header of a pcap file, and for each message those of the record, Ethernet, IP, UDP and MoldUDP64.
            assert_eq!((code, status, body.len()), (Some(0), 200, 24 + 2_400 * (16 + 42 + 22 + 900)));
        }
    });
}

#[test]
fn a_segment_that_begins_inside_a_packet_says_so_in_each_selection() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| crate::support::command::sluice_line(folder.path(), line);
    let config = "core = [{ name = 'c' }]\n\
        store = [{ name = 's', path = 'store', core = 'c', segment = '512KiB', block = '128KiB' }]\n\
        [[feed]]\nname = 'f'\nprotocol = 'opra'\ncore = 'c'\nstore = 's'\n\
        side = [{ name = 'A', source = 'file', file = 'opra.pcapng', core = 'c' }]";
    fs::write(folder.path().join("site.toml"), format!("{config}\n{}", control("listen = '127.0.0.1:0'"))).unwrap();
    assert!(run("feed generate --protocol opra --messages 300k --out opra.pcapng").status.success());
    assert!(run("run site.toml").status.success());

    let begins_empty = |segment: &&std::path::PathBuf| {
        let mut answer = sluice::internal::store::Answer::open(segment, &Default::default()).unwrap();
        matches!(answer.step().unwrap(), Some(sluice::internal::store::QueryResult::Record(first)) if first.body.is_empty())
    };
    let segments = sealed(&folder.path().join("store"));
    let cut = segments.iter().find(begins_empty).expect("one of so many segments begins inside a packet");

    for (segment, warns) in [(&segments[0], false), (cut, true)] {
        let server = Server::start(segment, &[]);
        for selection in ["", "&time=2024-03-15", "&stream=opra", "&sequence=1.."] {
            let head = text(&server.curl(&format!("?format=pcap&partial=1{selection}"), &["--head"]).2);
            assert_eq!(head.contains("begins inside a packet"), warns, "{selection}: {head}");
        }
    }
}
