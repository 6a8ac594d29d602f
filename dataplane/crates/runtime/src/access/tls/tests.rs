//! TLS sessions with clients of rustls, and with other bytes.

use std::io::{Read, Write};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, HandshakeKind, ProtocolVersion, RootCertStore};

use super::*;

const NAME: &str = "ledger.example";
const VERSIONS: [&rustls::SupportedProtocolVersion; 2] = [&version::TLS13, &version::TLS12];

/// The files of a certificate and its key, and a client that trusts them.
struct Pair {
    folder: tempfile::TempDir,
    root: CertificateDer<'static>,
}

impl Pair {
    fn new() -> Pair {
        let folder = tempfile::tempdir().expect("a folder");
        let root = write_pair(folder.path());
        Pair { folder, root }
    }

    fn paths(&self) -> (PathBuf, PathBuf) {
        (self.folder.path().join("cert"), self.folder.path().join("key"))
    }

    fn server(&self) -> TlsServer {
        let (cert, key) = self.paths();
        TlsServer::load(&cert, &key).expect("loads")
    }
}

fn write_pair(folder: &Path) -> CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed(vec![NAME.to_string()]).expect("a certificate");
    std::fs::write(folder.join("cert"), made.cert.pem()).expect("writes");
    std::fs::write(folder.join("key"), made.signing_key.serialize_pem()).expect("writes");
    made.cert.der().clone()
}

fn client_config(root: &CertificateDer<'static>, version: &'static rustls::SupportedProtocolVersion) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).expect("a root");
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[version])
        .expect("a version")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

fn client(config: &Arc<ClientConfig>, name: &'static str) -> ClientConnection {
    ClientConnection::new(Arc::clone(config), ServerName::try_from(name).expect("a name")).expect("a client")
}

fn client_of(pair: &Pair, version: &'static rustls::SupportedProtocolVersion) -> ClientConnection {
    client(&Arc::new(client_config(&pair.root, version)), NAME)
}

/// The bytes that the client sends now.
fn says(client: &mut ClientConnection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while client.wants_write() {
        client.write_tls(&mut bytes).expect("a vector takes everything");
    }
    bytes
}

/// The client receives these bytes. Returns the decrypted data.
fn hears(client: &mut ClientConnection, mut bytes: &[u8]) -> Result<Vec<u8>, rustls::Error> {
    let mut plain = Vec::new();
    while !bytes.is_empty() {
        client.read_tls(&mut bytes).expect("a slice gives everything");
        client.process_new_packets()?;
        let mut part = [0; 4096];
        while let Ok(count @ 1..) = client.reader().read(&mut part) {
            plain.extend_from_slice(&part[..count]);
        }
    }
    Ok(plain)
}

/// Passes bytes in both directions until no side has more. The server gets `step` bytes at a time.
fn shake(session: &mut TlsSession, client: &mut ClientConnection, step: usize) -> Result<(), TlsError> {
    for _ in 0..20 {
        let to_server = says(client);
        for part in to_server.chunks(step) {
            session.on_bytes(part)?;
        }
        let mut to_client = Vec::new();
        session.take_cipher(&mut to_client);
        if to_server.is_empty() && to_client.is_empty() {
            return Ok(());
        }
        hears(client, &to_client)?;
    }
    panic!("a handshake without end");
}

fn noise(count: usize, mut seed: u64) -> Vec<u8> {
    let next = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as u8
    };
    std::iter::repeat_with(next).take(count).collect()
}

#[test]
fn both_versions_work_in_both_directions() {
    let pair = Pair::new();
    for version in VERSIONS {
        for alpn in [vec![], vec![b"http/1.1".to_vec()], vec![b"h2".to_vec(), b"http/1.1".to_vec()]] {
            let mut config = client_config(&pair.root, version);
            config.alpn_protocols = alpn.clone();
            let (mut session, mut client) =
                (pair.server().session().expect("a session"), client(&Arc::new(config), NAME));
            assert!(matches!(session.encrypt(b"early", &mut Vec::new()), Err(TlsError::Handshaking)));
            shake(&mut session, &mut client, usize::MAX).expect("shakes hands");
            assert!(!session.is_handshaking() && !client.is_handshaking());
            assert_eq!(client.alpn_protocol(), alpn.last().map(Vec::as_slice));

            client.writer().write_all(b"GET /stream").expect("writes");
            session.on_bytes(&says(&mut client)).expect("data");
            let mut plain = b"before ".to_vec();
            assert_eq!(session.read_plain(&mut plain), 11);
            assert_eq!(plain, b"before GET /stream");

            let data = noise(1 << 20, 3);
            let mut cipher = Vec::new();
            session.write_plain(&data[..1_000]).expect("encrypts");
            assert!(session.wants_write());
            session.encrypt(&data[1_000..], &mut cipher).expect("encrypts");
            assert!(!session.wants_write() && cipher.len() <= cipher_bytes(1_000) + cipher_bytes(data.len()));
            assert_eq!(hears(&mut client, &cipher).expect("hears"), data);
        }
    }
}

