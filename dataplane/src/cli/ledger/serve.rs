//! `sluice ledger serve`: stream ledgers from a source to subscribers, and store them.

use std::time::Duration;

use sluice_base::sys::process::cpu;
use sluice_base::sys::process::signal::Signal;
use sluice_ledger::counters::FanoutCounter;
use sluice_ledger::preflight;
use sluice_runtime::config::{
    self, Bytes, Compress, Config, Control, Core, KeyNames, Ledger, LedgerServe, LedgerSource, LedgerSpin, Listen, Rpc,
    Span,
};
use sluice_runtime::metrics::table::Source;

use super::server::Running;
use crate::cli::{Exit, Failure, Outcome, take_signals};

/// How often the control thread checks for an end.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// With so few CPUs, a thread that spins takes its CPU from the node or from an encoder.
const FEW_CPUS: usize = 2;
/// The threads of the encoders on a large host, after those of fan-out and source.
const ENCODER_THREADS: [usize; 4] = [2, 3, 4, 5];
/// Problems name the flags of this command.
const NAMES: KeyNames = KeyNames::Flags(&[
    ("cpu", "--core, --source-core or --encoder-cores"),
    ("rpc: listen", "--rpc"),
    ("rpc: clients_max", "--rpc-clients-max"),
    ("rpc: latency_max", "--rpc-latency-max"),
    ("rpc: memory_max", "--rpc-memory-max"),
    ("supervise: node_restart", "--node-restart"),
]);

/// Arguments of `sluice ledger serve`.
///
/// Each key of `[ledger.serve]` is a flag with the same default. Only the cores differ: a flag names CPUs, a key names a `[[core]]`.
#[derive(clap::Args, Debug)]
#[command(allow_negative_numbers = true)]
pub struct Args {
    /// The keys of `[ledger.serve]`.
    #[command(flatten)]
    pub serve: LedgerServe,
    /// captive, pipe: start the node again when it ends or cannot recover. Without it, the server ends when the node does.
    #[arg(long, value_name = "BOOL", value_parser = sluice_runtime::values::truth, help_heading = "Source")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub node_restart: Option<bool>,
    /// The level of the log: error, warn, info, debug or trace. Any other word means info.
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// The CPU of the worker that sends to the subscribers (the fan-out). Without it no worker is pinned, and with one or two CPUs no
    /// thread spins.
    #[arg(long, value_name = "CPU", help_heading = "Cores")]
    pub core: Option<usize>,
    /// The CPU of the source [default: the fan-out's].
    #[arg(long, value_name = "CPU", requires = "core", help_heading = "Cores")]
    pub source_core: Option<usize>,
    /// The CPUs of the encoders, in turn [default with --core: the source's].
    #[arg(long, value_name = "CPU,CPU", value_delimiter = ',', requires = "core", help_heading = "Cores")]
    pub encoder_cores: Vec<usize>,
    /// Also answer getHealth, getNetwork, getLatestLedger and getLedgers at this address, as stellar-rpc does.
    ///
    /// TLS and tokens are those of the stream. Without --source, the server has only the ledgers in --data-dir, and deletes none.
    #[arg(long, value_name = "ADDRESS", help_heading = "JSON-RPC")]
    pub rpc: Option<Listen>,
    /// The most clients that read ledgers at the same time. Further clients wait for their turn.
    #[arg(long, value_name = "N", default_value_t = Rpc::default().clients_max, requires = "rpc", help_heading = "JSON-RPC")]
    pub rpc_clients_max: u32,
    /// The most memory for the ledgers of all running answers. A request waits until its part is free.
    #[arg(long, value_name = "BYTES", default_value_t = Rpc::default().memory_max, requires = "rpc", help_heading = "JSON-RPC")]
    pub rpc_memory_max: Bytes,
    /// getHealth fails while the latest ledger is older than this; 0s: never [default: 30s; without --source: never].
    #[arg(long, value_name = "TIME", requires = "rpc", allow_hyphen_values = true, help_heading = "JSON-RPC")]
    pub rpc_latency_max: Option<Span>,
}

/// The configuration of the server.
#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    /// The server and its cores, checked.
    pub config: Config,
    /// Whether the cores are pinned to their CPUs.
    pub pinned: bool,
}

impl Settings {
    pub fn serve(&self) -> &LedgerServe {
        self.config.ledger.serve.as_ref().expect("settings of a server have one")
    }
}

