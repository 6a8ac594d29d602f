//! Raw frames come only on request, unless the store has nothing else of their feed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;
use sluice::internal::store::{RecordKind, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};

use crate::store::serve::Server;
use crate::support::command::{sluice_in, text};

const MESSAGES: &str = "moldudp64/deep/r0";
/// The frames of a feed with `record = "both"`, and of one with `record = "raw"`.
const COPIES: &str = "raw/deep/A";
const ONLY_FRAMES: &str = "raw/other/A";

fn write(store: &Path, keys: &[&str]) {
    let mut store = SyncStore::create(store, SyncSettings::default()).expect("a store");
    store.notes().stores_raw_frames("deep", true);
    store.notes().stores_raw_frames("other", false);
    for (id, key) in (0..).map(StreamId).zip(keys) {
        store.stream_begin_key(id, key);
        let kind = if *key == MESSAGES { RecordKind::Message } else { RecordKind::Raw };
        store.append(&RecordMeta { kind, ..RecordMeta::message(id, Side::A, 1, 1_000) }, b"tick").expect("stored");
    }
    store.close().expect("closed");
}

fn streams_in(lines: &[u8]) -> Vec<String> {
    let stream = |line| serde_json::from_str::<Value>(line).expect("JSON")["stream"].as_str().map(String::from);
    Vec::from_iter(text(lines).lines().filter_map(stream).collect::<BTreeSet<_>>())
}

/// The streams of a query's records, and its warnings.
#[track_caller]
fn query(folder: &Path, arguments: &str) -> (Vec<String>, String) {
    let done = sluice_in(folder, &Vec::from_iter(["store", "query", "--json"].into_iter().chain(arguments.split(' '))));
    assert!(done.status.success(), "{arguments}: {done:?}");
    (streams_in(&done.stdout), text(&done.stderr))
}

#[test]
fn raw_frames_come_only_on_request() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(&folder.join("store"), &[COPIES, MESSAGES]);
    for selection in ["", " --arrival 0..", " --time 1970", " --sequence 1", " --stream deep"] {
        let (streams, told) = query(folder, &format!("store --partial{selection}"));
        assert!(streams == [MESSAGES] && !told.contains("are left out"), "{selection}: {streams:?} {told}");
    }
    for selection in ["--raw", "--stream raw/deep/A", "--stream raw/"] {
        assert_eq!(query(folder, &format!("store {selection}")).0, [COPIES], "{selection}");
    }

    let server = Server::start(&folder.join("store"), &[]);
    assert_eq!(streams_in(&server.curl("?format=jsonl", &[]).2), [MESSAGES]);
    assert_eq!(streams_in(&server.curl("?format=jsonl&raw", &[]).2), [COPIES]);
    let exported = text(&sluice_in(folder, &["store", "export", "store", "--format=csv", "--out=-"]).stdout);
    assert!(exported.contains(MESSAGES) && !exported.contains(COPIES), "{exported}");
}

#[test]
fn raw_frames_come_by_default_if_their_feed_has_nothing_else() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    write(&folder.join("frames"), &[COPIES]);
    assert_eq!(query(folder, "frames").0, [COPIES]);
    write(&folder.join("store"), &[COPIES, MESSAGES, ONLY_FRAMES]);
    assert_eq!(query(folder, "store").0, [MESSAGES, ONLY_FRAMES]);

    let mut files = fs::read_dir(folder.join("store")).expect("a folder").map(|file| file.expect("a file").path());
    let segment = files.find(|file| file.extension().is_some_and(|end| end == "tri")).expect("a segment");
    assert_eq!(query(folder, segment.to_str().expect("UTF-8")).0, [MESSAGES, ONLY_FRAMES]);

    // Away from its manifest, a segment does not show which feed has its messages.
    fs::copy(segment, folder.join("one.tri")).expect("copied");
    let (streams, told) = query(folder, "one.tri");
    assert!(streams == [MESSAGES] && told.contains(&format!("{ONLY_FRAMES} are left out")), "{streams:?} {told}");
}
