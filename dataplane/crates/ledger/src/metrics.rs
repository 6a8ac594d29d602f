//! The ledger job's metrics, status and health.

use serde_json::{Value, json};
use sluice_base::sync::latest::Latest;
use sluice_base::sys::{clock, file};
use sluice_base::units::NANOS_PER_SECOND;
use sluice_runtime::metrics::counter::CounterReader;
use sluice_runtime::metrics::counter_table::{self, add_json, samples, to_json};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::history::Count;
use sluice_runtime::metrics::loss::{self, Loss, LossKind};
use sluice_runtime::metrics::table::{Metric, Sample, Source};

use super::archive::format::Bounds;
use super::archive::history::History;
use super::counters::*;
use super::node::log_parser::{Cause, Failure};
use super::ranges::Ranges;

/// The ledger job's source of metrics and status.
pub struct LedgerStatus {
    /// The fan-out.
    pub fanout: FanoutView,
    /// The source's counters; `None` for a relay.
    pub source: Option<CounterReader<SourceCounter>>,
    /// A relay's counters.
    pub relay: Option<CounterReader<RelayCounter>>,
    /// Each encoder's counters.
    pub encoders: Vec<CounterReader<EncodeCounter>>,
    /// The limits of the archive; `None` without an archive.
    pub bounds: Option<Latest<Bounds>>,
    /// Time without a new ledger after which the source or the upstream server counts as silent, ns.
    pub silent_ns: i64,
}

impl LedgerStatus {
    /// The compression ratio of all chunks so far; `None` before the first.
    pub fn ratio(&self) -> Option<f64> {
        let packed = self.fanout.get(FanoutCounter::PackedBytes);
        (packed > 0).then(|| self.fanout.get(FanoutCounter::RawBytes) as f64 / packed as f64)
    }
}

const RATIO: Metric = Metric::gauge(
    "sluice_ledger_compression_ratio",
    &[],
    "Compression ratio of all chunks so far: uncompressed bytes divided by sent bytes",
);

const GAPS: Metric = Metric::gauge("sluice_ledger_gaps", &[], "Gaps in the stored ledgers; a damaged ledger is a gap");
const MISSING: Metric =
    Metric::gauge("sluice_ledger_missing_ledgers", &[], "Ledgers in the gaps between the stored ledgers");
const UNSERVED: Metric = Metric::gauge(
    "sluice_ledger_unserved_segments",
    &[],
    "Segments that cannot be read, or that contradict the stored ledgers",
);
const CLOSE_TIME: Metric = Metric::gauge(
    "sluice_ledger_latest_close_time_seconds",
    &[],
    "When the network closed the latest ledger, since the Unix epoch; only for real ledgers",
);

const NODE_FAILED: Metric = Metric::gauge(
    "sluice_ledger_node_failed",
    &["reason"],
    "Whether the node has failed for this reason, and has given no ledger since",
);

const CERTIFICATE_EXPIRY: Metric = Metric::gauge(
    "sluice_ledger_certificate_expiry_seconds",
    &[],
    "When the certificate in use expires, since the Unix epoch; only with TLS",
);

/// Most gaps, and most segments, that the status names.
const GAPS_SHOWN_MAX: usize = 100;

/// Every metric of the job.
pub fn metrics() -> Vec<Metric> {
    [
        counter_table::metrics(FanoutCounter::FIELDS),
        vec![RATIO, GAPS, MISSING, UNSERVED, CLOSE_TIME, NODE_FAILED, CERTIFICATE_EXPIRY],
        counter_table::metrics(SourceCounter::FIELDS),
        counter_table::metrics(RelayCounter::FIELDS),
        counter_table::metrics(EncodeCounter::FIELDS),
        #[cfg(feature = "appliance")]
        counter_table::metrics(super::json_rpc::Counters::FIELDS),
    ]
    .concat()
}

