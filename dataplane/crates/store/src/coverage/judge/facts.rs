//! What the judge gets: the facts of a capture or a store, and a question.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use sluice_base::wire::framing::marks::{Lag, Point};
use sluice_base::wire::framing::segment::{Protocol, SessionKey};
use sluice_runtime::config::capture::hours::{Hours, SiteHours};
use sluice_runtime::config::capture::protocols;
use sluice_runtime::values::{self, day::Day};

use crate::coverage::report::Span;
use crate::coverage::time_range::TimeRange;
use crate::parse_key;

#[derive(Clone, Debug, Default)]
pub struct Question {
    /// Without them, the question is each session that the data touches, whole. An open end is `i64::MIN` or `i64::MAX`.
    pub times: Option<(i64, i64)>,
    /// A trading day, in place of `times`. Each channel gets its own range for it.
    pub day: Option<AskedDay>,
    /// They win over the stored hours.
    pub hours: Option<SiteHours>,
    /// Names or groups of the channels to leave out.
    pub without: Vec<String>,
    /// The same for channels that are quiet by design.
    pub quiet: Vec<String>,
    /// Do not ask for a proof before the first packet of the data.
    pub begins_with_data: bool,
    /// Do not ask for a proof behind its last packet.
    pub ends_with_data: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AskedDay {
    Date(Day),
    /// The newest day whose close has passed.
    Last,
}

impl FromStr for AskedDay {
    type Err = String;

    fn from_str(text: &str) -> Result<AskedDay, String> {
        if text.trim().eq_ignore_ascii_case("last") {
            return Ok(AskedDay::Last);
        }
        values::date(text).map(|days| AskedDay::Date(Day(days))).map_err(|error| format!("{error}, or last"))
    }
}

impl fmt::Display for AskedDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AskedDay::Date(date) => date.fmt(f),
            AskedDay::Last => f.write_str("last"),
        }
    }
}

impl Question {
    /// The question for a reader's selection. An end that it leaves open is the first or the last packet of the data.
    pub fn of_reader(times: (i64, i64)) -> Question {
        let asked = TimeRange::from(times);
        Question {
            begins_with_data: !asked.has_start(),
            ends_with_data: !asked.has_end(),
            ..Question::between_packets(times)
        }
    }

    /// Asks only for the part of a time that lies between the first and the last packet of the data.
    pub fn between_packets(times: (i64, i64)) -> Question {
        Question { times: Some(times), begins_with_data: true, ends_with_data: true, ..Question::default() }
    }

    pub(super) fn is_between_packets(&self) -> bool {
        self.begins_with_data && self.ends_with_data
    }

    /// The range of `times`. Only the judge knows that of a day.
    pub(crate) fn asked(&self) -> TimeRange {
        self.times.map_or(TimeRange::ALWAYS, TimeRange::from)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub(crate) runs: Vec<Run>,
    /// Damage and doubts that can concern each channel.
    pub(crate) spans: Vec<Span>,
    pub(crate) capture_periods: Vec<CapturePeriod>,
    /// Each with the groups of its channel.
    pub(crate) silences: Vec<(String, Span)>,
    /// By [`ChannelConfig::hours_id`].
    pub(crate) hours: HashMap<u64, Hours>,
    /// Retention has taken records before this time.
    pub(crate) kept_from: Option<i64>,
    pub(crate) is_running: bool,
    /// A capture adds to this store itself, so it should have each day that has closed. A copy ends with its data.
    pub(crate) is_original: bool,
    /// Nothing shows that the last record is the last one that was written.
    pub(crate) has_open_end: bool,
    /// The present time, UTC ns. It shows whether a day is over.
    pub(crate) now_ns: i64,
    /// The captures must have each channel that the file of the hours lists for their feed.
    pub(crate) is_delivery: bool,
    /// The captures must have these channels in any case.
    pub(crate) pairs: Vec<[SocketAddr; 2]>,
}

impl Facts {
    /// The facts of a capture.
    pub fn new(runs: Vec<Run>, spans: Vec<Span>, now_ns: i64) -> Facts {
        Facts { runs, spans, now_ns, ..Facts::default() }
    }

    /// Expects the channels with these groups. A delivery must also have those that [`Question::hours`] lists for its feed.
    pub fn expecting(self, pairs: &[[SocketAddr; 2]], is_delivery: bool) -> Facts {
        Facts { pairs: pairs.into(), is_delivery, ..self }
    }
}

/// The messages of one session whose numbers only rise.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// As in a store.
    pub key: String,
    /// Its groups at each of its beginnings, with the time: `A=239.1.1.1:30001 B=239.1.1.2:30001`.
    pub groups: Vec<(i64, String)>,
    /// `None` if its writer has kept no marks.
    pub rules: Option<Rules>,
    /// The number with which it began, unless retention has taken that record.
    pub base: Option<u64>,
    /// In the order of their numbers. A gap has the times of the messages around it.
    pub spans: Vec<Span>,
    pub heartbeats: Vec<Point>,
    pub ends: Vec<Point>,
    pub lags: Vec<Lag>,
}

/// What a protocol can prove. A store keeps this, because its reader can lack the description of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    pub first_number: u64,
    pub has_session_id: bool,
    pub has_end_mark: bool,
}

impl Rules {
    pub fn of(session: &SessionKey) -> Rules {
        Rules {
            first_number: session.protocol.first_number(),
            has_session_id: session.protocol.names_session(),
            has_end_mark: session.has_end_mark(),
        }
    }

    pub(crate) fn of_key(key: &str) -> Option<Rules> {
        parse_key(key).map(|(session, _)| Rules::of(&session))
    }
}

/// The time between two heartbeats of a quiet channel.
pub(super) fn heartbeat_ns(protocol: &str) -> i64 {
    protocols::slow_heartbeat_ns(protocol).unwrap_or(sluice_base::units::NANOS_PER_SECOND)
}

/// One process has captured a channel.
#[derive(Clone, Debug)]
pub(crate) struct CapturePeriod {
    pub groups: String,
    pub times: TimeRange,
    /// Its record can still be on the way to the disk.
    pub last_packet_ns: i64,
    /// Earlier releases have kept none.
    pub config: Option<ChannelConfig>,
    /// The same.
    pub protocol: Option<Protocol>,
}

/// What the configuration says about a channel. It holds until the next start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChannelConfig {
    /// A hash of the trading hours; 0 without them.
    pub hours_id: u64,
    pub timeout_ns: i64,
    pub is_quiet: bool,
}