impl Args {
    /// The first filter of the log; none: that of the environment.
    pub fn log_filter(&self) -> Option<&'static str> {
        let level = self.log_level.as_deref()?;
        Some(match level.to_ascii_lowercase().as_str() {
            "error" => "error",
            "warn" => "warn",
            "debug" => "debug",
            "trace" => "trace",
            _ => "info",
        })
    }

    /// The server and its cores. Without `--core` nothing is pinned, and the threads depend on the number of CPUs.
    fn server(&self, cpus: usize) -> (Vec<Core>, LedgerServe) {
        let mut cores: Vec<Core> = Vec::new();
        let mut add = |worker: &str, cpu: usize| match cores.iter().find(|core| core.cpu == cpu) {
            Some(core) => core.name.clone(),
            None => {
                cores.push(Core::new(worker.into(), cpu));
                worker.to_string()
            }
        };
        let mut serve = self.serve.clone();
        serve.core = add("fan-out", self.core.unwrap_or(0));
        let (source, encoders) = match (self.core, cpus) {
            (Some(_), _) => (self.source_core, &self.encoder_cores[..]),
            // A relay has no encoders.
            (None, 2..) if serve.source == LedgerSource::Follow => (Some(1), &[][..]),
            (None, ..=1) => (None, &[][..]),
            // Compression takes most of the time, so both threads do it.
            (None, FEW_CPUS) => (None, &[0, 1][..]),
            // The node's write waits while the source's thread compresses.
            (None, 3) => (Some(1), &[2, 0][..]),
            // From five CPUs on, one is left for the node.
            (None, _) => (Some(1), &ENCODER_THREADS[..(cpus - 3).clamp(2, ENCODER_THREADS.len())]),
        };
        if self.core.is_none() && cpus <= FEW_CPUS {
            serve.spin = LedgerSpin::Never;
        }
        serve.source_core = source.map(|cpu| add("source", cpu));
        // Threads that sluice has chosen need a worker.
        let encoders = match (self.core, serve.compress, serve.compress_workers) {
            (None, Compress::Never, _) => &[],
            (None, _, workers @ 1..) => &encoders[..encoders.len().min(workers as usize)],
            _ => encoders,
        };
        let encoders = encoders.iter().enumerate();
        serve.encoder_cores = encoders.map(|(index, cpu)| add(&format!("encoder-{index}"), *cpu)).collect();
        leave_out_empty(&mut serve);
        (cores, serve)
    }
}

/// A flag with an empty text counts as missing, as in Go programs.
fn leave_out_empty(serve: &mut LedgerServe) {
    let inputs = [&mut serve.core_binary, &mut serve.core_config, &mut serve.storage_dir, &mut serve.file_dir];
    let secrets = [&mut serve.cert, &mut serve.key, &mut serve.tokens];
    let upstream = [&mut serve.upstream_token_file, &mut serve.upstream_ca];
    for path in inputs.into_iter().chain(secrets).chain(upstream) {
        path.take_if(|path| path.as_os_str().is_empty());
    }
    for text in [&mut serve.network_passphrase, &mut serve.pipe_cmd] {
        text.take_if(|text| text.is_empty());
    }
    if serve.upstream == [""] {
        serve.upstream.clear();
    }
    let urls = serve.history_archive_urls.iter().map(|url| url.trim()).filter(|url| !url.is_empty());
    serve.history_archive_urls = urls.map(String::from).collect();
}

/// Makes a configuration from the flags, and checks it like that of a file. Logs warnings.
///
/// # Errors
/// All errors, one flag on each line.
pub fn settings(args: &Args) -> Result<Settings, Failure> {
    let cpus = cpu::allowed().len();
    let (cores, serve) = args.server(cpus);
    let ledger = Ledger { serve: Some(serve) };
    let rpc = Rpc {
        listen: args.rpc,
        clients_max: args.rpc_clients_max,
        memory_max: args.rpc_memory_max,
        latency_max: args.rpc_latency_max,
    };
    let mut config = Config { cores, ledger, rpc, control: Control::none(), names: NAMES, ..Config::default() };
    config.supervise.node_restart = args.node_restart.unwrap_or_default();
    let mut findings = config::check(&config);
    findings.extend(preflight::check_files(&config));
    if config.serves_only_stored_ledgers() {
        findings.extend(preflight::check_kept(&config));
    }
    if !findings.is_empty() {
        let lines: Vec<String> = findings.iter().map(|finding| finding.text(NAMES)).collect();
        return Err(Failure::usage(lines.join("\nsluice: ")));
    }
    for warning in config::warn(&config, cpus) {
        tracing::warn!("{}", warning.text(NAMES));
    }
    Ok(Settings { config, pinned: args.core.is_some() })
}