impl Source for LedgerStatus {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples(FanoutCounter::FIELDS, &self.fanout.counters, &[], out);
        if let Some(ratio) = self.ratio() {
            out.push(RATIO.sample(&[], ratio));
        }
        let gaps = self.gaps();
        out.push(GAPS.sample(&[], gaps.len() as f64));
        out.push(MISSING.sample(&[], missing(&gaps) as f64));
        out.push(UNSERVED.sample(&[], self.unserved().len() as f64));
        out.extend(self.close_time().map(|seconds| CLOSE_TIME.sample(&[], seconds as f64)));
        if let Some(counters) = &self.source {
            samples(SourceCounter::FIELDS, counters, &[], out);
            let failed = self.node_failure().map(|failure| failure.cause);
            out.extend(
                Cause::LABELS.map(|(cause, label)| NODE_FAILED.sample(&[label], f64::from(failed == Some(cause)))),
            );
        }
        if let Some(counters) = &self.relay {
            samples(RelayCounter::FIELDS, counters, &[], out);
        }
        for (index, counters) in self.encoders.iter().enumerate() {
            samples(EncodeCounter::FIELDS, counters, &[&index.to_string()], out);
        }
        self.fanout.rpc.iter().for_each(|rpc| rpc.samples(out));
        #[cfg(feature = "ledger-tls")]
        if let Some(seconds) = self.fanout.access.tls.as_ref().and_then(|tls| tls.expiry_seconds()) {
            out.push(CERTIFICATE_EXPIRY.sample(&[], seconds as f64));
        }
    }

    fn status(&self) -> (&'static str, Value) {
        let (view, gaps) = (&self.fanout, self.gaps());
        let unserved = self.unserved().into_iter().take(GAPS_SHOWN_MAX);
        let mut status = json!({
            "core": view.core,
            "source": view.source,
            "address": view.address.get().map(ToString::to_string),
            "run": view.run(),
            "ended": view.end.get().map(|end| end.clone().err().unwrap_or_else(|| "source ended".into())),
            "compression_ratio": self.ratio(),
            "gaps": gaps.iter().take(GAPS_SHOWN_MAX).map(|gap| json!({"first": gap.0, "last": gap.1})).collect::<Value>(),
            "unserved_segments": unserved.map(|(key, what)| json!({"key": key, "what": what})).collect::<Value>(),
            "slow_clients": view.slow.json(),
            "access_problems": view.access.problems(),
            "missing_ledgers": missing(&gaps),
            "latest_close_time": self.close_time(),
            "latest_age_seconds": view.arrivals.age_seconds(clock::monotonic_ns()),
            "latest_pause_seconds": view.arrivals.pause_seconds(),
            "free_bytes": view.data_dir.as_ref().and_then(|path| Some(file::space(path).ok()?.available_bytes)),
        });
        add_json(FanoutCounter::FIELDS, &view.counters, &mut status);
        if let Some(counters) = &self.source {
            status["from"] = to_json(SourceCounter::FIELDS, counters);
        }
        if let Some(counters) = &self.relay {
            status["relay"] = to_json(RelayCounter::FIELDS, counters);
            status["relay"]["upstreams"] = json!(view.upstreams);
        }
        status["encoders"] = self.encoders.iter().map(|counters| to_json(EncodeCounter::FIELDS, counters)).collect();
        if let Some(rpc) = &view.rpc {
            status["rpc"] = rpc.status();
        }
        if let Some(bounds) = &self.bounds {
            // The first ledger of an empty store may be real.
            let may_be_real = self.close_time().is_some() || view.get(FanoutCounter::Latest) == 0;
            let bounds = bounds.clone().look().for_ledgers(may_be_real);
            status["bounds"] = json!({
                "ledgers_max": bounds.ledgers_max, "bytes_max": bounds.bytes_max,
                "age_seconds_max": bounds.age_ns_max.map(|age| age as f64 / 1e9),
            });
        }
        ("ledger", status)
    }

    fn counts(&self, out: &mut Vec<Count>) {
        let relayed = self.relay.as_ref().map(|relay| relay.get(RelayCounter::Bytes));
        let received = self.source.as_ref().map(|source| source.get(SourceCounter::Bytes)).or(relayed);
        for (name, total) in [("received", received.unwrap_or(0)), ("sent", self.fanout.get(FanoutCounter::SentBytes))]
        {
            out.push(Count { chart: "ledger_bytes", name: name.into(), total });
        }
    }

    fn losses(&self, out: &mut Vec<Loss>) {
        const NAME: &str = "ledger archive";
        let counters = [
            (LossKind::LedgersUnwritten, FanoutCounter::UnwrittenDropped),
            (LossKind::LedgersDamaged, FanoutCounter::LostLedgers),
            (LossKind::LedgerDiskFull, FanoutCounter::NoSpace),
            (LossKind::LedgerDiskFailed, FanoutCounter::DiskFailed),
        ];
        out.extend(counters.map(|(kind, counter)| Loss::new(kind, NAME, self.fanout.get(counter))));
        let gaps = self.gaps();
        if let Some(&(first, last)) = gaps.first() {
            let mut loss = Loss::new(LossKind::LedgerGap, NAME, missing(&gaps));
            loss.cause += &format!("; the first gap is {first} to {last}");
            loss.sentence =
                Some(format!("ledger.serve: {} from the stored ledgers", Ranges::from_iter(gaps).as_missing()));
            out.push(loss);
        }
    }

    fn health(&self, _now: i64, out: &mut Vec<Sign>) {
        let sign = |reason, shape, what: &str| Sign::new(reason, shape, "ledger", format!("ledger.serve: {what}"));
        let mut losses = Vec::new();
        self.losses(&mut losses);
        loss::signs(&losses, out);
        if let Some((path, why)) = self.unserved().first() {
            let what = format!("ledger.serve: {path} is not served: {why}");
            out.push(Sign::new(HealthReason::LedgerGap, SignRule::Holds, "ledger segments", what));
        }
        let new_gaps = SignRule::Grows(self.fanout.history.get().map_or(0, |history| history.new_gaps()));
        let what = "ledger.serve: the stored ledgers have a new gap";
        out.push(Sign::new(HealthReason::LedgerLosing, new_gaps, "ledger gaps", what));
        out.extend(self.too_old().map(|what| sign(HealthReason::LedgerOld, SignRule::NotBegun, &what)));
        match self.fanout.end.get() {
            Some(Err(why)) => {
                out.push(sign(HealthReason::LedgerFailed, SignRule::Holds, &format!("the source failed: {why}")));
            }
            Some(Ok(())) => out.push(sign(HealthReason::LedgerEnded, SignRule::Holds, "the source has ended")),
            None if self.fanout.only_stored => {}
            None => self.progress(&sign, out),
        }
    }
}

