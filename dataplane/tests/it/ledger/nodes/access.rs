//! Tokens, keys and certificates, as an administrator gets them wrong. All servers share that code.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::{Program, Site, address, get};
use crate::support::command::{SLUICE, command_in, sluice, sluice_in};
use crate::support::ledger::command::path_text;
use crate::support::ring::mirrors::Shm;
use crate::support::ring::rings::Writer;
use crate::support::wait::wait;
use crate::support::{self, Process};

const TOKEN: &str = "0123456789abcdef";
/// From `openssl x509 -req` of OpenSSL 3.0, without extensions.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIHSMIGFAhRpp0uS60I/vvl/xD2Y0jNl/zM/KTAFBgMrZXAwDDEKMAgGA1UEAwwB
YTAeFw0yNzAxMDMwNTUzMjFaFw0yNzAyMDIwNTUzMjFaMAwxCjAIBgNVBAMMAWEw
KjAFBgMrZXADIQDhpgzCc/tb5gjXOKgy7Y9yyTeMG2S3WN/ztZI8qxULfDAFBgMr
ZXADQQBA8X6W7itUYQIGh1dWVqg8Q2Rxho7A1IHBLHxmKO6DDELjoSvTOIad0MC1
DJNttzbggMty4BaBSPbYPbuFjToF
-----END CERTIFICATE-----
";

impl Site {
    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("written");
    }

    fn sluice(&self, words: &str) -> Program {
        Program::start(command_in(self.home.path(), &Vec::from_iter(words.split(' '))))
    }

    fn make_store(&self) {
        self.sluice("feed generate --protocol tops --messages 100 --out feed.pcap").ends(0);
        self.sluice("feed arbitrate feed.pcap --out store").ends(0);
    }

    /// Starts the service with a node that stays at its last ledger. `keys` continues the section `[ledger.serve]`.
    fn service(&self, control: SocketAddr, keys: &str) -> Program {
        fs::write(self.path("meta"), self.stream(super::History::First)).expect("written");
        let section = support::control(&format!("listen = '{control}'"));
        let head = format!("core = [{{ name = 'one' }}]\n{section}[ledger.serve]\ncore = 'one'");
        let source = "spin = 'never'\nsource = 'pipe'\npipe_cmd = 'cat meta >&3; exec sleep 600'";
        self.write("sluice.toml", &format!("{head}\n{source}\n{keys}\n"));

        let service = self.sluice("run sluice.toml");
        wait("the service answers", || get(control, "/status").is_some());
        service
    }

    fn stat(&self) -> String {
        let output = sluice_in(self.home.path(), &["stat", "sluice.toml"]);
        Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ")
    }
}

fn certificate(key: &KeyPair, change: impl FnOnce(&mut CertificateParams)) -> String {
    let mut parameters = CertificateParams::new(["localhost".into()]).expect("a name");
    change(&mut parameters);
    parameters.self_signed(key).expect("signed").pem()
}

#[test]
fn a_reload_revokes_the_last_token_and_refusals_are_logged() {
    let Some(site) = Site::new() else { return };
    let [control, stream, rpc, store] = [(); 4].map(|()| address());
    site.write("tokens", TOKEN);
    site.make_store();
    let service = site.service(control, &format!("listen = '{stream}'\ntokens = 'tokens'\n[rpc]\nlisten = '{rpc}'"));
    let servers = [service, site.sluice(&format!("store serve store --listen {store} --tokens tokens"))];
    let ask = |server| get(server, &format!("/streams?token={TOKEN}")).unwrap_or_default();
    let follow = || site.sluice(&format!("ledger follow ws://{stream}/stream?token={TOKEN} --start=2 --end=2"));
    wait("the store is served", || ask(store).contains("streams"));
    follow().ends(0);

    site.write("tokens", &format!("# {TOKEN}\n"));
    for server in &servers {
        server.signal(Signal::SIGHUP);
        server.logs(&["has no token"]);
    }
    assert!(follow().ends(2).log().contains("401"));
    servers[0].logs(&["without a valid token", "127."]);
    assert!((0..50).all(|_| ask(store).contains("needs a token") && ask(rpc).contains("needs a token")));
    for server in &servers {
        let log = server.log();
        assert!((1..50).contains(&log.matches("without a valid token").count()) && !log.contains(TOKEN), "{log}");
    }
    wait("stat names it", || site.stat().contains("each new client is refused, and the next start would fail"));

    site.write("tokens", TOKEN);
    for server in &servers {
        server.signal(Signal::SIGHUP);
        server.logs(&["tokens read again"]);
    }
    assert!(ask(store).contains("\"refused_tokens\":50"));
    wait("stat is content", || !site.stat().contains("refused,"));
}

