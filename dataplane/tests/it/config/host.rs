//! `check` finds the problems of a host that would end `run`: rings and files of other users, used ports and directories, missing
//! space and permissions.

use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use sluice::internal::ring::{RingProducer, RingSettings};

use crate::support::command::{SLUICE, sluice, text};
use crate::support::ring::mirrors::{Shm, Source, Tick};
use crate::support::{Process, control, skip};

/// A folder that every user may enter, with a configuration of one feed from a file.
struct Setup {
    folder: tempfile::TempDir,
    publish: Shm,
}

impl Setup {
    fn new() -> Setup {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).expect("sets");
        let made = sluice(&[
            "feed",
            "generate",
            "--protocol",
            "deep",
            "--messages",
            "200",
            "--out",
            &folder.path().join("feed.pcapng").to_string_lossy(),
        ]);
        assert!(made.status.success(), "{}", text(&made.stderr));
        let setup = Setup { folder, publish: Shm::new("published") };
        std::fs::set_permissions(setup.at("feed.pcapng"), std::fs::Permissions::from_mode(0o644)).expect("sets");
        setup
    }

    fn at(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes the configuration; `feed` are further keys of its feed, `more` further sections.
    fn write(&self, feed: &str, more: &str) -> String {
        let control = if more.contains("[control]") { String::new() } else { control("listen = '127.0.0.1:0'") };
        let config = format!(
            "[[core]]\nname = \"a\"\ncpu = 0\n[[feed]]\nname = \"f\"\nprotocol = \"iex-tp\"\ncore = \"a\"\n{feed}\n\
             [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"{}\"\ncore = \"a\"\n{more}\n{control}",
            self.at("feed.pcapng").display()
        );
        std::fs::write(self.at("sluice.toml"), config).expect("writes");
        self.at("sluice.toml").to_string_lossy().into_owned()
    }
}

/// The lines that `check` says of this host. The file itself is right.
fn here(path: &str) -> Vec<String> {
    let checked = sluice(&["check", path]);
    let told = text(&checked.stdout);
    assert_eq!(checked.status.code(), Some(0), "{told}");
    let lines: Vec<String> = told.lines().filter_map(|line| line.strip_prefix("here: ")).map(String::from).collect();
    let strict = sluice(&["check", path, "--here"]).status.code();
    assert_eq!(strict, Some(if lines.is_empty() { 0 } else { 2 }), "{told}");
    lines
}

#[test]
fn a_ring_that_another_user_left_is_found_by_check_with_its_owner() {
    if !crate::support::may_change_user() {
        return skip("only root with capabilities can leave a ring to another user", false);
    }
    let setup = Setup::new();
    let settings = RingSettings { capacity: 64, keep: true, ..RingSettings::default() };
    let made = RingProducer::<Tick>::create(&setup.publish, &settings).expect("makes it");
    let feed = format!("publish = \"{}\"\npublish_arena = \"1MiB\"", setup.publish.text());
    let path = setup.write(&feed, "[process]\nuser = \"nobody\"\n");
    // Its writer is alive: that is what is in the way.
    let told = here(&path);
    assert!(told.len() == 1 && told[0].contains("feed \"f\": publish") && told[0].contains("process"), "{told:?}");
    drop(made);
    let told = here(&path);
    assert_eq!(told.len(), 1, "{told:?}");
    let ring = setup.publish.text();
    for part in [
        "feed \"f\": publish: is",
        "an old file of user root",
        "user nobody may not replace it",
        &format!("sudo rm {ring}"),
    ] {
        assert!(told[0].contains(part), "{part}: {told:?}");
    }
    let run = sluice(&["run", &path, "--for", "1s"]);
    assert_eq!((run.status.code(), text(&run.stderr)), (Some(4), format!("sluice: {}\n", told[0])), "the same words");
    std::fs::remove_file(&*setup.publish).expect("as it says");
    assert_eq!(here(&path), [""; 0]);
    let run = sluice(&["run", &path, "--for", "1s"]);
    assert_eq!(run.status.code(), Some(0), "{}", text(&run.stderr));
}

