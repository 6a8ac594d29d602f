//! The frames of an interface, from its section of the configuration.

use sluice_base::sys::xdp::drivers::DriverFacts;
use sluice_base::sys::xdp::frame_size::{CHUNK_BYTES, FrameChoice, FrameRefusal, FrameRequest};
use sluice_base::sys::xdp::socket::JUMBO_SLOTS_DEFAULT;
use sluice_runtime::config::{self, AttachMode, Config, Interface, Through, ZeroCopy};

use super::reach::Reach;

fn request(section: &Interface) -> FrameRequest {
    let libpcap = section.through == Through::Libpcap;
    FrameRequest {
        frame_bytes: Some(section.frame_bytes).filter(|bytes| CHUNK_BYTES.contains(bytes) && !libpcap),
        multi_buffer: None,
        zero_copy_off: section.zero_copy == ZeroCopy::Off || libpcap,
        zero_copy_required: section.zero_copy == ZeroCopy::Require,
        generic: section.mode == AttachMode::Generic,
    }
}

/// The frames that `run` uses, or its reason to refuse.
pub fn frames(section: &Interface, driver: &DriverFacts, mtu: u32) -> Result<FrameChoice, FrameRefusal> {
    match section.through {
        Through::AfXdp => request(section).choose(driver, mtu),
        Through::Libpcap => request(section).sizes(driver, mtu),
    }
}

/// The ring of a spare queue: 2.6 ms at 400,000 frames a second, which is more than two naps of a core.
const SPARE_RING: u32 = 1_024;

/// With zero-copy, each entry of the NIC's ring holds a frame.
fn nic_frames(section: &Interface, driver: &DriverFacts) -> u32 {
    let request = request(section);
    let copies =
        request.zero_copy_off || request.generic || driver.features.is_some_and(|features| !features.zero_copy);
    if copies { 0 } else { driver.ring_entries }
}

/// The section with its values of `ring` and `frames`, for a queue in reach.
pub fn sized(config: &Config, section: &Interface, reach: &Reach, driver: &DriverFacts) -> Interface {
    config::sized_for_nic(config, section, reach.count(), nic_frames(section, driver))
}

/// The same for a spare queue. `None` if the file sets a size, which is then that of every queue.
pub fn spare(section: &Interface, driver: &DriverFacts) -> Option<Interface> {
    // For the receive ring, as many for the links, and for the NIC's ring.
    let frames = (2 * SPARE_RING).saturating_add(nic_frames(section, driver).max(SPARE_RING));
    (section.ring == 0 && section.frames == 0).then(|| Interface { ring: SPARE_RING, frames, ..section.clone() })
}

/// A risk that is no reason to refuse the start: the cause, and the next step.
pub fn frames_risk(section: &Interface, driver: &DriverFacts) -> Option<(String, &'static str)> {
    let request = request(section);
    let is_unproven =
        request.frame_bytes == Some(CHUNK_BYTES[0]) && !request.zero_copy_off && !driver.is_safe_with_small_chunks();
    let has_zero_copy = driver.features.is_none_or(|features| features.zero_copy);
    (is_unproven && has_zero_copy).then(|| {
        let what = format!("frame_bytes = 2048, but it is unknown whether {} then cuts long frames", driver.name);
        (what, "remove frame_bytes, or test with frames as long as the MTU")
    })
}

/// Bytes of one chunk, and the chunks for frames of several buffers. Settings that `run` refuses count with the larger chunk.
pub(super) fn chunks(section: &Interface, driver: &DriverFacts, mtu: u32) -> (u32, u64) {
    match request(section).sizes(driver, mtu) {
        Ok(frames) if frames.multi_buffer && section.through == Through::AfXdp => {
            let of_slot = frames.packet_bytes_max.div_ceil(frames.frame_bytes);
            (frames.frame_bytes, u64::from(of_slot) * u64::from(JUMBO_SLOTS_DEFAULT))
        }
        Ok(frames) => (frames.frame_bytes, 0),
        Err(_) => (CHUNK_BYTES[1], 0),
    }
}
