//! The rule for two copies of a ledger. They are the same ledger if their headers have the same hash.
//!
//! Two nodes write the changes of a ledger in another order, and their events can differ. The copy that is there stays.

use std::sync::Once;

use super::chain::{Link, OtherHistory};
use super::contents;
use super::emitted::Emitted;

/// The result of [`compare`].
#[derive(Debug)]
pub(crate) enum Copies {
    Same,
    /// The same real ledger, but the held copy is cut off, or contradicts its header.
    HeldIsDamaged,
    /// Two ledgers. Generated ones have no hashes to name.
    Other(Option<Box<OtherHistory>>),
}

/// Compares the copy that is `held` with a complete `new` one.
pub(crate) fn compare(sequence: u32, held: &[u8], new: &[u8]) -> Copies {
    if held == new {
        return Copies::Same;
    }
    let Some(link) = Link::of(sequence, new) else { return Copies::Other(None) };
    if new.starts_with(held) {
        return Copies::HeldIsDamaged;
    }
    match Link::of(sequence, held).map(|held| link.after(&held).map_err(Box::new)) {
        None => Copies::Other(None),
        Some(Err(other)) => Copies::Other(Some(other)),
        Some(Ok(_)) if contents::is_damaged(sequence, held) => Copies::HeldIsDamaged,
        Some(Ok(_)) => Copies::Same,
    }
}

/// Warns once if a command chooses the copy with fewer events, or the one that it cannot decode.
pub(crate) struct PoorerCopy(Once);

#[cfg(feature = "ledger")]
impl PoorerCopy {
    pub const fn new() -> PoorerCopy {
        PoorerCopy(Once::new())
    }

    /// The `held` copy stays in `place`. `advice` names the way to get the `new` one there.
    pub fn stays(&self, place: &str, sequence: u32, held: &[u8], new: &[u8], advice: &str) {
        if let Some(lack) = self.lack(sequence, held, new) {
            self.warn(&format!("{place}: its copy of ledger {sequence} stays, but has {lack}; {advice}"));
        }
    }

    /// The `new` copy replaces the `held` one in `place`.
    pub fn replaces(&self, place: &str, sequence: u32, held: &[u8], new: &[u8]) {
        if let Some(lack) = self.lack(sequence, new, held) {
            self.warn(&format!("{place}: --force replaces ledger {sequence} with a copy that has {lack}"));
        }
    }

    pub fn has_warned(&self) -> bool {
        self.0.is_completed()
    }

    fn warn(&self, text: &str) {
        self.0.call_once(|| sluice_base::log::warn!("{text}; more ledgers can differ in this way"));
    }

    /// What is worse in the `chosen` copy, as a text.
    fn lack(&self, sequence: u32, chosen: &[u8], other: &[u8]) -> Option<String> {
        if self.has_warned() || chosen == other || Link::of(sequence, chosen)? != Link::of(sequence, other)? {
            return None;
        }
        let other = Emitted::of(sequence, other)?;
        let Some(chosen) = Emitted::of(sequence, chosen) else {
            return Some("a form that this build cannot check, unlike the other copy".into());
        };
        if chosen.events < other.events {
            let cause = if chosen.lacks_classic { " (no EMIT_CLASSIC_EVENTS)" } else { "" };
            return Some(format!("{} of the other copy's {} events{cause}", chosen.events, other.events));
        }
        (other.has_diagnostic && !chosen.has_diagnostic).then(|| "none of the other copy's diagnostic events".into())
    }
}
