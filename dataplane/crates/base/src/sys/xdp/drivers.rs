//! The table of drivers: their buffers and their limits for the MTU, as the sources of Linux 6.1, 6.12 and 7.3 have them.
//!
//! The limits are those of 4 KiB pages. The data that a driver itself reports has priority.

use crate::sys::net::ethtool::XdpFeatures;
use crate::sys::net::interface::Interface;
use crate::sys::net::nic_time;
use crate::sys::xdp::trial;

/// A kernel's first two numbers.
pub type Release = (u32, u32);

/// The abilities and limits of a driver.
pub struct DriverNote {
    /// The module's name.
    pub name: &'static str,
    /// The first kernel whose driver has AF_XDP zero-copy; `None`: no kernel.
    pub zero_copy_since: Option<Release>,
    /// The largest MTU with an XDP program for frames in one buffer.
    pub single_buffer_mtu_max: u32,
    /// The first kernel whose driver accepts programs for frames in several buffers; `None`: no kernel.
    pub multi_buffer_since: Option<Release>,
    /// XDP works only if at most half of all possible queues are in use, because it needs a second set for sending.
    pub half_of_queues: bool,
}

/// How a driver uses a chunk in zero-copy mode. The kernel offers it 1,792 of 2,048 bytes, or 3,840 of 4,096
/// (`xsk_pool_get_rx_frame_size`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkUse {
    /// A frame that fits the offered bytes arrives complete.
    Complete,
    /// The NIC counts in steps of 1,024 bytes, rounded down. So it uses 1,024 or 3,072 bytes.
    RoundedDown,
    /// The driver has no zero-copy. The kernel copies each frame into its chunk (`__xsk_rcv`).
    Copied,
}

/// MTUs above the driver's `single_buffer_mtu_max` at which it accepts a single-buffer program, but loses the longest frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LossyMtus {
    pub up_to: u32,
    /// Only while the NIC writes its timestamps into the buffers.
    pub needs_timestamps: bool,
}

/// One driver of the table.
pub struct DriverRow {
    pub note: DriverNote,
    pub chunk_use: ChunkUse,
    /// The driver's function that sizes its buffers. Without zero-copy: the one that limits the MTU.
    pub function: &'static str,
    pub lossy: Option<LossyMtus>,
}

const fn row(name: &'static str, chunk_use: ChunkUse, function: &'static str, mtu_max: u32) -> DriverRow {
    let note = DriverNote {
        name,
        zero_copy_since: None,
        single_buffer_mtu_max: mtu_max,
        multi_buffer_since: None,
        half_of_queues: false,
    };
    DriverRow { note, chunk_use, function, lossy: None }
}

impl DriverRow {
    const fn zero_copy(mut self, since: Release) -> DriverRow {
        self.note.zero_copy_since = Some(since);
        self
    }

    const fn multi_buffer(mut self, since: Release) -> DriverRow {
        self.note.multi_buffer_since = Some(since);
        self
    }

    const fn half_of_queues(mut self) -> DriverRow {
        self.note.half_of_queues = true;
        self
    }

    const fn lossy(mut self, up_to: u32, needs_timestamps: bool) -> DriverRow {
        self.lossy = Some(LossyMtus { up_to, needs_timestamps });
        self
    }
}

/// Intel's drivers have buffers of 3,072 bytes, and count 26 for header, check sequence and two tags. Most others have a page, minus
/// 256 bytes before the frame and 320 behind it: 3,520 bytes.
pub const DRIVERS: [DriverRow; 12] = [
    // Steps of 128 bytes. In 7.3 the size follows the MTU, not the chunk (`ice_rxq_pp_create`): at most 1,792 up to MTU 1754.
    // The MTU: `ice_max_xdp_frame_size`.
    row("ice", ChunkUse::Complete, "ice_setup_rx_ctx", 3_046).zero_copy((5, 5)).multi_buffer((6, 3)),
    // Steps of 128 bytes. The MTU: `i40e_xdp_setup`.
    row("i40e", ChunkUse::Complete, "i40e_configure_rx_ring", 3_046).zero_copy((4, 20)).multi_buffer((6, 4)),
    // Only the 82599 (X520) rounds down, but the driver's name does not show the chip. `ixgbe_xdp_setup` accepts MTU 3050. Then a
    // frame with a tag leaves no space for the timestamp of an X550: 8 bytes (`ixgbe_ptp_rx_pktstamp`).
    row("ixgbe", ChunkUse::RoundedDown, "ixgbe_configure_srrctl", 3_046).zero_copy((4, 20)).lossy(3_050, true),
    // `igb_xdp_setup` accepts MTU 3046. It does not count the 16 bytes of timestamp that the 82580 and newer chips can put before
    // the frame (`igb_clean_rx_irq_zc`).
    row("igb", ChunkUse::RoundedDown, "igb_setup_srrctl", 3_034).zero_copy((6, 14)).lossy(3_046, true),
    // The MTU: `igc_xdp_set_prog`.
    row("igc", ChunkUse::RoundedDown, "igc_configure_rx_ring", 1_500).zero_copy((5, 14)),
    // It refuses zero-copy if a frame of the MTU does not fit the chunk. The MTU: `mlx5e_xdp_max_mtu`.
    // Before Linux 6.1, only a second set of queues had zero-copy: N to 2N - 1 (`mlx5e_xsk_setup_pool`). sluice does not open them.
    row("mlx5_core", ChunkUse::Complete, "mlx5e_rx_is_linear_skb", 3_498).zero_copy((6, 1)).multi_buffer((5, 18)),
    // With zero-copy, virtio's header lies in the 256 bytes before the frame. Without it, the header takes up to 24 of the 3,520
    // bytes, and `xdp_linearize_page` drops longer frames. `virtnet_xdp_set` does not count it, and accepts MTU 3506.
    // Linux 6.12 has the code for zero-copy, but `virtnet_probe` does not announce it, so `xp_assign_dev` refuses.
    row("virtio_net", ChunkUse::Complete, "virtnet_add_recvbuf_xsk", 3_474)
        .zero_copy((6, 13))
        .multi_buffer((6, 3))
        .lossy(3_506, false),
    row("ena", ChunkUse::Copied, "ena_xdp_allowed", 3_498).half_of_queues(),
    row("bnxt_en", ChunkUse::Copied, "bnxt_xdp_set", 3_502).multi_buffer((5, 19)),
    // The exact limit depends on the chip, and is a little higher.
    row("sfc", ChunkUse::Copied, "efx_xdp_max_mtu", 3_498),
    // Linux 6.1 has no XDP in this driver.
    row("vmxnet3", ChunkUse::Copied, "vmxnet3_xdp_set", 3_494),
    row("veth", ChunkUse::Copied, "veth_xdp_set", 3_506).multi_buffer((5, 18)),
];

