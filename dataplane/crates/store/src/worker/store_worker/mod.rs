//! The store worker: takes frames and events from the arbiters, copies them into blocks, and writes the blocks with the core's io_uring. It
//! returns each frame in the same turn.

pub(super) mod compression;
mod disk_requests;
mod disk_worker;
mod frames;
mod full_disk;
mod import;
mod losses;
mod marks;
pub mod publish;
mod repairs;
mod stream_begin;
pub mod unplaced;

use std::fs::File;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use sluice_base::sys::clock;
use sluice_base::sys::file::AlignedBuffer;
use sluice_base::sys::xdp::frame::{Areas, FrameToken};
use sluice_base::units::{SIDES_MAX, Side, StreamId};
use sluice_base::wire::absent::Absent;
use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::tri::FLAG_NOT_RUNNING;
use sluice_feed::arbiter::output::{Copied, CopiedRecords, StoreItem};
use sluice_feed::arbiter::unplaced::UNPLACED_PACKETS;
use sluice_runtime::config::Store;
use sluice_runtime::metrics::counter::CounterWriter;
use sluice_runtime::runtime::lending::LendingStore;
use sluice_runtime::runtime::link::{Doorbell, LinkReceiver, LinkSender};
use sluice_runtime::runtime::worker::{Turn, Worker};

use self::compression::Compression;
use self::disk_requests::{Request, SYNC_TAG, register_blocks};
use self::disk_worker::{Answer, DiskWorkerLink};
use self::full_disk::Shortage;
use self::marks::RunMarks;
use self::stream_begin::FeedStart;
use self::unplaced::UNPLACED_STREAMS;
use super::status::counters::{StoreCounter, StoreLog, StreamCounters, StreamNames, ids_per_feed};
use crate::archive::delivery::Backlog;
use crate::coverage::FileProgress;
use crate::repair::inbox::Inbox;
use crate::write::segment_files::{Files, FilesReport, FilesRequest};
use crate::{
    ClockState, DiskError, FLAG_LATE_FILL, LostCause, NO_TIME, Op, RecordKind, RecordMeta, StampSource, StoreError,
    StoreWriter, WriterSettings, clock_flag,
};

/// Items taken from each link per turn: more than several queues bring in theirs. So the link becomes empty under full load too, and
/// queues on this core can use lanes again.
const BATCH_ITEMS: usize = 512;
/// After so many items, a batch ends if it has needed a new block. Only the next turn can get free blocks again.
const SHORT_BATCH_ITEMS: usize = 128;
/// Items whose frames are loaded into the cache together. Another core has received them.
const AHEAD_ITEMS: usize = 16;
/// Free blocks that one packet of a file can need: a nearly full block, then the longest datagram as messages and as raw bytes (64 KiB
/// each).
const FREE_BLOCKS_FOR_FILES: usize = 2;
/// How often the state of the clock is read. TAI − UTC changes at most twice a year, but someone can set the clock at any time.
const CLOCK_EVERY_NS: i64 = 1_000_000_000;
/// How long a full or broken disk may delay the stop. Then waiting blocks count as lost. A slow disk has all of `drain`.
const GIVE_UP_NS: i64 = 3_000_000_000;
/// How long a file waits for a full disk. Retention runs every 5 s.
const ROOM_WAIT_NS: i64 = 7_000_000_000;
/// How often counters and lost ranges are published.
const PUBLISH_EVERY_NS: i64 = 20_000_000;
struct OpenSegment {
    number: u64,
    file: Arc<File>,
}

/// The parts of a store worker.
pub struct StoreParts {
    /// Its section of the configuration.
    pub settings: Store,
    /// One link for each feed.
    pub inputs: Vec<LinkReceiver<StoreItem<FrameToken>>>,
    /// The feeds' names, in the order of `inputs`.
    pub feeds: Vec<String>,
    /// Most streams of any of the feeds.
    pub streams_max: u32,
    /// For each area, the link that returns its frames.
    pub returns: Vec<Option<LinkSender<FrameToken>>>,
    /// The bytes of the frames.
    pub areas: Areas,
    /// The source of the frames' timestamps.
    pub stamp_source: StampSource,
    /// The doorbell of the worker's core. The thread for files uses it to wake the worker.
    pub doorbell: Arc<Doorbell>,
}

