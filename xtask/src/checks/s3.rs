//! Installs SeaweedFS below the target folder: the S3 server for the tests of a data lake and of tables. Debian has no package of it.

use std::path::PathBuf;

use crate::{shell, tools};

/// The program of the server, if it is installed.
pub fn server() -> Option<PathBuf> {
    let own = shell::target_folder().join("s3/conda/bin/weed");
    shell::find("weed").or_else(|| own.is_file().then_some(own))
}

/// Installs it from conda-forge, unless the host has its own.
pub fn ensure() {
    if shell::find("weed").is_some() {
        return;
    }
    let folder = shell::target_folder().join("s3");
    let installed = tools::make_once(&folder, "", || {
        shell::find("micromamba").ok_or("its installation needs micromamba")?;
        println!("setup: installing SeaweedFS for the test of a data lake on S3 with micromamba");
        shell::run(tools::conda(&folder.join("conda")).arg("seaweedfs"))
    });
    if let Err(reason) = installed {
        println!("setup: continuing without SeaweedFS. Skipped: the test of a data lake on S3: {reason}");
    }
}
