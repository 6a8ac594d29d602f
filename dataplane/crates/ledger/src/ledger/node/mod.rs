//! A ledger node's log, and its failure: the health shows it until the node gives a new ledger.
//!
//! Never does: judge a node by its silence at the start. A first catch-up can take hours.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use self::log_parser::Failure;
use crate::sync::latest::Latest;

pub(crate) mod archives;
pub mod log_parser;
pub(crate) mod marks;
pub(crate) mod output;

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
}

impl NodeHealth {
    /// Begins with the failure that an earlier process has left in `directory`. Blocks.
    pub fn load(directory: &Path, restarts: bool) -> NodeHealth {
        let failure = marks::load_failure(directory);
        NodeHealth(Arc::new(Shared {
            directory: directory.into(),
            restarts,
            may_have_failed: AtomicBool::new(failure.is_some()),
            failure: Latest::new(failure),
            saving: Mutex::default(),
        }))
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
            crate::log::warn!("{}: the node's state is not saved: {error}", self.directory().display());
        }
    }
}
