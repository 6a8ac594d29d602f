//! One receive queue over AF_XDP: a socket, its UMEM and its rings, owned by the thread that made them.
//!
//! A frame is always in exactly one place: the fill ring (of the kernel), the receive ring, the list `free`, or with the owner
//! of its token. A packet of several buffers is copied into one jumbo slot, and its frames are free at once. The slots are at
//! the end of the UMEM, and the kernel never gets them.
//!
//! Never does: trust a descriptor. The packet of an impossible one is dropped and counted.

mod lend;
mod open;
mod settings;
mod wake;

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::{fmt, io};

use xsk_rs::{CompQueue, FillQueue, FrameDesc, RxQueue, TxQueue, Umem};

pub use self::lend::SocketLoan;
pub use self::open::XskError;
use self::open::{Context, get_option, set_busy_poll};
pub use self::settings::{BusyPoll, JUMBO_SLOTS_DEFAULT, XskSettings, ZeroCopy};
use self::wake::WakeLimit;
use super::frame::{FrameArea, FrameToken};
use super::program::{METADATA_BYTES, METADATA_MAGIC, METADATA_NIC_TIME};
use crate::sys::clock;
use crate::sys::net::interface::Interface;
use crate::units::CaptureClock;

/// Most descriptors of one step, from the receive ring or into the fill ring.
const BATCH: usize = 64;
/// Interval of the system calls for busy polling while no frame waits. A call takes about 1 µs.
const POLL_EVERY_NS: i64 = 5_000;
/// Timestamps from here on are faults of the NIC: the year 2116. Below it, no sum of two times overflows.
const TIME_NS_END: u64 = 1 << 62;
// linux/if_xdp.h, asm-generic/socket.h
const XDP_STATISTICS: libc::c_int = 7;
const XDP_OPTIONS: libc::c_int = 8;
const XDP_OPTIONS_ZEROCOPY: u32 = 1;

/// The kernel's counters of the socket (`XDP_STATISTICS`, the version of kernel 5.9).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(C)]
pub struct XskStatistics {
    /// Packets that the socket lost: in copy mode the fill ring was empty, or the packet was too long for a chunk.
    pub rx_dropped: u64,
    /// Descriptors of the fill ring that named no frame.
    pub rx_invalid_descs: u64,
    /// Descriptors of the send ring that named no frame.
    pub tx_invalid_descs: u64,
    /// Packets lost because the receive ring was full.
    pub rx_ring_full: u64,
    /// Times that the kernel found the fill ring empty: a diagnostic (in copy mode inside `rx_dropped` already).
    pub rx_fill_ring_empty_descs: u64,
    /// Times that the kernel found the send ring empty.
    pub tx_ring_empty_descs: u64,
}

/// The queue's own counters; only its thread writes and reads them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct XskCounters {
    /// Packets taken from the receive ring (one of several buffers counts once, at its last).
    pub received: u64,
    /// Of these, without a valid timestamp although the program should write one: they got their time here.
    pub unstamped: u64,
    /// Received packets with several buffers, copied into one.
    pub multi_buffer: u64,
    /// Of the received, too long to put together, or with an impossible descriptor: dropped here, no token given.
    pub oversize: u64,
    /// Wake-ups that the driver asked for.
    pub wakeups: u64,
    /// Receive calls that found no jumbo slot free and left packets in the ring.
    pub jumbo_waits: u64,
}

/// A packet whose last buffer has not come yet.
enum Assembly {
    /// It grows in a frame or a jumbo slot, which ends at the offset `end`.
    Growing { frame: u32, end: u32, packet: Packet },
    /// Its other buffers are only freed.
    Dropped,
}

/// The bytes of a descriptor. They lie inside one frame, which the kernel had until now.
#[derive(Clone, Copy)]
struct Buffer {
    frame: u32,
    offset: u32,
    bytes: u32,
}

impl Buffer {
    /// `None` if the bytes leave their frame, whose size is 2 to the power of `shift`.
    #[inline(always)]
    fn of(descriptor: &FrameDesc, shift: u32) -> Option<Buffer> {
        let (offset, bytes) = (descriptor.addr(), descriptor.lengths().data());
        let buffer = Buffer { frame: (offset >> shift) as u32, offset: offset as u32, bytes: bytes as u32 };
        ((offset & ((1 << shift) - 1)) + bytes <= 1 << shift).then_some(buffer)
    }
}

