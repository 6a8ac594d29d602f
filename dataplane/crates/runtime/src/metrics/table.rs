//! Metrics: what the jobs export, collected on the control thread from counters that the workers own.

use std::sync::{Arc, Mutex};

use sluice_base::sys::clock;

use super::health_sign::Sign;
use super::history::Count;
use super::loss::{self, Dated, DayStart, Loss, LossBook};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// One sample: `sluice_<job>_<noun>_<unit>` (`_total` is added for counters), labels, value.
#[derive(Clone, PartialEq, Debug)]
pub struct Sample {
    /// The metric's name without `_total`.
    pub name: &'static str,
    pub help: &'static str,
    /// Counter or gauge.
    pub kind: Kind,
    /// Labels, in a fixed order per name.
    pub labels: Vec<(&'static str, String)>,
    pub value: f64,
}

/// Joins the samples with the same name and labels, because Prometheus keeps only one of them. `combine` gives the new value.
pub fn join_equal(samples: Vec<Sample>, combine: impl Fn(&Sample, f64) -> f64) -> Vec<Sample> {
    let (mut joined, mut places) = (Vec::<Sample>::new(), std::collections::HashMap::new());
    for sample in samples {
        let place = *places.entry((sample.name, sample.labels.clone())).or_insert(joined.len());
        match joined.get_mut(place) {
            Some(first) => first.value = combine(first, sample.value),
            None => joined.push(sample),
        }
    }
    joined
}

/// The description of a metric: its row on the reference page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Metric {
    /// Its name without `_total`.
    pub name: &'static str,
    /// Counter or gauge.
    pub kind: Kind,
    /// Its labels, in the order of its samples.
    pub labels: &'static [&'static str],
    pub help: &'static str,
    /// The equations of the message balance that use it.
    pub identities: &'static [&'static str],
}

impl Metric {
    /// One that only grows.
    pub const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
        Metric { name, kind: Kind::Counter, labels, help, identities: &[] }
    }

    /// One that goes up and down.
    pub const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
        Metric { name, kind: Kind::Gauge, labels, help, identities: &[] }
    }

    /// The same metric, used by these equations.
    pub const fn in_identities(self, identities: &'static [&'static str]) -> Metric {
        Metric { identities, ..self }
    }

    /// A sample; `values` are the values of the labels, in their order.
    pub fn sample(&self, values: &[&str], value: f64) -> Sample {
        assert_eq!(values.len(), self.labels.len(), "{} has the labels {:?}", self.name, self.labels);
        let labels = self.labels.iter().zip(values).map(|(label, value)| (*label, (*value).to_string())).collect();
        Sample { name: self.name, help: self.help, kind: self.kind, labels, value }
    }

    pub fn scraped_name(&self) -> String {
        let total = if self.kind == Kind::Counter { "_total" } else { "" };
        format!("{}{total}", self.name)
    }

    /// The unit: the last word of the name, or `0 or 1`.
    pub fn unit(&self) -> &'static str {
        if self.kind == Kind::Gauge && self.help.starts_with("Whether") {
            return "0 or 1";
        }
        match self.name.rsplit('_').next().unwrap_or(self.name) {
            "second" => "bytes per second",
            "empty" => "times",
            "info" | "ratio" => "none",
            last => last,
        }
    }
}

/// A feed's messages in its store. The store counts them; the capture checks with them that no message is missing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredCounts {
    pub feed: String,
    /// Messages taken from the feed's arbiter.
    pub taken: u64,
    /// Messages in completed writes.
    pub stored: u64,
    /// Messages that could not be stored.
    pub lost: u64,
    /// Messages in blocks that are not written yet.
    pub in_flight: u64,
}

