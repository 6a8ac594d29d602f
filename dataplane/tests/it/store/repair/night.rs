//! The night's work grows with the loss, not with the store. These tests count bytes and requests, never time.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sluice::internal::store::{Reader, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use super::sources::{exported, mitch};
use super::{HOUR_MS, MESSAGES, MONDAY_S, Server, bodies, count_of, expect, import, import_payloads, two_hosts};
use crate::support::command::{SLUICE, text};
use crate::support::{Process, control};

const MONDAY: &str = "--time 2024-01-08";
/// The packets of each channel, and those that `own` lacks.
const PACKETS: Range<u64> = 0..1_000;
const OUTAGE: Range<u64> = 80..920;
/// From this packet on, a channel can be in another part.
const RESTART: u64 = 70;

/// Runs a line of the shell, in which `$0` is sluice.
pub(super) fn shell(folder: &Path, line: &str) -> String {
    let output = Process::run(Command::new("sh").args(["-ec", line, SLUICE]).current_dir(folder).stdin(Stdio::null()));
    assert!(output.status.success(), "{line}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// The field `rchar` of proc_pid_io(5). It includes the children that have ended.
fn bytes_read(io: &str) -> i64 {
    io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

fn bytes_read_by(folder: &Path, line: &str, code: i32) -> i64 {
    bytes_read(&shell(
        folder,
        &format!("code=0; $0 {line} > /dev/null || code=$?; [ $code = {code} ]; cat /proc/$$/io"),
    ))
}

pub(super) fn segments(part: &Path) -> Vec<PathBuf> {
    Reader::open(part).unwrap().segments().iter().map(|segment| segment.path.clone()).collect()
}

fn size(path: &Path) -> i64 {
    path.metadata().unwrap().len() as i64
}

fn writer(path: &Path) -> SyncStore {
    SyncStore::create(path, SyncSettings { segment_bytes: 16 << 20, ..SyncSettings::default() }).unwrap()
}

/// Appends messages of CME, one each millisecond from Monday on.
pub(super) fn append(store: &mut SyncStore, numbers: impl Iterator<Item = u64>) {
    store.stream_begin_key(StreamId(0), "cme-mdp3/r0");
    for number in numbers {
        let at_ns = (i64::from(MONDAY_S) * 1_000 + number as i64) * 1_000_000;
        store.append(&RecordMeta::message(StreamId(0), Side::A, number, at_ns), &number.to_le_bytes()).unwrap();
    }
    store.flush().unwrap();
}

pub(super) fn write(path: &Path, numbers: impl Iterator<Item = u64>) {
    let mut store = writer(path);
    append(&mut store, numbers);
    store.close().unwrap();
}

/// Makes a store with parts, of twelve channels of MITCH. `part_of` places each packet of a channel, or loses it.
fn import_parts(folder: &Path, store: &str, part_of: impl Fn(u8, u64) -> Option<u8>) {
    let channels = (1..=12).map(|channel| format!("mitch\t{channel}\t239.1.1.{channel}:30001\t\tfeed\n"));
    let channels = String::from_iter(channels);
    for part in 0..6 {
        std::fs::create_dir(folder.join("new")).unwrap();
        std::fs::write(folder.join("new/streams.channels"), &channels).unwrap();

        for packets in [PACKETS.start..RESTART, RESTART..PACKETS.end] {
            let all = packets.flat_map(|nth| (1..=12).map(move |channel| (channel, nth)));
            let own = all.filter(|&(channel, nth)| part_of(channel, nth) == Some(part));
            let timed =
                own.map(|(channel, nth)| (channel, HOUR_MS + nth * 100 + u64::from(channel), mitch(nth, channel)));
            import_payloads(folder, "new", "mitch --zstd 1", timed);
        }
        shell(folder, &format!("mkdir -p {store}; mv new/streams.channels {store}; mv new {store}/part-{part}"));
    }
    std::fs::write(folder.join(store).join("parts"), "6\n").unwrap();
}

/// Stands between a repair and its server.
#[derive(Default)]
struct Proxy {
    /// It answers 503 while so many requests are open.
    clients: usize,
    /// It hides that the server takes the parameter `run`, as version 0.6.0 does not.
    is_earlier_release: bool,
    open: usize,
    most_open: usize,
    refused: usize,
    with_runs: usize,
}

impl Proxy {
    fn start(self, server: &Server) -> (String, Arc<Mutex<Proxy>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (proxy, address) = (Arc::new(Mutex::new(self)), server.address().to_owned());
        let shared = Arc::clone(&proxy);
        std::thread::spawn(move || {
            std::thread::scope(|scope| {
                listener
                    .incoming()
                    .for_each(|client| _ = scope.spawn(|| Proxy::pass(&shared, client.unwrap(), &address)));
            });
        });
        (url, proxy)
    }

    fn pass(proxy: &Mutex<Proxy>, mut client: TcpStream, address: &str) {
        let mut request = [0; 4_096];
        let length = client.read(&mut request).unwrap();
        let mut state = proxy.lock().unwrap();
        if state.open == state.clients {
            state.refused += 1;
            return client.write_all(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").unwrap();
        }
        state.open += 1;
        state.most_open = state.most_open.max(state.open);
        drop(state);

        let mut server = TcpStream::connect(address).unwrap();
        server.write_all(&request[..length]).unwrap();
        let mut answer = Vec::new();
        server.read_to_end(&mut answer).unwrap();
        std::thread::sleep(Duration::from_millis(30));

        let mut state = proxy.lock().unwrap();
        // The server itself refuses a request that has waited too long for its turn. The repair then repeats it.
        if !answer.starts_with(b"HTTP/1.1 503") {
            state.with_runs += usize::from(text(&request[..length]).contains("&run="));
        }
        if state.is_earlier_release && request.starts_with(b"GET /coverage") {
            answer = text(&answer).replace("takes_runs", "other_name").into_bytes();
        }
        state.open -= 1;
        drop(state);
        client.write_all(&answer).unwrap();
    }
}

#[test]
fn a_further_gap_reads_no_list_of_older_segments() {
    // The bytes that the command and the server read, and the size of the list that each opening reads.
    let repair = |old_runs: u32, gaps: u64| {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        for (name, gaps) in [("own", gaps), ("other", 0)] {
            let mut old = writer(&folder.join(name));
            for run in 0..old_runs {
                old.stream_begin_key(StreamId(0), &format!("moldudp64/2020010100/r{run}"));
                old.append(&RecordMeta::message(StreamId(0), Side::A, 1, run.into()), b"old").unwrap();
            }
            old.close().unwrap();
            // A real source has a gap of its own.
            write(&folder.join(name), (1..8_000).filter(|n| *n != 7_000 && (n % 500 != 0 || n / 500 > gaps)));
        }

        let server = Server::start(&folder.join("other"), &[]);
        std::thread::sleep(Duration::from_millis(50));
        let repair = format!("store repair own http://{} {MONDAY} --no-verify", server.address());
        let command = bytes_read_by(folder, &repair, 1);
        assert!(
            exported(folder, &format!("own {MONDAY} --partial"))
                == exported(folder, &format!("other {MONDAY} --partial"))
        );
        let served = bytes_read(&std::fs::read_to_string(format!("/proc/{}/io", server.process.id())).unwrap());
        [command, served, size(&folder.join("other/segments.index"))]
    };

    let [young, young_more, old, old_more] =
        [(1, 1), (1, 12), (300, 1), (300, 12)].map(|(runs, gaps)| repair(runs, gaps));
    for side in 0..2 {
        let for_age = (old_more[side] - old[side]) - (young_more[side] - young[side]);
        assert!(for_age < old[2], "{young:?} {young_more:?} {old:?} {old_more:?}");
    }
}

#[test]
fn the_server_sees_each_change_of_its_store_and_keeps_no_segment_open() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("s");
    write(&path, 1..=10);
    let server = Server::start(&path, &[]);
    let served = || {
        // Only a directory that has been quiet for a moment counts as listed.
        std::thread::sleep(Duration::from_millis(50));
        let (_, status, body) = server.curl("?format=jsonl&run=cme-mdp3/r0", &[]);
        if status == 200 { Ok(bodies(&body).len()) } else { Err(status) }
    };
    assert_eq!(served(), Ok(10));
    assert_eq!(server.curl("?run=cme-mdp3/r0&run=cme", &[]).1, 400);

    let mut live = writer(&path);
    for last in [20, 30, 40] {
        append(&mut live, last - 9..=last);
        assert_eq!(served(), Ok(last as usize));
    }
    live.close().unwrap();
    assert_eq!(served(), Ok(40));

    let oldest = &segments(&path)[0];
    let bytes = std::fs::read(oldest).unwrap();
    std::fs::write(oldest, &bytes[..100]).unwrap();
    assert_eq!(served(), Err(500));
    std::fs::write(oldest, bytes).unwrap();
    assert_eq!(served(), Ok(40));

    assert!(!shell(&path, &format!("ls -l /proc/{}/fd || true", server.process.id())).contains(".tri"));
    std::fs::remove_file(oldest).unwrap();
    assert_eq!(served(), Ok(30));
}

#[test]
#[ignore = "slow"]
fn more_gaps_than_fit_into_memory_fetch_only_their_messages_and_edges() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (gaps, lost, period) = (135, 3_900, 8_200);
    write(&folder.join("other"), 1..gaps * period);
    write(&folder.join("own"), (1..gaps * period).filter(|number| !(100..100 + lost).contains(&(number % period))));

    let printed = expect(folder, "store repair own other --time 2024-01-08T00:00:01..00:18:25", 0);
    assert_eq!(count_of(&printed, "messages of 1 run"), gaps * (64 + lost + 64), "{printed}");
    let own = Reader::open(&folder.join("own")).unwrap();
    assert_eq!(Vec::from_iter(own.streams().iter().map(|stream| stream.data_records)), [gaps * period - 1]);
}

#[test]
#[ignore = "slow"]
fn threads_repair_the_parts_within_the_limit_of_any_server() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    import_parts(folder, "other", |channel, _| Some(channel % 6));
    // The first channel has moved to another part.
    let part_of = |channel, nth| if channel == 1 && nth < RESTART { 2 } else { channel % 6 };
    import_parts(folder, "holed", |channel, nth| (!OUTAGE.contains(&nth)).then(|| part_of(channel, nth)));

    let sent = exported(folder, "other");
    let repair = |source: &str| {
        shell(folder, "rm -rf own; cp -a holed own");
        // No file may reserve more than 8 MiB.
        let printed = shell(
            folder,
            &format!("ulimit -f 16384; $0 store repair own {source} {MONDAY} --threads 6 2>&1 || [ $? = 1 ]"),
        );
        assert!(printed.contains("\n50400 messages stored") && printed.contains("filled with 50400"), "{printed}");
        assert!(exported(folder, "own") == sent && !folder.join("own/.sluice.missing").exists());
    };
    repair("other");
    let [repaired, captured] =
        ["own", "other"].map(|store| size(&segments(&folder.join(store).join("part-0")).pop().unwrap()));
    assert!(repaired < captured * 3 / 2, "a compressed store stays compressed: {repaired} bytes for {captured}");

    let server = Server::start(&folder.join("other"), &["--clients", "1"]);
    for clients in [9, 1] {
        let (url, proxy) = Proxy { clients, ..Proxy::default() }.start(&server);
        repair(&url);

        let Proxy { most_open, refused, with_runs, .. } = *proxy.lock().unwrap();
        assert!(
            if clients == 1 { (1..10).contains(&refused) } else { (2..=4).contains(&most_open) },
            "{refused} {most_open}"
        );
        assert_eq!(with_runs, 5, "one request for the outage of each share");
    }
}

#[test]
fn a_server_before_0_7_0_is_refused_with_the_upgrade() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write(&folder.join("other"), 1..100);
    write(&folder.join("own"), (1..40).chain(60..100));
    let server = Server::start(&folder.join("other"), &[]);
    let (url, _) = Proxy { clients: 9, is_earlier_release: true, ..Proxy::default() }.start(&server);

    let printed = expect(folder, &format!("store repair own {url} {MONDAY}"), 4);
    assert!(printed.contains("its sluice is older than 0.7.0: upgrade it"), "{printed}");
    assert_eq!(segments(&folder.join("own")).len(), 1);
}

