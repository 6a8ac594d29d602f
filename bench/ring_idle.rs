//! CPU time of `sluice ring serve` with 200 connected mirrors while its ring has no new record.
//! `cargo xtask bench ring-idle`.

// A measurement may read the clock; the product reads it in `sys::clock` alone.
#![allow(clippy::disallowed_methods)]

mod common;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use common::Running;
use sluice::internal::ring::{RingProducer, RingSettings};
use sluice::internal::wire::mirror::{GEOMETRY_BYTES, HEADER_BYTES, Hello, hello_flag};

const MIRRORS: usize = 200;
const ROUNDS: usize = 7;
const PATIENCE: Duration = Duration::from_secs(10);
fn serve(ring: &Path, address: &str) -> Running {
    let mut command = Command::new(common::program());
    command.args(["ring", "serve"]).arg(ring).args(["--bind", address]).stdin(Stdio::null()).stderr(Stdio::null());
    Running(command.spawn().expect("starts"))
}

/// User and system time of a process so far, ms (proc(5), /proc/PID/stat: fields 14 and 15, in ticks of 10 ms).
fn cpu_ms(process: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).expect("it runs");
    let (_, fields) = stat.rsplit_once(')').expect("a name in parentheses");
    let ticks = fields.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<f64>().expect("a number"));
    ticks.sum::<f64>() * 10.0
}

fn connect(address: &str) -> TcpStream {
    let started = Instant::now();
    loop {
        match TcpStream::connect(address) {
            Ok(socket) => return socket,
            Err(error) => assert!(started.elapsed() < PATIENCE, "{address}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn main() {
    let (mirrors, rounds, each) = match common::is_test() {
        true => (10, 1, Duration::from_millis(200)),
        false => (MIRRORS, ROUNDS, Duration::from_secs(2)),
    };
    let folder = common::memory_folder();
    let ring = folder.path().join("idle");
    let _producer = RingProducer::<[u64; 7]>::create(&ring, &RingSettings::default()).expect("a ring");
    let free = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr()).expect("a free port");
    let address = free.to_string();
    let server = serve(&ring, &address);
    let hello = Hello { wanted: 0, flags: hello_flag::UNICAST };
    let idle: Vec<TcpStream> = (0..mirrors)
        .map(|_| {
            let mut socket = connect(&address);
            socket.write_all(&hello.encode()).expect("writes");
            socket.read_exact(&mut [0; HEADER_BYTES + GEOMETRY_BYTES]).expect("GEOMETRY");
            socket
        })
        .collect();
    let mut percent = Vec::new();
    for _ in 0..rounds {
        let (before, started) = (cpu_ms(server.0.id()), Instant::now());
        std::thread::sleep(each);
        percent.push((cpu_ms(server.0.id()) - before) * 100.0 / (started.elapsed().as_secs_f64() * 1e3));
    }
    println!("{} idle mirrors: {percent:.1?} % of a CPU", idle.len());
    common::figure(&format!("ring-idle/{mirrors}/cpu"), "%", &percent);
}
