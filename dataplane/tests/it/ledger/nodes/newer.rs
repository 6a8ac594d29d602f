//! Real ledgers, changed as a later protocol may change them.

use std::fs;
use std::io::Write;

use sha2::{Digest, Sha256};
use stellar_xdr::{LedgerCloseMeta, LedgerHeader, Limited, Limits, ReadXdr, WriteXdr};

use super::History::First;
use super::{PASSPHRASE, Program, Site, address, framed, records};
use crate::support::ledger::command::{command, path_text};

/// After the version, an empty extension and the hash.
const HEADER_AT: usize = 4 + 4 + 32;

/// A new version of the meta, whose header has an unknown extension that ends in a zero word.
fn with_unknown_header(meta: &[u8], words: usize) -> Vec<u8> {
    let header = LedgerHeader::read_xdr(&mut Limited::new(&meta[HEADER_AT..], Limits::none())).expect("a header");
    let known = header.to_xdr(Limits::none()).expect("encodes");
    let header = [&known[..known.len() - 4], &2_u32.to_be_bytes(), &vec![0; 4 * words]].concat();
    [&3_u32.to_be_bytes()[..], &[0; 4], &Sha256::digest(&header), &header, &meta[HEADER_AT + known.len()..]].concat()
}

#[test]
fn a_server_and_its_relay_warn_once_of_a_vote_for_a_newer_protocol() {
    let Some(site) = Site::new() else { return };
    let stream = site.stream(First);
    let mut previous = None;
    let voted = |(sequence, meta): (u32, &[u8])| {
        let LedgerCloseMeta::V2(mut meta) = LedgerCloseMeta::from_xdr(meta, Limits::none()).expect("a meta") else {
            panic!("the history has version 2");
        };
        let entry = &mut meta.ledger_header;
        entry.header.ledger_version = if sequence < 5 { 30 } else { 31 };
        entry.header.previous_ledger_hash = previous.take().unwrap_or_default();
        entry.hash.0 = Sha256::digest(entry.header.to_xdr(Limits::none()).expect("encodes")).into();
        previous = Some(entry.hash.clone());
        framed(&[&LedgerCloseMeta::V2(meta).to_xdr(Limits::none()).expect("encodes")])
    };
    let stream: Vec<u8> = (2..=8).zip(records(&stream)).flat_map(voted).collect();

    let (server, mut node) = site.fed("a", address(), &[]);
    node.write_all(&stream).expect("written");
    server.has(2, 8);
    let relay = site.relay(&[server.address], &["--start-ledger=2"]);
    relay.has(2, 8);

    for log in [relay.stop(), server.stop()] {
        assert!(log.contains("ledger 5 has protocol 31") && log.matches("a newer protocol").count() == 1, "{log}");
    }
}

#[test]
fn a_ledger_whose_number_cannot_be_read_is_refused() {
    let Some(site) = Site::new() else { return };
    let stream = site.stream(First);
    let ledgers = records(&stream);
    site.server("a", address(), First, (2, 5)).stop();

    for (words, flags) in [(1, &[][..]), (2, &["--reset"])] {
        let (server, mut node) = site.fed("a", address(), flags);
        node.write_all(&framed(&[&with_unknown_header(ledgers[4], words)])).expect("written");
        drop(node);
        assert!(server.process.ends(4).log().contains("the ledger after 5 seems to have the number"));
    }
    site.server("a", address(), First, (6, 7)).has(2, 7);
}

#[test]
fn an_object_with_a_longer_extension_asks_for_a_newer_program() {
    let Some(site) = Site::new() else { return };
    let stream = site.stream(First);
    let longer = |meta: &[u8]| [&meta[..4], &2_u32.to_be_bytes(), &[7; 16], &meta[8..]].concat();
    let ledgers = [longer(records(&stream)[2]), longer(records(&stream)[3])];
    fs::write(site.path("stream.xdr"), framed(&[&ledgers[0], &ledgers[1]])).expect("written");
    fs::write(site.path("batch.xdr"), [[4, 5, 2].map(u32::to_be_bytes).concat(), ledgers.concat()].concat())
        .expect("written");

    let run = |words: &str, code| {
        let mut run = command(&Vec::from_iter(words.split(' ')));
        run.args(["--network-passphrase", PASSPHRASE]).current_dir(path_text(site.home.path()));
        Program::start(run).ends(code).log()
    };
    let export = "export a --out lake --galexie --ledgers-per-file 2";
    run("import stream.xdr --data-dir a", 0);
    run(export, 0);

    for words in [export, "import lake --data-dir b", "import batch.xdr --data-dir c"] {
        let log = run(words, 3);
        assert!(log.contains("install a newer sluice") && !log.contains("--force"), "{words}: {log}");
    }
}
