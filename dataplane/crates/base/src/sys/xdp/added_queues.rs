//! Receive queues that a driver adds when it gets an XDP program.
//!
//! virtio_net adds one pair of queues for each possible CPU, if the device has that many left. It wants them for sending, but they
//! receive too (`virtnet_xdp_set`, Linux 6.1 and 7.3). A socket can be bound only to a queue that exists.

use crate::sys::net::interface::{Interface, NicError, XdpAttached};

/// Whether an XDP program in this driver can change the number of receive queues. The device has at most `queues_max`.
pub fn adds_queues(driver: &str, queues_max: u32) -> bool {
    driver == "virtio_net" && queues_max > 1
}

impl Interface {
    /// As [`adds_queues`].
    pub fn adds_queues(&self) -> bool {
        adds_queues(&self.driver(), self.rx_queues_max)
    }

    /// The receive queues that the interface will have with an XDP program, for commands that attach none. `generic`: the
    /// program will not run in the driver.
    pub fn rx_queues_attached(&self, generic: bool) -> Result<u32, NicError> {
        let now = self.rx_queues()?;
        if generic || !self.adds_queues() || matches!(self.xdp, Some((XdpAttached::Native, _))) {
            return Ok(now);
        }
        let possible = std::fs::read_to_string("/sys/devices/system/cpu/possible").unwrap_or_default();
        Ok(with_program(now, self.rx_queues_max, &possible))
    }
}

/// `possible` is the kernel's list of possible CPUs, such as `0-7`. The driver counts up to the last one (`nr_cpu_ids`).
fn with_program(now: u32, queues_max: u32, possible: &str) -> u32 {
    let last = possible.trim().rsplit([',', '-']).next().and_then(|last| last.parse::<u32>().ok());
    last.map(|last| now + last + 1).filter(|queues| *queues <= queues_max).unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first four were seen in a guest with 2 CPUs and 8 pairs of queues.
    #[test]
    fn each_cpu_adds_a_queue_if_all_of_them_fit() {
        for (now, possible, queues) in
            [(1, "0-1\n", 3), (2, "0-1\n", 4), (4, "0-1\n", 6), (8, "0-1\n", 8), (7, "0-1", 7), (1, "0", 2), (2, "", 2)]
        {
            assert_eq!(with_program(now, 8, possible), queues, "{now} queues, CPUs {possible:?}");
        }
    }
}
