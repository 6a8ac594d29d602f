//! The multicast group and port of each side of a stream.
//!
//! They are the body of the record that begins the stream. Retention deletes this record first. So a file beside the segments
//! repeats them for streams that outlive a segment.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file;
use sluice_base::units::{SIDES_MAX, Side};

use crate::StoreError;

/// The name of the file in the store's directory.
pub(crate) const FILE_NAME: &str = "streams.groups";
/// The most streams in the file: four times as many as a feed can have at once.
const LINES_MAX: usize = 16_384;
/// So many lines with the longest key and four IPv6 groups.
pub(crate) const FILE_BYTES_MAX: u64 = 512 * LINES_MAX as u64;

/// The group of each side, as far as it is known. As text: `A=239.1.1.1:30001 B=239.1.1.2:30001`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SideGroups(pub [Option<SocketAddr>; SIDES_MAX]);

impl SideGroups {
    /// The answers of `recover` have the side after the feed's last one, which has no group. `None` if no group is known.
    pub fn recover_side(&self) -> Option<Side> {
        self.sides().last().map(|(last, _)| Side(last.0 + 1))
    }

    /// `None` if the text names no group.
    pub fn parse(text: &str) -> Option<SideGroups> {
        let mut groups = SideGroups::default();
        for (side, group) in text.split(' ').filter_map(|part| part.split_once('=')) {
            if let Some(side) = (0..SIDES_MAX).find(|&at| side.chars().eq([Side(at as u8).letter()])) {
                groups.0[side] = group.parse().ok();
            }
        }
        groups.sides().next().map(|_| groups)
    }

    /// The sides that have a group.
    pub fn sides(self) -> impl Iterator<Item = (Side, SocketAddr)> {
        (0..).zip(self.0).filter_map(|(side, group)| Some((Side(side), group?)))
    }

    /// Adds the sides that only `other` knows.
    pub fn complete(&mut self, other: SideGroups) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = own.or(other));
    }
}

impl fmt::Display for SideGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = |at| if at == 0 { "" } else { " " };
        self.sides().enumerate().try_for_each(|(at, (side, group))| write!(f, "{}{side}={group}", space(at)))
    }
}

/// The lines of a store's file, oldest first. Empty if there is none.
pub(crate) fn read_file(directory: &Path) -> Vec<(String, SideGroups)> {
    let bytes = file::read_small(&directory.join(FILE_NAME), FILE_BYTES_MAX).unwrap_or_default();
    let line =
        |line: &str| line.split_once('\t').and_then(|(key, groups)| Some((key.into(), SideGroups::parse(groups)?)));
    String::from_utf8_lossy(&bytes).lines().filter_map(line).collect()
}

/// Replaces a store's file. Of too many lines, it keeps the last ones.
pub(crate) fn write_file(directory: &Path, lines: &[(String, SideGroups)]) -> Result<(), StoreError> {
    let path = directory.join(FILE_NAME);
    let kept = &lines[lines.len().saturating_sub(LINES_MAX)..];
    let text = kept.iter().fold(String::new(), |text, (key, groups)| text + &format!("{key}\t{groups}\n"));
    durable::write(&path, ".partial", text.as_bytes(), Durability::Data)
        .map_err(|source| StoreError::io("write", &path, source))
}
