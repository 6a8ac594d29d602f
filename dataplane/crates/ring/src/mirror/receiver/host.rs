//! The interface to the local ring's file.

use sluice_base::wire::ring::Geometry;

use crate::mirror::MirrorRing;

/// The state of an existing local ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResumePoint {
    /// The next sequence.
    pub next: u64,
    /// The source's incarnation in its header; 0 is none.
    pub incarnation: u64,
    /// Its layout (its flags are a mirror's, not the source's).
    pub geometry: Geometry,
}

/// How to open the local ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// Continue the file that [`MirrorHost::resume_point`] described.
    Adopt,
    /// The same, only to end it. This fails if a new file for the given incarnation may not replace it.
    End {
        /// The file's ring has ended at this source, whichever way the copy took.
        is_of_source: bool,
    },
    /// Create a new file.
    Fresh,
}

/// The local ring could not be opened; the host has logged why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the local ring could not be opened")]
pub struct OpenFailed;

/// The interface to the local ring's file.
pub trait MirrorHost {
    /// The local ring.
    type Ring: MirrorRing;

    /// The state of the file, if it can be continued. Called while no ring is open.
    fn resume_point(&mut self) -> Option<ResumePoint>;

    /// Opens the local ring, with all its memory allocated. `first` is the first sequence to write, `incarnation` the
    /// source's (0: none). Unless the mode is [`OpenMode::Fresh`], the file stays as it is, and `first` is its next sequence.
    ///
    /// # Errors
    /// It cannot be opened. The session ends, and the next one tries again.
    fn open(
        &mut self,
        geometry: &Geometry,
        first: u64,
        incarnation: u64,
        mode: OpenMode,
    ) -> Result<Self::Ring, OpenFailed>;
}
