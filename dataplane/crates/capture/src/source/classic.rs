//! Reads the records of a pcap file, also if the file is cut, damaged, or joined from several files.
//!
//! pcap has no marks between records. After damage, the reader searches for three records that follow each other and have similar
//! timestamps.

use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::pcap::{
    ByteOrder, PACKET_BYTES_MAX, PCAP_HEADER_BYTES, PCAP_RECORD_BYTES, PcapHeader, PcapRecord,
};

use super::erf::is_erf;
use super::errors::{DamageLog, SourceError};
use super::input::Input;
use super::joined::{self, Located, Next};
use super::pcap_header::{Modified, read_header};

/// Bytes that are read to find the unit of the timestamps.
const LOOK_AHEAD_BYTES: usize = 256 * 1024;
/// If one fraction of a second in this many exceeds a million, the file's timestamps are nanoseconds. With nanoseconds, only one in a
/// thousand is below a million.
const NANOSECONDS_ONE_IN: u64 = 50;
/// Most seconds between neighbouring timestamps, when damage is suspected.
const NEIGHBOUR_SECONDS: i64 = 86_400;

/// A pcap file being read.
pub(super) struct Classic {
    header: PcapHeader,
    /// Size of a record header: 16, or more in variants of pcap.
    head_bytes: usize,
    /// Number of the file among joined files.
    pub(super) section: u32,
    records: u64,
    /// Records with a fraction of more than a million.
    beyond: u64,
    last_ns: Option<i64>,
}

impl Classic {
    /// Reads the file header at the input's position.
    ///
    /// Errors: a text with the reason why the file cannot be read.
    pub(super) fn open(input: &mut Input, section: u32) -> Result<Result<Classic, String>, SourceError> {
        let have = input.fill(PCAP_HEADER_BYTES)?;
        let Some(bytes) = input.rest().first_chunk::<PCAP_HEADER_BYTES>() else {
            return Ok(Err(format!("the file ends inside the pcap header ({have} of {PCAP_HEADER_BYTES} bytes)")));
        };
        let Some((header, modified)) = read_header(bytes) else { unreachable!("the caller knows the magic") };
        if header.version.0 != 2 {
            let (major, minor) = header.version;
            return Ok(Err(format!("pcap version {major}.{minor}: sluice reads only 2.x")));
        }
        // The file header of Ixia ends with the length of all records.
        input.consume(PCAP_HEADER_BYTES);
        if modified == Modified::Ixia {
            let more = input.fill(4)?.min(4);
            input.consume(more);
        }
        let mut classic =
            Classic { header, head_bytes: PCAP_RECORD_BYTES, section, records: 0, beyond: 0, last_ns: None };
        if input.is_file() {
            input.fill(LOOK_AHEAD_BYTES)?;
        }
        if modified == Modified::Kuznetzov {
            // After the lengths come interface, protocol and packet type. One version has four more bytes.
            let wholes = [24, 28].map(|head_bytes| classic.follow(input.rest(), head_bytes));
            classic.head_bytes = if wholes[1] > wholes[0] { 28 } else { 24 };
        }
        classic.tell_unit(input.rest());
        Ok(Ok(classic))
    }

    /// Number of records in `bytes` that follow each other, at most eight.
    fn follow(&self, bytes: &[u8], head_bytes: usize) -> usize {
        let mut at = 0;
        for records in 0..8 {
            let Some(head) = bytes.get(at..).and_then(|rest| rest.first_chunk()) else { return records };
            let record = self.header.record(head);
            if !record.fraction_ok || record.captured_bytes == 0 || !lengths_ok(&record) {
                return records;
            }
            at += head_bytes + record.captured_bytes as usize;
        }
        8
    }

    /// Detects nanoseconds in a file that declares microseconds: some programs always write the same magic number.
    fn tell_unit(&mut self, bytes: &[u8]) {
        let (mut at, mut records, mut beyond) = (0, 0u64, 0u64);
        while let Some(head) = bytes.get(at..).and_then(|rest| rest.first_chunk()) {
            let record = self.header.record(head);
            if record.captured_bytes > PACKET_BYTES_MAX {
                break;
            }
            records += 1;
            beyond += u64::from(self.beyond_a_million(head));
            at += self.head_bytes + record.captured_bytes as usize;
        }
        self.header.nanoseconds |= beyond > 0 && beyond * NANOSECONDS_ONE_IN >= records;
    }

