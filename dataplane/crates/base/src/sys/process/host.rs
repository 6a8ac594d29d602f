//! Facts about the host from system calls: state of the clock, file systems, NIC clocks, addresses. No call
//! changes anything.

use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sys::clock;

/// How long a NIC's clock is watched: at 12.8 ns a tick taken for a nanosecond the rate is off by a factor, so that any
/// time that is long against a read (1 to 50 µs over PCIe) will do.
const CLOCK_WATCH: Duration = Duration::from_millis(50);
/// Kinds of clock identifiers that are descriptors (`CLOCKFD`, linux/posix-timers.h).
const CLOCK_FD: libc::clockid_t = 3;
const TIME_ERROR: i32 = 5;
const STA_PLL: i32 = 0x0001;
const STA_INS: i32 = 0x0010;
const STA_DEL: i32 = 0x0020;
const STA_UNSYNC: i32 = 0x0040;
const STA_NANO: i32 = 0x2000;

/// `MemAvailable`, bytes.
pub fn host_memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1_024))
}

/// Whether this host has a NUMA node of this number.
pub fn has_numa_node(node: u32) -> bool {
    Path::new(&format!("/sys/devices/system/node/node{node}")).exists()
}

/// The state of the wall clock (adjtimex).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct WallClock {
    /// A daemon synchronizes it.
    pub synchronised: bool,
    /// By how much it is still to be slewed, ns. 0 if the kernel does not know it, as with chrony and phc2sys.
    pub offset_ns: i64,
    /// The largest error that its keeper admits, µs.
    pub error_us_max: i64,
    /// The error that its keeper expects, µs.
    pub error_us: i64,
    /// Correction of its rate, parts per billion.
    pub rate_ppb: i64,
    /// TAI − UTC, seconds; 0: not set.
    pub tai_offset_s: i32,
    /// A leap second is announced for the end of the day.
    pub leap: bool,
}

/// The state of the wall clock.
pub fn wall_clock() -> io::Result<WallClock> {
    // SAFETY: an all-zero timex is a valid value (modes = 0 only reads).
    let mut timex: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `timex` is a valid, exclusive pointer for the duration of the call.
    let state = unsafe { libc::adjtimex(&raw mut timex) };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    let unit_ns = if timex.status & STA_NANO != 0 { 1 } else { 1_000 };
    Ok(WallClock {
        synchronised: state != TIME_ERROR && timex.status & STA_UNSYNC == 0,
        // The field is old if the kernel's own control loop is off.
        offset_ns: if timex.status & STA_PLL != 0 { timex.offset.saturating_mul(unit_ns) } else { 0 },
        error_us_max: timex.maxerror,
        error_us: timex.esterror,
        // Parts per million, with 16 bits after the binary point.
        rate_ppb: timex.freq.saturating_mul(1_000) >> 16,
        tai_offset_s: timex.tai,
        leap: timex.status & (STA_INS | STA_DEL) != 0,
    })
}

/// The host's name; empty if it cannot be read.
pub fn name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_string()
}

/// A NIC's clock against the host's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct NicClock {
    /// How much faster than CLOCK_MONOTONIC it ran while it was watched, parts per million.
    pub rate_ppm: i64,
    /// It minus CLOCK_REALTIME, ns.
    pub minus_utc_ns: i64,
}

/// Watches `/dev/ptpN` for 50 ms.
pub fn nic_clock(index: u32) -> io::Result<NicClock> {
    let device = std::fs::File::open(format!("/dev/ptp{index}"))?;
    let clock = clock_id(&device);
    let (first, first_at) = read_between(clock)?;
    clock::sleep(CLOCK_WATCH);
    let (second, second_at) = read_between(clock)?;
    let elapsed = (second_at - first_at).max(1);
    let rate_ppm = ((second - first - elapsed) as i128 * 1_000_000 / i128::from(elapsed)) as i64;
    Ok(NicClock { rate_ppm, minus_utc_ns: second - second_at - clock::utc_minus_monotonic_ns() })
}

