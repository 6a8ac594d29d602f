//! The manifest: two slots that are written in turn and in place. So neither a crash nor a full disk leaves a store without one.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sluice_base::sys::durable::{self, Durability};
use sluice_base::sys::file::{self, SmallFileError};
use xxhash_rust::xxh3::xxh3_64;

use super::dates::{self, Archive};
use super::fact::{Fact, Kind, put, words};
use crate::StoreError;
use crate::coverage::ranges::around;
use crate::segments::file_list::MANIFEST_KEY;
pub(crate) use crate::segments::file_list::MANIFEST_NAME as NAME;
use crate::segments::segment::retry_on_shortage;
use crate::streams::descriptions::Description;

const MAGIC: u64 = u64::from_le_bytes(*b"TRIMANIF");
const VERSION: u64 = 1;
const HEAD_BYTES: usize = 48;
/// Room for about 100 losses. A slot grows with the channels.
const SLOT_BYTES_MIN: usize = 16 << 10;
/// Room for 50,000 channels and losses.
const SLOT_BYTES_MAX: usize = 16 << 20;
pub(crate) const FILE_BYTES_MAX: u64 = 2 * SLOT_BYTES_MAX as u64;

/// The end of a sealed segment. The default is the beginning of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SegmentEnd {
    pub(crate) number: u64,
    /// The first four bytes of its UUID, as in its name.
    pub(crate) tag: u32,
    pub(crate) arrival_next: u64,
    /// Its latest capture time.
    pub(crate) to_ns: i64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// Random. The spans have the same.
    pub(crate) id: u64,
    pub(crate) written_ns: i64,
    /// A writer runs, or was killed.
    pub(crate) is_open: bool,
    pub(crate) newest: SegmentEnd,
    /// The newest segment that retention has taken.
    pub(crate) pruned: SegmentEnd,
    /// The record before this arrival index was synced.
    pub(crate) durable_next: u64,
    /// No new record gets a lower arrival index. The losses in `facts` lie before it.
    pub(crate) arrival_next: u64,
    /// The spans have losses that no segment has, up to this segment number; 0: none.
    pub(crate) losses_to: u64,
    pub(crate) imports: Vec<Import>,
    /// Those that can still change, or that found no space in the spans, and the descriptions of protocols.
    pub(crate) facts: Vec<Fact<'static>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<Archive>,
}

/// What a directory has as its manifest.
#[derive(Clone, Debug, Default)]
pub(crate) enum ManifestState {
    #[default]
    Nothing,
    /// With the rest of the sentence "the manifest …".
    Broken(String),
    Whole(Box<Manifest>),
}

impl ManifestState {
    /// As [`ManifestState::read`], without any effect on the process.
    pub(super) fn read_files(directory: &Path) -> Result<ManifestState, StoreError> {
        let plain = ManifestState::read_file(&directory.join(NAME))?;
        let days = directory.join(dates::FOLDER);
        if !days.is_dir() {
            return Ok(plain);
        }
        let of_days = ManifestState::read_file(&directory.join(MANIFEST_KEY))?;
        if of_days.whole().is_some() {
            return Ok(plain.join(of_days));
        }

        let entries = std::fs::read_dir(days).into_iter().flatten().flatten();
        let archive = Archive::of_names(entries.filter_map(|entry| entry.file_name().into_string().ok()));
        if archive.dates.0.is_empty() {
            return Ok(plain.join(of_days));
        }

        // Beside days, `segments.manifest` lacks all uploads since it was sent. So it cannot replace the lost one.
        Ok(ManifestState::Broken(format!("{MANIFEST_KEY} is missing or damaged")))
    }

    pub(crate) fn of_bytes(bytes: &[u8]) -> ManifestState {
        match Manifest::parse(bytes) {
            Ok((_, manifest)) => ManifestState::Whole(Box::new(manifest)),
            Err(why) => ManifestState::Broken(why.into()),
        }
    }

