//! Shared between the XDP program and user space: map keys and names, counter reasons, the metadata of a frame.
//!
//! Uses only `core`, because it is also compiled for the BPF target.
#![no_std]

/// Name of the map of captured IPv4 destinations: a hash map from [`GroupKey`] to [`GROUP_REDIRECT`] | [`GROUP_FRAGMENT`].
pub const MAP_GROUPS: &str = "GROUPS";
/// Name of the same map for IPv6, with [`GroupKeyV6`].
pub const MAP_GROUPS_V6: &str = "GROUPS_V6";
/// Name of the map from receive queue to AF_XDP socket.
pub const MAP_SOCKETS: &str = "SOCKETS";
/// Name of the per-CPU array of counters, indexed by [`counter_index`].
pub const MAP_COUNTERS: &str = "COUNTERS";
/// Name of the array of 64-bit words that user space maps.
pub const MAP_SHARED: &str = "SHARED";
/// Index in [`MAP_SHARED`] of a word that is not 0 once the sockets must get no more frames.
pub const SHARED_RELEASED: u32 = 1;
/// Index in [`MAP_SHARED`] of UTC minus the monotonic clock, in ns.
pub const SHARED_UTC_AHEAD: u32 = 2;
/// Index in [`MAP_SHARED`] of two words for [`nearest_scale_ns`].
pub const SHARED_TAI_SCALES: u32 = 3;
/// Index in [`MAP_SHARED`] of the smallest distance between a NIC's timestamp and the host's clock, in ns with a sign.
/// User space takes it, and leaves [`NO_DISTANCE`].
pub const SHARED_NIC_DISTANCE: u32 = 5;
/// Index in [`MAP_SHARED`] of the host's UTC, as the program has read it last. It does so once in each timer tick with frames.
pub const SHARED_RECENT_UTC: u32 = 6;
/// Index in [`MAP_SHARED`] of the counters, which replace [`MAP_COUNTERS`]. They begin on their own cache line.
pub const SHARED_COUNTERS: u32 = 8;
/// Name of the global variable that selects the timestamps: a `STAMP_…` value.
pub const GLOBAL_STAMP: &str = "STAMP";
/// Name of the global table of IPv4 destinations that the program finds without a map: [`TABLE_SLOTS`] × [`GroupKey`].
pub const GLOBAL_TABLE: &str = "TABLE";
/// Name of the global variable with the factor for [`table_slot`].
pub const GLOBAL_FACTOR: &str = "FACTOR";
/// No timestamps.
pub const STAMP_OFF: u32 = 0;
/// The kernel's monotonic clock plus [`SHARED_UTC_AHEAD`].
pub const STAMP_SOFTWARE: u32 = 1;
/// The NIC's timestamp of the frame, or the kernel's clock if it has none within [`NIC_DISTANCE_NS_MAX`].
/// The loader must have resolved [`CALL_RX_TIMESTAMP`].
pub const STAMP_NIC: u32 = 2;
/// As [`STAMP_SOFTWARE`], for kernels before 6.1: the program uses [`SHARED_COUNTERS`] and [`SHARED_RELEASED`].
pub const STAMP_MONOTONIC: u32 = 3;
/// Placeholder for the kernel function `bpf_xdp_metadata_rx_timestamp`. Each kernel has another number for this function, and the
/// loader writes it here. No kernel has a helper with the number below. The verifier checks the call only with [`STAMP_NIC`].
pub const CALL_RX_TIMESTAMP: i32 = 0x534c_0001;
/// The program for frames in one buffer.
pub const PROGRAM: &str = "sluice";
/// The same program, with the flag for frames in several buffers (`xdp.frags`).
pub const PROGRAM_FRAGS: &str = "sluice_frags";

/// The most destinations in each of the two maps, with the fragment entry of each address.
///
/// The largest known feed (OPRA) has 48 groups on each side. 4,096 entries need less than 300 KiB.
pub const GROUPS_MAX: u32 = 4096;

/// The default size of the maps, in receive queues. The loader sets the number of the interface.
pub const QUEUES_DEFAULT: u32 = 64;

/// Group flag: redirect datagrams to this address and port.
pub const GROUP_REDIRECT: u32 = 1;
/// Group flag: a feed uses this address (port 0 in the key), so count its fragments, which cannot be captured.
pub const GROUP_FRAGMENT: u32 = 2;

/// Key of the map of IPv4 destinations: 8 bytes, so the kernel hashes two words.
///
/// In memory: address (4, network order), port (2, network order), zero (2).
pub type GroupKey = u64;

/// The key for `address`:`port`. Port 0 is for the fragments of the address.
#[inline(always)]
pub const fn group_key(address: [u8; 4], port: u16) -> GroupKey {
    let port = port.to_be_bytes();
    u64::from_ne_bytes([address[0], address[1], address[2], address[3], port[0], port[1], 0, 0])
}

/// Slots of the table: 8 KiB. OPRA's 96 destinations nearly always get one each.
pub const TABLE_SLOTS: usize = 1024;
/// A slot without a destination. No key has this value.
pub const TABLE_EMPTY: GroupKey = GroupKey::MAX;