/// The number of a feed's stream in the store.
#[inline]
fn store_stream(feed: usize, streams_max: u32, stream: StreamId) -> StreamId {
    StreamId(feed as u32 * ids_per_feed(streams_max) + stream.0)
}

/// The number of a side's raw frames in the store.
fn raw_stream(feed: usize, streams_max: u32, side: Side) -> StreamId {
    StreamId(feed as u32 * ids_per_feed(streams_max) + streams_max + u32::from(side.0))
}

/// The store worker.
pub struct StoreWorker {
    name: String,
    parts: StoreParts,
    writer: StoreWriter<AlignedBuffer>,
    compression: Compression,
    /// The core that writes the blocks, if that is another one.
    disk_core: Option<DiskWorkerLink>,
    marks: RunMarks,
    inbox: Option<Inbox>,
    files: Files,
    comparison: Option<import::Comparison>,
    /// The imports that end with this run, and whether all files were read.
    imports: (Vec<crate::coverage::Import>, Arc<FileProgress>),
    backlog: Option<Arc<Backlog>>,
    segments: Vec<OpenSegment>,
    counters: CounterWriter<StoreCounter>,
    streams: Arc<[StreamCounters]>,
    taken: Vec<u64>,
    /// For each number, the part of `taken` that belongs to its earlier streams.
    taken_before: Vec<u64>,
    /// For each number: lower sequences were sent while sluice was stopped.
    running_from: Vec<u64>,
    scratch: Vec<[u64; 3]>,
    starts: Vec<FeedStart>,
    /// The protocol of each feed, from its newest stream.
    protocols: Vec<Protocol>,
    has_new_names: bool,
    own_lines: Vec<String>,
    names: Arc<Mutex<StreamNames>>,
    log: Arc<Mutex<StoreLog>>,
    /// Next sequence of the raw frames, by feed and side; 0: none yet.
    raw_next: Vec<[u64; SIDES_MAX]>,
    unplaced_next: Vec<[u64; UNPLACED_STREAMS]>,
    /// Items that it has taken for lanes since its last turn.
    caught_up: usize,
    lost_published: u64,
    publish_at: i64,
    steps: clock::StepWatch,
    clock_at: i64,
    shortage: Shortage,
    /// Since when a file waits for a free block.
    waits_since: Option<i64>,
    /// For the control thread: the disk works, and has not finished.
    pub(crate) awaits_disk: Arc<AtomicBool>,
    pub(super) running_syncs: Arc<AtomicU32>,
    stopped: bool,
    closing: bool,
    give_up_at: i64,
    closed: bool,
}

impl StoreWorker {
    /// A worker for a directory that is open.
    ///
    /// # Errors
    /// When there is no memory for the blocks.
    pub fn new(
        parts: StoreParts,
        settings: WriterSettings,
        files: Files,
        counters: CounterWriter<StoreCounter>,
        streams: Arc<[StreamCounters]>,
        names: Arc<Mutex<StreamNames>>,
        log: Arc<Mutex<StoreLog>>,
    ) -> Result<StoreWorker, StoreError> {
        let blocks = parts.settings.blocks_in_flight as usize;
        let pool = AlignedBuffer::pool(blocks, settings.block_bytes)
            .map_err(|source| StoreError::io("make the block pool for", &parts.settings.path, source))?;
        Ok(StoreWorker {
            name: format!("store {}", parts.settings.name),
            writer: StoreWriter::new(settings, pool).with_loss_records(),
            compression: Compression::default(),
            marks: RunMarks::new(streams.len(), files.notes()),
            files,
            inbox: None,
            disk_core: None,
            comparison: None,
            imports: Default::default(),
            backlog: None,
            segments: Vec::new(),
            counters,
            taken: vec![0; streams.len()],
            taken_before: vec![0; streams.len()],
            running_from: vec![0; streams.len()],
            scratch: vec![[0; 3]; streams.len()],
            streams,
            starts: vec![FeedStart::default(); parts.feeds.len()],
            protocols: vec![Protocol::IexTp; parts.feeds.len()],
            has_new_names: false,
            own_lines: Vec::new(),
            names,
            log,
            raw_next: vec![[0; SIDES_MAX]; parts.feeds.len()],
            unplaced_next: vec![[0; UNPLACED_STREAMS]; parts.feeds.len()],
            caught_up: 0,
            lost_published: 0,
            publish_at: 0,
            steps: clock::StepWatch::default(),
            clock_at: 0,
            shortage: Shortage::default(),
            waits_since: None,
            awaits_disk: Arc::new(true.into()),
            running_syncs: Arc::default(),
            stopped: false,
            closing: false,
            give_up_at: i64::MAX,
            closed: false,
            parts,
        })
    }

