//! The streams of a store, each prepared when its first record comes. And a second reader, to look at other records.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::Protocol;
use sluice_store::coverage::FileNotes;
use sluice_store::scan::Damage;
use sluice_store::{Answer, FoundRecord, RecordKind, Selection, StoreError, StreamInfo, is_unplaced, parse_key};

use super::layout::{Family, Layout, Source, header_fields};
use super::message::Unread;
use super::schemas::BuiltIn;
use super::stream::Stream;

/// The first records of a stream that show whether a schema fits it.
const SAMPLED: usize = 256;

/// Reads a store again.
pub(super) struct Lookup {
    pub path: PathBuf,
    pub notes: FileNotes,
    answer: Option<Answer>,
}

impl Lookup {
    pub fn new(path: &Path, notes: &FileNotes) -> Lookup {
        Lookup { path: path.into(), notes: notes.clone(), answer: None }
    }

    /// Reads the store or the file of an answer.
    pub fn of(answer: &Answer) -> Lookup {
        Lookup::new(answer.path(), answer.notes())
    }

    /// Another reader of the same records.
    pub fn again(&self) -> Lookup {
        Lookup::new(&self.path, &self.notes)
    }

    pub fn select(&mut self, selection: &Selection) -> Result<&mut Answer, StoreError> {
        let answer = match &mut self.answer {
            Some(answer) => answer,
            none => none.insert(Answer::as_stored(&self.path, &self.notes)?),
        };
        answer.select(selection).map(|()| answer)
    }

    /// Calls `each` with the selected records and the keys of their streams. Returns the first damage that hides records.
    pub fn scan(
        &mut self,
        selection: &Selection,
        mut each: impl FnMut(&[StreamInfo], &FoundRecord<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<Damage>, StoreError> {
        let answer = self.select(selection)?;
        let (streams, mut first) = (answer.streams().to_vec(), None);
        while let Some(step) = answer.next_batch(usize::MAX)? {
            match step {
                Ok(batch) => {
                    for found in batch.iter() {
                        if each(&streams, &found)?.is_break() {
                            return Ok(first);
                        }
                    }
                }
                Err(damage) if damage.records == Some(0) || damage.is_of_raw_frames() => {}
                Err(damage) => first = first.or(Some(*damage)),
            }
        }
        Ok(first)
    }
}

pub(super) struct Streams {
    pub layout: Arc<Layout>,
    known: Vec<Option<Arc<Stream>>>,
    pub lookup: Lookup,
    /// The streams that have another name in the tables, by their keys.
    pub names: Arc<HashMap<String, String>>,
}

impl Streams {
    pub fn new(lookup: Lookup, layout: Arc<Layout>) -> Streams {
        Streams { layout, known: Vec::new(), lookup, names: Arc::default() }
    }

    /// Forgets the places of the streams.
    pub fn clear(&mut self) {
        self.known.clear();
    }

    /// The stream at this place of its reader's list.
    #[inline(always)]
    pub fn get(&mut self, place: usize, all: &[StreamInfo]) -> Result<(&Arc<Stream>, &Layout), StoreError> {
        if self.known.get(place).is_none_or(Option::is_none) {
            self.prepare(place, all)?;
        }
        Ok((self.known[place].as_ref().expect("prepared"), &self.layout))
    }

    #[cold]
    fn prepare(&mut self, place: usize, all: &[StreamInfo]) -> Result<(), StoreError> {
        let key = all[place].key.as_str();
        let mut stream = Stream::new(key);
        self.names.get(key).inspect(|name| stream.name.clone_from(name));
        let mut owned = key;
        if !is_unplaced(key) {
            let find = |name| header_fields(key).iter().find(|(own, _)| own == name).map(|(_, field)| *field);
            stream.header_fields = self.layout.header_fields.iter().map(find).collect();
        } else if let Some(plan) = plan_of_unnumbered(key, all) {
            stream.read_unnumbered(plan);
            owned = &plan.form().name;
        }
        let has = |family: &Family| match &family.source {
            Source::User(owner) => owner.has(owned),
            Source::BuiltIn(own) if BuiltIn::of(key) != Some(*own) => Some(false),
            // Many exchanges use MoldUDP64, and a few of their messages look like ITCH.
            Source::BuiltIn(own) => (*own == BuiltIn::Iex).then_some(true),
        };
        let mut records = Vec::new();
        if self.layout.families.iter().any(|family| has(family).is_none()) {
            self.lookup.scan(&Selection::of_stream(key), |_, found| {
                records.push((found.header.kind, found.body.to_vec()));
                Ok(if records.len() < SAMPLED { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
        }
        let layout = &*self.layout;
        let applies =
            |place: usize, family: &Family| has(family).unwrap_or_else(|| fits(layout, place, &stream, &records));
        let mut families = layout.families.iter().enumerate();
        let is_built_in =
            families.any(|(place, family)| matches!(family.source, Source::BuiltIn(_)) && applies(place, family));
        // Related feeds share their first messages. So samples alone never replace a built-in schema.
        let gives_way = |family: &Family| is_built_in && family.is_own_layout() && has(family).is_none();
        stream.families = layout.families_where(|place, family| !gives_way(family) && applies(place, family));
        self.known.resize(self.known.len().max(place + 1), None);
        self.known[place] = Some(Arc::new(stream));
        Ok(())
    }
}

/// Whether most messages of some records fit the schema at this place of the layout.
fn fits(layout: &Layout, place: usize, stream: &Stream, records: &[(RecordKind, Vec<u8>)]) -> bool {
    let family = &layout.families[place];
    let tried = stream.with_families(vec![place]);
    let mut balance = 0;
    for (kind, body) in records {
        let before = balance;
        tried.parts(layout, *kind, body, |part| match part.message {
            // A fixed layout has no id, and any bytes can have one of its types. So the lengths must agree too.
            Ok(message) if family.is_own_layout() && message.spare_bytes() > 0 => balance -= 1,
            Err(_) if family.is_own_layout() && part.hides_others => balance = before - 1,
            Ok(_) => balance += 1,
            Err(Unread::Raw) => {}
            // It has the schema's id.
            Err(Unread::UnknownType | Unread::Bad(Some(_))) if family.header.schema.is_some() => balance += 1,
            Err(_) => balance -= 1,
        });
    }
    balance > 0
}

/// Whether a stream has the packets without a number.
pub(super) fn is_unnumbered(key: &str) -> bool {
    is_unplaced(key) && key.ends_with("/unnumbered")
}

/// The protocol of the packets without a number. An import names it in the key. A live capture names only the feed.
fn plan_of_unnumbered(key: &str, all: &[StreamInfo]) -> Option<&'static Plan> {
    let feed = key.split('/').nth(1).filter(|_| is_unnumbered(key))?;
    let mut protocols = all.iter().filter_map(|stream| Some(parse_key(&stream.key)?.0.protocol));
    let named = protocols.clone().find(|protocol| protocol.name() == feed);
    match named.or_else(|| protocols.next().filter(|first| protocols.all(|other| other == *first)))? {
        Protocol::Described(plan) => Some(plan.get()),
        _ => None,
    }
}