#[test]
fn addresses_that_are_in_use_or_are_not_this_hosts_are_found() {
    let setup = Setup::new();
    let listener = TcpListener::bind("127.0.0.1:0").expect("the loopback");
    let address = listener.local_addr().expect("bound");
    let path = setup.write("", &control(&format!("listen = '{address}'")));
    let told = here(&path);
    let own = format!("process {} (", std::process::id());
    assert!(told.len() == 1 && told[0].contains("control: listen: is") && told[0].contains(&own), "{told:?}");
    let run = sluice(&["run", &path, "--for", "1s"]);
    assert_eq!(run.status.code(), Some(4), "{}", text(&run.stderr));
    drop(listener);
    assert_eq!(here(&path), [""; 0]);
    let datagrams = UdpSocket::bind("127.0.0.1:0").expect("the loopback");
    let port = datagrams.local_addr().expect("bound").port();
    let serve = |bind: &str| {
        let ring = setup.publish.text();
        format!("[[ring.serve]]\nname = \"s\"\ncore = \"a\"\nring = \"{ring}\"\nbind = \"{bind}\"\nudp = {port}\n")
    };
    let told = here(&setup.write("", &serve("127.0.0.1:0")));
    assert!(told.len() == 1 && told[0].contains("ring.serve \"s\": udp"), "{told:?}");
    drop(datagrams);
    let absent =
        serve("127.0.0.1:0") + "multicast = \"239.255.0.1:7401\"\ninterface = \"192.0.2.1\"\ninsecure = true\n";
    let told = here(&setup.write("", &absent));
    assert!(told.len() == 1 && told[0].contains("ring.serve \"s\": interface: is \"192.0.2.1\""), "{told:?}");
    // A documentation address (RFC 5737): no host has it.
    let told = here(&setup.write("", &(serve("192.0.2.1:0") + "insecure = true\n")));
    assert!(
        told.iter().any(|line| line.contains("ring.serve \"s\": bind") && line.contains("\"ip address\"")),
        "{told:?}"
    );
}

/// A running appliance holds all that its file names: that is one line, not one for each.
#[test]
fn an_appliance_that_runs_with_the_same_file_is_one_line() {
    let setup = Setup::new();
    let port = crate::support::ring::mirrors::tcp_address();
    let control = control(&format!("listen = '{port}'"));
    let ledger = format!(
        "[ledger.serve]\ncore = \"a\"\nlisten = \"127.0.0.1:0\"\ndata_dir = \"{}\"\nsynthetic_size = \"64KiB\"\n{control}",
        setup.at("ledgers").display()
    );
    let feed = format!("publish = \"{}\"\npublish_arena = \"1MiB\"", setup.publish.text());
    let path = setup.write(&feed, &ledger);
    let mut running = Process::sluice(&["run", &path]);
    running.logs("running; stop with");
    let told = here(&path);
    let own = format!("process {} (sluice", running.id());
    assert!(told.len() == 1 && told[0].contains(&own), "{told:?}");
    for key in ["control: listen", "ledger.serve: data_dir", "feed \"f\": publish"] {
        assert!(told[0].contains(key), "{key}: {told:?}");
    }
    assert_eq!(running.terminate(), Some(0));
    assert_eq!(here(&path), [""; 0]);
}

#[test]
fn files_that_the_user_to_be_may_not_read_are_found() {
    if !crate::support::may_change_user() {
        return skip("only root with capabilities becomes another user", false);
    }
    let setup = Setup::new();
    std::fs::write(setup.at("key"), "0123456789abcdef\n").expect("writes");
    std::fs::set_permissions(setup.at("key"), std::fs::Permissions::from_mode(0o600)).expect("sets");
    let more = format!(
        "[process]\nuser = \"nobody\"\n[[ring.serve]]\nname = \"s\"\ncore = \"a\"\nring = \"{}\"\nbind = \"127.0.0.1:0\"\nkey_file = \"{}\"\n",
        setup.publish.text(),
        setup.at("key").display()
    );
    let path = setup.write("", &more);
    let told = here(&path);
    assert_eq!(told.len(), 1, "{told:?}");
    for part in [
        "ring.serve \"s\": key_file",
        "user nobody (process.user) may not read",
        "belongs to user root, mode 600",
        "sudo chown nobody",
    ] {
        assert!(told[0].contains(part), "{part}: {told:?}");
    }
    let run = sluice(&["run", &path, "--for", "1s"]);
    assert_eq!((run.status.code(), text(&run.stderr)), (Some(4), format!("sluice: {}\n", told[0])));
}

