//! `.tri` segments: blocks of any bytes under right checksums (a fuzzer finds no 128-bit hash), read by the scan, by
//! recovery's rules, as a footer, as a trailer, as records, and as columns.
#![no_main]

use std::fs::{self, File};
use std::sync::Mutex;

use libfuzzer_sys::fuzz_target;
use sluice::internal::store::Packer;
use sluice::internal::store::scan::{ScanMode, check_records, read_footer, scan, unpack};
use sluice::internal::wire::tri::columns::{self, Columns};
use sluice::internal::wire::tri::datagram::Datagram;
use sluice::internal::wire::tri::{
    BlockHeader, BlockIndex, CHUNK_ENTRY_BYTES, Codec, Format, HEADER_BYTES, MAGIC, Records, SECTOR_BYTES,
    SegmentIndex, SegmentInfo, StampSource, Trailer, chunk_checksum, for_each_indexed, pad,
};

/// Compressed records that begin with this are in columns.
const COLUMNS_MARK: &[u8] = b"COLS";
const INFO: SegmentInfo =
    SegmentInfo { uuid: [7; 16], number: 1, created_ns: 0, block_bytes: 8192, stamp_source: StampSource::File };

/// Prints a goal once, when valid `records` begin with a datagram record. `cargo xtask deep fuzz` requires each goal.
fn note_datagram(goal: &'static str, records: &[u8]) {
    static REACHED: Mutex<Vec<&str>> = Mutex::new(Vec::new());

    let mut reached = REACHED.lock().expect("one thread");
    let is_valid = Records::new(records).next().is_some_and(|record| record.is_ok());
    if is_valid && Datagram::parse(records).is_some() && !reached.contains(&goal) {
        reached.push(goal);
        eprintln!("reached: {goal}");
    }
}

/// The bytes as a block of the segment: magic, version and UUID are put in, and checksums over what is there.
fn forge(input: &[u8]) -> Vec<u8> {
    let mut block = input.to_vec();
    block.resize(pad(block.len().max(HEADER_BYTES)), 0);
    block[..8].copy_from_slice(&MAGIC);
    let format = if block[24] % 2 == 1 { Format::V1 } else { Format::V2 };
    block[24..26].copy_from_slice(&format.version().to_le_bytes());
    block[48..64].copy_from_slice(&INFO.uuid);
    let Ok(header) = BlockHeader::parse(&block) else { return block };
    if header.block_bytes() > block.len() {
        return block;
    }
    let index_at = HEADER_BYTES + header.records_bytes as usize;
    if let Ok(index) = BlockIndex::parse(&header, &block[index_at..header.block_bytes()]) {
        for (number, chunk) in index.chunks.iter().enumerate() {
            let span = index.chunk_span(&header, number);
            let Some(records) = block[HEADER_BYTES..index_at].get(span) else { continue };
            let mut chunk = *chunk;
            chunk.checksum = chunk_checksum(records);
            chunk.encode(&mut block[index_at + number * CHUNK_ENTRY_BYTES..]);
        }
    }
    header.seal(format, &mut block[..header.block_bytes()]);
    block
}

/// Both walks find the same number of records.
fn walk(input: &[u8]) {
    assert!(Records::new(input).count() <= input.len());
    note_datagram("a datagram record", input);

    let mut count = 0;
    let counted = for_each_indexed(input, |record| count += record.count).map(|()| count);
    assert_eq!(counted, Records::new(input).try_fold(0, |count, record| record.map(|_| count + 1)));
}

