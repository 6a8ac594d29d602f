//! Each refusal and warning of `[ledger.serve]`.

use crate::config::{Config, check, parse, warn};

/// A configuration with these lines in its section.
fn with(lines: &str) -> Config {
    let cores = "[[core]]\nname = \"fan\"\ncpu = 0\n[[core]]\nname = \"source\"\ncpu = 1\n";
    // Keys before tables: lines may end with a table of another section.
    let core = if lines.contains("core = ") && lines.starts_with("core") { "" } else { "core = \"fan\"\n" };
    parse(&format!("{cores}[ledger.serve]\n{core}source_core = \"source\"\n{lines}")).expect(lines)
}

fn findings(lines: &str) -> Vec<String> {
    check(&with(lines)).iter().map(ToString::to_string).collect()
}

fn warnings(lines: &str) -> Vec<String> {
    warn(&with(lines), 2).iter().map(ToString::to_string).collect()
}

const CAPTIVE: &str =
    "source = \"captive\"\nstart_ledger = 5\ncore_config = \"c\"\nhistory_archive_urls = [\"https://a/b\"]";

#[test]
fn what_is_right_has_neither_finding_nor_warning() {
    for lines in [
        "",
        "listen = \":8462\"\ncert = \"c\"\nkey = \"k\"\ntokens = \"t\"",
        "listen = \"10.0.0.1:8462\"\ninsecure = true",
        "chunk_size = \"4KiB\"",
        "chunk_size = \"4KiB\"\ntail_size = \"4KiB\"",
        "chunk_size = \"8MiB\"\ntail_size = \"8MiB\"",
        "synthetic_size = \"256MiB\"",
        "emit_window = \"1s\"",
        "emit_window = \"0s\"\nsynthetic_interval = \"0s\"",
        "start_ledger = 4294967294",
        "start_ledger = 4294967294\nsynthetic_count = 1",
        "synthetic_count = 4294967294",
        // The window of a source without a pace is not compared with one.
        "source = \"pipe\"\npipe_cmd = \"x\"\nemit_window = \"10s\"",
        "source = \"file\"\nfile_dir = \"d\"\ncadence = \"15ms\"",
        // Without new numbers nothing is known of its sequences here.
        "source = \"file\"\nfile_dir = \"d\"\nrenumber = false\nstart_ledger = 4294967294\nfile_count = 9",
        CAPTIVE,
        "source = \"follow\"\nupstream = \"wss://core.example.net:8462\"\nupstream_flows = 4",
        "retention_bytes = \"2GiB\"\nsync = \"seal\"",
    ] {
        assert_eq!((findings(lines), warnings(lines)), (vec![], vec![]), "{lines}");
    }
}

