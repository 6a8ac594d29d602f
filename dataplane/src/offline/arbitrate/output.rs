//! Where `sluice feed arbitrate` puts the merged messages: a store, or nowhere.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;

use sluice_base::units::{CaptureClock, Side, StreamId};
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::lags;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::framing::segment::{Segment, SessionKey};
use sluice_base::wire::tri::fill::loan::Loan;
use sluice_feed::arbiter::unplaced::Unplaced;
use sluice_feed::arbiter::{Arrival, STREAMS_MAX_FILES, Sink, StoredRuns};
use sluice_store::coverage::{FileNotes, Import};
use sluice_store::repair::import::target::{Mornings, Opened, Target, is_about_waiting_file};
use sluice_store::repair::import::{Importer, Step, end_reached};
use sluice_store::streams::groups::SideGroups;
use sluice_store::unplaced::{UNPLACED_STREAMS, unplaced_key, unplaced_place, unplaced_record};
use sluice_store::{
    Codec, FLAG_LATE_FILL, NO_TIME, RecordKind, RecordMeta, StoreError, SyncPolicy, SyncSettings, SyncStore,
    clock_flag, stream_key,
};

use super::doubts::{Doubt, Doubts};
use super::equal_packets::EqualPackets;
use super::error::MergeError;
use crate::appliance::import_inputs::ImportInputs;
use crate::offline::finding::Finding;

/// Smallest segment of a stored result.
const SEGMENT_BYTES_MIN: u64 = 16 << 20;
/// Time between two syncs of the store, and the blocks of 1 MiB that the merge can fill during one.
const SYNC_EVERY_NS: i64 = 50_000_000;
const BLOCKS: usize = 32;
/// An import of files writes a block only when it is full. With a time limit, a slow host would give records other arrival indexes.
pub const FLUSH_NS_OF_FILES: i64 = i64::MAX;

/// The destination of the merged messages: a store, or nowhere.
pub struct Output {
    pub store: Option<SyncStore>,
    target: Option<Target>,
    /// Lines about the messages that the target has left out.
    pub lines: Vec<Finding>,
    /// The first error of the store. It is returned after the current packet.
    pub error: Option<StoreError>,
    appended: u64,
    /// Capture time of the latest message, for records without a time of their own.
    latest_ns: Option<i64>,
    /// Capture time of the current packet. It counts until there is a message.
    pub packet_ns: i64,
    /// The same without the offset between the sides' clocks.
    pub common_ns: i64,
    /// The comparison with the records that the store had before.
    pub importer: Option<Box<Importer>>,
    /// This import, then the earlier ones that can end with it.
    imports: Vec<Import>,
    /// The runs that the arbiter continues.
    pub stored_runs: StoredRuns,
    /// If an input is a store: it has the unplaced packets of all sides.
    pub equal_packets: Option<EqualPackets>,
    /// An input is a store of a release that kept no marks. A run without an end mark may then have had one.
    pub has_unknown_ends: bool,
    /// The key of each open stream, if there is no comparison.
    keys: HashMap<StreamId, String>,
    groups: SideGroups,
    doubts: Doubts,
    /// The first record of a stream, and its body. It waits for the next record, whose time can be earlier.
    begin: Option<(RecordMeta, String)>,
    /// The record flag for the clock of the current messages.
    clock_flag: u16,
    /// For a single file: the lags of the stream that ends next.
    end_body: Vec<u8>,
    /// The next sequence of each stream of unplaced packets; 0: none yet.
    unplaced_next: [u64; UNPLACED_STREAMS],
}

/// Recognises the further messages of a packet, so that their common envelope is encoded only once.
#[derive(Default)]
pub struct LastPacket(Option<PacketPosition>);

#[derive(Clone, Copy, PartialEq, Eq)]
struct PacketPosition {
    stream: StreamId,
    capture_ns: i64,
    /// The packet's first sequence, and that of one of its messages.
    first: u64,
    sequence: u64,
}

