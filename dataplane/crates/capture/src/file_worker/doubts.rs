//! Finds wrong checksums in the files of a feed, and clocks that differ.

use std::sync::{Arc, OnceLock};

use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::packet::{LinkType, UdpView};
use sluice_feed::channels::ClockWatch;

use super::FileSide;
use crate::checksums::{Checksums, KeptDamaged, Sum};

/// Takes a number of damaged packets, and their times. It is set when the store is open.
pub type OnDamaged = Arc<OnceLock<Box<dyn Fn(u64, (i64, i64)) + Send + Sync>>>;

pub(super) struct Doubts {
    protocol: Protocol,
    /// `None` with one side.
    clocks: Option<ClockWatch>,
    checksums: Checksums,
    kept: KeptDamaged,
    /// The setting `udp_checksums`.
    pub refuses_damaged: bool,
    pub on_damaged: OnDamaged,
}

impl Doubts {
    pub fn new(protocol: Protocol, sides: &[FileSide]) -> Doubts {
        Doubts {
            protocol,
            clocks: (sides.len() > 1).then(|| ClockWatch::new(sides.iter().map(|side| side.side))),
            checksums: Checksums::new(sides.iter().map(|side| side.trailer)),
            kept: KeptDamaged::default(),
            refuses_damaged: true,
            on_damaged: OnDamaged::default(),
        }
    }

    /// Judges the checksum of a datagram from the file at this position. `None` if the datagram must give way to another line.
    pub fn admit(
        &mut self,
        file: usize,
        frame: &[u8],
        link: LinkType,
        view: &UdpView<'_>,
        capture_ns: i64,
    ) -> Option<Sum> {
        let sum = self.checksums.of_datagram(file, frame, link, view, capture_ns);
        let has_other_line = self.clocks.is_some();
        (!(self.refuses_damaged && sum.is_refused(has_other_line))).then_some(sum)
    }

    /// Notes an admitted datagram with messages.
    pub fn note(&mut self, file: usize, view: &UdpView<'_>, sum: Sum, capture_ns: i64) {
        if sum != Sum::Usual {
            self.kept.note(capture_ns);
        }
        if let Some(clocks) = &mut self.clocks
            && let Ok(segment) = self.protocol.parse(view.payload)
        {
            clocks.note(file, &segment, capture_ns);
        }
    }

    /// Tells the store its damaged packets. Returns the line about the clocks. A second call does nothing.
    pub fn finish(&mut self) -> Option<String> {
        if let Some(tell) = self.on_damaged.get() {
            self.kept.0.drain(..).for_each(|(packets, times)| tell(packets, times));
        }
        let (side, offset_ns) = self.clocks.take()?.late_side()?;
        Some(format!(
            "the times of side {side} are {:.3} s later, so messages can be stored twice: \
             \"sluice feed arbitrate A B --out NEW\" corrects this offset",
            offset_ns as f64 / 1e9
        ))
    }
}
