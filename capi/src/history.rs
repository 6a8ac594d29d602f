//! Reading feeds from their past into the live stream.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char, c_int};
use std::path::Path;
use std::time::Duration;

use sluice::internal::history::{Begin, CursorReader, HistoryError, HistorySettings, Save};
use sluice::internal::ring::{ConsumerSettings, Received, RingError, StartAt, Wait};
use sluice::internal::store::StoreError;
use sluice::internal::wire::feed_record::FeedMeta;
use sluice::internal::wire::ring::LayoutError;

use crate::message::Message;
use crate::{Failure, call, code, path, text};

/// Starts of `include/sluice/ring.h`.
const OLDEST: u64 = 0;
const LATEST: u64 = u64::MAX - 1;
const NEW: u64 = u64::MAX;
/// `SLUICE_FOREVER`.
const FOREVER: i64 = -1;

/// `sluice_history_options` of the header.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Options {
    stream: *const c_char,
    cursor: *const c_char,
    manual: u32,
    spin: u32,
}

const _: () = assert!(size_of::<Options>() == 24, "as the C compiler lays it out");

const DEFAULT: Options = Options { stream: std::ptr::null(), cursor: std::ptr::null(), manual: 0, spin: 0 };

/// An open feed.
pub struct History {
    reader: CursorReader,
    wait: Wait,
    /// Keys of the latest streams, by their numbers.
    names: BTreeMap<u32, CString>,
    /// Each text that `sluice_history_warning` has returned, with its number of lines. They stay valid until the close.
    warnings: Vec<(usize, CString)>,
}

/// `sluice_history_open` of the header.
///
/// # Safety
/// `feed` is NULL or has room for a pointer. `ring` and `store` are NULL or C strings. `options` is NULL or points to options.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_open(
    feed: *mut *mut History,
    ring: *const c_char,
    store: *const c_char,
    start: u64,
    options: *const Options,
) -> c_int {
    let begin = match start {
        OLDEST => Begin::Oldest,
        LATEST => Begin::Ring(StartAt::Latest),
        NEW => Begin::Ring(StartAt::Head),
        sequence => Begin::Sequence(sequence),
    };
    // SAFETY: the same conditions.
    unsafe { open(feed, ring, store, &begin, options) }
}

/// `sluice_history_open_at` of the header.
///
/// # Safety
/// As [`sluice_history_open`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_open_at(
    feed: *mut *mut History,
    ring: *const c_char,
    store: *const c_char,
    time_ns: i64,
    options: *const Options,
) -> c_int {
    // SAFETY: the same conditions.
    unsafe { open(feed, ring, store, &Begin::Time(time_ns), options) }
}

/// Opens a feed.
///
/// # Safety
/// As [`sluice_history_open`].
unsafe fn open(
    feed: *mut *mut History,
    ring: *const c_char,
    store: *const c_char,
    begin: &Begin,
    options: *const Options,
) -> c_int {
    let opened = call(|| {
        // SAFETY: the caller promises room for a pointer, or NULL.
        let feed = unsafe { feed.as_mut() }.ok_or_else(|| Failure::argument("the feed is NULL"))?;
        *feed = std::ptr::null_mut();
        // SAFETY: NULL, or options that the caller does not change meanwhile.
        let options = unsafe { options.as_ref() }.copied().unwrap_or(DEFAULT);
        // SAFETY: C strings or NULL, as the caller promises.
        let (ring, store, stream) = unsafe { (path(ring)?, path(store)?, text(options.stream, "the stream")?) };
        let cursor = match options.cursor.is_null() {
            true => None,
            // SAFETY: not NULL; a C string, as the caller promises.
            false => Some(unsafe { path(options.cursor)? }),
        };
        let reader = reader(ring, store, begin, stream, cursor, options.manual != 0)?;
        let wait = if options.spin != 0 { Wait::Spin } else { Wait::default() };
        *feed = Box::into_raw(Box::new(History { reader, wait, names: BTreeMap::new(), warnings: Vec::new() }));
        Ok(code::OK)
    });
    opened.unwrap_or_else(|code| code)
}

fn reader(
    ring: &Path,
    store: &Path,
    begin: &Begin,
    stream: Option<&str>,
    cursor: Option<&Path>,
    is_manual: bool,
) -> Result<CursorReader, Failure> {
    // The reader would wait without end for a ring with a mistyped directory.
    if ring.parent().is_some_and(|parent| !parent.as_os_str().is_empty() && !parent.is_dir()) {
        return Err(Failure(code::NOT_YET, format!("ring {}: its directory does not exist", ring.display())));
    }
    let settings = HistorySettings {
        ring: ConsumerSettings { name: "c".into(), follow: true, ..ConsumerSettings::default() },
        stream: stream.map(str::to_owned),
        ..HistorySettings::default()
    };
    let save = if is_manual { Save::OnRequest } else { Save::EachSecond };
    CursorReader::open(ring, store, begin, settings, cursor, save).map_err(failure)
}

