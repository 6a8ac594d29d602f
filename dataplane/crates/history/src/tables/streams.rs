//! The streams of a store, each prepared when its first record comes. And a second reader, to look at other records.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::layout::Layout;
use super::layout::header_fields;
use super::schemas::BuiltIn;
use super::stream::Stream;
use crate::store::scan::Damage;
use crate::store::{Answer, FoundRecord, QueryResult, Selection, StoreError, StreamInfo, is_unplaced};

/// The first messages of a stream that show whether it has ITCH.
const SAMPLED: u32 = 256;

/// Reads a store again.
pub(super) struct Lookup {
    pub path: PathBuf,
    answer: Option<Answer>,
}

impl Lookup {
    pub fn new(path: &Path) -> Lookup {
        Lookup { path: path.into(), answer: None }
    }

    /// Calls `each` with the selected records and the keys of their streams. Returns the first damage that hides records.
    pub fn scan(
        &mut self,
        selection: &Selection,
        mut each: impl FnMut(&[StreamInfo], &FoundRecord<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<Damage>, StoreError> {
        let answer = match &mut self.answer {
            Some(answer) => answer,
            none => none.insert(Answer::open(&self.path, &Selection::default())?),
        };
        answer.select(selection)?;
        let (streams, mut first) = (answer.streams().to_vec(), None);
        while let Some(result) = answer.step()? {
            match result {
                QueryResult::Record(found) if each(&streams, &found)?.is_break() => break,
                QueryResult::Damage(damage) if damage.records != Some(0) => _ = first.get_or_insert(*damage),
                _ => {}
            }
        }
        Ok(first)
    }
}

pub(super) struct Streams {
    pub layout: Arc<Layout>,
    known: Vec<Option<Stream>>,
    lookup: Lookup,
}

impl Streams {
    pub fn new(store: &Path, layout: Arc<Layout>) -> Streams {
        Streams { layout, known: Vec::new(), lookup: Lookup::new(store) }
    }

    /// Forgets the places of the streams.
    pub fn clear(&mut self) {
        self.known.clear();
    }

    /// The stream at this place of its reader's list.
    #[inline(always)]
    pub fn get(&mut self, place: usize, all: &[StreamInfo]) -> Result<(&Stream, &Layout), StoreError> {
        if self.known.get(place).is_none_or(Option::is_none) {
            self.prepare(place, &all[place].key)?;
        }
        Ok((self.known[place].as_ref().expect("prepared"), &self.layout))
    }

    /// Many exchanges use MoldUDP64, and a few of their messages look like ITCH. So most messages of a stream must fit.
    #[cold]
    fn prepare(&mut self, place: usize, key: &str) -> Result<(), StoreError> {
        let mut stream = Stream::new(key);
        if !is_unplaced(key) {
            let find = |name| header_fields(key).iter().find(|(own, _)| own == name).map(|(_, field)| *field);
            stream.header_fields = self.layout.header_fields.iter().map(find).collect();
        }
        if stream.built_in == Some(BuiltIn::Itch) {
            let (mut all, mut fit) = (0, 0);
            self.lookup.scan(&Selection::of_stream(key), |_, found| {
                stream.parts(&self.layout, found.header.kind, found.body, |part| {
                    all += 1;
                    fit += u32::from(part.message.is_ok());
                });
                Ok(if all < SAMPLED { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
            stream.built_in = stream.built_in.filter(|_| 2 * fit > all);
        }
        self.known.resize(self.known.len().max(place + 1), None);
        self.known[place] = Some(stream);
        Ok(())
    }
}