#[test]
fn a_client_of_another_protocol_gets_an_alert() {
    let pair = Pair::new();
    let mut config = client_config(&pair.root, &version::TLS13);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let (mut session, mut client) = (pair.server().session().expect("a session"), client(&Arc::new(config), NAME));
    session.on_bytes(&says(&mut client)).expect_err("no protocol in common");
    let mut alert = Vec::new();
    session.take_cipher(&mut alert);
    let error = hears(&mut client, &alert).expect_err("an alert");
    assert!(error.to_string().contains("NoApplicationProtocol"), "{error}");
}

#[test]
#[ignore = "slow"]
fn received_bytes_may_be_cut_anywhere() {
    let pair = Pair::new();
    let server = pair.server();
    for version in VERSIONS {
        for step in 1..=40 {
            let (mut session, mut client) = (server.clone().session().expect("a session"), client_of(&pair, version));
            shake(&mut session, &mut client, step).expect("shakes hands");
            client.writer().write_all(&noise(40_000, 5)).expect("writes");
            let mut plain = Vec::new();
            for part in says(&mut client).chunks(step) {
                session.on_bytes(part).expect("data");
                session.read_plain(&mut plain);
            }
            assert!(plain == noise(40_000, 5), "step {step}");
        }
        let hello = says(&mut client_of(&pair, version));
        for at in 1..hello.len() {
            let (mut session, mut client) = (server.clone().session().expect("a session"), client_of(&pair, version));
            let hello = says(&mut client);
            session.on_bytes(&hello[..at]).expect("a part");
            assert!(!session.wants_write(), "{at}");
            session.on_bytes(&hello[at..]).expect("the rest");
            shake(&mut session, &mut client, usize::MAX).expect("shakes hands");
            assert!(!client.is_handshaking(), "{at}");
        }
    }
}

#[test]
fn other_protocols_are_found_at_the_first_byte() {
    let pair = Pair::new();
    let mut session = pair.server().session().expect("a session");
    let error = session.on_bytes(b"GET / HTTP/1.1\r\n\r\n").expect_err("plain");
    assert_eq!(error.to_string(), "the client does not speak TLS (its first byte is 0x47): it must connect to wss://");
    assert!(matches!(session.on_bytes(b"more"), Err(TlsError::Over)));
    assert!(matches!(session.encrypt(b"x", &mut Vec::new()), Err(TlsError::Over)));
}

#[test]
#[ignore = "slow"]
fn wrong_bytes_end_a_session_within_its_limits() {
    let pair = Pair::new();
    let server = pair.server();
    // Random bytes after the first byte of a handshake.
    for seed in 0..2_000 {
        let mut bytes = noise(600, seed);
        bytes[0] = HANDSHAKE;
        // Half of them are records of TLS with any length.
        if seed % 2 == 0 {
            bytes[1..3].copy_from_slice(&[3, 3]);
        }
        let mut session = server.clone().session().expect("a session");
        let mut ended = false;
        for _ in 0..200 {
            ended |= session.on_bytes(&bytes).is_err();
            assert!(session.buffered_bytes() <= 4 * INBOX_BYTES_MAX, "seed {seed}");
            assert!(session.is_handshaking(), "seed {seed}");
        }
        assert!(ended, "seed {seed}: 120,000 bytes of noise did not end it");
    }
    // A correct handshake and data with one changed byte.
    for version in VERSIONS {
        let whole = recorded(&pair, version).concat().len();
        for at in 0..whole {
            let (mut session, mut client) = (server.clone().session().expect("a session"), client_of(&pair, version));
            client.writer().write_all(b"GET /stream").expect("writes");
            let mut sent = 0;
            for _ in 0..20 {
                let mut bytes = says(&mut client);
                if (sent..sent + bytes.len()).contains(&at) {
                    bytes[at - sent] ^= 1 << (at % 8);
                }
                sent += bytes.len();
                let _ = session.on_bytes(&bytes);
                let mut back = Vec::new();
                if session.take_cipher(&mut back) == 0 && bytes.is_empty() {
                    break;
                }
                if hears(&mut client, &back).is_err() {
                    break;
                }
            }
        }
    }
}

