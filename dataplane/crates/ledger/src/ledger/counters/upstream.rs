//! The counters of a relay's choice among its upstreams.

use crate::ledger::client::upstreams::Trouble;
use crate::metrics::counter_table::counters;

counters! {
    /// Counters of a relay's upstreams.
    pub enum UpstreamCounter [] {
        gauge upstream as InUse("Position of the connected upstream server in the list, from 1; 0: none", "sluice_ledger_relay_upstream");
        counter changes_lost as Lost("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "lost");
        counter changes_silent as Silent("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "silent");
        counter changes_behind as Behind("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "behind");
        counter changes_ended as Ended("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "ended");
        counter changes_lacks_ledger as Lacks("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "lacks_ledger");
        counter changes_other_history as OtherHistory("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "other_history");
        counter changes_failed as Failed("Changes to another upstream server, by the reason for leaving the one before", "sluice_ledger_relay_upstream_changes" reason "failed");
    }
}

impl UpstreamCounter {
    /// The counter of changes for this reason.
    pub(crate) fn of(trouble: Trouble) -> UpstreamCounter {
        match trouble {
            Trouble::Lost => UpstreamCounter::Lost,
            Trouble::Silent => UpstreamCounter::Silent,
            Trouble::Behind => UpstreamCounter::Behind,
            Trouble::Ended => UpstreamCounter::Ended,
            Trouble::Lacks(_) => UpstreamCounter::Lacks,
            Trouble::OtherRun | Trouble::OtherHistory => UpstreamCounter::OtherHistory,
            Trouble::Failed => UpstreamCounter::Failed,
        }
    }
}
