//! Switches the NIC's receive timestamps on, and reads the NIC's clock.

use std::fs::File;
use std::io;

use sluice_bpf_common::{NIC_DISTANCE_NS_MAX, nearest_scale_ns};

use super::interface::Interface;
use crate::sys::clock;
use crate::sys::process::host;
use crate::units::{NANOS_PER_SECOND, tai_utc_seconds};

/// Beyond this distance, sluice reports the NIC's clock. NTP on a LAN keeps a host within 1 ms, and a NIC that no program
/// steers passes the bound in about four minutes (20 ppm).
const NIC_DISTANCE_NS_HEALTHY: u64 = 5_000_000;

// linux/sockios.h and linux/net_tstamp.h.
const SIOCSHWTSTAMP: libc::Ioctl = 0x89b0;
const SIOCGHWTSTAMP: libc::Ioctl = 0x89b1;
const HWTSTAMP_FILTER_ALL: i32 = 1;

/// `struct hwtstamp_config`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(C)]
struct Config {
    flags: i32,
    tx_type: i32,
    rx_filter: i32,
}

/// A NIC that timestamps every received frame. Dropping it restores the old setting, if this process still has the right.
#[derive(Debug)]
pub struct NicTime {
    interface: Interface,
    device: File,
    before: Config,
}

impl NicTime {
    /// Switches the timestamps on.
    pub fn switch_on(interface: &Interface) -> Result<NicTime, String> {
        let driver = interface.driver();
        let because = |what: String| {
            format!(
                "interface {:?}: driver {driver}: no hardware timestamps: {what}: set stamp = \"software\"",
                interface.name
            )
        };
        if let Ok(Some(false)) = interface.rx_timestamps() {
            return Err(because("this driver has none for XDP programs (ice, mlx5_core and igc have them)".into()));
        }
        let before = config(interface, SIOCGHWTSTAMP, Config::default());
        let before = before.map_err(|error| because(format!("cannot read the NIC's timestamp settings: {error}")))?;
        let index =
            interface.clock_index().map_err(|error| because(format!("cannot find the NIC's clock: {error}")))?;
        let path = format!("/dev/ptp{}", index.ok_or_else(|| because("the NIC has no clock".into()))?);
        // Read-only is enough for the time (`pc_clock_gettime`), and sluice.service allows no more.
        let device = File::open(&path).map_err(|error| unopened(&interface.name, &path, &error))?;
        let all = Config { flags: 0, rx_filter: HWTSTAMP_FILTER_ALL, ..before };
        let now = match before.rx_filter {
            HWTSTAMP_FILTER_ALL => before,
            _ => config(interface, SIOCSHWTSTAMP, all)
                .map_err(|error| because(format!("the NIC does not timestamp every frame: {error}")))?,
        };
        let time = NicTime { interface: interface.clone(), device, before };
        if now.rx_filter != HWTSTAMP_FILTER_ALL {
            return Err(because("the NIC gives timestamps only to some frames".into()));
        }
        let minus_utc_ns = host::minus_utc_ns(&time.device);
        let minus_utc_ns =
            minus_utc_ns.map_err(|error| because(format!("the NIC's clock {path} cannot be read: {error}")))?;
        if !ClockDistance::of(minus_utc_ns, clock::tai_offset_seconds()).is_usable() {
            let seconds = minus_utc_ns as f64 / NANOS_PER_SECOND as f64;
            return Err(format!(
                "interface {0:?}: stamp = \"hardware\": the NIC's clock is {seconds:.1} s from UTC: let ptp4l or \"phc2sys -s CLOCK_REALTIME -c {0} -O 0\" keep it, or set stamp = \"software\"",
                interface.name
            ));
        }
        Ok(time)
    }

    /// Reads the clock. `None` if the device is gone.
    pub fn distance(&self) -> Option<ClockDistance> {
        Some(ClockDistance::of(host::minus_utc_ns(&self.device).ok()?, clock::tai_offset_seconds()))
    }
}

impl Drop for NicTime {
    fn drop(&mut self) {
        if self.before.rx_filter != HWTSTAMP_FILTER_ALL {
            // It stays on at the end. Other programs do not mind: a clock daemon only gets more timestamps than it needs.
            let _ = config(&self.interface, SIOCSHWTSTAMP, self.before);
        }
    }
}

/// Whether the NIC timestamps any received frames now.
pub(crate) fn is_on(interface: &Interface) -> bool {
    config(interface, SIOCGHWTSTAMP, Config::default()).is_ok_and(|config| config.rx_filter != 0)
}

