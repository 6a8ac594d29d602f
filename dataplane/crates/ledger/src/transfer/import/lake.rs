//! The objects of a data lake, in order.

use std::collections::BTreeMap;

use sluice_base::wire::ledger::SEQUENCE_MAX;
use sluice_runtime::disk::location::Location;

use super::super::galexie::{self, Batch, Layout};
use super::super::listing::Listing;
use super::known::Ledgers;
use super::{ImportError, Importer, gotten};

/// How many objects are fetched ahead.
pub(super) const AHEAD: usize = 16;

/// Imports the needed batches by their keys. False: only a complete listing shows where they begin. After the latest stored ledger, a missing
/// batch is an error if the lake has a later one, else it is the end.
pub(super) fn from_known_keys<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    place: &Location,
    layout: Layout,
) -> Result<bool, ImportError> {
    let after = |batch: Batch| batch.last.checked_add(1).filter(|&next| next <= SEQUENCE_MAX);
    let end = intake.settings.end.unwrap_or(SEQUENCE_MAX);
    let batches = |from: Batch| {
        let all = std::iter::successors(Some(from), move |&batch| Some(layout.batch(after(batch)?)));
        all.take_while(move |batch| batch.first <= end)
    };
    // An old data lake may have two suffixes. Try that of the last object first.
    let keys = |batch: Batch, older: bool| {
        let key = layout.key(batch);
        let mut keys = [key.clone(), galexie::older_key(&key)];
        keys.rotate_left(usize::from(older));
        keys
    };
    let get = |batch: Batch, older: &mut bool| -> Result<Option<(String, Vec<u8>)>, ImportError> {
        for (at, key) in keys(batch, *older).into_iter().enumerate() {
            if let Some(object) = place.get(&key)? {
                *older ^= at == 1;
                return Ok(Some((key, object)));
            }
        }
        Ok(None)
    };
    let mut older = false;
    let (oldest, latest) = intake.known.bounds();
    if latest > 0 {
        let present = std::iter::successors(Some(layout.batch(oldest)), |&batch| Some(layout.batch(after(batch)?)));
        let present = present.take_while(|batch| batch.first <= latest);
        intake.known.compare(Some(layout.batch(latest)), present, |batch| match get(batch, &mut older)? {
            Some((key, object)) => unpacked(place.name(&key), &object),
            None => Ok((String::new(), Vec::new())),
        })?;
    }
    intake.check_upper_ends(|last| {
        let object = get(layout.batch(last), &mut older)?;
        object.map(|(key, object)| unpacked(place.name(&key), &object)).transpose()
    })?;
    for (first, last) in intake.older().clone().iter() {
        let needed = |from: Batch| batches(from).take_while(move |batch| batch.first <= last);
        for batch in needed(layout.batch(first)) {
            place
                .fetch_ahead(&needed(batch).take(AHEAD).map(|batch| keys(batch, older)[0].clone()).collect::<Vec<_>>());
            match get(batch, &mut older)? {
                Some((key, object)) => take_batch(intake, &place.name(&key), batch, &object)?,
                None if get(layout.batch(last), &mut older)?.is_some() => return Ok(false),
                None => break,
            }
        }
    }
    let Some(first) = intake.next().map(|next| layout.batch(next)) else { return Ok(false) };
    for batch in batches(first) {
        if intake.is_complete() {
            break;
        }
        let ahead = batches(batch).take(AHEAD).map(|batch| keys(batch, older)[0].clone());
        place.fetch_ahead(&ahead.collect::<Vec<_>>());
        let Some((key, object)) = get(batch, &mut older)? else {
            if batch == first {
                return Ok(false);
            }
            let listing = Listing::read(place, Some(layout), (batch.first, batch.last))?;
            // A lake that grows may have the batch by now.
            if let Some(found) = listing.held.above(batch.last).filter(|_| !listing.held.contains(batch.last)) {
                let name = place.name(&listing.key(layout, layout.batch(found)));
                return Err(ImportError::Gap { name, next: batch.first, found });
            }
            break;
        };
        take_batch(intake, &place.name(&key), batch, &object)?;
    }
    Ok(true)
}

pub(super) fn from_batches<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    place: &Location,
    batches: BTreeMap<Batch, String>,
) -> Result<(), ImportError> {
    let (oldest, latest) = intake.known.bounds();
    let present = || batches.iter().filter(|(batch, _)| latest > 0 && batch.last >= oldest && batch.first <= latest);
    intake
        .known
        .compare(present().next_back(), present(), |(_, key)| unpacked(place.name(key), &gotten(place, key)?))?;
    intake.check_upper_ends(|last| {
        let object = batches.iter().find(|(batch, _)| (batch.first..=batch.last).contains(&last));
        object.map(|(_, key)| unpacked(place.name(key), &gotten(place, key)?)).transpose()
    })?;
    let wanted: Vec<(&Batch, &String)> =
        batches.iter().filter(|(batch, _)| intake.needs(batch.first, batch.last)).collect();
    if let (true, Some(first)) = (wanted.is_empty(), batches.keys().next()) {
        intake.ends_before(first.begins());
    }
    for (at, (batch, key)) in wanted.iter().enumerate() {
        place.fetch_ahead(&wanted[at..].iter().take(AHEAD).map(|(_, key)| key.to_string()).collect::<Vec<_>>());
        take_batch(intake, &place.name(key), **batch, &gotten(place, key)?)?;
    }
    Ok(())
}

fn take_batch<T: FnMut(u32, u64)>(
    intake: &mut Importer<'_, T>,
    name: &str,
    batch: Batch,
    object: &[u8],
) -> Result<(), ImportError> {
    let bad = |what: String| ImportError::Object { name: name.into(), what };
    let bytes = galexie::unpack(object).map_err(|error| bad(error.to_string()))?;
    let ledgers = galexie::split(&bytes).map_err(|error| bad(error.to_string()))?;
    let (first, last) = (ledgers[0].0, ledgers[ledgers.len() - 1].0);
    if first < batch.first || last > batch.last {
        return Err(bad(format!("it has ledgers {first} to {last}, not those of its name")));
    }
    for (sequence, bytes) in ledgers {
        if intake.ends_before(sequence) {
            break;
        }
        intake.take(name, sequence, bytes)?;
    }
    Ok(())
}

/// The ledgers of an object, for a comparison.
fn unpacked(name: String, object: &[u8]) -> Result<Ledgers, ImportError> {
    let bad = |what: String| ImportError::Object { name: name.clone(), what };
    let bytes = galexie::unpack(object).map_err(|error| bad(error.to_string()))?;
    let ledgers = galexie::split(&bytes).map_err(|error| bad(error.to_string()))?;
    let ledgers = ledgers.into_iter().map(|(sequence, bytes)| (sequence, bytes.to_vec())).collect();
    Ok((name, ledgers))
}
