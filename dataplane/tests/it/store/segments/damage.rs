//! Cut files, flipped bits and random bytes.

use super::*;

/// Bytes of a block that matter: its padding may be cut off without loss.
fn block_end(bytes: &[u8], begin: usize) -> usize {
    sluice::internal::wire::tri::BlockHeader::parse(&bytes[begin..]).unwrap().block_bytes() + begin
}

#[test]
#[ignore = "slow"]
fn after_a_cut_at_any_byte_all_complete_blocks_are_read_and_the_cut_is_reported() {
    let (bytes, records, ends) = unsealed(21, 55, 20);
    assert!(ends.len() >= 3, "{ends:?}");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0000000001-aabbccdd.tri.partial");
    let mut begins = vec![4096];
    begins.extend(ends.iter().map(|end| end.0));
    fs::write(&path, &bytes).unwrap();
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    for cut in (0..=bytes.len()).rev() {
        file.set_len(cut as u64).unwrap();
        let whole = ends.iter().enumerate().take_while(|(at, _)| block_end(&bytes, begins[*at]) <= cut).last();
        let (whole_end, expected) = whole.map_or((4096, 0), |(_, end)| *end);
        // The segment header's own bytes: 128 and a body of 64.
        if cut < 192 {
            let opened = Reader::open_with(directory.path(), ScanMode::Full).unwrap();
            assert!(opened.segments().is_empty() && opened.damage().is_empty(), "cut at {cut}");
            assert_eq!(opened.empty(), [path.as_path()], "cut at {cut}");
            continue;
        }
        let mut reader = Reader::open_with(directory.path(), ScanMode::Full).unwrap();
        let (found, damage) = read_all(&mut reader, Select::All);
        assert_eq!(found, records[..expected], "cut at {cut}");
        assert_eq!(damage, usize::from(cut > whole_end), "cut at {cut}");
        if cut > whole_end {
            let [tear] = reader.damage() else { panic!("cut at {cut}: {:?}", reader.damage()) };
            assert_eq!((tear.offset as usize, tear.file.as_path()), (whole_end, path.as_path()), "cut at {cut}");
            assert!(expected == 0 || !tear.lost.is_empty(), "cut at {cut}: no first sequence lost");
        } else {
            assert!(reader.damage().is_empty(), "cut at {cut}: {:?}", reader.damage());
        }
    }
}

#[test]
fn a_writer_seals_the_complete_blocks_of_a_cut_segment_and_continues() {
    let (bytes, records_before, ends) = unsealed(22, 220, 60);
    for cut in [ends[0].0 - 1, ends[0].0, ends[0].0 + 1, ends[1].0 + 4095, bytes.len() - 4096] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("0000000007-aabbccdd.tri.partial"), &bytes[..cut]).unwrap();
        let expected =
            ends.iter().rev().find(|end| end.0 - 4095 <= cut && block_fits(&bytes, end.0, cut)).map_or(0, |end| end.1);
        let mut store = SyncStore::create(directory.path(), small()).unwrap();
        let more = records(23, 50);
        write_all(&mut store, &more);
        let closed = store.close().unwrap();
        let mut reader = Reader::open_with(directory.path(), ScanMode::Full).unwrap();
        let mut all = records_before[..expected].to_vec();
        all.extend(kept(&more));
        assert_eq!(read_all(&mut reader, Select::All).0, all, "cut at {cut}");
        assert!(reader.segments().iter().all(|segment| segment.sealed));
        assert!(
            reader
                .segments()
                .iter()
                .all(|segment| segment.info.number != 7 || segment.path.ends_with("0000000007-aabbccdd.tri"))
        );
        assert!(closed.files.iter().all(|file| file.to_string_lossy().contains("/0000000008-")), "{:?}", closed.files);
    }
}

