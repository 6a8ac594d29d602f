//! The XDP program: wanted UDP datagrams go to the AF_XDP socket of the queue they came in on.
//!
//! What it is for: one look-up per frame decides; everything else (ARP, IGMP, ICMPv6, PTP, LLDP, TCP, …) stays with
//! the kernel, whose IGMP and MLD answers keep the feed coming and whose clock daemon needs the PTP frames.
//! May use: `sluice-bpf-common` and the BPF helpers. Never does: drop a frame, or change one that stays with the kernel.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

use aya_ebpf::bindings::{BPF_F_MMAPABLE, xdp_action};
use aya_ebpf::helpers::{bpf_jiffies64, bpf_ktime_get_ns, bpf_ktime_get_tai_ns, bpf_xdp_adjust_head};
use aya_ebpf::macros::{map, xdp};
use aya_ebpf::maps::{Array, HashMap, PerCpuArray, XskMap};
use aya_ebpf::programs::XdpContext;
use sluice_bpf_common::{
    CALL_RX_TIMESTAMP, GROUP_FRAGMENT, GROUP_REDIRECT, GROUPS_MAX, GroupKey, GroupKeyV6, METADATA_BYTES,
    METADATA_MAGIC, METADATA_NIC_TIME, NIC_DISTANCE_NS_MAX, QUEUES_DEFAULT, REASON_SLOTS, Reason, SHARED_COUNTERS,
    SHARED_NIC_DISTANCE, SHARED_RECENT_UTC, SHARED_RELEASED, SHARED_TAI_SCALES, SHARED_UTC_AHEAD, STAMP_MONOTONIC,
    STAMP_NIC, STAMP_OFF, STAMP_SOFTWARE, TABLE_EMPTY, TABLE_SLOTS, counter_index, nearest_scale_ns, table_slot,
};

#[map]
static GROUPS: HashMap<GroupKey, u32> = HashMap::with_max_entries(GROUPS_MAX, 0);

#[map]
static GROUPS_V6: HashMap<GroupKeyV6, u32> = HashMap::with_max_entries(GROUPS_MAX, 0);

#[map]
static SOCKETS: XskMap = XskMap::with_max_entries(QUEUES_DEFAULT, 0);

#[map]
static COUNTERS: PerCpuArray<u64> = PerCpuArray::with_max_entries(QUEUES_DEFAULT * REASON_SLOTS, 0);

#[map]
static SHARED: Array<u64> = Array::with_max_entries(SHARED_COUNTERS + QUEUES_DEFAULT * REASON_SLOTS, BPF_F_MMAPABLE);

/// Set by the loader; the verifier then removes the branches that are not taken.
#[unsafe(no_mangle)]
static STAMP: u32 = STAMP_SOFTWARE;

/// Set by the loader: destinations of `GROUPS`, each in its slot. Reading it costs one load, and a map costs a call and a hash.
#[unsafe(no_mangle)]
static TABLE: [GroupKey; TABLE_SLOTS] = [TABLE_EMPTY; TABLE_SLOTS];

#[unsafe(no_mangle)]
static FACTOR: u64 = 1;