/// A source of metrics, of a part of `/status` and of health.
pub trait Source: Send + Sync {
    fn samples(&self, out: &mut Vec<Sample>);
    /// The job's part of `/status`: (key, value).
    fn status(&self) -> (&'static str, serde_json::Value);
    /// `/report`: the data quality of today. One source of the process has it.
    fn report(&self) -> Option<serde_json::Value> {
        None
    }
    /// The signs of this moment (`now`: monotonic ns). Called a few times a second.
    fn health(&self, _now: i64, _out: &mut Vec<Sign>) {}
    /// The counts for the charts of the status page. Called once a second, so it must not wait for a worker.
    fn counts(&self, _out: &mut Vec<Count>) {}
    /// The losses since the start; a count of 0 is none. Called a few times a second. `health` gives their [signs](loss::signs).
    fn losses(&self, _out: &mut Vec<Loss>) {}
    /// The current trading day of each live feed.
    fn days(&self, _out: &mut Vec<DayStart>) {}
}

#[derive(Clone, Default)]
pub struct Sources(Vec<Arc<dyn Source>>, Arc<Mutex<LossBook>>);

impl Sources {
    pub fn add(&mut self, source: Arc<dyn Source>) {
        self.0.push(source);
    }

    /// All samples, grouped by name in order of first appearance.
    pub fn samples(&self) -> Vec<Sample> {
        let mut samples = Vec::new();
        for source in &self.0 {
            source.samples(&mut samples);
        }
        let mut order: Vec<&'static str> = Vec::new();
        for sample in &samples {
            if !order.contains(&sample.name) {
                order.push(sample.name);
            }
        }
        samples.sort_by_key(|sample| order.iter().position(|name| *name == sample.name));
        samples
    }

    pub fn health(&self, now: i64) -> Vec<Sign> {
        let mut signs = Vec::new();
        for source in &self.0 {
            source.health(now, &mut signs);
        }
        signs
    }

    pub(super) fn counts(&self) -> Vec<Count> {
        let mut counts = Vec::new();
        self.0.iter().for_each(|source| source.counts(&mut counts));
        counts
    }

    /// The losses of all jobs since the start.
    pub fn losses(&self) -> Vec<Loss> {
        let mut losses = Vec::new();
        self.0.iter().for_each(|source| source.losses(&mut losses));
        loss::joined(losses)
    }

    /// Notes the growth of each loss, and divides it between the current trading day and earlier ones.
    pub(super) fn date_losses(&self) -> Vec<Dated> {
        // The lock comes first. An older list after a newer one would look like a filled gap.
        let mut book = self.1.lock().expect("another thread panicked while it held this lock");
        let mut days = Vec::new();
        self.0.iter().for_each(|source| source.days(&mut days));
        book.update(self.losses(), &days, clock::monotonic_ns(), clock::utc_ns())
    }

    /// The parts of `/status`.
    pub fn status(&self) -> serde_json::Map<String, serde_json::Value> {
        let parts = self.0.iter().map(|source| source.status()).map(|(key, value)| (key.to_string(), value));
        #[cfg(feature = "cli")]
        let parts = {
            let mut status: serde_json::Value = parts.collect();
            status["overview"] = super::overview::of(&status, &self.date_losses(), clock::utc_ns());
            status.as_object_mut().map(std::mem::take).into_iter().flatten()
        };
        parts.collect()
    }

    /// The answer to `/report`, where a source has one.
    pub fn report(&self) -> Option<serde_json::Value> {
        self.0.iter().find_map(|source| source.report())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_tells_its_name_unit_and_labels() {
        let lost =
            Metric::counter("sluice_store_lost_records", &["store", "reason"], "Records that could not be stored");
        assert_eq!((lost.scraped_name().as_str(), lost.unit()), ("sluice_store_lost_records_total", "records"));
        let sample = lost.sample(&["main", "no_space"], 3.0);
        assert_eq!(sample.labels, [("store", "main".to_string()), ("reason", "no_space".to_string())]);
        let full = Metric::gauge("sluice_store_full", &["store"], "Whether it is full");
        assert_eq!((full.scraped_name().as_str(), full.unit()), ("sluice_store_full", "0 or 1"));
        assert!(std::panic::catch_unwind(|| full.sample(&[], 1.0)).is_err(), "a sample without its label");
    }
}
