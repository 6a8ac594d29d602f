//! The ending of a file's name, and its compression.

use std::path::Path;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Packing {
    None,
    /// `.gz`
    Gzip,
    /// `.zst`
    Zstd,
}

/// Endings of compressed files that sluice does not write, and the program for each.
const OTHERS: [(&str, &str); 13] = [
    ("xz", "xz"),
    ("lzma", "xz"),
    ("bz2", "bzip2"),
    ("lz4", "lz4"),
    ("br", "brotli"),
    ("z", "compress"),
    ("zip", "zip"),
    ("7z", "7z"),
    ("rar", "rar"),
    ("tar", "tar"),
    ("tgz", "tar"),
    ("txz", "tar"),
    ("tzst", "tar"),
];

fn last(path: &Path) -> String {
    path.extension().map(|ending| ending.to_string_lossy().to_ascii_lowercase()).unwrap_or_default()
}

/// The compression of a file with this name.
pub fn packing(path: &Path) -> Result<Packing, String> {
    match last(path).as_str() {
        "gz" | "gzip" => Ok(Packing::Gzip),
        "zst" | "zstd" => Ok(Packing::Zstd),
        ending => match OTHERS.iter().find(|(other, _)| *other == ending) {
            Some((_, program)) => Err(format!(
                "sluice writes .gz and .zst, but not .{ending}: use one of these, or compress the file later with {program}"
            )),
            None => Ok(Packing::None),
        },
    }
}

/// The ending without that of the compression, in small letters: `pcap` for `day.PCAP.gz`; empty without one.
pub fn kind(path: &Path) -> String {
    match packing(path) {
        Ok(Packing::None) | Err(_) => last(path),
        Ok(_) => path.file_stem().map(|stem| last(Path::new(stem))).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_packing_and_kind() {
        let of = |name: &str| (packing(Path::new(name)), kind(Path::new(name)));
        assert_eq!(of("a/day.pcap"), (Ok(Packing::None), "pcap".into()));
        assert_eq!(of("day.PCAPNG.GZ"), (Ok(Packing::Gzip), "pcapng".into()));
        assert_eq!(of("day.csv.zstd"), (Ok(Packing::Zstd), "csv".into()));
        assert_eq!(of("day.gz"), (Ok(Packing::Gzip), String::new()));
        assert_eq!(of("day"), (Ok(Packing::None), String::new()));
        assert_eq!(of(".gz"), (Ok(Packing::None), String::new()));
        assert!(of("day.tgz").0.expect_err("not written").contains("later with tar"));
        assert!(of("day.pcap.xz").0.expect_err("not written").contains("later with xz"));
    }
}
