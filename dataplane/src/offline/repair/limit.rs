//! Cuts a lost beginning or end of a run at the edge of the asked time. One packet beyond the edge stays, because it proves that time.
//!
//! A gap between stored messages is never cut: the verdict counts all of its time as incomplete until it is filled.

use sluice_runtime::values::day::DAY_NS;
use sluice_store::repair::difference::runs::{Numbers, Times, common, count};

use super::edges::{Checked, PACKET_NUMBERS};
use super::sample::{self, SHORT_MAX};
use super::source::{Access, Item, Request, Source};
use crate::offline::arbitrate::error::MergeError;
use crate::offline::arbitrate::tap::Message;

#[derive(Clone, Copy)]
pub(super) struct Limit {
    /// By the store's clock.
    pub times: Times,
    /// The times are those of trading days. A daily run then stays whole, because its own times move the edges of its day.
    pub is_of_days: bool,
}

/// The search for the packets on both sides of a time.
struct Border {
    /// The index of its fetch.
    fetch: usize,
    is_start: bool,
    /// By the source's clock.
    at_ns: i64,
    /// The last packet before that time, and the first one from it on.
    before: Option<Packet>,
    after: Option<Packet>,
}

#[derive(Clone, Copy)]
struct Packet {
    numbers: Numbers,
    capture_ns: i64,
}

impl Border {
    /// Messages with equal times count as one packet.
    fn note(&mut self, &Message { sequence, capture_ns, .. }: &Message<'_>) {
        let is_before = capture_ns < self.at_ns && self.after.is_none();
        match if is_before { &mut self.before } else { &mut self.after } {
            Some(packet) if packet.capture_ns == capture_ns => packet.numbers.1 = sequence,
            Some(_) if !is_before => {}
            packet => *packet = Some(Packet { numbers: (sequence, sequence), capture_ns }),
        }
    }
}

/// Shortens the windows. Returns whether any has changed; their edges must then be read again.
pub(super) fn cut(all: &mut [Checked<'_>], limit: Limit, source: &mut Source) -> Result<bool, MergeError> {
    let mut borders = Vec::new();
    let mut requests = Vec::new();
    // For each request, the index of its border.
    let mut owners = Vec::new();
    for (index, checked) in all.iter().enumerate() {
        let (from_ns, to_ns) = checked.fetch.times;
        if checked.fetch.whole.is_some() || (limit.is_of_days && to_ns.saturating_sub(from_ns) <= DAY_NS) {
            continue;
        }

        let (lowest, highest) = checked.fetch.stored.unwrap_or((u64::MAX, 0));
        let start_ns = limit.times.0.saturating_add(checked.offset_ns(0));
        let end_ns = limit.times.1.saturating_add(checked.offset_ns(u64::MAX)).saturating_add(1);
        let start = (from_ns < start_ns).then_some((true, start_ns, (0, lowest.saturating_sub(1))));
        let end = (to_ns >= end_ns).then_some((false, end_ns, (highest.saturating_add(1), u64::MAX)));
        for (is_start, at_ns, outside) in start.into_iter().chain(end) {
            requests.extend(narrow(&missing_among(checked, outside), at_ns, source)?);
            owners.resize(requests.len(), borders.len());
            borders.push(Border { fetch: index, is_start, at_ns, before: None, after: None });
        }
    }

    source.read(&requests, Access::ByNumber, &mut |item| {
        if let Item::Message(request, message) = item {
            borders[owners[request]].note(message);
        }
        Ok(())
    })?;

    let mut has_cut = false;
    for border in borders {
        let kept = match border {
            Border { is_start: true, before: Some(packet), .. } => (packet.numbers.0, u64::MAX),
            Border { is_start: false, after: Some(packet), .. } => (0, packet.numbers.1),
            _ => continue,
        };
        all[border.fetch].fetch.windows.retain_mut(|window| window.keep(kept));
        has_cut = true;
    }
    Ok(has_cut)
}

fn missing_among<'a>(Checked { fetch, .. }: &Checked<'a>, numbers: Numbers) -> Vec<Request<'a>> {
    let missing = fetch.windows.iter().flat_map(|window| window.missing.iter().map(|&missing| (window.run, missing)));
    missing
        .filter_map(|(run, missing)| Some(Request::new(&fetch.pair.offered, run, common(missing, numbers)?)))
        .collect()
}

/// The few numbers among `requests` that lie around a time. It finds them by bisection, if the source has an index.
fn narrow<'a>(requests: &[Request<'a>], at_ns: i64, source: &mut Source) -> Result<Vec<Request<'a>>, MergeError> {
    // Positions among all requested messages.
    let mut low = 0;
    let mut high = requests.iter().map(|request| count(request.numbers)).fold(0, u64::saturating_add);
    while source.has_index() && high - low > SHORT_MAX {
        let middle = low.midpoint(high);
        let sample = sample::read(source, &between(requests, (middle, middle + PACKET_NUMBERS)))?;
        match sample.iter().find_map(|sample| sample.messages.first()) {
            Some(message) if message.head.capture_ns < at_ns => low = middle,
            Some(_) => high = middle,
            None => break,
        }
    }
    Ok(between(requests, (low.saturating_sub(PACKET_NUMBERS), high.saturating_add(2 * PACKET_NUMBERS))))
}

/// The requests for the messages at these positions.
fn between<'a>(requests: &[Request<'a>], positions: (u64, u64)) -> Vec<Request<'a>> {
    let mut found = Vec::new();
    let mut start = 0_u64;
    for request in requests {
        let end = start.saturating_add(count(request.numbers));
        if let Some((first, last)) = common((start, end - 1), positions) {
            let number_at = |position| request.numbers.0 + (position - start);
            found.push(Request { numbers: (number_at(first), number_at(last)), ..*request });
        }
        start = end;
    }
    found
}
