//! The channels of a store, over all its parts: which groups have which number in the keys.
//!
//! A record that begins a stream has only the groups that had sent by then, and retention deletes it.
//! So each start writes the configured channels into a file. The records add those of imports and of earlier releases.

use std::io;
use std::path::Path;

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file::{self, SmallFileError};
use sluice_feed::channels::known::{GroupSet, KnownChannel, listed};

pub(crate) use super::renames::{FILE_BYTES_MAX, FILE_NAME};
use crate::StoreError;

/// The channels in the store's file, oldest first. The records replace a line that cannot be read.
///
/// # Errors
/// The file exists, and cannot be read for another reason than a bad sector.
pub fn recorded(store: &Path) -> Result<Vec<KnownChannel>, StoreError> {
    let path = store.join(FILE_NAME);
    let bytes = match file::read_small(&path, FILE_BYTES_MAX) {
        Err(SmallFileError::Read(error))
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Vec::new()
        }
        Err(SmallFileError::Read(error)) if error.raw_os_error() == Some(libc::EIO) => {
            sluice_base::log::warn!(
                "cannot read {}: {error}; the channels are taken from the segments",
                path.display()
            );
            Vec::new()
        }
        read => read.map_err(|source| StoreError::io("read", &path, io::Error::other(source)))?,
    };
    Ok(parse_all(&bytes))
}

pub(crate) fn parse_all(bytes: &[u8]) -> Vec<KnownChannel> {
    String::from_utf8_lossy(bytes).split_inclusive('\n').filter_map(parse).collect()
}

fn parse(line: &str) -> Option<KnownChannel> {
    let fields: Vec<&str> = line.strip_suffix('\n')?.splitn(5, '\t').collect();
    let [protocol, number, groups, former, feed] = fields[..] else { return None };
    let set = |text: &str| text.split_whitespace().map(|group| group.parse().ok()).collect::<Option<GroupSet>>();
    let number = number.parse::<u16>().ok()?.checked_sub(1)?;
    Some(KnownChannel {
        feed: feed.into(),
        protocol: protocol.into(),
        number,
        groups: set(groups)?,
        former: set(former)?,
    })
}

/// Replaces the store's file. The caller holds the store's lock.
///
/// # Errors
/// The file cannot be written.
pub fn record(store: &Path, channels: &[KnownChannel]) -> Result<(), StoreError> {
    let line = |KnownChannel { feed, protocol, number, groups, former }: &KnownChannel| {
        format!("{protocol}\t{}\t{}\t{}\t{feed}\n", u32::from(*number) + 1, listed(groups), listed(former))
    };
    let (path, text) = (store.join(FILE_NAME), channels.iter().map(line).collect::<String>());
    durable::write(&path, ".partial", text.as_bytes(), Durability::Data)
        .and_then(|()| file::sync_directory(store))
        .map_err(|source| StoreError::io("write", &path, source))
}