#[test]
fn a_mirror_without_the_key_is_logged() {
    let Some(site) = Site::new() else { return };
    let (ring, copy) = (Shm::new("keyed"), Shm::new("keyed-m"));
    let _writer = Writer::start(ring.path(), 64, 1, 0, 1);
    site.write("key", TOKEN);
    site.write("old", &TOKEN.repeat(2));

    for flags in ["", " --key-file old"] {
        let at = address();
        let server = site.sluice(&format!("ring serve {} --listen {at} --key-file key", ring.text()));
        let _mirror = site.sluice(&format!("ring mirror {at} {}{flags}", copy.text()));
        server.logs(&["without a valid key", "127."]);
    }
}

#[test]
fn an_expired_certificate_is_in_stat_but_no_health_reason() {
    let Some(site) = Site::new() else { return };
    let key = KeyPair::generate().expect("a key");
    site.write("key", &key.serialize_pem());
    site.write("cert", &certificate(&key, |expired| expired.not_after = rcgen::date_time_ymd(2020, 1, 1)));

    let control = address();
    let _service = site.service(control, &format!("listen = '{}'\ncert = 'cert'\nkey = 'key'", address()));
    wait("stat names it", || site.stat().contains("expired at 2020-01-01"));
    assert!(!get(control, "/healthz").expect("an answer").contains("expired"));
}

#[test]
fn errors_name_the_fault_of_a_certificate_and_never_the_key() {
    let Some(site) = Site::new() else { return };
    let [key, other] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let authority = certificate(&key, |authority| authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    site.write("key", &key.serialize_pem());
    site.write("reversed", &(certificate(&other, |_| ()) + &authority));
    site.write("line", &(key.serialize_pem() + &authority).replace('\n', " "));
    site.write("marked", &format!("\u{feff}{authority}"));
    site.write("first", VERSION_1);
    site.make_store();

    let at = address();
    let serve = |cert| site.sluice(&format!("store serve store --listen {at} --key key --cert {cert}"));
    let repair = |ca| site.sluice(&format!("store repair store https://{at} --ca {ca}"));
    for (process, fault) in [
        (serve("reversed"), "wrong order"),
        (serve("first"), "version 1"),
        (serve("line"), "not valid PEM"),
        (repair("line"), "not valid PEM"),
    ] {
        let log = process.ends(2).log();
        assert!(log.contains(fault) && log.len() < 300, "{log}");
    }

    let _server = serve("marked");
    wait("it listens", || std::net::TcpStream::connect(at).is_ok());
    assert!(repair("marked").ends(4).log().contains("create it with CA:FALSE"));
}

#[test]
fn a_printed_command_can_be_pasted() {
    let Some(site) = Site::new() else { return };
    site.make_store();
    let name = "Monday's $feed.pcap";
    fs::rename(site.path("feed.pcap"), site.path(name)).expect("renamed");

    let refused = sluice(&["store", "info", path_text(&site.path(name))]);
    let refused = String::from_utf8_lossy(&refused.stderr);
    let words = refused.split('"').find_map(|part| part.strip_prefix("sluice ")).expect(&refused);
    let pasted = Process::run(Command::new("sh").args(["-c", &format!("\"$0\" {words}"), SLUICE]).stdin(Stdio::null()));
    assert!(pasted.status.success(), "{pasted:?}");
}