/// Runs the command: until a signal, a fault, or the source's end.
pub fn run(args: &Args) -> Outcome {
    let settings = settings(args)?;
    crate::appliance::host_check::log_shortages(&settings.config);
    let signals = take_signals()?;
    let running = Running::start(&settings.config, settings.pinned)?;
    let scheme = if settings.serve().cert.is_some() { "wss" } else { "ws" };
    tracing::info!(url = format!("{scheme}://{}/stream", running.address()), "serving ledgers");
    let ended = loop {
        match signals.wait(CHECK_EVERY) {
            Ok(Some(Signal::Stop)) => break Ok(()),
            Ok(Some(Signal::Reload)) => running.reload().reload(),
            Ok(None) => {}
            Err(error) => break Err(format!("waiting for signals: {error}")),
        }
        if let Some(fault) = running.fault() {
            break Err(fault);
        }
        if let Some(ended) = running.ended() {
            break ended.map_err(|reason| format!("the source failed: {reason}"));
        }
    };
    let status = running.status().clone();
    let directory = settings.serve().segments_dir();
    let stopped = running.stop_and_read();
    let count = |counter| status.fanout.get(counter);
    let (oldest, latest, lost) = match &stopped {
        Ok(stored) => (u64::from(stored.oldest), u64::from(stored.latest), u64::from(stored.lost)),
        Err(_) => (count(FanoutCounter::Oldest), count(FanoutCounter::Latest), 0),
    };
    tracing::info!(
        ledgers = count(FanoutCounter::Ledgers),
        oldest,
        latest,
        raw_fallbacks = count(FanoutCounter::RawFallbacks),
        live_abandons = count(FanoutCounter::LiveAbandons),
        unwritten_dropped = count(FanoutCounter::UnwrittenDropped) + lost,
        "stopped"
    );
    let unwritten = stopped.as_ref().ok().and_then(|stored| stored.loss(&directory, &Source::status(&*status).1));
    match (ended, unwritten) {
        (Err(reason), Some(unwritten)) => Err(Failure::host(format!("{reason}; {unwritten}"))),
        (Err(reason), None) | (Ok(()), Some(reason)) => Err(Failure::host(reason)),
        (Ok(()), None) => stopped.map(|_| Exit::Done),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use sluice_runtime::config::LedgerSync;

    use super::*;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn args(line: &[&str]) -> Result<Args, String> {
        let line = Line::try_parse_from([&["serve"], line].concat());
        line.map(|line| line.args).map_err(|error| error.to_string())
    }

    fn serve(line: &[&str]) -> LedgerServe {
        args(&[line, &["--core", "0"]].concat()).expect("parses").server(1).1
    }

    /// The error for a command line.
    fn refusal(line: &[&str]) -> String {
        settings(&args(line).expect("parses")).expect_err("refused").message
    }

    #[test]
    fn without_flags_all_keys_have_their_defaults() {
        assert_eq!(serve(&[]), LedgerServe::new("fan-out"));
        assert!(settings(&args(&[]).expect("parses")).is_ok());
    }

    #[test]
    fn every_flag_of_remote_core_poc_sets_its_key() {
        let line = "--listen :9000 --source captive --retention 7 --start-ledger 5 --pipe-size 65536 --data-dir d \
                    --log-level debug --chunk-size 4096 --compress=false --compress-workers 3 --emit-window 7500us \
                    --cadence 1.5s --core-binary b --core-config c --history-archive-urls https://a,https://b \
                    --storage-dir s --network-passphrase p --file-dir f --pipe-cmd x --file-count 9 --synthetic-size 1MiB \
                    --synthetic-compressible --synthetic-interval 1m --synthetic-count 4";
        let read = serve(&line.split_whitespace().collect::<Vec<_>>());
        let expected = LedgerServe {
            listen: Listen::Port(9000),
            source: LedgerSource::Captive,
            retention: Some(7),
            start_ledger: 5,
            pipe_size: Bytes(65_536),
            data_dir: "d".into(),
            chunk_size: Bytes(4_096),
            compress: Compress::Never,
            compress_workers: 3,
            emit_window: Span(std::time::Duration::from_micros(7_500)),
            cadence: Span(std::time::Duration::from_millis(1_500)),
            core_binary: Some("b".into()),
            core_config: Some("c".into()),
            history_archive_urls: vec!["https://a".into(), "https://b".into()],
            storage_dir: Some("s".into()),
            network_passphrase: Some("p".into()),
            file_dir: Some("f".into()),
            pipe_cmd: Some("x".into()),
            file_count: 9,
            synthetic_size: Bytes(1 << 20),
            synthetic_compressible: true,
            synthetic_interval: Span(std::time::Duration::from_secs(60)),
            synthetic_count: 4,
            ..LedgerServe::new("fan-out")
        };
        assert_eq!(read, expected);
        // remote-core-poc has empty texts as defaults. They count as missing.
        let empty = "--core-binary= --core-config= --history-archive-urls= --storage-dir= --network-passphrase= --file-dir= --pipe-cmd=";
        assert_eq!(serve(&empty.split_whitespace().collect::<Vec<_>>()), LedgerServe::new("fan-out"));
    }

    #[test]
    fn the_other_flags_set_their_keys() {
        let line = "--retention-bytes 4GiB --retention-age 1h --segment-bytes 2GiB --sync every-ledger --backlog-bytes 8MiB \
                    --reset --renumber=false --upstream ws://u --upstream-token-file t --upstream-ca a --upstream-flows 4 \
                    --tail-size 8KiB --compress-level -3 --spin never --flows-max 2 --subscribers-max 9 \
                    --subscribers-per-address-max 8 --dead-after 5s --drain 0 --cert c --key k --tokens o --insecure";
        let expected = LedgerServe {
            retention_bytes: Bytes(4 << 30),
            retention_age: Span(std::time::Duration::from_secs(3_600)),
            segment_bytes: Bytes(2 << 30),
            sync: LedgerSync::EveryLedger,
            backlog_bytes: Bytes(8 << 20),
            reset: true,
            renumber: Some(false),
            upstream: vec!["ws://u".into()],
            upstream_token_file: Some("t".into()),
            upstream_ca: Some("a".into()),
            upstream_flows: 4,
            tail_size: Bytes(8 << 10),
            compress_level: -3,
            spin: LedgerSpin::Never,
            flows_max: 2,
            subscribers_max: 9,
            subscribers_per_address_max: 8,
            dead_after: Span(std::time::Duration::from_secs(5)),
            drain: Span(std::time::Duration::ZERO),
            cert: Some("c".into()),
            key: Some("k".into()),
            tokens: Some("o".into()),
            insecure: true,
            ..LedgerServe::new("fan-out")
        };
        assert_eq!(serve(&line.split_whitespace().collect::<Vec<_>>()), expected);
    }

    #[test]
    fn every_key_of_the_section_has_its_flag() {
        use clap::CommandFactory;
        let command = Line::command();
        let flags: Vec<&str> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        let file = include_str!("../../../../config/default.toml");
        let section = file.split_once("[ledger.serve]").expect("the section").1.split_once("\n[").expect("next").0;
        let mut keys = 0;
        for line in section.lines() {
            let Some((key, _)) = line.trim_start_matches("# ").split_once(" = ") else { continue };
            if key.chars().all(|c| c.is_ascii_lowercase() || c == '_') {
                assert!(flags.contains(&key.replace('_', "-").as_str()), "{key}");
                keys += 1;
            }
        }
        assert_eq!(
            keys + 6,
            flags.len(),
            "--log-level is no key, and five flags are keys of other sections; {flags:?}"
        );
    }

    #[test]
    fn compress_and_booleans_are_read_as_both_write_them() {
        for (line, expected) in [
            (&[][..], Compress::Auto),
            (&["--compress"], Compress::Always),
            (&["--compress=true"], Compress::Always),
            (&["--compress=T"], Compress::Always),
            (&["--compress", "always"], Compress::Always),
            (&["--compress", "auto"], Compress::Auto),
            (&["--compress=false"], Compress::Never),
            (&["--compress", "never"], Compress::Never),
        ] {
            assert_eq!(serve(line).compress, expected, "{line:?}");
        }
        for (line, expected) in [
            (&[][..], false),
            (&["--synthetic-compressible"], true),
            (&["--synthetic-compressible=true"], true),
            (&["--synthetic-compressible=0"], false),
            (&["--synthetic-compressible=FALSE"], false),
        ] {
            assert_eq!(serve(line).synthetic_compressible, expected, "{line:?}");
        }
    }

    #[test]
    fn each_upstream_joins_the_list() {
        let serve = serve(&["--upstream", "ws://a,ws://b", "--upstream", "ws://c"]);
        assert_eq!(serve.upstream_list(), "ws://a,ws://b,ws://c");
    }

    #[test]
    fn cores_have_the_names_of_their_workers() {
        let cores = |line: &[&str], cpus| {
            let (cores, serve) = args(line).expect("parses").server(cpus);
            let cores: Vec<String> = cores.iter().map(|core| format!("{}={}", core.name, core.cpu)).collect();
            format!("{} | {} {} {:?}", cores.join(" "), serve.core, serve.source_core(), serve.encoder_cores())
        };
        assert_eq!(cores(&[], 1), "fan-out=0 | fan-out fan-out [\"fan-out\"]");
        assert_eq!(cores(&[], 2), "fan-out=0 encoder-1=1 | fan-out fan-out [\"fan-out\", \"encoder-1\"]");
        assert_eq!(cores(&["--compress=never"], 2), "fan-out=0 | fan-out fan-out []");
        assert_eq!(cores(&[], 3), "fan-out=0 source=1 encoder-0=2 | fan-out source [\"encoder-0\", \"fan-out\"]");
        assert_eq!(
            cores(&["--compress-workers=1"], 8),
            "fan-out=0 source=1 encoder-0=2 | fan-out source [\"encoder-0\"]"
        );
        for (cpus, count) in [(4, 2), (5, 2), (6, 3), (7, 4), (64, 4)] {
            let serve = args(&[]).expect("parses").server(cpus).1;
            assert_eq!(serve.encoder_cores(), ["encoder-0", "encoder-1", "encoder-2", "encoder-3"][..count]);
        }
        let spin = |line: &[&str], cpus| args(line).expect("parses").server(cpus).1.spin;
        assert_eq!(
            [spin(&[], 2), spin(&[], 8), spin(&["--core", "0"], 2)],
            [LedgerSpin::Never, LedgerSpin::Open, LedgerSpin::Open]
        );
        assert_eq!(cores(&["--core", "3"], 8), "fan-out=3 | fan-out fan-out [\"fan-out\"]");
        assert_eq!(
            cores(&["--core", "3", "--source-core", "2", "--encoder-cores", "2,3,5"], 8),
            "fan-out=3 source=2 encoder-2=5 | fan-out source [\"source\", \"fan-out\", \"encoder-2\"]"
        );
        assert!(args(&["--source-core", "2"]).expect_err("needs the fan-out's").contains("--core"));
    }

    #[test]
    fn unknown_log_levels_mean_info() {
        for (line, expected) in [
            (&[][..], None),
            (&["--log-level", "DEBUG"], Some("debug")),
            (&["--log-level=warn"], Some("warn")),
            (&["--log-level", "loud"], Some("info")),
            (&["--log-level="], Some("info")),
        ] {
            assert_eq!(args(line).expect("parses").log_filter(), expected, "{line:?}");
        }
    }

    #[test]
    fn a_wrong_value_is_refused_with_its_flag() {
        for (line, parts) in [
            (&["ledgers"][..], &["unexpected argument 'ledgers'"][..]),
            (&["--colour"], &["unexpected argument '--colour'"]),
            (&["--emit-window", "-5ms"], &["'-5ms' for '--emit-window <TIME>'", "is negative: write 0s or more"]),
            (&["--cadence=-1s"], &["'-1s' for '--cadence <TIME>'", "is negative"]),
            (&["--synthetic-interval", "5"], &["--synthetic-interval", "is not a duration"]),
            (&["--retention", "-1"], &["'-1' for '--retention <N>'"]),
            (&["--start-ledger", "4294967296"], &["4294967296 is not in 0..=4294967295"]),
            (&["--chunk-size", "-1"], &["--chunk-size", "is not a size"]),
            (&["--compress=maybe"], &["write auto, always (or true), never (or false)"]),
            (&["--source", "tape"], &["write captive, file, follow, pipe or synthetic"]),
            (&["--insecure=perhaps"], &["write true or false"]),
            (&["--listen", "here"], &["is not an address and port"]),
        ] {
            let error = args(line).expect_err("refused");
            assert!(parts.iter().all(|part| error.contains(part)), "{line:?}: {error}");
        }
    }

    /// Every error of remote-core-poc's server, with the flags of this command.
    #[test]
    fn errors_name_flags() {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().display().to_string();
        std::fs::create_dir(folder.path().join("ledgers")).expect("makes");
        std::os::unix::fs::symlink(folder.path().join("ledgers"), folder.path().join("other")).expect("links");
        let own = format!("{data}/other");
        let dump = format!("{data}/dump");
        std::fs::create_dir(&dump).expect("makes");
        std::fs::write(format!("{dump}/ledger-1.xdr"), "a ledger").expect("writes");
        let table: &[(&[&str], &str)] = &[
            (&["--chunk-size", "4095"], "--chunk-size: is 4095B, but must be from 4KiB to 8MiB"),
            (&["--chunk-size", "8388609"], "--chunk-size: is 8388609B, but must be from 4KiB to 8MiB"),
            (&["--tail-size", "512KiB"], "--tail-size: is 512KiB, but must be from 4KiB to --chunk-size (256KiB)"),
            (&["--compress-workers", "65"], "--compress-workers: is 65, but must be at most 64"),
            (&["--retention", "0"], "--retention: is 0, but must be at least 1"),
            (&["--pipe-size", "1"], "--pipe-size: is 1B, but must be from 4KiB to 1GiB"),
            (
                &["--emit-window", "1001ms"],
                "--emit-window: is 1s1ms, but --synthetic-interval is 1s: a ledger must be complete before the next one begins; lower it, or raise --synthetic-interval",
            ),
            (
                &["--source", "file", "--file-dir", &dump, "--emit-window", "601ms"],
                "--emit-window: is 601ms, but --cadence is 600ms: a ledger must be complete before the next one begins; lower it, or raise --cadence",
            ),
            (&["--synthetic-size", "268435457"], "--synthetic-size: is 268435457B, but must be from 1B to 256MiB"),
            (&["--start-ledger", "4294967295"], "--start-ledger: is 4294967295, but must be at most 4294967294"),
            (
                &["--start-ledger", "4294967294", "--synthetic-count", "2"],
                "--synthetic-count: is 2, which from --start-ledger 4294967294 reaches ledger 4294967295, but the last that can be streamed is 4294967294: lower one of the two",
            ),
            (
                &["--source", "file"],
                "--file-dir: is missing, but --source file needs it: name a directory of ledger-<sequence>.xdr, or a framed file",
            ),
            (
                &["--source", "pipe"],
                "--pipe-cmd: is missing, but --source pipe needs it: write the command that writes ledgers to its descriptor 3",
            ),
            (
                &["--source", "follow"],
                "--upstream: is missing, but --source follow needs it: write the server's URL, for example \"wss://core.example.net:8462\"",
            ),
            (
                &[
                    "--source",
                    "captive",
                    "--start-ledger",
                    "5",
                    "--history-archive-urls",
                    "https://a",
                    "--core-binary",
                    "/bin/true",
                ],
                "--core-config: is missing, but --source captive needs it: name stellar-core's configuration file",
            ),
            (
                &["--listen", ":8462"],
                "--listen: is \":8462\", which other hosts reach, without TLS (--cert and --key) and tokens: give them, listen on \"127.0.0.1:8462\" only, or set --insecure",
            ),
            (
                &["--upstream", "ws://a"],
                "--upstream: needs --source follow, but the server has --source synthetic: set --source follow, or remove --upstream",
            ),
            (&["--cert", "c"], "--key: is missing, but --cert is given: name the file with the certificate's key"),
            (&["--subscribers-max", "0"], "--subscribers-max: is 0, but must be from 1 to 1000000"),
        ];
        for (line, text) in table {
            assert_eq!(refusal(line), *text);
        }
        let line = ["--source", "file", "--data-dir", &data, "--file-dir", &own];
        assert_eq!(
            refusal(&line),
            format!(
                "--file-dir: is \"{own}\", where this server stores its own ledgers: copy them to another directory, and name that one"
            )
        );
        let both = refusal(&["--chunk-size", "1", "--retention", "0"]);
        assert_eq!(both.lines().count(), 2, "{both}");
        let captive = refusal(&["--source", "captive", "--reset", "--core-binary", "/bin/true"]);
        assert!(captive.contains("--source captive with --reset needs the first ledger"), "{captive}");
        let tokens = refusal(&["--tokens", "/nonexistent"]);
        assert!(tokens.starts_with("--tokens: \"/nonexistent\": No such file"), "{tokens}");
    }
}
