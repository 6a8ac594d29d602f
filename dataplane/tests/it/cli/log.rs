//! The log of a real `sluice run`: the configuration sets level and format, and the environment overrides it.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;

use crate::support::command::command_in;
use crate::support::ring::mirrors::tcp_address;
use crate::support::{Process, control};

/// A configuration with these lines in `[control]`. Its `insecure` is needless, so that the log has a warning.
fn configuration(folder: &Path, lines: &str) -> PathBuf {
    let shown = folder.display();
    let control = control(&format!("listen = '127.0.0.1:0'\n{lines}"));
    let text = format!(
        "[[core]]\nname = \"all\"\ncpu = 0\n\
         [ledger.serve]\ncore = \"all\"\ninsecure = true\nlisten = \"{}\"\ndata_dir = \"{shown}/ledgers\"\n\
         segment_bytes = \"16MiB\"\n{control}",
        tcp_address()
    );
    let path = folder.join("sluice.toml");
    std::fs::write(&path, text).expect("writes");
    path
}

/// Standard error of a short run with these lines in `[control]`.
fn log_of(lines: &str, variable: Option<&str>) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    let path = configuration(folder.path(), lines);
    let mut command = command_in(folder.path(), &["run", path.to_str().expect("ASCII"), "--for", "200ms", "--json"]);
    let output = Process::run(command.envs(variable.map(|value| ("SLUICE_LOG", value))));
    let log = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success(), "{log}");
    log.lines().map(String::from).collect()
}

#[test]
fn level_and_form_are_the_configurations() {
    let json = log_of("", None);
    let parsed: Vec<serde_json::Value> = json.iter().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert!(parsed.iter().any(|line| line["fields"]["message"] == "draining" && line["level"] == "INFO"), "{json:?}");
    let journal = log_of("log_format = \"journald\"", None);
    assert!(journal.iter().any(|line| line == "<6>draining ending=the time of --for is over"), "{journal:?}");
    assert!(journal.iter().all(|line| line.starts_with(['<'])), "{journal:?}");
    let text = log_of("log_format = \"text\"", None);
    assert!(text.iter().any(|line| line.contains(" INFO draining ending=the time of --for is over")), "{text:?}");
    let quiet = log_of("log = \"error\"", None);
    assert!(!quiet.iter().any(|line| line.contains("draining")), "{quiet:?}");
    let loud = log_of("log = \"error\"", Some("debug"));
    assert!(loud.iter().any(|line| line.contains("\"DEBUG\"")), "the environment stays above it: {loud:?}");
}

/// `runtime` is in an internal crate, and logs "drained". `appliance` is in the program's own crate, and logs "draining".
#[test]
fn filters_name_modules_by_their_released_paths() {
    let cases = [
        ("sluice::runtime=debug", [true, false]),
        ("sluice::runtime::launch=debug,info", [true, true]),
        ("sluice=debug,sluice::runtime=off", [false, true]),
    ];
    for (filter, expected) in cases {
        for log in [log_of("", Some(filter)), log_of(&format!("log = \"{filter}\""), None)] {
            let found = ["\"drained\"", "\"draining\""].map(|word| log.iter().any(|line| line.contains(word)));
            assert_eq!(found, expected, "{filter}: {log:?}");
        }
    }
}

/// Standard error of a short run that goes to a file, of which `stream` makes what JOURNAL_STREAM says.
fn log_with_stream(lines: &str, stream: impl Fn(&File) -> String) -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    let path = configuration(folder.path(), lines);
    let log = File::create(folder.path().join("log")).expect("a log");
    let mut command = command_in(folder.path(), &["run", path.to_str().expect("ASCII"), "--for", "200ms"]);
    let output = command.env("JOURNAL_STREAM", stream(&log)).stderr(log).output().expect("starts");
    let log = std::fs::read_to_string(folder.path().join("log")).expect("text");
    assert!(output.status.success(), "{log}");
    log.lines().map(String::from).collect()
}

#[test]
fn lines_for_the_journal_have_their_level_before_them() {
    let own = |log: &File| {
        let told = log.metadata().expect("a file");
        format!("{}:{}", told.dev(), told.ino())
    };
    let journal = log_with_stream("", own);
    for line in &journal {
        let (level, json) = line.strip_prefix('<').and_then(|line| line.split_once('>')).expect(line);
        let json: serde_json::Value = serde_json::from_str(json).expect(line);
        let wanted = if json["level"] == "WARN" { "4" } else { "6" };
        assert_eq!(level, wanted, "{line}");
    }
    assert!(journal.iter().any(|line| line.starts_with("<6>{") && line.contains("draining")), "{journal:?}");
    // Who says what form he wants gets that form, and a stream that is another's changes nothing.
    let json = log_with_stream("log_format = \"json\"", own);
    let elsewhere = log_with_stream("", |_| "1:2".into());
    assert!(json.iter().chain(&elsewhere).all(|line| line.starts_with('{')), "{json:?} {elsewhere:?}");
}

#[test]
fn a_reload_reports_keys_that_the_environment_overrides() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = configuration(folder.path(), "log = \"info\"");
    // It is started with SLUICE_LOG = debug.
    let mut running = Process::sluice(&["run", path.to_str().expect("ASCII")]);
    running.logs("running; stop with");
    let text = std::fs::read_to_string(&path).expect("reads").replace("log = \"info\"", "log = \"error\"");
    std::fs::write(&path, text).expect("writes");
    running.signal(Signal::SIGHUP);
    running.logs("no effect, because SLUICE_LOG is set");
    assert!(!running.log().contains("now in use"));
    assert_eq!(running.terminate(), Some(0));
}

#[test]
fn a_reload_refuses_a_bound_that_the_disk_cannot_hold() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = configuration(folder.path(), "");
    let (capture, store) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/deep-2000.pcapng.gz"), folder.path().join("store"));
    let text = std::fs::read_to_string(&path).expect("reads")
        + &format!(
            "\n[[feed]]\nname = 'f'\nprotocol = 'iex-tp'\ncore = 'all'\nstore = 'main'\n\
             side = [{{ name = 'A', source = 'file', file = {capture:?}, core = 'all' }}]\n\
             [[store]]\nname = 'main'\npath = {store:?}\ncore = 'all'\nsegment = '16MiB'\ndirect = false\n"
        );
    std::fs::write(&path, &text).expect("writes");

    let mut running = Process::sluice(&["run", path.to_str().expect("ASCII")]);
    running.logs("running; stop with");
    let with = |bound: &str| text.replace("direct = false", &format!("direct = false\nfree_min = \"{bound}\""));
    std::fs::write(&path, with("1000TiB")).expect("writes");
    running.signal(Signal::SIGHUP);
    let refused = ": set a lower value; the old configuration stays in use";
    running.logs(refused);
    assert!(!running.log().contains("now in use"));
    std::fs::write(&path, with("1MiB")).expect("writes");
    running.signal(Signal::SIGHUP);
    running.logs("now in use");
    assert_eq!(running.terminate(), Some(0));
}
