//! Each kind of text file, as editors and PowerShell on Windows save it.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::Output;

use sluice::internal::ring::mirror::auth::PresharedKey;
use sluice::internal::ring::replication::plan::read_key;

use crate::support::command::{command_in, sluice_line, text};
use crate::support::ring::mirrors::tcp_address;
use crate::support::{Process, data};

const CONFIG: &str = "[[core]]\nname = \"c\"\ncpu = 0\n[ledger.serve]\ncore = \"c\"\ndata_dir = \"büro\"\n";
const PROTOCOL: &str =
    "[[protocol]]\nname = \"pricer\"\norder = \"little\"\nheader = 12\nsequence = \"u32@0\"\ncount = \"u16@8\"\n";
const SCHEMA: &str = r#"<?xml version="1.0" encoding="UTF-16"?>
<messageSchema id="1" version="0">
<types><composite name="messageHeader"><type name="templateId" primitiveType="uint8"/></composite></types>
<message id="81" name="own"><field name="own_flags" type="uint8"/></message>
</messageSchema>
"#;
const TOKEN: &str = "# für uns\n0123456789abcdef\n";

/// The text with CRLF and a byte order mark, in each encoding.
fn saved_on_windows(clean: &str) -> [(&'static str, Vec<u8>); 3] {
    let text = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
    [
        ("UTF-16LE", text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", text.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("UTF-8", text.into_bytes()),
    ]
}

/// Runs a command with each form of the file `name`. Returns the output for the clean file, which all must give.
#[track_caller]
fn same_in_each_encoding(name: &Path, clean: &str, run: impl Fn() -> Output) -> String {
    let result = |bytes: &[u8]| {
        fs::write(name, bytes).expect("written");
        let output = run();
        (output.status.code(), text(&output.stdout).replace('\r', ""), text(&output.stderr))
    };

    let (code, printed, log) = result(clean.as_bytes());
    for (encoding, bytes) in saved_on_windows(clean) {
        let (their_code, their_printed, their_log) = result(&bytes);
        assert_eq!((their_code, &their_printed), (code, &printed), "{encoding}: {their_log}");
    }
    printed + &log
}

#[track_caller]
fn succeeds(folder: &Path, line: &str) -> Output {
    let output = sluice_line(folder, line);
    assert!(output.status.success(), "{line}: {output:?}");
    output
}

fn folder_with_store() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a directory");
    succeeds(folder.path(), "feed generate --protocol tops --messages 100 --out feed.pcap");
    succeeds(folder.path(), "feed arbitrate feed.pcap --out store");
    folder
}

#[test]
fn a_configuration_gives_the_same_result_in_each_encoding() {
    let folder = tempfile::tempdir().expect("a directory");
    let (at, file) = (folder.path(), folder.path().join("site.toml"));
    let explained = same_in_each_encoding(&file, CONFIG, || succeeds(at, "run site.toml --explain"));
    assert!(explained.contains("büro"), "{explained}");

    let from_input = || {
        let mut check = command_in(at, &["check", "-"]);
        check.stdin(File::open(&file).expect("it exists")).output().expect("it runs")
    };
    let checked = same_in_each_encoding(&file, CONFIG, from_input);
    assert!(checked.contains("no errors") || checked.contains("the file is right"), "{checked}");

    let node = "source = \"captive\"\ncore_binary = \"/bin/false\"\ncore_config = \"core.cfg\"\n\
                history_archive_urls = [\"file:///none\"]\nstart_ledger = 5\nnetwork_passphrase = \"Another\"\n";
    fs::write(&file, format!("{CONFIG}{node}")).expect("written");
    let check = || sluice_line(at, "check site.toml");
    let checked = same_in_each_encoding(&at.join("core.cfg"), "NETWORK_PASSPHRASE = \"Zürich\"\n", check);
    assert!(checked.contains("has NETWORK_PASSPHRASE = \"Zürich\""), "{checked}");
}

#[test]
fn a_file_of_a_flag_gives_the_same_result_in_each_encoding() {
    let folder = folder_with_store();
    let at = folder.path();
    let read = |name: &str| fs::read_to_string(at.join(name)).expect("text");
    fs::write(at.join("file.toml"), PROTOCOL).expect("written");
    succeeds(at, "feed generate --protocol file.toml --messages 100 --out pricer.pcap");
    succeeds(at, "feed split feed.pcap --out sides");
    succeeds(at, "ring tail none --store store --from oldest --cursor cursor --count 40");

    let hours = "[feed.hours]\nzone = \"UTC\"\nopen = [\"Mon-Sun 00:00-24:00\"]\n";
    for (clean, line, part) in [
        (PROTOCOL, "feed decode --protocol file.toml pricer.pcap", "length="),
        (hours, "store query store --hours file.toml --day 2024-03-15 --limit 1", "sequence"),
        (SCHEMA, "store query store --schema file.toml --table own", "own_flags"),
        (&read("cursor"), "ring tail none --store store --cursor file.toml --json --count 1", "\"sequence\":40"),
        ("{\n\"ring\": {\"name\": \"ü\"}\n}\n", "stat --from file.toml --json", "ü"),
    ] {
        let output = same_in_each_encoding(&at.join("file.toml"), clean, || succeeds(at, line));
        assert!(output.contains(part), "{line}: {output}");
    }

    // The report has the command's duration. Its exit code shows that the losses are those of the file.
    for (_, truth) in saved_on_windows(&read("sides/truth.json")) {
        fs::write(at.join("truth.json"), truth).expect("written");
        succeeds(at, "feed arbitrate sides/a.pcap sides/b.pcap --truth truth.json");
    }
}

#[test]
fn the_files_of_ledger_events_give_the_same_result_in_each_encoding() {
    let Some(data) = data() else { return };
    let folder = tempfile::tempdir().expect("a directory");
    let (at, file) = (folder.path(), folder.path().join("file"));
    fs::copy(data.join("../cases/ledger/data/ledgers/made-up-edges.xdr"), at.join("ledger.xdr")).expect("copied");
    let all = text(&succeeds(at, "ledger events ledger.xdr --cursor cursor").stdout);

    let filtered = || succeeds(at, "ledger events ledger.xdr --filters file");
    let some = same_in_each_encoding(&file, "[\n{\"type\": \"system\"}\n]\n", filtered);
    assert!((1..all.matches("\"id\"").count()).contains(&some.matches("\"id\"").count()), "{some}");

    let cursor = fs::read_to_string(at.join("cursor")).expect("text");
    let rest = same_in_each_encoding(&file, &cursor, || succeeds(at, "ledger events ledger.xdr --cursor file"));
    assert!(!rest.contains("\"id\""), "{rest}");
}

#[test]
fn tokens_keys_and_certificates_are_accepted_in_each_encoding() {
    let folder = folder_with_store();
    let at = folder.path();
    succeeds(at, "feed arbitrate feed.pcap --out copy");
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).expect("a certificate");
    let files = [("token", TOKEN.into()), ("key", pair.signing_key.serialize_pem()), ("cert", pair.cert.pem())];
    for (name, clean) in &files {
        fs::write(at.join(name), clean).expect("written");
        for (encoding, bytes) in saved_on_windows(clean) {
            fs::write(at.join(format!("{name}.{encoding}")), bytes).expect("written");
        }
    }

    for (encoding, _) in saved_on_windows("") {
        let address = tcp_address();
        let access = format!("--tokens token.{encoding} --key key.{encoding} --cert cert.{encoding}");
        let serve = format!("store serve store --listen {address} {access}");
        let mut server = Process::sluice_in(at, &Vec::from_iter(serve.split(' ')));
        server.until("it listens", |_| TcpStream::connect(&address).ok());

        for end in [String::new(), format!(".{encoding}")] {
            succeeds(at, &format!("store repair copy https://{address} --token-file token{end} --ca cert{end}"));
        }
    }
}

