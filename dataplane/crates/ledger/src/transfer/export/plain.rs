//! Exports ledgers as they are: each to a file of its own, or all to one stream.

use std::io::Write;

use sluice_base::sys::process::stop;
use sluice_runtime::disk::location::Location;

use super::stored::Stored;
use super::{ExportError, Exported, Replace, Report, gaps, interrupted};
use crate::client::files;
use crate::meta_stream;
use crate::meta_stream::chain::Link;
use crate::meta_stream::copies::{self, Copies, PoorerCopy};
use crate::ranges::Ranges;
use crate::transfer::at_once;
use crate::transfer::galexie::{self, MANIFEST};

/// Writes a meta stream. It has no gap, because its reader may not notice one.
pub(super) fn stream(
    stored: &mut Stored<'_>,
    (first, last): (u32, u32),
    out: &mut impl Write,
    mut progress: impl FnMut(u32, u64),
) -> Result<(), ExportError> {
    if let Some(unreadable) = stored.unreadable(&Ranges::default()) {
        return Err(unreadable);
    }
    let gaps = stored.ranges().missing(first, last);
    if !gaps.is_empty() {
        return Err(ExportError::StreamWithGaps(gaps));
    }

    for sequence in first..=last {
        let Some((bytes, _)) = stored.read(sequence)? else {
            let deleted = ExportError::StreamWithGaps(stored.ranges().missing(sequence, last));
            return Err(stored.damage.take().map_or(deleted, ExportError::from));
        };
        out.write_all(&meta_stream::mark(bytes.len()))?;
        out.write_all(&bytes)?;
        progress(sequence, u64::from(last - first) + 1);
    }
    Ok(out.flush()?)
}

/// Writes `ledger-<sequence>.xdr` for each stored ledger.
pub(super) fn files(
    stored: &mut Stored<'_>,
    place: &Location,
    (first, last): (u32, u32),
    replace: Replace,
    mut progress: impl FnMut(u32, u64),
) -> Result<Report, ExportError> {
    let chosen = stored.ranges().within(first, last);
    let (names, folders) = place.list_folder("")?;
    let mut held: Ranges = names.iter().filter_map(|name| files::sequence_of(name)).map(|one| (one, one)).collect();
    if replace == Replace::Same {
        let partitions = folders.iter().map(|folder| format!("{folder}.xdr.zst"));
        if names.iter().cloned().chain(partitions).any(|name| name == MANIFEST || galexie::parse_key(&name).is_some()) {
            let what = "it is a data lake: export with --galexie, or to another location";
            return Err(ExportError::Nothing(format!("{}: {what}", place.name(""))));
        }
        check_neighbours(stored, place, &chosen, &held.minus(&chosen))?;
    }
    // A disk gains nothing from several writers.
    let width = if place.directory().is_some() { 1 } else { at_once::width(1) };
    let (mut exported, all) = (Exported::default(), chosen.count());
    let mut present = 0;
    let poorer = PoorerCopy::new();
    let mut sequences = chosen.sequences().peekable();
    while sequences.peek().is_some() {
        if stop::asked() {
            return Err(interrupted(place, exported));
        }
        let mut wave = Vec::new();
        for sequence in sequences.by_ref().take(width) {
            wave.extend(stored.read(sequence)?.map(|(bytes, _)| (sequence, bytes)));
        }
        for written in at_once::run(wave, |(sequence, bytes)| put(place, sequence, bytes, replace, &poorer))? {
            let (sequence, bytes) = written?;
            match bytes {
                Some(bytes) => exported.count(sequence, sequence, bytes),
                None => present += 1,
            }
            held.insert(sequence, sequence);
            progress(sequence, all);
        }
    }
    if exported.objects > 0 {
        place.sync()?;
    }

    // A file that the user has compressed is no gap.
    held.extend(names.iter().filter_map(|name| files::sequence_of_packed(name)).map(|one| (one, one)));
    let wanted = Ranges::from_iter([(first, last)]);
    Ok(Report { exported, present, gaps: gaps(&held, &wanted), damage: stored.take_damage(&held) })
}

/// Writes a ledger's file. Returns its sequence and its bytes; no bytes if another node's copy stays.
fn put(
    place: &Location,
    sequence: u32,
    bytes: Vec<u8>,
    replace: Replace,
    poorer: &PoorerCopy,
) -> Result<(u32, Option<u64>), ExportError> {
    let key = files::file_name(sequence);
    let name = place.name(&key);
    if replace == Replace::Any {
        // A file that cannot be read is replaced too.
        if let Ok(Some(there)) = place.get(&key) {
            poorer.replaces(&name, sequence, &there, &bytes);
        }
    } else if let Some(there) = place.get(&key)?.filter(|there| *there != bytes) {
        match copies::compare(sequence, &there, &bytes) {
            Copies::Same => {
                poorer.stays(&name, sequence, &there, &bytes, "--force replaces it");
                return Ok((sequence, None));
            }
            Copies::HeldIsDamaged => sluice_base::log::warn!("{name} is cut off or damaged: replacing it"),
            Copies::Other(_) => {
                let what = "already has another ledger with this sequence number";
                return Err(ExportError::Nothing(format!("{name} {what}: export to another location, or use --force")));
            }
        }
    }
    let length = bytes.len() as u64;
    place.put_beside(&key, bytes, replace == Replace::Any)?;
    Ok((sequence, Some(length)))
}

/// Judges the ends of each range against the nearest files that stay.
fn check_neighbours(
    stored: &mut Stored<'_>,
    place: &Location,
    chosen: &Ranges,
    others: &Ranges,
) -> Result<(), ExportError> {
    for (first, last) in chosen.iter() {
        for (own, neighbour) in [(first, others.below(first)), (last, others.above(last))] {
            let Some((neighbour, key)) = neighbour.map(|sequence| (sequence, files::file_name(sequence))) else {
                continue;
            };
            let known = place.get(&key)?.and_then(|bytes| Link::of(neighbour, &bytes));
            if let (Some(link), Some(known)) = (stored.link(own)?, known) {
                link.after(&known).map_err(|other| ExportError::another(place.name(&key), other))?;
            }
        }
    }
    Ok(())
}