/// Every refusal, in its own words.
#[test]
fn each_refusal_says_what_is_wrong_and_what_to_do() {
    let table = [
        ("core = \"\"", "core: is missing: name the core of the fan-out, which sends to the subscribers"),
        ("core = \"no\"", "core: no [[core]] is named \"no\"; there are [\"fan\", \"source\"]"),
        ("encoder_cores = [\"no\"]", "encoder_cores: no [[core]] is named \"no\"; there are [\"fan\", \"source\"]"),
        ("cert = \"c\"", "key: is missing, but cert is given: name the file with the certificate's key"),
        ("key = \"k\"", "cert: is missing, but key is given: name the file with the certificate chain"),
        (
            "listen = \":8462\"",
            "listen: is \":8462\", which other hosts reach, without TLS (cert and key) and tokens: give them, listen on \"127.0.0.1:8462\" only, or set insecure = true",
        ),
        (
            "listen = \"0.0.0.0:8000\"\ntokens = \"t\"",
            "listen: is \"0.0.0.0:8000\", which other hosts reach, without TLS (cert and key): give them, listen on \"127.0.0.1:8000\" only, or set insecure = true",
        ),
        (
            "listen = \"10.0.0.1:8462\"\ncert = \"c\"\nkey = \"k\"",
            "listen: is \"10.0.0.1:8462\", which other hosts reach, without tokens: give them, listen on \"127.0.0.1:8462\" only, or set insecure = true",
        ),
        (
            "listen = \"127.0.0.1:9480\"",
            "listen: is \"127.0.0.1:9480\", but [control] already listens on 127.0.0.1:9480: set another port",
        ),
        (
            "[[ring.serve]]\nname = \"r\"\ncore = \"fan\"\nring = \"/x\"\nbind = \"0.0.0.0:8462\"\ninsecure = true",
            "listen: is \"127.0.0.1:8462\", but ring.serve \"r\" already listens on 0.0.0.0:8462: set another port",
        ),
        ("retention = 0", "retention: is 0, but must be at least 1"),
        ("segment_bytes = \"1023KiB\"", "segment_bytes: is 1023KiB, but must be from 1MiB to 1TiB"),
        (
            "retention_bytes = \"1GiB\"",
            "retention_bytes: is 1GiB, but must be 0B (no limit) or at least two segments (2GiB): raise it, or lower segment_bytes",
        ),
        ("backlog_bytes = \"1B\"", "backlog_bytes: is 1B, but must be from 1MiB to 1TiB"),
        ("sync = \"0s\"", "sync: is 0s: write \"every-ledger\" to make each ledger durable when it is written"),
        ("sync = \"2h\"", "sync: is 2h, but must be at most 1h"),
        ("data_dir = \"\"", "data_dir: is empty: name the directory that keeps the ledgers"),
        (
            "[[store]]\nname = 's'\npath = './sluice-data//ledgers'\ncore = 'fan'\n\
             [[feed]]\nname = 'f'\nprotocol = 'iex-tp'\ncore = 'fan'\nstore = 's'\n\
             side = [{ name = 'A', source = 'file', file = 'a.pcap', core = 'fan' }]",
            "data_dir: is \"sluice-data/ledgers\", which is already the directory of store \"s\": set separate directories",
        ),
        ("chunk_size = 4095", "chunk_size: is 4095B, but must be from 4KiB to 8MiB"),
        ("chunk_size = 0", "chunk_size: is 0B, but must be from 4KiB to 8MiB"),
        ("chunk_size = 8388609", "chunk_size: is 8388609B, but must be from 4KiB to 8MiB"),
        ("tail_size = 4095", "tail_size: is 4095B, but must be from 4KiB to chunk_size (256KiB)"),
        ("tail_size = \"512KiB\"", "tail_size: is 512KiB, but must be from 4KiB to chunk_size (256KiB)"),
        ("compress_level = 20", "compress_level: is 20, but must be from -7 to 19"),
        ("compress_level = -8", "compress_level: is -8, but must be from -7 to 19"),
        ("compress_level = 0", "compress_level: is 0, which means 3 for zstd: write the level that you want"),
        ("compress_workers = 65", "compress_workers: is 65, but must be at most 64"),
        ("pipe_size = 4095", "pipe_size: is 4095B, but must be from 4KiB to 1GiB"),
        ("pipe_size = \"2GiB\"", "pipe_size: is 2GiB, but must be from 4KiB to 1GiB"),
        ("flows_max = 0", "flows_max: is 0, but must be from 1 to 64"),
        ("subscribers_max = 0", "subscribers_max: is 0, but must be from 1 to 1000000"),
        ("subscribers_per_address_max = 0", "subscribers_per_address_max: is 0, but must be from 1 to 1000000"),
        ("dead_after = \"999ms\"", "dead_after: is 999ms, but must be from 1s to 1h"),
        ("drain = \"2h\"", "drain: is 2h, but must be at most 1h"),
        (
            "emit_window = \"1001ms\"",
            "emit_window: is 1s1ms, but synthetic_interval is 1s: a ledger must be complete before the next one begins; lower it, or raise synthetic_interval",
        ),
        (
            "source = \"file\"\nfile_dir = \"d\"\nemit_window = \"601ms\"",
            "emit_window: is 601ms, but cadence is 600ms: a ledger must be complete before the next one begins; lower it, or raise cadence",
        ),
        ("cadence = \"2days\"", "cadence: is 2days, but must be at most 1day"),
        ("start_ledger = 4294967295", "start_ledger: is 4294967295, but must be at most 4294967294"),
        (
            "synthetic_count = 4294967295",
            "synthetic_count: is 4294967295, which from start_ledger 1 reaches ledger 4294967295, but the last that can be streamed is 4294967294: lower one of the two",
        ),
        (
            "source = \"file\"\nfile_dir = \"d\"\nstart_ledger = 4294967290\nfile_count = 6",
            "file_count: is 6, which from start_ledger 4294967290 reaches ledger 4294967295, but the last that can be streamed is 4294967294: lower one of the two",
        ),
        ("synthetic_size = 0", "synthetic_size: is 0B, but must be from 1B to 256MiB"),
        ("synthetic_size = 268435457", "synthetic_size: is 268435457B, but must be from 1B to 256MiB"),
        (
            "network_passphrase = \" \"",
            "network_passphrase: is empty: write the network's passphrase, or remove the setting",
        ),
        (
            "source = \"file\"",
            "file_dir: is missing, but source = \"file\" needs it: name a directory of ledger-<sequence>.xdr, or a framed file",
        ),
        (
            "source = \"file\"\ndata_dir = \"/d\"\nfile_dir = \"/d/x/..//./ledgers/\"",
            "file_dir: is \"/d/x/..//./ledgers/\", where this server stores its own ledgers: copy them to another directory, and name that one",
        ),
        (
            "source = \"pipe\"\npipe_cmd = \" \"",
            "pipe_cmd: is missing, but source = \"pipe\" needs it: write the command that writes ledgers to its descriptor 3",
        ),
        (
            "source = \"follow\"",
            "upstream: is missing, but source = \"follow\" needs it: write the server's URL, for example \"wss://core.example.net:8462\"",
        ),
        (
            "source = \"follow\"\nupstream = \"core:8462\"",
            "upstream: \"core:8462\" is not the URL of a server: write ws://HOST:PORT or wss://HOST:PORT",
        ),
        (
            "source = \"follow\"\nupstream = \"ws://a\"\nrenumber = true",
            "renumber: is true, but a relay does not change ledgers: remove it",
        ),
        (
            "source = \"follow\"\nupstream = \"ws://a\"\nupstream_flows = 17",
            "upstream_flows: is 17, but must be from 1 to 16",
        ),
    ];
    for (lines, finding) in table {
        assert_eq!(findings(lines), [format!("config ledger.serve: {finding}")], "{lines}");
    }
}

