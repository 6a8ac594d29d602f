//! Reads a relay's token for each connection, on a thread: a core must not wait for a disk.

use std::path::PathBuf;
use std::time::Duration;

use sluice_runtime::disk::threads::DiskThreads;

use crate::client::token;

pub(super) struct TokenFile {
    path: PathBuf,
    thread: DiskThreads<Option<String>>,
}

impl TokenFile {
    pub(super) fn new(path: PathBuf) -> Result<TokenFile, String> {
        let thread =
            DiskThreads::start("sluice-token", 1).map_err(|error| format!("no thread for the token: {error}"))?;
        Ok(TokenFile { path, thread })
    }

    /// Begins to read the file.
    pub(super) fn ask(&mut self) {
        let path = self.path.clone();
        self.thread.run(move || token::read_again(&path));
    }

    /// Takes the token if it has come. Returns whether the file is still being read.
    pub(super) fn is_pending(&mut self, authorization: &mut Option<String>) -> bool {
        let file = self.path.display();
        match self.thread.next(Duration::ZERO) {
            Some(None) => {
                sluice_base::log::warn!(%file, "upstream_token_file has no readable token: the old one stays in use")
            }
            Some(token) if token != *authorization => {
                sluice_base::log::info!(%file, "upstream_token_file has a new token");
                *authorization = token;
            }
            _ => {}
        }
        self.thread.unfinished() > 0
    }
}