    /// Leaves the writes to the returned worker, on the core of `doorbell`. Only before the start.
    ///
    /// # Errors
    /// When there is no memory.
    pub fn split(&mut self, doorbell: &Arc<Doorbell>) -> Result<Box<dyn Worker>, StoreError> {
        let StoreParts { settings, doorbell: own, .. } = &self.parts;
        let (core, worker) = disk_worker::pair(self.name.clone(), settings.clone(), &mut self.writer, own, doorbell)
            .map_err(|source| StoreError::io("make the block pool for", &settings.path, source))?;
        self.disk_core = Some(core);
        Ok(Box::new(worker))
    }

    /// Takes the answers of the core that writes.
    #[inline]
    fn take_answers(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut count = 0;
        self.disk_core.iter_mut().for_each(|core| core.end_start(&mut self.writer));
        while let Some(Answer { tag, result }) = self.disk_core.as_mut().and_then(DiskWorkerLink::next_answer) {
            self.complete(turn, tag, result);
            count += 1;
        }
        count
    }

    /// Lets input from files wait for the deliveries.
    pub(super) fn with_backlog(self, backlog: Option<Arc<Backlog>>) -> StoreWorker {
        StoreWorker { backlog, ..self }
    }

    /// Stores a batch from a feed's link, and returns its frames.
    fn take(&mut self, feed: usize, link: &mut LinkReceiver<StoreItem<FrameToken>>, now: i64) -> usize {
        let free = self.writer.free_blocks();
        for taken in 0..BATCH_ITEMS {
            let waits = self.file_waits(now) || (taken >= SHORT_BATCH_ITEMS && self.writer.free_blocks() < free);
            if taken % AHEAD_ITEMS == 0 && !link.is_empty() {
                link.look_ahead(AHEAD_ITEMS, |item| frames::prefetch(&self.parts.areas, item));
            }
            let Some(item) = link.peek().filter(|_| !waits) else { return taken };
            self.store(feed, item, now);
            match link.pop() {
                Some(StoreItem::Frame { token, .. } | StoreItem::Copies { token }) => self.release(token),
                Some(StoreItem::StreamBegin { .. } | StoreItem::StreamEnd { .. }) | None => {}
            }
        }
        BATCH_ITEMS
    }

    #[inline(always)]
    fn store(&mut self, feed: usize, item: &StoreItem<FrameToken>, now: i64) {
        match *item {
            StoreItem::Frame { ref token, side, ref messages, raw } => {
                match messages {
                    Some(span) if span.stream == UNPLACED_PACKETS => self.unplaced(feed, token, now),
                    Some(span) => self.messages(feed, token, side, span, now),
                    None => {}
                }
                if raw {
                    self.raw_token(feed, token, side, now);
                }
            }
            StoreItem::StreamBegin { stream, key, run, base, capture_ns } => {
                if let Some(absent) = Absent::of(item) {
                    return self.absent(feed, absent, now);
                }
                if let Some((stream, marks)) = item.as_marks() {
                    let stream = store_stream(feed, self.parts.streams_max, stream);
                    return match &mut self.comparison {
                        Some(comparison) => comparison.importer.add_marks(stream, &marks),
                        None => self.marks.add_to_stream(stream, &marks),
                    };
                }
                if let Some(group) = item.as_group() {
                    return self.note_group(feed, &key, group);
                }
                let stream = store_stream(feed, self.parts.streams_max, stream);
                self.protocols[feed] = key.protocol;
                let groups = self.begin_run(feed, &RecordMeta::message(stream, Side::A, base, capture_ns), &key, run);
                self.mark(RecordKind::StreamBegin, stream, (base, capture_ns), groups.as_bytes(), now);
            }
            StoreItem::StreamEnd { stream, capture_ns } => {
                let stream = store_stream(feed, self.parts.streams_max, stream);
                self.mark(RecordKind::StreamEnd, stream, (0, capture_ns), &[], now);
            }
            StoreItem::Copies { ref token } => self.copies(feed, token, now),
        }
    }