impl LastPacket {
    /// False if the record directly follows the one of the last call, in the same packet.
    #[inline]
    pub fn changes(&mut self, meta: &RecordMeta, envelope: Option<&Envelope<'_>>) -> bool {
        let RecordMeta { stream, capture_ns, sequence, .. } = *meta;
        let expected = self.0.map(|last| PacketPosition { sequence: last.sequence.wrapping_add(1), ..last });
        self.0 = envelope.map(|envelope| PacketPosition { stream, capture_ns, first: envelope.first, sequence });
        self.0.is_none() || self.0 != expected
    }
}

/// Opens the store at `path`, with segments that fit the size of the inputs. `zstd` is a level, or 0.
pub fn open_output(
    path: Option<&Path>,
    zstd: i32,
    input_bytes: Option<u64>,
    mornings: Mornings,
) -> Result<Output, StoreError> {
    let mut settings = store_settings(zstd, input_bytes);
    if input_bytes.is_some() {
        settings.flush_ns = FLUSH_NS_OF_FILES;
    }
    Ok(output_of(path.map(|path| Target::open(path, settings, mornings)).transpose()?))
}

/// The settings of [`open_output`].
pub fn store_settings(zstd: i32, input_bytes: Option<u64>) -> SyncSettings {
    // The disk works during the merge. Otherwise the last sync would wait for all bytes.
    let sync = SyncPolicy::Interval(SYNC_EVERY_NS);
    let mut settings = SyncSettings { direct: true, sync, blocks_in_flight: BLOCKS, ..SyncSettings::default() };
    if zstd > 0 {
        (settings.codec, settings.zstd_level) = (Codec::Zstd, zstd);
    }
    // A segment reserves its full size, and a small capture needs less.
    if let Some(bytes) = input_bytes {
        settings.segment_bytes = settings.segment_bytes.min(bytes.saturating_mul(4).max(SEGMENT_BYTES_MIN));
    }
    settings
}

pub fn output_of(opened: Option<Opened>) -> Output {
    let parts = |Opened { target, writer, stored_runs, importer }| (Some(target), Some(writer), stored_runs, importer);
    let (target, store, stored_runs, importer) = opened.map(parts).unwrap_or_default();
    Output {
        store,
        target,
        lines: Vec::new(),
        error: None,
        appended: 0,
        latest_ns: None,
        packet_ns: 0,
        common_ns: 0,
        stored_runs,
        importer,
        imports: Vec::new(),
        equal_packets: None,
        has_unknown_ends: false,
        keys: HashMap::new(),
        groups: SideGroups::default(),
        doubts: Doubts::default(),
        begin: None,
        clock_flag: 0,
        end_body: Vec::new(),
        unplaced_next: [0; UNPLACED_STREAMS],
    }
}

/// Writes the marks of a run into the manifest. There, a run without any entry has an unknown end.
fn note_marks(store: &mut SyncStore, key: &str, marks: Marks, has_unknown_ends: bool) {
    if !has_unknown_ends || marks.end.is_some() {
        store.notes().mark(key, marks);
    }
}

impl Output {
    fn append(&mut self, meta: RecordMeta, body: &[u8]) {
        if self.begin.is_some() {
            self.write_begin(meta.capture_ns);
        }
        if meta.kind == RecordKind::Message {
            self.latest_ns = self.latest_ns.max(Some(meta.capture_ns));
        }
        self.write(&meta, body);
    }

    /// Stores a message that comes from no arbiter.
    pub fn add_message(&mut self, meta: RecordMeta, body: &[u8], begins_packet: bool) {
        if let Some(importer) = self.importer.as_mut().filter(|_| begins_packet) {
            importer.note_arrival();
        }
        self.append(meta, body);
    }

    /// The store gets this doubt of an input with the first message of its time. A new store takes all messages.
    pub fn add_doubt(&mut self, doubt: Doubt) {
        match (&mut self.store, &self.importer) {
            (Some(store), None) => store.notes().kept_damaged(doubt.packets, doubt.times),
            _ => self.doubts.add(doubt),
        }
    }

    /// Sets the capture time of the next record that has none of its own, such as a gap.
    pub fn set_time(&mut self, capture_ns: i64) {
        self.packet_ns = capture_ns;
        self.common_ns = capture_ns;
        self.latest_ns = Some(capture_ns);
    }