/// Position of a packet in the UMEM, and its capture time (UTC ns).
struct Packet {
    offset: u32,
    bytes: u32,
    capture_ns: i64,
    clock: CaptureClock,
}

/// One receive queue. `Send`, not `Sync`; make it on the pinned thread that will use it, so that its memory is local.
pub struct XskQueue {
    interface: String,
    settings: XskSettings,
    // Dropped in this order: rings (the last closes the socket), then the UMEM's handle.
    receive: RxQueue,
    fill: FillQueue,
    _send: TxQueue,
    _completion: CompQueue,
    umem: Umem,
    memory: Memory,
    /// Logarithm of the chunk size: a frame number is an address shifted by it.
    frame_shift: u32,
    /// A descriptor of every frame that circulates, by frame.
    descriptors: Box<[FrameDesc]>,
    free: Vec<u32>,
    /// For each of these frames: it went into the fill ring, and has not come back. No frame gets two tokens.
    with_kernel: Box<[bool]>,
    /// Descriptors taken from the receive ring and not looked at yet: `staged[staged_from..staged_to]`.
    staged: Box<[FrameDesc]>,
    staged_from: usize,
    staged_to: usize,
    /// The first staged frames, as far as the last loan has checked them.
    lent: usize,
    /// Its owner has used [`XskQueue::lend`].
    lends: bool,
    scratch: Box<[FrameDesc]>,
    assembly: Option<Assembly>,
    /// First frames of the free jumbo slots.
    jumbo_free: Vec<u32>,
    counters: XskCounters,
    wake_limit: WakeLimit,
    polled_ns: i64,
    zero_copy: bool,
    huge_pages: bool,
}

/// The UMEM's bytes.
#[derive(Clone, Copy)]
struct Memory {
    base: *mut u8,
    bytes: usize,
}

// SAFETY: `base` points into the UMEM that the same `XskQueue` keeps; access is through `&mut XskQueue` alone.
unsafe impl Send for Memory {}

