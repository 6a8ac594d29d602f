//! Reads the records of an ERF file.

use sluice_base::wire::erf::{HEADER_BYTES, LINK_ERF, Record};
use sluice_base::wire::packet::LinkType;

use super::errors::{DamageLog, SourceError};
use super::input::Input;
use super::joined::{self, Located, Next};

/// Metadata of the card, and padding.
const WITHOUT_FRAME: [u8; 2] = [27, 48];

/// An ERF file being read.
pub(super) struct Erf {
    /// Number of the file among joined files.
    pub(super) section: u32,
    last_seconds: Option<i64>,
}

impl Erf {
    pub(super) fn new(section: u32) -> Erf {
        Erf { section, last_seconds: None }
    }
}

/// The next record with a frame.
pub(super) fn next(erf: &mut Erf, input: &mut Input, damage: &mut DamageLog) -> Result<Next, SourceError> {
    loop {
        let offset = input.offset();
        let have = input.fill(HEADER_BYTES)?;
        if have == 0 {
            return Ok(Next::End);
        }
        if input.rest().iter().take(HEADER_BYTES).all(|byte| *byte == 0) {
            return match joined::zeros(input, offset, damage)? {
                Next::Again => {
                    damage.add(offset, "; ERF has no record separators, so the next record cannot be found");
                    Ok(Next::End)
                }
                next => Ok(next),
            };
        }
        let Some(header) = input.rest().first_chunk() else {
            damage.report(offset, format!("the file ends inside a record header ({have} of {HEADER_BYTES} bytes)"));
            return Ok(Next::End);
        };
        let record = Record::read(header);
        if !record.follows(erf.last_seconds) {
            if joined::another(input)? {
                return Ok(Next::Another);
            }
            let (kind, bytes) = (record.kind, record.record_bytes);
            damage.report(
                offset,
                format!("not an ERF record (type {kind}, {bytes} bytes, or a timestamp far from the one before); ERF has no record separators, so the next record cannot be found"),
            );
            return Ok(Next::End);
        }
        let bytes = record.record_bytes;
        let have = input.fill(bytes)?;
        if have < bytes {
            damage.report(offset, format!("the file ends inside a record ({have} of {bytes} bytes)"));
            return Ok(Next::End);
        }
        erf.last_seconds = record.seconds().or(erf.last_seconds);
        let at = input.consume(bytes);
        if WITHOUT_FRAME.contains(&record.kind) {
            continue;
        }
        let (link, frame) =
            record.frame(input.bytes(at, bytes)).unwrap_or((LinkType::Other(LINK_ERF), HEADER_BYTES..bytes));
        return Ok(Next::Packet(Located {
            at: at + frame.start,
            bytes: frame.len(),
            original_bytes: record.wire_bytes,
            capture_ns: Some(record.capture_ns),
            interface: u32::from(record.interface),
            section: erf.section,
            link,
        }));
    }
}

/// Whether the packets of a pcap or pcapng file are ERF records.
#[inline(always)]
pub(super) fn is_erf(link: LinkType) -> bool {
    link == LinkType::Other(LINK_ERF)
}

/// Replaces an ERF record in a pcap or pcapng file by its frame.
pub(super) fn unwrap(located: &mut Located, packet: &[u8]) {
    let Some(header) = packet.first_chunk() else { return };
    let record = Record::read(header);
    if let Some((link, frame)) = record.frame(packet) {
        located.at += frame.start;
        located.bytes = frame.len();
        located.original_bytes = record.wire_bytes;
        located.link = link;
    }
}