fn block_fits(bytes: &[u8], end: usize, cut: usize) -> bool {
    let begin = (4096..end)
        .step_by(4096)
        .rev()
        .find(|&at| sluice::internal::wire::tri::BlockHeader::parse(&bytes[at..]).is_ok());
    block_end(bytes, begin.unwrap()) <= cut
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_loses_only_its_block_and_is_reported() {
    let (bytes, records, ends) = unsealed(31, 400, 55);
    let mut random = Pcg64Mcg::seed_from_u64(32);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0000000001-aabbccdd.tri.partial");
    for _ in 0..500 {
        let at = random.random_range(4096..bytes.len());
        let block = ends.iter().position(|end| at < end.0).unwrap();
        let begin = if block == 0 { 4096 } else { ends[block - 1].0 };
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << random.random_range(0..8);
        fs::write(&path, &flipped).unwrap();
        let mut reader = Reader::open_with(directory.path(), ScanMode::Full).unwrap();
        let (found, damage) = read_all(&mut reader, Select::All);
        assert_eq!(damage, reader.damage().len(), "bit at byte {at}");
        if at >= block_end(&bytes, begin) {
            assert_eq!(found, records, "padding is not data (byte {at})");
            continue;
        }
        let before = if block == 0 { 0 } else { ends[block - 1].1 };
        let expected: Vec<Kept> = [&records[..before], &records[ends[block].1..]].concat();
        assert_eq!(found, expected, "bit at byte {at}");
        let told = &reader.damage()[0];
        assert_eq!(told.offset as usize, begin, "bit at byte {at}: {told}");
        let lost = (ends[block].1 - before) as u64;
        assert!(told.records == Some(lost) || block + 1 == ends.len() || block == 0, "bit at byte {at}: {told}");
        // The lazy reader finds it too, when it gets there.
        let mut lazy = Reader::open(directory.path()).unwrap();
        let told = lazy.damage().len();
        let (found, damage) = read_all(&mut lazy, Select::All);
        assert!(told + damage > 0 && found.len() >= expected.len(), "bit at byte {at}");
        assert!(verify(directory.path()).unwrap().damage.len() == 1, "bit at byte {at}");
    }
}

#[test]
fn a_flipped_bit_in_a_sealed_segment_never_yields_a_wrong_byte() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s.tri");
    let records = records(41, 600);
    let mut store = SyncStore::create(&path, SyncSettings { block_bytes: 32 << 10, ..small() }).unwrap();
    write_all(&mut store, &records);
    store.close().unwrap();
    let (bytes, records) = (fs::read(&path).unwrap(), kept(&records));
    let mut random = Pcg64Mcg::seed_from_u64(42);
    for _ in 0..500 {
        let at = random.random_range(0..bytes.len());
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << random.random_range(0..8);
        fs::write(&path, &flipped).unwrap();
        let Ok(mut reader) = Reader::open(&path) else {
            assert!(at < 4096, "byte {at}: a reader must open whatever has a header");
            continue;
        };
        let (found, damage) = read_all(&mut reader, Select::All);
        assert!(found.iter().all(|record| records.contains(record)), "byte {at}: a record that was never written");
        assert!(found.len() == records.len() || damage + reader.damage().len() > 0, "byte {at}: silent loss");
    }
}

#[test]
fn random_bytes_are_refused_without_a_panic() {
    let mut random = Pcg64Mcg::seed_from_u64(51);
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0000000001-aabbccdd.tri");
    let (whole, _, _) = unsealed(52, 100, 100);
    for _ in 0..300 {
        let mut bytes = whole.clone();
        // Damage in runs: lengths and counts get wild values.
        for _ in 0..random.random_range(1..20) {
            let at = random.random_range(0..bytes.len() - 8);
            bytes[at..at + 8].copy_from_slice(&random.random::<u64>().to_le_bytes());
        }
        fs::write(&path, &bytes).unwrap();
        if let Ok(mut reader) = Reader::open_with(directory.path(), ScanMode::Full) {
            read_all(&mut reader, Select::All);
        }
        let _ = verify(directory.path());
    }
}

