//! The file worker: reads the capture files of one feed as if a NIC received them. Merges them by timestamp; with equal times, the earlier
//! side comes first.
//!
//! The timestamps in the files are the clock of the feed. A file can wait, unlike a NIC: without a free frame or a place in the link,
//! nothing is read. So no packet of a file is lost.

pub mod claims;
mod doubts;
mod first_reading;

use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::path::PathBuf;

use sluice_base::sys::xdp::frame::{Areas, FramePool, FrameToken};
use sluice_base::units::{AreaId, Side};
use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::packet::destination::{as_ethernet, destination, may_be_on, outer};
use sluice_base::wire::packet::trailer::{TrailerFaults, TrailerFormat};
use sluice_base::wire::packet::{self, LinkType, PacketReason, UdpView};
use sluice_feed::arbiter::unplaced::Reason;
use sluice_feed::channels::known::Known;
use sluice_feed::channels::{Channels, Named, Origin, Survey, is_service};
use sluice_feed::seen::Seen;
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::link::{LinkReceiver, LinkSender};
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::claims::FeedClaims;
use self::doubts::Doubts;
pub(super) use self::doubts::OnDamaged;
use self::first_reading::FirstReading;
use super::checksums::Sum;
use super::queue_worker::{BATCH_FRAMES, count_messages, tell_trailers};
use super::received::RxItem;
use super::source::file::FileSource;
use super::source::times::WrongTimes;
use super::stats::{QueueCounter, RejectReason, SideCounter};

/// Frame size for files. The largest UDP datagram fits with its headers, so no packet is cut.
const FRAME_BYTES: u32 = 66 << 10;
/// Number of frames for files: 17 MiB, enough for several batches on each link.
const FRAMES: u32 = 256;

/// The most kinds of other traffic that the log names for a file.
const OTHERS_SHOWN: usize = 64;

/// One side's file.
pub struct FileSide {
    /// The side.
    pub side: Side,
    /// The file.
    pub path: PathBuf,
    /// Its counters.
    pub counters: CounterWriter<SideCounter>,
    /// Only datagrams to these (address, port) pairs belong to the feed. If the list is empty, the file is read twice: first to find
    /// its groups.
    pub groups: Vec<SocketAddr>,
    /// Only frames of this VLAN belong to the feed, 0 for frames without a tag; `None`: frames of every VLAN.
    pub vlan: Option<u16>,
    /// The position of a group in the list is a part of the stream's name.
    pub by_group: bool,
    /// The format of the time that a tap or a switch wrote into the frames.
    pub trailer: Option<TrailerFormat>,
}

struct OpenSide {
    side: FileSide,
    source: Option<FileSource>,
    /// The next packet, read ahead for the merge.
    next: Option<FrameToken>,
    /// The latest timestamp of the side. Packets without one get it.
    last_ns: i64,
    link_type: LinkType,
    ended: bool,
    /// Its list of groups gives the places. A first reading gives them if any side has no list.
    is_listed: bool,
    /// The number in the keys for each group of its list.
    numbers: Vec<u16>,
    times: WrongTimes,
    /// The frames of a side without a list that belong to no group of the feed.
    others: Seen,
}

/// The file worker.
pub struct FileWorker {
    name: String,
    id: AreaId,
    protocol: Protocol,
    raw: bool,
    pool: Option<FramePool>,
    areas: Areas,
    sides: Vec<OpenSide>,
    /// Until the groups of the files are known.
    first_reading: Option<FirstReading>,
    doubts: Doubts,
    known: Known,
    channels: Channels,
    claims: Option<FeedClaims>,
    /// A first reading has found the channels. A pipe has none.
    was_read: bool,
    link: LinkSender<RxItem>,
    returns: Vec<LinkReceiver<FrameToken>>,
    counters: CounterWriter<QueueCounter>,
    /// Files that have ended.
    trailer_faults: TrailerFaults,
    /// An item that waits for a place in the link.
    waiting: Option<RxItem>,
    stopped: bool,
    damage: std::sync::Arc<std::sync::Mutex<Vec<String>>>,
}