    /// Whether `segments.manifest` of an upload is newer than the manifest beside the days, as after uploads without the right to read.
    pub(crate) fn supersedes(&self, of_days: &ManifestState) -> bool {
        let age = |manifest: &Manifest| (manifest.newest.number, manifest.written_ns);
        of_days.whole().is_none_or(|other| self.whole().is_some_and(|own| own.id == other.id && age(own) > age(other)))
    }

    /// Makes one manifest of these two.
    pub(crate) fn join(self, of_days: ManifestState) -> ManifestState {
        if !self.supersedes(&of_days) {
            return of_days;
        }
        match (self, of_days) {
            (ManifestState::Whole(mut newer), ManifestState::Whole(older)) => {
                let known = BTreeSet::from_iter(newer.facts.iter().map(|fact| (fact.identity(), fact.times.1)));
                let is_absent = |fact: &Fact<'_>| !fact.is_loss() && !known.contains(&(fact.identity(), fact.times.1));
                newer.facts.extend(older.facts.into_iter().filter(is_absent));
                newer.pruned = std::cmp::max_by_key(newer.pruned, older.pruned, |edge| edge.number);
                newer.archive = older.archive;
                ManifestState::Whole(newer)
            }
            (ManifestState::Nothing, other) | (other, _) => other,
        }
    }

    fn read_file(path: &Path) -> Result<ManifestState, StoreError> {
        retry_on_shortage(|| match file::read_small(path, FILE_BYTES_MAX) {
            Ok(bytes) => Ok(ManifestState::of_bytes(&bytes)),
            Err(SmallFileError::Read(error)) if file::is_shortage(&error) => Err(StoreError::io("read", path, error)),
            Err(SmallFileError::Read(error))
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(ManifestState::Nothing)
            }
            Err(error) => Ok(ManifestState::Broken(format!("cannot be read ({error})"))),
        })
    }

    pub(crate) fn whole(&self) -> Option<&Manifest> {
        if let ManifestState::Whole(manifest) = self { Some(manifest) } else { None }
    }

    pub(crate) fn has_imports(&self) -> bool {
        self.whole().is_some_and(|manifest| !manifest.imports.is_empty())
    }

    pub(crate) fn imports(&self) -> Vec<Import> {
        self.whole().map(|manifest| manifest.imports.clone()).unwrap_or_default()
    }

    /// Whether both name the same losses and imports.
    pub(crate) fn agrees_with(&self, other: &ManifestState) -> bool {
        match (self, other) {
            (ManifestState::Whole(a), ManifestState::Whole(b)) => a.imports == b.imports && a.losses().eq(b.losses()),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

impl Manifest {
    pub(crate) fn losses(&self) -> impl Iterator<Item = &Fact<'static>> {
        self.facts.iter().filter(|fact| fact.is_loss())
    }

    /// Whether retention has passed a date.
    pub(crate) fn has_pruned(&self, date: i64) -> bool {
        self.pruned.number > 0 && dates::times_of(date).1 < self.pruned.to_ns
    }

    /// The newer one of the valid slots, with its generation.
    pub(crate) fn parse(bytes: &[u8]) -> Result<(u64, Manifest), &'static str> {
        let slots = <[&[u8]; 2]>::from(bytes.split_at(bytes.len() / 2));
        let newest = slots.into_iter().filter_map(parse_slot).max_by_key(|slot| slot.0);
        match newest.ok_or("is cut or damaged")? {
            (generation, VERSION, text) => Ok((generation, serde_json::from_slice(text).map_err(|_| "is damaged")?)),
            _ => Err("is from a newer version"),
        }
    }

    fn text(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts")
    }

    /// Its text in at most so many bytes, if possible. Losses that do not fit become one that concerns each stream.
    fn text_within(&self, bytes: usize) -> Vec<u8> {
        let (mut text, mut kept) = (self.text(), self.facts.len());
        while text.len() > bytes && kept > 0 {
            kept /= 2;
            let mut short = self.clone();
            let mut cut = short.facts.split_off(kept);
            short.facts.extend(cut.extract_if(.., |fact| Description::of_fact(fact).is_some()));
            let losses = cut.into_iter().filter(Fact::is_loss);
            let rest = losses.reduce(|a, b| Fact { times: around(a.times, b.times), ..a });
            short.facts.extend(rest.map(|rest| Fact { kind: Kind::Lost, key: "".into(), ..rest }));
            text = short.text();
        }
        text
    }

    /// A file with this manifest in both slots.
    pub(crate) fn file(&self) -> Vec<u8> {
        let text = self.text_within(SLOT_BYTES_MAX - HEAD_BYTES);
        let slot_bytes = slot_bytes_for(&text);
        let mut slot = encode_slot(&text, 0, slot_bytes);
        slot.resize(slot_bytes, 0);
        slot.repeat(2)
    }
}

