//! Checks that a ring has the records that its reader expects.

use std::path::Path;

use sluice_base::sync::slots;
use sluice_base::wire::ring::{DESCRIPTOR_BYTES, Geometry, Stride, padded, signature};

use crate::error::RingError;

/// The ring that a reader expects at its path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedRing {
    pub record_bytes: usize,
    pub blobs: bool,
    pub schema_sig: u64,
    pub type_name: &'static str,
}

impl ExpectedRing {
    pub fn of<T>(blobs: bool) -> ExpectedRing {
        ExpectedRing {
            record_bytes: size_of::<T>(),
            blobs,
            schema_sig: signature::<T>(),
            type_name: std::any::type_name::<T>(),
        }
    }

    /// Checks that a ring with this layout holds such records.
    pub(super) fn check(&self, path: &Path, geometry: &Geometry) -> Result<(), RingError> {
        let path = || path.to_path_buf();
        if geometry.has_arena() != self.blobs {
            return Err(RingError::Kind { path: path(), blobs: geometry.has_arena() });
        }
        let descriptor = if self.blobs { DESCRIPTOR_BYTES } else { 0 };
        let exact = slots::SEQUENCE_WORD_BYTES + padded(self.record_bytes) + descriptor;
        let line = exact.next_multiple_of(Stride::LINE_BYTES);
        // A ring of sluice with line stride has the record at the same place, and a descriptor at the end of the slot.
        // Only its signature tells it from a ring of larger records.
        if ![exact, if geometry.schema_sig != 0 { line } else { exact }].contains(&(geometry.element_size as usize)) {
            let (found, type_name) = (geometry.element_size, self.type_name);
            return Err(RingError::Element { path: path(), found, wanted: exact as u32, type_name });
        }
        if geometry.schema_sig != 0 && geometry.schema_sig != self.schema_sig {
            let (found, wanted) = (geometry.schema_sig, self.schema_sig);
            return Err(RingError::Schema { path: path(), found, wanted, type_name: self.type_name });
        }
        Ok(())
    }
}
