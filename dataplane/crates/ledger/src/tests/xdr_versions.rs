//! Reads ledgers of every version and union arm of the network's XDR. The crate `stellar-xdr` makes them.
//!
//! A new protocol needs a new version of that crate. Then a `match` here does not compile, or a test fails.

use stellar_xdr::{
    ExtensionPoint, GeneralizedTransactionSet, Hash, LedgerCloseMeta, LedgerCloseMetaExt, LedgerCloseMetaExtV1,
    LedgerCloseMetaV0, LedgerCloseMetaV1, LedgerCloseMetaV2, LedgerCloseValueSignature, LedgerHeader, LedgerHeaderExt,
    LedgerHeaderExtensionV1, LedgerHeaderExtensionV1Ext, LedgerHeaderHistoryEntry, LedgerHeaderHistoryEntryExt, Limits,
    NodeId, PublicKey, PublicKeyType, Signature, StellarValue, StellarValueExt, StellarValueProposedMsValue,
    StellarValueProposedValue, StellarValueSignedMsValue, StellarValueType, TimePoint, TimePointMs, TransactionSet,
    TransactionSetV1, Uint256, UpgradeType, WriteXdr,
};

use crate::meta_stream::check_xdr;
use crate::meta_stream::header;
use crate::meta_stream::newer::{NEWER, PROTOCOL_MAX};
use crate::meta_stream::{Part, RecordReader, ledger_sequence, mark};
use crate::transfer::galexie;

const SEQUENCE: u32 = 77;

/// The value's extension of each kind. It has no wildcard: a new kind must also be added to `meta_stream::walk`.
fn value_ext(kind: StellarValueType) -> StellarValueExt {
    let lc_value_signature = LedgerCloseValueSignature {
        node_id: NodeId(match PublicKeyType::VARIANTS[0] {
            PublicKeyType::PublicKeyTypeEd25519 => PublicKey::PublicKeyTypeEd25519(Uint256([0x11; 32])),
        }),
        signature: Signature([0x22; 63].try_into().expect("at most 64")),
    };
    let (tx_set_hash, previous_ledger_hash) = (Hash([0x33; 32]), Hash([0x44; 32]));
    let close_time_ms = TimePointMs(1_790_000_000_250);
    match kind {
        StellarValueType::Basic => StellarValueExt::Basic,
        StellarValueType::Signed => StellarValueExt::Signed(lc_value_signature),
        StellarValueType::EmptyTxSet => StellarValueExt::EmptyTxSet(StellarValueProposedValue {
            tx_set_hash,
            previous_ledger_hash,
            previous_ledger_version: 28,
            lc_value_signature,
        }),
        StellarValueType::SignedMs => {
            StellarValueExt::SignedMs(StellarValueSignedMsValue { close_time_ms, lc_value_signature })
        }
        StellarValueType::EmptyTxSetMs => StellarValueExt::EmptyTxSetMs(StellarValueProposedMsValue {
            close_time_ms,
            tx_set_hash,
            previous_ledger_hash,
            previous_ledger_version: 30,
            lc_value_signature,
        }),
    }
}

fn header_ext(arm: i32) -> LedgerHeaderExt {
    let ext = LedgerHeaderExtensionV1Ext::V0;
    match ext {
        LedgerHeaderExtensionV1Ext::V0 => {}
    }
    match arm {
        0 => LedgerHeaderExt::V0,
        1 => LedgerHeaderExt::V1(LedgerHeaderExtensionV1 { flags: 4, ext }),
        _ => panic!("LedgerHeader.ext has a new arm, {arm}: add it to header::find"),
    }
}

fn meta_ext(arm: i32) -> LedgerCloseMetaExt {
    match arm {
        0 => LedgerCloseMetaExt::V0,
        1 => LedgerCloseMetaExt::V1(LedgerCloseMetaExtV1 { ext: ExtensionPoint::V0, soroban_fee_write1_kb: 1_234_567 }),
        _ => panic!("LedgerCloseMetaExt has a new arm, {arm}: add it to meta_stream::walk"),
    }
}

fn history_entry(header: LedgerHeader) -> LedgerHeaderHistoryEntry {
    use sha2::Digest;
    let hash = sha2::Sha256::digest(header.to_xdr(Limits::none()).expect("written"));
    LedgerHeaderHistoryEntry { hash: Hash(hash.into()), header, ext: LedgerHeaderHistoryEntryExt::V0 }
}

fn meta(version: i32, ext: LedgerCloseMetaExt, ledger_header: LedgerHeaderHistoryEntry) -> LedgerCloseMeta {
    let previous_ledger_hash = ledger_header.header.previous_ledger_hash.clone();
    let set = TransactionSetV1 { previous_ledger_hash: previous_ledger_hash.clone(), ..TransactionSetV1::default() };
    let tx_set = GeneralizedTransactionSet::V1(set);
    match version {
        0 => LedgerCloseMeta::V0(LedgerCloseMetaV0 {
            ledger_header,
            tx_set: TransactionSet { previous_ledger_hash, ..TransactionSet::default() },
            ..LedgerCloseMetaV0::default()
        }),
        1 => LedgerCloseMeta::V1(LedgerCloseMetaV1 { ext, ledger_header, tx_set, ..LedgerCloseMetaV1::default() }),
        2 => LedgerCloseMeta::V2(LedgerCloseMetaV2 { ext, ledger_header, tx_set, ..LedgerCloseMetaV2::default() }),
        _ => panic!("LedgerCloseMeta has a new version, {version}: add it to meta_stream::walk"),
    }
}