/// How far an open `/dev/ptpN` is ahead of CLOCK_REALTIME, ns.
pub fn minus_utc_ns(device: &std::fs::File) -> io::Result<i64> {
    let (time, at) = read_between(clock_id(device))?;
    Ok(time - at - clock::utc_minus_monotonic_ns())
}

/// The clock of an open device (`FD_TO_CLOCKID`, Documentation/driver-api/ptp.rst).
fn clock_id(device: &std::fs::File) -> libc::clockid_t {
    !(device.as_raw_fd() as libc::clockid_t) << 3 | CLOCK_FD
}

/// A clock's time, and CLOCK_MONOTONIC in the middle of its reading, ns.
fn read_between(clock: libc::clockid_t) -> io::Result<(i64, i64)> {
    /// The quickest reading counts, because the scheduler can stop this thread for milliseconds during one.
    const READINGS: usize = 3;
    let mut quickest_ns = i64::MAX;
    let mut reading = (0, 0);
    for _ in 0..READINGS {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        let before = clock::monotonic_ns();
        // SAFETY: `time` is a valid, exclusive pointer for the duration of the call.
        if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let took_ns = clock::monotonic_ns() - before;
        if took_ns < quickest_ns {
            quickest_ns = took_ns;
            reading = (time.tv_sec.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec), before + took_ns / 2);
        }
    }
    Ok(reading)
}

/// Alignment for O_DIRECT on a regular file, bytes (the larger one of memory and offset). `None` if the file
/// system has no direct I/O or gives no value.
pub fn direct_alignment(file: &Path) -> io::Result<Option<u32>> {
    use std::os::unix::ffi::OsStrExt;
    let path = std::ffi::CString::new(file.as_os_str().as_bytes())?;
    let mut answer = MaybeUninit::<libc::statx>::zeroed();
    // SAFETY: `path` is a terminated string and `told` room for one statx, both for the duration of the call.
    let result = unsafe { libc::statx(libc::AT_FDCWD, path.as_ptr(), 0, libc::STATX_DIOALIGN, answer.as_mut_ptr()) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: zeroed before, and filled by the call that succeeded.
    let answer = unsafe { answer.assume_init() };
    let has = answer.stx_mask & libc::STATX_DIOALIGN != 0;
    Ok((has && answer.stx_dio_offset_align != 0).then(|| answer.stx_dio_mem_align.max(answer.stx_dio_offset_align)))
}

/// Addresses of an interface of the calling thread's namespace.
pub fn addresses(interface: &str) -> io::Result<Vec<IpAddr>> {
    let all = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let ip = |address: nix::sys::socket::SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    };
    Ok(all.filter_map(|entry| ip(entry.address?)).collect())
}

/// The IPv4 ones among them.
pub fn ipv4_addresses(interface: &str) -> io::Result<Vec<Ipv4Addr>> {
    let v4 = |address: IpAddr| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    };
    Ok(addresses(interface)?.into_iter().filter_map(v4).collect())
}

/// Names of the interfaces of the calling thread's namespace, sorted.
pub fn interface_names() -> io::Result<Vec<String>> {
    let mut names: Vec<String> = nix::ifaddrs::getifaddrs()?.map(|entry| entry.interface_name).collect();
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_read_and_nodes_that_are_not_there_are_known() {
        assert!(!has_numa_node(70_000));
    }

    #[test]
    fn the_host_tells_clock_and_addresses() {
        let clock = wall_clock().expect("reading needs no privilege");
        assert_eq!(clock.tai_offset_s, clock::tai_offset_seconds());
        assert!(interface_names().expect("answers").contains(&"lo".to_owned()));
        assert!(ipv4_addresses("no-such-interface").expect("answers").is_empty());
    }

    #[test]
    fn direct_io_is_asked_of_a_file() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let answer = direct_alignment(file.path()).expect("asked");
        assert!(answer.is_none_or(u32::is_power_of_two), "{answer:?}");
        assert!(direct_alignment(Path::new("/no-such-file")).is_err());
    }
}
