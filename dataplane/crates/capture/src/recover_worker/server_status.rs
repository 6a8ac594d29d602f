//! The request servers in the metrics, the status and the health.

use serde_json::Value;
use sluice_base::sys::clock;
use sluice_runtime::metrics::counter::CounterReader;
use sluice_runtime::metrics::counter_table::{self, add_json, counters, samples, to_json};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::table::{Metric, Sample, Source};

use super::RecoverCounter;
use super::trouble::explained;

/// The name of the side that the answers of a request server form.
pub(crate) const RECOVER_SIDE: &str = "recover";

counters! {
    /// Counters of the request server of one feed.
    pub enum ServerCounter ["feed"] {
        counter unrequested as Unrequested("Messages from the request server that were not requested, and were left out", "sluice_capture_recover_server_unrequested_messages");
        counter repeated as Repeated("Second answers to a request that was sent again", "sluice_capture_recover_server_repeated_packets");
        counter other_sender as OtherSender("Packets that were no answer to a request", "sluice_capture_recover_server_useless_packets" reason "other_sender");
        counter junk as Junk("Packets that were no answer to a request", "sluice_capture_recover_server_useless_packets" reason "junk");
        counter other_session as OtherSession("Packets that were no answer to a request", "sluice_capture_recover_server_useless_packets" reason "other_session");
        counter other_messages as OtherMessages("Packets that were no answer to a request", "sluice_capture_recover_server_useless_packets" reason "other_messages");
        hidden round_trip_ns as RoundTripNs("Smoothed time from a request to its answer", "sluice_capture_recover_server_round_trip_seconds");
        hidden cause as Cause("The number of the cause why the server does not help; 0: none");
        hidden fails_from_ns as FailsFromNs("The cause counts from this time, monotonic ns");
        hidden fails_until_ns as FailsUntilNs("The cause counts until this time, monotonic ns");
    }
}

const FAILING: Metric = Metric::gauge(
    "sluice_capture_recover_server_failing",
    &["feed"],
    "Whether requests have had no useful answer for 2 s. The health reason recover_fails has the cause",
);

pub(crate) fn metrics() -> Vec<Metric> {
    [counter_table::metrics(ServerCounter::FIELDS), vec![FAILING]].concat()
}

/// The request server of one feed.
pub struct ServerView {
    pub feed: String,
    pub requests: CounterReader<RecoverCounter>,
    pub server: String,
    pub counters: CounterReader<ServerCounter>,
}

impl ServerView {
    /// The label and the text of the cause, if the server does not help.
    fn failure(&self, now: i64) -> Option<(&'static str, &'static str)> {
        let time = |counter| self.counters.get(counter) as i64;
        let fails = (time(ServerCounter::FailsFromNs)..time(ServerCounter::FailsUntilNs)).contains(&now);
        explained(self.counters.get(ServerCounter::Cause)).filter(|_| fails)
    }
}

/// The request server of each feed that has one.
#[derive(Default)]
pub struct RequestServers(pub Vec<ServerView>);

impl Source for RequestServers {
    fn samples(&self, out: &mut Vec<Sample>) {
        for view in &self.0 {
            let feed = view.feed.as_str();
            samples(RecoverCounter::FIELDS, &view.requests, &[feed], out);
            samples(ServerCounter::FIELDS, &view.counters, &[feed], out);
            out.push(FAILING.sample(&[feed], f64::from(u8::from(view.failure(clock::monotonic_ns()).is_some()))));
        }
    }

    fn status(&self) -> (&'static str, Value) {
        let of_feed = |view: &ServerView| {
            let mut json = to_json(RecoverCounter::FIELDS, &view.requests);
            json["feed"] = view.feed.as_str().into();
            add_json(ServerCounter::FIELDS, &view.counters, &mut json);
            let round_trip_ns = Some(view.counters.get(ServerCounter::RoundTripNs)).filter(|ns| *ns != u64::MAX);
            json["server"] = view.server.as_str().into();
            json["round_trip_ns"] = round_trip_ns.into();
            json["failure"] = view.failure(clock::monotonic_ns()).map(|(label, _)| label).into();
            json
        };
        ("recover", self.0.iter().map(of_feed).collect())
    }

    fn health(&self, now: i64, out: &mut Vec<Sign>) {
        for view in &self.0 {
            let feed = view.feed.as_str();
            let Some((_, cause)) = view.failure(now) else { continue };
            let what = format!("feed \"{feed}\": request server {} does not help: {cause}", view.server);
            out.push(Sign::new(HealthReason::RecoverFails, SignRule::Holds, feed, what));
        }
    }
}

/// Names the side of the answers in an arbiter's report. It follows the `sides` of the configuration.
pub(crate) fn name_recover_side(report: &mut Value, sides: usize) {
    for stream in report.get_mut("streams").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(side) = stream["sides"].get_mut(sides) {
            side["side"] = RECOVER_SIDE.into();
        }
    }
}
