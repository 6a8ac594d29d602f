//! Warns once for each source of frames whose capture times are not as configured.

use std::collections::BTreeSet;

use sluice_base::sys::xdp::program as bpf;
use sluice_capture::status::CaptureStatus;

use crate::appliance::interface::HostInterface;

#[derive(Default)]
pub(crate) struct TimestampWarnings {
    unstamped: BTreeSet<String>,
    trailers: BTreeSet<String>,
    nic_times: BTreeSet<String>,
}

impl TimestampWarnings {
    /// Checks every source of frames.
    pub fn look(&mut self, interfaces: &[HostInterface], capture: &CaptureStatus) {
        for host in interfaces {
            let Some(program) = &host.program else { continue };
            let (program, interface) =
                (program.lock().expect("no thread panics while it holds this lock"), host.config.name.as_str());
            let missing = || (capture.unstamped(interface) > 0).then_some(bpf::NO_ROOM);
            if let Some(reason) = program.no_timestamps().or_else(missing)
                && self.unstamped.insert(interface.to_string())
            {
                tracing::warn!(interface, reason, "frames have no timestamp: each gets the time at which it is read");
            }
        }
        for host in interfaces.iter().filter(|host| host.nic_time.is_some()) {
            let interface = &host.config.name;
            let frames = capture.nic_time_missing(interface);
            if frames > 0 && self.nic_times.insert(interface.clone()) {
                tracing::warn!(
                    interface,
                    frames,
                    "frames have the software timestamp, because the NIC gave none, or one that is more than 1 s from the host's clock"
                );
            }
        }
        for (source, faults) in capture.trailer_faults() {
            if self.trailers.insert(source.to_string()) {
                let (frames, reason) = (faults.frames(), faults.reason());
                tracing::warn!(
                    source,
                    frames,
                    reason,
                    "frames have no usable timestamp in their trailer; they got the time at which the host received them"
                );
            }
        }
    }
}
