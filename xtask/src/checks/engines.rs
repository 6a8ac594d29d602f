//! `cargo xtask engines`: SQL engines read the tables of two boxes from a real S3 server, and must give the same answers.

use std::path::PathBuf;

use super::s3;
use super::tally::Tally;
use crate::{shell, tools};

/// From conda-forge: DuckDB's wheel has no client for S3.
const PROGRAMS: [&str; 2] = ["duckdb-cli=1.5.1", "duckdb-extension-httpfs=1.5.1"];
const CLUSTER_PROGRAMS: [&str; 1] = ["trino-server"];
/// From the Python package index. chdb is ClickHouse as a library, and itchfeed another reader of ITCH.
const PACKAGES: [&str; 4] = ["chdb==4.6.0", "chdb-core==26.12.0", "itchfeed==1.6.4", "tzdata"];
const CLUSTER_PACKAGES: [&str; 2] = ["pyspark==4.3.0", "trino==0.341.0"];

#[derive(clap::Args)]
pub struct Args {
    /// Also Spark with two executors, and Trino. They need Java 17, 3 GB of disk, and some minutes.
    #[arg(long)]
    cluster: bool,
}

pub fn run(args: Args) -> Result<(), String> {
    s3::ensure();
    check(&install(args.cluster)?, args.cluster)
}

/// The step of `cargo xtask verify`. On a host that lacks something it counts as skipped.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    match install(false) {
        Ok(folder) => check(&folder, false).map(|()| tally.passed += 1),
        Err(reason) if shell::is_ci() => Err(format!("this test must run with CI=true: {reason}")),
        Err(reason) => {
            tally.skip("engines", &reason);
            Ok(())
        }
    }
}

/// Installs the engines below the target folder, and returns their folder.
fn install(cluster: bool) -> Result<PathBuf, String> {
    for (has, lack) in [
        (shell::is_root(), "needs root"),
        (shell::data_folder().join("MANIFEST.tsv").is_file(), "needs the real data: set SLUICE_DATA"),
        (shell::find("micromamba").is_some() && s3::server().is_some(), "needs micromamba, for SeaweedFS and DuckDB"),
    ] {
        has.ok_or(lack)?;
    }
    let folder = shell::target_folder().join(if cluster { "engines-cluster" } else { "engines" });
    let more = |names: &'static [&'static str]| names.iter().filter(move |_| cluster);
    tools::make_once(&folder, &tools::python()?, || {
        shell::run(tools::conda(&folder.join("programs")).args(PROGRAMS).args(more(&CLUSTER_PROGRAMS)))?;
        shell::run(tools::venv(&folder.join("python"))?.args(PACKAGES).args(more(&CLUSTER_PACKAGES)))
    })?;
    Ok(folder)
}

fn check(folder: &std::path::Path, cluster: bool) -> Result<(), String> {
    // The servers get a network that has only the loopback. They end with the script, which is process 1 there.
    let mut script = shell::command("unshare");
    script.args([
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        "sh",
        "-c",
        "ip link set lo up && exec \"$@\"",
        "sh",
    ]);
    script.arg(folder.join("python/bin/python")).args(["-B", "dataplane/tests/engines/engines.py"]);
    script.arg("--program").arg(crate::docs::binary()?).arg("--data").arg(shell::data_folder());
    script.arg("--weed").arg(s3::server().unwrap_or_default()).arg("--programs").arg(folder.join("programs/bin"));
    shell::run(script.args(&["duckdb", "clickhouse", "spark", "trino"][..if cluster { 4 } else { 2 }]))
}