/// Ethernet type of IPv4, as it lies in the frame read as a native word.
const IPV4: u16 = 0x0800_u16.to_be();
/// Ethernet type of IPv6.
const IPV6: u16 = 0x86dd_u16.to_be();
/// VLAN tag (802.1Q).
const VLAN: u16 = 0x8100_u16.to_be();
/// Service tag (802.1ad), the outer of two.
const SERVICE: u16 = 0x88a8_u16.to_be();
/// The outer tag of two before 802.1ad, still sent by some switches.
const SERVICE_OLD: u16 = 0x9100_u16.to_be();
const ETHERNET_WORDS: usize = 7;
const TAG_WORDS: usize = 2;
const IPV4_WORDS: usize = 10;
const IPV6_WORDS: usize = 20;
const UDP_WORDS: usize = 4;
const UDP: u8 = 17;
/// Extension headers of IPv6 that a datagram can lie behind (RFC 8200, section 4): options for each hop, routing, fragment, options
/// for the destination.
const EXTENSIONS: [u8; 4] = [0, 43, 44, 60];
/// More-fragments flag and fragment offset of the IPv4 header's seventh and eighth byte.
const FRAGMENT_BITS: u16 = 0x3fff_u16.to_be();
/// The bits of `SHARED_RECENT_UTC` that hold its timer tick. Time and tick share one word, so no CPU sees one without the other.
const TICK_MASK: u64 = (1 << 24) - 1;
/// A time this near to `SHARED_RECENT_UTC` needs no exact comparison: that word is wrong by at most 17 ms and a tick of 10 ms.
const SURELY_NEAR_NS: u64 = NIC_DISTANCE_NS_MAX / 2;

// A redirected frame without a timestamp must not look like one with it (`METADATA_MAGIC`).
const _: () = {
    let [first, second, ..] = METADATA_MAGIC.to_ne_bytes();
    let kind = u16::from_ne_bytes([first, second]);
    assert!(kind != IPV4 && kind != IPV6 && kind != VLAN && kind != SERVICE && kind != SERVICE_OLD);
};

/// For interfaces whose frames lie in one buffer.
#[xdp]
pub fn sluice(context: XdpContext) -> u32 {
    steer(&context)
}

/// For interfaces whose MTU needs several buffers a frame. The headers lie in the first.
#[xdp(frags)]
pub fn sluice_frags(context: XdpContext) -> u32 {
    steer(&context)
}

#[inline(always)]
fn steer(context: &XdpContext) -> u32 {
    // SAFETY: the kernel hands the program a valid xdp_md, and `ctx` points to it for the whole call.
    let queue = unsafe { (*context.ctx).rx_queue_index };
    let reason = classify(context);
    // SAFETY: as a frozen read-only global, STAMP never changes while the program runs.
    let stamp_by = unsafe { core::ptr::read_volatile(&raw const STAMP) };
    match reason {
        Reason::Redirected => redirect(context, queue, stamp_by),
        other => pass(queue, other, stamp_by),
    }
}

/// `Redirected` means "wanted"; whether it can be redirected is `redirect`'s question.
///
/// Headers are read as 16-bit words: every Ethernet frame starts at an even address, and the BPF back end splits
/// loads that it cannot prove aligned into bytes.
#[inline(always)]
fn classify(context: &XdpContext) -> Reason {
    let Some([.., mut kind]) = read::<ETHERNET_WORDS>(context, 0) else { return Reason::Truncated };
    let mut ip = ETHERNET_WORDS * 2;
    // At most two tags: a bound that the verifier sees, and the most that feeds carry.
    for _ in 0..2 {
        if kind != VLAN && kind != SERVICE && kind != SERVICE_OLD {
            break;
        }
        let Some([_, inner]) = read::<TAG_WORDS>(context, ip) else { return Reason::Truncated };
        kind = inner;
        ip += TAG_WORDS * 2;
    }
    if kind != IPV4 {
        return if apart(kind) == IPV6 { classify_v6(context, ip) } else { Reason::Passed };
    }
    let Some(header) = read::<IPV4_WORDS>(context, ip) else { return Reason::Truncated };
    let [first, _] = header[0].to_ne_bytes();
    let header_bytes = ((first & 0x0f) as usize) * 4;
    if header_bytes < IPV4_WORDS * 2 || first >> 4 != 4 {
        return Reason::Truncated;
    }
    let [_, protocol] = header[4].to_ne_bytes();
    if protocol != UDP {
        return Reason::Passed;
    }
    let address = header[8] as u64 | (header[9] as u64) << 16;
    if header[3] & FRAGMENT_BITS != 0 {
        return if wanted(address) & GROUP_FRAGMENT != 0 { Reason::Fragment } else { Reason::Passed };
    }
    let Some(udp) = read::<UDP_WORDS>(context, ip + header_bytes) else { return Reason::Truncated };
    let key: GroupKey = address | (udp[1] as u64) << 32;
    if in_table(key) || wanted(key) & GROUP_REDIRECT != 0 { Reason::Redirected } else { Reason::Passed }
}

