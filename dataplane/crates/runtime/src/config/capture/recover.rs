//! `[feed.recover]`: the server for messages that all sides of a feed have lost.

use serde::{Deserialize, Serialize};

/// `[feed.recover]`: the request server of a MoldUDP64 feed.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Recover {
    /// Host and port of the server: the exchange's, or that of `sluice feed answer` on another capture host.
    pub server: String,
}