/// Both hosts must derive the same key from one file, and random bytes can begin like a mark.
#[test]
fn the_key_of_a_ring_is_not_decoded() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (encoding, bytes) in saved_on_windows(TOKEN) {
        fs::write(&file, &bytes).expect("written");
        assert_eq!(read_key(file.path()).ok(), Some(PresharedKey::new(&bytes).expect("long enough")), "{encoding}");
    }
}

#[test]
fn an_invalid_byte_in_a_value_is_refused_with_the_name_of_its_file() {
    let folder = folder_with_store();
    let at = folder.path();
    for (content, line) in [
        (CONFIG, "check latin"),
        ("[{\"topics\": [[\"für\"]]}]", "ledger events feed.pcap --filters latin"),
        ("{\"ring\": \"ü\"}", "stat --from latin"),
        ("0123456789abcdefü", "store serve store --listen 127.0.0.1:0 --tokens latin"),
        ("0123456789abcdefü", "store repair store http://127.0.0.1:0 --token-file latin"),
    ] {
        fs::write(at.join("latin"), Vec::from_iter(content.chars().map(|letter| letter as u8))).expect("written");
        let output = sluice_line(at, line);

        let message = text(&output.stdout) + &text(&output.stderr);
        let has_cause = message.contains("not UTF-8") || message.contains("ASCII");
        assert!(output.status.code() == Some(2) && message.contains("latin") && has_cause, "{line}: {message}");
    }
}
