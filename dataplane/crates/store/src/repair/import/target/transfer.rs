//! Copies the temporary file of an import into the parts of its store: by a writer of its own, or through their inboxes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use sluice_base::units::StreamId;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::framing::marks::Marks;
use sluice_base::wire::tri::RecordHeader;

use super::routes::Route;
use super::running_store::{Admission, Admitted, Reason};
use super::{BLOCKS, Waiting};
use crate::coverage::{FileNotes, Import};
use crate::repair::inbox::{InboxFile, Repair, act_as_writer_of};
use crate::{
    FLAG_CUT, FLAG_LATE_FILL, FoundRecord, QueryResult, Reader, RecordKind, RecordMeta, Select, StoreError,
    SyncSettings, SyncStore, UNPLACED_PREFIX, coverage,
};

/// Stands for the feed in the keys of unplaced packets, because a running feed numbers its own ones.
const FEED_NAME: &str = "@repair";
/// A new segment has room for so many blocks besides its part's share of the records.
const SPARE_BLOCKS: u64 = 4;

enum Writer {
    Own(Box<SyncStore>),
    Inbox(Box<InboxFile>),
}

/// A run of the temporary file, between its beginning and its end.
struct Stream {
    /// In the store.
    key: String,
    share: Admitted,
    route: Route,
    id: StreamId,
    /// The parts whose writers know its id.
    parts: Vec<usize>,
}

pub(super) struct Transfer<'a> {
    target: &'a mut Waiting,
    repair: &'a Repair,
    admission: Admission,
    /// By part. Each is opened for its first record.
    writers: BTreeMap<usize, Writer>,
    /// The bytes that a part gets, if all get the same. One that gets more begins further segments.
    part_bytes: u64,
    ids: u32,
    free_ids: Vec<StreamId>,
    messages: u64,
    /// The times of the repaired laps. One is dropped if the store does not take a message of its time.
    repaired_laps: Vec<(i64, i64)>,
}

fn meta_of(header: &RecordHeader, stream: StreamId) -> RecordMeta {
    let RecordHeader { kind, side, flags, sequence, capture_ns, .. } = *header;
    let is_cut = kind == RecordKind::Raw && flags & FLAG_CUT != 0;
    let send_ns = if is_cut { header.wire_bytes.into() } else { header.send_ns };
    RecordMeta { kind, side, flags, stream, sequence, capture_ns, send_ns }
}

