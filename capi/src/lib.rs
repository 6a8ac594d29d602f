//! The library behind `history.h`, `store.h` and `write.h` in `include/sluice`: those files say what each function does.
//!
//! Every function checks its pointers for NULL and its lengths. What else the headers ask for, the caller promises. A panic ends here:
//! it becomes an error like any other.

use std::cell::RefCell;
use std::ffi::{CStr, CString, OsStr, c_char, c_int};
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

mod history;
mod message;
mod store;
mod write;

/// Codes of `include/sluice/result.h`.
mod code {
    use std::ffi::c_int;

    pub const OK: c_int = 0;
    pub const EMPTY: c_int = 0;
    pub const RECORD: c_int = 1;
    pub const STOPPED: c_int = 3;
    pub const STALLED: c_int = 4;
    pub const RESUMED: c_int = 5;
    pub const REPLACED: c_int = 6;
    pub const SYSTEM: c_int = -1;
    pub const NOT_YET: c_int = -2;
    pub const NO_RING: c_int = -3;
    pub const VERSION: c_int = -4;
    pub const KIND: c_int = -5;
    pub const SIZE: c_int = -6;
    pub const TYPE: c_int = -7;
    pub const DAMAGED: c_int = -8;
    pub const ARGUMENT: c_int = -11;
    pub const INTERNAL: c_int = -12;
    pub const PART: c_int = -13;
}

thread_local! {
    static LAST_ERROR: RefCell<CString> = RefCell::default();
}

/// Why a call failed: its code, and the text for [`sluice_last_error`].
struct Failure(c_int, String);

impl Failure {
    fn argument(text: impl std::fmt::Display) -> Failure {
        Failure(code::ARGUMENT, text.to_string())
    }

    fn system(error: impl std::fmt::Display) -> Failure {
        Failure(code::SYSTEM, error.to_string())
    }
}

/// Runs the body of a function. An error keeps its text for the caller's thread and gives its code.
fn call<T>(body: impl FnOnce() -> Result<T, Failure>) -> Result<T, c_int> {
    // A panic can leave one writer or store incomplete. The error text asks the user to close it.
    let result = catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let reason = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        let reason = reason.unwrap_or("no reason given");
        Err(Failure(code::INTERNAL, format!("error in the library: {reason}: close this writer or store")))
    });
    result.map_err(|Failure(code, text)| {
        let text = CString::new(text.replace('\0', "\\0")).unwrap_or_default();
        // A thread that ends has no place for it any more.
        _ = LAST_ERROR.try_with(|last| last.replace(text));
        code
    })
}

/// `sluice_last_error` of the headers.
#[unsafe(no_mangle)]
pub extern "C" fn sluice_last_error() -> *const c_char {
    LAST_ERROR.try_with(|text| text.borrow().as_ptr()).unwrap_or(c"".as_ptr())
}

/// A text of the caller; `None` for NULL.
///
/// # Safety
/// `text` is NULL, or ends with a zero and does not change while the result is in use.
unsafe fn text<'a>(text: *const c_char, what: &str) -> Result<Option<&'a str>, Failure> {
    if text.is_null() {
        return Ok(None);
    }
    // SAFETY: not NULL; the rest is this function's own condition.
    let text = unsafe { CStr::from_ptr(text) };
    text.to_str().map(Some).map_err(|_| Failure::argument(format!("{what} is not UTF-8: {text:?}")))
}

/// A path of the caller.
///
/// # Safety
/// As [`text`].
unsafe fn path<'a>(path: *const c_char) -> Result<&'a Path, Failure> {
    if path.is_null() {
        return Err(Failure::argument("the path is NULL"));
    }
    // SAFETY: not NULL; the rest is this function's own condition.
    let path = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()));
    sluice::internal::values::local(path).map_err(Failure::argument)
}
