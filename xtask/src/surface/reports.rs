//! Keys of the JSON reports and columns of the CSV files. Runs the program on generated input to get them.
//!
//! Reports that need root are missing: those of `feed play`, and the parts of a status about network interfaces.

use std::collections::BTreeSet;
use std::fs::{read, read_dir, read_to_string, write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Deserializer, Value};

use super::running::{Running, until};
use crate::shell;

/// One process with all jobs. Its input is small, and both ends of the ring are in the same process.
const CONFIG: &str = r#"
[control]
listen = "127.0.0.1:CONTROL"
drain = "1h"
stall = "1h"
[process]
lock_memory = false
[report]
dir = "reports"
[[core]]
name = "all"
cpu = CPU
[[store]]
name = "main"
path = "store"
core = "all"
segment = "4MiB"
block = "128KiB"
blocks_in_flight = 8
direct = false
[[feed]]
name = "deep"
protocol = "iex-tp"
core = "all"
store = "main"
record = "both"
publish = "FOLDER/ring"
publish_arena = "1MiB"
publish_capacity = 4096
[[feed.side]]
name = "A"
source = "file"
file = "sides/a.pcap"
core = "all"
[[feed.side]]
name = "B"
source = "file"
file = "sides/b.pcap"
core = "all"
[[ring.serve]]
name = "out"
core = "all"
ring = "FOLDER/ring"
bind = "127.0.0.1:RING"
[[ring.mirror]]
name = "in"
core = "all"
source = "127.0.0.1:RING"
ring = "FOLDER/copy"
from = "oldest"
[ledger.serve]
core = "all"
listen = "127.0.0.1:LEDGER"
insecure = true # needless here, so that check has a warning
synthetic_size = "4KiB"
synthetic_interval = "20ms"
emit_window = "1ms"
data_dir = "ledgers"
"#;

/// The names in all reports.
pub fn names(binary: &Path) -> Result<BTreeSet<String>, String> {
    let folder = shell::target_folder().join(format!("tmp/surface-{}", std::process::id()));
    shell::empty_folder(&folder)?;
    let mut reports = Reports { binary, folder: folder.clone(), names: BTreeSet::new() };
    let done = reports.files().and_then(|()| reports.appliance()).and_then(|()| reports.rest());
    shell::remove_folder(&folder)?;
    done.map(|()| reports.names)
}

struct Reports<'a> {
    binary: &'a Path,
    folder: PathBuf,
    names: BTreeSet<String>,
}

