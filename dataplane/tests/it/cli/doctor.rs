//! `sluice doctor` on captured hosts: its output equals the golden files, and no captured content makes it panic.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use proptest::prelude::*;
use serde_json::Value;
use sluice::internal::config::{self, Config};
use sluice::internal::doctor::findings::rules;
use sluice::internal::doctor::text::text;
use sluice::internal::doctor::{HostRequests, HostSnapshot, Level, SyscallData, judge, read};

use crate::support::Process;
use crate::support::command::sluice;

const HOSTS: [&str; 6] = ["ena", "i40e", "ice", "ixgbe", "mlx5", "virtio_net"];

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/doctor")
}

/// The files of a fixture, `NAME.tree`: each begins with a line `=== name`.
fn files(name: &str) -> BTreeMap<String, String> {
    let path = folder().join(format!("{name}.tree"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let parts = text.strip_prefix("=== ").expect("begins with a name").split("\n=== ");
    let files = parts.map(|part| part.split_once('\n').unwrap_or((part, "")));
    files.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
}

fn lay_out(files: &BTreeMap<String, String>) -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a folder");
    for (name, text) in files {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().expect("inside")).expect("made");
        std::fs::write(path, text).expect("written");
    }
    root
}

fn doctor(args: &[&str]) -> Output {
    sluice(&[&["doctor"], args].concat())
}

fn told(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

fn as_json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        panic!("{error}: {}{}", told(output), String::from_utf8_lossy(&output.stderr));
    })
}

/// (id, level) of a host's findings.
fn levels(files: &BTreeMap<String, String>) -> Vec<(String, Level)> {
    let root = lay_out(files);
    let (config, calls) = loaded(root.path());
    let tree = HostSnapshot::captured(root.path(), calls.denied.iter().cloned());
    let host = read(&tree, &calls, &HostRequests::of(Some(&config)));
    judge(&host, Some(&config), "CONFIG", false)
        .into_iter()
        .map(|finding| (finding.id.to_owned(), finding.level))
        .collect()
}

fn loaded(root: &Path) -> (Config, SyscallData) {
    let config = config::load(&root.join("sluice.toml")).expect("a configuration");
    (config, SyscallData::load(root).expect("calls"))
}

#[test]
fn goldens_match_the_findings_of_captured_hosts() {
    let write = std::env::var_os("SLUICE_WRITE_GOLDENS").is_some();
    for name in HOSTS {
        let root = lay_out(&files(name));
        let from = root.path().to_str().expect("UTF-8");
        let (text, json) = (doctor(&["--from", from]), doctor(&["--from", from, "--json"]));
        let json_text = format!("{:#}\n", as_json(&json));
        for (extension, said) in [("txt", told(&text)), ("json", json_text)] {
            // What is to be changed names the copy of the configuration in the folder.
            let said = said.replace(from, "DIR");
            let path = folder().join(format!("{name}.{extension}"));
            if write {
                std::fs::write(&path, said).expect("written");
                continue;
            }
            let wanted = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(said == wanted, "{}: \"cargo xtask golden --doctor\" writes it; said:\n{said}", path.display());
        }
        let fails = as_json(&json)["summary"]["fail"].as_u64().expect("a number");
        assert_eq!(text.status.code(), Some(i32::from(fails > 0)), "{name}: {fails} fail");
    }
}

#[test]
fn a_tuned_host_has_no_findings() {
    let bad: Vec<_> = levels(&files("ice")).into_iter().filter(|(_, level)| *level != Level::Ok).collect();
    assert_eq!(bad, []);
}

#[test]
fn every_rule_finds_something_somewhere() {
    let all: Vec<(String, Level)> = HOSTS.iter().flat_map(|name| levels(&files(name))).collect();
    // The first two only inform; the others are tried below.
    let elsewhere = [
        "kernel.capabilities",
        "clock.tai_offset",
        "frame.gro",
        "kernel.af_xdp",
        "kernel.version",
        "xdp.native",
        "run.start",
        "queue.cores",
        "cpu.quota",
    ];
    // None of these hosts has a store with zstd.
    for rule in rules().filter(|rule| rule.id != "cpu.compressor") {
        let mut own = all.iter().filter(|(id, _)| id == rule.id).map(|(_, level)| *level);
        assert!(own.clone().any(|level| level == Level::Ok), "{}: never ok", rule.id);
        let bad = own.any(|level| level != Level::Ok);
        assert!(bad || elsewhere.contains(&rule.id), "{}: always ok", rule.id);
    }
}