    /// Stores the messages of a packet one by one, from that of `meta` on, below `to`.
    #[inline(never)]
    fn append_each(&mut self, meta: &RecordMeta, segment: &Segment<'_>, to: u64) {
        self.importer.iter_mut().for_each(|importer| importer.note_arrival());
        for (sequence, body) in (meta.sequence..to).zip(segment.part(meta.sequence, to).1) {
            self.append(RecordMeta { sequence, ..*meta }, body);
        }
    }

    fn write(&mut self, meta: &RecordMeta, body: &[u8]) {
        let (Some(store), None) = (&mut self.store, &self.error) else { return };
        if let Some(importer) = &mut self.importer {
            importer.push(meta, body);
            return self.write_compared(false);
        }
        self.appended += u64::from(meta.kind == RecordKind::Message);
        self.error = store.append(meta, body).err();
    }

    /// Writes the records that the comparison has placed. With `flush`, it places all.
    fn write_compared(&mut self, flush: bool) {
        let Output { store: Some(store), importer: Some(importer), error, appended, has_unknown_ends, doubts, .. } =
            self
        else {
            return;
        };
        let mut last_packet = LastPacket::default();
        while error.is_none() {
            let step = importer.step(flush, &mut |step| match step {
                Step::Key(stream, key) => {
                    store.stream_begin_key(stream, key);
                    note_marks(store, key, Marks::default(), *has_unknown_ends);
                }
                Step::Record(meta, body, envelope) if error.is_none() => {
                    if last_packet.changes(meta, envelope) {
                        store.set_envelope(envelope);
                    }
                    if !doubts.is_empty() && meta.kind == RecordKind::Message {
                        doubts.note(meta.capture_ns, store.notes());
                    }
                    *appended += u64::from(meta.kind == RecordKind::Message);
                    *error = store.append(meta, body).err();
                }
                Step::Arrival(meta) => store.watch_time(meta),
                Step::Record(..) | Step::Known(_) => {}
            });
            match step {
                Ok(true) => {}
                Ok(false) => return,
                Err(failed) => *error = Some(failed),
            }
        }
    }

    fn write_begin(&mut self, latest_ns: i64) {
        if let Some((meta, groups)) = self.begin.take() {
            self.write(&RecordMeta { capture_ns: meta.capture_ns.min(latest_ns), ..meta }, groups.as_bytes());
        }
    }

    /// A record without a time of its own.
    fn event(&self, kind: RecordKind, stream: StreamId, sequence: u64) -> RecordMeta {
        RecordMeta { kind, ..RecordMeta::message(stream, Side::A, sequence, self.latest_ns.unwrap_or(self.packet_ns)) }
    }