    /// Whether a file must wait. For a slow disk or a slow delivery it waits without limit, so it loses nothing. For a full disk it
    /// waits some seconds: retention or a user may free space.
    fn file_waits(&mut self, now: i64) -> bool {
        let is_file = self.parts.stamp_source == StampSource::File;
        let is_paused = is_file && self.backlog.as_ref().is_some_and(|backlog| backlog.pauses_input());
        if !is_file || is_paused || self.writer.free_blocks() >= FREE_BLOCKS_FOR_FILES {
            self.waits_since = None;
            return is_paused;
        }
        let since = *self.waits_since.get_or_insert(now);
        !self.writer.is_full() || now - since < ROOM_WAIT_NS
    }

    fn mark(&mut self, kind: RecordKind, stream: StreamId, (sequence, capture_ns): (u64, i64), body: &[u8], now: i64) {
        let meta = RecordMeta { kind, side: Side::A, flags: 0, stream, sequence, capture_ns, send_ns: NO_TIME };
        import::append((&mut self.comparison, &mut self.writer), &meta, body, now);
    }

    /// Stores records that the arbiter has copied, in the arbiter's order.
    fn copies(&mut self, feed: usize, token: &FrameToken, now: i64) {
        let streams_max = self.parts.streams_max;
        let mut records = CopiedRecords(self.parts.areas.packet(token));
        while let (envelope, Some(record)) = (records.take_envelope(), records.next()) {
            if let Some(envelope) = envelope {
                match &mut self.comparison {
                    Some(comparison) => comparison.importer.set_envelope(envelope.as_ref()),
                    None => self.writer.set_envelope(envelope.as_ref()),
                }
            }
            let stream = store_stream(feed, streams_max, record.stream);
            let blank = RecordMeta {
                kind: RecordKind::Message,
                side: Side::A,
                flags: 0,
                stream,
                sequence: record.sequence,
                capture_ns: 0,
                send_ns: NO_TIME,
            };
            match record.kind {
                Copied::Message { side, capture_ns, clock, send_ns, late_fill, body } => {
                    self.taken[stream.0 as usize] += 1;
                    let flags = clock_flag(clock) | if late_fill { FLAG_LATE_FILL } else { 0 };
                    let meta = RecordMeta { side, flags, capture_ns, send_ns: send_ns.unwrap_or(NO_TIME), ..blank };
                    import::append((&mut self.comparison, &mut self.writer), &meta, body, now)
                }
                Copied::Gap { last, capture_ns } => {
                    let flags = if last < self.running_from[stream.0 as usize] { FLAG_NOT_RUNNING } else { 0 };
                    let meta = RecordMeta { kind: RecordKind::Gap, flags, capture_ns, ..blank };
                    import::append((&mut self.comparison, &mut self.writer), &meta, &last.to_le_bytes(), now)
                }
            };
        }
    }

    /// Returns a frame to its area. The link has a place for each frame of the area, so it is never full.
    #[inline(always)]
    fn release(&mut self, token: FrameToken) {
        let link = self.parts.returns[usize::from(token.area.0)].as_mut().expect("a frame of a feed of this store");
        link.put(token);
    }

    fn reports(&mut self, now: i64) -> usize {
        let mut count = 0;
        while let Some(report) = self.files.try_report() {
            count += 1;
            self.report(report, now);
        }
        self.writer.leave_below(self.files.coverage.deleted_below.load(Ordering::Relaxed), now);
        count
    }

    fn report(&mut self, report: FilesReport, now: i64) {
        match report {
            FilesReport::Ready { grant, file, direct, preallocated, path } => {
                sluice_base::log::info!(store = self.parts.settings.name, segment = %path.display(), direct, preallocated, "segment");
                if let Some((tries, ns)) = self.shortage.made(now) {
                    let seconds = ns / 1_000_000_000;
                    sluice_base::log::info!(
                        store = self.parts.settings.name,
                        tries,
                        seconds,
                        "segments can be created again"
                    );
                }
                self.segments.push(OpenSegment { number: grant.info.number, file });
                self.writer.segment_ready(grant, now);
            }
            FilesReport::Failed { fault, error } => {
                let first = self.shortage.row.is_none();
                if first && fault != DiskError::NoSpace {
                    sluice_base::log::error!(
                        store = self.parts.settings.name,
                        error,
                        "no segment: sluice tries again 5 times a second"
                    );
                }
                self.shortage.failed(error, now);
                self.writer.segment_failed(fault);
                self.check_space(now);
            }
            FilesReport::Sealed { segment, result, told: description } => {
                sluice_base::log::info!(
                    store = self.parts.settings.name,
                    segment = description,
                    ok = result.is_ok(),
                    "sealed"
                );
                self.writer.on_sealed(segment, result, now);
                self.segments.retain(|open| open.number != segment);
            }
            other => other.line().into_iter().for_each(|line| self.tell(line)),
        }
    }