#[test]
fn rings_that_shared_memory_has_no_room_for_are_found() {
    let setup = Setup::new();
    let ring = setup.at("ring").display().to_string();
    let path = setup.write(&format!("publish = \"{ring}\"\npublish_arena = \"1TiB\""), "");
    let told = here(&path);
    assert!(told.iter().any(|line| line.contains("feed \"f\": publish: needs 1 TiB in")), "{told:?}");
    // The reported size: 64 MiB of room, 68 MiB of ring.
    let small = setup.at("small");
    std::fs::create_dir(&small).expect("makes");
    let path = setup.write(&format!("publish = \"{}/ring\"\npublish_arena = \"64MiB\"", small.display()), "");
    let script = format!("mount -t tmpfs -o size=64M none '{}' && '{SLUICE}' check '{path}'", small.display());
    let checked = Command::new("unshare").args(["--mount", "sh", "-c", &script]).output();
    let Some(checked) = checked.ok().filter(|output| output.status.success()) else {
        return skip("no file system can be mounted here", false);
    };
    let told = text(&checked.stdout);
    assert!(told.contains("needs 68 MiB in") && told.contains("has 64 MiB free of 64 MiB"), "{told}");
    assert!(told.contains("sudo mount -o remount,size=68M"), "{told}");
}

#[test]
fn a_default_ring_grows_as_far_as_it_fits_twice() {
    let setup = Setup::new();
    let folder = setup.at("memory").display().to_string();
    std::fs::create_dir(&folder).expect("makes");

    // MiB of the file system, those that another file takes, and the feed's keys.
    for (size, taken, keys, expected) in [
        (1024, 0, "", "1048576 records, arena 64MiB"),
        (1024, 0, "publish_arena = \"256MiB\"", "1048576 records, arena 256MiB"),
        (1024, 0, "publish_arena = \"1MiB\"", "65536 records, arena 1MiB"),
        (1024, 0, "publish_capacity = 65536", "65536 records, arena 64MiB"),
        (200, 0, "", "524288 records, arena 64MiB"),
        (200, 10, "", "262144 records, arena 64MiB"),
        (100, 0, "", "65536 records, arena 64MiB"),
        (64, 0, "", "131072 records, arena 16MiB"),
    ] {
        let path = setup.write(&format!("publish = \"{folder}/ring\"\n{keys}"), "");
        let mount =
            format!("mount -t tmpfs -o size={size}M none '{folder}' && head -c {taken}M /dev/zero >'{folder}/other'");
        let script = format!("{mount} && echo mounted && '{SLUICE}' check --explain '{path}'");
        let output = Command::new("unshare").args(["--mount", "sh", "-c", &script]).output();
        let Some(output) = output.ok().filter(|output| output.stdout.starts_with(b"mounted")) else {
            return skip("no file system can be mounted here", false);
        };
        assert!(text(&output.stdout).contains(expected), "{expected}: {output:?}");
    }
}

