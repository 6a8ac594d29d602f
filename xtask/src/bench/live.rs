//! Commands that only start the scripts for live captures over two tap devices (`bench/peers/tap`).

use std::path::{Path, PathBuf};
use std::process::Command;

use super::build::Tree;
use crate::{setup, shell};

#[derive(clap::Args)]
pub struct InstructionsArgs {
    /// The cases, with commas between them: tops, groups, mold, cme, publish, or "feeds" for these five; the name of a
    /// protocol, or "protocols" for each of them. Without it: all.
    cases: Option<String>,
    /// Keep callgrind's profile of each case in this folder.
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

/// A script of `bench/` that measures `program`.
pub fn script(name: &str, program: &Path) -> Command {
    let mut python = shell::command("python3");
    python.arg("-B").arg(format!("bench/{name}")).arg(program).env("SLUICE_DATA", shell::data_folder());
    python
}

pub fn instructions(args: InstructionsArgs) -> Result<(), String> {
    if !shell::is_root() {
        return Err("live captures need root (namespaces, XDP): run this as root".into());
    }
    setup::ensure(&[setup::Group::Network, setup::Group::Instructions])?;
    let mut python = script("programs/instructions.py", &super::program(&Tree::working())?);
    if let Some(folder) = args.keep {
        python
            .arg("--keep")
            .arg(std::path::absolute(&folder).map_err(|error| format!("{}: {error}", folder.display()))?);
    }
    // The script's sentences are on its standard error. Its output has the same figures for `bench ab`.
    shell::run(python.args(args.cases).stdout(std::process::Stdio::null()))
}

/// Runs the scripts with a few frames. Each frame must arrive.
pub fn smoke() -> Result<(), String> {
    if !shell::is_root() || !shell::data_folder().is_dir() {
        println!("the live benchmarks are left out: they need root and real data");
        return Ok(());
    }
    let program = std::env::var_os(super::build::PROGRAM).map_or_else(crate::docs::binary, |given| Ok(given.into()))?;
    let few = ["--packets", "500"];
    shell::output(script("programs/capture.py", &program).arg("mold,cme,xdp,burst,two_queue_cores").args(few))?;
    let cases = "lossy,channels,dying,itch,opra_publish,opra_late,cboe,miax_disk,site";
    let sustained = shell::output(script("programs/sustained.py", &program).arg(cases).args(few))?;
    // The script also runs the clean case.
    if sustained.matches("\"messages\", \"samples\": [0]").count() != 1 + cases.split(',').count() {
        return Err(format!("a trial behind the stand-in card has lost messages:\n{sustained}"));
    }
    shell::output(script("programs/instructions.py", &program).args(["aquis,twse,nse-mtbt", "--without-counting"]))?;
    let inputs = shell::target_folder().join("bench-programs/files-small");
    shell::output(script("programs/files.py", &program).arg("--small").arg(inputs))?;
    let stores = shell::target_folder().join("bench-programs/night-small");
    shell::output(script("programs/night.py", &program).arg("--small").arg(stores))?;
    let inputs = shell::target_folder().join("bench-programs/jobs-small");
    shell::empty_folder(&inputs)?;
    shell::output(script("programs/jobs.py", &program).arg("--small").arg(inputs))?;
    shell::output(script("programs/store.py", &program).arg("--small"))?;
    shell::output(script("programs/restart.py", &program).arg("--small"))?;
    let tools = ["sluice", "floor", "UDP socket, spin", "sluice, default keys"];
    let mut peers = script("peers/live.py", &program);
    peers.args(["live", "delay", "--rounds", "1"]).args(few).args(tools.map(|tool| format!("--tool={tool}")));
    let text = shell::output(&mut peers)?;
    // On a busy host a trial is not valid, but it has its figures.
    match ["\"lost_ppm\": 0.0,", "\"p50_us\""].map(|figure| text.matches(figure).count()) {
        // Two captures, and two readers at two rates.
        [2, 4] => Ok(()),
        _ => Err(format!("a live trial has failed:\n{text}")),
    }
}
