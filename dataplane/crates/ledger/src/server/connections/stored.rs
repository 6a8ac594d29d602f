//! Selects the frames of a ledger from the archive for one connection.

use std::ops::Range;
use std::sync::Arc;

use sluice_base::sys::io_uring::SharedBytes;

use super::peer::Part;
use crate::server::flows::FlowShare;

/// A part of shared bytes.
struct FrameRange<T> {
    of: Arc<T>,
    range: Range<usize>,
}

impl<T: SharedBytes> SharedBytes for FrameRange<T> {
    fn bytes(&self) -> &[u8] {
        &self.of.bytes()[self.range.clone()]
    }
}

/// Appends the frames that a connection with this share gets. `first` is the number of the first frame in its ledger,
/// which has `all` frames.
pub(super) fn parts<T: SharedBytes>(frames: Arc<T>, first: u32, all: u32, share: FlowShare, out: &mut Vec<Part>) {
    if share == FlowShare::WHOLE {
        out.push(frames);
        return;
    }
    let end = Some(all as usize - 1);
    let (mut at, mut index) = (0, first as usize);
    while let Some(bytes) = frame_bytes(&frames.bytes()[at..]) {
        if share.takes(index, end) {
            out.push(Arc::new(FrameRange { of: frames.clone(), range: at..at + bytes }));
        }
        (at, index) = (at + bytes, index + 1);
    }
}

/// Length of the frame that begins here. A server's frame has no mask, and a length of one, two or eight bytes (RFC 6455, 5.2). `None` at
/// the end. Panics if the frame is incomplete: the archive checks its reads.
fn frame_bytes(bytes: &[u8]) -> Option<usize> {
    let length = *bytes.get(1)?;
    let (header, payload) = match length {
        126 => (4, bytes[2..4].iter().fold(0_usize, |sum, &byte| sum << 8 | usize::from(byte))),
        127 => (10, bytes[2..10].iter().fold(0_usize, |sum, &byte| sum << 8 | usize::from(byte))),
        short => (2, usize::from(short)),
    };
    assert!(bytes.len() - header >= payload, "a stored frame is complete");
    Some(header + payload)
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::websocket;

    use super::*;

    #[test]
    fn each_flow_gets_its_frames() {
        let sizes = [14, 125, 126, 65_535, 65_536, 3, 34];
        let mut bytes = Vec::new();
        let frames: Vec<Vec<u8>> = sizes
            .iter()
            .map(|&size| {
                let mut frame = Vec::new();
                websocket::write_binary(&vec![7; size], None, &mut frame);
                bytes.extend_from_slice(&frame);
                frame
            })
            .collect();
        let of = |from: usize, share| {
            let skipped: usize = frames[..from].iter().map(Vec::len).sum();
            let mut out = Vec::new();
            parts(Arc::new(bytes[skipped..].to_vec()), from as u32, frames.len() as u32, share, &mut out);
            out.iter().map(|part| part.bytes().len()).collect::<Vec<_>>()
        };
        let lens = |picked: &[usize]| picked.iter().map(|&index| frames[index].len()).collect::<Vec<_>>();
        assert_eq!(of(0, FlowShare::WHOLE), [bytes.len()]);
        assert_eq!(of(0, FlowShare::new(0, 2)), lens(&[0, 1, 3, 5, 6]));
        assert_eq!(of(0, FlowShare::new(1, 2)), lens(&[0, 2, 4, 6]));
        assert_eq!(of(3, FlowShare::new(2, 3)), lens(&[3, 6]));
        assert_eq!(of(5, FlowShare::new(3, 4)), lens(&[6]), "only END is for this flow");
    }
}
