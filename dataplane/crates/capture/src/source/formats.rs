//! Detects the real format of a file that is not a capture, and names the program that can read or convert it.

/// Bytes that [`name`] needs.
pub(super) const BYTES: usize = 512;

/// The first bytes, the format, and what to do. `FILE` stands for the file's name.
const KNOWN: &[(&[u8], &str, &str)] = &[
    (b"PK\x03\x04", "a zip archive", "unpack it with \"unzip FILE\""),
    (b"PK\x05\x06", "an empty zip archive", "it has no files"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", "unpack it with \"7z x FILE\""),
    (b"Rar!\x1a\x07", "a rar archive", "unpack it with \"unrar x FILE\""),
    (b"\x1f\x9d", "a file compressed with \"compress\"", "unpack it with \"gzip -d FILE\""),
    (b"\x89LZO\x00\r\n\x1a\n", "a file compressed with lzop", "unpack it with \"lzop -d FILE\""),
    (b"\xff\x06\x00\x00sNaPpY", "a file compressed with snappy", "unpack it with \"snzip -d FILE\""),
    (b"snoop\0\0\0", "a snoop capture", CONVERT),
    (b"RTSS", "a capture of Microsoft Network Monitor 1", CONVERT),
    (b"GMBU", "a capture of Microsoft Network Monitor 2", CONVERT),
    (b"XCP\0", "a capture of NetXRay", CONVERT),
    (b"TRSNIFF data", "a capture of the DOS Sniffer", CONVERT),
    (b"\x7fver", "a capture of EtherPeek", CONVERT),
    (b"iptrace ", "a capture of AIX's iptrace", CONVERT),
    (b"btsnoop\0", "a Bluetooth capture", "it has no network packets"),
    (b"TRIBLOCK", "a segment of a sluice store", "read it with \"sluice store query FILE\""),
    (b"PAR1", "a Parquet table", "the feed commands need a capture"),
    (b"SQLite format 3\0", "an SQLite database", "the feed commands need a capture"),
    (b"\x7fELF", "a program", "give a capture file"),
    (b"%PDF", "a PDF document", "give a capture file"),
    (b"\x1aE\xdf\xa3", "a Matroska video", "give a capture file"),
    (b"-----BEGIN PGP", "a file encrypted with PGP", "decrypt it with \"gpg -d FILE\""),
    (b"age-encryption.org", "a file encrypted with age", "decrypt it with \"age -d FILE\""),
    (b"version https://git-lfs", "a pointer of Git LFS, not the file itself", "get the file with \"git lfs pull\""),
];

const CONVERT: &str = "convert it with \"editcap -F pcapng FILE OUT\"";

/// Describes the file `file` by its first bytes.
pub(super) fn name(bytes: &[u8], file: &str) -> String {
    let known = KNOWN.iter().find(|(magic, ..)| bytes.starts_with(magic)).map(|(_, what, step)| (*what, *step));
    let known = known.or_else(|| by_content(bytes));
    let file = if file == "standard input" { "FILE" } else { file };
    match known {
        Some((what, step)) => format!("this is {what}: {}", step.replace("FILE", file)),
        None => {
            let first: Vec<String> = bytes.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
            let convert = CONVERT.replace("FILE", file);
            format!("not a capture file: it begins with {}; if Wireshark opens it, {convert}", first.join(" "))
        }
    }
}

/// Formats without a magic number.
fn by_content(bytes: &[u8]) -> Option<(&'static str, &'static str)> {
    if bytes.get(257..262) == Some(b"ustar") {
        return Some(("a tar archive", "unpack it with \"tar -xf FILE\""));
    }
    if !bytes.is_empty() && bytes.iter().all(|byte| *byte == 0) {
        return Some(("only zeros", "the file was never written, or its content was lost; copy it again"));
    }
    if is_itch(bytes) {
        return Some((
            "a file of NASDAQ ITCH messages without packets or sequence numbers",
            "it cannot show gaps; \"sluice feed arbitrate FILE --out day --zstd 1\" makes a store; \
             \"sluice store query FILE --table trades\" prints its trades",
        ));
    }
    let text = sluice_base::text_file::decode(bytes).lossy();
    // The last character may be cut.
    let text = text.trim_suffix(char::REPLACEMENT_CHARACTER);
    let visible = text.as_bytes().trim_ascii_start();
    let is_text = !text.contains(char::REPLACEMENT_CHARACTER)
        && !visible.is_empty()
        && text.bytes().all(|byte| !byte.is_ascii_control() || b"\t\r\n\x0c\x1b".contains(&byte));
    if !is_text {
        return None;
    }
    if visible.starts_with(b"<!") || visible.get(..5).is_some_and(|first| first.eq_ignore_ascii_case(b"<html")) {
        return Some((
            "a web page, not a capture",
            "the server sent a web page instead of the file; open it to see why, and download again",
        ));
    }
    if visible.starts_with(b"0000") {
        return Some(("a hex dump", "convert it to a capture with \"text2pcap FILE OUT\""));
    }
    Some(("text", "record packets with \"tcpdump -w packets.pcap\", and give packets.pcap"))
}

/// Whether the bytes are `{ u16 length, message }` as in the exchange's daily files: three messages with the right length for their type
/// ("Nasdaq TotalView-ITCH 5.0", §1; earlier versions differ by some bytes).
pub(super) fn is_itch(bytes: &[u8]) -> bool {
    let mut rest = bytes;
    for _ in 0..3 {
        let [high, low, kind, ..] = *rest else { return false };
        let length = usize::from(u16::from_be_bytes([high, low]));
        if !kind.is_ascii_alphabetic() || !(5..=64).contains(&length) {
            return false;
        }
        let Some(next) = rest.get(2 + length..) else { return false };
        rest = next;
    }
    // The first message of a day is a system event with twelve bytes.
    bytes[..3] == [0, 12, b'S']
}