    fn beyond_a_million(&self, head: &[u8; PCAP_RECORD_BYTES]) -> bool {
        let fraction = self.header.order.u32(head, 4).unwrap_or(0);
        !self.header.nanoseconds && (1_000_000..1_000_000_000).contains(&fraction)
    }

    /// The short path of [`Classic::next`], for the usual version and byte order: the record and the header after it are in the buffer,
    /// and show no damage. Returns the packet's place in `rest`, and the length of its record.
    #[inline(always)]
    pub(super) fn ordinary(&self, rest: &[u8]) -> Option<(Located, usize)> {
        if self.header.order != ByteOrder::Little || self.header.version.1 != 4 || is_erf(self.header.link) {
            return None;
        }
        let header = PcapHeader { order: ByteOrder::Little, version: (2, 4), ..self.header };
        let record = header.record(rest.first_chunk()?);
        let next = header.record(rest.get(self.head_bytes + record.captured_bytes as usize..)?.first_chunk()?);
        if !(record.fraction_ok && record.captured_bytes > 0 && lengths_ok(&record) && may_follow(&record, &next)) {
            return None;
        }
        Some((self.located(0, &record), self.head_bytes + record.captured_bytes as usize))
    }

    /// Counts records that [`Classic::ordinary`] has read. The last one has this time.
    #[inline(always)]
    pub(super) fn count(&mut self, records: u64, last_ns: Option<i64>) {
        (self.records, self.last_ns) = (self.records + records, last_ns);
    }

    /// The next record.
    pub(super) fn next(&mut self, input: &mut Input, damage: &mut DamageLog) -> Result<Next, SourceError> {
        let offset = input.offset();
        let have = input.fill(self.head_bytes)?;
        if have == 0 {
            return Ok(Next::End);
        }
        let head = match input.rest().first_chunk::<PCAP_RECORD_BYTES>() {
            Some(head) if have >= self.head_bytes => *head,
            _ if input.rest().iter().all(|byte| *byte == 0) => return joined::zeros(input, offset, damage),
            _ => {
                let head_bytes = self.head_bytes;
                damage.report(offset, format!("the file ends inside a record header ({have} of {head_bytes} bytes)"));
                return Ok(Next::End);
            }
        };
        let mut record = self.header.record(&head);
        // The first bytes of another file can look like a valid record, but of a distant day.
        let is_near = self.last_ns.is_some_and(|last_ns| are_neighbours(last_ns, record.capture_ns));
        let odd_time = !is_near || !record.fraction_ok;
        if odd_time || record.captured_bytes > PACKET_BYTES_MAX || record.captured_bytes | record.original_bytes == 0 {
            // Joined files and zeros also look like this.
            if joined::another(input)? {
                return Ok(Next::Another);
            }
            if head == [0; PCAP_RECORD_BYTES] && joined::is_hole(input)? {
                let next = joined::zeros(input, offset, damage)?;
                return if matches!(next, Next::End) { Ok(next) } else { self.resume(input, offset, damage) };
            }
            if record.captured_bytes > PACKET_BYTES_MAX {
                let bytes = record.captured_bytes;
                damage.report(offset, format!("a record of {bytes} bytes, above the limit of {PACKET_BYTES_MAX}"));
                input.consume(1);
                return self.resume(input, offset, damage);
            }
        }
        let bytes = self.head_bytes + record.captured_bytes as usize;
        let have = input.fill(bytes)?;
        if (have < bytes || !self.followed(input, bytes, &record)?)
            && let Some(at) = joined::inside(&input.rest()[..have], self.head_bytes..bytes.min(have))
        {
            let begins = offset + at as u64;
            damage.report(offset, format!("an incomplete record: another file begins inside it, at offset {begins}"));
            input.consume(at);
            return Ok(Next::Another);
        }
        let wrong = record.captured_bytes > record.original_bytes;
        if wrong && (have < bytes || !self.followed(input, bytes, &record)?) {
            let (stored, whole) = (record.captured_bytes, record.original_bytes);
            damage.report(offset, format!("a record with a wrong length: {stored} bytes of a packet of {whole}"));
            input.consume(1);
            return self.resume(input, offset, damage);
        }
        if have < bytes {
            let (have, bytes) = (have - self.head_bytes, bytes - self.head_bytes);
            damage.report(offset, format!("the file ends inside a record ({have} of {bytes} bytes)"));
            return Ok(Next::End);
        }
        self.records += 1;
        if !record.fraction_ok {
            self.beyond += u64::from(self.beyond_a_million(&head));
            if self.beyond * NANOSECONDS_ONE_IN >= self.records && self.beyond_a_million(&head) {
                self.header.nanoseconds = true;
                record = self.header.record(&head);
            } else {
                damage.report(
                    offset,
                    "a timestamp with a fraction of more than a second: the fraction is ignored".to_string(),
                );
            }
        }
        self.last_ns = Some(record.capture_ns);
        Ok(Next::Packet(self.located(input.consume(bytes), &record)))
    }

