//! Upstreams behind a slow path, with a new token, or with an expired certificate.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::Signal;

use super::{History, Program, Site, address, get};
use crate::support::command::command_in;
use crate::support::ledger::command::path_text;

/// A proxy that passes 2,000 bytes a second to each client.
fn narrow(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let pass = move |mut near: TcpStream| -> io::Result<()> {
        let (mut far, mut bytes) = (TcpStream::connect(to)?, [0; 100]);
        let (mut from, mut into) = (near.try_clone()?, far.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut into));
        while let count @ 1.. = far.read(&mut bytes)? {
            near.write_all(&bytes[..count])?;
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    };
    thread::spawn(move || listener.incoming().flatten().for_each(|near| drop(thread::spawn(move || pass(near)))));
    address
}

#[test]
#[ignore = "slow"]
fn a_follower_and_a_relay_leave_a_slow_path() {
    let Some(site) = Site::new() else { return };
    let server = site.server("a", address(), History::First, (2, 2));
    let paths = [narrow(server.address), server.address];
    let follower = site.follow(&paths, &["--start", "2", "--end", "29", "--stdout-framed"]);
    let relay = site.relay(&paths, &["--start-ledger", "2"]);
    follower.logs(&["connected"]);
    relay.process.logs(&["connected"]);
    server.order("apply", 0.12);
    server.order("tip", 29);
    // On a busy host the proxy can also count as silent.
    follower.logs(&["another upstream"]);
    relay.process.logs(&["another upstream"]);
    assert_eq!(follower.ends(0).ledgers(), site.expected(History::First, 2, 29));
    relay.has(2, 29);
}

#[test]
fn a_relay_logs_an_expired_certificate_and_reads_a_new_token() {
    let Some(site) = Site::new() else { return };
    let (listen, control) = (address(), address());
    let write = |name, text: &str| fs::write(site.path(name), text).expect("written");
    let key = rcgen::KeyPair::generate().expect("a key");
    let [good, expired] = [2999, 2020].map(|year| {
        let mut parameters = rcgen::CertificateParams::new([listen.ip().to_string()]).expect("a name");
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        parameters.self_signed(&key).expect("signed").pem()
    });
    for (name, text) in [("ca", &good), ("cert", &expired), ("key", &key.serialize_pem())] {
        write(name, text);
    }
    write("token", "0123456789abcdef");
    let (url, ca, token) = (format!("wss://{listen}"), site.path("ca"), site.path("token"));
    let relay = site
        .relay(&[], &["--upstream", &url, "--upstream-ca", path_text(&ca), "--upstream-token-file", path_text(&token)]);
    relay.process.logs(&["no connection", "refused"]);
    write("token", "fedcba9876543210");
    let cpu = sluice::internal::sys::process::cpu::allowed()[0];
    let section = crate::support::control(&format!("listen = '{control}'"));
    write(
        "sluice.toml",
        &format!(
            "core = [{{ name = 'one', cpu = {cpu} }}]\n{section}[ledger.serve]\ncore = 'one'\n\
             spin = 'never'\nlisten = '{listen}'\ncert = 'cert'\nkey = 'key'\ntokens = 'token'\n"
        ),
    );
    let server = Program::start(command_in(site.home.path(), &["run", "sluice.toml"]));
    relay.process.logs(&["no connection", "expired"]);
    write("cert", &good);
    server.signal(Signal::SIGHUP);
    relay.process.logs(&["connected", "run"]);
    assert_eq!(relay.process.log().matches("certificate expired").count(), 1);
    let before = server.log().len();
    write("cert", &expired);
    server.signal(Signal::SIGHUP);
    super::wait("the warning", || server.log()[before..].contains("expired at 2020-01-01"));
    let metric = "sluice_ledger_certificate_expiry_seconds 1577836800";
    super::wait(metric, || get(control, "/metrics").is_some_and(|text| text.contains(metric)));
}
