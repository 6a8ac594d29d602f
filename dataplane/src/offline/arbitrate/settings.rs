//! What a merge reads, how long it waits, and what it keeps.

use std::path::PathBuf;

use sluice_feed::arbiter::{Arbiter, ArbiterSettings, STREAMS_MAX_FILES, WINDOW_MESSAGES_DEFAULT};
use sluice_feed::channels::Named;
use sluice_feed::session_runs::JUMP_MAX_DEFAULT;
use sluice_feed::split::ExpectedLoss;
use sluice_runtime::config::{Feed, Trailer};

use crate::offline::folder::CaptureList;
use crate::offline::gap_rows::RANGES_MAX;
use crate::offline::inputs::is_pipe;
use crate::offline::protocol::Transport;
use crate::offline::segments::STREAMS_MAX;

/// Slots of 128 bytes for the packets with which a new run repeats the old one: 8 MiB.
const REPEAT_SLOTS: u32 = 1 << 16;

pub struct Settings {
    /// The captures or the store of each side. Side B has none if A has both sides, or the only one.
    pub paths: [CaptureList; 2],
    pub protocol: Transport,
    pub trailer: Option<Trailer>,
    pub named: Named,
    /// The store that gets the messages.
    pub out: Option<PathBuf>,
    /// A level, or 0.
    pub zstd: i32,
    /// A capture with only one side is no mistake, although there is no `out`.
    pub takes_one_side: bool,
    /// The losses with which the result is compared.
    pub truth: Option<ExpectedLoss>,
    /// Keeps the capture times around each gap. Each packet then takes the slowest path.
    pub keeps_gap_times: bool,
    /// An ended stream without losses keeps its own entry in the report. Otherwise it counts only in a sum.
    pub keeps_whole_streams: bool,
    // The limits of the arbiter: see `ArbiterSettings`.
    pub window_messages: u32,
    pub hold_ns: Option<i64>,
    pub side_timeout_ns: Option<i64>,
    pub start_session: bool,
    pub jump_max: u64,
    pub fingerprints: u32,
}

impl Settings {
    /// A merge of one input, with the default limits and without a store.
    pub fn of(files: CaptureList, protocol: Transport) -> Settings {
        Settings {
            paths: [files, CaptureList::default()],
            protocol,
            trailer: None,
            named: Named::default(),
            out: None,
            zstd: 0,
            takes_one_side: false,
            truth: None,
            keeps_gap_times: false,
            keeps_whole_streams: false,
            window_messages: WINDOW_MESSAGES_DEFAULT,
            hold_ns: None,
            side_timeout_ns: None,
            start_session: false,
            jump_max: JUMP_MAX_DEFAULT,
            fingerprints: Feed::fingerprints_default(),
        }
    }

    pub(super) fn has_pipe(&self) -> bool {
        self.paths.iter().flat_map(|files| files.iter()).any(|file| is_pipe(file))
    }

    pub(super) fn arbiter(&self) -> Arbiter {
        let settings = ArbiterSettings {
            window_messages: self.window_messages,
            hold_ns: self.hold_ns,
            side_timeout_ns: self.side_timeout_ns,
            start_session: self.start_session,
            streams_max: STREAMS_MAX_FILES,
            gaps_max: RANGES_MAX,
            jump_max: self.jump_max,
            ..ArbiterSettings::files(2)
        };
        let mut arbiter = Arbiter::for_files(settings, self.fingerprints as usize);
        arbiter.reserve_repeats(REPEAT_SLOTS);

        // A sum of streams has no gaps to list or to compare.
        let reports_max = if self.keeps_gap_times || self.truth.is_some() { STREAMS_MAX } else { STREAMS_MAX_FILES };
        if self.keeps_whole_streams || self.truth.is_some() {
            arbiter.keep_reports(reports_max, |_| true);
        } else {
            arbiter.keep_reports(reports_max, |stream| stream.sides.iter().any(|side| side.lost > 0));
        }
        arbiter
    }
}
