//! Adds ledgers to a data lake. It first checks that they fit the objects there, and then writes only the missing ones.

use std::collections::BTreeMap;

use sluice_base::sys::process::stop;
use sluice_runtime::disk::location::Location;

use super::stored::Stored;
use super::{ExportError, Exported, Replace, Report, Settings, gaps, interrupted};
use crate::meta_stream::chain::Link;
use crate::meta_stream::copies::PoorerCopy;
use crate::meta_stream::header;
use crate::meta_stream::passphrase::PassphraseCheck;
use crate::ranges::Ranges;
use crate::transfer::at_once;
use crate::transfer::galexie::{self, Batch, Layout, MANIFEST, Manifest};
use crate::transfer::listing::{self, Ends, Fault, Listing, batches};

/// Most objects whose ends are remembered. A follower then reads no object for a new ledger.
const KNOWN_MAX: usize = 1024;

/// Which objects are compared with the stored ledgers of the same numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Compare {
    All,
    /// The last of each range. Its hash covers the headers before it.
    Last,
}

/// The ledgers of an object that is not written yet.
struct NewObject {
    batch: Batch,
    ends: Ends,
    metas: Vec<Vec<u8>>,
}

/// A data lake that fits an export.
pub(super) struct Lake<'a> {
    place: &'a Location,
    manifest: &'a Manifest,
    settings: &'a Settings,
    layout: Layout,
    listing: Listing,
    has_manifest: bool,
    passphrase: PassphraseCheck,
    known: BTreeMap<Batch, Ends>,
    exported: Exported,
    poorer: PoorerCopy,
}

/// Exports the stored ledgers from `first` to `last`.
pub(super) fn export(
    stored: &mut Stored<'_>,
    place: &Location,
    (first, last): (u32, u32),
    manifest: &Manifest,
    settings: &Settings,
    progress: impl FnMut(u32, u64),
) -> Result<Report, ExportError> {
    let layout = manifest.layout();
    layout.check()?;
    stored.check_network(&manifest.network_passphrase)?;
    let chosen = stored.ranges().within(first, last);
    let wanted = complete(layout, &Ranges::from_iter([(first, last)]));
    if let Some((sequence, _)) = chosen.bounds()
        && let Some((bytes, link)) = stored.read(sequence)?
    {
        real(sequence, &bytes, link)?;
    }
    if wanted.is_empty() {
        let length = layout.ledgers_per_file;
        let text = format!("ledgers {first} to {last} fill no batch of {length}: export more, or with fewer a file");
        return Err(ExportError::Nothing(text));
    }
    let mut lake = Lake::open(place, manifest, settings, (first, last))?;
    lake.add(stored, &chosen, Compare::All, progress)?;
    let mut report = lake.report(stored, &wanted);
    report.exported.left_out = chosen.minus(&wanted).count();
    Ok(report)
}

/// The ledgers that fill batches.
pub(super) fn complete(layout: Layout, ledgers: &Ranges) -> Ranges {
    let inner = |(first, last): (u32, u32)| {
        let (lowest, highest) = (layout.batch(first), layout.batch(last));
        let first = if lowest.begins() >= first { lowest.begins() } else { lowest.last.checked_add(1)? };
        Some((first, if highest.last == last { last } else { highest.first.checked_sub(1)? }))
    };
    ledgers.iter().filter_map(inner).collect()
}

