//! One name for one idea: new and old flags, `--json`, `--out`, and the next step after a wrong command.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::command::{sluice_line, text};
use crate::support::data;

/// Standard output and standard error of a command that ends with `code`.
#[track_caller]
fn run(folder: &Path, code: i32, line: &str) -> (String, String) {
    let output = sluice_line(folder, line);
    assert_eq!(output.status.code(), Some(code), "{line}: {}{}", text(&output.stdout), text(&output.stderr));
    (text(&output.stdout), text(&output.stderr))
}

/// A folder with a real capture of IEX DEEP, as `day.pcap.gz`.
fn with_capture() -> Option<TempDir> {
    let folder = tempfile::tempdir().expect("a folder");
    symlink(data()?.join("iex/DEEP10.first-7884.pcap.gz"), folder.path().join("day.pcap.gz")).expect("a link");
    Some(folder)
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
#[ignore = "slow"]
fn new_and_old_names_do_the_same() {
    let Some(folder) = with_capture() else { return };
    let at = folder.path();
    let truth = run(at, 0, "feed split day.pcap.gz -o new --loss-a 2% --json").0;
    run(at, 0, "feed split day.pcap.gz --out-dir old --loss-a 2%");
    assert_eq!(json(&truth), json(&fs::read_to_string(at.join("old/truth.json")).expect("reads")));
    assert!(fs::read(at.join("new/a.pcap")).expect("reads") == fs::read(at.join("old/a.pcap")).expect("reads"));
    let packets =
        |verb: &str| json(&run(at, 0, &format!("feed {verb} day.pcap.gz --json")).0)["cores"][0]["packets"].take();
    assert!(packets("bench").is_u64() && packets("bench") == packets("replay"));
    for length in ["--for 100ms", "--seconds 0.1"] {
        let report = run(at, 0, &format!("ring stress --rate 1230 {length} --json")).0;
        assert!(report.contains(":123,"), "{length}: {report}");
    }
    // Each of these ends before it opens a socket, with an error about another argument.
    for (line, new, old) in [
        ("ring serve r --dup 0 FLAG 127.0.0.1:1", "--listen", "--bind"),
        ("ring serve r --dup 0 --listen 127.0.0.1:1 FLAG 127.0.0.1", "--interface", "--iface"),
        ("ring mirror no-port r FLAG 127.0.0.1", "--interface", "--iface"),
        ("ring stress --rate 0 FLAG 127.0.0.1", "--interface", "--iface"),
        ("ring stress source r --rate 0 --listen 127.0.0.1:1 FLAG 0", "--core", "--cpu"),
        ("ring tail day.pcap.gz FLAG 1k", "--limit", "--count"),
        ("ledger bench --subscribers 0 FLAG 1k", "--limit", "--count"),
    ] {
        let [new, old] = [new, old].map(|flag| run(at, 2, &line.replace("FLAG", flag)).1);
        assert!(new == old && new.starts_with("sluice: "), "{line}: {new}{old}");
    }
}

#[test]
#[ignore = "slow"]
fn json_is_the_format_jsonl() {
    let Some(folder) = with_capture() else { return };
    for command in ["feed decode day.pcap.gz", "store query day.pcap.gz --limit 5 --fields"] {
        let [short, long] =
            ["--json", "--format jsonl"].map(|flag| run(folder.path(), 0, &format!("{command} {flag}")).0);
        assert!(short == long && short.starts_with('{'), "{command}");
        run(folder.path(), 2, &format!("{command} --json --format csv"));
    }
}

#[test]
fn play_and_reset_print_json() {
    let Some(folder) = with_capture() else { return };
    let at = folder.path();
    run(at, 0, "feed arbitrate day.pcap.gz -o store");
    assert_eq!(
        json(&run(at, 0, "ring play store ring --stream r0 --sequence 1..7 --rate 100k --arena 1MiB --json").0)["played"],
        7
    );
    fs::create_dir_all(at.join("data/ledgers")).expect("a directory");
    assert_eq!(json(&run(at, 0, "ledger reset data --json").0)["deleted_segments"], 0);
}

#[test]
fn decode_writes_a_file_and_replaces_only_its_own() {
    let Some(folder) = with_capture() else { return };
    let at = folder.path();
    let (rows, _) = run(at, 0, "feed decode day.pcap.gz");
    assert_eq!(run(at, 0, "feed decode day.pcap.gz -o rows.csv").0, "");
    assert!(run(at, 0, "feed decode day.pcap.gz -o -").0 == rows);
    // A run that finds nothing keeps the earlier file.
    run(at, 6, "feed decode day.pcap.gz --protocol cboe-pitch --out rows.csv");
    assert!(fs::read_to_string(at.join("rows.csv")).expect("reads") == rows);
    fs::write(at.join("notes.csv"), "mine").expect("writes");
    for (out, part) in
        [("notes.csv", "write to another name\n"), ("x.jsonl", "add --json"), ("x.parquet", "sluice store export")]
    {
        let (_, error) = run(at, 2, &format!("feed decode day.pcap.gz --out {out}"));
        assert!(error.contains(part), "{out}: {error}");
    }
    assert_eq!(fs::read_to_string(at.join("notes.csv")).expect("reads"), "mine");
    assert_eq!(fs::read_dir(at).expect("a folder").count(), 3);
}

#[test]
fn a_wrong_command_gets_its_next_step() {
    for (line, part) in [
        ("store query s --from 5", "--time 2024"),
        ("store query s -o x.csv", "sluice store export PATH --out FILE"),
        ("store query s --count 5", "the name of this flag is --limit"),
        ("feed decode x --symbol AAPL", "sluice store query FILE --table trades --symbol AAPL"),
        ("feed replay x --interface lo", "sluice feed play FILE --interface IF"),
        ("feed gaps x --protocol itch", "did you mean moldudp64?"),
        ("top --json", "sluice stat --json"),
        ("stat --format json", "for JSON, use --json"),
        ("steer x -o y", "> FILE"),
        ("query s --json", "\"sluice store query\""),
        ("decode x", "\"sluice feed decode\""),
        ("replay x", "\"sluice feed play\" or \"sluice feed bench\""),
    ] {
        let (_, error) = run(Path::new("/"), 2, line);
        assert!(error.contains(part), "{line}: {error}");
    }
}

#[test]
#[ignore = "slow"]
fn commas_separate_symbols() {
    let Some(folder) = with_capture() else { return };
    let rows = |symbols: &str| run(folder.path(), 0, &format!("store query day.pcap.gz --symbol {symbols}")).0;
    let both = rows("AAPL,AA");
    assert!(both == rows("AAPL --symbol AA") && both.len() > rows("AAPL").len());
}

#[test]
fn check_names_mistakes_in_sides_groups_and_tokens() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = folder.path();
    let side = |name: &str, group: &str| {
        format!("[[feed.side]]\nname = \"{name}\"\ninterface = \"lo\"\ngroups = [\n  \"{group}\",\n]\n")
    };
    let core = "[[core]]\nname = \"c\"\ncpu = 0\n";
    let feed =
        "[[interface]]\nname = \"lo\"\ncores = [\"c\"]\n[[feed]]\nname = \"f\"\nprotocol = \"iex-tp\"\ncore = \"c\"\n";
    let check = |code, config: &[&str]| {
        fs::write(at.join("x.toml"), config.concat()).expect("writes");
        run(at, code, "check x.toml").0
    };
    let (a, b) = (side("A", "239.1.1.1:1"), side("B", "239.1.1.2:1"));
    assert!(check(0, &[core, feed, &b, &a]).contains("side \"B\": name: the counters and the store call this side A"));
    assert!(!check(0, &[core, feed, &a, &b]).contains("call this side"));
    let report = check(2, &[core, feed, &a, &side("B", "239.1.1.300:1")]);
    assert!(report.contains("groups: line 21: \"239.1.1.300:1\"") && report.matches(".300").count() == 1, "{report}");

    let serve = "[ledger.serve]\ncore = \"c\"\ntokens = \"tokens\"\n";
    for (token, warns) in
        [("\"0123456789abcdef\"", true), ("0123456789abcdef,0123456789abcdeg", true), ("0123456789abcdef", false)]
    {
        fs::write(at.join("tokens"), format!("# Ann's, and Bo's\n{token}\n")).expect("writes");
        fs::set_permissions(at.join("tokens"), fs::Permissions::from_mode(0o600)).expect("sets");
        let report = check(0, &[core, serve]);
        assert_eq!(report.contains("line 2: quotes and commas"), warns, "{report}");
        assert!(!report.contains("line 1:") && !report.contains("0123456789"), "{report}");
    }
}
