//! `check` and `doctor` judge the start by sluice.service. These tests give them the unit's files. `cargo xtask install` compares
//! their answers with a real systemd.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::support::Process;
use crate::support::command::{command_in, json, text};

const UNIT: &str = include_str!("../../../../deploy/systemd/sluice.service");

/// The unit of the package for the user of the test. It runs `sluice.toml` in a new folder, and may write to `state` there.
struct Host(tempfile::TempDir);

impl Host {
    fn new(drop_in: &str, jobs: &str) -> Host {
        let host = Host(tempfile::tempdir().expect("a folder"));
        let (at, user) = (host.0.path().display(), nix::unistd::geteuid());
        let own = format!(
            "[Service]\nUser={user}\nGroup=\nPrivateTmp=no\nProtectHome=no\nWorkingDirectory={at}/state\nReadWritePaths={at}/state\n\
             ExecStart=\nExecStart=/usr/bin/sluice run {at}/sluice.toml\n{drop_in}\n"
        );
        let config = format!("[control]\nlisten = \"127.0.0.1:0\"\n[[core]]\nname = \"a\"\ncpu = 0\n{jobs}");
        for folder in ["state", "sluice.service.d"] {
            std::fs::create_dir(host.at(folder)).expect("makes");
        }
        for (name, text) in [("sluice.service", UNIT), ("sluice.service.d/1.conf", &own), ("sluice.toml", &config)] {
            std::fs::write(host.at(name), text).expect("writes");
        }
        host
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn ask(&self, words: &[&str]) -> Output {
        ask(self.0.path(), words)
    }
}

fn ask(folder: &Path, words: &[&str]) -> Output {
    Process::run(command_in(folder, words).env("SYSTEMD_UNIT_PATH", folder))
}

fn ledgers(data_dir: &str) -> String {
    format!("[ledger.serve]\ncore = \"a\"\nlisten = \"127.0.0.1:0\"\ndata_dir = \"{data_dir}\"\n")
}

#[test]
#[ignore = "slow"]
fn the_file_of_the_unit_is_judged_for_the_service_and_a_flag_chooses_the_other_start() {
    let host = Host::new("Environment=PLACE=../elsewhere", &ledgers("$PLACE"));
    let by_hand = std::fs::read_to_string(host.at("sluice.toml")).expect("reads").replace("$PLACE", "/no/such");
    std::fs::write(host.at("other.toml"), by_hand).expect("writes");
    for command in [&["check", "--here"][..], &["doctor"]] {
        for (words, judged) in [
            (&["sluice.toml"][..], "service"),
            (&["other.toml"], "caller"),
            (&["other.toml", "--as", "service"], "service"),
        ] {
            let words = [command, words].concat();
            assert_eq!(json(&host.ask(&[&words[..], &["--json"]].concat()))["judged"], judged, "{words:?}");
            let report = text(&host.ask(&words).stdout);
            let line =
                if judged == "service" { "judged: the start by sluice.service" } else { "judged: a start by hand" };
            assert!(report.starts_with(line), "{words:?}: {report}");
            assert_eq!(report.contains("is read-only in sluice.service"), judged == "service", "{words:?}: {report}");
        }
        // Only the unit has the variable.
        let output = host.ask(&[command, &["sluice.toml", "--as", "caller"]].concat());
        assert!((text(&output.stdout) + &text(&output.stderr)).contains("PLACE is not set"), "{output:?}");
    }
    std::fs::remove_file(host.at("sluice.service")).expect("removes");
    let output = host.ask(&["check", "other.toml", "--as", "service"]);
    assert!(output.status.code() == Some(2) && text(&output.stderr).contains("has no sluice.service"), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn drop_ins_change_the_answer_of_both_commands() {
    let capture = "[[interface]]\nname = \"lo\"\ncores = [\"a\"]\nmode = \"generic\"\n";
    for (drop_in, more, part) in [
        ("", "", None),
        ("ReadWritePaths=", "", Some("is read-only in sluice.service (ProtectSystem=strict)")),
        ("ReadWritePaths=/no/such/disk", "", Some("ReadWritePaths: has \"/no/such/disk\"")),
        ("WorkingDirectory=/no/such", "", Some("WorkingDirectory: is \"/no/such\"")),
        ("EnvironmentFile=/no/such", "", Some("EnvironmentFile: is \"/no/such\"")),
        ("User=no-such-user", "", Some("this host has no user \"no-such-user\"")),
        ("LimitNOFILE=16", "", Some("but sluice.service may have only 16")),
        ("", "[process]\nuser = \"nobody\"\n", Some("may not change its user")),
        ("CapabilityBoundingSet=~CAP_BPF", capture, Some("capture needs CAP_BPF, which sluice.service does not allow")),
        ("SystemCallFilter=~bpf", capture, Some("capture needs the system call bpf")),
        ("LimitMEMLOCK=1M", capture, Some("but sluice.service may lock only 1 MiB")),
    ] {
        let host = Host::new(drop_in, &(ledgers("ledgers") + more));
        let check = host.ask(&["check", "--here", "sluice.toml"]);
        let (lines, report) = (text(&check.stdout), text(&host.ask(&["doctor", "sluice.toml"]).stdout));
        assert_eq!(check.status.code(), Some(if part.is_some() { 2 } else { 0 }), "{drop_in}: {lines}");
        let has =
            |text: &str, start: &str| text.lines().any(|l| l.starts_with(start) && l.contains(part.unwrap_or("")));
        let found = (has(&lines, "here: "), has(&report, "  FAIL  run.start"));
        assert_eq!(found, (part.is_some(), part.is_some()), "{drop_in}: {lines}{report}");
    }
}

#[test]
fn the_line_for_an_archive_lets_the_service_start_without_its_disk() {
    let disk = tempfile::tempdir().expect("a folder");
    let at = disk.path().display();
    let jobs = format!(
        "[[feed]]\nname = \"f\"\nprotocol = \"iex-tp\"\ncore = \"a\"\nstore = \"s\"\n\
         [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"{}/fixtures/tops-2000.pcapng.gz\"\ncore = \"a\"\n\
         [[store]]\nname = \"s\"\ncore = \"a\"\npath = \"s\"\nupload = \"{at}\"\n",
        env!("CARGO_MANIFEST_DIR")
    );
    let right = format!("ReadWritePaths=-{at}");

    for (drop_in, advice) in [("", Some("here: ")), (&right.replacen('-', "", 1), Some("warning: ")), (&right, None)] {
        let lines = text(&Host::new(drop_in, &jobs).ask(&["check", "sluice.toml"]).stdout);
        let line = lines.lines().find(|line| line.contains(&format!("\"{right}\"")));
        assert_eq!(line.and_then(|line| line.split_inclusive(' ').next()), advice, "{drop_in}: {lines}");
    }
}

#[test]
fn tokens_that_the_group_of_the_service_can_read_get_a_warning() {
    let host = Host::new("", &(ledgers("ledgers") + "tokens = \"tokens\"\n"));
    let set_mode = |name: &str, mode| std::fs::set_permissions(host.at(name), PermissionsExt::from_mode(mode));
    std::fs::write(host.at("state/tokens"), "0123456789abcdef0123\n").expect("writes");
    set_mode("", 0o750).and_then(|()| set_mode("state", 0o750)).expect("changes");

    for (mode, warns) in [(0o640, true), (0o400, false)] {
        set_mode("state/tokens", mode).expect("changes");
        let lines = text(&host.ask(&["check", "sluice.toml"]).stdout);
        assert_eq!(lines.contains("such as a reader of rings: run \"sudo chown"), warns, "{mode:o}: {lines}");
    }
}

#[test]
fn a_captured_host_keeps_the_limits_and_the_directory_of_its_service() {
    let host = Host::new("LimitNOFILE=4321", &ledgers("ledgers"));
    host.ask(&["doctor", "sluice.toml", "--capture", "saved"]);
    let report = text(&ask(Path::new("/"), &["doctor", "--from", &host.at("saved").to_string_lossy()]).stdout);
    let directory = host.at("state/ledgers").display().to_string();
    for part in ["judged: the start by sluice.service", "the limit of sluice.service is 4321", &directory] {
        assert!(report.contains(part), "{part}: {report}");
    }
}
