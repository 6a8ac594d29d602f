//! Installs the npm packages for the test of the status page (`dataplane/tests/page/package.json`) below the target folder.

use crate::{shell, tools};

/// Installs the packages if they are missing or have changed.
pub fn ensure() {
    if shell::find("npm").is_none() {
        return;
    }
    if let Err(reason) = install() {
        println!(
            "setup: continuing without the packages for the test of the status page, which will be skipped: {reason}"
        );
    }
}

fn install() -> Result<(), String> {
    let folder = shell::target_folder().join("page");
    let manifest = shell::read(&shell::root().join("dataplane/tests/page/package.json"))?;
    let lock = shell::read(&shell::root().join("dataplane/tests/page/package-lock.json"))?;
    tools::make_once(&folder, &format!("{manifest}{lock}"), || {
        shell::write(&folder.join("package.json"), &manifest)?;
        shell::write(&folder.join("package-lock.json"), &lock)?;
        println!("setup: installing the packages for the test of the status page with npm");
        let mut npm = shell::command("npm");
        // Runs no scripts of the packages, and downloads no browser: the test uses Debian's.
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--engine-strict", "--loglevel=error"])
            .current_dir(&folder);
        shell::run(&mut npm)
    })
}
