//! The section of the ledger job.

#[cfg(feature = "cli")]
pub(super) mod flags;
pub(super) mod rpc;
pub(super) mod supervise;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::fields::{self, as_text};
use crate::config::listen::Listen;
use crate::config::listen::access::AccessKeys;
use crate::values::{Bytes, Span};

/// `[ledger.serve]`.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Ledger {
    /// The server of ledgers; a process has at most one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serve: Option<LedgerServe>,
}

impl Ledger {
    /// Whether there is no server.
    pub fn is_empty(&self) -> bool {
        self.serve.is_none()
    }
}

/// Where the ledgers come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LedgerSource {
    /// A generator.
    Synthetic,
    /// stellar-core, started and supervised.
    Captive,
    /// A directory of ledgers, or a framed file.
    File,
    /// A command with its meta stream on descriptor 3.
    Pipe,
    /// Another server: a relay.
    Follow,
}

impl fmt::Display for LedgerSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LedgerSource::Synthetic => "synthetic",
            LedgerSource::Captive => "captive",
            LedgerSource::File => "file",
            LedgerSource::Pipe => "pipe",
            LedgerSource::Follow => "follow",
        })
    }
}

impl FromStr for LedgerSource {
    type Err = String;

    fn from_str(text: &str) -> Result<LedgerSource, String> {
        Ok(match text {
            "synthetic" => LedgerSource::Synthetic,
            "captive" => LedgerSource::Captive,
            "file" => LedgerSource::File,
            "pipe" => LedgerSource::Pipe,
            "follow" => LedgerSource::Follow,
            _ => return Err(format!("\"{text}\" is not a source: write captive, file, follow, pipe or synthetic")),
        })
    }
}

/// When stored ledgers are made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LedgerSync {
    /// Only when a segment is sealed.
    Seal,
    /// After every ledger.
    EveryLedger,
    /// At most this long after a write.
    Interval(Span),
}

impl fmt::Display for LedgerSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LedgerSync::Seal => f.write_str("seal"),
            LedgerSync::EveryLedger => f.write_str("every-ledger"),
            LedgerSync::Interval(span) => span.fmt(f),
        }
    }
}

impl FromStr for LedgerSync {
    type Err = String;

    fn from_str(text: &str) -> Result<LedgerSync, String> {
        match text {
            "seal" => Ok(LedgerSync::Seal),
            "every-ledger" => Ok(LedgerSync::EveryLedger),
            span => span.parse().map(LedgerSync::Interval).map_err(|_| {
                format!("\"{text}\" is not valid: write \"seal\", \"every-ledger\", or a duration such as \"1s\"")
            }),
        }
    }
}

/// When chunks are compressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Compress {
    /// Unless the encoders are too slow, or the link has spare capacity.
    Auto,
    /// Unless the encoders are too slow.
    Always,
    /// Not at all.
    Never,
}

impl fmt::Display for Compress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Compress::Auto => "auto",
            Compress::Always => "always",
            Compress::Never => "never",
        })
    }
}

impl FromStr for Compress {
    type Err = String;

    fn from_str(text: &str) -> Result<Compress, String> {
        match (text, crate::values::truth(text)) {
            ("auto", _) => Ok(Compress::Auto),
            ("always", _) | (_, Ok(true)) => Ok(Compress::Always),
            ("never", _) | (_, Ok(false)) => Ok(Compress::Never),
            _ => Err("write auto, always (or true), never (or false)".into()),
        }
    }
}

/// When a core with `idle = "park"` polls instead of sleeping.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LedgerSpin {
    /// While a ledger is open.
    Open,
    /// Never.
    Never,
}

impl fmt::Display for LedgerSpin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LedgerSpin::Open => "open",
            LedgerSpin::Never => "never",
        })
    }
}

impl FromStr for LedgerSpin {
    type Err = String;

    fn from_str(text: &str) -> Result<LedgerSpin, String> {
        match text {
            "open" => Ok(LedgerSpin::Open),
            "never" => Ok(LedgerSpin::Never),
            _ => Err(format!("\"{text}\" is not valid: write open or never")),
        }
    }
}

as_text!(LedgerSync);