    /// The packet of the record that begins at `at`.
    #[inline(always)]
    fn located(&self, at: usize, record: &PcapRecord) -> Located {
        Located {
            at: at + self.head_bytes,
            bytes: record.captured_bytes as usize,
            original_bytes: record.original_bytes,
            capture_ns: Some(record.capture_ns),
            interface: 0,
            section: self.section,
            link: self.header.link,
        }
    }

    /// Whether the next record can follow after `bytes`, or is not read yet.
    fn followed(&self, input: &mut Input, bytes: usize, record: &PcapRecord) -> Result<bool, SourceError> {
        if input.is_file() {
            input.fill(bytes + PCAP_RECORD_BYTES)?;
        }
        let Some(head) = input.rest()[bytes..].first_chunk() else { return Ok(true) };
        Ok(may_follow(record, &self.header.record(head)))
    }

    /// Searches for the next place where records follow each other, and reports it.
    fn resume(&self, input: &mut Input, damaged_at: u64, damage: &mut DamageLog) -> Result<Next, SourceError> {
        loop {
            let have = input.fill(PCAP_HEADER_BYTES)?;
            if have < PCAP_RECORD_BYTES {
                input.consume(have);
                damage.add(damaged_at, "; no other record was found");
                return Ok(Next::End);
            }
            let found = if joined::file_begins(input.rest()) {
                Next::Another
            } else if self.resumes(input)? {
                Next::Again
            } else {
                input.consume(1);
                continue;
            };
            damage.add(damaged_at, &format!("; reading continues at offset {}", input.offset()));
            return Ok(found);
        }
    }

    /// Whether three records, or the last ones of the file, follow each other from here.
    fn resumes(&self, input: &mut Input) -> Result<bool, SourceError> {
        let mut at = 0;
        for _ in 0..3 {
            let have = input.fill(at + self.head_bytes)?;
            if at > 0 && have == at {
                return Ok(true);
            }
            let Some(head) = input.rest().get(at..).and_then(|rest| rest.first_chunk()) else { return Ok(false) };
            let record = self.header.record(head);
            let seconds = record.capture_ns.div_euclid(NANOS_PER_SECOND);
            let last = self.last_ns.map(|last_ns| last_ns.div_euclid(NANOS_PER_SECOND));
            let near = last.is_none_or(|last| (last - seconds).abs() <= NEIGHBOUR_SECONDS);
            if !(near && seconds > 0 && record.fraction_ok && record.captured_bytes > 0 && lengths_ok(&record)) {
                return Ok(false);
            }
            at += self.head_bytes + record.captured_bytes as usize;
        }
        Ok(input.fill(at)? >= at)
    }
}

#[inline(always)]
fn may_follow(record: &PcapRecord, next: &PcapRecord) -> bool {
    lengths_ok(next) && are_neighbours(record.capture_ns, next.capture_ns)
}

#[inline(always)]
fn are_neighbours(one_ns: i64, other_ns: i64) -> bool {
    (one_ns - other_ns).abs() <= NEIGHBOUR_SECONDS * NANOS_PER_SECOND
}

#[inline(always)]
fn lengths_ok(record: &PcapRecord) -> bool {
    record.captured_bytes <= record.original_bytes && record.original_bytes <= PACKET_BYTES_MAX
}