impl FileWorker {
    /// Number of frames in its area, and of places in its return links.
    pub const FRAMES: usize = FRAMES as usize;

    /// A worker for area `id`. Adds a line to `damage` for each damaged part of a file.
    #[expect(
        clippy::too_many_arguments,
        reason = "each is a different link or owner; a builder would only rename them"
    )]
    pub fn new(
        name: String,
        id: AreaId,
        protocol: impl Into<Protocol>,
        raw: bool,
        areas: Areas,
        sides: Vec<FileSide>,
        link: LinkSender<RxItem>,
        returns: Vec<LinkReceiver<FrameToken>>,
        counters: CounterWriter<QueueCounter>,
        damage: std::sync::Arc<std::sync::Mutex<Vec<String>>>,
    ) -> FileWorker {
        let protocol = protocol.into();
        let doubts = Doubts::new(protocol, &sides);
        let is_listed = sides.iter().all(|side| !side.groups.is_empty());
        let sides = sides
            .into_iter()
            .map(|side| OpenSide {
                numbers: (0..side.groups.len()).map(|place| if side.by_group { place as u16 } else { 0 }).collect(),
                side,
                source: None,
                next: None,
                last_ns: 0,
                link_type: LinkType::Ethernet,
                ended: false,
                is_listed,
                times: WrongTimes::default(),
                others: Seen::default(),
            })
            .collect();
        FileWorker {
            name,
            id,
            protocol,
            doubts,
            raw,
            pool: None,
            areas,
            sides,
            first_reading: None,
            known: Known::default(),
            channels: Channels::default(),
            claims: None,
            was_read: false,
            link,
            returns,
            counters,
            trailer_faults: TrailerFaults::default(),
            waiting: None,
            stopped: false,
            damage,
        }
    }

    pub(super) fn with_checksums(mut self, refuses_damaged: bool, on_damaged: OnDamaged) -> FileWorker {
        self.doubts.refuses_damaged = refuses_damaged;
        self.doubts.on_damaged = on_damaged;
        self
    }

    pub(super) fn with_claims(self, claims: Option<FeedClaims>) -> FileWorker {
        FileWorker { claims, ..self }
    }

    /// Continues the keys of a store. `number` takes a side and a position in its list. `known` is for sides without a list.
    pub(super) fn with_numbers(
        mut self,
        known: Known,
        mut number: impl FnMut(usize, usize) -> Option<u16>,
    ) -> FileWorker {
        for (side, open) in self.sides.iter_mut().enumerate() {
            open.numbers.iter_mut().enumerate().for_each(|(place, own)| *own = number(side, place).unwrap_or(*own));
        }
        FileWorker { known, ..self }
    }

    /// Finds the channels of sides without a list. If the store has no key for one, nothing is read.
    fn find_channels(&mut self, survey: Survey, places: Vec<(SocketAddr, u16)>) {
        let (known, is_beside_feed) = (std::mem::take(&mut self.known), self.claims.is_some());
        let named = Named { places, known, is_beside_feed, protocol: Some(self.protocol), ..Named::default() };
        match survey.channels(&named, self.protocol.by_group()) {
            Ok(channels) => self.channels = channels,
            Err(error) => self.sides.iter_mut().for_each(|open| open.end(Some(error.clone()), &self.damage)),
        }
        let Channels { notes, warnings, unproved, limit, .. } = &self.channels;
        notes.iter().chain(limit).for_each(|note| sluice_base::log::info!(worker = self.name, "{note}"));
        warnings.iter().for_each(|line| sluice_base::log::warn!(worker = self.name, "{line}"));
        for line in unproved {
            sluice_base::log::warn!(worker = self.name, "{line}: they are stored apart; list the groups to merge them");
        }
    }

    /// Reads one packet ahead for each side. Returns false if no frame is free.
    fn read_ahead(&mut self) -> bool {
        let pool = self.pool.as_mut().expect("started");
        for open in &mut self.sides {
            if open.next.is_some() || open.ended {
                continue;
            }
            let Some(mut filling) = pool.take() else { return false };
            let packet = open.source.as_mut().map_or(Ok(None), FileSource::next);
            match packet {
                Ok(Some(packet)) => {
                    // A store has no place for the link type, and its exports say Ethernet.
                    let (start, data) = match as_ethernet(packet.data, packet.link) {
                        Some((header, rest)) => {
                            filling.bytes()[..header.len()].copy_from_slice(&header);
                            (header.len(), rest)
                        }
                        None => (0, packet.data),
                    };
                    let bytes = (start + data.len()).min(filling.bytes().len());
                    filling.bytes()[start..bytes].copy_from_slice(&data[..bytes - start]);
                    open.link_type = if start > 0 { LinkType::Ethernet } else { packet.link };
                    open.times.note(&packet);
                    if packet.stamped {
                        open.last_ns = packet.capture_ns;
                    } else {
                        self.counters.add(QueueCounter::Unstamped, 1);
                    }
                    let clock = packet.clock;
                    let cut =
                        (packet.original_bytes as usize).saturating_sub(packet.data.len()) + start + data.len() - bytes;
                    let mut token = filling.into_token(bytes, open.last_ns);
                    token.cut = u16::try_from(cut).unwrap_or(u16::MAX);
                    token.set_clock(clock);
                    open.next = Some(token);
                }
                Ok(None) => {
                    let token = filling.into_token(0, 0);
                    pool.give_back(token);
                    open.end(None, &self.damage);
                }
                Err(error) => {
                    let token = filling.into_token(0, 0);
                    pool.give_back(token);
                    open.end(Some(error.to_string()), &self.damage);
                }
            }
        }
        true
    }

    /// The item of the earliest packet. `None` if every side has ended, or the packet belongs to no feed.
    fn next_item(&mut self) -> Option<RxItem> {
        let earliest = self
            .sides
            .iter()
            .enumerate()
            .filter_map(|(index, open)| open.next.as_ref().map(|token| (token.capture_ns, index)))
            .min()?;
        let open = &mut self.sides[earliest.1];
        let token = open.next.take().expect("it was there");
        self.counters.add(QueueCounter::Received, 1);
        self.counters.add(QueueCounter::Bytes, u64::from(token.bytes));

        let frame = self.areas.packet(&token);
        let admit = |view: &UdpView<'_>| self.doubts.admit(earliest.1, frame, open.link_type, view, token.capture_ns);
        let mut classified = classify(frame, open, self.protocol, &mut self.channels, admit);
        if let (Some(claims), Ok(found)) = (&mut self.claims, &mut classified) {
            match claims.number(found.group, &found.view) {
                Ok(number) => found.group = number,
                Err(error) => {
                    open.end(Some(error), &self.damage);
                    classified = Err(RejectReason::Unmatched.into());
                }
            }
        }

        let Rejected { reason, mut unplaced } = match classified {
            Ok(Found { group, view, messages, sum }) => {
                if messages > 0 {
                    self.doubts.note(earliest.1, &view, sum, token.capture_ns);
                }
                let payload_offset = view.payload_offset;
                let payload_bytes = view.payload.len() as u32;
                let kind = if messages > 0 { QueueCounter::DataSegments } else { QueueCounter::Heartbeats };
                self.counters.add(kind, 1);
                open.side.counters.add(SideCounter::Segments, 1);
                open.side.counters.add(SideCounter::Messages, u64::from(messages));
                let side = open.side.side;
                return Some(RxItem::Frame { token, payload_offset, payload_bytes, side, group, segment: true });
            }
            Err(rejected) => rejected,
        };

        self.counters.add(QueueCounter::RawOnly(reason), 1);
        if open.side.groups.is_empty() {
            let to = destination(frame, open.link_type);
            unplaced = unplaced.and_then(|reason| self.channels.unplaced(to, reason, !self.was_read));
            if matches!(unplaced, None | Some(Reason::Other)) {
                open.others.frame(frame, open.link_type);
            }
        }
        if (self.raw || unplaced.is_some()) && open.owns(frame) {
            return Some(RxItem::rejected(token, open.side.side, unplaced));
        }
        self.pool.as_mut().expect("started").give_back(token);
        None
    }

    fn take_returned(&mut self) -> usize {
        let pool = self.pool.as_mut().expect("started");
        let mut freed = 0;
        for link in &mut self.returns {
            while let Some(token) = link.pop() {
                pool.give_back(token);
                freed += 1;
            }
        }
        freed
    }

    /// Frames that this worker still has: read ahead, or waiting for the link.
    fn count_free(&mut self) {
        let ahead = self.sides.iter().filter(|open| open.next.is_some()).count();
        let waiting = usize::from(matches!(self.waiting, Some(RxItem::Frame { .. })));
        let freed = self.pool.as_ref().map_or(0, FramePool::free) + ahead + waiting;
        self.counters.set(QueueCounter::FramesHome, freed as u64);
    }

    fn ended(&self) -> bool {
        self.sides.iter().all(|open| open.ended && open.next.is_none())
    }
}