/// The bytes of a client from its hello to its first data.
fn recorded(pair: &Pair, version: &'static rustls::SupportedProtocolVersion) -> Vec<Vec<u8>> {
    let (mut session, mut client) = (pair.server().session().expect("a session"), client_of(pair, version));
    client.writer().write_all(b"GET /stream").expect("writes");
    let mut flights = Vec::new();
    loop {
        let flight = says(&mut client);
        if flight.is_empty() {
            return flights;
        }
        session.on_bytes(&flight).expect("taken");
        flights.push(flight);
        let mut back = Vec::new();
        session.take_cipher(&mut back);
        hears(&mut client, &back).expect("hears");
    }
}

#[test]
fn the_bytes_of_a_handshake_are_limited() {
    let pair = Pair::new();
    let mut session = pair.server().session().expect("a session");
    // A client hello that claims 60,000 bytes, in records of 1,000.
    let body = [&[1, 0, 0xea, 0x60][..], &[0; 60_000]].concat();
    let mut sent = 0;
    let error = body
        .chunks(1_000)
        .find_map(|part| {
            sent += part.len() + 5;
            let record = [&[HANDSHAKE, 3, 1][..], &(part.len() as u16).to_be_bytes(), part].concat();
            session.on_bytes(&record).err()
        })
        .expect("an end");
    assert!(sent <= HANDSHAKE_BYTES_MAX + 2_000, "{error} after {sent}");
}

#[test]
fn a_client_that_trusts_another_name_ends_the_session() {
    let pair = Pair::new();
    for version in VERSIONS {
        let mut session = pair.server().session().expect("a session");
        let mut client = client(&Arc::new(client_config(&pair.root, version)), "other.example");
        session.on_bytes(&says(&mut client)).expect("a hello");
        let mut back = Vec::new();
        session.take_cipher(&mut back);
        let error = hears(&mut client, &back).expect_err("another name");
        assert!(error.to_string().contains("ledger.example"), "{error}");
        let error = session.on_bytes(&says(&mut client)).expect_err("an alert");
        assert!(error.to_string().contains("alert"), "{error}");
        assert!(session.is_handshaking());
    }
}

#[test]
fn only_new_sessions_have_a_new_pair() {
    let pair = Pair::new();
    let (cert, key) = pair.paths();
    let server = pair.server();
    let mut fan_out = server.clone();
    let config = Arc::new(client_config(&pair.root, &version::TLS13));
    let (mut session, mut old) = (fan_out.session().expect("a session"), client(&config, NAME));
    shake(&mut session, &mut old, usize::MAX).expect("shakes hands");
    // Its ticket makes the next one short.
    let (mut again, mut resumed) = (fan_out.session().expect("a session"), client(&config, NAME));
    shake(&mut again, &mut resumed, usize::MAX).expect("shakes hands");
    assert_eq!(resumed.handshake_kind(), Some(HandshakeKind::Resumed));

    std::fs::write(&cert, "not a certificate").expect("writes");
    let error = server.reload().expect_err("refused").to_string();
    assert!(error.contains("has no certificate"), "{error}");
    let (mut still, mut trusting) = (fan_out.session().expect("a session"), client_of(&pair, &version::TLS13));
    shake(&mut still, &mut trusting, usize::MAX).expect("the pair so far stays");

    let root = write_pair(pair.folder.path());
    let _ = key;
    server.reload().expect("reads");
    let (mut newer, mut trusting) = (fan_out.session().expect("a session"), client_of(&pair, &version::TLS13));
    assert!(shake(&mut newer, &mut trusting, usize::MAX).is_err(), "it is another certificate");
    // An old ticket is not valid for the new pair.
    let (mut newer, mut ticket) = (fan_out.session().expect("a session"), client(&config, NAME));
    assert!(shake(&mut newer, &mut ticket, usize::MAX).is_err(), "it would have to see the new certificate");
    let config = Arc::new(client_config(&root, &version::TLS13));
    let (mut newer, mut trusting) = (fan_out.session().expect("a session"), client(&config, NAME));
    shake(&mut newer, &mut trusting, usize::MAX).expect("shakes hands");

    let mut cipher = Vec::new();
    session.encrypt(b"continues", &mut cipher).expect("encrypts");
    assert_eq!(hears(&mut old, &cipher).expect("hears"), b"continues");
}