/// Loads the line at this address into the cache, if the processor has such an instruction.
#[inline(always)]
fn prefetch<T>(at: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: the instruction is part of every x86-64, takes any address, and reads nothing that the program sees.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

impl Memory {
    /// Takes the timestamp that the XDP program put before the frame at `offset`, and its clock; `None` without a timestamp.
    ///
    /// It only reads: the next packet in this frame overwrites the magic number, with its own or with its Ethernet type.
    #[inline]
    fn take_stamp(self, offset: u32, bytes: u32) -> Option<(u64, CaptureClock)> {
        let (offset, bytes) = (offset as usize, bytes as usize);
        assert!(offset + bytes <= self.bytes, "a frame outside the UMEM");
        if bytes <= METADATA_BYTES {
            return None;
        }
        // struct Metadata: tai_ns (8), queue (4), magic (4).
        // SAFETY: the 16 bytes at `offset` lie inside the UMEM by the assertion; the frame is ours (it came out of the
        // receive ring and no token for it exists yet), so neither the kernel nor another thread touches them.
        unsafe {
            let at = self.base.add(offset);
            if at.add(12).cast::<u32>().read_unaligned() != METADATA_MAGIC {
                return None;
            }
            let nic = at.add(8).cast::<u32>().read_unaligned() & METADATA_NIC_TIME != 0;
            let clock = if nic { CaptureClock::Nic } else { CaptureClock::Recorder };
            Some((at.cast::<u64>().read_unaligned(), clock))
        }
    }

    /// Loads the line with a frame's timestamp into the cache. Another CPU or the NIC wrote it, and its page is seldom in the TLB.
    #[inline(always)]
    fn prefetch(self, frame: &FrameDesc) {
        prefetch(self.base.wrapping_add(frame.addr()));
    }

    /// Copies `bytes` bytes of a fragment behind the earlier ones.
    #[inline]
    fn copy(self, from: u32, to: u32, bytes: u32) {
        let (from, to, bytes) = (from as usize, to as usize, bytes as usize);
        assert!(from + bytes <= self.bytes && to + bytes <= self.bytes, "a fragment outside the UMEM");
        // SAFETY: both ranges lie inside the UMEM. They are in two different frames or slots, which neither
        // the kernel nor a token has.
        unsafe { std::ptr::copy_nonoverlapping(self.base.add(from), self.base.add(to), bytes) }
    }
}

impl XskQueue {
    /// Opens the socket of (`interface`, queue), makes its UMEM on the calling thread and fills the fill ring. Insert
    /// [`XskQueue::fd`] into the XDP program, then attach.
    pub fn open(interface: &Interface, settings: &XskSettings) -> Result<XskQueue, XskError> {
        let context = Context { interface, queue: settings.queue };
        context.check(settings)?;
        let (umem, descriptors, huge_pages) = context.umem(settings)?;
        let (send, receive, rings) = context.socket_patiently(settings, &umem)?;
        let Some((fill, completion)) = rings else {
            return Err(context.kernel("opening the socket", io::Error::other("no fill ring")));
        };
        let fd = receive.fd().as_raw_fd();
        let options: u32 = get_option(fd, XDP_OPTIONS).map_err(|e| context.kernel("reading XDP_OPTIONS", e))?;
        if let Some(busy_poll) = settings.busy_poll {
            set_busy_poll(fd, busy_poll).map_err(|e| context.kernel("setting busy polling", e))?;
        }
        let memory = Memory { base: base_of(&umem, &descriptors), bytes: settings.umem_bytes() as usize };
        let mut queue = XskQueue {
            interface: interface.name.clone(),
            receive,
            fill,
            _send: send,
            _completion: completion,
            umem,
            memory,
            frame_shift: settings.frames.frame_bytes.ilog2(),
            staged: vec![descriptors[0]; lend::STAGED_MAX].into(),
            scratch: vec![descriptors[0]; BATCH].into(),
            free: (0..settings.frame_count).rev().collect(),
            with_kernel: vec![false; settings.frame_count as usize].into(),
            jumbo_free: jumbo_slots(settings),
            descriptors: descriptors.into(),
            staged_from: 0,
            staged_to: 0,
            lent: 0,
            lends: false,
            assembly: None,
            counters: XskCounters::default(),
            wake_limit: WakeLimit::default(),
            polled_ns: 0,
            zero_copy: options & XDP_OPTIONS_ZEROCOPY != 0,
            huge_pages,
            settings: settings.clone(),
        };
        queue.refill();
        Ok(queue)
    }

    /// Receives up to `max` packets, gives each token to `take`, and returns their number. Timestamps are UTC.
    ///
    /// Free frames go into the fill ring first, and the driver is woken if it asks for it. So the next calls
    /// also recover from an empty fill ring. Never blocks.
    #[inline]
    pub fn receive(&mut self, max: usize, mut take: impl FnMut(FrameToken)) -> usize {
        self.keep_filled();
        self.lent = 0;
        self.staged[self.staged_from..self.staged_to].iter().take(max).for_each(|frame| self.memory.prefetch(frame));
        let mut now = None;
        let mut taken = 0;
        while taken < max {
            if self.staged_from == self.staged_to && !self.stage(max - taken) {
                break;
            }
            if let usual @ 1.. = self.take_usual(max - taken, &mut take) {
                taken += usual;
                continue;
            }
            if self.settings.frames.multi_buffer && self.jumbo_free.is_empty() && self.needs_slot() {
                self.counters.jumbo_waits += 1;
                break;
            }
            let descriptor = self.staged[self.staged_from];
            self.staged_from += 1;
            if let Some(token) = self.assemble(&descriptor, &mut now) {
                take(token);
                taken += 1;
            }
        }
        taken
    }

    /// The hot path: takes staged packets while each has one buffer and a timestamp. Returns their number.
    #[inline(always)]
    fn take_usual(&mut self, max: usize, take: &mut impl FnMut(FrameToken)) -> usize {
        let XskSettings { area, nic_ahead_ns, stamped, .. } = self.settings;
        if self.assembly.is_some() || !stamped {
            return 0;
        }
        let (memory, shift, returning) = (self.memory, self.frame_shift, self.descriptors.as_ptr());
        let with_kernel = &mut self.with_kernel[..];
        let (staged, mut taken) = (&self.staged[self.staged_from..self.staged_to], 0);
        for descriptor in &staged[..staged.len().min(max)] {
            let Some(is_with_kernel @ true) = with_kernel.get_mut(descriptor.addr() >> shift) else { break };
            let buffer = Buffer::of(descriptor, shift).filter(|_| !descriptor.has_more_frames());
            let Some(Buffer { frame, offset, bytes }) = buffer else { break };
            let Some((time_ns @ ..TIME_NS_END, clock)) = memory.take_stamp(offset, bytes) else { break };
            *is_with_kernel = false;
            // `refill` reads it when the frame returns.
            prefetch(returning.wrapping_add(frame as usize));
            let capture_ns = time_ns as i64 - if clock == CaptureClock::Nic { nic_ahead_ns } else { 0 };
            let (offset, bytes) = (offset + METADATA_BYTES as u32, bytes - METADATA_BYTES as u32);
            take(FrameToken { area, cut: 0, frame, offset, bytes, capture_ns, clock: clock.into(), payload: [0; 2] });
            taken += 1;
        }
        self.staged_from += taken;
        self.counters.received += taken as u64;
        taken
    }

    /// Returns a frame to the pool. It reaches the fill ring at the latest with the next [`XskQueue::receive`].
    #[inline]
    pub fn recycle(&mut self, token: FrameToken) {
        self.recycle_all([token]);
        // The fill ring is usually full, so do not try it for each frame.
        if self.free.len().is_multiple_of(BATCH) {
            self.refill();
        }
    }

    /// Returns frames to the pool. They reach the fill ring with the next [`XskQueue::refill`].
    #[inline]
    pub fn recycle_all(&mut self, tokens: impl IntoIterator<Item = FrameToken>) {
        let XskSettings { area, frame_count, jumbo_slots, .. } = self.settings;
        for token in tokens {
            assert!(token.area == area, "a token of another area returned");
            if token.frame < frame_count { self.free.push(token.frame) } else { self.jumbo_free.push(token.frame) }
        }
        assert!(self.free.len() <= frame_count as usize, "a frame returned twice");
        assert!(self.jumbo_free.len() <= jumbo_slots as usize, "a jumbo slot returned twice");
    }

    /// Puts the free frames into the fill ring, as far as it has space. Returns their number.
    pub fn refill(&mut self) -> usize {
        let (mut filled, places) = (0, if self.free.is_empty() { 0 } else { self.fill_places() });
        while !self.free.is_empty() && filled < places {
            let wanted = self.free.len().min(BATCH).min(places - filled);
            let room = (self.fill.nb_free(wanted as u32) as usize).min(wanted);
            if room == 0 {
                break;
            }
            let from = self.free.len() - room;
            for (slot, frame) in self.scratch.iter_mut().zip(&self.free[from..]) {
                *slot = self.descriptors[*frame as usize];
                self.with_kernel[*frame as usize] = true;
            }
            // SAFETY: the descriptors are of this UMEM, and their frames were in `free`: in no ring, and without a
            // token. They leave `free` below.
            let produced = unsafe { self.fill.produce(&self.scratch[..room]) };
            assert!(produced == room, "the fill ring took {produced} of {room} that it had room for");
            self.free.truncate(from);
            filled += produced;
        }
        self.wake_limit.moved(filled);
        filled
    }

    /// The socket, for the XDP program's map and for polling (readable: packets wait).
    pub fn fd(&self) -> RawFd {
        self.receive.fd().as_raw_fd()
    }

    /// The UMEM, for the holders of the queue's tokens. It stays mapped while any clone exists.
    pub fn area(&self) -> FrameArea {
        let keep: Arc<Umem> = Arc::new(self.umem.clone());
        // SAFETY: `keep` holds the mapping. The kernel writes only frames that are in the fill ring, and this queue only
        // free frames and slots: never one that has a token.
        unsafe { FrameArea::new(self.memory.base, self.memory.bytes, keep) }
    }

    /// Packets (buffers, of multi-buffer packets) that wait to be received.
    pub fn available(&mut self) -> u32 {
        self.receive.nb_avail_exact() + (self.staged_to - self.staged_from) as u32
    }

    /// Waits until packets can be received or `timeout_ms` has passed (-1: for ever); whether some can. Wakes a driver
    /// that sleeps.
    pub fn wait(&mut self, timeout_ms: i32) -> io::Result<bool> {
        if self.staged_from != self.staged_to {
            return Ok(true);
        }
        self.receive.poll(timeout_ms)
    }

    /// The kernel's counters of the socket.
    pub fn statistics(&self) -> Result<XskStatistics, XskError> {
        get_option(self.fd(), XDP_STATISTICS).map_err(|source| XskError::Kernel {
            interface: self.interface.clone(),
            queue: self.settings.queue,
            what: "reading XDP_STATISTICS",
            source,
        })
    }

    pub fn counters(&self) -> XskCounters {
        self.counters
    }

    /// Whether the socket really got zero-copy.
    pub fn zero_copy(&self) -> bool {
        self.zero_copy
    }

    /// Whether the UMEM really has huge pages.
    pub fn huge_pages(&self) -> bool {
        self.huge_pages
    }

    pub fn queue(&self) -> u32 {
        self.settings.queue
    }

    /// Takes up to `max` descriptors from the receive ring into `staged`. Returns whether there are any.
    fn stage(&mut self, max: usize) -> bool {
        let wanted = max.min(BATCH);
        // SAFETY: `staged` holds descriptors of this UMEM, all of them looked at already; the ring overwrites them.
        self.staged_to = unsafe { self.receive.consume(&mut self.staged[..wanted]) };
        self.staged_from = 0;
        self.wake_limit.moved(self.staged_to);
        // All at once, so that the waits for their pages overlap.
        self.staged[..self.staged_to].iter().for_each(|frame| self.memory.prefetch(frame));
        self.staged_to > 0
    }

    /// Whether the next staged descriptor opens a packet of several buffers.
    fn needs_slot(&self) -> bool {
        self.assembly.is_none() && self.staged[self.staged_from].has_more_frames()
    }

    /// Takes the frame of a descriptor from the kernel. `None` if the descriptor is impossible.
    fn claim(&mut self, descriptor: &FrameDesc) -> Option<Buffer> {
        let frame = descriptor.addr() >> self.frame_shift;
        if !std::mem::take(self.with_kernel.get_mut(frame)?) {
            return None;
        }
        let buffer = Buffer::of(descriptor, self.frame_shift);
        if buffer.is_none() {
            self.free.push(frame as u32);
        }
        buffer
    }

    /// The general path, for any descriptor. Returns the token after the last buffer of a packet.
    fn assemble(&mut self, descriptor: &FrameDesc, now: &mut Option<i64>) -> Option<FrameToken> {
        let (is_first, is_last) = (self.assembly.is_none(), !descriptor.has_more_frames());
        let assembly = match (self.assembly.take(), self.claim(descriptor)) {
            (Some(assembly), buffer) => self.append(assembly, buffer),
            (None, None) => Assembly::Dropped,
            (None, Some(Buffer { frame, offset, bytes })) => {
                // Only the first buffer has a timestamp.
                let packet = self.packet(offset, bytes, now);
                self.begin(frame, packet, is_last)
            }
        };
        if !is_last {
            self.assembly = Some(assembly);
            return None;
        }
        self.counters.received += 1;
        self.counters.multi_buffer += u64::from(!is_first);
        let Assembly::Growing { frame, packet: Packet { offset, bytes, capture_ns, clock }, .. } = assembly else {
            self.counters.oversize += 1;
            return None;
        };
        let (area, clock) = (self.settings.area, clock.into());
        Some(FrameToken { area, cut: 0, frame, offset, bytes, capture_ns, clock, payload: [0; 2] })
    }

    /// Begins a packet with its first buffer.
    ///
    /// `xsk_rcv_zc` passes several buffers also to a socket that has not asked for them, and so has no slots. Such a packet grows
    /// in its first frame: a NIC's buffer can be shorter than a frame.
    fn begin(&mut self, frame: u32, packet: Packet, is_last: bool) -> Assembly {
        let Some(slot) = self.jumbo_free.pop_if(|_| !is_last) else {
            return Assembly::Growing { frame, end: (frame + 1) << self.frame_shift, packet };
        };
        let first = Buffer { frame, offset: packet.offset, bytes: packet.bytes };
        let packet = Packet { offset: slot << self.frame_shift, bytes: 0, ..packet };
        let end = (slot + self.settings.frames_per_slot()) << self.frame_shift;
        self.append(Assembly::Growing { frame: slot, end, packet }, Some(first))
    }

    /// Copies a buffer to the end of its packet, and frees its frame. Drops the packet if that is not possible.
    fn append(&mut self, assembly: Assembly, buffer: Option<Buffer>) -> Assembly {
        self.free.extend(buffer.map(|buffer| buffer.frame));
        let Assembly::Growing { frame, end, mut packet } = assembly else { return assembly };
        let to = packet.offset + packet.bytes;
        let Some(Buffer { offset, bytes, .. }) = buffer.filter(|buffer| buffer.bytes <= end - to) else {
            if frame < self.settings.frame_count {
                self.free.push(frame)
            } else {
                self.jumbo_free.push(frame)
            }
            return Assembly::Dropped;
        };
        self.memory.copy(offset, to, bytes);
        packet.bytes += bytes;
        Assembly::Growing { frame, end, packet }
    }

    /// The packet in the frame at `offset`: the bytes after the timestamp, and the capture time. Without a timestamp the time comes
    /// from the clock, which is read at most once in a call of `receive`.
    #[inline(always)]
    fn packet(&mut self, offset: u32, bytes: u32, now: &mut Option<i64>) -> Packet {
        let Some((time_ns, clock)) = self.memory.take_stamp(offset, bytes) else {
            self.counters.unstamped += u64::from(self.settings.stamped);
            let (capture_ns, clock) = (*now.get_or_insert_with(clock::utc_ns), CaptureClock::Recorder);
            return Packet { offset, bytes, capture_ns, clock };
        };
        let (offset, bytes) = (offset + METADATA_BYTES as u32, bytes - METADATA_BYTES as u32);
        self.counters.unstamped += u64::from(self.settings.stamped && time_ns >= TIME_NS_END);
        let (capture_ns, clock) = match (self.settings.stamped && time_ns < TIME_NS_END, clock) {
            (false, _) => (*now.get_or_insert_with(clock::utc_ns), CaptureClock::Recorder),
            (true, CaptureClock::Nic) => (time_ns as i64 - self.settings.nic_ahead_ns, clock),
            (true, _) => (time_ns as i64, clock),
        };
        Packet { offset, bytes, capture_ns, clock }
    }

    /// Runs before each receive: puts frames into the fill ring, and wakes the driver if it asks for it.
    #[inline]
    fn keep_filled(&mut self) {
        if !self.free.is_empty() {
            self.refill();
        }
        self.wake_driver();
    }

    #[inline]
    fn wake_driver(&mut self) {
        if self.settings.busy_poll.is_some() {
            self.poll_driver();
        } else if self.settings.need_wakeup && self.fill.needs_wakeup() && self.wake_limit.allows(clock::monotonic_ns) {
            self.counters.wakeups += 1;
            self.kick();
        }
    }

    /// With busy polling the driver takes frames from the NIC only in a system call of this thread. While frames wait here, it need not.
    fn poll_driver(&mut self) {
        let now_ns = clock::monotonic_ns();
        if now_ns - self.polled_ns >= POLL_EVERY_NS && self.available() == 0 {
            self.polled_ns = now_ns;
            // `xsk_recvmsg` runs the driver (`sk_busy_loop`), and `xsk_poll` does not. Each kernel with busy polling has it.
            // SAFETY: no buffer is given, so nothing is written.
            unsafe { libc::recv(self.fd(), std::ptr::null_mut(), 0, libc::MSG_DONTWAIT) };
        }
    }

    /// Makes the driver check the rings (`xsk_poll`, net/xdp/xsk.c). A receive does that only from Linux 5.11 on. The result says
    /// nothing that the rings and the statistics do not.
    #[cold]
    fn kick(&self) {
        let mut socket = libc::pollfd { fd: self.fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: `socket` is one writable entry.
        unsafe { libc::poll(&raw mut socket, 1, 0) };
    }
}

impl fmt::Debug for XskQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("XskQueue")
            .field("interface", &self.interface)
            .field("settings", &self.settings)
            .field("zero_copy", &self.zero_copy)
            .field("counters", &self.counters)
            .finish_non_exhaustive()
    }
}

/// First frames of the jumbo slots, which follow the circulating frames.
fn jumbo_slots(settings: &XskSettings) -> Vec<u32> {
    let per_slot = settings.frames_per_slot();
    let count = if per_slot == 0 { 0 } else { settings.jumbo_slots };
    (0..count).rev().map(|slot| settings.frame_count + slot * per_slot).collect()
}

/// The address of the UMEM's first byte.
fn base_of(umem: &Umem, descriptors: &[FrameDesc]) -> *mut u8 {
    let mut first = descriptors[0];
    let offset = first.addr();
    // SAFETY: the descriptor is of this UMEM, whose frames have not been given to anyone yet.
    let mut data = unsafe { umem.data_mut(&mut first) };
    // The contents are empty, but they begin at the descriptor's position. The pointer made from the address is valid for
    // the whole mapping, which is not a Rust object; libxdp also has its address.
    let at = data.contents_mut().as_mut_ptr();
    std::ptr::with_exposed_provenance_mut(at.expose_provenance() - offset)
}