#[test]
fn a_key_that_names_other_ledgers_needs_its_source() {
    for (lines, key, needed, chosen) in [
        ("pipe_cmd = 'x'", "pipe_cmd", "pipe", "synthetic"),
        ("upstream = 'ws://a'", "upstream", "follow", "synthetic"),
        ("core_config = 'c'", "core_config", "captive", "synthetic"),
        ("file_dir = 'd'", "file_dir", "file", "synthetic"),
        ("storage_dir = 's'", "storage_dir", "captive", "synthetic"),
        ("source = 'file'\nfile_dir = 'd'\nupstream = 'ws://a'", "upstream", "follow", "file"),
    ] {
        let what = format!("needs source = \"{needed}\", but the server has source = \"{chosen}\"");
        let error = format!("config ledger.serve: {key}: {what}: set source = \"{needed}\", or remove {key}");
        assert_eq!((findings(lines), warnings(lines)), (vec![error], vec![]), "{lines}");
    }
}

#[test]
fn captive_needs_what_it_needs_and_all_is_told_at_once() {
    assert_eq!(
        findings("source = \"captive\"\nreset = true"),
        [
            "config ledger.serve: start_ledger: is 0, but source = \"captive\" with reset needs the first ledger: give one that the history archives have",
            "config ledger.serve: core_config: is missing, but source = \"captive\" needs it: name stellar-core's configuration file",
        ]
    );
    for (from, to, finding) in [
        (
            "https://a/b",
            "a/b",
            "history_archive_urls: \"a/b\" is not the URL of a history archive: write https://HOST/PATH",
        ),
        ("https://a/b", "", "history_archive_urls: \"\" is not the URL of a history archive: write https://HOST/PATH"),
        (
            "https://a/b",
            "https://a/b;c",
            "history_archive_urls: \"https://a/b;c\" is not the URL of a history archive: write https://HOST/PATH",
        ),
        (
            "source",
            "storage_dir = \"sluice-data/ledgers\"\nsource",
            "storage_dir: is \"sluice-data/ledgers\", which is already the directory of the stored ledgers: set separate directories",
        ),
    ] {
        assert_eq!(findings(&CAPTIVE.replace(from, to)), [format!("config ledger.serve: {finding}")], "{to}");
    }
}