/// `[ledger.serve]`: streams raw ledgers from one source to any number of subscribers while they are being written, and stores them.
///
/// Its workers are the source (or the relay), the encoders and the fan-out. The flags of `sluice ledger serve` have the same names as
/// these settings.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema, clap::Args))]
#[cfg_attr(feature = "cli", command(mut_args = flags::flag_of_key()))]
#[serde(deny_unknown_fields, default)]
pub struct LedgerServe {
    /// The core of the fan-out, which sends to the subscribers. Required with several `[[core]]`.
    #[cfg_attr(feature = "cli", arg(skip))]
    pub core: String,
    /// The core of the source. Without it the source runs on `core`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "cli", arg(skip))]
    pub source_core: Option<String>,
    /// The cores of the encoders, in turn. Without them the encoders run on the source's core.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "cli", arg(skip))]
    pub encoder_cores: Vec<String>,
    /// The address and port for subscribers; ":8462" is every address.
    pub listen: Listen,
    /// Where the ledgers come from: synthetic, captive, file, pipe or follow.
    pub source: LedgerSource,
    /// When a core without work polls instead of sleeping: open (while the source is writing a ledger) or never.
    pub spin: LedgerSpin,

    /// The maximum number of stored ledgers. Without it, real ledgers have no limit, and generated ones have 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<u32>,
    /// The most bytes of stored ledgers; 0: no limit.
    pub retention_bytes: Bytes,
    /// The age at which a stored ledger is deleted; 0s: never.
    pub retention_age: Span,
    /// Bytes of a segment file.
    pub segment_bytes: Bytes,
    /// When written ledgers are made durable: seal (at the end of a segment), every-ledger, or at the latest after this time. If you
    /// give a time, the live ledgers of a node are still synced immediately.
    pub sync: LedgerSync,
    /// The most bytes of completed ledgers that wait in memory for the disk.
    pub backlog_bytes: Bytes,
    /// The ledgers are stored in the subdirectory ledgers of this directory.
    #[serde(deserialize_with = "fields::path")]
    pub data_dir: PathBuf,
    /// Delete all stored ledgers if the source proves a different history or network. A gap proves none, so a reset network that has
    /// passed the stored ledgers needs the command "sluice ledger reset".
    pub reset: bool,

    /// The ledger at which the source starts. 0 means the source's own first ledger, or else ledger 1. With 0, a captive node continues
    /// after the stored ledgers, or starts at the latest checkpoint if none is stored.
    pub start_ledger: u32,
    /// file, synthetic: the time over which the bytes of a ledger arrive.
    pub emit_window: Span,
    /// file: the time between the beginnings of two ledgers.
    pub cadence: Span,
    /// The network's passphrase. captive: the default comes from `core_config`, and the two must agree. pipe, file: it is sent to
    /// subscribers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_passphrase: Option<String>,
    /// captive: the node's program. The default is stellar-core from PATH.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub core_binary: Option<PathBuf>,
    /// captive: the configuration file of stellar-core.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub core_config: Option<PathBuf>,
    /// captive: the URLs of history archives, in addition to those of `core_config`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "cli", arg(value_delimiter = ',', num_args = 1))]
    pub history_archive_urls: Vec<String>,
    /// captive: the directory of the node. The default is captive-core in `data_dir`.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub storage_dir: Option<PathBuf>,
    /// pipe: the command that writes ledgers to its descriptor 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pipe_cmd: Option<String>,
    /// pipe, captive: the size of the pipe that the kernel is asked for.
    pub pipe_size: Bytes,
    /// file: a directory of ledgers, or a framed file.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub file_dir: Option<PathBuf>,
    /// file: the number of ledgers; 0: repeat them without end.
    pub file_count: u32,
    /// Number the ledgers from `start_ledger` on, ignoring their own sequence numbers. By default, only the file source does this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renumber: Option<bool>,
    /// synthetic: bytes of a ledger.
    pub synthetic_size: Bytes,
    /// synthetic: generate ledgers that compress about as well as real ones.
    pub synthetic_compressible: bool,
    /// synthetic: the time between the beginnings of two ledgers.
    pub synthetic_interval: Span,
    /// synthetic: the number of ledgers; 0: no end.
    pub synthetic_count: u32,
    /// follow: the URL of the server whose ledgers this server relays. Give up to 8, with commas between them, to use the next when one
    /// fails.
    #[serde(with = "fields::list", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "cli", schemars(with = "Option<String>"), arg(num_args = 1))]
    pub upstream: Vec<String>,
    /// follow: a file with the bearer token.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub upstream_token_file: Option<PathBuf>,
    /// follow: certificates (PEM) that the server's certificate is checked against. By default, this host's trusted certificates are
    /// used.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub upstream_ca: Option<PathBuf>,
    /// follow: connections that share the chunks, if the server offers this.
    pub upstream_flows: u32,

