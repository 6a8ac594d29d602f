//! Finds a wrong unit in the `time` of a user's description. Each pause then seems to last days, and so begins a new run.

use sluice_base::wire::framing::form::Form;
use sluice_base::wire::framing::known;
use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::Protocol;
use sluice_feed::recognise::Sample;
use sluice_runtime::config::capture::protocols::own_form;
use sluice_runtime::values::day::DAY_NS;

use super::samples;
use crate::offline::capture_file::is_pipe;

/// A warning, if the send times of a capture match its capture times only with another unit.
pub(crate) fn warning(protocol: Protocol, file: &str) -> Option<String> {
    let form = own_form(protocol).filter(|_| !is_pipe(file))?;
    let (field, _) = form.time.as_ref()?.trim_end().rsplit_once(' ')?;
    let samples = samples(file).filter(|samples| !matches_capture(protocol, samples))?;

    let right = ["ns", "us", "ms", "s"].map(|unit| format!("{field} {unit}")).into_iter().find(|time| {
        let plan = Plan::new(&Form { time: Some(time.clone()), ..form.clone() });
        plan.and_then(known::without_name).is_ok_and(|tried| matches_capture(tried, &samples))
    })?;
    Some(format!(
        "the send times of {:?} have a wrong unit, which can give false restarts and losses: write time = {right:?}",
        form.name
    ))
}

/// Whether most send times lie within a day of their capture times.
fn matches_capture(protocol: Protocol, samples: &[Sample]) -> bool {
    let distance_ns = |sample: &Sample| {
        let first = protocol.segments(&sample.payload).next()?.ok()?;
        Some(first.send_ns?.abs_diff(sample.capture_ns))
    };
    let distances = Vec::from_iter(samples.iter().filter_map(distance_ns));
    2 * distances.iter().filter(|&&ns| ns <= DAY_NS.unsigned_abs()).count() > distances.len()
}