/// A datagram of the feed: its group, its parts, and its number of messages.
struct Found<'a> {
    group: u16,
    view: UdpView<'a>,
    messages: u32,
    sum: Sum,
}

/// A frame that gives no packet: its counter, and the reason under which it is kept.
struct Rejected {
    reason: RejectReason,
    unplaced: Option<Reason>,
}

impl From<RejectReason> for Rejected {
    fn from(reason: RejectReason) -> Rejected {
        Rejected { reason, unplaced: reason.unplaced() }
    }
}

fn classify<'a>(
    frame: &'a [u8],
    open: &OpenSide,
    protocol: Protocol,
    channels: &mut Channels,
    admit: impl FnOnce(&UdpView<'a>) -> Option<Sum>,
) -> Result<Found<'a>, Rejected> {
    let view = packet::udp(frame, open.link_type).map_err(RejectReason::Packet)?;
    let listed = open.side.place(&view, protocol).ok_or(RejectReason::Unmatched)?;

    // The checksum comes before the feed's header, because the damage can be in a count or a length.
    let damaged = Rejected { reason: RejectReason::Packet(PacketReason::BadHeader), unplaced: Some(Reason::Checksum) };
    let sum = admit(&view).ok_or(damaged)?;

    let messages = count_messages(protocol, view.payload).map_err(RejectReason::Segment)?;
    let group = match open.is_listed {
        true => open.numbers[listed],
        false => channels.channel(open.side.side, Origin::Group(view.to()), protocol).number,
    };
    Ok(Found { group, view, messages, sum })
}

