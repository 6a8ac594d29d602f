//! The handshake of both sides: any request, any query, any answer, any address.
#![no_main]

use libfuzzer_sys::fuzz_target;
use sluice::internal::ledger::buffer::LedgerBuffer;
use sluice::internal::ledger::client::assemble::Limits;
use sluice::internal::ledger::client::query::Range;
use sluice::internal::ledger::client::url::Url;
use sluice::internal::ledger::client::{Client, query};
use sluice::internal::ledger::server::subscriber::{Connection, Server, Step};

struct AllowAll;

impl sluice::internal::ledger::server::subscriber::AccessPolicy for AllowAll {}

fuzz_target!(|bytes: &[u8]| {
    let mut hub = LedgerBuffer::default();
    let mut connection = Connection::new(0, Default::default());
    for part in bytes.chunks(1 + bytes.len() / 3) {
        connection.on_bytes(part, &hub, Server { run: "run", subscribers: 0 }, &mut AllowAll, 0);
    }
    for _ in 0..8 {
        if matches!(connection.poll(&mut hub, 0), Step::End) {
            break;
        }
    }
    let mut client = Client::new(Range::TIP, Limits { chunk_bytes_max: 4096, ledger_bytes_max: 4096 }).expect("memory");
    let url = Url::parse("ws://h").expect("an address");
    client.connect(&url, None, [0; 24]);
    client.line(0).feed(bytes);
    let _ = client.advance();
    let _ = client.disconnected(0);
    if let Ok(text) = std::str::from_utf8(bytes) {
        if let Ok(range) = query::parse(text) {
            assert!(range.end().is_none_or(|end| end >= range.start()));
        }
        if let Ok(url) = Url::parse(text) {
            let target = url.target(&Range::TIP);
            assert!(target.starts_with('/') && !target.contains(char::is_whitespace), "{target:?}");
            let (_, query) = target.split_once('?').expect("a query");
            assert_eq!(query::parse(query), Ok(Range::TIP), "{target:?}");
        }
    }
});
