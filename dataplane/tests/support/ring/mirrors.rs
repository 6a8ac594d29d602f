//! Rings and their mirrors on one host: files that clean up after themselves, producers whose records tell their own sequence, and
//! readers that check them.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use sluice::internal::ring::{ConsumerSettings, RingConsumer, RingProducer, RingSettings, StartAt};

use crate::support::{Process, wait};

/// A record of 56 bytes: its slot is one cache line.
pub type Tick = [u64; 7];

/// Record `sequence` of history `history`.
pub fn tick(history: u64, sequence: u64) -> Tick {
    let mut tick = [0; 7];
    for (at, word) in tick.iter_mut().enumerate() {
        *word = history.rotate_left(17) ^ sequence.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(at as u32 * 9);
    }
    tick[0] = sequence;
    tick[1] = history;
    tick
}

static NUMBER: AtomicU32 = AtomicU32::new(0);

/// A path in /dev/shm that is no file's yet, removed with all that is there at the end.
pub struct Shm(pub PathBuf);

impl Shm {
    pub fn new(name: &str) -> Shm {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        Shm(crate::support::memory_folder().join(format!("sluice-test-{}-{number}-{name}", std::process::id())))
    }

    pub fn text(&self) -> &str {
        self.0.to_str().expect("ASCII")
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl std::ops::Deref for Shm {
    type Target = Path;
    fn deref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Shm {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0).or_else(|_| std::fs::remove_dir_all(&self.0));
        let _ = std::fs::remove_file(sluice::internal::ring::link::note_of(&self.0));
    }
}

/// A port that no other test gets while this process runs.
///
/// It lies below the ports that the kernel chooses itself. So no connection takes it before its server starts.
pub fn own_port() -> u16 {
    static CLAIMS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());
    let claim = |port: u16| {
        // The name tells other test programs that the port is taken.
        let name = unix::SocketAddr::from_abstract_name(format!("sluice-test-port-{port}")).ok()?;
        let claim = UnixDatagram::bind_addr(&name).ok()?;
        (!is_bound(port)).then_some((port, claim))
    };
    let (port, claim) = (20_000..28_000).find_map(claim).expect("a free port");
    CLAIMS.lock().expect("no panic").push(claim);
    port
}

/// Whether a socket has this port. A trial bind could live on in a child that another test starts at that moment.
fn is_bound(port: u16) -> bool {
    static TABLES: LazyLock<String> = LazyLock::new(|| {
        let read = |name| std::fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
        ["tcp", "tcp6", "udp", "udp6"].map(read).concat()
    });
    TABLES.contains(&format!(":{port:04X} "))
}

/// A loopback address with a TCP port of this test's own.
pub fn tcp_address() -> String {
    format!("127.0.0.1:{}", own_port())
}

/// A UDP port of this test's own.
pub fn udp_port() -> u16 {
    own_port()
}

/// A multicast group and port of this test's own.
pub fn group() -> String {
    let pid = std::process::id();
    format!("239.255.{}.{}:{}", pid >> 8 & 0xFF, NUMBER.fetch_add(1, Ordering::Relaxed) & 0xFF, udp_port())
}

/// Ends a command that was started with `--json`, and returns its last status.
#[track_caller]
pub fn terminate_json(process: Process) -> serde_json::Value {
    let output = process.stop(nix::sys::signal::Signal::SIGTERM);
    assert_eq!(output.status.code(), Some(0));
    crate::support::command::json(&output)
}

/// A source ring and its history.
pub struct Source {
    pub ring: RingProducer<Tick>,
    history: u64,
}

impl Source {
    /// A ring that goes with its producer.
    pub fn create(path: &Path, capacity: u64, history: u64) -> Source {
        Source::create_kept(path, capacity, history, false)
    }

    /// With `keep` the file stays when the producer ends, unlocked: as after `kill -9`.
    pub fn create_kept(path: &Path, capacity: u64, history: u64, keep: bool) -> Source {
        Source::create_with(path, history, &RingSettings { capacity, keep, ..RingSettings::default() })
    }

    pub fn create_with(path: &Path, history: u64, settings: &RingSettings) -> Source {
        Source { ring: RingProducer::create(path, settings).expect("makes the ring"), history }
    }

    /// Pushes `count` records, a pause after each `burst`.
    pub fn push(&mut self, count: u64, burst: u64) {
        for at in 0..count {
            let sequence = self.ring.sequence() + 1;
            assert_eq!(self.ring.push(&tick(self.history, sequence)), sequence);
            if burst > 0 && at % burst == burst - 1 {
                std::thread::sleep(Duration::from_micros(200));
            }
        }
    }

    /// The last sequence.
    pub fn head(&self) -> u64 {
        self.ring.sequence()
    }
}

