//! Makes the wheel: maturin builds the library, and the tool `wheel` adds the program. So python/pyproject.toml knows nothing of
//! the program, and `pip install` from git builds only the library.

use std::path::{Path, PathBuf};

use super::glibc::{self, Sysroot};
use super::tree::Tree;
use super::{notices, pages};
use crate::{shell, tools};

const TOOLS: [&str; 2] = ["maturin", "wheel==0.48.0"];
const MANIFEST: &str = "python/Cargo.toml";

/// Makes the wheel with the program in `installed`, and returns its path in `out`.
pub fn pack(installed: &Tree, sysroot: Option<&Sysroot>, out: &Path) -> Result<PathBuf, String> {
    let tools = tools()?;
    let work = Tree::new(shell::target_folder().join("dist/wheel"))?;
    let file = build(&tools, sysroot, work.root())?;
    shell::quiet(shell::command(tools.join("wheel")).current_dir(work.root()).args(["unpack", &file]))?;
    let name = format!("sluice-{}", env!("CARGO_PKG_VERSION"));
    if let Some(sysroot) = sysroot {
        sysroot.loads(&work.path(&format!("{name}/sluice/_native.abi3.so")))?;
    }
    // An installer puts the files of this folder beside the interpreter (PEP 427).
    work.put(&installed.path("usr/bin/sluice"), &format!("{name}/{name}.data/scripts/sluice"), 0o755)?;
    let info = format!("{name}/{name}.dist-info");
    let metadata = work.path(&format!("{info}/METADATA"));
    let expression = notices::expression(&installed.path("usr/bin/sluice"))?;
    shell::write(&metadata, &with_licence(&shell::read(&metadata)?, expression)?)?;
    for licence in super::LICENCES {
        let source = installed.path(pages::FOLDER).join(licence);
        work.put(&source, &format!("{info}/licenses/{licence}"), 0o644)?;
    }
    work.write(&format!("{info}/licenses/third-party-licences-python"), &notices::of_python(MANIFEST)?, 0o644)?;
    // maturin's list of parts lacks the program, and has the folders of this host.
    shell::remove_folder(&work.path(&format!("{info}/sboms")))?;
    let mut wheel = shell::command(tools.join("wheel"));
    wheel.env("SOURCE_DATE_EPOCH", super::source_date_epoch()?.to_string());
    shell::quiet(wheel.arg("pack").arg(work.path(&name)).arg("--dest-dir").arg(out))?;
    Ok(out.join(file))
}

/// Replaces the library's licence in the wheel's metadata, because the field covers all files of a wheel (PEP 639).
fn with_licence(metadata: &str, expression: &str) -> Result<String, String> {
    let (before, after) = metadata
        .split_once("\nLicense-Expression: Apache-2.0\n")
        .ok_or("the wheel's METADATA has no line \"License-Expression: Apache-2.0\"")?;
    Ok(format!("{before}\nLicense-Expression: {expression}\n{after}"))
}

/// Builds the wheel of the library in the empty folder `to`, and returns its name.
fn build(tools: &Path, sysroot: Option<&Sysroot>, to: &Path) -> Result<String, String> {
    // A program for this host needs libraries that manylinux does not promise.
    let tag = sysroot.map_or("linux".into(), |_| format!("manylinux_{}", glibc::VERSION.replace('.', "_")));
    let mut maturin = shell::command(tools.join("maturin"));
    maturin.args(["build", "--profile=library", "--manifest-path", MANIFEST, "--compatibility", &tag]);
    maturin.args(["--auditwheel=check", "--compression-method=stored", "--out"]).arg(to);
    maturin.arg("--target-dir").arg(super::build_folder()).env("RUSTFLAGS", super::remap());
    shell::run(maturin.arg("--").args(glibc::link_flags(sysroot)))?;
    shell::file_names(to)?.pop().ok_or_else(|| "maturin made no wheel".into())
}

/// The folder with the programs of [`TOOLS`]. maturin has the version of the tests.
pub fn tools() -> Result<PathBuf, String> {
    let folder = shell::target_folder().join("dist/python");
    let versions = shell::root().join("python/requirements.txt");
    tools::make_once(&folder, &(tools::python()? + &shell::read(&versions)?), || {
        shell::run(tools::venv(&folder)?.args(TOOLS).arg("--constraint").arg(&versions))
    })?;
    Ok(folder.join("bin"))
}
