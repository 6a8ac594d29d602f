//! Finds the part of a preallocated file that was written.

use std::fs::File;
use std::io;

use sluice_base::sys::file::{drop_cache, next_data};
use sluice_base::wire::tri::SECTOR_BYTES;

/// The end of the written part of a file, on a sector boundary.
///
/// Preallocated space is not read for this. Reading it fills the page cache with zeros, and the kernel then takes them for data
/// (`folio_seek_hole_data` in its `mm/filemap.c`): each search would read, and read ahead, up to the end of the file.
pub(crate) fn end_of_data(file: &File) -> io::Result<u64> {
    let sector = SECTOR_BYTES as u64;
    // There is data after `begin`, and none from `end` on. Most files are written to their end, so this is checked first.
    let (mut begin, mut end) = (0, file.metadata()?.len().next_multiple_of(sector));
    let mut at = end.saturating_sub(sector);
    while end - begin > sector {
        match next_data(file, at)? {
            Some(data) => begin = at.max(data / sector * sector),
            None => end = at,
        }
        at = (begin + (end - begin) / 2) / sector * sector;
    }
    Ok(end)
}

/// Removes the zeros that earlier reads of the preallocated space have left in the page cache, so that [`end_of_data`] is exact.
///
/// One look for a footer is enough to leave some. Pages with unwritten data stay. If this fails, a search is only slower.
pub(crate) fn forget_zeros(file: &File) {
    _ = drop_cache(file);
}

/// Whether the last sector of a file was written. Does not read it either.
pub(crate) fn is_written_to_end(file: &File) -> io::Result<bool> {
    let (bytes, sector) = (file.metadata()?.len(), SECTOR_BYTES as u64);
    Ok(bytes > 0 && next_data(file, (bytes - 1) / sector * sector)?.is_some())
}

/// Whether all bytes are 0. It has no early exit, so that the compiler can use wide instructions.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |all, byte| all | byte) == 0
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn the_end_of_what_was_written_is_found_without_reading_the_rest() {
        let mut file = tempfile::tempfile().unwrap();
        assert_eq!(end_of_data(&file).unwrap(), 0);
        io::Write::write_all(&mut file, &[1; 5000]).unwrap();
        assert_eq!(end_of_data(&file).unwrap(), 8192);
        file.set_len(64 << 20).unwrap();
        for last in [1, 2, 100, 4095, 4096, 10_000, 16_383_u64] {
            file.write_all_at(&[1; 10], last * 4096 + 4000).unwrap();
            assert_eq!(end_of_data(&file).unwrap(), (last + 1) * 4096, "written up to sector {last}");
            assert_eq!(is_written_to_end(&file).unwrap(), last == 16_383);
        }
    }

    #[test]
    fn one_byte_is_enough_not_to_be_zero() {
        let mut bytes = vec![0; 4096];
        assert!(is_zero(&bytes) && is_zero(&[]));
        for at in [0, 7, 2000, 4095] {
            bytes[at] = 1;
            assert!(!is_zero(&bytes), "byte {at}");
            bytes[at] = 0;
        }
    }
}