/// A reader that checks what it reads.
pub struct Checker {
    pub ring: RingConsumer<Tick>,
    history: u64,
    /// The first sequence it got.
    pub first: Option<u64>,
    /// The last one.
    pub last: u64,
    /// Jumps over sequences.
    pub holes: Vec<(u64, u64)>,
    /// What the ring counted as lapped before the first record: what lies before a mirror's first is history, not loss.
    before: u64,
}

impl Checker {
    /// Attaches as soon as there is a ring with a record, at its oldest.
    pub fn attach(path: &Path, history: u64) -> Checker {
        let open = || RingConsumer::open(path, StartAt::Oldest, &ConsumerSettings::default()).ok();
        let ring = wait::until(&format!("a ring at {}", path.display()), open);
        Checker { ring, history, first: None, last: 0, holes: Vec::new(), before: 0 }
    }

    /// As [`Checker::attach`], as soon as the ring's oldest record is of that history.
    pub fn attach_new(path: &Path, history: u64) -> Checker {
        wait::until("a ring of the new history", || {
            let mut ring = RingConsumer::<Tick>::open(path, StartAt::Oldest, &ConsumerSettings::default()).ok()?;
            (ring.try_recv()?[1] == history).then_some(())
        });
        Checker::attach(path, history)
    }

    /// Takes what is there; how many.
    pub fn take(&mut self) -> u64 {
        let mut count = 0;
        while let Some(record) = self.ring.try_recv() {
            let sequence = self.ring.cursor() - 1;
            assert_eq!(record, tick(self.history, sequence), "record {sequence} is its own");
            assert!(sequence > self.last, "{sequence} after {}", self.last);
            if self.first.is_none() {
                self.first = Some(sequence);
                self.before = self.ring.lapped();
            } else if sequence != self.last + 1 {
                self.holes.push((self.last + 1, sequence - 1));
            }
            self.last = sequence;
            count += 1;
        }
        count
    }

    /// Records that it did not get since its first.
    pub fn lapped(&self) -> u64 {
        self.ring.lapped() - self.before
    }

    /// Reads until record `last`.
    pub fn until(&mut self, last: u64) {
        let what = format!("record {last}");
        wait::until(&what, || {
            self.take();
            (self.last >= last).then_some(())
        });
    }

    /// Reads until record `last`, and asserts that nothing was missing since the first.
    pub fn whole_until(&mut self, last: u64) {
        self.until(last);
        assert_eq!(self.holes, [], "from {:?} to {last}", self.first);
        assert_eq!(self.lapped(), 0);
    }
}

/// A transport, by the arguments of serve and mirror.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    Tcp,
    Unicast,
    Multicast,
}

impl Way {
    pub const ALL: [Way; 3] = [Way::Tcp, Way::Unicast, Way::Multicast];

    /// That a mirror got so many records in this way, not as repair: the connection beside datagrams would bring them all.
    pub fn assert_delivered(self, told: &serde_json::Value, records: u64) {
        let get = |key: &str| told[key].as_u64().unwrap_or_else(|| panic!("{key} in {told}"));
        assert_eq!(get("datagrams") > 0, self != Way::Tcp, "{self:?}: {told}");
        assert!(get("records") - get("repaired_records") >= records, "{self:?}: {told}");
    }

    /// What the log of a mirror says of it.
    pub fn told(self) -> &'static str {
        match self {
            Way::Tcp => "\"transport\":\"tcp\"",
            Way::Unicast => "\"transport\":\"udp ",
            Way::Multicast => "\"transport\":\"multicast ",
        }
    }

    /// More arguments for serve.
    pub fn serve(self) -> Vec<String> {
        match self {
            Way::Tcp => Vec::new(),
            Way::Unicast => vec!["--udp".into(), udp_port().to_string()],
            Way::Multicast => vec!["--multicast".into(), group(), "--iface".into(), "127.0.0.1".into()],
        }
    }

    /// More arguments for mirror.
    pub fn mirror(self) -> &'static [&'static str] {
        match self {
            Way::Tcp => &[],
            Way::Unicast => &["--unicast"],
            Way::Multicast => &["--iface", "127.0.0.1"],
        }
    }
}

/// Starts `sluice ring serve`.
pub fn serve(ring: &Path, bind: &str, more: &[String]) -> Process {
    let ring = ring.to_str().expect("ASCII");
    let mut args = vec!["ring", "serve", ring, "--bind", bind];
    args.extend(more.iter().map(String::as_str));
    Process::sluice(&args)
}

/// Starts `sluice ring mirror`, with reconnections every 10 ms.
pub fn mirror(source: &str, ring: &Path, from: &str, more: &[&str]) -> Process {
    let ring = ring.to_str().expect("ASCII");
    let mut args = vec!["ring", "mirror", source, ring, "--from", from, "--reconnect-ms", "10"];
    args.extend(more);
    Process::sluice(&args)
}