impl Reports<'_> {
    /// Commands on captures. Their output is the input for the other commands.
    fn files(&mut self) -> Result<(), String> {
        self.json("feed generate", "--protocol deep --messages 2000 --out session.pcapng --json")?;
        self.run("feed split", "session.pcapng --out-dir sides --loss-a 5% --loss-b 5% --delay-b 1ms --duplicate 1%")?;
        self.add("feed split truth.json", &self.bytes("sides/truth.json")?)?;
        self.json("feed gaps", "sides/a.pcap --json")?;
        self.json("feed arbitrate", "sides/a.pcap sides/b.pcap --truth sides/truth.json --json")?;
        self.json("feed replay", "session.pcapng --arbiter --rate 100k --json")?;
        self.json("feed protocols", "--json")?;
        self.json("feed decode", "session.pcapng --format jsonl")?;
        let rows = self.run("feed decode", "session.pcapng")?;
        self.columns("feed decode", &rows);
        Ok(())
    }

    /// Commands on a running process, and its own status. `run --report`, `run --json` and `stat --json` have the same keys.
    fn appliance(&mut self) -> Result<(), String> {
        let [control, ring, ledger] = free_ports()?;
        let config = CONFIG.replace("CPU", &first_cpu()).replace("FOLDER", &self.folder.display().to_string());
        let ports = [("CONTROL", control), ("RING", ring), ("LEDGER", ledger)];
        let config = ports.iter().fold(config, |text, (name, port)| text.replace(name, &port.to_string()));
        write(self.folder.join("run.toml"), config).map_err(|error| format!("run.toml: {error}"))?;
        self.json("check", "run.toml --json")?;
        let run = self.start("run run.toml --report status.json", "run.out")?;
        let status = until("a mirror, and the end of both captures", || {
            let status: Value = serde_json::from_slice(&self.run("stat", "run.toml --json").ok()?).ok()?;
            let some = |place: &str| status.pointer(place).is_some_and(|value| !value.is_null() && *value != false);
            let all = ["/ring/serve/0/sessions/0", "/capture/queues/0/ended", "/ledger/latest"];
            all.into_iter().all(some).then_some(status)
        });
        let status = status.map_err(|error| format!("{error}\n{}", self.text("run.log")))?;
        self.add("run", status.to_string().as_bytes())?;
        self.json("report", "run.toml --json")?;
        self.json("ledger follow", &format!("ws://127.0.0.1:{ledger} --start 1 --end 2 --json"))?;
        self.json("ring tail", "ring --from oldest --count 1500 --json")?;
        let tail = self.start("ring tail ring --follow", "tail.out")?;
        let stat = until("a reader of the ring", || {
            let stat = self.run("ring stat", "ring --json").ok()?;
            serde_json::from_slice::<Value>(&stat).ok()?["readers"][0].is_object().then_some(stat)
        })?;
        self.add("ring stat", &stat)?;
        tail.stop("TERM")?;
        run.stop("INT")?;
        self.add("run", &self.bytes("status.json")?)
    }

    /// Commands on the stored data, and measurements.
    fn rest(&mut self) -> Result<(), String> {
        self.json("store info", "store --json")?;
        self.json("store verify", "store --json")?;
        self.json("store coverage", "store --json")?;
        self.damaged_store()?;
        self.json("store coverage", "damaged --json")?;
        self.json("store info", "damaged --json")?;
        self.json("store verify", "damaged --json")?;
        self.json("store query", "store --limit 9 --format jsonl")?;
        let rows = self.run("store query", "store --limit 1")?;
        self.columns("store query", &rows);
        self.json("store export", "store --out store.csv --json")?;
        self.columns("store export", &self.bytes("store.csv")?);
        self.json("store prune", "store --max-age 1ns --dry-run --json")?;
        self.json("ledger export", "ledgers --out dump --end 2 --json")?;
        self.json("ledger gaps", "dump --json")?;
        self.json("ledger import", "dump --data-dir import --network-passphrase test --opaque --json")?;
        self.json("ledger reset", "import --json")?;
        self.json("ring play", "store played --rate 1m --arena 1MiB --partial --json")?;
        self.json("ledger bench", "--count 3 --synthetic-size 4096 --gate p99=1h --csv bench.csv --json")?;
        self.columns("ledger bench", &self.bytes("bench.csv")?);
        self.json("ring stress", "--mirror tcp --rate 1000 --seconds 1 --json")?;
        let [port, ..] = free_ports()?;
        let source = format!("ring stress source stress --listen 127.0.0.1:{port} --rate 1000 --seconds 1 --json");
        let source = self.start(&source, "source.out")?;
        self.json("ring stress reader", &format!("stress --source 127.0.0.1:{port} --json"))?;
        source.wait()?;
        self.add("ring stress source", &self.bytes("source.out")?)?;
        self.json("doctor", "--json")
    }

    /// A copy of the store with an incomplete last segment.
    fn damaged_store(&self) -> Result<(), String> {
        let from = self.folder.join("store");
        let to = self.folder.join("damaged");
        let failed = |error| format!("a damaged copy of the store: {error}");
        std::fs::create_dir(&to).map_err(failed)?;
        for entry in read_dir(from).map_err(failed)? {
            let file = entry.map_err(failed)?;
            let bytes = read(file.path()).map_err(failed)?;
            write(to.join(file.file_name()), &bytes[..bytes.len() / 2]).map_err(failed)?;
        }
        Ok(())
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new(self.binary);
        command.args(args.split(' ')).current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    fn start(&self, args: &str, output: &str) -> Result<Running, String> {
        Running::start(self.command(args), &self.folder.join(output))
    }

    /// Returns the output of a command. Ignores the exit code: it is 3 for damaged input, and a busy host can miss a target.
    fn run(&self, name: &str, args: &str) -> Result<Vec<u8>, String> {
        let args = format!("{name} {args}");
        let output = self.command(&args).output().map_err(|error| format!("sluice {args}: {error}"))?;
        match output.stdout.is_empty() && !output.status.success() {
            true => Err(format!("\"sluice {args}\" failed: {}", String::from_utf8_lossy(&output.stderr))),
            false => Ok(output.stdout),
        }
    }

    /// Runs a command and adds the keys of its output.
    fn json(&mut self, name: &str, args: &str) -> Result<(), String> {
        let printed = self.run(name, args)?;
        self.add(name, &printed)
    }

    /// Adds the keys of one JSON object, or of one on each line.
    fn add(&mut self, name: &str, text: &[u8]) -> Result<(), String> {
        let mut paths = BTreeSet::new();
        for value in Deserializer::from_slice(text).into_iter::<Value>() {
            super::json::add_paths(
                &value.map_err(|error| format!("the JSON of \"sluice {name}\": {error}"))?,
                "",
                &mut paths,
            );
        }
        if paths.is_empty() {
            return Err(format!("the JSON of \"sluice {name}\" has no keys"));
        }
        self.names.extend(paths.iter().map(|path| format!("json sluice {name} {path}")));
        Ok(())
    }

    /// Adds the columns of a CSV file.
    fn columns(&mut self, name: &str, text: &[u8]) {
        let text = String::from_utf8_lossy(text);
        let columns = text.lines().next().unwrap_or_default().split(',');
        self.names.extend(columns.map(|column| format!("csv sluice {name} {column}")));
    }

    fn bytes(&self, file: &str) -> Result<Vec<u8>, String> {
        read(self.folder.join(file)).map_err(|error| format!("{file}: {error}"))
    }

    /// The text of a file, or an empty text if the file does not exist yet.
    fn text(&self, file: &str) -> String {
        read_to_string(self.folder.join(file)).unwrap_or_default()
    }
}

/// Free TCP ports of this host.
fn free_ports() -> Result<[u16; 3], String> {
    let bind =
        || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| Ok((socket.local_addr()?.port(), socket)));
    // All are open at the same time, so they differ.
    let sockets = [bind(), bind(), bind()];
    let mut ports = [0; 3];
    for (port, socket) in ports.iter_mut().zip(&sockets) {
        *port = socket.as_ref().map_err(|error| format!("a port: {error}"))?.0;
    }
    Ok(ports)
}

/// The first CPU that this process may use.
fn first_cpu() -> String {
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or_default();
    list.trim().split([',', '-']).next().filter(|cpu| !cpu.is_empty()).unwrap_or("0").to_string()
}
