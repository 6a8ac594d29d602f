//! Opens a meta stream that may be compressed.

use std::io::{self, BufRead, BufReader, Read};

use sluice_runtime::disk::unpack::{MAGIC_BYTES, Packing, Peeked, Unpacker};

/// Archives of several files, with the program that unpacks each.
const ARCHIVES: [(&[u8], &str, &str); 2] = [(b"PK\x03\x04", "zip", "unzip -p"), (b"7z\xbc\xaf", "7z", "7z e -so")];
/// Bytes read at once.
const BUFFER_BYTES: usize = 1 << 20;

/// The stream as a ledger node wrote it.
///
/// # Errors
/// The input's; a stream in another format, which the message names.
pub fn unpacked<'a>(input: impl Read + Send + 'a) -> io::Result<Box<dyn Read + Send + 'a>> {
    open(input).map(|(unpacked, _)| unpacked)
}

/// As [`unpacked`], and whether the input was compressed.
///
/// # Errors
/// As [`unpacked`].
pub fn open<'a>(input: impl Read + Send + 'a) -> io::Result<(Box<dyn Read + Send + 'a>, bool)> {
    let mut input = Peeked::new(Box::new(BufReader::with_capacity(BUFFER_BYTES, input)));
    // One long read: the caller names a wrong kind of file by the bytes of its first read.
    input.fill_buf()?;
    let begin = input.peek(MAGIC_BYTES);
    if let Some((_, name, program)) = ARCHIVES.iter().find(|(magic, ..)| begin.starts_with(magic)) {
        let what = format!(
            "it is compressed with {name}, which sluice cannot read: decompress it first ({program} FILE | … -)"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    match Packing::of(begin) {
        Some(_) => Ok((Box::new(Unpacker::new(input, |_| false)?), true)),
        None => Ok((Box::new(input), false)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        unpacked(bytes)?.read_to_end(&mut out)?;
        Ok(out)
    }

    #[test]
    fn compressed_streams_are_decompressed() {
        let plain = b"\x80\0\0\x05hello, and again hello, hello";
        let gzip = |bytes: &[u8]| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("packed")
        };
        assert_eq!(read(plain).expect("plain"), plain);
        assert_eq!(read(b"").expect("empty"), b"");
        assert_eq!(read(&zstd::encode_all(&plain[..], 1).expect("packed")).expect("zstd"), plain);
        assert_eq!(read(&gzip(plain)).expect("gzip"), plain);
        let joined = [gzip(&plain[..9]), vec![0; 5000], gzip(&plain[9..]), vec![0; 300]].concat();
        assert_eq!(read(&joined).expect("two members"), plain);
        let cut = gzip(plain);
        assert!(read(&cut[..cut.len() - 5]).is_err(), "a member without its end");
        let error = read(b"PK\x03\x04").expect_err("zip").to_string();
        assert!(error.contains("compressed with zip"), "{error}");
    }
}