#[test]
fn a_part_whose_core_serves_no_queue_is_a_warning() {
    let mut files = files("ice");
    let config = files.get_mut("sluice.toml").expect("a configuration");
    *config = config
        .replace("core = \"arbiter\"", "cores = [\"rx-a\", \"rx-b\"]")
        .replace("core = \"disk\"\n", "")
        .replace("4:10378\"", "4:10378\", \"233.215.21.5:10378\"")
        .replace("132:10378\"", "132:10378\", \"233.215.21.133:10378\"");
    let found = levels(&files).into_iter().filter(|(id, _)| id == "queue.cores");
    assert_eq!(
        found.map(|(_, level)| level).collect::<Vec<_>>(),
        [Level::Warn; 2],
        "each NIC has only one of the cores"
    );
}

#[test]
fn a_compressor_needs_a_free_cpu_and_a_quota_for_it() {
    // Three of the four cores have work, and none of them polls.
    for (cpus, quota, expected) in
        [("0-7", 400, [Level::Ok; 2]), ("0-7", 399, [Level::Ok, Level::Warn]), ("2-5", 400, [Level::Warn, Level::Ok])]
    {
        let mut files = files("ice");
        for (file, from, to) in [
            ("sluice.toml", "core = \"disk\"", "core = \"arbiter\"\nzstd = 1"),
            ("sluice.toml", "\"spin\"", "\"park\""),
            ("proc/self/status", "list:\t0-7", &format!("list:\t{cpus}")),
            ("calls.json", "\"format\": 1,", &format!("\"format\": 1, \"quotas\": {{\"cpu_percent\": {quota}}},")),
        ] {
            let text = files.get_mut(file).expect("a file of the host");
            *text = text.replace(from, to);
        }
        let found = levels(&files);
        let level = |rule| found.iter().find(|(id, _)| id == rule).expect("a finding").1;
        assert_eq!(["cpu.compressor", "cpu.quota"].map(level), expected, "CPUs {cpus}, {quota} %");
    }
}

#[test]
fn one_change_is_one_finding() {
    for (file, from, to, id, level) in [
        ("proc/net/protocols", "XDP ", "XXX ", "kernel.af_xdp", Level::Fail),
        ("calls.json", "\"loads\"", "{\"refused\": \"a reason\"}", "kernel.xdp_program", Level::Fail),
        ("calls.json", "\"native\": true", "\"native\": false", "xdp.native", Level::Fail),
        ("calls.json", "\"zero_copy\"\n", "\"copy\"\n", "xdp.zero_copy", Level::Fail),
        (
            "sys/devices/system/cpu/cpu2/cpufreq/scaling_governor",
            "performance",
            "powersave",
            "cpu.governor",
            Level::Warn,
        ),
        ("sys/bus/pci/devices/0000:17:00.0/numa_node", "0", "-1", "numa.nic", Level::Ok),
        ("proc/irq/121/effective_affinity_list", "0", "2", "irq.map", Level::Warn),
        ("sys/class/net/ens1f0/napi_defer_hard_irqs", "0", "2", "irq.deferred", Level::Warn),
        ("sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages", "512", "127", "memory.huge_pages", Level::Warn),
        ("proc/sys/kernel/io_uring_disabled", "0", "2", "kernel.io_uring", Level::Warn),
        (
            "calls.json",
            "\"format\": 1,",
            "\"format\": 1, \"quotas\": {\"cpu_percent\": 100},",
            "cpu.quota",
            Level::Warn,
        ),
        ("proc/self/status", "list:\t0-7", "list:\t0-4", "cpu.allowed", Level::Fail),
    ] {
        let mut files = files("ice");
        let text = files.get_mut(file).unwrap_or_else(|| panic!("no {file}"));
        assert!(text.contains(from), "{file}: {text}");
        *text = text.replace(from, to);
        let ids: BTreeSet<(String, Level)> =
            levels(&files).into_iter().filter(|(_, level)| *level != Level::Ok).collect();
        let wanted = if level == Level::Ok { BTreeSet::new() } else { BTreeSet::from([(id.to_owned(), level)]) };
        assert_eq!(ids, wanted, "{file}: {from:?} -> {to:?}");
    }
    let mut generic = files("ice");
    let config = generic.get_mut("sluice.toml").expect("a configuration");
    *config = config.replace("mode = \"native\"", "mode = \"generic\"");
    let calls = generic.get_mut("calls.json").expect("calls");
    let gro = "\"rx-gro\": {\n        \"on\": false";
    assert!(calls.contains(gro), "{calls}");
    *calls = calls.replace(gro, "\"rx-gro\": {\n        \"on\": true");
    assert!(levels(&generic).contains(&("frame.gro".to_owned(), Level::Warn)));
}

