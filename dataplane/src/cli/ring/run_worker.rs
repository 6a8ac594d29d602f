//! Runs the one worker of `ring serve` or `ring mirror` on one core.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use sluice_base::sys::process::cpu;
use sluice_base::sys::process::signal::Signal;
use sluice_ring::replication::plan;
use sluice_runtime::config::{self, Config, Control, Core, Idle, KeyNames};
use sluice_runtime::runtime::launch::{CorePlan, launch};
use sluice_runtime::runtime::link::Doorbell;
use sluice_runtime::runtime::worker::Worker;

use crate::appliance::output;
use crate::cli::{Exit, Failure, Outcome, take_signals};

pub(super) const CORE: &str = "ring";
/// How often the control thread checks for an end.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// Time for the worker to send its remaining data.
const DRAIN: Duration = Duration::from_secs(5);

/// Problems name the flags of the two commands.
const NAMES: KeyNames = KeyNames::Flags(&[
    ("bind", "--listen"),
    ("core", "--spin"),
    ("cpu", "--core"),
    ("idle", "--spin"),
    ("linger", "--linger-us"),
    ("reconnect", "--reconnect-ms"),
    ("reconnect_max", "--reconnect-ms"),
    ("ring", "the ring"),
    ("source", "the source"),
]);

/// Flags that both commands have.
#[derive(clap::Args, Debug)]
pub struct CoreArgs {
    /// Poll instead of sleeping when idle: lowest latency, but one full CPU.
    #[arg(long)]
    pub spin: bool,
    /// Pin the worker to this CPU.
    #[arg(long, value_name = "CPU")]
    pub core: Option<usize>,
    /// A file with the pre-shared key that both ends must have, 16 to 1024 bytes.
    #[arg(long, value_name = "FILE", value_parser = sluice_runtime::values::path_argument())]
    pub key_file: Option<std::path::PathBuf>,
    /// Print the last counters as one JSON object when it ends.
    #[arg(long)]
    pub json: bool,
}

/// Makes a configuration from the flags, and checks it like that of a file. Logs warnings.
pub(super) fn check(core: &CoreArgs, ring: config::Ring) -> Result<Config, Failure> {
    let idle = if core.spin { Idle::Spin } else { Idle::Park };
    let cores = vec![Core { idle, ..Core::new(CORE.into(), core.core.unwrap_or(0)) }];
    let config = Config { cores, ring, control: Control::none(), names: NAMES, ..Config::default() };
    let mut findings = config::check(&config);
    findings.extend(plan::check_files(&config));
    if !findings.is_empty() {
        let lines: Vec<String> = findings.iter().map(|finding| finding.text(NAMES)).collect();
        return Err(Failure::usage(lines.join("\nsluice: ")));
    }
    let allowed = cpu::allowed();
    let is_isolated = core.core.is_some_and(|cpu| !allowed.contains(&cpu));
    for warning in config::warn(&config, allowed.len() + usize::from(is_isolated)) {
        tracing::warn!("{}", warning.text(NAMES));
    }
    crate::appliance::host_check::log_shortages(&config);
    Ok(config)
}

/// Runs `worker` until SIGINT, SIGTERM, a fault, or until `ended` is true. `--json` prints `status` at the end.
pub(super) fn run(
    core: &CoreArgs,
    worker: Box<dyn Worker>,
    ended: impl Fn() -> bool,
    status: impl Fn() -> Value,
) -> Outcome {
    let signals = take_signals()?;
    let doorbell = Doorbell::new().map_err(|error| Failure::host(format!("eventfd: {error}")))?;
    let plan = CorePlan {
        name: CORE.into(),
        cpu: core.core,
        idle: if core.spin { Idle::Spin } else { Idle::Park },
        io_cpus: Vec::new(),
        doorbell: Arc::clone(&doorbell),
        workers: vec![worker],
    };
    let launched = launch(vec![plan]).map_err(|error| Failure::host(error.to_string()))?;
    launched.go();
    let fault = loop {
        match signals.wait(CHECK_EVERY) {
            Ok(Some(Signal::Stop)) => break None,
            Ok(_) => {}
            Err(error) => break Some(format!("waiting for signals: {error}")),
        }
        if let Some(fault) = launched.fault() {
            break Some(fault);
        }
        if ended() {
            break None;
        }
    };
    let drained = launched.stop(DRAIN);
    let printed = if core.json { output::print(&format!("{}\n", status())) } else { Ok(()) };
    let late = drained.err().unwrap_or_default();
    match fault {
        Some(fault) => Err(Failure::host([vec![fault], late].concat().join("; "))),
        None if !late.is_empty() => Err(Failure::host(late.join("; "))),
        None => printed.map(|()| Exit::Done),
    }
}