/// Leaves room for the losses of each channel.
fn slot_bytes_for(text: &[u8]) -> usize {
    (4 * text.len()).next_power_of_two().clamp(SLOT_BYTES_MIN, SLOT_BYTES_MAX)
}

fn encode_slot(text: &[u8], generation: u64, slot_bytes: usize) -> Vec<u8> {
    let mut slot = Vec::new();
    put(&mut slot, &[MAGIC, 0, VERSION, generation, slot_bytes as u64, text.len() as u64]);
    slot.extend(text);
    let checksum = xxh3_64(&slot[16..]);
    slot[8..16].copy_from_slice(&checksum.to_le_bytes());
    slot
}

/// Generation, version and text.
fn parse_slot(slot: &[u8]) -> Option<(u64, u64, &[u8])> {
    let ([magic, checksum, version, generation, slot_bytes, text_bytes], rest) = words(slot)?;
    let text = rest.get(..usize::try_from(text_bytes).ok()?)?;
    let is_valid =
        (magic, slot_bytes) == (MAGIC, slot.len() as u64) && checksum == xxh3_64(&slot[16..HEAD_BYTES + text.len()]);
    is_valid.then_some((generation, version, text))
}

/// A manifest and its file. Only the holder of the directory's lock has one.
#[derive(Debug)]
pub(crate) struct ManifestFile {
    pub(crate) directory: PathBuf,
    pub(crate) manifest: Manifest,
}

impl ManifestFile {
    /// Writes the manifest, and waits for the disk.
    pub(crate) fn write(&mut self) -> Result<(), StoreError> {
        self.manifest.written_ns = sluice_base::sys::clock::utc_ns();
        let path = self.directory.join(NAME);
        let old = file::read_small(&path, FILE_BYTES_MAX).unwrap_or_default();
        let replace = || durable::write(&path, ".new", &self.manifest.file(), Durability::Data);
        let written = match old.len() / 2 < slot_bytes_for(&self.manifest.text()) {
            true => replace().or_else(|error| self.overwrite(&path, &old).map_err(|_| error)),
            false => self.overwrite(&path, &old).or_else(|_| replace()),
        };
        written.map_err(|source| StoreError::io("write", &path, source))
    }

    /// Writes the older slot. A closed store gets both, so that damage to one cannot bring back an earlier state.
    fn overwrite(&self, path: &Path, old: &[u8]) -> io::Result<()> {
        let (generation, _) = Manifest::parse(old).map_err(io::Error::other)?;
        let slot_bytes = old.len() / 2;
        let text = self.manifest.text_within(slot_bytes.saturating_sub(HEAD_BYTES));
        if HEAD_BYTES + text.len() > slot_bytes || generation > u64::MAX - 2 {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let file = file::open_existing(path)?;
        for generation in generation + 1..=generation + if self.manifest.is_open { 1 } else { 2 } {
            file::write_all_at(&file, &encode_slot(&text, generation, slot_bytes), generation % 2 * slot_bytes as u64)?;
            file::sync_data(&file)?;
        }
        Ok(())
    }
}

/// An import that has not ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Import {
    /// From the content of its inputs. At most 4 KiB.
    pub id: String,
    /// Its inputs, for the user.
    pub name: String,
    /// Capture times around all its records. An unknown end is `i64::MIN` or `i64::MAX`.
    pub times: (i64, i64),
    /// The first arrival index of its writer, and that of the next writer or `u64::MAX`.
    #[serde(default)]
    pub arrivals: (u64, u64),
}