    /// Bytes of a chunk.
    pub chunk_size: Bytes,
    /// Bytes of the last chunks of a ledger. Small ones arrive sooner.
    pub tail_size: Bytes,
    /// When chunks are compressed: auto (unless the link has spare capacity), always or never.
    #[cfg_attr(feature = "cli", arg(num_args = 0..=1, default_missing_value = "always"))]
    pub compress: Compress,
    /// The zstd level. Under load a lower one is used.
    pub compress_level: i32,
    /// The number of encoders; 0: one for each of their cores.
    pub compress_workers: u32,

    /// TLS: the certificate chain (PEM), read again on SIGHUP.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// TLS: the key of the certificate (PEM), read again on SIGHUP.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// A file of bearer tokens, one on each line, read again on SIGHUP. Without it every client may connect.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub tokens: Option<PathBuf>,
    /// Accept other hosts without TLS or tokens.
    pub insecure: bool,
    /// The most subscribers.
    pub subscribers_max: u32,
    /// The most subscribers from one address.
    pub subscribers_per_address_max: u32,
    /// The most connections that share the chunks of one subscriber.
    pub flows_max: u32,
    /// A connection is closed when its host does not answer for this long.
    pub dead_after: Span,
    /// At the stop, subscribers have this long to receive the ledger that is being sent.
    pub drain: Span,

    /// Settings for a measurement. They are not keys of the TOML.
    #[serde(skip)]
    #[cfg_attr(feature = "cli", arg(skip))]
    pub trial: LedgerTrial,
}

/// Settings that only `sluice ledger bench` uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LedgerTrial {
    /// The source starts when this many subscribers are connected.
    pub hold_for: u32,
    /// Send a ledger only when it is complete, for comparison.
    pub whole: bool,
    /// END has the time at which the encoders have finished the ledger, not the time of the source's last byte.
    pub stamp_drained: bool,
    /// The server continues after the end of the source: subscribers stay connected and can read stored ledgers.
    pub stay: bool,
}

impl Default for LedgerServe {
    fn default() -> LedgerServe {
        LedgerServe {
            core: String::new(),
            source_core: None,
            encoder_cores: Vec::new(),
            listen: Listen::Address(SocketAddr::from((Ipv4Addr::LOCALHOST, LedgerServe::PORT))),
            source: LedgerSource::Synthetic,
            retention: None,
            retention_bytes: Bytes(0),
            retention_age: Span(Duration::ZERO),
            segment_bytes: Bytes(1 << 30),
            sync: LedgerSync::Interval(Span(Duration::from_secs(1))),
            backlog_bytes: Bytes(1 << 30),
            data_dir: "sluice-data".into(),
            reset: false,
            start_ledger: 0,
            pipe_size: Bytes(1 << 20),
            emit_window: Span(Duration::from_millis(15)),
            cadence: Span(Duration::from_millis(600)),
            core_binary: None,
            core_config: None,
            history_archive_urls: Vec::new(),
            storage_dir: None,
            network_passphrase: None,
            file_dir: None,
            file_count: 0,
            renumber: None,
            pipe_cmd: None,
            synthetic_size: Bytes(204_800),
            synthetic_compressible: false,
            synthetic_interval: Span(Duration::from_secs(1)),
            synthetic_count: 0,
            upstream: Vec::new(),
            upstream_token_file: None,
            upstream_ca: None,
            upstream_flows: 1,
            chunk_size: Bytes(256 << 10),
            tail_size: LedgerServe::TAIL_SIZE,
            compress: Compress::Auto,
            compress_level: 1,
            compress_workers: 0,
            spin: LedgerSpin::Open,
            flows_max: 8,
            subscribers_max: 10_000,
            subscribers_per_address_max: 1_000,
            dead_after: Span(Duration::from_secs(30)),
            drain: Span(Duration::from_secs(10)),
            cert: None,
            key: None,
            tokens: None,
            insecure: false,
            trial: LedgerTrial::default(),
        }
    }
}

impl LedgerServe {
    /// The usual port of the protocol.
    pub const PORT: u16 = 8_462;
    /// An eighth of a chunk. So the end of a ledger is encoded, sent and decoded in an eighth of the time.
    pub const TAIL_SIZE: Bytes = Bytes(32 << 10);

    /// Most generated ledgers without `retention`. Their source has no end and can make them again: 2 GB at the default size.
    pub const GENERATED_RETENTION: u32 = 10_000;

    /// A server with every default.
    pub fn new(core: impl Into<String>) -> LedgerServe {
        LedgerServe { core: core.into(), ..LedgerServe::default() }
    }

    /// All URLs of `upstream`, with commas between them. Each of its items can be such a list too.
    pub fn upstream_list(&self) -> String {
        self.upstream.join(",")
    }

