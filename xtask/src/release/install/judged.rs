//! Compares the answers of `check --here` and `doctor` with the start that systemd then makes. Root and the user sluice both ask.
//! systemd answers only root here, because the system has no D-Bus. So the user sluice reads the unit's files.

use super::Checks;
use super::root::Root;
use crate::shell;

const CONFIG: &str = "/etc/sluice/sluice.toml";
const DROP_IN: &str = "/etc/systemd/system/sluice.service.d/90-judged.conf";
const INTERFACES: [&str; 2] = ["judged0", "judged1"];

const CORE: &str = "[[core]]\nname = \"a\"\ncpu = 0\n";
/// Further keys are those of the ledger server.
const LEDGERS: &str = "[ledger.serve]\ncore = \"a\"\nsegment_bytes = \"16MiB\"\n";
/// Further keys are those of the store. Some hosts let a container lock only 8 MiB.
const CAPTURE: &str = "\
[[interface]]\nname = \"judged0\"\ncores = [\"a\"]\nring = 64\n\
[[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"a\"\nlink = 64\nstore = \"main\"\n\
publish = \"/run/sluice/judged\"\npublish_arena = \"4MiB\"\n\
[[feed.side]]\nname = \"A\"\ninterface = \"judged0\"\ngroups = [\"239.1.1.1:9000\"]\n\
[[store]]\nname = \"main\"\ncore = \"a\"\nblock = \"128KiB\"\nblocks_in_flight = 4\nsegment = \"1MiB\"\nretain = \"8MiB\"\n";

/// Removes all that a situation has made.
const CLEAN: &str = "\
systemctl stop sluice
systemctl reset-failed sluice || true
rm -rf /var/lib/sluice /run/sluice /srv/judged /run/user/judged /tmp/judged /etc/sluice/judged.tokens";