/// An administrator ran it as root. A store ignores such files; the ledger archive cannot start with them.
#[test]
fn files_that_another_user_left_in_a_directory_are_found() {
    if !crate::support::may_change_user() {
        return skip("only root with capabilities can leave files to another user", false);
    }
    let setup = Setup::new();
    let nobody = nix::unistd::User::from_name("nobody").expect("asks").expect("every host has it").uid.as_raw();
    for directory in ["store", "data", "data/ledgers"] {
        std::fs::create_dir(setup.at(directory)).expect("makes");
        std::os::unix::fs::chown(setup.at(directory), Some(nobody), None).expect("gives");
    }
    let more = format!(
        "[process]\nuser = \"nobody\"\n[[core]]\nname = \"b\"\ncpu = 1\n[[store]]\nname = \"m\"\ncore = \"b\"\npath = \"{}\"\nsegment = \"8MiB\"\n\
         [ledger.serve]\ncore = \"a\"\nlisten = \"127.0.0.1:0\"\ndata_dir = \"{}\"\n",
        setup.at("store").display(),
        setup.at("data").display()
    );
    let path = setup.write("store = \"m\"", &more);
    let of_files =
        |lines: Vec<String>| lines.into_iter().filter(|line| line.contains("has 1 file")).collect::<Vec<_>>();
    assert_eq!(of_files(here(&path)), [""; 0]);
    std::fs::write(setup.at("store/0000000001-00000001.tri.partial"), "").expect("writes");
    let told = text(&sluice(&["check", &path]).stdout);
    assert!(told.contains("warning: config store \"m\": path: ") && told.contains("\"sudo chown -R nobody "), "{told}");
    std::fs::write(setup.at("data/ledgers/segment-0000000001.ledgers"), "").expect("writes");
    let segment = setup.at("data/ledgers/segment-0000000001.ledgers");
    let config = std::fs::read_to_string(&path).expect("reads");
    let own = setup.at("own.toml").display().to_string();
    std::fs::write(&own, config.replace("user = \"nobody\"", "")).expect("writes");
    std::os::unix::fs::chown(&segment, Some(nobody), None).expect("gives");
    assert_eq!(of_files(here(&own)), [""; 0], "root opens it while it starts");
    std::os::unix::fs::chown(&segment, Some(0), None).expect("gives");
    let told = of_files(here(&path));
    assert!(
        told.len() == 1 && told[0].contains("ledger.serve: data_dir: ") && told[0].contains("belongs to user root"),
        "{told:?}"
    );
}

/// `check` and `doctor` report the same need of memory and descriptors.
#[test]
fn check_and_doctor_have_the_same_sums() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("sluice.toml");
    let Some(data) = crate::support::data() else { return };
    let config = std::fs::read_to_string(data.join("reported/operator/doctor-and-check-disagree.toml"))
        .expect("the configuration")
        .replace("cap0", "lo")
        .replace("/tmp/repro-store", &folder.path().join("store").display().to_string());
    std::fs::write(&path, config).expect("writes");
    let path = path.to_string_lossy();
    let json = |arguments: &[&str]| -> Value {
        let output = sluice(arguments);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {}", text(&output.stderr)))
    };
    let (checked, found) = (json(&["check", &path, "--json"]), json(&["doctor", &path, "--json"]));
    let seen = |id: &str| {
        let findings = found["findings"].as_array().expect("findings");
        let finding = findings.iter().find(|finding| finding["id"] == id).unwrap_or_else(|| panic!("{id}: {found}"));
        finding["seen"].as_str().expect("text").to_string()
    };
    let size = |key: &str| sluice::internal::units::size_text(checked[key].as_u64().expect("a number"));
    let told = text(&sluice(&["check", &path]).stdout);
    assert!(told.contains(&format!("{} of it locked", size("locked_bytes"))), "{told}");
    assert!(seen("memory.memlock").starts_with(&format!("sluice locks {}", size("locked_bytes"))), "{found}");
    assert!(seen("memory.room").contains(&format!("{} before the first packet", size("start_bytes"))), "{found}");
    assert!(seen("limits.nofile").contains(&format!("at most {}", checked["descriptors_max"])), "{found}");
}

/// A reader that is there first waits for its writer, and then for the next one.
#[test]
fn a_following_reader_waits_for_its_writer() {
    let ring = Shm::new("late");
    let mut tail = Process::sluice(&["ring", "tail", ring.text(), "--follow", "--count", "7"]);
    tail.logs("waiting for a writer to make the ring");
    let mut source = Source::create(&ring, 64, 1);
    source.push(4, 0);
    let records =
        |tail: &Process| tail.printed().lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit())).count();
    tail.until("the first writer's records", |tail| (records(tail) == 4).then_some(()));
    drop(source);
    let mut source = Source::create(&ring, 64, 2);
    source.push(3, 0);
    assert_eq!(tail.wait().code(), Some(0));
    assert_eq!(records(&tail), 7);
    drop(source);
    let absent = sluice(&["ring", "tail", ring.text()]);
    assert_eq!(absent.status.code(), Some(4), "without --follow nothing is waited for");
    assert!(!Path::new(ring.text()).exists());
}