    /// The open block for lanes, or no block without a store. `None` while the next record needs more than a place.
    #[inline]
    pub fn lend(&mut self) -> Option<Option<Loan<'_>>> {
        let Some(store) = &mut self.store else { return Some(None) };
        store.lend(0..STREAMS_MAX_FILES).filter(|_| self.begin.is_none() && self.importer.is_none()).map(Some)
    }

    /// Counts the messages that lanes have written. The latest one has this capture time.
    #[inline]
    pub fn count_lanes(&mut self, messages: u64, latest_ns: i64) {
        if messages > 0 && self.store.is_some() {
            (self.appended, self.latest_ns) = (self.appended + messages, self.latest_ns.max(Some(latest_ns)));
        }
    }

    /// Stores an unplaced packet. The name of the protocol stands for the feed in its key.
    pub fn unplaced(&mut self, feed: &str, packet: Unplaced<'_>) {
        self.unplaced_with_flags(feed, packet, 0);
    }

    /// As [`Output::unplaced`], with further flags for its record.
    pub fn unplaced_with_flags(&mut self, feed: &str, packet: Unplaced<'_>, flags: u16) {
        let Some(store) = &mut self.store else { return };
        if self.equal_packets.as_mut().is_some_and(|packets| packets.is_copy(&packet, self.common_ns)) {
            return;
        }
        let place = unplaced_place(&packet);
        let (stream, next) = (StreamId((STREAMS_MAX_FILES + place) as u32), &mut self.unplaced_next[place]);
        if *next == 0 {
            let key = unplaced_key(feed, &packet);
            *next = store.known_runs().next_raw(&key);
            store.stream_begin_key(stream, &key);
            self.importer.iter_mut().for_each(|importer| importer.begin_frames(stream, &key));
        }
        let meta = unplaced_record(&packet, stream, *next);
        *next += 1;
        self.append(RecordMeta { flags: meta.flags | flags, ..meta }, packet.frame);
    }

    /// Writes into the manifest that an import begins.
    pub fn begin_import(&mut self, inputs: &ImportInputs) -> Result<(), StoreError> {
        let Some(store) = &mut self.store else { return Ok(()) };
        self.imports = inputs.begin(store.notes())?;
        Ok(())
    }

    /// Writes the last records. Returns the error of the store, if there is one.
    ///
    /// The import ends if all inputs were read and stored. With a wrong protocol it finds no feed, and ends no earlier import.
    pub fn finish(&mut self, is_read: bool, has_feed: bool) -> Result<(), StoreError> {
        self.write_compared(true);
        let Some(store) = &mut self.store else { return Ok(()) };
        self.error.take().map_or_else(|| store.flush(), Err)?;
        if let Some(importer) = &mut self.importer {
            importer.take_marks(|key, marks| note_marks(store, key, marks, self.has_unknown_ends));
        }
        if is_read && store.counters().stored_data == store.counters().appended_data {
            if !has_feed {
                self.imports.truncate(1);
            }
            for line in end_reached(&self.imports, self.importer.as_deref(), store.notes()) {
                eprintln!("sluice: {line}");
            }
        }
        Ok(())
    }

    /// Whether the records wait in a temporary file until [`Output::deliver`].
    pub fn is_waiting(&self) -> bool {
        self.target.as_ref().is_some_and(Target::is_waiting)
    }

    /// Gives the records to the parts of the store. Returns the number of stored messages. `read` has the inputs, if all were read.
    pub fn deliver(&mut self, read: Option<&ImportInputs>) -> Result<Option<u64>, MergeError> {
        let (Some(target), Some(mut file), Some(importer)) =
            (self.target.take(), self.store.take(), &mut self.importer)
        else {
            return Ok(None);
        };
        let notes = FileNotes::of(file.notes()).expect("the records wait in a single file");
        file.close().map_err(MergeError::NothingAdded)?;
        let is_covered = |import: &Import| read.is_some_and(|inputs| inputs.covers(import));
        let delivered = target.deliver(importer, &notes, &is_covered).map_err(|error| {
            // No writer sees a record before all of them are in the waiting files.
            if is_about_waiting_file(&error) { MergeError::NothingAdded(error) } else { MergeError::Unfinished(error) }
        })?;
        self.lines = delivered.lines.into_iter().map(Finding::from).collect();
        Ok(Some(delivered.messages))
    }

    /// What the manifest would have, if the store is a single file.
    pub fn file_notes(&mut self) -> FileNotes {
        self.store.as_mut().and_then(|store| FileNotes::of(store.notes())).unwrap_or_default()
    }

    /// Seals the store. Returns the number of stored messages, if there is a store.
    pub fn close(&mut self, path: Option<&Path>) -> Result<Option<u64>, StoreError> {
        let Some(store) = self.store.take() else { return Ok(None) };
        let closed = store.close()?;
        for damage in &closed.damage {
            eprintln!("sluice: {}: earlier damage: {damage}", path.unwrap_or(Path::new("")).display());
        }
        Ok(Some(self.appended))
    }
}

impl Sink for Output {
    #[inline]
    fn set_clock(&mut self, clock: CaptureClock) {
        self.clock_flag = clock_flag(clock);
    }

    #[inline(always)]
    fn set_envelope(&mut self, envelope: Option<&Envelope<'_>>) {
        if let Some(importer) = &mut self.importer {
            importer.set_envelope(envelope);
        } else if let Some(store) = &mut self.store {
            store.set_envelope(envelope);
        }
    }

