//! Exports stored ledgers: one file for each, or the layout of a Galexie data lake.

use std::path::PathBuf;

use sluice_runtime::disk::location::{Location, LocationError};

use super::galexie::{Batch, LayoutError, Manifest};
use crate::archive::{ReadError, Reader};
use crate::meta_stream::chain::OtherHistory;
use crate::meta_stream::passphrase::WrongPassphrase;
use crate::ranges::Ranges;

#[cfg(feature = "cli")]
mod follow;
mod lake;
mod plain;
mod stored;

#[cfg(feature = "cli")]
pub use self::follow::follow;
use self::stored::Stored;

/// The form of an export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Form {
    /// `ledger-<sequence>.xdr` for each ledger.
    Plain,
    /// Batches and a manifest (SEP-54). Only complete batches are written.
    Galexie(Manifest),
}

/// Which ledgers to export. Both ends are inclusive, and without them it is all stored ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Selection {
    /// The first one.
    pub start: Option<u32>,
    /// The last one.
    pub end: Option<u32>,
}

/// Result of an export.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Exported {
    /// The first ledger; 0 without any.
    pub first: u32,
    /// The last one.
    pub last: u32,
    /// How many.
    pub ledgers: u64,
    /// Objects.
    pub objects: u64,
    /// Bytes of the ledgers.
    pub bytes: u64,
    /// Ledgers at both ends that fill no batch.
    pub left_out: u64,
}

impl Exported {
    /// Counts a written object.
    fn count(&mut self, first: u32, last: u32, bytes: u64) {
        self.first = if self.objects == 0 { first } else { self.first };
        self.last = last;
        self.ledgers += u64::from(last - first) + 1;
        self.objects += 1;
        self.bytes += bytes;
    }
}

/// Why an export ended early. The files that it has written are complete.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// A ledger cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The location cannot be written.
    #[error(transparent)]
    Place(#[from] LocationError),
    /// The layout is invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// Nothing to export.
    #[error("{0}")]
    Nothing(String),
    /// The location has another manifest.
    #[error("{name}: another manifest exists ({what}): export with its layout and network, or to another location")]
    Manifest {
        /// The manifest's name.
        name: String,
        /// The difference.
        what: String,
    },
    /// The stored ledgers are of another network.
    #[error(
        "the ledgers are of network {found}, but the passphrase \"{passphrase}\" is that of {asked}: give the correct one"
    )]
    Network {
        /// Of the ledgers, in hexadecimal.
        found: String,
        /// The passphrase.
        passphrase: String,
        /// Of the passphrase.
        asked: String,
    },
    /// A ledger is no LedgerCloseMeta: the layout is only for those.
    #[error("ledger {sequence} cannot be put into a batch: {what}; plain files can have any content")]
    NoMeta {
        /// The ledger.
        sequence: u32,
        /// The cause.
        what: String,
    },
    /// SIGINT or SIGTERM, where [`stop::listen`](sluice_base::sys::process::stop::listen) was called.
    #[error("interrupted{}", written(exported))]
    Interrupted {
        /// The ledgers that are exported already.
        exported: Exported,
    },
    /// No memory for zstd.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The ledgers show that the passphrase is of another network.
    #[error("{0}: give the correct passphrase")]
    Passphrase(#[from] WrongPassphrase),
    /// The stored ledgers are of two histories.
    #[error("the stored ledgers are not one chain: {0}: choose one part with --start and --end")]
    Broken(Box<OtherHistory>),
    /// The location has a ledger of another history.
    #[error("{name}: the stored {other}: {}", if other.has_common_parent() { ONE_WRONG_LEDGER } else { "export to another location" })]
    Another { name: String, other: Box<OtherHistory> },
    /// An object of the data lake does not fit the layout or the network.
    #[error("{name}: {why}: correct the data lake or the flags, or export to another location")]
    Misfit { name: String, why: String },
    /// An object of the data lake is damaged.
    #[error("{name}: {what}: replace it with --force --start {} --end {}", .batch.begins(), .batch.last)]
    Damaged { name: String, what: String, batch: Batch },
    /// An object of the data lake is of a newer protocol.
    #[error("{name}: {why}")]
    Newer { name: String, why: String },
    /// The selection has gaps.
    #[error("ledgers {0} are not stored, and a stream must not have a gap: choose one part with --start and --end")]
    StreamWithGaps(Ranges),
    /// A segment that is not served may have selected ledgers.
    #[error("{}: {what}: ledgers may be missing: restore that file or move it away, or name stored ledgers with --start and --end", .path.display())]
    Unreadable { path: PathBuf, what: String },
}

const ONE_WRONG_LEDGER: &str = "if you have taken that ledger back, move this file away, and export again";

impl ExportError {
    fn another(name: String, other: OtherHistory) -> ExportError {
        ExportError::Another { name, other: Box::new(other) }
    }
}

/// For the error's text: the files that are exported already.
fn written(exported: &Exported) -> String {
    match exported.ledgers {
        0 => " before a ledger was written".into(),
        _ => format!(": ledgers {} to {} are written", exported.first, exported.last),
    }
}

/// The handling of an existing file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replace {
    /// It replaces the file.
    Any,
    /// The file must be the same ledger. An object of a data lake stays as it is.
    Same,
}

/// How an export writes.
#[derive(Clone, Debug)]
pub struct Settings {
    pub replace: Replace,
    /// The version of the node that wrote the ledgers, for the metadata of objects.
    pub core_version: Option<String>,
}

/// The result of an export that has written all it could.
#[derive(Debug)]
pub struct Report {
    pub exported: Exported,
    /// Ledgers that the data lake had already.
    pub present: u64,
    /// Ledgers that the location lacks.
    pub gaps: Ranges,
    /// The first stored ledger that was damaged, or else a segment that cannot be read.
    pub damage: Option<ExportError>,
}

/// The ledgers that a destination lacks: the `wanted` ones, and all between those that it has. An earlier export may have left these.
fn gaps(held: &Ranges, wanted: &Ranges) -> Ranges {
    let mut gaps: Ranges = held.gaps().collect();
    gaps.extend(wanted.minus(held).iter());
    gaps
}

/// Exports all selected ledgers that are stored. `progress` gets the sequence of each written ledger, and the number of all.
pub fn export(
    reader: &mut Reader,
    place: &Location,
    selection: Selection,
    form: &Form,
    settings: &Settings,
    progress: impl FnMut(u32, u64),
) -> Result<Report, ExportError> {
    let mut stored = Stored::new(reader, selection);
    let range = stored.chosen()?;
    match form {
        Form::Plain => plain::files(&mut stored, place, range, settings.replace, progress),
        Form::Galexie(manifest) => lake::export(&mut stored, place, range, manifest, settings, progress),
    }
}

/// Writes ledgers in the format of a ledger node's meta stream.
pub fn stream(
    reader: &mut Reader,
    selection: Selection,
    out: &mut impl std::io::Write,
    progress: impl FnMut(u32, u64),
) -> Result<(), ExportError> {
    let mut stored = Stored::new(reader, selection);
    let range = stored.chosen()?;
    plain::stream(&mut stored, range, out, progress)
}

/// Makes the exported files durable.
fn interrupted(place: &Location, exported: Exported) -> ExportError {
    let synced = if exported.ledgers > 0 { place.sync() } else { Ok(()) };
    synced.map_or_else(ExportError::from, |()| ExportError::Interrupted { exported })
}
