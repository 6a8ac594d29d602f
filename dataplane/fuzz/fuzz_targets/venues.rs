//! The tables `trades` and `book`: any bytes as the messages of a venue, with losses, and as a file of definitions.
#![no_main]

use std::fs;

use libfuzzer_sys::fuzz_target;
use sluice::internal::history::{Schemas, TableAnswer};
use sluice::internal::store::{RecordMeta, Selection, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

const KEYS: [&str; 6] = [
    "cboe-pitch/1/r0",
    "nyse-pillar/r0",
    "moldudp64/DAY/r0",
    "iex-tp/0x8003/1/0x42870000/r0",
    "iex-tp/0x8004/1/0x42870000/r0",
    "iex-tp/0x8005/1/0x42870000/r0",
];

fuzz_target!(|input: &[u8]| {
    let Some((&venue, mut rest)) = input.split_first() else { return };
    let folder = std::env::temp_dir().join(format!("sluice-fuzz-{}", std::process::id()));
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir(&folder).expect("a new folder");

    let mut schemas = Schemas::default();
    fs::write(folder.join("definitions"), rest).expect("space for a small file");
    let _ = schemas.add_definitions(&folder.join("definitions"));

    // Each message follows its length. The highest bit of the length loses the message before it.
    let path = folder.join("store");
    let mut store = SyncStore::create(&path, SyncSettings::default()).expect("a store");
    store.stream_begin_key(StreamId(0), KEYS[usize::from(venue) % KEYS.len()]);
    let mut sequence = 0;
    while let Some(&length) = rest.split_off_first()
        && let Some(message) = rest.split_off(..usize::from(length & 0x3f))
    {
        sequence += 1 + u64::from(length >> 7);
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, 1_700_000_000_000_000_000);
        store.append(&meta, message).expect("stored");
    }
    store.close().expect("closed");

    for table in ["trades", "book"] {
        let Ok(mut answer) = TableAnswer::open(&path, &Selection::default(), &schemas, table, &[]) else { continue };
        while answer.step().expect("no limit is reached").is_some() {
            answer.rows().flatten().for_each(drop);
        }
    }
});
