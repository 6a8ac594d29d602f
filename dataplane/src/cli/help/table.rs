//! The examples and the rare flags of each command.

/// The additions to the help of one command.
pub(super) struct Help {
    pub name: &'static str,
    /// Each line has at most 78 characters, so that a terminal of 80 columns does not wrap it.
    pub examples: &'static [&'static str],
    /// The flags that few users need, without their dashes.
    pub rare: &'static str,
    /// Replaces the generated usage line, which clap does not wrap.
    pub usage: Option<&'static str>,
}

const fn help(name: &'static str, examples: &'static [&'static str]) -> Help {
    Help { name, examples, rare: "", usage: None }
}

impl Help {
    const fn rare(self, rare: &'static str) -> Help {
        Help { rare, ..self }
    }

    const fn usage(self, usage: &'static str) -> Help {
        Help { usage: Some(usage), ..self }
    }
}

/// The commands that only measure, by noun and verb. Each text fits a line of the first help.
pub(super) const BENCHMARKS: [(&str, &str, &str); 3] = [
    ("feed", "bench", "Measure how fast this host processes a capture"),
    ("ring", "stress", "Measure how a ring and its mirror deliver records"),
    ("ledger", "bench", "Measure the time until a client has verified a ledger"),
];

/// A command without a row has its example in its own `after_help`.
pub(super) const COMMANDS: &[Help] = &[
    help("sluice", &["# Is this capture, folder or store complete? With --help, see the options.\nsluice day.pcap.gz", "# Show its trades, or another table of decoded messages.\nsluice store query day.pcap.gz --table trades --symbol AAPL", "# Write a configuration for this feed on this host.\nsluice init day.pcap.gz --interface eth1 --out site.toml", "# Capture the feed.\nsluice run site.toml"]).usage("sluice <PATH> [OPTIONS]\nsluice <COMMAND>"),
    help("sluice run", &["sluice run site.toml", "sluice run site.toml --for 10s --report status.json"]).rare("force"),
    help("sluice check", &["sluice check site.toml --here"]).rare("schema as"),
    help("sluice doctor", &["sluice doctor site.toml"]).rare("from capture trial-bind as"),
    help("sluice steer", &["sluice steer site.toml"]),
    help("sluice stat", &["sluice stat site.toml", "sluice stat --control 127.0.0.1:9480 --check"]).rare("from ready"),
    help("sluice report", &["sluice report site.toml --day 2024-03-15"]).rare("dir"),
    help("sluice top", &["sluice top site.toml"]),
    help("sluice feed", &["sluice feed arbitrate a.pcap b.pcap --out store"]),
    help("sluice feed gaps", &["sluice feed gaps day.pcap.gz", "sluice feed gaps --interface eth1 --group 233.215.21.4:10378 --for 10s"]).rare("source promiscuous replace force jump-max trailer pair resent"),
    help("sluice feed split", &["sluice feed split day.pcap.gz --out sides --loss-a 2% --loss-b 2%"]).rare("jitter-a jitter-b silence-a silence-b duplicate reorder seed trailer"),
    help("sluice feed arbitrate", &["sluice feed arbitrate a.pcap b.pcap --out store"]).rare("truth window hold side-timeout start-session fingerprints trailer pair resent"),
    help("sluice feed bench", &["sluice feed bench day.pcap.gz --arbiter --loops 10"]),
    help("sluice feed decode", &["sluice feed decode day.pcap.gz --out messages.csv"]).rare("source promiscuous replace force"),
    help("sluice feed generate", &["sluice feed generate --protocol deep --messages 100k --out day.pcapng"]).rare("restarts start session channel idle-every group port source vlan").usage("sluice feed generate [OPTIONS] --protocol <NAME> --messages <N>\n    --out <FILE>"),
    help("sluice feed play", &["sluice feed play day.pcap.gz --interface veth0 --rate 10k"]).rare("silence-max force"),
    help("sluice feed answer", &["sluice feed answer store --listen 10.0.0.5:17000 --insecure"]),
    help("sluice feed protocols", &["sluice feed protocols", "sluice feed protocols cme-mdp3"]),
    help("sluice store", &["sluice store query day.pcap.gz --table trades --limit 10"]),
    help("sluice store info", &["sluice store info store"]),
    help("sluice store coverage", &["sluice store coverage store --time 2024-03-15"]),
    help("sluice store query", &["sluice store query day.pcap.gz --table trades --symbol AAPL --limit 10", "sluice store query store --sequence 1000..2000 --json"]).rare("arrival unplaced numbers header stats partial"),
    help("sluice store verify", &["sluice store verify store"]),
    help("sluice store repair", &["sluice store repair store vendor/20240315 --day 2024-03-15", "sluice store repair store https://ny2:8463 --day last"]).rare("forget-imports"),
    help("sluice store restore", &["sluice store restore s3://firm/feed --time 2024-03-15 --out day"]),
    help("sluice store export", &["sluice store export day.pcap.gz --table trades --out trades.parquet", "sluice store export store --time 2024-03-15 --out day.pcapng"]).rare("arrival unplaced partial"),
    help("sluice store tables", &["sluice store tables store --out lake --feed deep --box host1"]).rare("threads force partial").usage("sluice store tables [OPTIONS] --out <DEST> --feed <NAME> --box <NAME>\n    <PATH>"),
    help("sluice store sql", &["sluice store sql lake --feed deep --engine duckdb"]).rare("as"),
    help("sluice store prune", &["sluice store prune store --max-age 7days --dry-run"]).rare("force undelivered").usage("sluice store prune [OPTIONS] <PATH>\n    <--max-bytes <BYTES>|--max-age <TIME>|--min-free <BYTES>>"),
    help("sluice store serve", &["sluice store serve store --listen 127.0.0.1:8463"]).rare("clients spool"),
    help("sluice ring", &["sluice ring tail /dev/shm/deep --limit 10"]),
    help("sluice ring serve", &["sluice ring serve /dev/shm/deep --listen 10.0.0.5:7400 --key-file ring.key"]).rare("dup mtu ttl linger-us batch once"),
    help("sluice ring mirror", &["sluice ring mirror 10.0.0.5:7400 /dev/shm/deep --key-file ring.key"]).rare("unicast once reconnect-ms datagrams-from geometry-max"),
    help("sluice ring stat", &["sluice ring stat /dev/shm/deep"]),
    help("sluice ring tail", &["sluice ring tail /dev/shm/deep --limit 10", "sluice ring tail /dev/shm/deep --store store --from oldest --json"]).rare("stream idle partial hex"),
    help("sluice ring record", &["sluice ring record /dev/shm/deep --out store"]),
    help("sluice ring play", &["sluice ring play store /dev/shm/replay --speed 10"]).rare("silence-max capacity arena partial arrival unplaced"),
    help("sluice ring stress", &["sluice ring stress --mirror tcp --rate 100k --for 2s"]).rare("even capacity join-after dup linger-us inline cpus"),
    help("sluice ring stress source", &["sluice ring stress source /dev/shm/test --listen 10.0.0.5:7500 --insecure"]).rare("wait even capacity"),
    help("sluice ring stress reader", &["sluice ring stress reader /dev/shm/test --source 10.0.0.5:7500"]),
    help("sluice ledger", &["sluice ledger follow ws://127.0.0.1:8462"]),
    help("sluice ledger serve", &["# Serve generated ledgers, for a first test.\nsluice ledger serve --data-dir data", "# Serve the ledgers of another server.\nsluice ledger serve --source follow --upstream ws://10.0.0.5:8462"]).rare("spin segment-bytes sync backlog-bytes emit-window cadence pipe-size renumber synthetic-compressible \
         upstream-flows chunk-size tail-size compress-level compress-workers subscribers-per-address-max \
         flows-max dead-after drain source-core encoder-cores rpc-clients-max rpc-memory-max rpc-latency-max"),
    help("sluice ledger follow", &["sluice ledger follow ws://127.0.0.1:8462 --start 1 --end 100 --out ledgers"]).rare("flows spin max-ledger-size max-chunk-size dial-timeout"),
    help("sluice ledger bench", &["sluice ledger bench --limit 100", "sluice ledger bench --mode remote --url ws://10.0.0.5:8462 --limit 20"]).rare("force synthetic-interval emit-window chunk-size tail-size compress-level remote-compressible \
         pipe-cmd pipe-size core-binary core-config history-archive-urls storage-dir network-passphrase \
         baseline stamp link flows spin file-dir replay cpu server-cpus client-cpu"),
    help("sluice ledger export", &["sluice ledger export data --start 1000 --end 2000 --out ledgers"]).rare("ledgers-per-file files-per-partition core-version force"),
    help("sluice ledger import", &["sluice ledger import ledgers --data-dir data \\\n  --network-passphrase \"Test SDF Network ; September 2015\""]).rare("retention opaque").usage("sluice ledger import [OPTIONS] --data-dir <DIR>\n    --network-passphrase <TEXT> <SOURCE>"),
    help("sluice ledger gaps", &["sluice ledger gaps data --verify"]),
    help("sluice ledger reset", &["sluice ledger reset data"]),
    help("sluice ledger take-back", &["sluice ledger take-back data 999"]),
    help("sluice ledger events", &["sluice ledger events ws://127.0.0.1:8462 --topic 'transfer,**' --readable"]),
    help("sluice completions", &["sluice completions bash > ~/.local/share/bash-completion/completions/sluice"]),
    help("sluice version", &["sluice version"]),
];