/// The valid records at the start come back unchanged. They are repeated, so that their tables get columns.
fn pack_and_unpack(input: &[u8]) {
    let mut walk = Records::new(input);
    let mut valid = 0;
    while let Some(Ok(_)) = walk.next() {
        valid = walk.record_at();
    }
    let records = input[..valid].repeat(if valid < 256 { 33 } else { 1 });

    for records in [input, &records] {
        if let Some(mut sections) = Columns::default().arrange(records).map(|sections| sections.map(<[u8]>::to_vec)) {
            let mut restored = vec![0; records.len()];
            columns::restore(sections.each_mut().map(Vec::as_mut_slice), &mut restored).expect("its own sections");
            assert_eq!(restored, records);
        }
    }

    restore_changed(&records, &input[valid..]);

    let mut stored = Vec::new();
    if valid > 0 && Packer::new(1).expect("a context").pack(&records, &mut stored) {
        assert_eq!(unpacked(&stored, records.len()).as_ref(), Some(&records));
        if stored.starts_with(COLUMNS_MARK) {
            note_datagram("a datagram record through compressed columns", &records);
        }
    }
}

/// Random bytes are rarely sections that fit together. So this changes single bytes in the sections of valid records.
fn restore_changed(records: &[u8], changes: &[u8]) -> Option<()> {
    let mut sections = Columns::default().arrange(records)?.map(<[u8]>::to_vec);
    let mut is_changed = false;
    for &[section, at, bits] in changes.as_chunks().0.iter().take(4) {
        let section = usize::from(section) % sections.len();
        if let Some(byte) = sections[section].get_mut(usize::from(at)) {
            *byte ^= bits;
            is_changed |= bits != 0;
        }
    }
    is_changed.then_some(())?;

    let mut restored = vec![0; records.len()];
    columns::restore(sections.each_mut().map(Vec::as_mut_slice), &mut restored)?;
    note_datagram("a datagram record from forged columns", &restored);
    walk(&restored);
    Some(())
}

fn unpacked(stored: &[u8], raw_bytes: usize) -> Option<Vec<u8>> {
    let any = BlockHeader::parse(&INFO.encode(Format::NEW)).expect("a header");
    let header = BlockHeader {
        codec: Codec::Zstd,
        records_bytes: stored.len() as u32,
        records_raw_bytes: raw_bytes as u32,
        ..any
    };
    let mut records = Vec::new();
    unpack(&header, stored, &mut records).ok().map(|()| records)
}

/// Any bytes as sections, and as stored columns. The first bytes give the lengths.
fn restore(input: &[u8]) -> Option<()> {
    let (&[heads, times, lengths, low, high], rest) = input.split_first_chunk()?;
    let raw_bytes = usize::from(u16::from_le_bytes([low, high]));
    unpacked(&[COLUMNS_MARK, rest].concat(), raw_bytes);

    let mut bytes = rest.to_vec();
    let mut tables = &mut bytes[..];
    let mut take = |bytes: u8| tables.split_off_mut(..usize::from(bytes));
    columns::restore([take(heads)?, take(times)?, take(lengths)?, tables], &mut vec![0; raw_bytes])
}

fuzz_target!(|input: &[u8]| {
    let _ = SegmentInfo::parse(input);
    let _ = Trailer::parse(input);
    walk(input);
    pack_and_unpack(input);
    restore(input);
    sluice::internal::store::count_envelopes(input);
    let block = forge(input);
    let _ = SegmentIndex::parse_footer(&block);
    if let Ok(header) = BlockHeader::parse(&block)
        && header.block_bytes() <= block.len()
    {
        let (records, index) = block[HEADER_BYTES..header.block_bytes()].split_at(header.records_bytes as usize);
        if let Ok(index) = BlockIndex::parse(&header, index) {
            let _ = check_records(&header, &index, records);
        }
    }
    let mut segment = INFO.encode(Format::NEW).to_vec();
    segment.extend_from_slice(&block);
    segment.extend_from_slice(&vec![0; SECTOR_BYTES]);
    segment.extend_from_slice(&block);
    let path = std::env::temp_dir().join(format!("sluice-fuzz-{}.tri", std::process::id()));
    fs::write(&path, &segment).expect("space for a small file");
    let file = File::open(&path).expect("just written");
    for depth in [ScanMode::Index, ScanMode::Full] {
        let scanned = scan(&file, &path, depth, false).expect("its header is whole");
        assert!(scanned.end <= segment.len() as u64 && scanned.index.blocks.len() <= 2);
    }
    let _ = read_footer(&file, &path, &INFO);
});
