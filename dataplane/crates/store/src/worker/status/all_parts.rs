//! Shows the parts of each store as one store.

use std::sync::Arc;

use serde_json::{Value, json};
use sluice_runtime::metrics::health_sign::Sign;
use sluice_runtime::metrics::loss::Loss;
use sluice_runtime::metrics::table::{Kind, Sample, Source, join_equal};

use super::StoreView;

/// The gauges and the keys of `/status` for which a store has the highest value of its parts. All other numbers are sums.
const HIGHEST: [&str; 10] = [
    "free_bytes",
    "total_bytes",
    "covered_seconds",
    "oldest_waiting_seconds",
    "running_seconds",
    "full",
    "short",
    "late",
    "failing",
    "resending_stopped",
];

/// The status of every store, from the views of their parts. The parts of a store are side by side.
pub struct Stores(pub Vec<Arc<StoreView>>);

impl Stores {
    fn each(&self) -> impl Iterator<Item = &[Arc<StoreView>]> {
        self.0.chunk_by(|a, b| a.whole == b.whole)
    }

    /// Keeps the limits after the last delivery. A part can delete more when it has seen what the others deleted.
    pub fn retain_at_end(&self) {
        for parts in self.each() {
            let round = || parts.iter().map(|part| part.retain_at_end()).sum::<usize>();
            round();
            while parts.len() > 1 && round() > 0 {}
        }
    }
}

impl Source for Stores {
    fn samples(&self, out: &mut Vec<Sample>) {
        let mut samples = Vec::new();
        self.0.iter().for_each(|part| part.samples(&mut samples));
        out.extend(join_equal(samples, |sample, other| {
            let word = sample.name.trim_start_matches("sluice_store_").trim_start_matches("destination_");
            let is_highest = sample.kind == Kind::Gauge && HIGHEST.contains(&word);
            if is_highest { sample.value.max(other) } else { sample.value + other }
        }));
    }

    fn status(&self) -> (&'static str, Value) {
        ("stores", self.each().map(status).collect())
    }

    fn losses(&self, out: &mut Vec<Loss>) {
        // The capture has listed its losses by now.
        self.0.iter().for_each(|part| part.name_repair(out));
        out.extend(self.0.iter().flat_map(|part| part.losses(part.name())));
    }

    fn health(&self, _now: i64, out: &mut Vec<Sign>) {
        self.0.iter().for_each(|part| part.health(out));
    }
}

fn status(parts: &[Arc<StoreView>]) -> Value {
    let mut statuses: Vec<Value> = parts.iter().map(|part| part.status()).collect();
    if statuses.len() == 1 {
        return statuses.remove(0);
    }
    let row = |(part, status): (&Arc<StoreView>, &Value)| json!({"path": part.path, "written": !part.feeds.is_empty(), "stored": status["stored"], "kept_bytes": status["kept_bytes"]});
    let rows: Value = parts.iter().zip(&statuses).map(row).collect();
    let mut whole = statuses.remove(0);
    statuses.into_iter().for_each(|part| add("", &mut whole, part));
    (whole["path"], whole["parts"]) = (parts[0].whole.1.as_str().into(), rows);
    whole
}

/// Adds the value of a key in one part to that of the whole store.
fn add(key: &str, whole: &mut Value, part: Value) {
    match (whole, part) {
        _ if matches!(key, "feeds" | "bounds") => {}
        (Value::Object(whole), Value::Object(part)) => {
            part.into_iter().for_each(|(key, value)| add(&key, whole.entry(&key).or_insert(Value::Null), value));
        }
        // All parts have the same destinations, in the same order.
        (Value::Array(whole), Value::Array(part)) if key == "destinations" => {
            whole.iter_mut().zip(part).for_each(|(whole, part)| add(key, whole, part));
        }
        (Value::Array(whole), Value::Array(part)) => whole.extend(part),
        (Value::Bool(whole), Value::Bool(part)) => *whole |= part,
        (Value::Number(whole), Value::Number(part)) => {
            let (a, b) = (whole.as_u64().unwrap_or(0), part.as_u64().unwrap_or(0));
            *whole = if HIGHEST.contains(&key) { a.max(b) } else { a + b }.into();
        }
        (whole @ Value::Null, part) => *whole = part,
        _ => {}
    }
}