    pub fn access_keys(&self) -> AccessKeys<'_> {
        let (cert, key, tokens) = (self.cert.as_deref(), self.key.as_deref(), self.tokens.as_deref());
        AccessKeys { cert, key, tokens, insecure: self.insecure }
    }

    /// The core of the source's worker.
    pub fn source_core(&self) -> &str {
        self.source_core.as_deref().unwrap_or(&self.core)
    }

    /// The core of each encoder; empty without compression. A relay sends chunks on without compressing them.
    pub fn encoder_cores(&self) -> Vec<&str> {
        if self.compress == Compress::Never || self.source == LedgerSource::Follow {
            return Vec::new();
        }
        let cores: Vec<&str> = match self.encoder_cores.as_slice() {
            [] => vec![self.source_core()],
            cores => cores.iter().map(String::as_str).collect(),
        };
        let workers = match self.compress_workers {
            0 => cores.len(),
            workers => workers as usize,
        };
        cores.iter().copied().cycle().take(workers).collect()
    }

    /// Bytes of the last chunks: never more than those of all others.
    pub fn tail_size(&self) -> Bytes {
        self.tail_size.min(self.chunk_size)
    }

    pub fn segments_dir(&self) -> PathBuf {
        self.data_dir.join("ledgers")
    }

    /// The ledger node's own directory.
    pub fn storage_dir(&self) -> PathBuf {
        self.storage_dir.clone().unwrap_or_else(|| self.data_dir.join("captive-core"))
    }

    /// Whether the server numbers the ledgers itself. Those of any other source may be real.
    pub fn generates(&self) -> bool {
        self.source == LedgerSource::Synthetic || self.source != LedgerSource::Follow && self.renumber()
    }

    /// The limit for the number of stored ledgers, if each source that may give real ledgers does so.
    pub fn expected_retention(&self) -> Option<u32> {
        self.retention.or(self.generates().then_some(LedgerServe::GENERATED_RETENTION))
    }

    /// Whether ledgers get new numbers.
    pub fn renumber(&self) -> bool {
        self.renumber.unwrap_or(self.source == LedgerSource::File)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    fn parsed(lines: &str) -> Result<LedgerServe, String> {
        let text = format!("[ledger.serve]\ncore = \"c\"\n{lines}");
        let config = config::parse(&text).map_err(|error| error.to_string())?;
        Ok(config.ledger.serve.expect("the section"))
    }

    #[test]
    fn a_section_without_options_has_the_defaults() {
        assert_eq!(parsed(""), Ok(LedgerServe::new("c")));
        assert!(config::parse("").expect("parses").ledger.is_empty());
    }

    #[test]
    fn what_is_written_is_what_was_read() {
        let lines = "listen = \":8462\"\nsource = \"captive\"\nsync = \"every-ledger\"\ncompress = \"never\"\n\
                     spin = \"never\"\nhistory_archive_urls = [\"https://a\"]\nrenumber = false\ncert = \"/c\"";
        let read = parsed(lines).expect("parses");
        assert_eq!(read.listen, Listen::Port(8462));
        assert_eq!(read.sync, LedgerSync::EveryLedger);
        let config = config::Config { ledger: Ledger { serve: Some(read) }, ..config::Config::default() };
        assert_eq!(config::parse(&toml::to_string(&config).expect("prints")).expect("parses"), config);
    }

    #[test]
    fn other_words_are_refused_with_those_that_are_right() {
        for (line, part) in [
            ("listen = \"here\"", "the port is missing"),
            ("listen = \"example.invalid:8462\"", "not an address"),
            ("listen = \"127.0.0.1:99999\"", "not an address"),
            ("source = \"tape\"", "synthetic"),
            ("sync = \"soon\"", "every-ledger"),
            ("compress = \"true\"", "always"),
            ("spin = \"on\"", "open"),
            ("emit_window = \"-5ms\"", "is negative"),
            ("chunk_size = \"big\"", "not a size"),
            ("retention = -1", "u32"),
            ("colour = 3", "colour"),
        ] {
            let error = parsed(line).expect_err(line);
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn encoders_go_round_their_cores() {
        let mut serve = LedgerServe::new("c");
        assert_eq!(serve.encoder_cores(), ["c"]);
        serve.source_core = Some("s".into());
        assert_eq!(serve.encoder_cores(), ["s"]);
        serve.encoder_cores = vec!["a".into(), "b".into()];
        assert_eq!(serve.encoder_cores(), ["a", "b"]);
        serve.compress_workers = 3;
        assert_eq!(serve.encoder_cores(), ["a", "b", "a"]);
        serve.compress = Compress::Never;
        assert!(serve.encoder_cores().is_empty());
    }
}