/// A chain of ledgers with every combination of versions and arms before and in the header.
fn all() -> Vec<(u32, Vec<u8>)> {
    let mut metas: Vec<(u32, Vec<u8>)> = Vec::new();
    let mut previous = Hash([9; 32]);
    for version in LedgerCloseMeta::VARIANTS {
        for meta_arm in LedgerCloseMetaExt::VARIANTS {
            for header_arm in LedgerHeaderExt::VARIANTS {
                for kind in StellarValueType::VARIANTS {
                    let ledger_seq = SEQUENCE + metas.len() as u32;
                    let upgrades: Vec<UpgradeType> = (0..metas.len() % 7)
                        .map(|length| UpgradeType(vec![7; length].try_into().expect("short")))
                        .collect();
                    let scp_value = StellarValue {
                        tx_set_hash: Hash([0x55; 32]),
                        close_time: TimePoint(1_790_000_000),
                        upgrades: upgrades.try_into().expect("at most 6"),
                        ext: value_ext(kind),
                    };
                    let header = LedgerHeader {
                        previous_ledger_hash: previous,
                        scp_value,
                        ledger_seq,
                        ext: header_ext(header_arm),
                        ..LedgerHeader::default()
                    };
                    let entry = history_entry(header);
                    previous = entry.hash.clone();
                    let bytes = meta(version, meta_ext(meta_arm), entry).to_xdr(Limits::none()).expect("written");
                    metas.push((ledger_seq, bytes));
                }
            }
        }
    }
    metas
}

#[test]
fn the_newest_known_protocol_is_that_of_the_decoder() {
    assert!(stellar_xdr::VERSION.pkg.starts_with(&format!("{PROTOCOL_MAX}.")));
}

#[test]
fn every_known_arm_is_read() {
    let all = all();
    assert_eq!(all.len(), 3 * 2 * 2 * 5);
    let mut last = [9; 32];
    for (sequence, bytes) in &all {
        assert_eq!(ledger_sequence(bytes), Ok(Some(*sequence)));
        let header = header::read(bytes).expect("a meta").expect("complete");
        assert_eq!((header.sequence, header.holds, header.newer, header.previous), (*sequence, true, None, last));
        last = header.hash;
        check_xdr::check(*sequence, bytes).expect("a complete meta");
    }
    // A batch of all of them can be split again.
    let metas: Vec<Vec<u8>> = all.iter().map(|(_, bytes)| bytes.clone()).collect();
    let object = galexie::encode(SEQUENCE, &metas).expect("packed");
    let batch = galexie::unpack(&object).expect("unpacked");
    let split = galexie::split(&batch).expect("a batch");
    assert!(split.iter().map(|(sequence, bytes)| (*sequence, bytes.to_vec())).eq(all));
}

/// Ledgers with an unknown version, arm or length, and with the correct hash of the header.
fn newer() -> Vec<(&'static str, Vec<u8>)> {
    use sha2::Digest;
    let metas = all();
    let signed = metas.iter().position(|(_, bytes)| bytes[..4] == [0, 0, 0, 2]).expect("a version 2") + 1;
    let bytes = &metas[signed].1;
    let header_at = 8 + 32;
    let located = crate::meta_stream::newer::locate(bytes).expect("it has its hash");
    assert_eq!(located.hash_at, 8);
    let with_header = |header: Vec<u8>| {
        let hash = sha2::Sha256::digest(&header);
        [&bytes[..8], &hash, &header, &bytes[located.end..]].concat()
    };
    let header = &bytes[header_at..located.end];
    let upgrades = u32::from_be_bytes(*header[76..].first_chunk().expect("there"));
    let arm_at = 80 + (0..upgrades).map(|length| 4 + length.next_multiple_of(4) as usize).sum::<usize>();
    assert_eq!(header[arm_at..arm_at + 4], [0, 0, 0, 1], "signed");
    // An arm with another length, as a new protocol may have.
    let mut value = header.to_vec();
    value.splice(arm_at..arm_at + 4, [0, 0, 0, 9, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
    let mut extension = header.to_vec();
    let end = extension.len();
    extension.splice(end - 4.., [0, 0, 0, 5, 1, 2, 3, 4]);
    let mut version = bytes.clone();
    version[3] = 3;
    let mut front = bytes.clone();
    front.splice(4..8, [0, 0, 0, 2, 1, 1, 1, 1, 2, 2, 2, 2]);
    vec![
        ("StellarValue.ext: arm 9", with_header(value)),
        ("LedgerHeader.ext: arm 5", with_header(extension)),
        ("LedgerCloseMeta version 3", version),
        ("LedgerCloseMetaExt: arm 2", front),
    ]
}

#[test]
fn unknown_parts_lose_no_ledger() {
    for (what, bytes) in newer() {
        let header = header::read(&bytes).expect(what).expect("complete");
        let wanted =
            all().iter().position(|(_, known)| known[..4] == [0, 0, 0, 2]).expect("there") as u32 + SEQUENCE + 1;
        assert_eq!((header.sequence, header.holds), (wanted, true), "{what}");
        let error = header.newer.expect("error").to_string();
        assert!(error.starts_with(what) && error.contains(NEWER), "{error}");
        let stream = [&mark(bytes.len())[..], &bytes, &mark(bytes.len()), &bytes].concat();
        for piece in [1, 100, stream.len()] {
            let (mut reader, mut ledgers) = (RecordReader::default(), Vec::new());
            for mut input in stream.chunks(piece) {
                loop {
                    match reader.next(&mut input).expect(what) {
                        Part::Begin { sequence, .. } => ledgers.push((sequence, Vec::new())),
                        Part::Body(bytes) => ledgers.last_mut().expect("begun").1.extend_from_slice(bytes),
                        Part::End => {}
                        Part::More => break,
                    }
                }
            }
            assert_eq!(reader.finish(), Ok(()));
            assert!(ledgers == [(wanted, bytes.clone()), (wanted, bytes.clone())], "{what}, {piece}");
        }
    }
}