/// One of the two calls. Returns the driver's answer.
fn config(interface: &Interface, command: libc::Ioctl, mut config: Config) -> io::Result<Config> {
    assert!([SIOCGHWTSTAMP, SIOCSHWTSTAMP].contains(&command));
    // SAFETY: both commands read and write one `struct hwtstamp_config`.
    unsafe { interface.ioctl(command, (&raw mut config).cast()) }?;
    Ok(config)
}

/// The message for a clock that cannot be opened. Each of the three barriers has its own error number.
fn unopened(interface: &str, path: &str, error: &io::Error) -> String {
    let remedy = match error.raw_os_error() {
        // The unit has its own /dev.
        Some(libc::ENOENT) => format!("add \"BindReadOnlyPaths={path}\" with \"systemctl edit sluice.service\", or "),
        // The control group refuses the device (`devcgroup_check_permission`).
        Some(libc::EPERM) => "add \"DeviceAllow=char-ptp r\" with \"systemctl edit sluice.service\", or ".into(),
        Some(libc::EACCES) => format!(
            "let this user read it (for the user of sluice.service, run \"/usr/lib/udev/sluice-clocks {path}\" as root), or "
        ),
        _ => String::new(),
    };
    format!(
        "interface {interface:?}: stamp = \"hardware\": cannot open the NIC's clock {path}: {error}: {remedy}set stamp = \"software\""
    )
}

/// How far a NIC's clock is ahead of the host's, without the leap seconds if it counts TAI.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockDistance {
    pub ns: i64,
}

impl ClockDistance {
    /// `tai_offset_s` is the kernel's TAI − UTC.
    pub fn of(minus_utc_ns: i64, tai_offset_s: i32) -> ClockDistance {
        ClockDistance { ns: minus_utc_ns.saturating_sub(nearest_scale_ns(minus_utc_ns, tai_scales_ns(tai_offset_s))) }
    }

    /// Whether frames get the NIC's time.
    pub fn is_usable(self) -> bool {
        self.ns.unsigned_abs() <= NIC_DISTANCE_NS_MAX
    }

    pub fn is_healthy(self) -> bool {
        self.ns.unsigned_abs() <= NIC_DISTANCE_NS_HEALTHY
    }
}

/// TAI − UTC by the list of leap seconds, and by the kernel.
pub(crate) fn tai_scales_ns(tai_offset_s: i32) -> [i64; 2] {
    [tai_utc_seconds(clock::utc_ns()), tai_offset_s.into()].map(|seconds| seconds * NANOS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_keeps_utc_or_tai_or_is_refused() {
        const S: i64 = NANOS_PER_SECOND;
        for (minus_utc_ns, tai_offset_s, scale) in [
            (0, 37, Some(0)),
            (-S, 37, Some(0)),
            (S + 1, 37, None),
            (37 * S + 900, 37, Some(37 * S)),
            // The kernel does not know the leap seconds.
            (37 * S - 900, 0, Some(37 * S)),
            (38 * S + 2, 38, Some(38 * S)),
            (-1_700_000_000 * S, 37, None),
        ] {
            let distance = ClockDistance::of(minus_utc_ns, tai_offset_s);
            assert_eq!(
                distance.is_usable().then_some(minus_utc_ns - distance.ns),
                scale,
                "{minus_utc_ns} {tai_offset_s}"
            );
        }
    }

    #[test]
    fn each_barrier_before_the_clock_has_its_remedy() {
        for (number, remedy) in [
            (libc::ENOENT, "\"BindReadOnlyPaths=/dev/ptp17\""),
            (libc::EPERM, "\"DeviceAllow=char-ptp r\""),
            (libc::EACCES, "\"/usr/lib/udev/sluice-clocks /dev/ptp17\""),
        ] {
            let message = unopened("eth1", "/dev/ptp17", &io::Error::from_raw_os_error(number));
            assert!(
                ["clock /dev/ptp17", "sluice.service", remedy].iter().all(|part| message.contains(part)),
                "{message}"
            );
        }
        assert!(!unopened("eth1", "/dev/ptp0", &io::Error::from_raw_os_error(libc::ENODEV)).contains("sluice.service"));
    }

    #[test]
    fn a_link_without_a_nic_is_refused_with_its_driver_and_the_way_out() {
        let loopback = Interface::find("lo").expect("there is always one");
        let text = NicTime::switch_on(&loopback).expect_err("it has no clock");
        assert!(text.contains("interface \"lo\"") && text.ends_with("set stamp = \"software\""), "{text}");
    }
}