#[test]
fn an_old_version_only_warns_and_the_advice_fits_the_distribution() {
    for (release, advice) in [("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", "grubby"), ("ID=ubuntu", "update-grub")]
    {
        let mut files = files("ice");
        files.insert("etc/os-release".into(), release.into());
        files.insert("proc/sys/kernel/osrelease".into(), "4.18.0-553.el8_10.x86_64".into());
        files.insert("sys/devices/system/cpu/isolated".into(), String::new());
        let output = doctor(&["--from", lay_out(&files).path().to_str().expect("UTF-8")]);
        let text = told(&output);
        assert!(output.status.success() && text.contains("warn  kernel.version") && text.contains(advice), "{text}");
    }
}

#[test]
fn trials_decide_and_not_the_number_of_the_kernel() {
    const RHEL: &str = "5.14.0-503.40.1.el9_5.x86_64";
    for (release, trial, driver, mtu, id, level, seen) in [
        (RHEL, Some(true), "ice", 9000, "kernel.version", "ok", RHEL),
        (RHEL, Some(true), "ice", 9000, "xdp.mtu", "ok", "up to 3 buffers"),
        (RHEL, Some(true), "ice", 3200, "xdp.mtu", "ok", "up to 2 buffers"),
        (RHEL, Some(false), "ice", 9000, "xdp.mtu", "fail", "this kernel refuses them"),
        (RHEL, Some(false), "ice", 3200, "xdp.mtu", "fail", "runs XDP programs up to MTU 3046"),
        (RHEL, None, "ice", 9000, "xdp.mtu", "warn", "only root can test"),
        ("6.6.0", None, "ice", 9000, "xdp.mtu", "ok", "up to 3 buffers"),
        ("5.10.0", None, "igc", 1500, "xdp.zero_copy", "warn", "unknown whether igc"),
        ("6.1.0", None, "igb", 1500, "xdp.zero_copy", "fail", "it needs 6.14"),
        ("5.4.0", None, "ice", 1500, "xdp.known_bad", "fail", "receives nothing"),
    ] {
        let mut files = files("ice");
        let mut calls: Value = serde_json::from_str(&files["calls.json"]).expect("JSON");
        calls["multi_buffer"] = trial.into();
        for interface in calls["interfaces"].as_object_mut().expect("interfaces").values_mut() {
            interface["Ok"]["link"]["mtu"] = mtu.into();
            let told = &mut interface["Ok"]["told"];
            told["driver"]["Ok"]["name"] = driver.into();
            told["xdp"] = serde_json::json!({"Err": "absent"});
            told["trial"] = Value::Null;
        }
        files.insert("calls.json".into(), calls.to_string());
        files.insert("proc/sys/kernel/osrelease".into(), release.into());
        let report = as_json(&doctor(&["--json", "--from", lay_out(&files).path().to_str().expect("UTF-8")]));
        let found = report["findings"].as_array().expect("findings").iter().find(|one| one["id"] == id).expect(id);
        assert!(found["level"] == level && found["seen"].to_string().contains(seen), "{release}, {trial:?}: {found}");
    }
}

