//! What the caller of a merge reads, and how far it has come.

use crate::{Reader, Select};

/// The parts of a store. They must keep their segments while a merge uses them.
pub trait Parts {
    fn readers(&mut self) -> Vec<&mut Reader>;
}

pub struct Scope {
    pub parts: Vec<PartScope>,
    /// A run that has not begun needs no block that ends before this capture time, unless it has a later gap.
    pub since_ns: i64,
    /// Each run gets its beginning, its gaps and its end in their places among its messages, as in a ring.
    /// Otherwise each such record comes once as it is stored, and a gap after its fills.
    pub is_for_ring: bool,
}

pub struct PartScope {
    /// The usual reading has the records that any of these selects.
    pub selects: Vec<Select>,
    /// It continues at this arrival index.
    pub arrival: u64,
}

/// How far the caller of a merge has come in a stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The merge leaves its records alone.
    Unwanted,
    /// The caller has had nothing of it, and wants no number below this one.
    From(u64),
    /// It continues at this number.
    Open(u64),
    /// The same, after a record of its end.
    Ended(u64),
}
