//! Installs SeaweedFS below the target folder: the S3 server for the tests of a data lake and of tables. Debian has no package of it.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell;

/// The program of the server, if it is installed.
pub fn server() -> Option<PathBuf> {
    Some(shell::target_folder().join("s3/bin/weed")).filter(|own| own.is_file()).or_else(|| shell::find("weed"))
}

/// The command that installs packages of conda-forge into a new folder. The caller adds their names.
pub fn conda(folder: &Path) -> Command {
    let mut create = shell::command("micromamba");
    create
        .args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"])
        .arg(folder);
    create
}

/// Installs it from conda-forge if it is missing.
pub fn ensure() {
    let folder = shell::target_folder().join("s3");
    if server().is_some() {
        return;
    }
    if shell::find("micromamba").is_none() {
        return println!(
            "setup: continuing without SeaweedFS, which needs micromamba. Skipped: the test of a data lake on S3"
        );
    }
    println!("setup: installing SeaweedFS for the test of a data lake on S3 with micromamba");
    // An interrupted installation leaves a folder that micromamba refuses.
    let installed = shell::remove_folder(&folder).and_then(|()| shell::run(conda(&folder).arg("seaweedfs")));
    if let Err(reason) = installed {
        println!("setup: continuing without SeaweedFS. Skipped: the test of a data lake on S3: {reason}");
    }
}
