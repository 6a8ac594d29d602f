//! The size of an interface's chunks, and how many of them a frame needs: both follow from the MTU and the driver.

use sluice_bpf_common::METADATA_BYTES;

use super::drivers::{ChunkUse, DriverFacts, note_of};

/// Bytes that a frame may have beyond the MTU: Ethernet header (14) and two VLAN tags (8).
pub const FRAME_OVERHEAD_BYTES: u32 = 22;
/// Bytes before the frame in an AF_XDP chunk (`XDP_PACKET_HEADROOM`, linux/bpf.h).
pub const CHUNK_HEADROOM_BYTES: u32 = 256;
/// Largest MTU for which one buffer a frame is chosen. Above it drivers refuse a program that cannot see several
/// buffers: mlx5 from 3,499, veth from 3,507 (measured; attach gives ERANGE), both with 4 KiB pages.
pub const SINGLE_BUFFER_MTU_MAX: u32 = 3498;
/// Ethernet's usual MTU. Every driver with XDP accepts it.
pub const USUAL_MTU: u32 = 1500;
/// The longest frame in a chunk of 2,048 bytes, if the driver rounds down.
const ROUNDED_DOWN_BYTES: u32 = 1024;
/// Chunk sizes that a UMEM may have on 4 KiB pages (aligned mode, powers of two).
pub const CHUNK_BYTES: [u32; 2] = [2048, 4096];
/// Most buffers that one frame may span (`MAX_SKB_FRAGS` + 1, linux/skbuff.h).
pub const FRAME_BUFFERS_MAX: u32 = 18;

/// Longest frame for a chunk of `chunk_bytes`. The kernel also counts the timestamp that the XDP program puts before the
/// frame (`xsk_rcv_check`, net/xdp/xsk.c).
pub const fn frame_bytes_max(chunk_bytes: u32) -> u32 {
    chunk_bytes - CHUNK_HEADROOM_BYTES - METADATA_BYTES as u32
}

/// Chunk size and multi-buffer, as they follow from an MTU.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameChoice {
    /// UMEM chunk in bytes: 2,048 or 4,096.
    pub frame_bytes: u32,
    /// Frames may span several chunks.
    pub multi_buffer: bool,
    /// Longest frame to expect: MTU + [`FRAME_OVERHEAD_BYTES`].
    pub packet_bytes_max: u32,
}

/// The settings that the choice depends on. The default leaves everything open.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrameRequest {
    pub frame_bytes: Option<u32>,
    pub multi_buffer: Option<bool>,
    /// The sockets are bound in copy mode, so the driver never sees a chunk.
    pub zero_copy_off: bool,
    pub zero_copy_required: bool,
    /// The program does not run in the driver.
    pub generic: bool,
}