#[test]
fn a_missing_driver_feature_is_reported_with_its_remedy() {
    let findings = |changes: &[(&str, &str, &str)]| {
        let mut files = files("ice");
        for (file, from, to) in changes {
            let text = files.get_mut(*file).expect("a file of the capture");
            assert!(text.contains(from), "{file}: {from}");
            *text = text.replace(from, to);
        }
        let root = lay_out(&files);
        let (config, calls) = loaded(root.path());
        let tree = HostSnapshot::captured(root.path(), calls.denied.iter().cloned());
        judge(&read(&tree, &calls, &HostRequests::of(Some(&config))), Some(&config), "CONFIG", false)
    };
    let found = findings(&[("calls.json", "\"native\": true", "\"native\": false")]);
    let native = found.iter().find(|finding| finding.id == "xdp.native").expect("judged");
    assert!(native.advice.contains("/lib/firmware/intel/ice/ddp"), "{native:?}");
    // Several buffers a frame, but not in zero-copy mode.
    let jumbo = [("calls.json", "\"mtu\": 1500", "\"mtu\": 9000"), ("calls.json", "_max\": 18", "_max\": 1")];
    let prefer = ("sluice.toml", "zero_copy = \"require\"", "zero_copy = \"prefer\"");
    for (changes, level) in [(jumbo.to_vec(), Level::Fail), ([&jumbo[..], &[prefer]].concat(), Level::Warn)] {
        let found = findings(&changes);
        let mtu = found.iter().find(|finding| finding.id == "xdp.mtu").expect("judged");
        assert!(mtu.level == level && mtu.command == "ip link set dev ens1f0 mtu 3046", "{mtu:?}");
    }
}

#[test]
fn the_frames_follow_the_driver_of_the_captured_host() {
    let required = "zero_copy = \"require\"";
    let small = "zero_copy = \"require\"\nframe_bytes = 2048";
    for (driver, mtu, keys, level, seen, remedy) in [
        ("ice", 1500, required, Level::Ok, "one buffer of 2048 bytes", ""),
        ("igb", 1500, required, Level::Ok, "one buffer of 4096 bytes", ""),
        ("idpf", 1500, required, Level::Ok, "one buffer of 4096 bytes", ""),
        ("igc", 1500, small, Level::Fail, "above 1024 bytes (igc_configure_rx_ring)", "set frame_bytes = 4096"),
        ("idpf", 1500, small, Level::Warn, "unknown whether idpf then cuts", "remove frame_bytes"),
        ("igb", 3046, required, Level::Warn, "while the NIC's timestamps are on", "mtu 3034"),
        ("igc", 1800, required, Level::Fail, "igc runs XDP programs up to MTU 1500", "mtu 1500"),
        ("idpf", 3200, required, Level::Warn, "unknown whether idpf gives such frames", "mtu 1500"),
    ] {
        let mut files = files("ice");
        let calls = files.get_mut("calls.json").expect("calls");
        *calls = calls.replace("\"name\": \"ice\"", &format!("\"name\": \"{driver}\""));
        *calls = calls.replace("\"mtu\": 1500", &format!("\"mtu\": {mtu}"));
        let config = files.get_mut("sluice.toml").expect("a configuration");
        *config = config.replace(required, keys);
        let root = lay_out(&files);
        let (config, calls) = loaded(root.path());
        let tree = HostSnapshot::captured(root.path(), calls.denied.iter().cloned());
        let found = judge(&read(&tree, &calls, &HostRequests::of(Some(&config))), Some(&config), "CONFIG", false);
        let one = found.iter().find(|finding| finding.id == "xdp.mtu").expect("judged");
        let next = format!("{}{}", one.command, one.advice);
        assert!(one.level == level && one.seen.contains(seen) && next.contains(remedy), "{driver}, {mtu}: {one:?}");
    }
}

