//! Known bugs of drivers, from public reports. They were not measured here. The limits of drivers are in `sys::xdp::drivers`.

pub use sluice_base::sys::xdp::drivers::{Release, note_of};

/// A kernel and driver with a known bug.
pub struct DriverBug {
    /// The module's name.
    pub driver: &'static str,
    /// From this kernel on.
    pub from: Release,
    pub before: Release,
    /// Only a driver that is not from the kernel.
    pub out_of_tree: bool,
    /// Serious: do not start a capture.
    pub fails: bool,
    /// The effect of the bug.
    pub what: &'static str,
    pub told_in: &'static str,
    /// The next step.
    pub remedy: &'static str,
}

const ANY: Release = (u32::MAX, 0);

pub const KNOWN_BAD: [DriverBug; 4] = [
    DriverBug {
        driver: "ice",
        from: (4, 18),
        before: (5, 5),
        out_of_tree: false,
        fails: true,
        what: "with an XDP program in the driver the interface receives nothing, and its counters stop",
        told_in: "firedancer-io/firedancer #273",
        remedy: "install kernel 6.1 or later",
    },
    DriverBug {
        driver: "ice",
        from: (6, 6),
        before: (6, 7),
        out_of_tree: true,
        fails: true,
        what: "the kernel crashes when the program is detached",
        told_in: "intel/ethernet-linux-ice #23",
        remedy: "remove the vendor's package and use the kernel's own ice: modinfo -F filename ice",
    },
    DriverBug {
        driver: "ixgbe",
        from: (0, 0),
        before: ANY,
        out_of_tree: true,
        fails: false,
        what: "zero-copy mode does not work, although the driver supports it",
        told_in: "xdp-project/xdp-tutorial #127",
        remedy: "remove the vendor's package and use the kernel's own ixgbe: modinfo -F filename ixgbe",
    },
    DriverBug {
        driver: "igc",
        from: (6, 14),
        before: (6, 15),
        out_of_tree: false,
        fails: false,
        what: "a bound socket blocks all other traffic of its queue (seen on I225-LM)",
        told_in: "xdp-project/xdp-tutorial #469",
        remedy: "capture on an interface without other traffic, or use another kernel",
    },
];

/// The rows that apply.
pub fn known_bad(driver: &str, kernel: Release, out_of_tree: bool) -> impl Iterator<Item = &'static DriverBug> {
    KNOWN_BAD.iter().filter(move |row| {
        row.driver == driver && row.from <= kernel && kernel < row.before && (!row.out_of_tree || out_of_tree)
    })
}

/// `6.1.0-18-amd64` as (6, 1).
pub fn release_of(text: &str) -> Option<Release> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_read() {
        for (text, release) in [
            ("6.1.0-18-amd64", Some((6, 1))),
            ("6.18", Some((6, 18))),
            ("x", None),
            ("6", None),
            ("6.99999999999", None),
        ] {
            assert_eq!(release_of(text), release, "{text}");
        }
    }

    #[test]
    fn a_row_applies_within_its_kernels_and_its_origin() {
        let count = |driver, kernel, outside| known_bad(driver, kernel, outside).count();
        assert_eq!((count("ice", (5, 4), false), count("ice", (5, 5), false)), (1, 0));
        assert_eq!((count("ice", (6, 6), false), count("ice", (6, 6), true)), (0, 1));
        assert_eq!((count("igc", (6, 14), false), count("igc", (6, 15), false)), (1, 0));
    }
}
