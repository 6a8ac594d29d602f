//! Writing rings.

use std::ffi::{c_char, c_void};

use sluice::internal::ring::{BytesProducer, RecordType, RingSettings};

use crate::{Failure, call, path, text};

/// `sluice_writer_options` of the header.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Options {
    capacity: u64,
    body_bytes: u64,
    type_name: *const c_char,
    align: u32,
    lossless: u32,
    heartbeat: u32,
    keep: u32,
}

const _: () = assert!(size_of::<Options>() == 40, "as the C compiler lays it out");

const DEFAULT: Options =
    Options { capacity: 0, body_bytes: 0, type_name: std::ptr::null(), align: 0, lossless: 0, heartbeat: 0, keep: 0 };

/// `sluice_writer_open` of the header.
///
/// # Safety
/// `name` is NULL or a C string. `options` is NULL or points to options.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_writer_open(
    name: *const c_char,
    record_bytes: usize,
    options: *const Options,
) -> *mut BytesProducer {
    let made = call(|| {
        // SAFETY: NULL, or options that the caller does not change meanwhile.
        let options = unsafe { options.as_ref() }.copied().unwrap_or(DEFAULT);
        // SAFETY: texts or NULL, as the caller promises.
        let (path, type_name) = unsafe { (path(name)?, text(options.type_name, "type_name")?) };
        let defaults = RingSettings::default();
        let settings = RingSettings {
            capacity: if options.capacity == 0 { defaults.capacity } else { options.capacity },
            lossless: options.lossless != 0,
            heartbeat: options.heartbeat != 0,
            keep: options.keep != 0,
            ..defaults
        };
        if record_bytes == 0 {
            return Err(Failure::argument("record_bytes = 0: a record has at least one byte"));
        }
        let align = match options.align {
            0 => 8,
            align @ (1 | 2 | 4 | 8) => align as usize,
            align => {
                return Err(Failure::argument(format!("align = {align}: records are aligned to 1, 2, 4 or 8 bytes")));
            }
        };
        let record = RecordType { bytes: record_bytes, align, name: type_name };
        let body_bytes = (options.body_bytes > 0).then_some(options.body_bytes);
        let producer = BytesProducer::create(path, &settings, &record, body_bytes).map_err(Failure::system)?;
        Ok(Box::into_raw(Box::new(producer)))
    });
    made.unwrap_or(std::ptr::null_mut())
}

/// `sluice_write` of the header.
///
/// # Safety
/// `writer` is an open writer or NULL, used by this thread alone; `records` points to `count` records.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_write(writer: *mut BytesProducer, records: *const c_void, count: usize) -> u64 {
    let written = call(|| {
        // SAFETY: as the caller promises.
        let writer = unsafe { open(writer)? };
        let size = writer.record_bytes();
        let total = count.checked_mul(size).ok_or_else(|| too_long("records", count))?;
        // SAFETY: the caller's records, which do not change meanwhile.
        let records = unsafe { bytes(records, total, "records")? };
        for record in records.chunks_exact(size) {
            writer.write_next(record, 0, &[]).map_err(Failure::argument)?;
        }
        Ok(writer.publish())
    });
    written.unwrap_or(0)
}

/// `sluice_write_body` of the header.
///
/// # Safety
/// `writer` is an open writer or NULL, used by this thread alone; `record` points to a record and `body` to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_write_body(
    writer: *mut BytesProducer,
    record: *const c_void,
    flags: u32,
    body: *const c_void,
    length: usize,
) -> u64 {
    let written = call(|| {
        // SAFETY: as the caller promises.
        let writer = unsafe { open(writer)? };
        // SAFETY: the caller's record and body, which do not change meanwhile.
        let (record, body) = unsafe { (bytes(record, writer.record_bytes(), "record")?, bytes(body, length, "body")?) };
        writer.write_next(record, flags, body).map_err(Failure::argument)?;
        Ok(writer.publish())
    });
    written.unwrap_or(0)
}

/// `sluice_writer_beat` of the header.
///
/// # Safety
/// `writer` is an open writer or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_writer_beat(writer: *mut BytesProducer) {
    // SAFETY: as the caller promises. The function has no result: NULL does nothing.
    _ = call(|| unsafe { open(writer) }.map(|writer| writer.beat()));
}

/// `sluice_writer_restored` of the header.
///
/// # Safety
/// `writer` is an open writer or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_writer_restored(writer: *mut BytesProducer) -> u64 {
    // SAFETY: as the caller promises.
    call(|| unsafe { open(writer) }.map(|writer| writer.restored_files())).unwrap_or(0)
}

/// `sluice_writer_readers` of the header.
///
/// # Safety
/// `writer` is an open writer or NULL, used by this thread alone.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_writer_readers(writer: *mut BytesProducer) -> usize {
    // SAFETY: as the caller promises.
    call(|| unsafe { open(writer) }.map(|writer| writer.readers())).unwrap_or(0)
}

/// `sluice_writer_close` of the header.
///
/// # Safety
/// `writer` is an open writer or NULL, and is not used again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn sluice_writer_close(writer: *mut BytesProducer) {
    if !writer.is_null() {
        // SAFETY: made by `sluice_writer_open`, and closed once.
        let writer = unsafe { Box::from_raw(writer) };
        _ = call(|| {
            drop(writer);
            Ok(())
        });
    }
}

/// The writer behind a pointer.
///
/// # Safety
/// `writer` is NULL or an open writer. No other thread uses it as long as the returned reference exists.
unsafe fn open<'a>(writer: *mut BytesProducer) -> Result<&'a mut BytesProducer, Failure> {
    // SAFETY: this function's own condition.
    unsafe { writer.as_mut() }.ok_or_else(|| Failure::argument("the writer is NULL"))
}

/// The bytes at a pointer, which may be NULL where there are none.
///
/// # Safety
/// `at` is NULL, or `length` bytes are there and do not change while the result is in use.
unsafe fn bytes<'a>(at: *const c_void, length: usize, what: &str) -> Result<&'a [u8], Failure> {
    match length {
        0 => Ok(&[]),
        _ if at.is_null() => Err(Failure::argument(format!("{what} is NULL, but has {length} bytes"))),
        // No object is longer: the number was negative.
        _ if length > isize::MAX as usize => Err(too_long(what, length)),
        // SAFETY: not NULL and no longer than an object can be; the rest is this function's own condition.
        _ => Ok(unsafe { std::slice::from_raw_parts(at.cast(), length) }),
    }
}

fn too_long(what: &str, length: usize) -> Failure {
    Failure::argument(format!("{what}: {length} is more than memory holds"))
}
