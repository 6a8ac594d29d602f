//! No writer changes a store that has a segment of a later release.

use std::collections::BTreeMap;
use std::fs;

use xxhash_rust::xxh3::xxh3_128;

use super::*;

/// Gives the header of a segment the version 3. As in docs/formats/tri.md, its checksum covers the header and the index area.
fn raise_version(segment: &Path, has_right_checksum: bool) {
    let mut bytes = fs::read(segment).unwrap();
    bytes[24] = 3;
    if has_right_checksum {
        let index_bytes = u32::from_le_bytes(bytes[80..84].try_into().unwrap()) as usize;
        let checksum = xxh3_128(&bytes[24..128 + index_bytes]);
        bytes[8..24].copy_from_slice(&checksum.to_le_bytes());
    }

    // The store's index still describes a file with the same size and time.
    let modified = fs::metadata(segment).unwrap().modified().unwrap();
    fs::write(segment, bytes).unwrap();
    fs::File::options().write(true).open(segment).unwrap().set_modified(modified).unwrap();
}

fn contents(store: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(store).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// A store with two segments, and `day.pcap` with these and further messages.
fn two_segments() -> Folder {
    let folder = Folder::new();
    for part in [1..100, 100..200] {
        folder.store_frames("arbitrate", "moldudp64", messages(part));
    }
    folder.capture("day.pcap", messages(1..300));
    folder
}

#[test]
fn each_writer_refuses_the_store_and_changes_nothing() {
    let commands = [
        "feed arbitrate day.pcap --out s",
        "store repair s day.pcap --day 2026-01-05",
        "store repair s",
        "store prune s --max-bytes 1KiB --force",
        "run run.toml",
    ];
    // A starting capture trusts the index for all segments but the newest.
    for (segment, commands) in [(1, &commands[..]), (0, &commands[..4])] {
        let folder = two_segments();
        folder.configure("moldudp64", ["day.pcap"; 2], "segment = \"16MiB\"");
        raise_version(&folder.segments()[segment], true);

        let before = contents(&folder.path("s"));
        for command in commands {
            let output = folder.output(command);
            let said = text(&output.stderr);
            assert!(output.status.code() == Some(4) && said.contains("its format is 3"), "{command}: {said}");
            assert!(contents(&folder.path("s")) == before, "{command} has changed the store");
        }
    }
}

#[test]
fn a_damaged_version_field_is_salvaged() {
    let folder = two_segments();
    raise_version(&folder.segments()[1], false);
    let output = folder.output("store repair s day.pcap --day 2026-01-05");
    assert_eq!(folder.runs(), [(0, 299)], "{output:?}");
    folder.printed("store verify s");
}
