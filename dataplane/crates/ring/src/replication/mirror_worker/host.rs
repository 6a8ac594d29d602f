//! The local ring's file, for the receiver.

use std::fs;
use std::path::PathBuf;

use sluice_base::wire::ring::Geometry;

use crate::existing::ExistingRing;
use crate::feed::part_files::count_of;
use crate::mirror::receiver::{MirrorHost, OpenFailed, OpenMode, ResumePoint};
use crate::raw::{RawSettings, RawWriter};

pub(crate) struct Host {
    pub(crate) path: PathBuf,
    pub(crate) settings: RawSettings,
    /// The source's number in the ring's header.
    pub(crate) source: u32,
    /// Why the ring could not be opened last.
    pub(crate) failure: Option<String>,
    /// The reason was the file's content.
    pub(crate) refused: bool,
    /// A ring was opened: the file at the path is this mirror's own.
    pub(crate) begun: bool,
}

impl Host {
    /// Whether a new history may replace the file of an earlier process. If not, `failure` has the reason.
    fn may_replace(&mut self, incarnation: u64, is_of_source: bool) -> bool {
        self.refused = false;
        let Some(existing) = ExistingRing::at(&self.path).filter(|_| !self.begun) else { return true };
        if incarnation != 0 && existing.incarnation == incarnation {
            return true;
        }
        self.failure = existing.refusal(&self.path, self.source).filter(|_| !is_of_source);
        self.refused = self.failure.is_some();
        if let (false, Some((first, last))) = (self.refused, existing.records) {
            sluice_base::log::warn!(
                ring = %self.path.display(),
                first,
                last,
                "the source began a new history: the records of the one before it are replaced"
            );
        }
        !self.refused
    }

    /// Creates the directory of a feed's parts, which a reboot removes from `/dev/shm`.
    fn create_directory(&mut self) -> Result<(), OpenFailed> {
        let directory = self.path.parent().filter(|directory| !directory.as_os_str().is_empty());
        let Some(directory) = directory.filter(|_| count_of(&self.path).is_some()) else { return Ok(()) };

        match fs::create_dir(directory) {
            // The mirror of another part can be first.
            Err(error) if !directory.is_dir() => {
                self.failure = Some(format!("cannot create the directory {}: {error}", directory.display()));
                Err(OpenFailed)
            }
            _ => Ok(()),
        }
    }
}

impl MirrorHost for Host {
    type Ring = RawWriter;

    fn resume_point(&mut self) -> Option<ResumePoint> {
        let found = RawWriter::resume_point(&self.path)?;
        Some(ResumePoint { next: found.next, incarnation: found.incarnation, geometry: found.geometry })
    }

    fn open(
        &mut self,
        geometry: &Geometry,
        first: u64,
        incarnation: u64,
        mode: OpenMode,
    ) -> Result<RawWriter, OpenFailed> {
        if mode != OpenMode::Adopt && !self.may_replace(incarnation, mode == (OpenMode::End { is_of_source: true })) {
            return Err(OpenFailed);
        }
        let opened = match mode {
            OpenMode::Adopt | OpenMode::End { .. } => RawWriter::adopt(&self.path, geometry, &self.settings),
            OpenMode::Fresh => {
                self.create_directory()?;
                RawWriter::create(&self.path, geometry, first, incarnation, &self.settings).map(Some)
            }
        };
        let what = match opened {
            Ok(Some(mut ring)) => {
                ring.set_source(self.source);
                (self.begun, self.failure) = (true, None);
                return Ok(ring);
            }
            Ok(None) => format!("ring {}: it is no longer a copy of the source's ring", self.path.display()),
            Err(error) => error.to_string(),
        };
        // It is logged when the connection ends.
        self.failure = Some(what);
        Err(OpenFailed)
    }
}