#[test]
fn what_changes_nothing_or_too_much_is_told() {
    let table = [
        (
            "insecure = true",
            "insecure: is true, but \"127.0.0.1:8462\" needs no exception: remove it, so that a later change is refused",
        ),
        (
            "listen = \":8462\"\ninsecure = true\ntokens = \"t\"",
            "tokens: are sent without encryption, and every reader of the network can use them: give cert and key",
        ),
        (
            "compress_workers = 2",
            "compress_workers: sets more than one encoder on core \"source\", which is not faster than one: name more cores in encoder_cores",
        ),
        (
            "source = \"pipe\"\npipe_cmd = \"x\"\nstorage_dir = \"s\"",
            "storage_dir: has no effect: only source = \"captive\" uses it, but the configuration has source = \"pipe\"",
        ),
        (
            "network_passphrase = \"x\"",
            "network_passphrase: has no effect: only source = \"captive\" or source = \"file\" or source = \"pipe\" uses it, but the configuration has source = \"synthetic\"",
        ),
        (
            "compress = \"never\"\nencoder_cores = [\"fan\"]",
            "encoder_cores: is given, but chunks are never compressed: there are no encoders",
        ),
        (
            "source = \"follow\"\nupstream = \"ws://a\"\nencoder_cores = [\"fan\"]",
            "encoder_cores: is given, but a relay does not compress chunks again: there are no encoders",
        ),
    ];
    for (lines, warning) in table {
        assert_eq!(findings(lines), Vec::<String>::new(), "{lines}");
        assert_eq!(warnings(lines), [format!("config ledger.serve: {warning}")], "{lines}");
    }
    let alone = parse("[[core]]\nname = \"fan\"\ncpu = 0\n[ledger.serve]\ncore = \"fan\"").expect("parses");
    assert_eq!(check(&alone), []);
    assert_eq!((warn(&alone, 1), warn(&alone, 2)), (vec![], vec![]));
    assert_eq!(
        warn(&alone, 3)[0].to_string(),
        "config ledger.serve: source_core: is core \"fan\", which also sends to subscribers, and this host has 3 CPUs: give the source its own core"
    );
}

#[test]
fn every_key_is_in_the_annotated_file() {
    let serve = crate::config::LedgerServe {
        source_core: Some("c".into()),
        encoder_cores: vec!["c".into()],
        core_binary: Some("p".into()),
        core_config: Some("p".into()),
        history_archive_urls: vec!["u".into()],
        storage_dir: Some("p".into()),
        network_passphrase: Some("n".into()),
        file_dir: Some("p".into()),
        renumber: Some(true),
        pipe_cmd: Some("c".into()),
        upstream: vec!["u".into()],
        upstream_token_file: Some("p".into()),
        upstream_ca: Some("p".into()),
        cert: Some("p".into()),
        key: Some("p".into()),
        tokens: Some("p".into()),
        ..crate::config::LedgerServe::new("c")
    };
    let file = include_str!("../../../../../../../config/default.toml");
    let section = file.split_once("[ledger.serve]").expect("the section").1;
    let section = section.split_once("\n[control]").expect("the next section").0;
    for line in toml::to_string(&serve).expect("prints").lines() {
        let key = line.split_once(" = ").expect("a key").0;
        let stands = |line: &str| line.trim_start_matches("# ").starts_with(&format!("{key} = "));
        assert!(section.lines().any(stands), "{key} is not in the annotated file");
    }
}
