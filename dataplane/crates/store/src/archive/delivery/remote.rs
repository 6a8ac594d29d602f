//! The requests of an upload for its small objects.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;

use crate::archive::day_objects::{Folder, Uploaded};
use crate::archive::limits::{BEHIND_SEGMENTS, object_bytes_max};
use crate::retention::delivered::Label;
use crate::segments::file_list::{SEALED_SUFFIX, has_writer_name};

/// A failed request.
pub struct RemoteError {
    pub text: String,
    /// The credentials lack the right.
    pub is_denied: bool,
}

/// The directory or bucket that `upload` names. Keys are relative to it.
pub trait Remote: Send + Sync {
    /// A larger object is an error.
    fn get(&self, key: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, RemoteError>;
    /// Without `replace`, an existing object stays, and the result is false.
    fn put(&self, key: &str, bytes: Vec<u8>, replace: bool) -> Result<bool, RemoteError>;
    /// The names of the objects in a folder.
    fn list(&self, folder: &str) -> Result<Vec<String>, RemoteError>;
    /// The names in a folder that lie between two texts.
    fn list_between(&self, folder: &str, after: &str, before: &str) -> Result<Vec<String>, RemoteError>;
    /// Fails if it is a directory that has vanished after a delivery. Reading would find an empty archive.
    fn require_present(&self) -> Result<(), String>;
    /// The identity of a folder, as in the record of deliveries. The top is `""`.
    fn label(&self, folder: &str) -> Label;
    /// For messages.
    fn name(&self, key: &str) -> String;
}

/// A folder of a [`Remote`], during one try.
#[derive(Clone)]
pub(super) struct RemoteFolder<'a> {
    pub(super) remote: &'a dyn Remote,
    /// Empty, or with a slash at its end.
    pub(super) prefix: String,
    pub(super) is_over: &'a dyn Fn() -> bool,
    /// Set when a request to read was denied.
    pub(super) cannot_read: &'a Cell<bool>,
}

impl<'a> RemoteFolder<'a> {
    pub(super) fn top(remote: &'a dyn Remote, is_over: &'a dyn Fn() -> bool, cannot_read: &'a Cell<bool>) -> Self {
        RemoteFolder { remote, prefix: String::new(), is_over, cannot_read }
    }

    pub(super) fn below(&self, prefix: &str) -> RemoteFolder<'a> {
        RemoteFolder { prefix: format!("{}{prefix}", self.prefix), ..self.clone() }
    }

    /// The key for the next request, unless the time is over.
    fn key(&self, name: &str) -> Result<String, String> {
        if (self.is_over)() { Err("sluice has stopped".into()) } else { Ok(format!("{}{name}", self.prefix)) }
    }

    fn read_error(&self, error: RemoteError) -> String {
        self.cannot_read.set(error.is_denied);
        error.text
    }

    /// The names that sort behind the segments, such as those of parts and of further stores. It takes one request.
    pub(super) fn other_names(&self) -> Result<Vec<String>, String> {
        self.remote.list_between(&self.key("")?, BEHIND_SEGMENTS, "z").map_err(|error| self.read_error(error))
    }

    /// The sealed segments from a number on.
    pub(super) fn segments_from(&self, number: u64) -> Result<BTreeSet<String>, RemoteError> {
        let folder = self.key("").map_err(|text| RemoteError { text, is_denied: false })?;
        let names = self.remote.list_between(&folder, &format!("{number:010}"), BEHIND_SEGMENTS)?;
        Ok(names.into_iter().filter(|name| name.ends_with(SEALED_SUFFIX) && has_writer_name(Path::new(name))).collect())
    }

    pub(super) fn uploaded(&self) -> Result<Uploaded, String> {
        Uploaded::fetch(&mut |key| self.get(key))
    }

    /// Writes an object unless it exists. Returns whether it is new.
    pub(super) fn put_new(&self, name: &str, bytes: Vec<u8>) -> Result<bool, String> {
        self.remote.put(&self.key(name)?, bytes, false).map_err(|error| error.text)
    }

    /// As [`RemoteFolder::put_new`]. Some servers refuse conditional requests: they get a check and a plain request.
    pub(super) fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, String> {
        match self.put_new(name, bytes.clone()) {
            Err(_) if self.get(name)?.is_none() => self.put(name, bytes).map(|()| true),
            created => Ok(created == Ok(true)),
        }
    }
}

impl Folder for RemoteFolder<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        self.remote.get(&self.key(key)?, object_bytes_max(key)).map_err(|error| self.read_error(error))
    }

    fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), String> {
        self.remote.put(&self.key(key)?, bytes, true).map(drop).map_err(|error| error.text)
    }

    fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        self.remote.list(&self.key(folder)?).map_err(|error| self.read_error(error))
    }
}
