//! A ledger node's log, and its failure: the health shows it until the node gives a new ledger.
//!
//! Never does: judge a node by its silence at the start. A first catch-up can take hours.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use sluice_base::sync::latest::Latest;
use sluice_base::units::NANOS_PER_SECOND;

use self::log_parser::Failure;
use crate::meta_stream::chain::{Hash, Link};

pub(crate) mod archives;
pub mod log_parser;
pub(crate) mod marks;
pub(crate) mod output;

/// A node's last ledger can be stored just after its failure.
const LATE_LEDGER_NS: i64 = NANOS_PER_SECOND;

/// The last ledger of a directory.
#[derive(Clone, Copy)]
pub(crate) struct LastStored {
    pub hash: Hash,
    /// Since the Unix epoch.
    pub stored_ns: i64,
}

type LastLedger = Box<dyn Fn() -> Option<Link> + Send + Sync>;

/// The last failure of a server's node. Clones share it.
#[derive(Clone)]
pub(crate) struct NodeHealth(Arc<Shared>);

struct Shared {
    /// The directory of the segments.
    directory: PathBuf,
    restarts: bool,
    failure: Latest<Option<Failure>>,
    /// Spares each ledger the lock of `failure`. It is set after a failure and cleared before its end, so it hides none.
    may_have_failed: AtomicBool,
    saving: Mutex<()>,
    hash_since_reset: Option<Hash>,
    last_ledger: OnceLock<LastLedger>,
}

impl NodeHealth {
    /// Begins with the failure that an earlier process has left in `directory`. Blocks.
    ///
    /// Version 0.3.0 stores ledgers, but deletes no file about the node. So these files are compared with the `last` ledger.
    pub fn load(directory: &Path, restarts: bool, last: impl Fn() -> Option<LastStored>) -> NodeHealth {
        let stored_after = |time_ns: i64| last().filter(|last| last.stored_ns > time_ns);
        let saved = marks::load_failure(directory);
        let may_have_failed = AtomicBool::new(saved.is_some());
        let current = saved.filter(|(_, saved_ns)| stored_after(saved_ns.saturating_add(LATE_LEDGER_NS)).is_none());
        let since_reset = marks::written_ns(&directory.join(marks::RESET)).and_then(stored_after);
        NodeHealth(Arc::new(Shared {
            directory: directory.into(),
            restarts,
            may_have_failed,
            failure: Latest::new(current.map(|(failure, _)| failure)),
            saving: Mutex::default(),
            hash_since_reset: since_reset.map(|last| last.hash),
            last_ledger: OnceLock::new(),
        }))
    }

    /// The hash of the last ledger at the start, if it was stored after the request for a rebuild. A node at that hash needs none.
    pub fn hash_since_reset(&self) -> Option<Hash> {
        self.0.hash_since_reset
    }

    /// `last` gives the server's last real ledger from now on.
    pub fn watch_ledgers(&self, last: impl Fn() -> Option<Link> + Send + Sync + 'static) {
        let _ = self.0.last_ledger.set(Box::new(last));
    }

    fn last_ledger(&self) -> Option<Link> {
        self.0.last_ledger.get()?()
    }

    pub fn directory(&self) -> &Path {
        &self.0.directory
    }

    /// Whether a failed node is started again.
    pub fn restarts(&self) -> bool {
        self.0.restarts
    }

    pub fn failure(&self) -> Option<Failure> {
        self.0.failure.clone().look().as_ref().clone()
    }

    pub fn fail(&self, failure: Failure) {
        self.0.failure.set(Some(failure));
        self.0.may_have_failed.store(true, Ordering::SeqCst);
    }

    /// The node has given a new ledger. Returns whether that ends a failure.
    pub fn recover(&self) -> bool {
        let had_failed = self.0.may_have_failed.load(Ordering::SeqCst);
        if had_failed {
            self.0.may_have_failed.store(false, Ordering::SeqCst);
            self.0.failure.set(None);
        }
        had_failed
    }

    /// Leaves the present state for the next process. Blocks.
    pub fn save(&self) {
        let _one_at_a_time = self.0.saving.lock().unwrap_or_else(PoisonError::into_inner);
        let failure = self.failure();
        if failure.as_ref().is_none_or(|failure| !failure.cause.shows_at_each_start())
            && let Err(error) = marks::save_failure(self.directory(), failure.as_ref())
        {
            sluice_base::log::warn!("{}: the node's state is not saved: {error}", self.directory().display());
        }
    }
}
