//! `sluice ring tail` for records of an unknown type: prints them as bytes.

use std::time::Duration;

use sluice_base::sys::clock;
use sluice_feed::rows::text::{push_hex, push_pair, push_unsigned};
use sluice_ring::{BytesConsumer, ConsumerSettings, Received, StartAt, Wait};

use super::{Args, Course, Ended, Idle, Losses, Out, unopened};
use crate::cli::ring::failure;

/// Pause between two checks of the ring. A reader that slept on the futex would cost the producer a system call for each record.
const LOOK_EVERY: Duration = Duration::from_millis(1);

pub(super) fn print(args: &Args, start: StartAt, out: &mut Out) -> Result<(), Ended> {
    let settings = ConsumerSettings { register: false, sleeps: false, follow: args.follow, ..Default::default() };
    let mut reader = BytesConsumer::open_any(&args.ring, start, &settings).map_err(|error| unopened(args, error))?;
    let (mut records, mut losses, mut record) = (0, Losses::new(out), Vec::new());
    let mut idle = Idle::new(args);

    while args.count.is_none_or(|count| records < count) {
        let received = reader.recv(Wait::Spin, Duration::ZERO, &mut record);
        let received = received.map_err(|error| Ended::Ring(failure(error)))?;
        let is_record = matches!(received, Received::Record { .. });
        losses.note(out, reader.losses(), is_record || reader.lag() == 0)?;

        match received {
            Received::Record { sequence, .. } => {
                push_line(&mut out.lines, sequence, &record, args.json);
                out.flush_if_full()?;
                records += 1;
            }
            // Only some polls search for the end of a gap.
            Received::TimedOut if reader.lag() > 0 && reader.geometry().is_sparse() => out.flush()?,
            Received::TimedOut if idle.is_over(records) => {
                return Ok(out.end_in_copies(reader.unproved_ends())?);
            }
            Received::TimedOut => {
                out.flush()?;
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

fn push_line(line: &mut Vec<u8>, sequence: u64, record: &[u8], is_json: bool) {
    if is_json {
        line.extend_from_slice(b"{\"bytes\":\"");
        push_hex(line, record);
        push_pair(line, b"\",\"ring_sequence\":", sequence);
        line.push(b'}');
    } else {
        push_unsigned(line, sequence);
        line.push(b' ');
        push_hex(line, record);
    }
    line.push(b'\n');
}
