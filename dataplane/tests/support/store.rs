//! Verifies and prunes a store in this process, with the calls of the commands.

use std::path::Path;

use sluice::internal::store::StoreError;
use sluice::internal::store::prune::Plan;
use sluice::internal::store::read::verify::{Verification, Verified};
use sluice::internal::store::retention::{Removed, Retention};

pub fn verify(store: &Path) -> Result<Verified, StoreError> {
    Verification::open(store, None)?.run(1, &|_| true)
}

pub fn prune(store: &Path, retention: &Retention, utc_ns: i64) -> Result<Vec<Removed>, StoreError> {
    Plan::new(store, retention, utc_ns, true)?.delete(store, retention, utc_ns, |_| true)
}