#[test]
fn the_client_can_change_the_keys() {
    let pair = Pair::new();
    let (mut session, mut client) = (pair.server().session().expect("a session"), client_of(&pair, &version::TLS13));
    shake(&mut session, &mut client, usize::MAX).expect("shakes hands");
    assert_eq!(client.protocol_version(), Some(ProtocolVersion::TLSv1_3));
    for round in 0..10_u8 {
        client.refresh_traffic_keys().expect("asks");
        client.writer().write_all(&[round; 100]).expect("writes");
        session.on_bytes(&says(&mut client)).expect("data");
        let mut plain = Vec::new();
        session.read_plain(&mut plain);
        assert_eq!(plain, [round; 100]);
        let mut cipher = Vec::new();
        session.encrypt(&[round; 200], &mut cipher).expect("encrypts");
        assert_eq!(hears(&mut client, &cipher).expect("hears"), [round; 200]);
    }
}

#[test]
fn each_side_can_close() {
    let pair = Pair::new();
    for version in VERSIONS {
        let (mut session, mut client) = (pair.server().session().expect("a session"), client_of(&pair, version));
        shake(&mut session, &mut client, usize::MAX).expect("shakes hands");
        session.write_plain(b"last").expect("encrypts");
        session.close();
        let mut cipher = Vec::new();
        session.take_cipher(&mut cipher);
        assert_eq!(hears(&mut client, &cipher).expect("hears"), b"last");
        assert!(matches!(client.reader().read(&mut [0; 8]), Ok(0)), "a clean end");
        assert!(matches!(session.on_bytes(b"x"), Err(TlsError::Over)));

        let (mut session, mut client) = (pair.server().session().expect("a session"), client_of(&pair, version));
        shake(&mut session, &mut client, usize::MAX).expect("shakes hands");
        client.writer().write_all(b"bye").expect("writes");
        client.send_close_notify();
        let said = says(&mut client);
        session.on_bytes(&[&said[..], b"and junk that is ignored"].concat()).expect("an end");
        let mut plain = Vec::new();
        session.read_plain(&mut plain);
        assert!(session.peer_closed() && plain == b"bye");
        session.on_bytes(b"more junk").expect("passed over");
        // A client that still reads gets the rest.
        let mut cipher = Vec::new();
        session.encrypt(b"answer", &mut cipher).expect("encrypts");
        assert_eq!(hears(&mut client, &cipher).expect("hears"), b"answer");
    }
}

#[test]
fn an_idle_session_needs_little_memory() {
    let pair = Pair::new();
    let (mut session, mut client) = (pair.server().session().expect("a session"), client_of(&pair, &version::TLS13));
    shake(&mut session, &mut client, usize::MAX).expect("shakes hands");
    client.writer().write_all(&noise(60_000, 1)).expect("writes");
    session.on_bytes(&says(&mut client)).expect("data");
    session.read_plain(&mut Vec::new());
    session.write_plain(&noise(300_000, 2)).expect("encrypts");
    session.take_cipher(&mut Vec::new());
    assert!(session.buffered_bytes() <= 3 * KEPT_BYTES_MAX, "{}", session.buffered_bytes());
    assert!(size_of::<TlsSession>() <= 8 << 10, "{}", size_of::<TlsSession>());
}

#[test]
fn wrong_files_are_refused_by_name() {
    let (pair, other) = (Pair::new(), Pair::new());
    let (cert, key) = pair.paths();
    let refusal = |cert: &Path, key: &Path| {
        let error = TlsServer::load(cert, key).err().expect("refused").to_string();
        error.replace(&pair.folder.path().display().to_string(), "DIR")
    };
    let (_, other_key) = other.paths();
    let error = refusal(&cert, &other_key);
    assert!(error.starts_with("cert \"DIR/cert\" with key ") && error.contains("must be of one pair"), "{error}");
    assert_eq!(
        refusal(&key, &key),
        "cert \"DIR/key\": has no certificate: it must have the server's certificate in PEM, then the certificates that signed it"
    );
    assert_eq!(
        refusal(&cert, &cert),
        "key \"DIR/cert\": has no private key in PEM (PKCS #8, PKCS #1 or SEC 1, not encrypted)"
    );
    let none = pair.folder.path().join("none");
    assert!(refusal(&none, &key).starts_with("cert \"DIR/none\": No such file"));
    assert!(refusal(&cert, &none).starts_with("key \"DIR/none\": No such file"));
    let broken = std::fs::read_to_string(&key).expect("reads").replace("-----END", "--END");
    std::fs::write(&none, broken).expect("writes");
    assert!(refusal(&cert, &none).contains("has no private key"));
    std::fs::write(&none, vec![b'a'; FILE_BYTES_MAX as usize + 1]).expect("writes");
    assert!(refusal(&none, &key).ends_with("is longer than 1048576 bytes"));
}