#[test]
fn verify_and_the_export_of_a_repaired_outage_read_each_block_once() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    write(&folder.join("other"), 1..60_000);
    write(&folder.join("own"), (1..100).chain(59_900..60_000));
    expect(folder, "store repair own other", 3);

    let stored: i64 = segments(&folder.join("own")).iter().map(|path| size(path)).sum();
    for line in ["store verify own", "store export own --format pcap --out -"] {
        let read = bytes_read_by(folder, line, 0);
        assert!((stored * 9 / 10..stored * 13 / 10).contains(&read), "{line} has read {read} of {stored} bytes");
    }
}

#[test]
fn verify_selects_a_day_and_reports_in_one_order_on_any_threads() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for (day, channel) in [(0, 1), (0, 2), (1, 1), (1, 2)] {
        import(folder, "own", (MESSAGES, 0), |packet| (packet.day, packet.channel) == (day, channel));
    }
    for of_monday in &segments(&folder.join("own"))[..2] {
        let mut bytes = std::fs::read(of_monday).unwrap();
        bytes[30_000] ^= 1;
        std::fs::write(of_monday, bytes).unwrap();
    }

    assert_eq!(expect(folder, "store verify own --threads 1", 3), expect(folder, "store verify own --threads 4", 3));
    assert_eq!(expect(folder, "store verify own --day 2024-01-08", 3).matches("damage:").count(), 2);
    for tuesday in ["--day 2024-01-09", "--day 2024-01-09 --hours site.toml", "--time 2024-01-09T12:00.."] {
        assert!(expect(folder, &format!("store verify own {tuesday}"), 0).contains("own: 2 segments"));
    }
    assert!(expect(folder, "store verify own --time 2023", 6).contains("no segment has this time"));
}

#[test]
fn a_short_import_that_the_store_refuses_fails() {
    let folder = two_hosts();
    let folder = folder.path();
    let segment = segments(&folder.join("own"))[0].display().to_string();
    shell(folder, &format!("cp -p {segment} date; printf x | dd conv=notrunc of={segment}; touch -r date {segment}"));

    let config = "core = [{ name = 'c' }]\nstore = [{ name = 's', core = 'c', path = 'own' }]\n\
        [[feed]]\nname = 'f'\nprotocol = 'moldudp64'\ncore = 'c'\nstore = 's'\n\
        side = [{ name = 'A', source = 'file', core = 'c', file = 'other.pcap' }]";
    std::fs::write(folder.join("run.toml"), format!("{config}\n{}", control("listen = '127.0.0.1:0'"))).unwrap();
    assert!(expect(folder, "run run.toml", 4).lines().last().unwrap().contains("not a segment"));
}
