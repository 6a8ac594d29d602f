//! One table of situations for `check --here`, `doctor` and `run`. If `run` refuses, both others fail. If the doctor fails, `check`
//! at least warns.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use crate::support::answers::Outcome::{Refused, Risky, Starts};
use crate::support::answers::{Answers, Outcome};
use crate::support::command::{sluice, sluice_in, text};
use crate::support::ring::mirrors::tcp_address;
use crate::support::{Process, control, skip};

/// A feed from a file, in a store. Further keys are those of the store.
const STORE: &str = "[[feed]]\nname = \"f\"\nprotocol = \"iex-tp\"\ncore = \"a\"\nstore = \"m\"\n\
                     [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"feed.pcapng\"\ncore = \"a\"\n\
                     [[store]]\nname = \"m\"\ncore = \"a\"\npath = \"disk/store\"\nsegment = \"64MiB\"\n";
/// A ledger server. Further keys are its own.
const LEDGERS: &str = "[ledger.serve]\ncore = \"a\"\ndata_dir = \"disk/ledgers\"\nsegment_bytes = \"16MiB\"\n";

/// A folder with a capture file, an empty folder `disk`, and the configuration.
fn folder_with(jobs: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).expect("sets");
    std::fs::create_dir(folder.path().join("disk")).expect("makes");
    let generate = ["feed", "generate", "--protocol", "deep", "--messages", "200", "--out", "feed.pcapng"];
    assert!(sluice_in(folder.path(), &generate).status.success());
    let path = folder.path().join("sluice.toml");
    let config = control("listen = '127.0.0.1:0'") + &format!("[[core]]\nname = \"a\"\ncpu = 0\n{jobs}");
    std::fs::write(&path, config).expect("writes");
    (folder, path)
}

fn hold<const N: usize>(situations: [(&str, String, &str, Outcome); N]) {
    for (name, jobs, before, outcome) in situations {
        let (_folder, path) = folder_with(&jobs);
        Answers::of(before, &path).agree(name, outcome);
    }
}

#[test]
#[ignore = "slow"]
fn the_three_commands_agree_for_every_user() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback");
    let used = listener.local_addr().expect("bound");
    let ledgers = |keys: &str| format!("{LEDGERS}listen = \"127.0.0.1:0\"\n{keys}");
    let pipe = |command: &str| ledgers(&format!("source = \"pipe\"\npipe_cmd = \"{command}\"\n"));
    let ring = |keys: &str| STORE.replace("store = \"m\"\n", &format!("store = \"m\"\n{keys}\n"));
    hold([
        ("a store", STORE.into(), "exec", Starts),
        ("a ledger server", ledgers("synthetic_size = \"64KiB\"\n"), "exec", Starts),
        ("a used port", format!("{LEDGERS}listen = \"{used}\"\n"), "exec", Refused("ledger.serve: listen")),
        ("a missing key", ledgers("tokens = \"none\"\n"), "exec", Refused("tokens")),
        ("a missing program", pipe("/no/such/node --out 3"), "exec", Refused("pipe_cmd")),
        ("a file in the way", STORE.into(), "touch disk/store; exec", Refused("not a directory")),
        ("a locked store", STORE.into(), "mkdir -p disk/store; exec flock -o disk/store", Refused("uses")),
        (
            "a missing CPU",
            STORE.replace("\"a\"", "\"b\"") + "[[core]]\nname = \"b\"\ncpu = 1000\n",
            "exec",
            Refused("cpu"),
        ),
        ("a missing NUMA node", ring("publish = \"disk/r\"\npublish_numa_node = 700"), "exec", Refused("NUMA")),
        ("few descriptors", STORE.into(), "exec prlimit --nofile=8", Refused("descriptors")),
        ("a limit above the disk", format!("{STORE}retain = \"900TiB\"\n"), "exec", Risky("retain")),
    ]);
}

#[test]
#[ignore = "slow"]
fn the_three_commands_agree_about_mounts_and_other_users() {
    let may_mount = std::process::Command::new("unshare").args(["--mount", "true"]).status();
    if !nix::unistd::geteuid().is_root() || !may_mount.is_ok_and(|status| status.success()) {
        return skip("only root can mount a file system and change the user", false);
    }
    let in_mounts = |commands: &str| format!("exec unshare --mount sh -euc '{commands}; exec \"$@\"' sh");
    let mounted = |options: &str| in_mounts(&format!("mount -t tmpfs -o {options} none disk"));
    let read_only = in_mounts("mount -t tmpfs none disk; mkdir disk/store; mount -o remount,ro disk");
    let ring = STORE.replace("store = \"m\"\n", "store = \"m\"\npublish = \"disk/r\"\npublish_arena = \"256MiB\"\n");
    let nobody = format!("{STORE}[process]\nuser = \"nobody\"\n");
    hold([
        ("room for one segment", STORE.into(), &mounted("size=100M"), Risky("two segments need 28 MiB more")),
        ("no room for the ring", ring, &mounted("size=200M"), Refused("publish")),
        ("a read-only disk", STORE.into(), &read_only, Refused("read-only")),
        ("another user's store", STORE.into(), "install -d -o nobody -m 750 disk/store; exec", Refused("process.user")),
        ("its own store", nobody.clone(), "chmod 644 feed.pcapng; install -d -o nobody disk/store; exec", Starts),
        ("a file of root", nobody, "chmod 600 feed.pcapng; exec", Refused("may not read")),
    ]);
}

/// The one exception: the doctor can run beside a capture.
#[test]
fn a_running_sluice_is_only_a_warning_of_the_doctor() {
    let folder = tempfile::tempdir().expect("a folder");
    let jobs = format!("{LEDGERS}listen = \"{}\"\nsynthetic_size = \"64KiB\"\n", tcp_address());
    let (_other, path) = folder_with(&jobs.replace("disk", &folder.path().to_string_lossy()));
    let path = path.to_string_lossy();
    let mut running = Process::sluice(&["run", &path]);
    running.logs("running; stop with");
    let report = text(&sluice(&["doctor", &path]).stdout);
    assert!(report.starts_with("judged: a start by hand, as user "), "{report}");
    let holder = format!("process {} (sluice", running.id());
    assert!(report.lines().any(|line| line.starts_with("  warn  run.start") && line.contains(&holder)), "{report}");
    assert!(!report.contains("FAIL  run.start"), "{report}");
    assert_eq!(sluice(&["check", "--here", &path]).status.code(), Some(2));
    assert_eq!(running.terminate(), Some(0));
}