#[test]
fn frames_get_huge_pages_from_the_hosts_setting_or_from_reserved_ones() {
    const GENERAL: &str = "sys/kernel/mm/transparent_hugepage/shmem_enabled";
    const OF_SIZE: &str = "sys/kernel/mm/transparent_hugepage/hugepages-2048kB/shmem_enabled";

    for (general, of_size, huge_pages, free_pages, remedy) in [
        ("within_size", "inherit", false, 0, None),
        ("within_size", "inherit", true, 0, None),
        ("always", "inherit", false, 0, None),
        ("never", "within_size", false, 0, None),
        ("never", "inherit", true, 512, None),
        ("never", "inherit", true, 0, Some("vm.nr_hugepages")),
        ("never", "inherit", false, 512, Some(GENERAL)),
        ("advise", "inherit", false, 0, Some(GENERAL)),
        ("deny", "within_size", false, 0, Some(GENERAL)),
        ("within_size", "never", false, 0, Some(OF_SIZE)),
    ] {
        let mut files = files("ice");
        let config = files.get_mut("sluice.toml").expect("a configuration");
        *config = config.replace("huge_pages = true", &format!("huge_pages = {huge_pages}"));
        files.insert(GENERAL.into(), format!("[{general}]"));
        files.insert(OF_SIZE.into(), format!("[{of_size}]"));
        files.insert("sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages".into(), free_pages.to_string());

        let root = lay_out(&files);
        let report = as_json(&doctor(&["--from", root.path().to_str().expect("UTF-8"), "--json"]));
        let findings = report["findings"].as_array().expect("a list");
        let own = Vec::from_iter(findings.iter().filter(|finding| finding["id"] == "memory.huge_pages"));

        let case = format!("{general}, {of_size}, huge_pages = {huge_pages}, {free_pages} free: {own:?}");
        let [finding] = own[..] else { panic!("{case}") };
        assert_eq!(finding["level"], if remedy.is_some() { "warn" } else { "ok" }, "{case}");
        assert!(finding["command"].as_str().unwrap_or_default().contains(remedy.unwrap_or_default()), "{case}");
    }
}

#[test]
fn a_wrong_clock_of_a_nic_fails_only_if_it_is_used() {
    let level = |stamp: &str| {
        let mut files = files("mlx5");
        let config = files.get_mut("sluice.toml").expect("a configuration");
        *config = config.replacen("[[interface]]\n", &format!("[[interface]]\nstamp = \"{stamp}\"\n"), 1);
        levels(&files).into_iter().filter(|(id, _)| id == "clock.nic_tick").map(|(_, level)| level).min()
    };
    assert_eq!((level("hardware"), level("software")), (Some(Level::Fail), Some(Level::Ok)));
}

#[test]
fn a_limit_by_count_alone_gives_no_warning_about_disk_space() {
    let mut files = files("virtio_net");
    let config = files.get_mut("sluice.toml").expect("a configuration");
    *config = config.replace("retention_bytes = \"10GB\"", "retention = 5000\nsegment_bytes = \"64MiB\"");
    let root = lay_out(&files);
    let text = told(&doctor(&["--from", root.path().to_str().expect("UTF-8")]));
    let line = text.lines().find(|line| line.contains("disk.space ledger.serve")).expect("judged");
    let wanted = "ok    disk.space ledger.serve: 858 MiB free of 55.9 GiB; the limit is retention = 5000 ledgers; retention_bytes is not set";
    assert_eq!(line.trim(), wanted);
}

#[test]
fn an_unreadable_value_is_reported_and_not_ok() {
    let root = lay_out(&files("virtio_net"));
    let found = as_json(&doctor(&["--from", root.path().to_str().expect("UTF-8"), "--json"]));
    let findings = found["findings"].as_array().expect("findings");
    let unread: Vec<&Value> = findings.iter().filter(|finding| finding["needs_root"] == true).collect();
    let ids: Vec<&str> = unread.iter().filter_map(|finding| finding["id"].as_str()).collect();
    assert_eq!(ids, ["irq.irqbalance", "kernel.unprivileged_bpf"]);
    for finding in unread {
        assert_eq!(finding["level"], "warn");
        assert!(finding["seen"].as_str().is_some_and(|seen| seen.contains("only root can read it")), "{finding}");
    }
}

/// Programs that a command may begin with.
const PROGRAMS: &str = "apt bpftool cat chronyc df dmesg echo ethtool findmnt for ip journalctl lspci modinfo mount phc2sys \
                        sluice sluice-tune sudo swapoff sysctl systemctl timedatectl ulimit";

