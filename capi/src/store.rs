//! Reading stores.

use std::ffi::{CString, c_char, c_int};

use sluice::internal::store::{
    Answer, FLAG_LATE_FILL, LateWatch, NO_TIME, QueryResult, RecordKind, Selection, StoreError, clock_name,
};
use sluice::internal::wire::feed_record::{FeedMeta, StampOrigin};

use crate::message::Message;
use crate::{Failure, call, code, path, text};

/// An open store, and the query that runs over it.
pub struct Store {
    answer: Answer,
    is_selected: bool,
    /// Keys of the answer's streams.
    names: Vec<CString>,
    /// The text that `sluice_store_warning` has returned last.
    warning: CString,
    late_watch: LateWatch,
    /// The warning about the first late message of the selection.
    late: Option<String>,
    /// A copy of the last body, which is aligned to 8 as those of the other readers are.
    body: Vec<u64>,
}

/// `sluice_store_open` of the header.
///
/// # Safety
/// `name` is NULL or a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_store_open(name: *const c_char) -> *mut Store {
    let opened = call(|| {
        // SAFETY: the caller promises that `name` is NULL or a C string.
        let answer = Answer::open(unsafe { path(name)? }, &Selection::default()).map_err(Failure::system)?;
        Ok(Box::into_raw(Box::new(Store {
            answer,
            is_selected: false,
            names: Vec::new(),
            warning: CString::default(),
            late_watch: LateWatch::default(),
            late: None,
            body: Vec::new(),
        })))
    });
    opened.unwrap_or(std::ptr::null_mut())
}

/// `sluice_store_select` of the header.
///
/// # Safety
/// `store` is NULL or an open store, and no other thread uses it during the call. `stream` is NULL or a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_store_select(store: *mut Store, stream: *const c_char, from: i64, to: i64) -> c_int {
    let mut selection = Selection::default();
    selection.time = Some((from, to));
    // SAFETY: the same conditions.
    unsafe { select(store, stream, selection) }
}

/// `sluice_store_select_sequences` of the header.
///
/// # Safety
/// As [`sluice_store_select`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_store_select_sequences(
    store: *mut Store,
    stream: *const c_char,
    first: u64,
    last: u64,
) -> c_int {
    let mut selection = Selection::default();
    selection.sequence = Some((first, last));
    // SAFETY: the same conditions.
    unsafe { select(store, stream, selection) }
}

/// Begins a query over what the store holds by now.
///
/// # Safety
/// As [`sluice_store_select`].
unsafe fn select(store: *mut Store, stream: *const c_char, mut selection: Selection) -> c_int {
    let begun = call(|| {
        // SAFETY: the caller promises that `store` is NULL or open, that no other thread uses it, and that `stream` is NULL or a C string.
        let (store, stream) = unsafe { (store.as_mut(), text(stream, "the stream")?) };
        let store = store.ok_or_else(|| Failure::argument("the store is NULL"))?;
        (store.is_selected, selection.stream) = (false, stream.map(str::to_owned));
        store.answer.select(&selection).map_err(|error| match error {
            StoreError::Stream { .. } | StoreError::Unsupported(_) => Failure::argument(error),
            _ => Failure::system(error),
        })?;
        let name = |stream: &sluice::internal::store::StreamInfo| CString::new(stream.key.as_str()).unwrap_or_default();
        (store.is_selected, store.names) = (true, store.answer.streams().iter().map(name).collect());
        store.late_watch = LateWatch::new(store.answer.streams().iter().map(|stream| stream.key.as_str()));
        store.late = None;
        Ok(code::OK)
    });
    begun.unwrap_or_else(|code| code)
}

/// `sluice_store_read` of the header.
///
/// # Safety
/// `store` is an open store or NULL, used by this thread alone; `message` is NULL or points to room for a message.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_store_read(store: *mut Store, message: *mut Message) -> c_int {
    let read = call(|| {
        // SAFETY: the caller promises that `store` is NULL or open, and that no other thread uses it.
        let store = unsafe { store.as_mut() }.ok_or_else(|| Failure::argument("the store is NULL"))?;
        if message.is_null() {
            return Err(Failure::argument("the message is NULL"));
        }
        if !store.is_selected {
            return Err(Failure::argument("nothing is selected: call sluice_store_select first"));
        }
        let found = match store.answer.step().map_err(Failure::system)? {
            Some(QueryResult::Record(found)) => found,
            Some(QueryResult::Damage(damage)) => return Err(Failure(code::DAMAGED, damage.to_string())),
            None => return Ok(code::EMPTY),
        };
        let header = &found.header;
        if let Some(text) = store.late_watch.note(found.stream, header) {
            store.late = Some(format!("{text}: for sequence order, use the history reader with the ring \"\""));
        }

        let (words, rest) = found.body.as_chunks();
        let mut last_word = [0; 8];
        last_word[..rest.len()].copy_from_slice(rest);
        store.body.clear();
        store.body.extend(words.iter().chain([&last_word]).map(|word| u64::from_ne_bytes(*word)));

        // The body of a gap is its last sequence.
        let is_data = matches!(header.kind, RecordKind::Message | RecordKind::Raw);
        let filled = Message {
            stream_index: found.stream as u32,
            kind: header.kind as u8,
            side: header.side.0,
            flags: header.flags & FLAG_LATE_FILL,
            sequence: header.sequence,
            capture_ns: header.capture_ns,
            send_ns: if header.send_ns == NO_TIME { FeedMeta::NO_SEND_TIME } else { header.send_ns },
            clock: match clock_name(header.flags) {
                Some("device") => StampOrigin::Device as u8,
                Some(_) => StampOrigin::Hardware as u8,
                None => 0,
            },
            epoch: 0,
            zero: [0; 6],
            last: header.sequence_last(found.body),
            stream: store.names.get(found.stream).map_or(c"".as_ptr(), |name| name.as_ptr()),
            body: store.body.as_ptr().cast(),
            bytes: if is_data { found.body.len() } else { 0 },
        };
        // SAFETY: room for a message, as the caller promises.
        unsafe { message.write(filled) };
        Ok(code::RECORD)
    });
    read.unwrap_or_else(|code| code)
}

/// `sluice_store_warning` of the header.
///
/// # Safety
/// `store` is an open store or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_store_warning(store: *mut Store) -> *const c_char {
    let warning = call(|| {
        // SAFETY: the caller promises that `store` is NULL or open, and that no other thread uses it.
        let Some(store) = unsafe { store.as_mut() }.filter(|store| store.is_selected) else { return Ok(None) };
        let lines = Vec::from_iter(store.answer.warnings().into_iter().chain(store.late.clone()));
        store.warning = CString::new(lines.join("; ").replace('\0', "?")).unwrap_or_default();
        Ok((!store.warning.is_empty()).then_some(store.warning.as_ptr()))
    });
    warning.ok().flatten().unwrap_or(std::ptr::null())
}

/// `sluice_store_close` of the header.
///
/// # Safety
/// `store` is an open store or NULL, and is not used again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_store_close(store: *mut Store) {
    if !store.is_null() {
        // SAFETY: made by `sluice_store_open`, and closed once.
        let store = unsafe { Box::from_raw(store) };
        _ = call(|| {
            drop(store);
            Ok(())
        });
    }
}
