//! The test is the driver of a real socket: it reads the fill ring, and writes right and wrong descriptors.
#![allow(unsafe_code)]

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;

use super::*;

const FRAMES: u32 = 64;
/// `XDP_PACKET_HEADROOM`.
const HEADROOM: usize = 256;
/// The last word of the XDP program's timestamp.
const MAGIC: u32 = 0x534c_4331;

/// A second mapping of a socket's ring. It stays until the tests end.
struct Ring<T> {
    producer: *mut u32,
    consumer: *mut u32,
    entries: *mut T,
}

impl<T> Ring<T> {
    /// `None` if the kernel maps no ring of a bound socket.
    fn map(queue: &XskQueue, page: i64, at: libc::xdp_ring_offset) -> Option<Ring<T>> {
        let (bytes, access) = (at.desc as usize + FRAMES as usize * size_of::<T>(), libc::PROT_READ | libc::PROT_WRITE);
        // SAFETY: the kernel chooses a free address.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, queue.fd(), page) };
        let [producer, consumer, entries] =
            [at.producer, at.consumer, at.desc].map(|at| base.wrapping_byte_add(at as usize));
        (base != libc::MAP_FAILED).then_some(Ring {
            producer: producer.cast(),
            consumer: consumer.cast(),
            entries: entries.cast(),
        })
    }

    fn push(&self, entry: T) {
        // SAFETY: the pointers lie in the mapping. No frame arrives, so only this thread uses it.
        unsafe {
            self.entries.add((*self.producer % FRAMES) as usize).write(entry);
            *self.producer += 1;
        }
    }

    fn pop(&self) -> Option<T> {
        // SAFETY: as in `push`.
        unsafe {
            (*self.consumer != *self.producer).then(|| {
                *self.consumer += 1;
                self.entries.add(((*self.consumer - 1) % FRAMES) as usize).read()
            })
        }
    }
}

struct Driver {
    queue: XskQueue,
    fill: Ring<u64>,
    receive: Ring<libc::xdp_desc>,
    frame_bytes: usize,
    /// The address of the UMEM.
    base: usize,
}

impl Driver {
    /// Also returns a token. Its frame is not the kernel's.
    fn open(veth: &Veth, frames: FrameChoice) -> Option<(Driver, FrameToken)> {
        let usual = queue_settings(0, frames);
        let settings = XskSettings {
            frame_count: FRAMES,
            fill_ring: FRAMES,
            receive_ring: FRAMES,
            jumbo_slots: 1,
            huge_pages: false,
            ..usual
        };
        let queue =
            XskQueue::open(&Interface::find(&veth.inside).expect("just made"), &settings).expect("a free queue");
        // SAFETY: the structure has only numbers, and the kernel writes at most `bytes` of it.
        let offsets = unsafe {
            let mut offsets: libc::xdp_mmap_offsets = std::mem::zeroed();
            let mut bytes = size_of_val(&offsets) as u32;
            libc::getsockopt(
                queue.fd(),
                libc::SOL_XDP,
                libc::XDP_MMAP_OFFSETS,
                (&raw mut offsets).cast(),
                &raw mut bytes,
            );
            offsets
        };
        let fill = Ring::map(&queue, libc::XDP_UMEM_PGOFF_FILL_RING as i64, offsets.fr)?;
        let receive = Ring::map(&queue, libc::XDP_PGOFF_RX_RING, offsets.rx)?;
        let mut driver = Driver { queue, fill, receive, frame_bytes: frames.frame_bytes as usize, base: 0 };
        driver.receive.push(libc::xdp_desc { addr: driver.free_buffer(), len: 1, options: 0 });
        let token = driver.token().expect("a packet");
        driver.base = driver.queue.area().packet(&token).as_ptr().addr() - token.offset as usize;
        Some((driver, token))
    }

    fn free_buffer(&self) -> u64 {
        (self.fill.pop().expect("no frame is lost") & !(self.frame_bytes as u64 - 1)) + HEADROOM as u64
    }

    /// Writes a piece of a packet into a free frame. Returns its address and its length.
    fn write(&self, piece: &[u8]) -> (u64, u32) {
        let address = self.free_buffer();
        assert!(HEADROOM + piece.len() <= self.frame_bytes);
        let to = std::ptr::with_exposed_provenance_mut(self.base + address as usize);
        // SAFETY: the piece fits into the frame, which the fill ring gave to the driver.
        unsafe { std::ptr::copy_nonoverlapping(piece.as_ptr(), to, piece.len()) };
        (address, piece.len() as u32)
    }