#[test]
fn only_real_commands_are_listed_as_commands() {
    for name in HOSTS {
        let root = lay_out(&files(name));
        let (config, calls) = loaded(root.path());
        let tree = HostSnapshot::captured(root.path(), calls.denied.iter().cloned());
        let host = read(&tree, &calls, &HostRequests::of(Some(&config)));
        for finding in judge(&host, Some(&config), "/etc/sluice/sluice.toml", false) {
            let (command, advice) = (&finding.command, &finding.advice);
            if finding.level == Level::Ok {
                assert_eq!((command.as_str(), advice.as_str()), ("", ""), "{finding:?}");
                continue;
            }
            assert!(command.is_empty() != advice.is_empty(), "one of both: {finding:?}");
            let program = command.split_whitespace().next();
            assert!(
                program.is_none_or(|program| PROGRAMS.split(' ').any(|known| known == program)),
                "{command:?} is no command"
            );
            assert!(!command.contains("CONFIG") && !advice.contains("CONFIG"), "{finding:?}");
        }
    }
    // What is to be changed in the configuration names its file.
    let mut files = files("ice");
    let config = files.get_mut("sluice.toml").expect("a configuration");
    *config = config.replacen("cpu = ", "cpu = 1", 1);
    let root = lay_out(&files);
    let path = root.path().join("sluice.toml");
    let path = path.to_str().expect("UTF-8");
    let found = as_json(&doctor(&["--from", root.path().to_str().expect("UTF-8"), path, "--json"]));
    let findings = found["findings"].as_array().expect("findings");
    let absent = findings.iter().find(|finding| finding["id"] == "cpu.allowed").expect("a CPU that is not there");
    let advice = absent["advice"].as_str().expect("text");
    assert!(advice.starts_with(&format!("in {path}: set cpu to an online CPU in [[core]] \"")), "{absent}");
    assert_eq!(absent["command"], "");
}

#[test]
fn each_clock_rule_reports_a_clock_that_does_not_answer() {
    let mut files = files("ice");
    let calls = files.get_mut("calls.json").expect("calls");
    let begin = calls.find("\"wall\": {").expect("the clock");
    let end = begin + calls[begin..].find("\n }").expect("its end") + 3;
    calls.replace_range(begin..end, "\"wall\": {\"Err\": \"denied\"}");
    let levels = levels(&files);
    for id in ["clock.discipline", "clock.tai_offset", "clock.leap"] {
        assert!(levels.contains(&(id.to_owned(), Level::Warn)), "{id}: {levels:?}");
    }
}

#[test]
fn every_report_is_in_the_table_with_rules_that_exist() {
    const REPORTS: &str = include_str!("../../doctor/README.md");
    let ids: BTreeSet<&str> = rules().map(|rule| rule.id).collect();
    for report in 1..=70 {
        assert!(REPORTS.contains(&format!("\n| {report} | ")), "report {report} is not in the table");
    }
    for (line, cell) in REPORTS
        .lines()
        .filter(|line| line.starts_with("| "))
        .flat_map(|line| line.split('`').skip(1).step_by(2).map(move |cell| (line, cell)))
    {
        let (topic, _) = cell.split_once('.').unwrap_or(("", ""));
        let names_a_rule = rules().any(|rule| rule.topic() == topic) && !cell.contains([' ', '/', '=']);
        assert!(!names_a_rule || ids.contains(cell), "{cell} is no rule: {line}");
    }
}

#[test]
fn a_captured_host_gives_the_same_report_as_the_live_host() {
    let to = tempfile::tempdir().expect("a folder");
    let to = to.path().join("capture");
    let to = to.to_str().expect("UTF-8");
    let live = doctor(&["--capture", to, "--json"]);
    assert!(matches!(live.status.code(), Some(0 | 1)), "{}", String::from_utf8_lossy(&live.stderr));
    assert_eq!(as_json(&live), as_json(&doctor(&["--from", to, "--json"])));
    let again = doctor(&["--capture", to]);
    assert_eq!(again.status.code(), Some(2), "it would mix two hosts");
}