    /// Logs when the disk becomes full, and when it has space again.
    fn check_space(&mut self, now: i64) {
        let store = &self.parts.settings.name;
        let lost = self.writer.losses().count(LostCause::NoSpace).data_records;
        match self.shortage.update(self.writer.is_short_of_space(), now) {
            Some(Ok(())) => {
                let error = &self.shortage.error;
                sluice_base::log::error!(
                    store,
                    error,
                    lost,
                    "no segment: the file system is full; sluice tries again 5 times a second"
                );
            }
            Some(Err(ns)) => {
                let (seconds, tries) = (ns / 1_000_000_000, self.shortage.failed);
                sluice_base::log::warn!(store, seconds, tries, lost, "the file system has space again");
            }
            None => {}
        }
    }

    fn tell(&mut self, line: String) {
        sluice_base::log::warn!(store = self.parts.settings.name, "{line}");
        self.own_lines.push(line);
    }

    /// Carries out the writer's operations.
    fn operations(&mut self, turn: &mut Turn<'_>) {
        while self.disk_core.as_ref().is_none_or(DiskWorkerLink::has_room)
            && let Some(op) = self.writer.next_op()
        {
            match op {
                Op::NextSegment => self.files.ask(FilesRequest::Next(self.writer.stamp_source())),
                Op::Seal { segment, footer, end } => self.files.ask(FilesRequest::Seal { segment, footer, end }),
                Op::Abandon { segment } => self.files.ask(FilesRequest::Abandon(segment)),
                Op::Discard { segment } => {
                    self.segments.retain(|open| open.number != segment);
                    self.files.ask(FilesRequest::Discard(segment));
                }
                Op::Write { segment, slot, buffer_offset, bytes, file_offset } => {
                    self.submit(
                        Request::Write { file: self.file(segment), slot, buffer_offset, bytes, file_offset },
                        turn,
                    );
                }
                Op::Sync { segment } => {
                    self.running_syncs.fetch_add(1, Ordering::Relaxed);
                    self.submit(Request::Sync { file: self.file(segment), segment }, turn);
                }
            }
        }
    }

    fn submit(&mut self, request: Request, turn: &mut Turn<'_>) {
        match &mut self.disk_core {
            Some(core) => core.submit(request),
            None => request.submit(turn),
        }
    }

    fn file(&self, segment: u64) -> Arc<File> {
        let open = self.segments.iter().find(|open| open.number == segment);
        open.expect("the writer writes to segments that it was granted").file.clone()
    }

    /// Reports the clock's state to the writer.
    fn check_clock(&mut self, now: i64) {
        if now < self.clock_at {
            return;
        }
        self.clock_at = now + CLOCK_EVERY_NS;
        let tai_offset_s = clock::tai_offset_seconds();
        let state = ClockState {
            stamp_source: self.parts.stamp_source,
            epoch: self.steps.look(),
            tai_offset_s: tai_offset_s.clamp(i32::from(i16::MIN), i32::from(i16::MAX)) as i16,
        };
        self.writer.set_clock(state, now);
    }

    fn close_if_stopped(&mut self, now: i64) {
        if self.stopped && !self.closing && self.parts.inputs.iter().all(LinkReceiver::is_empty) && !self.is_comparing()
        {
            self.report_comparison();
            self.closing = true;
            self.give_up_at = now + GIVE_UP_NS;
            self.compression.on_stop(now);
            self.writer.close(now);
        }
        if self.closing && !self.closed && now >= self.give_up_at {
            self.give_up_at = now + PUBLISH_EVERY_NS;
            if self.writer.is_failing() {
                self.writer.give_up(now);
            }
        }
        if self.closing && !self.closed && self.writer.is_closed() {
            self.publish(now);
            // The last log lines must arrive. While the reader holds the lock, the next turn tries again.
            self.closed = self.publish_words();
        }
    }
}

impl Worker for StoreWorker {
    fn name(&self) -> &str {
        &self.name
    }