impl super::counters::HistoryView for History {
    fn gaps(&self) -> Vec<(u32, u32)> {
        self.missing().iter().collect()
    }

    fn unserved(&self) -> Vec<(String, String)> {
        History::unserved(self).into_iter().map(|file| (file.path.display().to_string(), file.what)).collect()
    }

    fn new_gaps(&self) -> u64 {
        History::new_gaps(self)
    }

    fn close_time(&self) -> Option<u64> {
        Some(self.latest()?.close_time)
    }

    fn wrong_ledger(&self) -> Option<String> {
        Some(self.wrong()?.advice(self.data_dir()))
    }
}

/// How many ledgers these gaps have.
fn missing(gaps: &[(u32, u32)]) -> u64 {
    gaps.iter().map(|(first, last)| u64::from(last - first) + 1).sum()
}

impl LedgerStatus {
    fn gaps(&self) -> Vec<(u32, u32)> {
        self.fanout.history.get().map(|history| history.gaps()).unwrap_or_default()
    }

    fn unserved(&self) -> Vec<(String, String)> {
        self.fanout.history.get().map(|history| history.unserved()).unwrap_or_default()
    }

    fn node_failure(&self) -> Option<Failure> {
        self.fanout.node.as_ref()?.failure()
    }

    /// The close time of the latest real ledger, in seconds since the Unix epoch.
    fn close_time(&self) -> Option<u64> {
        self.fanout.history.get()?.close_time()
    }

    /// Why the latest ledger is too old for a ready process.
    fn too_old(&self) -> Option<String> {
        let most_ns = Some(self.fanout.ready_age_ns).filter(|&most_ns| most_ns > 0)?;
        let Some(closed) = self.close_time() else { return Some("no ledger with a close time has come yet".into()) };
        let closed_ns = i64::try_from(closed).unwrap_or(i64::MAX).saturating_mul(NANOS_PER_SECOND);
        let what = || format!("the latest ledger closed more than {} s ago", most_ns as f64 / 1e9);
        (clock::utc_ns().saturating_sub(closed_ns) > most_ns).then(what)
    }