/// `sluice_history_read` of the header.
///
/// # Safety
/// `feed` is an open feed or NULL, used by this thread alone; `message` is NULL or points to room for a message.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_read(feed: *mut History, message: *mut Message, timeout_ns: i64) -> c_int {
    let read = call(|| {
        // SAFETY: as the caller promises.
        let History { reader, wait, names, .. } = unsafe { open_feed(feed)? };
        if message.is_null() {
            return Err(Failure::argument("the message is NULL"));
        }
        let timeout =
            if timeout_ns == FOREVER { Duration::MAX } else { Duration::from_nanos(timeout_ns.max(0) as u64) };
        let record = match reader.recv(*wait, timeout).map_err(failure)? {
            Received::Record { record, .. } => record,
            Received::TimedOut => return Ok(code::EMPTY),
            Received::Died => return Ok(code::STOPPED),
            Received::Stalled => return Ok(code::STALLED),
            Received::Resumed => return Ok(code::RESUMED),
            Received::Replaced { .. } => return Ok(code::REPLACED),
        };
        let FeedMeta {
            stream_index, kind, side, flags, sequence, capture_ns, send_ns, stamp_source, clock_epoch, ..
        } = record.meta;
        let filled = Message {
            stream_index,
            kind,
            side,
            flags,
            sequence,
            capture_ns,
            send_ns,
            clock: stamp_source,
            epoch: clock_epoch,
            zero: [0; 6],
            last: record.gap_last.unwrap_or(sequence),
            stream: record.stream.map_or(c"".as_ptr(), |key| name(names, stream_index, key)),
            body: record.body.as_ptr(),
            bytes: record.body.len(),
        };
        // SAFETY: room for a message, as the caller promises.
        unsafe { message.write(filled) };
        Ok(code::RECORD)
    });
    read.unwrap_or_else(|code| code)
}

/// `sluice_history_save` of the header.
///
/// # Safety
/// `feed` is an open feed or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_save(feed: *mut History) -> c_int {
    let saved = call(|| {
        // SAFETY: as the caller promises.
        unsafe { open_feed(feed)? }.reader.save().map_err(failure)?;
        Ok(code::OK)
    });
    saved.unwrap_or_else(|code| code)
}

/// `sluice_history_warning` of the header.
///
/// # Safety
/// `feed` is an open feed or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_warning(feed: *mut History) -> *const c_char {
    // SAFETY: as the caller promises.
    let Some(History { reader, warnings, .. }) = (unsafe { feed.as_mut() }) else { return std::ptr::null() };

    let lines = [reader.reader().warnings(), reader.reader().store_warnings()];
    let count = lines[0].len() + lines[1].len();
    if count > warnings.last().map_or(0, |(known, _)| *known) {
        warnings.push((count, CString::new(lines.concat().join("; ").replace('\0', "?")).unwrap_or_default()));
    }
    warnings.last().map_or(std::ptr::null(), |(_, text)| text.as_ptr())
}

/// `sluice_history_is_live` of the header.
///
/// # Safety
/// `feed` is an open feed or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_is_live(feed: *const History) -> c_int {
    // SAFETY: as the caller promises.
    unsafe { feed.as_ref() }.map_or(0, |feed| feed.reader.reader().is_live().into())
}

/// `sluice_history_lag` of the header.
///
/// # Safety
/// `feed` is an open feed or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_lag(feed: *const History) -> u64 {
    // SAFETY: as the caller promises.
    unsafe { feed.as_ref() }.map_or(0, |feed| feed.reader.reader().lag())
}

/// `sluice_history_close` of the header.
///
/// # Safety
/// `feed` is an open feed or NULL, and is not used again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_history_close(feed: *mut History) {
    if !feed.is_null() {
        // SAFETY: made by `sluice_history_open`, and closed once.
        let feed = unsafe { Box::from_raw(feed) };
        _ = call(|| {
            drop(feed);
            Ok(())
        });
    }
}

/// The feed behind a pointer.
///
/// # Safety
/// `feed` is NULL or an open feed. No other thread uses it as long as the returned reference exists.
unsafe fn open_feed<'a>(feed: *mut History) -> Result<&'a mut History, Failure> {
    // SAFETY: this function's own condition.
    unsafe { feed.as_mut() }.ok_or_else(|| Failure::argument("the feed is NULL"))
}

/// The key of a stream as a C string, made once. The number of a stream in a reader always means the same stream.
fn name(names: &mut BTreeMap<u32, CString>, index: u32, key: &str) -> *const c_char {
    /// As many as a ring has at once.
    const NAMES_MAX: usize = 4_096;
    if names.len() >= NAMES_MAX && !names.contains_key(&index) {
        names.pop_first();
    }
    names.entry(index).or_insert_with(|| CString::new(key).unwrap_or_default()).as_ptr()
}

fn failure(error: HistoryError) -> Failure {
    let code = match &error {
        error if error.is_not_yet() => code::NOT_YET,
        error if error.is_loss() => code::DAMAGED,
        HistoryError::Ring(error) if error.is_of_part() => code::PART,
        HistoryError::Streams { .. } | HistoryError::Store(StoreError::Unsupported(_)) => code::ARGUMENT,
        HistoryError::Ring(RingError::Kind { .. }) => code::KIND,
        HistoryError::Ring(RingError::Element { .. }) => code::SIZE,
        HistoryError::Ring(RingError::Schema { .. }) => code::TYPE,
        HistoryError::Ring(RingError::Layout { source, .. }) => match source {
            LayoutError::Magic(_) | LayoutError::Blackboard | LayoutError::OffsetCheckpoint => code::NO_RING,
            LayoutError::Version(_) => code::VERSION,
            LayoutError::MultiProducer => code::KIND,
            _ => code::DAMAGED,
        },
        _ => code::SYSTEM,
    };
    Failure(code, error.to_string())
}
