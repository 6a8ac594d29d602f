//! TLS connections.

use super::*;

use sluice::internal::access::tls::TlsServer;

fn certificate(directory: &std::path::Path) -> TlsServer {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).expect("a certificate");
    let (cert, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    std::fs::write(&cert, made.cert.pem()).expect("writes");
    std::fs::write(&key, made.signing_key.serialize_pem()).expect("writes");
    TlsServer::load(&cert, &key).expect("a pair")
}

#[test]
fn a_stream_over_tls_is_the_same() {
    let directory = tempfile::tempdir().expect("a directory");
    let tls = certificate(directory.path());
    let mut server = Fanout::start_with(settings(), Extra { tls: Some(tls), ..Extra::default() });
    server.chunk_bytes = 256 << 10;
    let bytes = |sequence: u32| ledger_bytes(sequence, 3 << 20);
    (1..=3).for_each(|sequence| server.ledger(sequence, &bytes(sequence)));
    let url = format!("wss://localhost:{}", server.address.port());
    let settings = FollowSettings {
        retry_for: Some(Duration::ZERO),
        authorities: Some(directory.path().join("cert.pem")),
        ..FollowSettings::default()
    };
    let mut follower = Follower::new(&url, range(1, 6), settings).expect("a URL");
    for sequence in 1..=6 {
        if sequence > 3 {
            server.ledger(sequence, &bytes(sequence));
        }
        let received = follower.next().expect("a stream").expect("a ledger");
        assert!(received.ledger.sequence == sequence && received.ledger.bytes == bytes(sequence));
    }
    assert!(follower.next().expect("an orderly end").is_none());
    drop(follower);
    server.until_is(FanoutCounter::Connections, 0);
    // A client without TLS gets an error, or at least a closed connection.
    let mut plain = Raw::ask(server.address, b"GET /healthz HTTP/1.1\r\n\r\n");
    assert!(!plain.rest().contains("200 OK"));
    server.until_is(FanoutCounter::RefusedTls, 1);
    server.until_is(FanoutCounter::Connections, 0);
}
