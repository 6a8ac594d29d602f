//! The effect of each kind of loss on the health.

use super::{Loss, LossKind};
use crate::metrics::health_sign::{HealthReason, Sign, SignRule};

/// Adds the signs of a job's losses. Losses with the same reason and subject share one sign.
pub fn signs(losses: &[Loss], out: &mut Vec<Sign>) {
    let first = out.len();
    for new in losses.iter().filter(|loss| loss.count > 0).filter_map(sign) {
        let is_same = |known: &&mut Sign| known.reason == new.reason && known.subject == new.subject;
        let Some(known) = out[first..].iter_mut().find(is_same) else {
            out.push(new);
            continue;
        };
        // A state that holds stays the sign, because it outlasts each count.
        if let SignRule::Grows(before) = known.shape {
            *known = new;
            if let SignRule::Grows(count) = &mut known.shape {
                *count = count.saturating_add(before);
            }
        }
    }
}

fn sign(loss: &Loss) -> Option<Sign> {
    use {HealthReason as R, LossKind as K};
    let Loss { name, key, cause, next_step, .. } = loss;
    let rule = if loss.kind.lasts() { SignRule::Holds } else { SignRule::Grows(loss.count) };
    let sign = |reason, suffix: &str, what: String| Sign::new(reason, rule, format!("{name}{suffix}"), what);
    let feed = |what: &str| format!("feed \"{name}\": {what}");
    let store = |what: &str| format!("store \"{name}\": {what}");
    Some(match loss.kind {
        // This process works as it should.
        K::FeedGap
        | K::RingMissed
        | K::Refused
        | K::NotRunning
        | K::RunNotContinued
        | K::SilentEnd
        | K::KeptDamaged
        | K::FileDamage
        | K::ServedGap
        | K::ReaderLapped => return None,
        // The queue that received a cut frame has the sign, with its cause. So has the side that a filter makes silent.
        K::CutPackets | K::SideFiltered => return None,
        K::BeforeStore | K::RingRefused => {
            sign(R::MessagesLost, "", feed("messages were lost before its store or ring"))
        }
        K::RawBeforeStore => sign(R::MessagesLost, " raw", feed("raw frames were lost before its store")),
        K::EventsBeforeStore => sign(R::MessagesLost, " events", feed("gap records were lost before its store")),
        K::UnplacedBeforeStore => {
            sign(R::MessagesLost, " unplaced", feed("unplaced packets were lost before its store: raise unplaced_rate"))
        }
        K::Unplaced => sign(R::Unplaced, &format!(" {key}"), feed(&format!("{cause}: {next_step}"))),
        K::CopiesDiffer | K::CopiesNotMerged => sign(R::CopiesDiffer, "", feed(key)),
        K::HostDropped => {
            let what = format!("{name}: frames were lost on this host ({key}): {cause}: {next_step}");
            sign(R::FramesLost, &format!(" {key}"), what)
        }
        K::NotStored => sign(R::StoreLosing, "", store("records could not be stored")),
        K::EventsNotStored => sign(R::StoreLosing, " events", store("event records could not be stored")),
        K::SegmentDeleted => sign(R::StoreFailing, " segments", store("another program deleted an open segment")),
        K::DiskFailed => sign(R::StoreFailing, "", store("writes, syncs or seals failed")),
        K::Undelivered => {
            let what = store("segments were damaged or deleted before upload, on_seal or tables received them");
            sign(R::StoreFailing, " deliveries", what)
        }
        K::MirrorGap => sign(R::MirrorGaps, "", format!("mirror \"{name}\": records are missing")),
        K::LedgersUnwritten | K::LedgersDamaged | K::LedgerDiskFull | K::LedgerDiskFailed => {
            let what = "ledger.serve: ledgers could not be read or written, or were deleted before they were written";
            Sign::new(R::LedgerLosing, rule, "ledger", what)
        }
        K::LedgerGap => Sign::new(R::LedgerGap, rule, "ledger", loss.sentence.as_ref().unwrap_or(cause)),
    })
}
