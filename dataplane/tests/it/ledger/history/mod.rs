//! The real program with a node that behaves like stellar-core, and real ledgers: no restart deletes a history, and no other
//! history joins it.

mod disk;
mod export;
mod failures;
mod gaps;
pub(super) mod kept;
mod node;
mod rebuilds;
mod restarts;
mod retention;
pub(super) mod site;
mod wrong_ledger;
