//! Chooses the user to which `sudo sluice run` changes. Root gives up its privileges, so it cannot write every store.

use std::os::unix::fs::MetadataExt;

use sluice_base::sys::process::privilege;
use sluice_runtime::config::Config;

use crate::appliance::directories::{self, SERVICE_USER};

/// The user of the service, so that the service can continue the store. In another user's directory, that user if root would fail.
pub fn choose(config: &Config) -> Option<String> {
    let can_write = |name: &str| {
        privilege::identity(name, None).is_ok_and(|user| directories::look(config, Some(&user)).denied.is_empty())
    };
    let nearest = config.stores.first()?.path.ancestors().find_map(|directory| directory.metadata().ok())?;
    let owner = privilege::user_name(nearest.uid());

    if nearest.uid() == 0 || owner == SERVICE_USER {
        return can_write(SERVICE_USER).then(|| SERVICE_USER.into());
    }
    (!can_write("root") && can_write(&owner)).then_some(owner)
}
