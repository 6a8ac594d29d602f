//! Live frames with libpcap, for hosts without AF_XDP and for a short test.

use std::time::Duration;

use pcap::{Active, Capture, Precision};
use sluice_base::sys::clock;
use sluice_base::units::{CaptureClock, NANOS_PER_SECOND};
use sluice_base::wire::packet::LinkType;
use sluice_base::wire::pcap::PACKET_BYTES_MAX;

use super::file::{FilePacket, SourceError};

/// Pause between two checks of an empty buffer. 16 MiB are enough for a hundred pauses at 1 Gbit/s.
const NAP: Duration = Duration::from_millis(1);

/// Settings of a live source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveSettings {
    /// Take frames that are not addressed to this host.
    pub promiscuous: bool,
    /// The kernel's buffer, bytes.
    pub buffer_bytes: u32,
    /// Longest wait of [`LiveSource::next`], ms. After it, the caller can check for a stop.
    pub wait_ms: u16,
    /// A BPF filter as in tcpdump; empty for none.
    pub filter: String,
}

impl Default for LiveSettings {
    /// 16 MiB hold 100 ms of 1 Gbit/s. A wait of 100 ms is short enough for Ctrl-C.
    fn default() -> LiveSettings {
        LiveSettings { promiscuous: false, buffer_bytes: 16 << 20, wait_ms: 100, filter: String::new() }
    }
}

/// The counters of libpcap since the source was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LiveCounts {
    /// Frames that passed the filter.
    pub received: u32,
    /// Frames that found no space in the buffer.
    pub dropped: u32,
    /// Frames lost in the interface or its driver.
    pub interface_dropped: u32,
}

/// An interface with a running capture.
pub struct LiveSource {
    capture: Capture<Active>,
    interface: String,
    link: LinkType,
    packets: u64,
    wait: Duration,
}

impl LiveSource {
    /// Opens an interface.
    ///
    /// Errors: [`SourceError::Live`] with the message of libpcap (no such interface, a missing capability, a wrong filter).
    pub fn open(interface: &str, settings: &LiveSettings) -> Result<LiveSource, SourceError> {
        let live = |error: pcap::Error| failed(interface, &error);
        let inactive = Capture::from_device(interface)
            .map_err(live)?
            .promisc(settings.promiscuous)
            .snaplen(PACKET_BYTES_MAX as i32)
            .buffer_size(i32::try_from(settings.buffer_bytes).unwrap_or(i32::MAX))
            .timeout(i32::from(settings.wait_ms.max(1)))
            .precision(Precision::Nano);
        let mut capture = inactive.open().map_err(live)?;
        if !settings.filter.is_empty() {
            capture.filter(&settings.filter, true).map_err(live)?;
        }
        let link = LinkType::from_value(u16::try_from(capture.get_datalink().0).unwrap_or(u16::MAX));
        // With the kernel's ring of blocks, libpcap ignores its timeout. On a silent interface, a caller could never check for a stop. So
        // libpcap never waits, and `next` does.
        let capture = capture.setnonblock().map_err(live)?;
        let wait = Duration::from_millis(settings.wait_ms.into());
        Ok(LiveSource { capture, interface: interface.to_string(), link, packets: 0, wait })
    }

    /// The next frame; `None` if no frame came in the configured time.
    ///
    /// Errors: [`SourceError::Live`], for example if the interface is gone.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<FilePacket<'_>>, SourceError> {
        let packet = match self.capture.next_packet() {
            Ok(packet) => packet,
            Err(pcap::Error::TimeoutExpired) => {
                if !self.wait.is_zero() {
                    clock::sleep(NAP.min(self.wait));
                }
                return Ok(None);
            }
            Err(error) => return Err(failed(&self.interface, &error)),
        };
        let index = self.packets;
        self.packets += 1;
        // With nanosecond precision, libpcap writes nanoseconds into the field for microseconds. Opening fails if this precision is not
        // available.
        let stamp = packet.header.ts;
        Ok(Some(FilePacket {
            data: packet.data,
            original_bytes: packet.header.len,
            capture_ns: stamp.tv_sec * NANOS_PER_SECOND + stamp.tv_usec,
            clock: CaptureClock::Recorder,
            stamped: true,
            interface: 0,
            section: 0,
            link: self.link,
            index,
        }))
    }

    /// The frames' link type.
    pub fn link(&self) -> LinkType {
        self.link
    }

    /// For polling: readable when there are frames.
    pub fn fd(&self) -> std::os::fd::RawFd {
        std::os::fd::AsRawFd::as_raw_fd(&self.capture)
    }

    /// The counters so far.
    ///
    /// Errors: [`SourceError::Live`].
    pub fn counts(&mut self) -> Result<LiveCounts, SourceError> {
        let stat = self.capture.stats().map_err(|error| failed(&self.interface, &error))?;
        Ok(LiveCounts { received: stat.received, dropped: stat.dropped, interface_dropped: stat.if_dropped })
    }
}

fn failed(interface: &str, error: &pcap::Error) -> SourceError {
    let mut what = format!("libpcap: {error}");
    // libpcap returns texts, no codes: "Operation not permitted", "You don't have permission to …".
    if what.contains("permitted") || what.contains("permission") {
        what.push_str(": run as root, or give the binary CAP_NET_RAW");
    }
    SourceError::Live { interface: interface.to_string(), what }
}
