//! One capture in a guest, under the unit of the package: sides A and B on the two NICs of a driver.

use std::net::SocketAddrV4;
use std::path::Path;
use std::time::{Duration, Instant};

use super::guest::{Driver, Guest};
use super::traffic::{self, Exchange, Frame, Messages};
use super::trials::require;
use crate::shell;

pub const CONFIG: &str = "/etc/sluice/sluice.toml";
pub const STORE: &str = "/var/lib/sluice/main";
const READ_LOG: &str =
    "journalctl --sync; journalctl --unit=sluice --output=cat --since=@$(cut -c -17 /run/configured)";

/// Frames that each queue holds. The guest must clear every locked page, so the default would cost seconds in each start.
pub const RING: usize = 1_024;
/// Buffers of 2 KiB that one side fills before the test waits for the guest. They fit into one ring, so a slow host loses nothing.
const BATCH_BUFFERS: usize = 950;
/// Time limit for a counter that does not grow.
const STILL_MAX: Duration = Duration::from_secs(60);

/// Health reasons that the pauses and the cables of the tests cause, or that the table shows as the mode.
const HARMLESS: [&str; 4] = ["sides_silent", "side_silent", "core_slow", "generic_path"];

/// What differs between captures.
#[derive(Clone, Copy)]
pub struct Setup<'a> {
    pub mtu: usize,
    /// More lines for the core, for each interface, for each side, and for the store.
    pub core: &'a str,
    pub interface: &'a str,
    pub side: &'a str,
    pub store: &'a str,
    /// Groups besides those of [`Exchange`].
    pub groups: &'a [SocketAddrV4],
    /// The feed has a part on each CPU.
    pub has_parts: bool,
    /// The interface of a single side, in place of the two NICs.
    pub only: Option<&'a str>,
}

impl Default for Setup<'_> {
    fn default() -> Self {
        Setup { mtu: 1_500, core: "", interface: "", side: "", store: "", groups: &[], has_parts: false, only: None }
    }
}

/// The service of a guest, and the messages that it must store.
pub struct Service<'a> {
    pub guest: &'a mut Guest,
    pub driver: Driver,
    /// The program on this host. It plays the frames, and reads the copy of the store.
    sluice: &'a Path,
    pub exchange: Exchange,
    sent: Messages,
    /// Frames that the running process must have received.
    pub frames: u64,
}

