//! Small types that every module shares: sides, queues, streams, times.
//!
//! Never does: hold state or touch the kernel.

use std::fmt;

/// `1 finding`, `2 findings`.
pub fn counted(count: u64, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

/// `message 7`, `messages 7 to 9`.
pub fn message_range(first: u64, last: u64) -> String {
    if first == last { format!("message {first}") } else { format!("messages {first} to {last}") }
}

/// A size for people, rounded to three digits as on the status page: `900 B`, `1.25 KiB`, `64 MiB`. A text that is parsed again
/// needs the exact `values::Bytes`.
pub fn size_text(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let power = bytes.max(1).ilog(1_024);
    let value = bytes as f64 / 1_024_u64.pow(power) as f64;
    let scale = match value {
        ..10.0 => 100.0,
        10.0..100.0 => 10.0,
        _ => 1.0,
    };
    format!("{} {}", (value * scale).round() / scale, UNITS[power as usize])
}

/// A file's name for a shell.
pub fn quoted(file: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "/._-+,:=@%".contains(c);
    if file.chars().all(plain) { file.to_string() } else { format!("'{}'", file.replace('\'', r"'\''")) }
}

/// As [`quoted`].
pub fn quoted_path(path: &std::path::Path) -> String {
    quoted(&path.to_string_lossy())
}

/// Most sides (copies of one feed) that a feed may have.
///
/// Exchanges publish two (A and B); four leaves room for a second site's pair. Per-side state is an array of this size.
pub const SIDES_MAX: usize = 4;

/// One copy of a feed: 0 is side A, 1 side B, and so on up to [`SIDES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Side(pub u8);

impl Side {
    /// Side A.
    pub const A: Side = Side(0);
    /// Side B.
    pub const B: Side = Side(1);

    /// The side's place in a per-side array.
    #[inline]
    pub fn index(self) -> usize {
        self.0 as usize
    }

    /// The side's letter, `A` for side 0.
    pub fn letter(self) -> char {
        (b'A' + self.0) as char
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.letter())
    }
}

impl fmt::Debug for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Side({})", self.letter())
    }
}

/// A receive source of the process: one AF_XDP queue, one file, or one copy pool. Index into the frame areas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct AreaId(pub u16);

/// Creation id of a stream inside one process: dense, from 0, never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct StreamId(pub u32);

/// Whose clock a capture time comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u64)]
pub enum CaptureClock {
    /// The recorder's: the kernel's clock, or the time that a capture file states.
    #[default]
    Recorder = 0,
    /// That of a tap or a switch, which wrote its time into the frame.
    Device = 1,
    /// The NIC's.
    Nic = 2,
}

impl CaptureClock {
    /// The clock with this number; an unknown number is the recorder's.
    #[inline]
    pub fn of(number: u8) -> CaptureClock {
        match number {
            1 => CaptureClock::Device,
            2 => CaptureClock::Nic,
            _ => CaptureClock::Recorder,
        }
    }
}

/// Nanoseconds in one second.
pub const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Nanoseconds in one millisecond.
pub const NANOS_PER_MILLI: i64 = 1_000_000;

/// TAI − UTC at a time since 2009 (IERS, leap-seconds.list).
pub fn tai_utc_seconds(utc_ns: i64) -> i64 {
    // 1 July 2012, 1 July 2015, 1 January 2017.
    const LEAPS: [i64; 3] = [1_341_100_800, 1_435_708_800, 1_483_228_800];
    34 + LEAPS.iter().filter(|since| utc_ns >= **since * NANOS_PER_SECOND).count() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_three_digits_and_no_zeros_after_its_point() {
        for (bytes, text) in [
            (0, "0 B"),
            (1_023, "1023 B"),
            (1_280, "1.25 KiB"),
            (204_900, "200 KiB"),
            (15_196_160, "14.5 MiB"),
            ((3 << 30) + 1, "3 GiB"),
            (u64::MAX, "16 EiB"),
        ] {
            assert_eq!(size_text(bytes), text);
        }
    }

    #[test]
    fn tai_is_ahead_of_utc_by_the_leap_seconds_of_its_day() {
        let days =
            [1_300_000_000, 1_341_100_799, 1_341_100_800, 1_435_708_800, 1_483_228_799, 1_483_228_800, 1_790_000_000];
        assert_eq!(days.map(|seconds| tai_utc_seconds(seconds * NANOS_PER_SECOND)), [34, 34, 35, 36, 36, 37, 37]);
    }
}
