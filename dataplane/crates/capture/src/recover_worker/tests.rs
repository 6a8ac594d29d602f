use sluice_base::units::StreamId;

use super::round_trip::RoundTrip;
use super::*;

const SESSION: [u8; 10] = *b"S000000001";
const MS: i64 = NANOS_PER_MILLI;

fn range(first: u64, last: u64) -> MissingMessages {
    MissingMessages { stream: StreamId(7), session: SESSION, first, last }
}

fn packet(sequence: u64, count: u16) -> Header {
    Header { session: SESSION, sequence, count }
}

/// The requests that are due: first sequence and count.
fn due(requests: &mut Requests, now: i64) -> Vec<(u64, u16)> {
    let sent = std::iter::from_fn(|| requests.next(now));
    let mut sent: Vec<_> = sent.map(|(request, _)| (request.sequence, request.count)).collect();
    sent.sort_unstable();
    sent
}

fn asked(ranges: &[(u64, u64)]) -> Requests {
    let mut requests = Requests::new();
    ranges.iter().for_each(|&(first, last)| requests.add(range(first, last), 0));
    assert_eq!(due(&mut requests, 0).len(), ranges.len());
    requests
}

#[test]
fn an_answer_gives_only_the_numbers_of_one_request() {
    let after = |sequence, count| {
        let mut requests = asked(&[(10, 19), (30, 31)]);
        (requests.answer(&packet(sequence, count), MS), due(&mut requests, 1_000 * MS))
    };
    let take = |first, last| Verdict::Take(range(first, last));
    assert_eq!(after(10, 10), (take(10, 19), vec![(30, 2)]));
    assert_eq!(after(10, 4), (take(10, 13), vec![(14, 6), (30, 2)]));
    assert_eq!(after(15, 9), (take(15, 19), vec![(10, 5), (30, 2)]));
    assert_eq!(after(12, 2), (take(12, 13), vec![(10, 2), (14, 6), (30, 2)]));
    assert_eq!(after(1, 100), (take(10, 19), vec![(30, 2)]));
    for (sequence, count) in [(20, 5), (12, 0), (10, 0xffff), (u64::MAX, 2)] {
        assert_eq!(after(sequence, count), (Verdict::OtherMessages, vec![(10, 10), (30, 2)]));
    }
    let other = Header { session: *b"S000000002", ..packet(10, 10) };
    assert_eq!(asked(&[(10, 19)]).answer(&other, MS), Verdict::OtherSession);
}

#[test]
fn the_surplus_of_a_second_answer_is_not_taken_for_another_request() {
    let mut requests = asked(&[(10, 19), (30, 31)]);
    assert_eq!(due(&mut requests, 100 * MS).len(), 2);
    assert_eq!(requests.answer(&packet(10, 200), 101 * MS), Verdict::Take(range(10, 19)));
    assert_eq!(requests.answer(&packet(10, 200), 102 * MS), Verdict::Repeated);
}

/// The values follow from RFC 6298, 2.2, 2.3 and 5.5.
#[test]
fn the_wait_follows_the_formulas_of_tcp() {
    let mut round_trip = RoundTrip::default();
    round_trip.measure(80 * MS);
    assert_eq!((round_trip.wait_ns(0), round_trip.wait_ns(2)), (240 * MS, 960 * MS));
    // Variation: 3/4 × 40 + 1/4 × 80 = 50. Mean: 7/8 × 80 + 1/8 × 160 = 90.
    round_trip.measure(160 * MS);
    assert_eq!((round_trip.smoothed_ns(), round_trip.wait_ns(0)), (Some(90 * MS), 290 * MS));
    assert_eq!(round_trip.wait_ns(u32::MAX), 10_000 * MS);
}

/// Runs until no request is open. The server has the messages from `lowest` on, and sends 30 at a time.
///
/// Returns the number of requests and of messages taken.
fn serve(requests: &mut Requests, now: &mut i64, round_trip_ns: i64, lowest: u64) -> (u64, u64) {
    let (mut sent, mut taken, mut answers) = (0, 0, std::collections::VecDeque::<(i64, Header)>::new());
    while let Some(next) = [requests.deadline(), answers.front().map(|answer| answer.0)].into_iter().flatten().min() {
        *now = next.max(*now);
        while answers.front().is_some_and(|answer| answer.0 <= *now) {
            if let Verdict::Take(range) = requests.answer(&answers.pop_front().expect("it has one").1, *now) {
                taken += messages(&range);
            }
        }
        while let Some((request, _)) = requests.next(*now) {
            sent += 1;
            if request.sequence >= lowest {
                answers.push_back((*now + round_trip_ns, Header { count: request.count.min(30), ..request }));
            }
        }
    }
    (sent, taken)
}

#[test]
fn a_server_that_becomes_slow_is_soon_asked_only_once() {
    let (mut requests, mut now) = (Requests::new(), 0);
    for round_trip_ms in [1, 20, 700] {
        let mut sent = 0;
        for gap in 0..47 {
            requests.add(range(gap * 10, gap * 10 + 2), now);
            sent += serve(&mut requests, &mut now, round_trip_ms * MS, 0).0;
        }
        assert!((47..=47 + 8).contains(&sent), "{sent} requests at {round_trip_ms} ms");
    }
}

#[test]
fn millions_of_messages_are_requested_at_a_limited_rate() {
    let (mut requests, mut now) = (Requests::new(), 0);
    requests.add(range(1, 2_000_000), now);
    let (sent, taken) = serve(&mut requests, &mut now, MS / 10, 0);
    let rate = sent as i64 * NANOS_PER_SECOND / now;
    assert!(taken == 2_000_000 && (4_900..=5_010).contains(&rate), "{taken} messages, {rate} requests a second");
}

#[test]
fn a_gap_of_any_size_ends_and_is_counted() {
    let (mut requests, mut now) = (Requests::new(), 0);
    requests.add(range(1, 1 << 62), now);
    serve(&mut requests, &mut now, MS, u64::MAX);
    assert_eq!(requests.given_up().unanswered, 1 << 62);
    assert!(now < 3_600 * NANOS_PER_SECOND, "{now} ns");
}

#[test]
fn a_server_without_the_beginning_of_a_long_gap_gives_the_rest() {
    let (mut requests, mut now) = (Requests::new(), 0);
    requests.add(range(1, 200_000), now);
    let (_, taken) = serve(&mut requests, &mut now, MS, 20_000);
    assert_eq!(taken + requests.given_up().unanswered, 200_000);
    assert!(taken > 170_000, "{taken}");
}

#[test]
fn ranges_beyond_the_limit_are_counted() {
    let mut requests = Requests::new();
    (0..5_000).for_each(|gap| requests.add(range(gap * 10, gap * 10 + 1), 0));
    requests.clear();
    assert_eq!((requests.given_up().unanswered, requests.given_up().not_asked), (2 * 4_096, 2 * 904));
}