impl<'a> Transfer<'a> {
    pub fn new(target: &'a mut Waiting, repair: &'a Repair, admission: Admission, notes: &FileNotes) -> Transfer<'a> {
        Transfer {
            target,
            repair,
            admission,
            writers: BTreeMap::new(),
            part_bytes: 0,
            ids: 0,
            free_ids: Vec::new(),
            messages: 0,
            repaired_laps: notes.repaired_laps().collect(),
        }
    }

    pub fn records(&mut self, file: &Path) -> Result<(), StoreError> {
        let mut reader = Reader::open(file)?;
        reader.selects_both = true;
        let keys = Vec::from_iter(reader.streams().iter().map(|stream| stream.key.clone()));
        let mut streams: Vec<Option<Stream>> = keys.iter().map(|_| None).collect();

        let bytes: u64 = reader.segments().iter().map(|segment| segment.summary.bytes).sum();
        self.part_bytes = bytes / self.target.routes.writable().count().min(keys.len()).max(1) as u64;

        let mut query = reader.query(Select::All);
        while let Some((result, envelope)) = query.step_with_envelope(true)? {
            let found = match result {
                QueryResult::Record(found) => found,
                QueryResult::Damage(damage) => return Err(StoreError::Unsupported(damage.to_string())),
            };
            let stream = streams[found.stream].get_or_insert_with(|| self.begin(&keys[found.stream], &found));
            self.record(stream, &found, envelope.as_ref())?;
            if found.header.kind == RecordKind::StreamEnd {
                self.free_ids.extend(streams[found.stream].take().map(|stream| stream.id));
            }
        }
        Ok(())
    }

    /// A key of the temporary file as the store has it, and the share of its records.
    fn in_store(&self, key: &str) -> (String, Admitted) {
        let share = self.admission.share(key);
        let key = match (&share, key.strip_prefix(UNPLACED_PREFIX).and_then(|rest| rest.split_once('/'))) {
            (Admitted::Fills { key, .. }, _) => key.clone(),
            (_, Some((_, side_and_reason))) if !self.repair.served().is_empty() => {
                format!("{UNPLACED_PREFIX}{FEED_NAME}/{side_and_reason}")
            }
            _ => key.into(),
        };
        (key, share)
    }

    fn begin(&mut self, key: &str, first: &FoundRecord<'_>) -> Stream {
        let (key, share) = self.in_store(key);
        let has_groups = first.header.kind == RecordKind::StreamBegin && !matches!(share, Admitted::Nothing(_));
        let route = self.target.routes.route(&key, if has_groups { first.body } else { &[] });
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.ids += 1;
            StreamId(self.ids - 1)
        });
        Stream { key, share, route, id, parts: Vec::new() }
    }

    fn record(
        &mut self,
        stream: &mut Stream,
        found: &FoundRecord<'_>,
        envelope: Option<&Envelope<'_>>,
    ) -> Result<(), StoreError> {
        let mut meta = meta_of(&found.header, stream.id);
        match (&stream.share, meta.kind) {
            (Admitted::All, _) => {}
            (&Admitted::Below(next), RecordKind::Message) if meta.sequence < next => {}
            (Admitted::Fills { .. }, RecordKind::Message) => meta.flags |= FLAG_LATE_FILL,
            // The gap comes first. So the store knows of each number that the source lacks, or that a kill has left out.
            (&Admitted::Fills { next, .. }, RecordKind::StreamBegin) if meta.sequence < next => {
                self.append(stream, meta, found.body, None)?;
                let gap = RecordMeta { kind: RecordKind::Gap, ..meta };
                return self.append(stream, gap, &(next - 1).to_le_bytes(), None);
            }
            (share, RecordKind::Message) => {
                let reason = if let Admitted::Nothing(reason) = share { *reason } else { Reason::Ahead };
                self.admission.leave_out(&stream.key, meta.sequence, reason);
                self.repaired_laps.retain(|&(from_ns, to_ns)| !(from_ns..=to_ns).contains(&meta.capture_ns));
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.append(stream, meta, found.body, envelope)
    }

    fn append(
        &mut self,
        stream: &mut Stream,
        mut meta: RecordMeta,
        body: &[u8],
        envelope: Option<&Envelope<'_>>,
    ) -> Result<(), StoreError> {
        let has_number = !matches!(meta.kind, RecordKind::StreamEnd | RecordKind::Raw);
        let part = stream.route.part_of(if has_number { meta.sequence } else { u64::MAX });
        if meta.kind == RecordKind::Raw {
            let next = self.target.routes.parts[part].known.raw.entry(stream.key.clone()).or_insert(1);
            meta.sequence = *next;
            *next += 1;
        }
        let is_new = !stream.parts.contains(&part);
        stream.parts.extend(is_new.then_some(part));
        self.messages += u64::from(meta.kind == RecordKind::Message);
        match self.writer(part)? {
            Writer::Own(store) => {
                if is_new {
                    store.stream_begin_key(stream.id, &stream.key);
                }
                store.set_envelope(envelope);
                store.append(&meta, body)
            }
            Writer::Inbox(file) => {
                if is_new {
                    file.stream_begin_key(stream.id, &stream.key);
                }
                file.set_envelope(envelope);
                file.append(&meta, body)
            }
        }
    }

    fn writer(&mut self, part: usize) -> Result<&mut Writer, StoreError> {
        let path = &self.target.routes.parts[part].path;
        Ok(match self.writers.entry(part) {
            Entry::Occupied(writer) => writer.into_mut(),
            Entry::Vacant(free) if !self.repair.served().is_empty() => {
                free.insert(Writer::Inbox(Box::new(self.repair.file(path)?)))
            }
            Entry::Vacant(free) => {
                if *path == self.target.place.store {
                    // The writer takes this lock itself.
                    self.target.place.lock = None;
                }
                let _owner = act_as_writer_of(path);
                let mut settings = SyncSettings { blocks_in_flight: BLOCKS, ..self.target.settings };
                // A writer reserves the full size of two segments.
                settings.segment_bytes =
                    settings.segment_bytes.min(self.part_bytes + SPARE_BLOCKS * settings.block_bytes as u64);
                free.insert(Writer::Own(Box::new(SyncStore::create(path, settings)?)))
            }
        })
    }

    /// Copies the marks that the store lacks, and the doubts.
    pub fn notes(&mut self, notes: &FileNotes) -> Result<(), StoreError> {
        let stored: HashMap<String, Marks> = coverage::verdict::store_facts::marks_of_parts(&self.target.place.parts);
        for (key, marks) in notes.marks() {
            let (key, share) = self.in_store(&key);
            let marks = match share {
                Admitted::All | Admitted::Fills { .. } => marks,
                Admitted::Below(next) => marks.filter_map(|point| (point.next <= next).then_some(point)),
                Admitted::Nothing(_) => continue,
            };
            let has_them = |stored: &Marks| {
                let mut both = stored.clone();
                both.add(&marks);
                both == *stored
            };
            if stored.get(&key).is_some_and(has_them) {
                continue;
            }
            let part = self.target.routes.route(&key, &[]).part_of(u64::MAX);
            match self.writer(part)? {
                Writer::Own(store) => store.notes().mark(&key, marks),
                Writer::Inbox(file) => file.mark(&key, marks),
            }
        }
        let has_messages = self.messages > 0;
        for (packets, times) in notes.kept_damaged().filter(|_| has_messages) {
            match self.writer(self.target.routes.first())? {
                Writer::Own(store) => store.notes().kept_damaged(packets, times),
                Writer::Inbox(file) => file.kept_damaged(packets, times),
            }
        }
        Ok(())
    }

    /// Ends the repaired laps, also if they hid no message. Each part reads only its own facts.
    pub fn end_laps(&mut self) -> Result<(), StoreError> {
        let laps = std::mem::take(&mut self.repaired_laps);
        for part in Vec::from_iter(self.target.routes.writable().map(|(part, _)| part).filter(|_| !laps.is_empty())) {
            match self.writer(part)? {
                Writer::Own(store) => {
                    store.flush()?;
                    laps.iter().for_each(|&times| store.notes().lap_repaired(times));
                }
                Writer::Inbox(file) => laps.iter().for_each(|&times| file.lap_repaired(times)),
            }
        }
        Ok(())
    }

    pub fn end_import(&mut self, part: usize, import: &Import) -> Result<(), StoreError> {
        match self.writer(part)? {
            Writer::Own(store) => {
                // The new writer has set the end of its arrival indexes.
                let is_same = |own: &Import| own.id == import.id && own.arrivals.0 == import.arrivals.0;
                store.flush()?;
                let notes = store.notes();
                notes.imports().into_iter().filter(is_same).for_each(|own| notes.import_ends(&own));
            }
            Writer::Inbox(file) => file.import_ends(import),
        }
        Ok(())
    }

    pub fn lines(&self) -> impl Iterator<Item = (String, bool)> {
        self.admission.lines()
    }

    /// Waits until the parts have all records. Returns the number of new messages.
    pub fn close(self) -> Result<u64, StoreError> {
        let mut files = Vec::new();
        for writer in self.writers.into_values() {
            match writer {
                Writer::Own(store) => _ = store.close()?,
                Writer::Inbox(file) => files.push(*file),
            }
        }
        if files.is_empty() { Ok(self.messages) } else { self.repair.deliver(files) }
    }
}