#[derive(Clone, Copy)]
enum Start {
    Works,
    /// The line of both commands contains this.
    Fails(&'static str),
    /// The setting has an effect only on some hosts. If the start fails, the line contains this.
    Depends(&'static str),
}
use Start::{Depends, Fails, Works};

struct Situation {
    name: &'static str,
    jobs: &'static str,
    keys: &'static str,
    drop_in: &'static str,
    /// Shell commands. `tokens FILE` writes a file of root with mode 0640.
    prepare: &'static str,
    start: Start,
}

const fn ledgers(name: &'static str, keys: &'static str, start: Start) -> Situation {
    Situation { name, jobs: LEDGERS, keys, drop_in: "", prepare: "", start }
}

const fn capture(name: &'static str, keys: &'static str, start: Start) -> Situation {
    Situation { jobs: CAPTURE, ..ledgers(name, keys, start) }
}

impl Situation {
    const fn with(self, drop_in: &'static str) -> Situation {
        Situation { drop_in, ..self }
    }

    const fn after(self, prepare: &'static str) -> Situation {
        Situation { prepare, ..self }
    }
}

const OWN: &str = "path = \"main\"";
const DISK: &str = "path = \"/srv/judged/main\"";
const TOKENS: &str = "tokens = \"/etc/sluice/judged.tokens\"";
const LOW_PORT: &str = "listen = \"127.0.0.1:462\"";
const SITUATIONS: &[Situation] = &[
    capture("a capture with a relative store and a ring", OWN, Works),
    capture("a store of root", OWN, Fails("chown -R sluice /var/lib/sluice/main"))
        .after("install -d -o sluice -g sluice /var/lib/sluice; mkdir /var/lib/sluice/main"),
    capture("a state directory that systemd gives to the user", OWN, Works).after("mkdir -p /var/lib/sluice/main"),
    capture("a disk without ReadWritePaths", DISK, Fails("ProtectSystem=strict")).after("install -d -o sluice /srv/judged"),
    capture("a disk with ReadWritePaths", DISK, Works)
        .with("ReadWritePaths=/srv/judged")
        .after("install -d -o sluice /srv/judged"),
    capture("a disk of root", DISK, Fails("install -d -o sluice")).with("ReadWritePaths=/srv/judged").after("mkdir /srv/judged"),
    capture("a missing disk", OWN, Fails("ReadWritePaths")).with("ReadWritePaths=/srv/judged"),
    capture("a capture without capabilities", OWN, Fails("CAP_BPF")).with("CapabilityBoundingSet="),
    capture("a capture without AF_XDP", OWN, Fails("AF_XDP")).with("RestrictAddressFamilies=~AF_XDP"),
    capture("little locked memory", OWN, Fails("may lock only")).with("LimitMEMLOCK=64K"),
    ledgers("a variable of the unit", "data_dir = \"$STATE_DIRECTORY/$NAME\"", Works).with("Environment=NAME=x"),
    ledgers("another working directory", "", Fails("/srv/judged/sluice-data"))
        .with("WorkingDirectory=/srv/judged")
        .after("install -d -o sluice /srv/judged"),
    ledgers("a configuration of root", "", Fails("its configuration")).after("chgrp root /etc/sluice/sluice.toml"),
    ledgers("tokens of root", TOKENS, Fails("sudo chown sluice /etc/sluice/judged.tokens")).after("tokens /etc/sluice/judged.tokens"),
    ledgers("tokens with an ACL for another user", TOKENS, Fails("judged.tokens"))
        .after("tokens /etc/sluice/judged.tokens; echo 'a+ /etc/sluice/judged.tokens - - - - u:nobody:r' | systemd-tmpfiles --create -"),
    ledgers("tokens with an ACL for the user", TOKENS, Works)
        .after("tokens /etc/sluice/judged.tokens; echo 'a+ /etc/sluice/judged.tokens - - - - u:sluice:r' | systemd-tmpfiles --create -"),
    ledgers("tokens in the directory of a user", "tokens = \"/run/user/judged\"", Fails("ProtectHome=yes"))
        .after("mkdir -p /run/user; tokens /run/user/judged; chgrp sluice /run/user/judged"),
    ledgers("tokens in /tmp", "tokens = \"/tmp/judged\"", Fails("PrivateTmp=yes"))
        .after("tokens /tmp/judged; chgrp sluice /tmp/judged"),
    ledgers("a program of root", "source = \"pipe\"\npipe_cmd = \"/srv/judged 600\"", Fails("may not run"))
        .after("install -m 700 /bin/sleep /srv/judged"),
    ledgers("a low port", LOW_PORT, Depends("CAP_NET_BIND_SERVICE")),
    ledgers("a low port with its capability", LOW_PORT, Works)
        .with("CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE"),
    ledgers("few descriptors", "", Fails("may have only 8")).with("LimitNOFILE=8"),
    ledgers("another CPUAffinity", "", Works).with("CPUAffinity=1"),
    ledgers("other AllowedCPUs", "", Depends("may run on 1")).with("AllowedCPUs=1"),
];

/// Runs all situations, and then restores the configuration and the data of the stopped service.
pub fn run(root: &Root, checks: &mut Checks) -> Result<(), String> {
    let [captured, other] = INTERFACES;
    shell::run(shell::command("ip").args(["link", "add", captured, "type", "veth", "peer", "name", other]))?;
    for interface in INTERFACES {
        shell::run(shell::command("ip").args(["link", "set", interface, "up"]))?;
    }
    root.shell(&format!(
        "systemctl stop sluice; mv {CONFIG} /run/judged.toml; mv /var/lib/sluice /var/lib/judged; mkdir -p $(dirname {DROP_IN})"
    ))?;
    // Each situation begins with a clean system, so one failure need not hide the others.
    let hold = |situation: &Situation| {
        checks.hold(&format!("check and doctor foresee the start: {}", situation.name), foresee(root, situation)).err()
    };
    let failures: Vec<String> = SITUATIONS.iter().filter_map(hold).collect();
    if !failures.is_empty() {
        return Err(failures.join("\n"));
    }
    checks.hold("check and doctor judge a start by hand for the caller", by_hand(root))?;
    root.shell(&format!(
        "{CLEAN}\nrm {DROP_IN}; systemctl daemon-reload; mv /run/judged.toml {CONFIG}; mv /var/lib/judged /var/lib/sluice"
    ))?;
    shell::run(shell::command("ip").args(["link", "delete", captured]))
}

fn prepare(root: &Root, Situation { jobs, keys, drop_in, prepare, .. }: &Situation) -> Result<(), String> {
    root.shell(&format!(
        "{CLEAN}
         tokens() {{ echo 0123456789abcdef0123 >$1; chmod 640 $1; }}
         printf '%s\\n' '{CORE}{jobs}{keys}' | install -m 640 -g sluice /dev/stdin {CONFIG}
         printf '%s\\n' '[Service]' Restart=no '{drop_in}' >{DROP_IN}
         systemctl daemon-reload
         {prepare}"
    ))
}

/// Asks before the first start. If it works, also asks while the service runs, and after its stop.
fn foresee(root: &Root, situation: &Situation) -> Result<(), String> {
    prepare(root, situation)?;
    let before = answers(root, "")?;
    let works = root.shell("systemctl start sluice").is_ok();
    let part = match situation.start {
        Depends(_) | Works if works => None,
        Works => return root.shell("systemctl status sluice"),
        Fails(part) | Depends(part) => Some(part),
    };
    if part.is_some() {
        // A program of a source fails after the start.
        root.shell("eventually 'systemctl is-failed sluice'")?;
        return before.iter().try_for_each(|answer| answer.is(part));
    }
    let running = answers(root, "")?;
    root.shell("systemctl is-active sluice; systemctl stop sluice")?;
    [before, running, answers(root, "")?].iter().flatten().try_for_each(|answer| answer.is(None))
}

/// Root cannot use the store of the service, and gets no advice to take it. A sluice that runs by hand stops the service.
fn by_hand(root: &Root) -> Result<(), String> {
    prepare(root, &ledgers("", "data_dir = \"/var/lib/sluice/judged\"", Works))?;
    root.shell("systemctl start sluice; systemctl stop sluice")?;
    let [check, doctor, own_check, own_doctor] = answers(root, "--as caller")?;
    [check, doctor].iter().try_for_each(|answer| answer.is(Some("set user = \"sluice\"")))?;
    [own_check, own_doctor].iter().try_for_each(|answer| answer.is(None))?;
    root.shell(&format!(
        "status=0; sluice run {CONFIG} --for 1s || status=$?; test $status = 4
         systemd-run --unit=by-hand --uid=sluice --service-type=notify sluice run {CONFIG}"
    ))?;
    let beside = answers(root, "");
    root.shell("if systemctl start sluice; then exit 1; fi; systemctl stop by-hand")?;
    beside?.iter().try_for_each(|answer| answer.is(Some("already uses these")))
}

struct Answer {
    command: String,
    code: Option<i32>,
    text: String,
}

/// `check --here` and `doctor` of root, then those of the user sluice.
fn answers(root: &Root, flags: &str) -> Result<[Answer; 4], String> {
    let ask = |user: &str, words: &str| {
        let command = format!("{user}sluice {words} {CONFIG} {flags}");
        let output = root.command(&[], &["/bin/sh", "-c", &format!("{command} 2>&1")]).output();
        let output = output.map_err(|error| format!("{command}: {error}"))?;
        Ok::<_, String>(Answer {
            command,
            code: output.status.code(),
            text: String::from_utf8_lossy(&output.stdout).into(),
        })
    };
    let own = "runuser -u sluice -- ";
    Ok([ask("", "check --here")?, ask("", "doctor")?, ask(own, "check --here")?, ask(own, "doctor")?])
}

impl Answer {
    /// Checks that the command fails with `part`, or passes if there is none.
    fn is(&self, part: Option<&str>) -> Result<(), String> {
        let Answer { command, code, text } = self;
        // The user sluice cannot judge a configuration that it may not read.
        let is_unread = part == Some("its configuration") && command.starts_with("runuser");
        let judged = match (command.contains("--as caller"), command.starts_with("runuser")) {
            (true, _) => "judged: a start by hand",
            (false, true) => "judged: the start by sluice.service",
            (false, false) => "judged: the start by sluice.service, as user sluice",
        };
        // The doctor can also fail for the host of the test.
        let is_of_host = |line: &str| ["clock.source", "disk.file_system"].iter().any(|rule| line.contains(rule));
        let failures: Vec<&str> = text.lines().filter(|line| line.starts_with("  FAIL")).collect();
        let is_right = match part {
            _ if is_unread => *code == Some(2),
            Some(part) => matches!(code, Some(1 | 2)) && text.contains(part) && text.starts_with(judged),
            None => {
                let passes = *code == Some(i32::from(!failures.is_empty())) && failures.into_iter().all(is_of_host);
                passes && text.starts_with(judged)
            }
        };
        match is_right && !text.contains("chown root") && !text.contains("chown -R root") {
            true => Ok(()),
            false => Err(format!(
                "\"{command}\" must {}, but ended with {code:?}:\n{text}",
                part.map_or("pass".into(), |part| format!("fail with \"{part}\""))
            )),
        }
    }
}