#[test]
fn usage_errors_and_findings_have_different_exit_codes() {
    for args in [
        &["--from", "/no-such-folder"][..],
        &["/no-such-file.toml"],
        &["--from", "/", "--capture", "/"],
        &["--from", "/", "--trial-bind"],
        &["--nonsense"],
    ] {
        assert_eq!(doctor(args).status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn an_unprivileged_user_gets_all_readable_findings() {
    let mut command = if crate::support::may_change_user() {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups", env!("CARGO_BIN_EXE_sluice")]);
        command
    } else {
        Command::new(env!("CARGO_BIN_EXE_sluice"))
    };
    let output = Process::run(command.args(["doctor", "--json"]).current_dir("/").stdin(Stdio::null()));
    if matches!(output.status.code(), Some(126 | 127)) {
        return crate::support::skip("the binary lies where only root can run it", false);
    }
    let found = as_json(&output);
    assert!(matches!(output.status.code(), Some(0 | 1)), "{found}");
    let findings = found["findings"].as_array().expect("findings");
    assert!(findings.len() > 10, "{found}");
}

/// What may be done to a file of a capture.
#[derive(Clone, Debug)]
enum Harm {
    Cut(usize),
    Put(String),
    Take,
    Deny,
}

fn harm() -> impl Strategy<Value = Harm> {
    let words =
        ["", "-1", "99999999999999999999", "0-99999", "4,,-", "\u{fffd}", "[", "max", "0x10", "\n\n: : :", "\0"];
    prop_oneof![
        (0_usize..200).prop_map(Harm::Cut),
        proptest::sample::select(words.to_vec()).prop_map(|word| Harm::Put(word.to_owned())),
        "\\PC{0,40}".prop_map(Harm::Put),
        Just(Harm::Take),
        Just(Harm::Deny),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn garbled_captures_are_judged_without_a_panic(
        host in proptest::sample::select(&HOSTS[..]),
        harms in proptest::collection::vec((any::<proptest::sample::Index>(), harm()), 1..40),
    ) {
        let mut files = files(host);
        let names: Vec<String> = files.keys().filter(|name| name.contains('/')).cloned().collect();
        let mut denied = Vec::new();
        for (index, harm) in harms {
            let name = index.get(&names);
            let Some(text) = files.get_mut(name) else { continue };
            match harm {
                Harm::Cut(at) => *text = text.chars().take(at).collect(),
                Harm::Put(word) => *text = word,
                Harm::Take => drop(files.remove(name)),
                Harm::Deny => denied.push(name.clone()),
            }
        }
        let root = lay_out(&files);
        let (config, calls) = loaded(root.path());
        let host = read(&HostSnapshot::captured(root.path(), denied), &calls, &HostRequests::of(Some(&config)));
        for config in [Some(&config), None] {
            let findings = judge(&host, config, "CONFIG", false);
            prop_assert!(!text(&findings).is_empty());
            prop_assert!(findings.iter().all(|finding| !finding.needs_root || finding.level == Level::Warn));
        }
    }

    #[test]
    fn garbled_calls_are_refused_or_judged(
        host in proptest::sample::select(&HOSTS[..]),
        numbers in proptest::collection::vec((any::<proptest::sample::Index>(), "-?[0-9]{1,10}"), 1..30),
        cut in proptest::option::of(any::<proptest::sample::Index>()),
    ) {
        let mut files = files(host);
        let calls = files["calls.json"].clone();
        // Numbers in place of numbers: what is left is still the calls' shape.
        let places: Vec<usize> = calls.match_indices(|c: char| c.is_ascii_digit()).map(|(at, _)| at).collect();
        let mut chosen: BTreeMap<usize, String> = BTreeMap::new();
        for (index, number) in numbers {
            chosen.insert(*index.get(&places), number);
        }
        let mut text = calls.clone();
        for (at, number) in chosen.iter().rev() {
            text.replace_range(*at..at + 1, number);
        }
        if let Some(cut) = cut {
            text.truncate(cut.index(text.len()));
        }
        files.insert("calls.json".into(), text);
        let root = lay_out(&files);
        let config = config::load(&root.path().join("sluice.toml")).expect("a configuration");
        if let Ok(calls) = SyscallData::load(root.path()) {
            let host = read(&HostSnapshot::captured(root.path(), []), &calls, &HostRequests::of(Some(&config)));
            prop_assert!(!judge(&host, Some(&config), "CONFIG", false).is_empty());
        }
    }
}
