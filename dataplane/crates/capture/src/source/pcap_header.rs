//! The file header of pcap, and of its variants that sluice reads.

use sluice_base::wire::pcap::{FileKind, PCAP_HEADER_BYTES, PcapHeader, file_kind};

/// How the file differs from standard pcap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Modified {
    No,
    /// Longer record headers (Wireshark, `wiretap/libpcap.c`: "ss991029" and "ss990915").
    Kuznetzov,
    /// A longer file header.
    Ixia,
}

/// The header of a pcap file, in standard form. `None`: an unknown magic number.
pub(super) fn read_header(bytes: &[u8; PCAP_HEADER_BYTES]) -> Option<(PcapHeader, Modified)> {
    if let Some(header) = PcapHeader::read(bytes) {
        return Some((header, Modified::No));
    }
    let FileKind::Variant(_) = file_kind(*bytes.first_chunk()?) else { return None };
    let value = |magic: u32| [magic.to_le_bytes(), magic.to_be_bytes()];
    let (micro, nano) = (value(0xa1b2_c3d4), value(0xa1b2_3c4d));
    let known = [
        (value(0xa1b2_cd34), micro, Modified::Kuznetzov),
        (value(0x1c00_01ac), nano, Modified::Ixia),
        (value(0x1c00_01ab), micro, Modified::Ixia),
    ];
    known.into_iter().find_map(|(theirs, ours, modified)| {
        let order = theirs.iter().position(|magic| bytes.starts_with(magic))?;
        let mut standard = *bytes;
        standard[..4].copy_from_slice(&ours[order]);
        Some((PcapHeader::read(&standard)?, modified))
    })
}

/// Whether a pcap file begins here. Stricter than [`is_read`], for the middle of a joined file.
pub(super) fn begins(bytes: &[u8]) -> bool {
    bytes.first_chunk().and_then(read_header).is_some_and(|(header, _)| {
        // Time zone and accuracy are always zero.
        header.version.0 == 2 && header.version.1 <= 4 && bytes[8..16] == [0; 8]
    })
}

/// Whether sluice can read a file with this header.
pub(super) fn is_read(bytes: &[u8; PCAP_HEADER_BYTES]) -> bool {
    read_header(bytes).is_some()
}