/// The same value, of which the compiler knows nothing: else it sorts the comparison for IPv6 in between those for tags and IPv4, and
/// every IPv4 frame takes two instructions more.
#[inline(always)]
fn apart(kind: u16) -> u16 {
    let mut kind = kind as u64;
    // SAFETY: no instruction at all.
    unsafe { core::arch::asm!("/* {kind} */", kind = inout(reg) kind, options(pure, nomem, nostack)) };
    kind as u16
}

/// The same of an IPv6 packet at `ip`. A datagram behind an extension header is not looked for: feeds have none.
#[inline(always)]
fn classify_v6(context: &XdpContext, ip: usize) -> Reason {
    let Some(header) = read::<IPV6_WORDS>(context, ip) else { return Reason::Truncated };
    let [first, _] = header[0].to_ne_bytes();
    if first >> 4 != 6 {
        return Reason::Truncated;
    }
    let [next, _] = header[3].to_ne_bytes();
    let Some(inner) = read::<1>(context, ip + IPV6_WORDS * 2) else {
        return if next == UDP { Reason::Truncated } else { Reason::Passed };
    };
    let mut key: GroupKeyV6 = [0; 10];
    key[..8].copy_from_slice(&header[12..]);
    if next != UDP {
        // What every extension header begins with: the type of the next one.
        let [behind, _] = inner[0].to_ne_bytes();
        let extended = EXTENSIONS.contains(&next) && behind == UDP;
        return if extended && wanted_v6(&key) & GROUP_FRAGMENT != 0 { Reason::Fragment } else { Reason::Passed };
    }
    let Some(udp) = read::<UDP_WORDS>(context, ip + IPV6_WORDS * 2) else { return Reason::Truncated };
    key[8] = udp[1];
    if wanted_v6(&key) & GROUP_REDIRECT != 0 { Reason::Redirected } else { Reason::Passed }
}

/// The verifier knows from the shift in `table_slot` that the slot is inside the table.
#[inline(always)]
fn in_table(key: GroupKey) -> bool {
    // SAFETY: as frozen read-only globals, they never change while the program runs.
    unsafe {
        let factor = core::ptr::read_volatile(&raw const FACTOR);
        core::ptr::read_volatile(&raw const TABLE[table_slot(key, factor)]) == key
    }
}

#[inline(always)]
fn wanted(key: GroupKey) -> u32 {
    // SAFETY: user space never deletes an entry while the program is attached, and a value is one aligned word.
    unsafe { GROUPS.get(&key) }.copied().unwrap_or(0)
}

#[inline(always)]
fn wanted_v6(key: &GroupKeyV6) -> u32 {
    // SAFETY: as in `wanted`.
    unsafe { GROUPS_V6.get(key) }.copied().unwrap_or(0)
}

/// Reads the clock first, so that the timestamp is as early as it can be. Looks up the socket next. The frame grows only
/// once its redirect is certain, so a frame that stays with the kernel is unchanged.
#[inline(always)]
fn redirect(context: &XdpContext, queue: u32, stamp_by: u32) -> u32 {
    let stamping = stamp_by != STAMP_OFF;
    let nic_ns = if stamp_by == STAMP_NIC { nic_utc(nic_time(context)) } else { 0 };
    let (time_ns, whose) = match nic_ns {
        0 if stamping => (host_utc(), 0),
        _ => (nic_ns, METADATA_NIC_TIME),
    };
    if stamp_by == STAMP_MONOTONIC && shared(SHARED_RELEASED) != 0 {
        return pass(queue, Reason::NoSocket, stamp_by);
    }
    match SOCKETS.redirect(queue, 0) {
        Ok(action) => {
            if stamping && !stamp(context, queue | whose, time_ns) {
                count(queue, Reason::MetadataFailed, stamp_by);
            }
            count(queue, Reason::Redirected, stamp_by);
            action
        }
        Err(_) => {
            if stamp_by == STAMP_SOFTWARE {
                require_linux_6_1();
            }
            pass(queue, Reason::NoSocket, stamp_by)
        }
    }
}

