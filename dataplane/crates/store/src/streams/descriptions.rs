//! The descriptions of users' own protocols that this process has found in stores. No I/O.
//!
//! A name means the description of `--protocol` or of the configuration, or else the newest one of the first store.
//! A correction can change the form of the keys. So the other descriptions of a name still read the keys that this one cannot.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use sluice_base::wire::framing::known;
use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::Protocol;
use sluice_runtime::config::capture::protocols;
use xxhash_rust::xxh3::xxh3_64;

/// Further ones count as unknown. A process can have 250 plans, and the built-in and the configured ones must still fit.
const FOUND_MAX: usize = 180;

/// In the order in which they apply. One that fails the check has no protocol.
static FOUND: Mutex<Vec<(Description, Option<Protocol>)>> = Mutex::new(Vec::new());

/// See [`keep_stored_order`].
static KEEPS_ORDER: AtomicBool = AtomicBool::new(false);

fn found() -> MutexGuard<'static, Vec<(Description, Option<Protocol>)>> {
    FOUND.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A `[[protocol]]` as a store keeps it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    pub(crate) name: String,
    pub(crate) toml: String,
    /// The hash of `toml`. A text that was cut can still be valid TOML.
    pub(crate) id: u64,
    /// When a user gave it to a writer, UTC ns.
    pub(crate) since_ns: i64,
}

impl Description {
    /// `None` for a built-in protocol. One from a store keeps its text and its age.
    pub(crate) fn of(protocol: Protocol, now_ns: i64) -> Option<Description> {
        let form = protocols::own_form(protocol)?;
        let stored = || found().iter().find(|(_, own)| *own == Some(protocol)).map(|(stored, _)| stored.clone());

        (!becomes_newest(protocol)).then(stored).flatten().or_else(|| {
            let toml = protocols::to_toml(form);
            Some(Description { name: form.name.clone(), id: xxh3_64(toml.as_bytes()), toml, since_ns: now_ns })
        })
    }

    fn check(&self) -> Option<Protocol> {
        let is_sound = self.id == xxh3_64(self.toml.as_bytes()) && protocols::about_name(&self.name).is_none();
        let form = protocols::from_toml(&self.toml).filter(|form| is_sound && form.name == self.name)?;
        Plan::new(&form).and_then(known::without_name).ok()
    }

    /// Whether [`adopt`] would take it.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new_in(&found())
    }

    fn is_new_in(&self, found: &[(Description, Option<Protocol>)]) -> bool {
        found.len() < FOUND_MAX && found.iter().all(|(other, _)| (other.id, &other.toml) != (self.id, &self.toml))
    }
}

/// Whether a store takes it as the newest description of its name: `--protocol` or the configuration has given it.
pub(crate) fn becomes_newest(protocol: Protocol) -> bool {
    known::named(protocol.name()) == Some(protocol) && !KEEPS_ORDER.load(Ordering::Relaxed)
}

/// From now on, this process does not change what a name means in a store. The repair of an old day needs that day's description.
pub fn keep_stored_order() {
    KEEPS_ORDER.store(true, Ordering::Relaxed);
}

/// Whether a store has another description with the name of this protocol.
pub fn has_other(protocol: Protocol) -> bool {
    let Some(form) = protocols::own_form(protocol) else { return false };
    let toml = protocols::to_toml(form);
    found().iter().any(|(stored, _)| stored.name == form.name && stored.toml != toml)
}

/// Makes all descriptions of one store known. Returns a warning for each name that has another meaning in this process.
pub fn adopt(mut all: Vec<Description>) -> Vec<String> {
    all.sort_by_key(|description| Reverse(description.since_ns));
    let mut found = found();
    for description in &all {
        if description.is_new_in(&found) {
            found.push((description.clone(), description.check()));
        }
    }
    drop(found);

    all.sort_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|older, newest| older.name == newest.name);
    all.retain(|newest| {
        known::named(&newest.name).is_none() && with_id(&newest.name, newest.id) != named(&newest.name)
    });
    let warning = |newest: &Description| {
        format!(
            "the stored description of {:?} differs from the one that this process read first, and still uses",
            newest.name
        )
    };
    all.iter().map(warning).collect()
}

/// The first result that `read` gives for a protocol with this name.
pub(super) fn find_map<T>(name: &str, read: impl Fn(Protocol) -> Option<T>) -> Option<T> {
    let given = known::named(name).or_else(|| protocols::find(name));
    given.and_then(&read).or_else(|| {
        let found = found();
        let stored = found.iter().filter(|(stored, _)| stored.name == name).map(|(_, protocol)| *protocol);
        // An older description must not stand in for one that fails the check: it was replaced for a reason.
        given.or(stored.clone().next()?)?;
        stored.flatten().find_map(read)
    })
}

/// The protocol that a name means in this process.
pub fn named(name: &str) -> Option<Protocol> {
    find_map(name, Some)
}

/// A certain description of a name. The id 0 means the built-in protocol.
pub(crate) fn with_id(name: &str, id: u64) -> Option<Protocol> {
    if id == 0 {
        return known::named(name).or_else(|| protocols::find(name));
    }
    found().iter().filter(|(stored, _)| stored.id == id && stored.name == name).find_map(|(_, protocol)| *protocol)
}