impl FileSide {
    /// The position of a datagram's group in the side's list, 0 without a list. `None` if the datagram is not for this side.
    fn place(&self, view: &UdpView<'_>, protocol: Protocol) -> Option<usize> {
        if self.vlan.is_some_and(|vlan| vlan != view.vlan_id()) {
            return None;
        }
        if self.groups.is_empty() {
            return (!(protocol.by_group() && is_service(view))).then_some(0);
        }
        self.groups.iter().position(|group| *group == view.to())
    }
}

impl OpenSide {
    /// Whether a frame without a packet of the feed belongs to the side. Without groups and VLAN, all frames of the file do.
    fn owns(&self, frame: &[u8]) -> bool {
        if self.side.vlan.is_some_and(|vlan| !may_be_on(vlan, frame, self.link_type)) {
            return false;
        }
        let groups = &self.side.groups;
        if groups.is_empty() {
            return true;
        }
        let sent = [destination(frame, self.link_type), outer(frame, self.link_type)];
        groups.iter().any(|group| sent.iter().any(|to| to.may_be(*group)))
    }

    fn end(&mut self, error: Option<String>, damage: &std::sync::Mutex<Vec<String>>) {
        self.ended = true;
        let path = self.side.path.display();
        if let Some(line) = self.times.line() {
            sluice_base::log::warn!("{path}: {line}");
        }
        for line in self.others.lines(OTHERS_SHOWN) {
            sluice_base::log::info!("{path}: not of the feed: {line}");
        }
        let mut lines = damage.lock().expect("another thread panicked while it held this lock");
        if let Some(source) = &self.source {
            lines.extend(source.damage().iter().map(|d| format!("{path}: offset {}: {}", d.offset, d.what)));
        }
        lines.extend(error.map(|error| format!("{path}: {error}")));
    }
}