    /// The signs of a source, or of a relay's upstream server, that has not ended.
    fn progress(&self, sign: &dyn Fn(HealthReason, SignRule, &str) -> Sign, out: &mut Vec<Sign>) {
        if let Some(failure) = self.node_failure() {
            let what = format!("no new ledger since this failure: {}", failure.text);
            out.push(sign(HealthReason::LedgerFailed, SignRule::Holds, &what));
        }
        if let Some(what) = self.fanout.history.get().and_then(|history| history.wrong_ledger()) {
            out.push(sign(HealthReason::LedgerFailed, SignRule::Holds, &what));
        }
        let (begun, latest, not_begun) = match (&self.source, &self.relay) {
            (Some(source), _) => {
                let latest = source.get(SourceCounter::Latest);
                (latest > 0 || source.get(SourceCounter::Open) == 1, latest, "no ledger has come from the source yet")
            }
            (None, Some(relay)) => {
                if relay.get(RelayCounter::Connected) == 0 {
                    let what = "there is no connection to the upstream server";
                    out.push(sign(HealthReason::RelayDisconnected, SignRule::Holds, what));
                }
                let known = relay.get(RelayCounter::Connections) > 0 || self.fanout.get(FanoutCounter::Latest) > 0;
                (known, relay.get(RelayCounter::Latest), "the upstream server's run is not known yet")
            }
            (None, None) => return,
        };
        if !begun {
            out.push(sign(HealthReason::LedgerNotBegun, SignRule::NotBegun, not_begun));
        } else if self.relay.as_ref().is_none_or(|relay| relay.get(RelayCounter::Connected) == 1) {
            let what = format!("no new ledger came for {} s", self.silent_ns / 1_000_000_000);
            out.push(sign(HealthReason::LedgerSilent, SignRule::Still(latest), &what).after(self.silent_ns));
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_runtime::metrics::counter::counters;

    use super::*;

    #[test]
    fn metrics_have_their_labels() {
        let (mut writer, fanout) = fanout_metrics("main".into(), "synthetic".into());
        let counted =
            FanoutCounters { refused_token: 3, raw_bytes: 100, packed_bytes: 50, ..FanoutCounters::default() };
        FanoutCounter::write(&mut writer.counters, &counted);
        let (mut encoder, reader) = counters();
        encoder.set(EncodeCounter::Chunks, 7);
        let (mut source, source_reader) = counters();
        source.set(SourceCounter::EmissionNs, 1_500_000_000);
        let status = LedgerStatus {
            fanout,
            source: Some(source_reader),
            relay: None,
            encoders: vec![reader],
            bounds: None,
            silent_ns: 0,
        };
        let bounds = Bounds { ledgers_max: Some(40), bytes_max: None, age_ns_max: Some(90_000_000_000) };
        let status = LedgerStatus { bounds: Some(Latest::new(bounds)), ..status };
        let mut samples = Vec::new();
        status.samples(&mut samples);
        let sample = |name: &str, label: (&str, &str)| {
            let named = samples.iter().filter(|sample| sample.name == name);
            named.filter(|sample| sample.labels.iter().any(|(n, v)| (*n, v.as_str()) == label)).map(|s| s.value).next()
        };
        assert_eq!(sample("sluice_ledger_refused_connections", ("reason", "token")), Some(3.0));
        assert_eq!(sample("sluice_ledger_refused_connections", ("reason", "tls")), Some(0.0));
        assert_eq!(sample("sluice_ledger_encoder_chunks", ("queue", "0")), Some(7.0));
        assert_eq!(
            samples.iter().find(|sample| sample.name == "sluice_ledger_source_emission_seconds").map(|s| s.value),
            Some(1.5)
        );
        assert!(samples.iter().all(|sample| sample.name.starts_with("sluice_ledger_")));
        let (key, value) = status.status();
        assert_eq!(
            (key, value["refused_token"].as_u64(), value["compression_ratio"].as_f64()),
            ("ledger", Some(3), Some(2.0))
        );
        assert_eq!(value["encoders"][0]["chunks"].as_u64(), Some(7));
        assert_eq!(value["bounds"], json!({"ledgers_max": 40, "bytes_max": null, "age_seconds_max": 90.0}));
        status.bounds.as_ref().expect("given").set(Bounds { bytes_max: Some(5), ..bounds });
        assert_eq!(status.status().1["bounds"]["bytes_max"], 5, "as a reload sets it");
    }
}