    /// The list has the store on the core that writes it.
    fn names(&self) -> Vec<&str> {
        Vec::from_iter(self.disk_core.is_none().then_some(self.name()))
    }

    fn stage(&self) -> u8 {
        2
    }

    fn start(&mut self, turn: &mut Turn<'_>) -> Result<Vec<RawFd>, String> {
        if self.disk_core.is_none() {
            register_blocks(turn, &self.parts.settings, self.writer.buffers())?;
        }
        Ok(Vec::new())
    }

    fn turn(&mut self, turn: &mut Turn<'_>) -> usize {
        let mut work = self.take_answers(turn);
        self.check_clock(turn.now);
        work += self.reports(turn.now) + std::mem::take(&mut self.caught_up);
        let (placed, takes_more) = if self.comparison.is_some() { self.place_compared(turn) } else { (0, true) };
        work += placed;
        let mut inputs = std::mem::take(&mut self.parts.inputs);
        for (feed, link) in inputs.iter_mut().enumerate().filter(|_| takes_more) {
            work += self.take(feed, link, turn.now);
        }
        self.parts.inputs = inputs;
        if self.writer.deadline().is_some_and(|deadline| deadline <= turn.now) {
            self.writer.on_tick(turn.now);
        }
        self.serve_inbox(turn.now);
        self.close_if_stopped(turn.now);
        work += self.compression.step(&mut self.writer, &mut self.counters, turn.now);
        self.operations(turn);
        if work > 0 {
            for link in self.parts.returns.iter_mut().flatten() {
                link.flush();
            }
        }
        if turn.now >= self.publish_at {
            self.publish_at = turn.now + PUBLISH_EVERY_NS;
            self.publish(turn.now);
            self.end_import();
        }
        work
    }

    fn complete(&mut self, turn: &mut Turn<'_>, tag: u64, result: i32) {
        let fault = (result < 0).then(|| DiskError::from_errno(-result));
        if tag & SYNC_TAG != 0 {
            self.running_syncs.fetch_sub(1, Ordering::Relaxed);
            self.writer.on_sync(tag & !SYNC_TAG, fault.map_or(Ok(()), Err), turn.now);
        } else {
            self.writer.on_write(tag as usize, fault.map_or(Ok(result as usize), Err), turn.now);
            // At once: sources of files adjust their speed to this counter.
            self.counters.set(StoreCounter::Stored, self.writer.counters().stored_data);
            // The disk may now have room for blocks that wait, and a nap may follow.
            self.compression.step(&mut self.writer, &mut self.counters, turn.now);
        }
        self.operations(turn);
    }

    fn deadline(&self) -> Option<i64> {
        let give_up = (self.closing && !self.closed).then_some(self.give_up_at);
        let flush = self.comparison.as_ref().and_then(|comparison| comparison.flush_at);
        self.writer.deadline().into_iter().chain(give_up).chain(flush).chain(self.compression.deadline()).min()
    }

    /// A store of files makes its feeds wait for the disk, and this needs the links.
    fn as_store(&mut self) -> Option<&mut dyn LendingStore> {
        self.disk_core.iter_mut().for_each(|core| core.end_start(&mut self.writer));
        (self.parts.stamp_source != StampSource::File && self.comparison.is_none()).then_some(self)
    }

    fn stop(&mut self, _turn: &mut Turn<'_>) {
        self.stopped = true;
    }

    fn drained(&self) -> bool {
        self.closed
    }

    fn finish(&mut self) {
        self.inbox = None;
        if !self.closed {
            // The time of `drain` is over.
            let now = clock::monotonic_ns();
            self.writer.close(now);
            self.compression.end(&mut self.writer, &mut self.counters, now);
            self.writer.give_up(now);
            self.publish(now);
        }
        self.end_import();
        self.marks.finish(self.files.notes());
        self.files.notes().final_progress(|progress| self.writer.note_progress(progress));
        self.files.stop();
        // The last reports of the thread for files: in a short run, recovery ends only now.
        while let Some(report) = self.files.try_report() {
            match report {
                FilesReport::Recovered { .. } | FilesReport::Removed(_) | FilesReport::Trouble(_) => {
                    self.report(report, 0);
                }
                FilesReport::Ready { .. } | FilesReport::Failed { .. } | FilesReport::Sealed { .. } => {}
            }
        }
        self.publish_words();
    }
}