impl<'a> Service<'a> {
    pub fn new(guest: &'a mut Guest, driver: Driver, sluice: &'a Path) -> Service<'a> {
        Service { guest, driver, sluice, exchange: Exchange::default(), sent: Messages::new(), frames: 0 }
    }

    /// Runs a command in the guest for each of the two NICs, which it has as `$nic`.
    pub fn each_nic(&mut self, command: &str) -> Result<String, String> {
        self.guest.run(&format!("for nic in {}; do {command}; done", self.driver.nics().join(" ")))
    }

    /// Stops the service, deletes its store and its log, and writes the configuration.
    pub fn configure(&mut self, setup: Setup<'_>) -> Result<(), String> {
        let Setup { mtu, core, interface, side, store, groups, has_parts, only } = setup;
        let nics = only.map_or(self.driver.nics().into(), |name| vec![name.to_string()]);
        let groups: Vec<String> = [&Exchange::groups(), groups].concat().iter().map(ToString::to_string).collect();
        // The two NICs have their cores in opposite order.
        let (second_core, store_core, feed_cores, queue_cores) = match has_parts {
            true => (
                "[[core]]\nname = \"more\"\ncpu = 0\n",
                "",
                r#"cores = ["all", "more"]"#,
                [r#"["all", "more"]"#, r#"["more", "all"]"#],
            ),
            false => ("", r#"core = "all""#, r#"core = "all""#, [r#"["all"]"#; 2]),
        };
        // The time limits are long, because a busy host stops the guest for seconds.
        let mut config = format!(
            "[control]\ndrain = \"20s\"\nstall = \"25s\"\n[[core]]\nname = \"all\"\ncpu = 1\n{core}\n{second_core}\
             [[store]]\nname = \"main\"\npath = \"{STORE}\"\n{store_core}\nsegment = \"32MiB\"\nflush = \"200ms\"\n{store}\n\
             [[feed]]\nname = \"iex\"\nprotocol = \"iex-tp\"\n{feed_cores}\nstore = \"main\"\nlink = {RING}\n\
             hold = \"5s\"\nside_timeout = \"5min\"\n"
        );
        for (name, nic) in ["A", "B"].iter().zip(&nics) {
            config +=
                &format!("[[feed.side]]\nname = \"{name}\"\ninterface = \"{nic}\"\ngroups = {groups:?}\n{side}\n");
        }
        for (nic, cores) in nics.iter().zip(queue_cores) {
            config += &format!("[[interface]]\nname = \"{nic}\"\ncores = {cores}\nring = {RING}\n{interface}\n");
        }
        (self.exchange, self.sent) = Default::default();
        self.guest.run(&format!(
            "systemctl stop sluice; systemctl reset-failed; rm -rf {STORE}; date +%s.%N >/run/configured
             install -m 640 -g sluice /dev/stdin {CONFIG} <<'END'\n{config}END"
        ))?;
        if self.driver == Driver::Vmxnet3 {
            // An earlier XDP program has switched LRO off. Then the driver announces no number of buffers for a frame
            // (`vmxnet3_setup_driver_shared`), and the emulated NIC reports frames above 3 KiB as errors.
            self.guest.until("! ip link | grep prog/xdp")?;
            self.each_nic("ethtool -K $nic lro off; ethtool -K $nic lro on")?;
        }
        self.each_nic(&format!("ip link set $nic mtu {mtu}")).map(drop)
    }

    /// Starts the service. If it refuses, returns its log, and ends systemd's further tries.
    pub fn refusal(&mut self) -> Result<Option<String>, String> {
        if self.guest.attempt("systemctl start sluice")?.0 == 0 {
            return self.started().map(|()| None);
        }
        self.guest.run("systemctl stop sluice")?;
        self.log().map(Some)
    }

    pub fn start(&mut self, setup: Setup<'_>) -> Result<(), String> {
        self.configure(setup)?;
        self.refusal()?.map_or(Ok(()), |_| Err("the service does not start".into()))
    }

    /// Starts the configured service after `sluice-tune apply`. Its frames must then lie on huge pages, with none reserved.
    pub fn start_on_huge_pages(&mut self) -> Result<(), String> {
        // The guest's cached files can fill its memory. With this setting the kernel makes room for a huge page.
        let defrag = "/sys/kernel/mm/transparent_hugepage/defrag";
        self.guest.run(&format!("sluice-tune apply; echo always >{defrag}"))?;
        let refusal = self.refusal();
        self.guest.run(&format!("sluice-tune undo; echo madvise >{defrag}"))?;
        require(refusal?.is_none(), "the service does not start")?;

        // A queue's frames are one shared mapping of /dev/zero. Only its end, of less than 2 MiB, may have small pages.
        let sums = self.guest.run(
            r#"awk '/^[0-9a-f]+-/ { is_frames = /dev.zero/ }
                    is_frames && /^Size:/ { whole += $2 - $2 % 2048 }
                    is_frames && /^ShmemPmdMapped:/ { huge += $2 }
                    END { print huge + 0, whole + 0 }' /proc/$(systemctl show --value -p MainPID sluice)/smaps"#,
        )?;
        let (huge_kib, whole_kib) = sums.trim().split_once(' ').unwrap_or_default();
        let is_complete = huge_kib == whole_kib && whole_kib.parse().is_ok_and(|kib: u64| kib > 0);
        require(is_complete, format!("{huge_kib} of {whole_kib} KiB of the frames are on huge pages"))
    }

    /// Waits until a new process is ready, and until both links are up. Attaching the XDP program resets some NICs.
    pub fn started(&mut self) -> Result<(), String> {
        self.frames = 0;
        self.guest.until("systemctl is-active sluice")?;
        self.links_up()
    }

    pub fn links_up(&mut self) -> Result<(), String> {
        let carriers = self.driver.nics().map(|nic| format!("[ $(</sys/class/net/{nic}/carrier) = 1 ]"));
        self.guest.until(&carriers.join("; ")).map(drop)
    }

    /// The service's log since [`Service::configure`].
    pub fn log(&mut self) -> Result<String, String> {
        self.guest.run(READ_LOG)
    }

    /// Waits until that log has this text.
    pub fn logs(&mut self, text: &str) -> Result<(), String> {
        self.guest.until(&format!("{READ_LOG} | grep --fixed-strings '{text}'")).map(drop)
    }

    /// Sends the frames on both sides, each with its own losses.
    pub fn send(&mut self, frames: &[Frame]) -> Result<(), String> {
        self.expect(frames)?;
        let buffers = frames.iter().map(|frame| frame.len().div_ceil(2_048)).max().unwrap_or(1);
        frames.chunks(BATCH_BUFFERS / buffers).try_for_each(|batch| {
            let [a, b] = traffic::lossy_sides(batch);
            self.play([&a, &b]).and_then(|()| self.received())
        })
    }

    /// Sends some generated frames up to `mtu` on both sides.
    pub fn send_some(&mut self, mtu: usize) -> Result<(), String> {
        let frames = self.exchange.some(mtu);
        self.send(&frames)
    }

    /// Sends some generated frames on one cable: 0 is that of side A.
    pub fn send_on(&mut self, side: usize) -> Result<(), String> {
        let frames = self.exchange.some(1_500);
        self.expect(&frames)?;
        self.play([0, 1].map(|cable| if cable == side { &frames[..] } else { &[] }))?;
        self.received()
    }

    /// Notes that the store must get the messages of these frames.
    pub fn expect(&mut self, frames: &[Frame]) -> Result<(), String> {
        traffic::add_messages(frames, &mut self.sent)
    }

    /// Puts frames on the cables of side A and side B.
    pub fn play(&mut self, sides: [&[Frame]; 2]) -> Result<(), String> {
        let mut play = shell::command(self.sluice);
        play.args(["feed", "play", "--rate", "20k"]);
        for (frames, nic) in sides.into_iter().zip(self.driver.nics()).filter(|(frames, _)| !frames.is_empty()) {
            let file = self.guest.folder().join(format!("{nic}.pcap"));
            traffic::write(&file, frames)?;
            play.arg(file).args(["--interface", &nic]);
            self.frames += frames.len() as u64;
        }
        shell::quiet(&mut play)
    }

    /// Waits until the process has every frame that was played.
    pub fn received(&mut self) -> Result<(), String> {
        self.reaches("sluice_capture_frames_total", self.frames)
    }

    /// Waits until the sum of a metric is `wanted`.
    pub fn reaches(&mut self, metric: &str, wanted: u64) -> Result<(), String> {
        let (mut last, mut since) = (0, Instant::now());
        loop {
            let sum = self.metric(metric)?.iter().map(|(_, value)| value).sum();
            if sum == wanted {
                return Ok(());
            } else if sum > wanted || since.elapsed() > STILL_MAX {
                return Err(format!("{metric} is {sum}, but must be {wanted}"));
            } else if sum != last {
                (last, since) = (sum, Instant::now());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Waits for lines of `/metrics` that begin with this pattern of grep.
    pub fn metric_lines(&mut self, pattern: &str) -> Result<String, String> {
        self.guest.until(&format!(
            "exec 4<>/dev/tcp/127.0.0.1/9480
             printf 'GET /metrics HTTP/1.1\\r\\nHost: 127.0.0.1\\r\\nConnection: close\\r\\n\\r\\n' >&4
             grep '^{pattern}' <&4"
        ))
    }

    /// The name with its labels, and the value, of each series of a metric. `name` is a pattern for grep.
    pub fn metric(&mut self, name: &str) -> Result<Vec<(String, u64)>, String> {
        let lines = self.metric_lines(&format!("{name}[{{ ]"))?;
        let series = |line: &str| {
            let (labels, value) = line.rsplit_once(' ')?;
            Some((labels.to_string(), value.parse::<f64>().ok()? as u64))
        };
        lines.lines().map(|line| series(line).ok_or_else(|| format!("this is no metric: {line}"))).collect()
    }

    /// The present health reasons, without those that every test has.
    pub fn faults(&mut self) -> Result<Vec<String>, String> {
        let reasons = self.metric("sluice_health_reasons")?.into_iter().filter(|(_, count)| *count > 0);
        let reasons = reasons.filter_map(|(labels, _)| Some(labels.split('"').nth(1)?.to_string()));
        Ok(reasons.filter(|reason| !HARMLESS.contains(&reason.as_str())).collect())
    }

    /// The mode as the kernel reports it. Returns an error if sluice reports another one.
    pub fn mode(&mut self) -> Result<&'static str, String> {
        let links = self.each_nic("ip link show $nic")?;
        let sockets = self.guest.run("ss --xdp --extended")?;
        let count = |word: &str| sockets.matches(word).count();
        let (xdp, zero_copy, mode) = match (links.contains("xdpgeneric"), count("zc:0"), count("zc:1")) {
            _ if links.matches("prog/xdp").count() != 2 => return Err(format!("a NIC has no XDP program:\n{links}")),
            (true, ..) => ("generic", 0, "generic"),
            (false, 0, 2..) => ("native", 1, ZERO_COPY),
            (false, 2.., 0) => ("native", 0, "copy"),
            // Debian's Linux 5.10 and 6.1 have no xsk_diag, so they list no sockets. None of these drivers has zero-copy there.
            (false, 0, 0) if ["5.10.", "6.1."].iter().any(|old| self.guest.kernel.starts_with(old)) => {
                ("native", 0, "copy")
            }
            _ => return Err(format!("the sockets have no common mode:\n{sockets}")),
        };
        let reported = self.metric("sluice_capture_zero_copy")?;
        match reported.iter().all(|(labels, value)| labels.contains(xdp) && *value == zero_copy) {
            true => Ok(mode),
            false => Err(format!("the kernel reports \"{mode}\", but sluice reports {reported:?}")),
        }
    }

    /// Stops the service, and compares its store with the sent messages. Returns their number.
    pub fn finish(&mut self) -> Result<usize, String> {
        self.finish_with(&[])
    }

    /// The same for a service whose health must have exactly these reasons.
    pub fn finish_with(&mut self, reasons: &[&str]) -> Result<usize, String> {
        let faults = self.faults()?;
        self.guest.run("systemctl stop sluice; [ $(systemctl show --value -p ExecMainStatus sluice) = 0 ]")?;
        let store = self.guest.fetch(STORE)?;
        shell::quiet(shell::command(self.sluice).args(["store", "verify"]).arg(&store))?;
        // The sent messages can have gaps themselves.
        let query = ["store", "query", "--format=jsonl", "--partial"];
        let records = shell::output(shell::command(self.sluice).args(query).arg(&store))?;
        traffic::compare(&records, &self.sent)?;
        match faults == reasons {
            true => Ok(self.sent.len()),
            false => Err(format!("the store is complete, but the health has the reasons {faults:?}")),
        }
    }

    /// Messages sent so far.
    pub fn messages(&self) -> u64 {
        self.sent.len() as u64
    }
}

/// The mode in which the NIC writes into sluice's memory.
pub const ZERO_COPY: &str = "zero-copy";