/// Writes the checksums of the block at `begin` again, so that only what its fields say is wrong; false where that
/// cannot even be parsed.
fn forge(bytes: &mut [u8], begin: usize, chunks_too: bool) -> bool {
    use sluice::internal::wire::tri::{
        BlockHeader, BlockIndex, CHUNK_ENTRY_BYTES, Format, HEADER_BYTES, chunk_checksum,
    };
    let block = &mut bytes[begin..];
    let Ok(header) = BlockHeader::parse(block) else { return false };
    if header.block_bytes() > block.len() {
        return false;
    }
    let index_at = HEADER_BYTES + header.records_bytes as usize;
    if chunks_too && let Ok(index) = BlockIndex::parse(&header, &block[index_at..header.block_bytes()]) {
        for (number, chunk) in index.chunks.iter().enumerate() {
            let span = index.chunk_span(&header, number);
            let Some(records) = block[HEADER_BYTES..index_at].get(span) else { continue };
            let mut chunk = *chunk;
            chunk.checksum = chunk_checksum(records);
            chunk.encode(&mut block[index_at + number * CHUNK_ENTRY_BYTES..]);
        }
    }
    header.seal(Format::of_block(block).expect("it has parsed"), &mut block[..header.block_bytes()]);
    true
}

#[test]
#[ignore = "slow"]
fn wild_fields_under_right_checksums_are_refused_or_read_without_a_panic() {
    use sluice::internal::store::known_runs;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0000000001-aabbccdd.tri");
    let file = directory.path().join("whole.tri");
    let mut store = SyncStore::create(&file, small()).unwrap();
    for part in records(61, 200).chunks(50) {
        write_all(&mut store, part);
        store.flush().unwrap();
    }
    store.close().unwrap();
    let whole = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    let magic = |at: &usize| whole[*at..].starts_with(&sluice::internal::wire::tri::MAGIC);
    let begins: Vec<usize> = (4096..whole.len()).step_by(4096).filter(magic).collect();
    let wild = [0, 1, u64::from(u32::MAX), u64::MAX, i64::MAX as u64, 1 << 31, 0xffff];
    for seed in 0..250 {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let mut bytes = whole.clone();
        let mut forged = false;
        for _ in 0..random.random_range(1..4) {
            let begin = begins[random.random_range(0..begins.len())];
            let header = sluice::internal::wire::tri::BlockHeader::parse(&whole[begin..]).unwrap();
            let records = if random.random() { 0 } else { header.records_bytes as usize };
            let from = if random.random_range(0..4) == 0 { 64 } else { 128 + records };
            let at = begin + random.random_range(from..header.block_bytes() - 8);
            let value = if random.random() { wild[random.random_range(0..wild.len())] } else { random.random() };
            let width = [2, 4, 8][random.random_range(0..3)];
            bytes[at..at + width].copy_from_slice(&value.to_le_bytes()[..width]);
            forged |= forge(&mut bytes, begin, records == 0);
        }
        for partial in [false, true] {
            let path = if partial { path.with_extension("tri.partial") } else { path.clone() };
            fs::write(&path, &bytes).unwrap();
            let read = std::panic::catch_unwind(|| {
                if let Ok(mut reader) = Reader::open_with(directory.path(), ScanMode::Full) {
                    let streams = 0..reader.streams().len();
                    let mut selects: Vec<Select> =
                        streams.map(|stream| Select::Sequence { stream, first: 5, last: 5000 }).collect();
                    selects.push(Select::All);
                    selects.push(Select::Time { from: 0, to: i64::MAX, stream: None });
                    for select in selects {
                        let mut query = reader.query(select);
                        while let Ok(Some(_)) = query.step() {}
                    }
                }
                let _ = verify(directory.path());
                known_runs(directory.path()).unwrap();
                if partial {
                    let _ = sluice::internal::store::segment_files::recover(&path);
                }
            });
            assert!(read.is_ok(), "seed {seed}, partial {partial}, forged {forged}");
            for file in list(directory.path()).unwrap() {
                fs::remove_file(file.path).unwrap();
            }
        }
    }
}
