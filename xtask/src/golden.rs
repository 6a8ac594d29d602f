//! `cargo xtask golden FILE [--packets N]`: makes test data from a capture. Another decoder, `iex-parser` from PyPI, writes the
//! expected values. `--doctor` and `--explain` write the expected output of sluice itself.

use std::path::{Path, PathBuf};

use crate::{shell, tools};

/// The decoder and its version.
const DECODER: &str = "iex-parser==1.7.0";

#[derive(clap::Args)]
pub struct Args {
    /// The capture: pcap or pcapng, also with gzip, IEX-TP with DEEP 1.0, TOPS 1.6 or TOPS 1.5.
    #[arg(required_unless_present_any = ["doctor", "explain"])]
    file: Option<PathBuf>,
    /// Write the output of `sluice doctor` for the hosts in dataplane/tests/doctor. Read the difference before you commit it.
    #[arg(long, exclusive = true)]
    doctor: bool,
    /// Write the drawings of the files in config/ to dataplane/fixtures/explain. Read the difference before you commit it.
    #[arg(long, exclusive = true)]
    explain: bool,
    /// Write the first N packets to a new file, and use only these.
    #[arg(long)]
    packets: Option<u64>,
    /// The folder for the new file. The expected values go to its subfolder golden/.
    #[arg(long, default_value = "dataplane/fixtures")]
    out_dir: PathBuf,
}

pub fn run(args: Args) -> Result<(), String> {
    let Some(file) = &args.file else {
        let test = if args.doctor { "doctor::goldens" } else { "each_example_is_drawn" };
        return rewrite(test);
    };
    if args.packets == Some(0) {
        return Err("golden: --packets 0 is no capture: use 1 or more".into());
    }
    let here = |path: &Path| std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()));
    let file = here(file)?;
    if !file.is_file() {
        return Err(format!("golden: {} does not exist", file.display()));
    }
    // The default folder is in the project, wherever the user starts this. A folder from the user is relative to the current one.
    let out_dir =
        if args.out_dir.starts_with("dataplane") { shell::root().join(args.out_dir) } else { here(&args.out_dir)? };
    std::fs::create_dir_all(&out_dir).map_err(|error| format!("{}: {error}", out_dir.display()))?;
    let python = environment(&shell::target_folder().join("venv"))?;
    let mut golden = shell::command(python);
    golden.arg("-c").arg(include_str!("golden.py")).arg(file).arg(out_dir).arg(args.packets.unwrap_or(0).to_string());
    // Does not print the command line, because it contains the script.
    let status = golden.status().map_err(|error| format!("golden: cannot start Python: {error}"))?;
    status.success().ok_or_else(|| format!("golden: the decoder failed ({status})"))
}

/// The test that compares the output writes it if this variable is set.
fn rewrite(test: &str) -> Result<(), String> {
    let mut cargo = shell::cargo_test(&["-p", "sluice", "--bins", "--test", "it", test, "--", "--include-ignored"]);
    shell::run(cargo.env("SLUICE_WRITE_GOLDENS", "1"))
}

/// Makes the Python environment if it does not exist, and returns its Python.
fn environment(venv: &Path) -> Result<PathBuf, String> {
    tools::make_once(venv, &tools::python()?, || {
        if !shell::succeeds(shell::command("python3").args(["-c", "import venv, ensurepip"])) {
            return Err(format!("golden: Python's venv is missing: {}", crate::advice::install(&["python3-venv"])));
        }
        let install = shell::run(tools::venv(venv)?.arg(DECODER));
        install.map_err(|error| format!("golden: {error}: pip must reach a package index that has {DECODER}"))
    })?;
    Ok(venv.join("bin/python"))
}
