//! Decides when the process ends for an interface that is back. Only a start can open it, and a restart interrupts all feeds.

use std::collections::BTreeMap;

use sluice_base::sys::net::interface::Interface;
use sluice_base::units::NANOS_PER_SECOND;
use sluice_capture::status::CaptureStatus;
use sluice_runtime::config::{Config, Stamp};

use crate::appliance::reload::Reloader;

/// The frames between two checks, a second apart, that show a feed on an interface. Spanning tree, LLDP and PTP's default
/// profile together send about three.
const BUSY_FRAMES_MIN: u64 = 10;
/// The time until the next start is tested again. The test reads the file and the directories of the stores.
const RETRY_NS: i64 = 10 * NANOS_PER_SECOND;

/// The state of a feed without a live side, whose interface is back.
#[derive(Clone, Copy, Debug)]
struct Outage {
    /// The market is open, and no side has ended its session.
    are_packets_due: bool,
    /// No other feed is live, and the process has no other job that a restart interrupts.
    is_process_idle: bool,
    is_interface_busy: bool,
}

/// What follows the end of the process.
#[derive(Clone, Copy, Debug)]
enum NextStart {
    /// systemd starts it again.
    Sure,
    /// systemd starts it again, but the start refuses a NIC whose clock is wrong. Only a privileged process can test that.
    NeedsNicClock,
    /// Possibly nothing.
    Unknown,
}

impl NextStart {
    fn is_worth_it(self, outage: Outage) -> bool {
        match self {
            NextStart::Sure => outage.are_packets_due || outage.is_process_idle,
            NextStart::NeedsNicClock => outage.are_packets_due,
            // In a mere pause of the feed, the other side would return to a process that has ended for good.
            NextStart::Unknown => outage.are_packets_due && outage.is_process_idle && outage.is_interface_busy,
        }
    }
}

pub(super) struct Reopen {
    next_start: NextStart,
    has_other_jobs: bool,
    /// The frames that each returned interface had received at the last check, by its index.
    frames: BTreeMap<u32, u64>,
    retry_at_ns: i64,
    /// Why the next start would fail, as it was logged last.
    refusal: Option<String>,
}

impl Reopen {
    pub fn new(config: &Config) -> Reopen {
        let next_start = if std::env::var_os("NOTIFY_SOCKET").is_none() {
            NextStart::Unknown
        } else if config.interfaces.iter().any(|settings| settings.stamp == Stamp::Hardware) {
            NextStart::NeedsNicClock
        } else {
            NextStart::Sure
        };
        let has_other_jobs = config.ledger.serve.is_some() || !config.ring.mirrors.is_empty();
        Reopen { next_start, has_other_jobs, frames: BTreeMap::new(), retry_at_ns: 0, refusal: None }
    }

    /// Takes each feed with its returned interface, once a second. Returns a reason to end.
    pub fn check(
        &mut self,
        returned: &[(&str, Interface)],
        capture: &CaptureStatus,
        reloader: &mut Reloader,
        now_ns: i64,
    ) -> Option<String> {
        let count =
            |(_, interface): &(&str, Interface)| Some((interface.index, interface.statistics().ok()?.rx_packets));
        let before = std::mem::replace(&mut self.frames, returned.iter().filter_map(count).collect());
        if returned.is_empty() || now_ns < self.retry_at_ns {
            return None;
        }

        let sides = capture.sides_live();
        let is_process_idle = !self.has_other_jobs && sides.iter().all(|(_, _, is_live)| !is_live);
        let (feed, interface) = returned.iter().find(|(feed, interface)| {
            let mut own = sides.iter().filter(|(of, _, _)| of == feed);
            let frames = self.frames.get(&interface.index).zip(before.get(&interface.index));
            let outage = Outage {
                are_packets_due: own.clone().all(|(_, side, _)| !capture.is_excused(feed, side)),
                is_process_idle,
                is_interface_busy: frames.is_some_and(|(now, before)| now.saturating_sub(*before) >= BUSY_FRAMES_MIN),
            };
            own.all(|(_, _, is_live)| !is_live) && self.next_start.is_worth_it(outage)
        })?;

        // A start that fails would also lose the sides that still work.
        let name = &interface.name;
        let Some(refusal) = reloader.refusal_of_next_start() else {
            return Some(format!(
                "interface \"{name}\" is back, and feed \"{feed}\" has no live side: start again to open the interface"
            ));
        };
        if self.refusal.as_ref() != Some(&refusal) {
            tracing::error!("interface \"{name}\" is back, but stays closed because a restart would fail: {refusal}");
        }
        self.refusal = Some(refusal);
        self.retry_at_ns = now_ns + RETRY_NS;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_needs_more_proof_the_less_sure_the_next_start_is() {
        let night = Outage { are_packets_due: false, is_process_idle: true, is_interface_busy: false };
        let pause = Outage { are_packets_due: true, ..night };
        let loss = Outage { is_interface_busy: true, ..pause };
        let beside_a_live_feed = |outage| Outage { is_process_idle: false, ..outage };

        for (outage, expected) in [
            (beside_a_live_feed(night), [false, false, false]),
            (night, [true, false, false]),
            (Outage { is_interface_busy: true, ..night }, [true, false, false]),
            (pause, [true, true, false]),
            (beside_a_live_feed(loss), [true, true, false]),
            (loss, [true, true, true]),
        ] {
            let starts = [NextStart::Sure, NextStart::NeedsNicClock, NextStart::Unknown];
            assert_eq!(starts.map(|start| start.is_worth_it(outage)), expected, "{outage:?}");
        }
    }
}
