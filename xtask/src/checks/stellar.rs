//! `cargo xtask stellar`: Stellar's SDKs for Python and JavaScript read a ledger server, and `ledger events` prints the expected events.

use std::path::{Path, PathBuf};

use super::s3;
use super::tally::Tally;
use crate::shell;

/// From conda-forge: the SDK needs a newer Node.js than Debian has.
const NODE: &str = "nodejs=22";
const NODE_PACKAGE: &str = "@stellar/stellar-sdk@17.2.0";
const PYTHON_PACKAGES: [&str; 2] = ["stellar-sdk==17.0.1", "zstandard==0.26.0"];

pub fn run() -> Result<(), String> {
    check(&install()?)
}

/// The step of `cargo xtask verify`. On a host that lacks something it counts as skipped.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    match install() {
        Ok(folder) => check(&folder).map(|()| tally.passed += 1),
        Err(reason) if shell::is_ci() => Err(format!("this test must run with CI=true: {reason}")),
        Err(reason) => {
            tally.skip("stellar", &reason);
            Ok(())
        }
    }
}

/// Installs the SDKs below the target folder, and returns their folder.
fn install() -> Result<PathBuf, String> {
    for (has, lack) in [
        (shell::data_folder().join("../cases/ledger/data").is_dir(), "needs the real data: set SLUICE_DATA"),
        (shell::find("micromamba").is_some(), "needs micromamba, for Node.js"),
    ] {
        has.then_some(()).ok_or(lack)?;
    }
    let (folder, wanted) =
        (shell::target_folder().join("stellar"), format!("{NODE} {NODE_PACKAGE} {PYTHON_PACKAGES:?}"));
    shell::make_once(&folder, &wanted, || {
        shell::run(s3::conda(&folder.join("node")).arg(NODE))?;
        let mut npm = shell::command(folder.join("node/bin/node"));
        npm.arg(folder.join("node/bin/npm")).args([
            "install",
            "--silent",
            "--ignore-scripts",
            "--no-audit",
            "--no-fund",
        ]);
        shell::run(npm.arg("--prefix").arg(&folder).arg(NODE_PACKAGE))?;
        shell::run(shell::command("python3").args(["-m", "venv"]).arg(folder.join("python")))?;
        let mut pip = shell::command(folder.join("python/bin/python"));
        shell::run(pip.args(crate::release::python::PIP).args(PYTHON_PACKAGES))
    })?;
    Ok(folder)
}

fn check(folder: &Path) -> Result<(), String> {
    // Node.js looks for packages beside the script.
    shell::write(
        &folder.join("stellar.mjs"),
        &shell::read(&shell::root().join("dataplane/tests/stellar/stellar.mjs"))?,
    )?;
    let mut script = shell::command(folder.join("python/bin/python"));
    script.arg("dataplane/tests/stellar/stellar.py").arg("--program").arg(crate::docs::binary()?);
    shell::run(script.arg("--data").arg(shell::data_folder()).arg("--installed").arg(folder))
}