/// Why an interface would lose frames with these settings, or could not start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrameRefusal {
    pub why: String,
    pub remedy: FrameRemedy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameRemedy {
    LowerMtu(u32),
    /// A change of the configuration.
    Set(&'static str),
}

const LARGER_CHUNKS: FrameRemedy = FrameRemedy::Set("set frame_bytes = 4096, or remove the setting");

impl FrameRefusal {
    fn of_mtu(why: String, mtu_max: u32) -> FrameRefusal {
        FrameRefusal { why, remedy: FrameRemedy::LowerMtu(mtu_max) }
    }

    /// The cause and the next step.
    pub fn what(&self, interface: &str) -> String {
        match self.remedy {
            FrameRemedy::LowerMtu(mtu) => format!("{}: run \"ip link set dev {interface} mtu {mtu}\"", self.why),
            FrameRemedy::Set(change) => format!("{}: {change}", self.why),
        }
    }

    /// The same, with the interface in front.
    pub fn message(&self, interface: &str) -> String {
        format!("interface {interface:?}: {}", self.what(interface))
    }
}

/// The largest MTU at which `driver` runs the program and gives each frame in one buffer. The usual MTU for an unknown driver.
pub fn working_mtu(driver: &str) -> u32 {
    note_of(driver).map_or(USUAL_MTU, |note| note.single_buffer_mtu_max.min(SINGLE_BUFFER_MTU_MAX))
}

/// The refusal of `zero_copy = "require"` for frames of several buffers, if the driver has zero-copy only for frames of one
/// (`xp_assign_dev`, net/xdp/xsk_buff_pool.c).
pub(crate) fn zero_copy_refusal(driver: &DriverFacts, mtu: u32, frames: FrameChoice) -> Option<FrameRefusal> {
    let only_single = driver.features.is_some_and(|known| known.zero_copy && known.zero_copy_buffers_max <= 1);
    (frames.multi_buffer && only_single).then(|| {
        let (name, mtu_max) = (&driver.name, working_mtu(&driver.name));
        let why = match driver.row() {
            Some(_) => format!("driver {name} has zero-copy only up to MTU {mtu_max}, but the MTU is {mtu}"),
            None => format!("driver {name} has no zero-copy for MTU {mtu}, where a frame needs several buffers"),
        };
        FrameRefusal::of_mtu(why, mtu_max)
    })
}

impl FrameRequest {
    /// The frames for AF_XDP sockets. Refuses settings with which the start would fail, or the driver would lose frames.
    pub fn choose(&self, driver: &DriverFacts, mtu: u32) -> Result<FrameChoice, FrameRefusal> {
        let frames = self.sizes(driver, mtu)?;
        let name = &driver.name;
        let refuse = |why| Err(FrameRefusal::of_mtu(why, working_mtu(name)));
        if frames.multi_buffer {
            if driver.kernel_has_multi_buffer == Some(false) {
                return refuse(format!(
                    "with MTU {mtu} a frame needs several buffers, but this kernel refuses them (Linux has them from 6.6)"
                ));
            }
            return zero_copy_refusal(driver, mtu, frames).filter(|_| self.zero_copy_required).map_or(Ok(frames), Err);
        }
        match driver.lossy_at(mtu).filter(|_| !self.generic) {
            Some(lossy) if !lossy.needs_timestamps => {
                refuse(format!("with MTU {mtu} driver {name} drops the longest frames"))
            }
            Some(_) if driver.timestamps => refuse(format!(
                "with MTU {mtu} driver {name} cuts the longest frames, because the NIC's timestamps are on"
            )),
            _ => Ok(frames),
        }
    }

    /// The smallest chunk that loses no frame of `mtu`, and whether a frame needs several.
    pub fn sizes(&self, driver: &DriverFacts, mtu: u32) -> Result<FrameChoice, FrameRefusal> {
        let [small, large] = CHUNK_BYTES;
        let packet_bytes_max = mtu.saturating_add(FRAME_OVERHEAD_BYTES);
        let is_small_safe = self.zero_copy_off || driver.is_safe_with_small_chunks();
        let fits_small = packet_bytes_max <= frame_bytes_max(small);
        let takes_small = is_small_safe && fits_small && self.multi_buffer != Some(true);
        let frame_bytes = self.frame_bytes.unwrap_or(if takes_small { small } else { large });
        if frame_bytes == small {
            self.check_small(driver, mtu, fits_small)?;
        }
        let single_mtu_max = single_buffer_mtu_max(driver);
        let multi_buffer = self.multi_buffer.unwrap_or(mtu > single_mtu_max);
        let mtu_max = match multi_buffer {
            false => SINGLE_BUFFER_MTU_MAX,
            true => frame_bytes
                .saturating_sub(CHUNK_HEADROOM_BYTES)
                .saturating_mul(FRAME_BUFFERS_MAX)
                .saturating_sub(METADATA_BYTES as u32 + FRAME_OVERHEAD_BYTES),
        };
        if mtu > mtu_max {
            let why = format!("MTU {mtu} is too large for buffers of {frame_bytes} bytes");
            return Err(FrameRefusal::of_mtu(why, working_mtu(&driver.name)));
        }
        Ok(FrameChoice { frame_bytes, multi_buffer, packet_bytes_max })
    }

    /// Refuses chunks of 2,048 bytes if they are known to lose frames.
    fn check_small(&self, driver: &DriverFacts, mtu: u32, fits: bool) -> Result<(), FrameRefusal> {
        let chunk_bytes = CHUNK_BYTES[0];
        let refuse = |why| Err(FrameRefusal { why, remedy: LARGER_CHUNKS });
        if let Some(row) = driver.row().filter(|row| row.chunk_use == ChunkUse::RoundedDown && !self.zero_copy_off) {
            let (name, function) = (row.note.name, row.function);
            let why = format!(
                "with frame_bytes = {chunk_bytes} and zero-copy, driver {name} can lose every frame above {ROUNDED_DOWN_BYTES} bytes ({function})"
            );
            return refuse(why);
        }
        if !fits && self.multi_buffer != Some(true) {
            let limit = frame_bytes_max(chunk_bytes);
            let mtu_max = limit - FRAME_OVERHEAD_BYTES;
            return refuse(format!("frame_bytes = {chunk_bytes} is enough up to MTU {mtu_max}, but the MTU is {mtu}"));
        }
        Ok(())
    }
}

/// The largest MTU for which one buffer a frame is chosen. The driver's lower limit counts only if several buffers are possible. If
/// they are not, the generic path still works with one.
fn single_buffer_mtu_max(driver: &DriverFacts) -> u32 {
    let has_several = driver.row().is_some_and(|row| row.note.multi_buffer_since.is_some())
        && driver.kernel_has_multi_buffer != Some(false);
    if has_several { working_mtu(&driver.name) } else { SINGLE_BUFFER_MTU_MAX }
}

#[cfg(test)]
mod tests;
