//! Each server refuses an address that other hosts reach, and names the remedies. No test here opens a port.

use sluice::config::Serve;
use sluice::ring::replication::step::Server;

use crate::support::command::{sluice_line, text};

const KEY: &str = "0123456789abcdef";

#[test]
fn commands_refuse_other_hosts_without_a_key_or_insecure() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("key"), KEY).expect("writes");

    // No host has 192.0.2.1 (RFC 5737), so a server that lacks the rule fails at its socket.
    let open = "--listen: is \"192.0.2.1:7\", which other hosts reach";
    for (line, start, remedy) in [
        ("ring serve ring --listen 192.0.2.1:7", open, "set --key-file here and on each mirror"),
        (
            "ring serve ring --listen 192.0.2.1:7 --key-file key --multicast 239.255.0.1:7401",
            "--multicast: is \"239.255.0.1:7401\", which other hosts reach",
            "replace it with --udp",
        ),
        ("ring stress source ring --listen 192.0.2.1:7", open, "listen on \"127.0.0.1:7\" only"),
        ("feed answer store --listen 192.0.2.1:7", open, "listen on \"127.0.0.1:7\" only"),
        ("store serve store --listen 192.0.2.1:7", open, "without TLS (--cert and --key) and tokens"),
        ("ledger serve --listen 192.0.2.1:7", open, "without TLS (--cert and --key) and tokens"),
    ] {
        let output = sluice_line(folder.path(), line);
        let error = text(&output.stderr);

        assert_eq!(output.status.code(), Some(2), "{line}: {error}");
        assert!(error.starts_with(&format!("sluice: {start}")) && error.contains(remedy), "{line}: {error}");
        assert!(error.ends_with(", or set --insecure\n"), "{line}: {error}");
    }
    assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 1, "a refused command creates nothing");
}

#[test]
fn check_names_the_ports_of_a_ring_that_need_a_key_or_insecure() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("key"), KEY).expect("writes");
    let serve = "[[core]]\nname = 'c'\n[[ring.serve]]\nname = 's'\ncore = 'c'\nring = 'ring'\nbind = '192.0.2.1:7'";

    for (keys, refused) in [
        ("", &["bind"][..]),
        ("key_file = 'key'\nudp = 7403", &[]),
        ("multicast = '239.255.0.1:7401'", &["bind", "multicast"]),
        ("multicast = '239.255.0.1:7401'\nkey_file = 'key'", &["multicast"]),
        ("multicast = '239.255.0.1:7401'\ninsecure = true", &[]),
    ] {
        std::fs::write(folder.path().join("a.toml"), format!("{serve}\n{keys}")).expect("writes");
        let output = sluice_line(folder.path(), "check a.toml");
        let printed = text(&output.stdout);

        let errors = printed.lines().filter(|line| line.ends_with(", or set insecure = true"));
        let fields = errors.filter_map(|line| line.strip_prefix("config ring.serve \"s\": ")?.split(':').next());
        assert_eq!(Vec::from_iter(fields), refused, "{keys}: {printed}");
        assert_eq!(output.status.code(), Some(if refused.is_empty() { 0 } else { 2 }), "{keys}: {printed}");
    }
}

#[test]
fn the_server_of_the_library_has_the_same_rule() {
    let settings = Serve::new("s", "", "ring".into(), "192.0.2.1:7".parse().expect("an address"));
    let error = Server::new(&settings).err().expect("refused").to_string();
    assert!(error.contains("without a key: set key_file"), "{error}");
}
