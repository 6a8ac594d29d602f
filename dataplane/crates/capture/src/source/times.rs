//! Finds capture times in a file that cannot be right.

use sluice_base::units::{NANOS_PER_SECOND, counted};

use super::file::FilePacket;

/// Packets can be out of order by some milliseconds. A larger step back is reported.
const BACK_NS: i64 = NANOS_PER_SECOND;

/// The wrong times of one or more files.
#[derive(Clone, Copy, Debug, Default)]
pub struct WrongTimes {
    last_ns: Option<i64>,
    back: u64,
    /// Frames with the time 0. A first frame does not count: some tools count the time from it.
    zero: u64,
}

impl WrongTimes {
    #[inline]
    pub fn note(&mut self, packet: &FilePacket<'_>) {
        if packet.stamped
            && let Some(last_ns) = self.last_ns.replace(packet.capture_ns)
        {
            self.back += u64::from(packet.capture_ns < last_ns.saturating_sub(BACK_NS));
            self.zero += u64::from(packet.capture_ns == 0);
        }
    }

    /// Goes on after packets with right times.
    pub fn skip_to(&mut self, last_ns: i64) {
        self.last_ns = Some(last_ns);
    }

    /// Adds those of another file.
    pub fn join(&mut self, other: WrongTimes) {
        (self.back, self.zero) = (self.back + other.back, self.zero + other.zero);
    }

    /// One line about them, if there are any.
    pub fn line(&self) -> Option<String> {
        let back = if self.back == 1 { "once".into() } else { counted(self.back, "time") };
        let zero = format!("the time is 0 in {}", counted(self.zero, "frame"));
        match (self.back, self.zero) {
            (0, 0) => None,
            (0, _) => Some(format!("{zero}: check the clock of the capture")),
            (_, 0) => Some(format!(
                "the time goes back {back}: if the file was joined in a wrong order, give the single files; they are read in order of time"
            )),
            _ => Some(format!("the time goes back {back}, and {zero}: check the clock of the capture")),
        }
    }
}
