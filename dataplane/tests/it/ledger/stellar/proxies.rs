//! HAProxy and nginx with the manual's settings, in front of two servers.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sluice::internal::sys::clock;

use super::{Client, healthz};
use crate::ledger::history::kept::{chain, stream};
use crate::ledger::history::site::{Server, Site};
use crate::support::Process;
use crate::support::wait::wait;

const MANUAL: &str = include_str!("../../../../../docs/ledger-balancer.md");
/// The latest ledger at the start. Then one closes each second.
const STORED: u32 = 201;
/// Enough ledgers for a very busy host.
const LAST: u32 = 900;

/// Sets its flag also if the test fails.
struct SetAtEnd<'a>(&'a AtomicBool);

impl Drop for SetAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A server whose node is the growing file `HOST.meta`. The node starts slowly: it waits for [`let_start`].
fn serve(site: &Site, host: &str) -> Server {
    let flags = format!(
        "ledger serve --spin never --source pipe --listen {host}:8462 --rpc {host}:8000 --rpc-latency-max 15s --data-dir {host} --pipe-cmd"
    );
    let node = format!("until rm {host}.go 2>/dev/null; do sleep 0.1; done; exec tail -s 0.1 -c +1 -f {host}.meta >&3");
    site.start(&Vec::from_iter(flags.split(' ').chain([node.as_str()])))
}

/// Lets the node start, and waits for the server as the manual says.
fn let_start(site: &Site, host: &str, server: &Server) {
    assert!(healthz(server).starts_with("HTTP/1.1 503"), "the other server would be restarted now");
    fs::write(site.path(&format!("{host}.go")), "").expect("written");
    wait("it is healthy", || healthz(server).starts_with("HTTP/1.1 200"));
}

/// The program that `cargo xtask setup verify` has unpacked, or else the installed one.
fn program(name: &str) -> std::path::PathBuf {
    let unpacked = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("../{name}/usr/sbin/{name}"));
    if unpacked.is_file() { unpacked } else { name.into() }
}

/// Starts the proxy with the manual's block of its name. Only the addresses differ.
fn start_proxy(site: &Site, name: &str, [front, a, b]: &[String; 3]) -> Process {
    let (_, rest) = MANUAL.split_once(&format!("```{name}\n")).expect("the block");
    let settings =
        rest.split_once("```").expect("its end").0.replace("10.0.0.5", front).replace("node-a", a).replace("node-b", b);
    let (path, mut command) = (site.path("proxy.conf"), Command::new(program(name)));
    let settings = if name == "nginx" {
        command.args(["-e", "stderr", "-p"]).arg(site.path("")).arg("-c");
        // Only an installed package has the default folders.
        let folders =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let folders = folders.concat();
        format!("daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {folders} {settings} }}")
    } else {
        command.args(["-db", "-n", "200", "-f"]);
        settings
    };
    fs::write(&path, settings).expect("written");

    let mut proxy = Process::start(command.arg(path).stdin(Stdio::null()));
    proxy.until("the proxy listens", |_| TcpStream::connect(format!("{front}:8000")).ok());
    proxy
}

/// Reads the stored ledgers again and again. As Stellar's Go SDK, it ends at its first error.
fn backfill(front: &str, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let (mut client, mut next) = (Client::at(&format!("{front}:8000")), 2);
        while next <= STORED {
            let (first, last) = client.page(next);
            assert_eq!(first, u64::from(next));
            next = last as u32 + 1;
            clock::sleep(Duration::from_millis(100));
        }
    }
}

/// `first_host` selects three loopback addresses that no other test has.
fn restart_and_stall_behind(name: &str, first_host: u8) {
    let Some(site) = Site::new() else { return };
    if Command::new(program(name)).arg("-v").output().is_err() {
        return crate::support::skip(&format!("no {name}"), true);
    }

    let [_, _, middle, low] = std::process::id().to_be_bytes();
    let hosts = [0, 1, 2].map(|index| format!("127.{middle}.{low}.{}", first_host + index));
    let [front, a, b] = &hosts;
    let seconds = || clock::utc_ns().unsigned_abs() / 1_000_000_000;
    let began = seconds() - u64::from(STORED);
    let ledgers = chain(&site, began, 2..=LAST);
    let nodes = [a, b].map(|host| File::create(site.path(&format!("{host}.meta"))).expect("a file"));
    let (is_over, has_stalled) = (AtomicBool::new(false), AtomicBool::new(false));

    std::thread::scope(|scope| {
        let _end = SetAtEnd(&is_over);
        scope.spawn(|| {
            for ledger in ledgers.chunks(1).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                wait("its close time", || seconds() >= began + u64::from(ledger[0].0));
                for mut node in &nodes[usize::from(has_stalled.load(Ordering::Relaxed))..] {
                    node.write_all(&stream(ledger)).expect("written");
                }
            }
        });
        let servers = [a, b].map(|host| (host, serve(&site, host)));
        servers.iter().for_each(|(host, server)| let_start(&site, host, server));
        let _proxy = start_proxy(&site, name, &hosts);

        let url = format!("ws://{front}:8462");
        let relay = site.serve(&["--source=follow", "--upstream", &url, "--upstream-flows=4", "--start-ledger=2"]);
        let relay_url = format!("ws://{}", relay.address());
        let followers = [("first", &url), ("second", &url), ("relayed", &relay_url)].map(|(name, url)| {
            let mut follow = site.command(&["ledger", "follow", url, "--start=2", "--stdout-framed"]);
            (name, Process::start_to(&mut follow, File::create(site.path(name)).expect("a file")))
        });
        let backfill = scope.spawn(|| backfill(front, &is_over));
        let all_get_the_next = |count: u64| {
            let expected = stream(&ledgers[..(seconds() - began + count - 1) as usize]);
            for (name, _) in &followers {
                let output = || fs::read(site.path(name)).expect("an output");
                wait(name, || output().len() >= expected.len());
                assert!(output().starts_with(&expected), "{name} has other ledgers");
            }
        };
        all_get_the_next(1);

        // The proxy needs a few checks until it uses a server again. Afterwards all clients are at the first one.
        let _servers = servers.map(|(host, server)| {
            server.stop(0);
            all_get_the_next(1);
            let server = serve(&site, host);
            all_get_the_next(1);
            let_start(&site, host, &server);
            all_get_the_next(6);
            server
        });
        has_stalled.store(true, Ordering::Relaxed);
        all_get_the_next(2);

        is_over.store(true, Ordering::Relaxed);
        backfill.join().expect("no call has failed");
        assert!(!relay.stop(0).contains("deleted"));
    });
}

#[test]
#[ignore = "slow"]
fn each_consumer_behind_haproxy_gets_each_ledger_once() {
    restart_and_stall_behind("haproxy", 240);
}

#[test]
#[ignore = "slow"]
fn each_consumer_behind_nginx_gets_each_ledger_once() {
    restart_and_stall_behind("nginx", 244);
}
