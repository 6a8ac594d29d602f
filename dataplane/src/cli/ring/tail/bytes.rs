//! `sluice ring tail` for records of an unknown type: prints them as bytes.

use std::io::Write;
use std::time::Duration;

use serde_json::json;

use super::{Args, Course, Ended, Losses, Out, hex, is_over, unopened};
use crate::cli::ring::failure;
use crate::ring::{BytesConsumer, ConsumerSettings, Received, StartAt, Wait};
use crate::sys::clock;

/// Pause between two checks of the ring. A reader that slept on the futex would cost the producer a system call for each record.
const LOOK_EVERY: Duration = Duration::from_millis(1);

pub(super) fn print(args: &Args, start: StartAt, out: &mut Out<'_>) -> Result<(), Ended> {
    let settings = ConsumerSettings { register: false, sleeps: false, follow: args.follow, ..Default::default() };
    let mut reader = BytesConsumer::open_any(&args.ring, start, &settings).map_err(|error| unopened(args, error))?;
    let (mut records, mut losses, mut record) = (0, Losses::new(out), Vec::new());
    let mut idle_since = clock::monotonic_ns();

    while args.count.is_none_or(|count| records < count) {
        let received = reader.recv(Wait::Spin, Duration::ZERO, &mut record);
        let received = received.map_err(|error| Ended::Ring(failure(error)))?;
        let is_record = matches!(received, Received::Record { .. });
        losses.note(out, reader.losses(), is_record || reader.lag() == 0)?;

        match received {
            Received::Record { sequence, .. } => {
                match out.json {
                    true => writeln!(out.out, "{}", json!({"ring_sequence": sequence, "bytes": hex(&record)}))?,
                    false => writeln!(out.out, "{sequence} {}", hex(&record))?,
                }
                (records, idle_since) = (records + 1, clock::monotonic_ns());
            }
            // Only some polls search for the end of a gap.
            Received::TimedOut if reader.lag() > 0 && reader.geometry().is_sparse() => {}
            Received::TimedOut if is_over(args.idle, idle_since) => {
                return Ok(out.end_in_copies(reader.unproved_ends())?);
            }
            Received::TimedOut => {
                out.out.flush()?;
                clock::sleep(LOOK_EVERY);
            }
            Received::Stalled | Received::Resumed => {}
            Received::Died if reader.follows() => {}
            event => {
                let has_counted_change = reader.change().is_some_and(|change| change.is_counted);
                let course =
                    Course { follows: reader.follows(), has_counted_change, unproved_ends: reader.unproved_ends() };
                if !out.producer_event(&event, course, args)? {
                    break;
                }
            }
        }
    }
    Ok(())
}
