//! `cargo xtask stellar`: Stellar's SDKs for Python and JavaScript read a ledger server, and `ledger events` prints the expected events.
//!
//! If `STELLAR_CORE` names an installed node, the server also runs with it on a private network.

use std::path::{Path, PathBuf};

use super::accounting;
use super::tally::{self, Tally};
use crate::{shell, tools};

const NODE_PACKAGE: &str = "@stellar/stellar-sdk@17.2.0";
const PYTHON_PACKAGES: [&str; 2] = ["stellar-sdk==17.0.1", "zstandard==0.26.0"];

/// The cases of `dataplane/tests/real_node`.
const CASES: [&str; 7] =
    ["restarts", "stalled_download", "old_program", "stale_archive", "start_is_ahead", "missing_bucket", "full_disk"];

pub fn run() -> Result<(), String> {
    let mut tally = Tally::default();
    step(&mut tally)?;
    tally.print("stellar");
    (tally.passed > 0).ok_or_else(|| "no test could run".into())
}

/// The step of `cargo xtask verify`.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    let sdks = sdks(tally);
    tally::all(std::iter::once(sdks).chain(CASES.map(|case| real_node(tally, case))))
}

/// Without a node the case counts as skipped, also in CI: the project does not build one.
fn real_node(tally: &mut Tally, case: &str) -> Result<(), String> {
    let mut script = shell::command("python3");
    script.args(["-B", "dataplane/tests/real_node", case]);
    let old = (case == "old_program").then_some(("STELLAR_CORE_OLD", "--old-core"));
    for (variable, flag) in std::iter::once(("STELLAR_CORE", "--core")).chain(old) {
        let Some(program) = std::env::var(variable).ok().and_then(|name| installed(&name)) else {
            tally.skip(&format!("real_node::{case}"), &format!("{variable} names no installed stellar-core"));
            return Ok(());
        };
        script.arg(flag).arg(program);
    }
    if !shell::is_root() {
        return Err(format!("real_node::{case} needs root"));
    }
    script.arg("--program").arg(accounting::sluice()?).arg("--logs").arg(shell::target_folder().join("real_node"));
    shell::run(&mut script).map(|()| tally.passed += 1)
}

/// The program with this path, or with this name on the PATH.
fn installed(name: &str) -> Option<PathBuf> {
    if name.contains('/') { std::path::absolute(name).ok().filter(|path| path.is_file()) } else { shell::find(name) }
}

/// On a host that lacks something it counts as skipped.
fn sdks(tally: &mut Tally) -> Result<(), String> {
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
        (shell::find("npm").is_some(), "needs Node.js 26"),
    ] {
        has.ok_or(lack)?;
    }
    let folder = shell::target_folder().join("stellar");
    tools::make_once(&folder, &tools::python()?, || {
        let mut npm = shell::command("npm");
        npm.args(["install", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"]);
        shell::run(npm.arg("--prefix").arg(&folder).arg(NODE_PACKAGE))?;
        shell::run(tools::venv(&folder.join("python"))?.args(PYTHON_PACKAGES))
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