/// The only slot that can have `key`. A destination whose slot is taken is only in the map.
#[inline(always)]
pub const fn table_slot(key: GroupKey, factor: u64) -> usize {
    (key.wrapping_mul(factor) >> (u64::BITS - TABLE_SLOTS.ilog2())) as usize
}

/// Key of the map of IPv6 destinations, in words of 16 bits, because the program reads a frame that way.
///
/// In memory: address (16, network order), port (2, network order), zero (2): the kernel hashes words of 32 bits.
pub type GroupKeyV6 = [u16; 10];

/// As [`group_key`] for IPv6.
pub const fn group_key_v6(address: [u8; 16], port: u16) -> GroupKeyV6 {
    let mut key = [0; 10];
    let mut word = 0;
    while word < 8 {
        key[word] = u16::from_ne_bytes([address[2 * word], address[2 * word + 1]]);
        word += 1;
    }
    key[8] = port.to_be();
    key
}

/// What the program did with a frame. It counts each frame under exactly one of [`Reason::Redirected`] to [`Reason::NoSocket`].
/// [`Reason::MetadataFailed`] is counted in addition to `Redirected`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum Reason {
    /// Sent to the socket of its receive queue. The socket itself counts frames that it had no space for.
    Redirected = 0,
    /// Not for a feed: sent to the kernel.
    Passed = 1,
    /// A fragment for an address of a feed, or a datagram behind an IPv6 extension header: sent to the kernel, not
    /// captured.
    Fragment = 2,
    /// The frame ends inside a header, or has an invalid header: sent to the kernel.
    Truncated = 3,
    /// For a feed, but its receive queue has no socket: sent to the kernel.
    NoSocket = 4,
    /// Redirected without a timestamp, because the driver has no space before the frame.
    MetadataFailed = 5,
}

impl Reason {
    /// Every reason, in the order of the counters.
    pub const ALL: [Reason; 6] = [
        Reason::Redirected,
        Reason::Passed,
        Reason::Fragment,
        Reason::Truncated,
        Reason::NoSocket,
        Reason::MetadataFailed,
    ];

    /// The reason's name in counters, logs and JSON.
    pub const fn label(self) -> &'static str {
        match self {
            Reason::Redirected => "redirected",
            Reason::Passed => "passed",
            Reason::Fragment => "fragment",
            Reason::Truncated => "truncated",
            Reason::NoSocket => "no_socket",
            Reason::MetadataFailed => "metadata_failed",
        }
    }
}

/// Counters of each queue: the length of [`Reason::ALL`] rounded up to a power of two.
pub const REASON_SLOTS: u32 = 8;

/// Index of (queue, reason) in the counter array.
#[inline(always)]
pub const fn counter_index(queue: u32, reason: Reason) -> u32 {
    queue.wrapping_mul(REASON_SLOTS).wrapping_add(reason as u32)
}

/// No frame has had a timestamp of the NIC.
pub const NO_DISTANCE: i64 = i64::MAX;
/// Up to this distance from the host's clock, a NIC's timestamp is used. Either of the two clocks can be the wrong one.
pub const NIC_DISTANCE_NS_MAX: u64 = 1_000_000_000;

/// The time scale of a clock that is `minus_utc_ns` ahead of UTC: 0 for UTC, or the nearer of two values of TAI − UTC.
/// There are two, because the kernel's offset is often not set, and sluice's list of leap seconds can be old.
#[inline(always)]
pub fn nearest_scale_ns(minus_utc_ns: i64, tai_scales_ns: [i64; 2]) -> i64 {
    let distance_ns = |scale_ns: i64| minus_utc_ns.wrapping_sub(scale_ns).unsigned_abs();
    let nearer = |one: i64, other: i64| if distance_ns(other) < distance_ns(one) { other } else { one };
    nearer(nearer(0, tai_scales_ns[0]), tai_scales_ns[1])
}

/// Bytes that the program writes before a redirected frame: one [`Metadata`].
pub const METADATA_BYTES: usize = 16;
/// Marks the bytes that the program writes before a frame. A frame without them has its Ethernet type at this position,
/// and no redirected frame has a type with this value. So a reader can always see whether the metadata is there.
pub const METADATA_MAGIC: u32 = 0x534c_4331;
/// Set in [`Metadata::queue`] if the time is from the NIC.
pub const METADATA_NIC_TIME: u32 = 1 << 31;

/// The first bytes of a redirected frame, in native byte order, before the packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C)]
pub struct Metadata {
    /// UTC, despite the name: when the program ran, or with [`METADATA_NIC_TIME`] when the frame reached the NIC.
    pub tai_ns: u64,
    /// Receive queue as the driver reported it, and [`METADATA_NIC_TIME`].
    pub queue: u32,
    /// [`METADATA_MAGIC`].
    pub magic: u32,
}

const _: () = assert!(core::mem::size_of::<Metadata>() == METADATA_BYTES);