/// An older kernel refuses a program that has this call anywhere. The loader then takes [`STAMP_MONOTONIC`].
#[inline(always)]
fn require_linux_6_1() {
    // SAFETY: the helper takes no argument.
    unsafe { bpf_ktime_get_tai_ns() };
}

/// No helper gives UTC. The TAI clock would not do: it jumps by 37 s when chrony or phc2sys sets its offset after a boot.
#[inline(always)]
fn host_utc() -> u64 {
    // SAFETY: the helper takes no argument.
    unsafe { bpf_ktime_get_ns() }.wrapping_add(shared(SHARED_UTC_AHEAD))
}

#[inline(always)]
fn shared(index: u32) -> u64 {
    // SAFETY: an aligned word of the map, which user space writes with one store.
    SHARED.get_ptr(index).map_or(0, |word| unsafe { word.read_volatile() })
}

/// A NIC's timestamp as UTC; 0 if there is none, or if it is too far from the host's clock.
///
/// Each frame is judged alone, because the clock can change its scale at any moment: a driver sets it to UTC when it loads
/// (`ice_ptp_init_owner`), and ptp4l steps it to TAI at its first lock.
#[inline(always)]
fn nic_utc(nic_ns: u64) -> u64 {
    let Some(recent) = SHARED.get_ptr_mut(SHARED_RECENT_UTC).filter(|_| nic_ns != 0) else { return 0 };
    // SAFETY: an aligned word of the map.
    let recent_ns = unsafe { recent.read_volatile() };
    // A clock costs a call into the kernel, but the verifier turns this helper into one load (`do_misc_fixups`).
    // SAFETY: the helper takes no argument.
    let tick = unsafe { bpf_jiffies64() } & TICK_MASK;
    let is_same_tick = recent_ns & TICK_MASK == tick;
    let tai_scale_ns = shared(SHARED_TAI_SCALES);
    for utc_ns in [nic_ns, nic_ns.wrapping_sub(tai_scale_ns)] {
        if is_same_tick && utc_ns.wrapping_sub(recent_ns).wrapping_add(SURELY_NEAR_NS) < 2 * SURELY_NEAR_NS {
            return utc_ns;
        }
    }
    let host_ns = host_utc();
    if !is_same_tick {
        // SAFETY: an aligned word of the map.
        unsafe { recent.write_volatile(host_ns & !TICK_MASK | tick) };
    }
    let scales_ns = [tai_scale_ns as i64, shared(SHARED_TAI_SCALES + 1) as i64];
    let utc_ns = nic_ns.wrapping_sub(nearest_scale_ns(nic_ns.wrapping_sub(host_ns) as i64, scales_ns) as u64);
    let distance_ns = utc_ns.wrapping_sub(host_ns) as i64;
    note_distance(distance_ns);
    if distance_ns.unsigned_abs() <= NIC_DISTANCE_NS_MAX { utc_ns } else { 0 }
}

/// Keeps the smallest distance, because the program runs late whenever the kernel is busy.
#[inline(always)]
fn note_distance(distance_ns: i64) {
    let Some(smallest) = SHARED.get_ptr_mut(SHARED_NIC_DISTANCE) else { return };
    // SAFETY: an aligned word of the map. If two CPUs write at once, either value is a true distance.
    unsafe {
        if distance_ns.unsigned_abs() < (smallest.read_volatile() as i64).unsigned_abs() {
            smallest.write_volatile(distance_ns as u64);
        }
    }
}