    /// An impossible address and length.
    fn impossible(&self, random: &mut Pcg64Mcg, held: &FrameToken) -> (u64, u32) {
        match random.random_range(0..6) {
            0 => (held.offset.into(), 60),
            1 => (u64::from(FRAMES) * self.frame_bytes as u64, 60),
            2 => (1 << random.random_range(32..64) | HEADROOM as u64, 60),
            3 => (u64::MAX, u32::MAX),
            4 => (self.free_buffer(), (self.frame_bytes - HEADROOM + 1) as u32),
            _ => (self.free_buffer(), random.random_range(4_096..=u32::MAX)),
        }
    }

    fn token(&mut self) -> Option<FrameToken> {
        let mut found = None;
        self.queue.receive(usize::MAX, |token| assert!(found.replace(token).is_none(), "one packet, one token"));
        found
    }
}

/// Passes one packet in random pieces. `room` is the most that several pieces may have together.
fn one_packet(driver: &mut Driver, random: &mut Pcg64Mcg, held: &FrameToken, room: impl Fn(usize) -> usize) {
    let time_ns = [random.random(), 1 << 63, 1_700_000_000 * NANOS_PER_SECOND as u64][random.random_range(0..3)];
    let stamp = [&time_ns.to_ne_bytes()[..], &random.random::<u32>().to_ne_bytes(), &MAGIC.to_ne_bytes()].concat();
    let stamp = if random.random_bool(0.8) { &stamp[..] } else { &[] };
    let (pieces, dropped) = (random.random_range(1..=5), driver.queue.counters().oversize);
    let (mut packet, mut is_possible) = (Vec::new(), true);
    for index in 0..pieces {
        let front = if index == 0 { stamp } else { &[] };
        let bytes_max = [20, 600, driver.frame_bytes - HEADROOM - front.len()][random.random_range(0..3)];
        let piece = vec![random.random::<u8>(); random.random_range(front.len().min(1)..=bytes_max)];
        let is_wrong = random.random_bool(0.1);
        let (addr, len) =
            if is_wrong { driver.impossible(random, held) } else { driver.write(&[front, &piece].concat()) };
        is_possible &= !is_wrong;
        packet.extend(piece);
        assert!(random.random() || driver.token().is_none(), "a token before the last piece");
        driver.receive.push(libc::xdp_desc { addr, len, options: u32::from(index + 1 < pieces) });
    }
    let (token, is_kept) = (driver.token(), is_possible && packet.len() <= room(stamp.len()));
    assert_eq!((token.is_some(), driver.queue.counters().oversize - dropped), (is_kept, u64::from(!is_kept)));
    if let Some(token) = token {
        assert_eq!(driver.queue.area().packet(&token), packet);
        assert!((0..1 << 62).contains(&token.capture_ns), "{token:?}");
        driver.queue.recycle(token);
    }
}

#[test]
fn any_descriptors_give_their_packet_or_a_counted_loss() {
    netns::run(|| {
        for (seed, frame_bytes, multi_buffer) in
            [(1, 2_048, false), (2, 4_096, false), (3, 2_048, true), (4, 4_096, true)]
        {
            eprintln!("seed {seed}");
            let (veth, mut random) = (Veth::new(&format!("v{seed}"), 1, 1500), Pcg64Mcg::seed_from_u64(seed));
            let frames =
                FrameChoice { frame_bytes, multi_buffer, packet_bytes_max: if multi_buffer { 4_096 } else { 1_514 } };
            let Some((mut driver, held)) = Driver::open(&veth, frames) else {
                return crate::support::skip("this kernel maps no ring of a bound socket", false);
            };
            let room = |stamp_bytes| if multi_buffer { 4_096 } else { frame_bytes as usize - HEADROOM - stamp_bytes };
            (0..5_000).for_each(|_| one_packet(&mut driver, &mut random, &held, room));
            driver.queue.recycle(held);
            driver.queue.refill();
            let mut free = Vec::from_iter(std::iter::from_fn(|| driver.fill.pop()).map(|at| at as u32 / frame_bytes));
            free.sort_unstable();
            assert_eq!((free, driver.queue.refill()), (Vec::from_iter(0..FRAMES), 0), "each frame is free, once");
        }
    });
}