pub(crate) fn row_of(driver: &str) -> Option<&'static DriverRow> {
    DRIVERS.iter().find(|row| row.note.name == driver)
}

pub fn note_of(driver: &str) -> Option<&'static DriverNote> {
    row_of(driver).map(|row| &row.note)
}

/// Whether the RSS table that the driver shows before a capture decides the queues during it.
///
/// An XDP program reopens ixgbe and vmxnet3, which then write their default table (`ixgbe_setup_reta`, `vmxnet3_setup_driver_shared`).
/// hv_netvsc also gets the frames of a virtual function, which has its own table.
pub fn follows_rss_table(driver: &str) -> bool {
    !matches!(driver, "ixgbe" | "vmxnet3" | "hv_netvsc")
}

/// Whether `ethtool -L` always fails: `efx_ethtool_ops` and `vmxnet3_ethtool_ops` have no `set_channels`.
pub fn has_fixed_queues(driver: &str) -> bool {
    matches!(driver, "sfc" | "vmxnet3")
}

/// The driver of one interface. The default is a driver of which nothing is known.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DriverFacts {
    pub name: String,
    /// Whether the kernel's sockets take frames of several buffers; `None` if it was not tried.
    pub kernel_has_multi_buffer: Option<bool>,
    /// A vendor's module, and not the kernel's own.
    pub out_of_tree: bool,
    /// The driver's own report (kernel 6.3 and later).
    pub features: Option<XdpFeatures>,
    /// The NIC timestamps received frames now, for example for a PTP daemon.
    pub timestamps: bool,
    /// Entries of each receive ring of the NIC; 0 if the driver does not report them.
    pub ring_entries: u32,
}

impl DriverFacts {
    /// Asks the kernel. Needs no privilege.
    pub fn of(interface: &Interface) -> DriverFacts {
        let name = interface.driver();
        let taint = std::fs::read_to_string(format!("/sys/module/{name}/taint"));
        DriverFacts {
            name,
            kernel_has_multi_buffer: trial::has_multi_buffer(),
            out_of_tree: taint.is_ok_and(|taint| taint.contains('O')),
            features: interface.xdp_features().ok().flatten(),
            timestamps: nic_time::is_on(interface),
            ring_entries: interface.rings().map_or(0, |rings| rings.rx),
        }
    }

    pub fn row(&self) -> Option<&'static DriverRow> {
        row_of(&self.name)
    }

    /// Whether chunks of 2,048 bytes are known to lose no frame. The table says nothing about a vendor's module, or about zero-copy
    /// that a later kernel adds.
    pub fn is_safe_with_small_chunks(&self) -> bool {
        // A driver that reports no zero-copy never sees a chunk (`xp_assign_dev`, net/xdp/xsk_buff_pool.c).
        let only_copies = self.features.is_some_and(|features| !features.zero_copy);
        !self.out_of_tree
            && self.row().map_or(only_copies, |row| match row.chunk_use {
                ChunkUse::Complete => true,
                ChunkUse::RoundedDown => false,
                ChunkUse::Copied => !self.features.is_some_and(|features| features.zero_copy),
            })
    }

    /// The table's entry, if a single-buffer program in the driver can lose frames at this MTU.
    pub fn lossy_at(&self, mtu: u32) -> Option<LossyMtus> {
        let row = self.row()?;
        row.lossy.filter(|lossy| mtu > row.note.single_buffer_mtu_max && mtu <= lossy.up_to)
    }
}