impl Worker for FileWorker {
    fn name(&self) -> &str {
        &self.name
    }

    fn stage(&self) -> u8 {
        0
    }

    fn start(&mut self, _turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        let pool = FramePool::new(self.id, FRAMES, FRAME_BYTES);
        self.areas.set(self.id, pool.area());
        self.pool = Some(pool);
        for open in &mut self.sides {
            let source = FileSource::open(&open.side.path.to_string_lossy()).map_err(|error| error.to_string())?;
            open.source.insert(source).set_trailer(open.side.trailer);
        }
        if self.sides.iter().any(|open| !open.is_listed) {
            self.first_reading = FirstReading::begin(self.sides.iter().map(|open| &open.side));
        }
        if self.first_reading.is_none() {
            // The store's numbers count more than the positions in one side's list.
            if self.known.channels.is_empty() {
                self.sides.iter_mut().for_each(|open| open.is_listed = !open.side.groups.is_empty());
            }
            self.find_channels(Survey::default(), Vec::new());
        }
        Ok(Vec::new())
    }

    fn turn(&mut self, _turn: &mut Turn<'_>) -> usize {
        if let Some(mut reading) = self.first_reading.take().filter(|_| !self.stopped) {
            let sides = || self.sides.iter().map(|open| &open.side);
            if reading.step(sides(), self.protocol) {
                self.first_reading = Some(reading);
            } else {
                let lists = sides().filter(|side| side.by_group).flat_map(|side| side.groups.iter().copied().zip(0..));
                self.find_channels(reading.survey, lists.collect());
                self.was_read = true;
            }
            self.count_free();
            return 1;
        }
        if !self.stopped && self.claims.as_ref().is_some_and(FeedClaims::must_wait) {
            return 1;
        }

        let mut work = self.take_returned();
        for _ in 0..BATCH_FRAMES {
            let item = match self.waiting.take() {
                Some(item) => item,
                None => {
                    if self.stopped || !self.read_ahead() {
                        break;
                    }
                    let before = self.ended();
                    match self.next_item() {
                        Some(item) => item,
                        None if before => break,
                        None => continue,
                    }
                }
            };
            if let Err(item) = self.link.push(item) {
                self.waiting = Some(item);
                break;
            }
            work += 1;
        }
        for index in 0..self.sides.len() {
            let open = &mut self.sides[index];
            if open.ended && open.next.is_none() && open.source.is_some() && self.waiting.is_none() {
                if let Some(source) = open.source.take() {
                    self.trailer_faults.join(source.trailer_faults());
                }
                tell_trailers(&self.trailer_faults, &mut self.counters);
                work += 1;
                if let Err(item) = self.link.push(RxItem::End { side: open.side.side }) {
                    self.waiting = Some(item);
                }
            }
        }
        let ended = self.waiting.is_none() && self.sides.iter().all(|open| open.ended && open.source.is_none());
        if ended && let Some(claims) = self.claims.take() {
            claims.let_next_begin();
        }
        if ended && let Some(line) = self.doubts.finish() {
            let mut lines = self.damage.lock().expect("another thread panicked while it held this lock");
            lines.push(format!("{}: {line}", self.name));
        }
        self.counters.set(QueueCounter::Ended, u64::from(ended));
        self.link.flush();
        self.count_free();
        work
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {
        self.stopped = true;
    }

    fn drained(&self) -> bool {
        self.stopped && self.waiting.is_none()
    }

    fn finish(&mut self) {
        self.take_returned();
        self.count_free();
    }
}
