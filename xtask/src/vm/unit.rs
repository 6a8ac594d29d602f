//! Trials of the systemd unit. They need a kernel of their own, to raise hard limits, to run out of memory, and to set
//! `core_pattern`.

use super::hosts::{between, reason};
use super::service::{CONFIG, STORE, Service, Setup};
use super::trials::{contains, require};

const DROP_IN: &str = "/run/systemd/system/sluice.service.d/trial.conf";

/// The soft and the hard value of each limit that the unit sets, as in /proc/PID/limits.
const LIMITS: [&str; 3] =
    ["Max locked memory unlimited unlimited ", "Max open files 65536 65536 ", "Max core file size 1 1 "];

/// An `on_seal` command. Its first run takes all memory that it can get.
const GROW: &str = "install /dev/stdin /usr/local/bin/grow <<'END'
#!/bin/sh
[ -e /run/sluice/grown ] && exit 0
cat /proc/self/oom_score_adj >/run/sluice/grown
exec tail /dev/zero
END";

/// The kernel pipes each dump to the first handler. As systemd-coredump does, it reads the environment of the crashed process.
/// The second one gets the dump through a socket.
const CATCH_DUMPS: &str = "install /dev/stdin /usr/local/bin/dump <<'END'
#!/bin/sh
cat /proc/$1/environ >>/run/dumped
END
echo 1 >/proc/sys/kernel/core_pipe_limit
systemd-run --unit=dumps systemd-socket-activate --listen=/run/dumps --accept --inetd /bin/sh -c 'cat >>/run/dumped'";
const CORE_PATTERNS: [&str; 2] = ["|/usr/local/bin/dump %P", "@/run/dumps"];

const MOUNT: &str = "mount --bind /srv/disk /mnt/archive";

/// Waits until the process has delivered a segment, and until its health shows no failed delivery.
fn delivered(service: &mut Service<'_>) -> Result<(), String> {
    service.metric_lines("sluice_store_handed_segments_total.* [1-9]")?;
    reason(service, "delivery_failing", false)
}

fn restarts(count: u32) -> String {
    format!("[ $(systemctl show --value -p NRestarts sluice) = {count} ]")
}

pub fn limits(service: &mut Service<'_>) -> Result<String, String> {
    service.start(Setup::default())?;
    let limits = service.guest.run("tr -s ' ' </proc/$(systemctl show --value -p MainPID sluice)/limits")?;
    contains(&limits, &LIMITS).map(|()| "all are set".into())
}

pub fn child_without_memory(service: &mut Service<'_>) -> Result<String, String> {
    between(service, [GROW, "systemctl revert sluice"], |service| {
        service.start(Setup { store: "rotate = \"1s\"\non_seal = [\"/usr/local/bin/grow\"]", ..Setup::default() })?;
        // An emulated guest would need minutes to fill all its memory.
        service.guest.run(
            "used=$(systemctl show --value -p MemoryCurrent sluice)
             systemctl set-property --runtime sluice MemoryMax=$((used + (64 << 20)))",
        )?;

        service.send_some(1_500)?;
        service.logs("grow was ended by signal 9")?;
        service.guest.run("grep -x 1000 /run/sluice/grown")?;
        delivered(service)?;

        service.send_some(1_500)?;
        service.guest.run(&restarts(0))?;
        service.finish().map(|_| "the kernel kills only the command; nothing lost".into())
    })
}

pub fn crash(service: &mut Service<'_>) -> Result<String, String> {
    between(service, [CATCH_DUMPS, "echo core >/proc/sys/kernel/core_pattern; systemctl stop dumps"], |service| {
        service.start(Setup::default())?;
        service.guest.until("[ -S /run/dumps ]")?;

        for (crashes, pattern) in (1..).zip(CORE_PATTERNS) {
            // A limit of 0 stops neither handler, so this proves that they work.
            service.guest.run(&format!("echo '{pattern}' >/proc/sys/kernel/core_pattern"))?;
            service.guest.run("(ulimit -c 0; KEY=marker sh -c 'kill -s ABRT $$') || true")?;
            service.guest.until("grep -aq KEY=marker /run/dumped")?;
            service.guest.run("rm /run/dumped; systemctl kill --kill-whom=main --signal=ABRT sluice")?;
            service.guest.until(&restarts(crashes))?;
            service.started()?;

            let (code, _) = service.guest.attempt("[ -e /run/dumped ]")?;
            require(code != 0, format!("the handler {pattern} has got the dump of the service"))?;
        }
        contains(&service.log()?, &["code=killed, status=6/ABRT"]).map(|()| "no dump".into())
    })
}

pub fn missing_archive(service: &mut Service<'_>) -> Result<String, String> {
    let before = format!("mkdir -p /mnt/archive; install -d -o sluice -g sluice /srv/disk/feed; {MOUNT}");
    between(service, [&before, "systemctl revert sluice; umount --quiet /mnt/archive || true"], |service| {
        service.configure(Setup { store: "rotate = \"1s\"\nupload = \"/mnt/archive/feed\"", ..Setup::default() })?;
        service.guest.run(&format!(
            "advice=$(sluice check --here {CONFIG} || true); line=$(grep -o 'ReadWritePaths=[^\"]*' <<<$advice)
             printf '[Service]\\n%s\\n' $line | install -D -m 644 /dev/stdin {DROP_IN}
             systemctl daemon-reload; systemctl start sluice"
        ))?;
        service.started()?;
        service.send_some(1_500)?;
        delivered(service)?;

        service.guest.run("systemctl stop sluice; umount /mnt/archive; systemctl start sluice")?;
        service.started()?;
        service.send_some(1_500)?;

        service.guest.run(MOUNT)?;
        delivered(service)?;
        service.finish()?;
        service.guest.run(&format!("for file in {STORE}/*.tri; do cmp $file /srv/disk/feed/${{file##*/}}; done"))?;
        Ok("the capture starts, and its uploads continue after the mount; nothing lost".into())
    })
}