/// When the NIC received the frame, by its own clock; 0 where it does not say.
///
/// The call's number stands for the kernel function `bpf_xdp_metadata_rx_timestamp`; the loader puts the real one in its place.
#[inline(always)]
fn nic_time(context: &XdpContext) -> u64 {
    let (mut time_ns, mut failed) = (0_u64, 0_u64);
    // SAFETY: the function takes the context and a place for the time, and changes the registers that are named here.
    unsafe {
        core::arch::asm!(
            "call {rx_timestamp}",
            rx_timestamp = const CALL_RX_TIMESTAMP,
            inlateout("r0") failed,
            inlateout("r1") context.ctx => _,
            inlateout("r2") &raw mut time_ns => _,
            lateout("r3") _,
            lateout("r4") _,
            lateout("r5") _,
        );
    }
    if failed == 0 { time_ns } else { 0 }
}

/// Puts the timestamp in front of the frame. Returns `false`, with the frame unchanged, where the driver leaves no room.
///
/// `bpf_xdp_adjust_head` makes the room. Every kernel since 4.10 allows it to XDP programs, and the driver needs no support
/// for metadata (net/core/filter.c). `bpf_xdp_adjust_meta` needs both: some 6.18 kernels refuse it to XDP programs, and the
/// drivers sfc and ena have no metadata.
#[inline(always)]
fn stamp(context: &XdpContext, queue: u32, time_ns: u64) -> bool {
    // SAFETY: `ctx` is the program's own context; the helper checks the room itself.
    if unsafe { bpf_xdp_adjust_head(context.ctx, -(METADATA_BYTES as i32)) } != 0 {
        return false;
    }
    let front = context.data();
    // Never true: the frame has just grown by these bytes. The verifier asks for the comparison.
    if front + METADATA_BYTES > context.data_end() {
        return false;
    }
    // SAFETY: in bounds by the comparison, which the verifier checks again; nobody else sees the frame yet. Written as
    // instructions because the address is even but not always a multiple of 8, which Rust's own stores would need.
    unsafe {
        core::arch::asm!(
            "*(u64 *)({at} + 0) = {time_ns}",
            "*(u64 *)({at} + 8) = {queue_and_magic}",
            at = in(reg) front,
            time_ns = in(reg) time_ns,
            queue_and_magic = in(reg) queue as u64 | (METADATA_MAGIC as u64) << 32,
        );
    }
    true
}

#[inline(always)]
fn pass(queue: u32, reason: Reason, stamp_by: u32) -> u32 {
    count(queue, reason, stamp_by);
    xdp_action::XDP_PASS
}

#[inline(always)]
fn count(queue: u32, reason: Reason, stamp_by: u32) {
    if stamp_by == STAMP_MONOTONIC {
        if let Some(counter) = SHARED.get_ptr_mut(SHARED_COUNTERS + counter_index(queue, reason)) {
            // SAFETY: an aligned word of the map. In the generic path several CPUs can serve one queue, so the addition is atomic.
            unsafe { core::arch::asm!("lock *(u64 *)({at} + 0) += {one}", at = in(reg) counter, one = in(reg) 1_u64) };
        }
    } else if let Some(counter) = COUNTERS.get_ptr_mut(counter_index(queue, reason)) {
        // SAFETY: the slot belongs to this CPU, and the program does not nest on a CPU.
        unsafe { *counter += 1 };
    }
}

/// `N` 16-bit words at `offset` of the frame, or `None` when the frame (its first buffer) ends before they do.
#[inline(always)]
fn read<const N: usize>(context: &XdpContext, offset: usize) -> Option<[u16; N]> {
    let start = context.data() + offset;
    if start + N * 2 > context.data_end() {
        return None;
    }
    // SAFETY: in bounds by the comparison, which the verifier checks again; even, as frame starts and offsets are.
    Some(unsafe { *(start as *const [u16; N]) })
}

/// The kernel gives the NIC's timestamps to programs with a licence that it knows as compatible with the GPL.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