impl<'a> Lake<'a> {
    /// Checks the manifest, and lists the keys around a range of ledgers. The layout must be valid. Writes nothing.
    pub(super) fn open(
        place: &'a Location,
        manifest: &'a Manifest,
        settings: &'a Settings,
        range: (u32, u32),
    ) -> Result<Lake<'a>, ExportError> {
        let mut lake = Lake {
            place,
            manifest,
            settings,
            layout: manifest.layout(),
            listing: Listing::default(),
            has_manifest: false,
            passphrase: PassphraseCheck::new(&manifest.network_passphrase),
            known: BTreeMap::new(),
            exported: Exported::default(),
            poorer: PoorerCopy::new(),
        };
        let elsewhere = lake.check_manifest()?;
        lake.list(range)?;
        if let Some(path) = elsewhere.filter(|path| !path.trim_matches('/').is_empty() && lake.held().is_empty()) {
            let what = format!("its ledgers are in {path}");
            return Err(ExportError::Manifest { name: place.name(MANIFEST), what });
        }
        Ok(lake)
    }

    /// Lists the keys around a range of ledgers again.
    pub(super) fn list(&mut self, range: (u32, u32)) -> Result<(), ExportError> {
        self.listing = Listing::read(self.place, Some(self.layout), range)?;
        match self.listing.misfits.first() {
            Some((key, why)) => Err(ExportError::Misfit { name: self.place.name(key), why: why.clone() }),
            None => Ok(()),
        }
    }

    /// The ledgers of the listed and the written objects.
    pub(super) fn held(&self) -> &Ranges {
        &self.listing.held
    }

    /// The result of an export of the `wanted` ledgers.
    pub(super) fn report(&self, stored: &mut Stored<'_>, wanted: &Ranges) -> Report {
        let there = wanted.minus(&wanted.minus(self.held()));
        let (first, last) = there.bounds().unwrap_or_default();
        let present = there.count().saturating_sub(self.exported.ledgers);
        let exported = Exported { first, last, ..self.exported };
        Report { exported, present, gaps: gaps(self.held(), wanted), damage: stored.take_damage(self.held()) }
    }

    /// Checks the lake's manifest, if it has one. Returns the directory of the ledgers, if it names one.
    fn check_manifest(&mut self) -> Result<Option<String>, ExportError> {
        let Some(there) = self.place.get(MANIFEST)? else { return Ok(None) };
        self.has_manifest = true;
        let same = match Manifest::parse(&there) {
            Ok(there) if there.network_passphrase != self.manifest.network_passphrase => {
                Err(format!("of network \"{}\"", there.network_passphrase))
            }
            Ok(there) if there.layout() != self.layout => {
                let Layout { ledgers_per_file, files_per_partition } = there.layout();
                Err(format!("of {ledgers_per_file} ledgers a file, {files_per_partition} files a partition"))
            }
            there => there.map(|there| there.ledgers_path),
        };
        same.map_err(|what| ExportError::Manifest { name: self.place.name(MANIFEST), what })
    }

    /// Writes the complete batches of the `chosen` ledgers. Nothing is written unless all of them fit the lake.
    pub(super) fn add(
        &mut self,
        stored: &mut Stored<'_>,
        chosen: &Ranges,
        compare: Compare,
        progress: impl FnMut(u32, u64),
    ) -> Result<(), ExportError> {
        let (layout, chosen) = (self.layout, complete(self.layout, chosen));
        let new = if self.settings.replace == Replace::Any { chosen.clone() } else { chosen.minus(self.held()) };
        let (shared, staying) = (chosen.minus(&new), self.held().minus(&new));
        let shared = match compare {
            Compare::All => shared,
            Compare::Last => shared.iter().map(|(_, last)| (layout.batch(last).begins(), last)).collect(),
        };
        self.judge(stored, batches(layout, &shared).map(|batch| (batch.last, batch)), None)?;
        let neighbours =
            new.iter().flat_map(|(first, last)| [(first, staying.below(first)), (last, staying.above(last))]);
        let neighbours = neighbours.filter_map(|(own, neighbour)| Some((own, layout.batch(neighbour?))));
        // No hash connects the two sides of a gap. So the network of these objects is checked too.
        let manifest = self.manifest;
        self.judge(stored, neighbours, Some(&manifest.network_passphrase))?;
        self.write(stored, &new, progress)
    }

    /// Judges stored ledgers, each against the nearer end of an object.
    fn judge(
        &mut self,
        stored: &mut Stored<'_>,
        pairs: impl Iterator<Item = (u32, Batch)>,
        passphrase: Option<&str>,
    ) -> Result<(), ExportError> {
        let mut pairs = pairs.peekable();
        while pairs.peek().is_some() {
            self.check_stop()?;
            let wave: Vec<(u32, Batch)> = pairs.by_ref().take(at_once::width(self.layout.ledgers_per_file)).collect();
            let found = at_once::run(wave.clone(), |(_, batch)| match self.known.get(&batch) {
                Some(ends) => Ok(*ends),
                None => self.inspect(batch, passphrase),
            })?;
            for ((sequence, batch), ends) in wave.into_iter().zip(found) {
                let ends = ends?;
                self.remember(batch, ends);
                if let Some(link) = stored.link(sequence)? {
                    self.fits(&link, batch, &ends)?;
                }
                if sequence == batch.last {
                    self.compare_events(stored, batch, &ends);
                }
            }
        }
        Ok(())
    }

    /// Warns if an object that stays has fewer events than the stored ledgers. Only a smaller object is read again for that.
    fn compare_events(&self, stored: &mut Stored<'_>, batch: Batch, ends: &Ends) {
        let sizes = (batch.begins()..=batch.last).filter_map(|sequence| Some(stored.reader.find(sequence)?.raw_bytes));
        if sizes.sum::<u64>() <= ends.bytes {
            return;
        }
        for (sequence, held) in self.held_copies(batch).unwrap_or_default() {
            if let Ok(new) = stored.reader.read(sequence) {
                self.poorer.stays(&self.name(batch), sequence, &held, new.bytes, "--force replaces it");
            }
        }
    }

    fn fits(&self, link: &Link, batch: Batch, ends: &Ends) -> Result<(), ExportError> {
        let known = if link.sequence < batch.first { &ends.first } else { &ends.last };
        link.after(known).map(drop).map_err(|other| ExportError::another(self.name(batch), other))
    }

    fn inspect(&self, batch: Batch, passphrase: Option<&str>) -> Result<Ends, ExportError> {
        let ends = listing::inspect(self.place, &self.listing.key(self.layout, batch), batch, passphrase)?;
        ends.map_err(|fault| match fault {
            Fault::Damaged(what) => ExportError::Damaged { name: self.name(batch), what, batch },
            Fault::Newer(why) => ExportError::Newer { name: self.name(batch), why },
            Fault::Network(why) => ExportError::Misfit { name: self.name(batch), why },
        })
    }

    /// The ledgers of an object, if it can be read and a warning is still to come.
    fn held_copies(&self, batch: Batch) -> Option<Vec<(u32, Vec<u8>)>> {
        if self.poorer.has_warned() {
            return None;
        }
        let object = self.place.get(&self.listing.key(self.layout, batch)).ok()??;
        let bytes = galexie::unpack(&object).ok()?;
        Some(galexie::split(&bytes).ok()?.into_iter().map(|(sequence, meta)| (sequence, meta.to_vec())).collect())
    }

    fn remember(&mut self, batch: Batch, ends: Ends) {
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert(batch, ends);
    }

    fn name(&self, batch: Batch) -> String {
        self.place.name(&self.listing.key(self.layout, batch))
    }

    fn check_stop(&self) -> Result<(), ExportError> {
        if stop::asked() { Err(interrupted(self.place, self.exported)) } else { Ok(()) }
    }

    /// Writes the batches of some ledgers, several at once. Those before an error of the stored ledgers are written too.
    fn write(
        &mut self,
        stored: &mut Stored<'_>,
        new: &Ranges,
        mut progress: impl FnMut(u32, u64),
    ) -> Result<(), ExportError> {
        let (mut batches, all) = (batches(self.layout, new).peekable(), new.count());
        while batches.peek().is_some() {
            self.check_stop()?;
            let mut wave = Vec::new();
            let read = batches.by_ref().take(at_once::width(self.layout.ledgers_per_file)).try_for_each(|batch| {
                wave.extend(self.read(stored, batch)?);
                (batch.begins()..=batch.last).for_each(|sequence| progress(sequence, all));
                Ok::<(), ExportError>(())
            });
            self.write_wave(&wave)?;
            read?;
        }
        Ok(())
    }

    /// The ledgers of a batch; `None` if one is damaged or deleted.
    fn read(&mut self, stored: &mut Stored<'_>, batch: Batch) -> Result<Option<NewObject>, ExportError> {
        let (mut metas, mut ends) = (Vec::new(), None::<Ends>);
        for sequence in batch.begins()..=batch.last {
            let Some((bytes, link)) = stored.read(sequence)? else { return Ok(None) };
            let link = real(sequence, &bytes, link)?;
            self.passphrase.check(sequence, &bytes)?;
            let sum = ends.map_or(0, |ends| ends.bytes) + bytes.len() as u64;
            ends = Some(Ends { first: ends.map_or(link, |ends| ends.first), last: link, bytes: sum });
            metas.push(bytes);
        }
        Ok(ends.map(|ends| NewObject { batch, ends, metas }))
    }

    fn write_wave(&mut self, wave: &[NewObject]) -> Result<(), ExportError> {
        if wave.is_empty() {
            return Ok(());
        }
        // Another export may write its manifest first.
        if !self.has_manifest && !self.place.create(MANIFEST, self.manifest.encode(), &[], false)? {
            self.check_manifest()?;
        }
        self.has_manifest = true;
        let written = at_once::run(wave.iter().collect(), |object| self.put(object))?;
        for (NewObject { batch, ends, .. }, is_written) in wave.iter().zip(written) {
            if is_written? {
                self.exported.count(batch.begins(), batch.last, ends.bytes);
            }
            self.listing.held.insert(batch.begins(), batch.last);
            self.remember(*batch, *ends);
        }
        let keys = wave.iter().map(|object| self.listing.key(self.layout, object.batch));
        Ok(self.place.sync_folders_of(keys)?)
    }

    /// Writes an object. False: another export has written the same ledgers meanwhile.
    fn put(&self, object: &NewObject) -> Result<bool, ExportError> {
        let NewObject { batch, ends, metas } = object;
        let (key, bytes) = (self.listing.key(self.layout, *batch), galexie::encode(batch.begins(), metas)?);
        if self.settings.replace == Replace::Any && self.held().contains(batch.last) {
            for (sequence, held) in self.held_copies(*batch).unwrap_or_default() {
                if let Some(new) = metas.get(sequence.wrapping_sub(batch.begins()) as usize) {
                    self.poorer.replaces(&self.name(*batch), sequence, &held, new);
                }
            }
        }
        if self.place.create(&key, bytes, &self.metadata(object), self.settings.replace == Replace::Any)? {
            return Ok(true);
        }
        self.fits(&ends.last, *batch, &self.inspect(*batch, None)?).map(|()| false)
    }

    /// The metadata of an object in a bucket (SEP-54).
    fn metadata(&self, NewObject { ends, metas, .. }: &NewObject) -> Vec<(&'static str, String)> {
        let protocol = metas.last().and_then(|meta| protocol_of(meta, &ends.last));
        vec![
            ("start-ledger", ends.first.sequence.to_string()),
            ("end-ledger", ends.last.sequence.to_string()),
            ("start-ledger-close-time", ends.first.close_time.to_string()),
            ("end-ledger-close-time", ends.last.close_time.to_string()),
            ("protocol-version", protocol.expect("a real ledger has a header").to_string()),
            ("core-version", self.settings.core_version.clone().unwrap_or_else(|| "unknown".into())),
            ("network-passphrase", self.manifest.network_passphrase.clone()),
            ("compression-type", "zstd".into()),
            ("version", concat!("sluice ", env!("CARGO_PKG_VERSION")).into()),
        ]
    }
}

/// The protocol of a ledger: the first field of its header, which follows the header's hash.
fn protocol_of(meta: &[u8], link: &Link) -> Option<u32> {
    let hash_at = meta.windows(link.hash.len()).position(|bytes| bytes == link.hash)?;
    Some(u32::from_be_bytes(*meta.get(hash_at + link.hash.len()..)?.first_chunk()?))
}

/// The link of a ledger that a batch can have.
fn real(sequence: u32, bytes: &[u8], link: Option<Link>) -> Result<Link, ExportError> {
    let what = match link {
        Some(link) if bytes.len().is_multiple_of(4) => return Ok(link),
        Some(_) => "its length is not a multiple of four".into(),
        None => match header::read(bytes) {
            Err(error) => error.to_string(),
            Ok(None) => "it ends inside its header".into(),
            Ok(Some(header)) if header.sequence != sequence => format!("it is ledger {}", header.sequence),
            Ok(Some(_)) => "its header does not have the hash that it states".into(),
        },
    };
    Err(ExportError::NoMeta { sequence, what })
}
