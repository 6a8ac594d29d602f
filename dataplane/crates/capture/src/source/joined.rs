//! Files that were joined with `cat`, and zeros in place of lost data. The readers of all formats use this.

use core::ops::Range;

use sluice_base::wire::packet::LinkType;
use sluice_base::wire::pcap::{self, FileKind, PCAP_HEADER_BYTES};
use sluice_runtime::disk::unpack::Packing;

use super::errors::{DamageLog, SourceError};
use super::input::Input;
use super::pcap_header;

/// The place of a packet in the buffer, and its header data.
pub(super) struct Located {
    pub(super) at: usize,
    pub(super) bytes: usize,
    pub(super) original_bytes: u32,
    pub(super) capture_ns: Option<i64>,
    pub(super) interface: u32,
    pub(super) section: u32,
    pub(super) link: LinkType,
}

/// The next thing in the input.
pub(super) enum Next {
    /// A packet.
    Packet(Located),
    /// Damage. It was reported, and reading continues in the same format.
    Again,
    /// The beginning of another file.
    Another,
    /// The end, or damage after which nothing can be read.
    End,
}

/// Whether a capture file begins with these bytes. Needs [`PCAP_HEADER_BYTES`].
pub(super) fn file_begins(bytes: &[u8]) -> bool {
    let Some(magic) = bytes.first_chunk() else { return false };
    match pcap::file_kind(*magic) {
        FileKind::Pcap { .. } | FileKind::Variant(_) => pcap_header::begins(bytes),
        FileKind::Pcapng => pcap::section_order(bytes).is_some(),
        FileKind::Unknown => false,
    }
}

/// Whether a capture file or compressed data begins with these bytes.
pub(super) fn known(bytes: &[u8]) -> bool {
    file_begins(bytes) || Packing::of(bytes).is_some()
}

/// Whether another file begins here. If it is compressed, it is decompressed from here on.
pub(super) fn another(input: &mut Input) -> Result<bool, SourceError> {
    input.fill(PCAP_HEADER_BYTES)?;
    Ok(file_begins(input.rest()) || input.unpack_rest()?)
}

/// Whether a pcap file begins with these bytes.
pub(super) fn pcap_begins(bytes: &[u8]) -> bool {
    bytes.first_chunk().is_some_and(|magic| pcap::file_kind(*magic) != FileKind::Pcapng) && file_begins(bytes)
}

/// The first of `places` in `bytes` where a file begins.
pub(super) fn inside(bytes: &[u8], places: Range<usize>) -> Option<usize> {
    places.into_iter().find(|&at| file_begins(&bytes[at..]))
}

/// Whether there are more zeros than empty packets can have: lost data, or the end of the written part.
pub(super) fn is_hole(input: &mut Input) -> Result<bool, SourceError> {
    /// The smallest sector of a disk.
    const HOLE_BYTES: usize = 512;
    input.fill(HOLE_BYTES)?;
    Ok(input.rest().iter().take(HOLE_BYTES).all(|byte| *byte == 0))
}

/// Skips zeros and reports them. Returns `Again` if something follows.
pub(super) fn zeros(input: &mut Input, offset: u64, damage: &mut DamageLog) -> Result<Next, SourceError> {
    let mut count = 0u64;
    while input.fill(1)? > 0 {
        let zeros = input.rest().iter().take_while(|&&byte| byte == 0).count();
        if zeros == 0 {
            // The first bytes of the next record can also be zero.
            input.unread(3);
            damage.report(offset, format!("{count} bytes of zeros"));
            return Ok(Next::Again);
        }
        input.consume(zeros);
        count += zeros as u64;
    }
    damage.report(
        offset,
        format!("only zeros from here to the end ({count} bytes): the rest of the file was never written"),
    );
    Ok(Next::End)
}