    fn set_groups(&mut self, groups: &[Option<SocketAddr>]) {
        self.groups = SideGroups(std::array::from_fn(|side| groups.get(side).copied().flatten()));
    }

    fn stream_begin(&mut self, stream: StreamId, key: &SessionKey, run: u32, base: u64) {
        self.write_begin(self.packet_ns);
        let meta = RecordMeta { capture_ns: self.packet_ns, ..self.event(RecordKind::StreamBegin, stream, base) };
        let Some(store) = &mut self.store else { return };
        // An arbiter counts from 0, unless it knows the stored runs of the session.
        let stored = self.stored_runs.get().and_then(|stored| stored.get(key));
        let first = if stored.is_some() { 0 } else { store.known_runs().next_run(key) };
        match &mut self.importer {
            Some(importer) => importer.begin(0, &meta, *key, first.saturating_add(run)),
            None => {
                let key = stream_key(key, first.saturating_add(run));
                store.stream_begin_key(stream, &key);
                note_marks(store, &key, Marks::default(), self.has_unknown_ends);
                self.keys.insert(stream, key);
            }
        }
        self.begin = Some((meta, self.groups.to_string()));
    }

    #[inline(always)]
    fn emit_arrival(&mut self, stream: StreamId, a: &Arrival<'_>, from: u64, to: u64, _last: bool, late_fill: bool) {
        let (Some(store), segment) = (&mut self.store, &a.segment) else { return };
        let flags = self.clock_flag | if late_fill { FLAG_LATE_FILL } else { 0 };
        let send_ns = segment.send_ns.unwrap_or(NO_TIME);
        let meta = RecordMeta { flags, send_ns, ..RecordMeta::message(stream, a.side, from, a.capture_ns) };
        // The short path: a whole packet, of a stream that has begun and needs no comparison with earlier runs.
        let is_whole = from < to && to - from == u64::from(segment.count);
        if !(is_whole && self.begin.is_none() && self.error.is_none() && self.importer.is_none()) {
            return self.append_each(&meta, segment, to);
        }
        self.appended += to - from;
        self.latest_ns = self.latest_ns.max(Some(a.capture_ns));
        if let Err(error) = store.append_run(&meta, segment.count, segment.framing, segment.block) {
            self.error = Some(error);
        }
    }

    fn emit_held(&mut self, stream: StreamId, sequence: u64, side: Side, capture_ns: i64, send_ns: i64, body: &[u8]) {
        let meta = RecordMeta::message(stream, side, sequence, capture_ns);
        self.append(RecordMeta { send_ns, flags: self.clock_flag, ..meta }, body);
    }

    fn emit_late_copy(
        &mut self,
        stream: StreamId,
        sequence: u64,
        side: Side,
        capture_ns: i64,
        send_ns: i64,
        body: &[u8],
    ) {
        let meta = RecordMeta::message(stream, side, sequence, capture_ns);
        self.append(RecordMeta { send_ns, flags: self.clock_flag | FLAG_LATE_FILL, ..meta }, body);
    }

    fn gap(&mut self, stream: StreamId, first: u64, last: u64) {
        self.append(self.event(RecordKind::Gap, stream, first), &last.to_le_bytes());
    }

    fn marks(&mut self, stream: StreamId, _side: Side, marks: &Marks) {
        let (Some(store), None) = (&mut self.store, &self.error) else { return };
        match &mut self.importer {
            Some(importer) => importer.add_marks(stream, marks),
            None => note_marks(store, &self.keys[&stream], marks.clone(), self.has_unknown_ends),
        }
        if store.notes().directory().is_none() {
            self.end_body = lags::encode(&marks.lags);
        }
    }

    fn stream_end(&mut self, stream: StreamId) {
        // Heartbeats count: the next part of the capture measures its pause from here.
        let end = self.event(RecordKind::StreamEnd, stream, 0);
        let body = std::mem::take(&mut self.end_body);
        self.append(RecordMeta { capture_ns: end.capture_ns.max(self.common_ns), ..end }, &body);
    }

    fn side_state(&mut self, _session: &SessionKey, _side: Side, _live: bool) {}
}
