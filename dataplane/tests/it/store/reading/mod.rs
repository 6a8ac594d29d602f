//! What each reader of a store reports when records are missing, damaged or doubled.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use sluice::internal::store::{Reader, RecordMeta, SyncSettings, SyncStore};
use sluice::internal::units::{Side, StreamId};
use sluice::internal::wire::framing::segment::{Protocol, SessionId, SessionKey};

use crate::store::operation::sealed;

mod coverage;
mod http;
mod late;
mod order;
mod parts;
mod raw_frames;
mod rows;
mod table;
mod whole;

const SESSION: &[u8; 10] = b"2024031501";
/// The capture time of message 0: 2024-03-15T13:30:00Z. Each message comes a millisecond later.
const BEGIN_NS: i64 = 1_710_509_400_000_000_000;

/// Writes messages 1 to `messages` of a MoldUDP64 session, about 50 in each segment.
fn write_store(path: &Path, session: &[u8; 10], messages: u64) {
    let settings = SyncSettings { block_bytes: 8192, segment_bytes: 64 << 10, ..SyncSettings::default() };
    write_with(path, session, messages, settings);
}

fn write_with(path: &Path, session: &[u8; 10], messages: u64, settings: SyncSettings) {
    let mut store = SyncStore::create(path, settings).unwrap();
    let session =
        SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session: SessionId(*session) };
    store.stream_begin(StreamId(0), &session, 0);
    for sequence in 1..=messages {
        let meta = RecordMeta::message(StreamId(0), Side::A, sequence, BEGIN_NS + sequence as i64 * 1_000_000);
        store.append(&meta, &[sequence as u8; 900]).unwrap();
    }
    store.close().unwrap();
}

/// A store whose answers are larger than the buffers of pipes and sockets.
fn write_large_store(path: &Path) {
    let settings = SyncSettings { block_bytes: 64 << 10, segment_bytes: 512 << 10, ..SyncSettings::default() };
    write_with(path, SESSION, 12_000, settings);
}

/// First and last sequence of a segment.
fn sequences(segment: &Path) -> (u64, u64) {
    Reader::open(segment).unwrap().streams()[0].sequences.unwrap()
}

/// Changes a file and keeps its date, as a failing disk does.
fn rot(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let (modified, mut bytes) = (fs::metadata(path).unwrap().modified().unwrap(), fs::read(path).unwrap());
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
    File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
}

/// Copies a store with its dates, so that its index stays valid. Returns the new segments.
fn copy_store(from: &Path, to: &Path) -> Vec<PathBuf> {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        fs::copy(entry.path(), &copy).unwrap();
        File::options()
            .write(true)
            .open(copy)
            .unwrap()
            .set_modified(entry.metadata().unwrap().modified().unwrap())
            .unwrap();
    }
    sealed(to)
}
