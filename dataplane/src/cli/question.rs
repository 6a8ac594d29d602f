//! The flags that say what a verdict is about, and its exit code. Captures and stores share them.

use std::net::SocketAddr;
use std::path::Path;

use sluice_runtime::config::capture::hours::SiteHours;
use sluice_runtime::values::{self, TimeRange, time_range};
use sluice_store::coverage::{AskedDay, Question, State};

use super::Exit;

/// The flags that go with each `--time`.
#[derive(clap::Args, Debug)]
pub(crate) struct DayArgs {
    /// Select a trading day instead of --time: a date, or `last` for the newest day whose close has passed.
    ///
    /// If the feed has trading hours, the day consists of the sessions that end on this date in the feed's time zone. A night
    /// session between two day sessions belongs to the later one, so Friday night is a part of Monday. The day also includes
    /// half of the closed period before them, and half of the one after them. Without trading hours, the day consists of the runs that
    /// begin on this date in UTC, which works only if the protocol has an end mark. `last` always needs trading hours.
    #[arg(long, value_name = "DATE", conflicts_with = "time")]
    pub day: Option<AskedDay>,
    /// Take the trading hours from the [feed.hours] of this file, and not from the store.
    ///
    /// Each channel uses the hours of the feed that lists its group. If the file contains only one feed, all channels use its hours.
    /// The file needs no other setting. Its `quiet` counts as --quiet-group does. A folder, or several captures, must have each other
    /// channel that the file lists for their feed.
    #[arg(long, value_name = "SITE.toml", value_parser = site_hours)]
    pub hours: Option<SiteHours>,
}

pub(crate) fn site_hours(path: &str) -> Result<SiteHours, String> {
    SiteHours::load(Path::new(path))
}

#[derive(clap::Args, Debug)]
pub(crate) struct QuestionArgs {
    /// Check only this range of capture times, written as in `store query`, such as "2026-07-15 09:30 America/New_York..10:00". A date means that whole day in UTC. Without this flag, each
    /// session must be complete from its start to its end.
    #[arg(long, value_name = "A..B", value_parser = time_range, allow_hyphen_values = true)]
    time: Option<TimeRange>,
    #[command(flatten)]
    pub day: DayArgs,
    /// Leave a channel out of the verdict, such as a retired one. Give its name or one of its groups. You can repeat this flag.
    #[arg(long, value_name = "NAME")]
    without: Vec<String>,
    /// Ask no proof of this group's silence, its restarts or its end. Use it for a group that rarely sends, or that counts from 1 in each
    /// loop, as snapshot groups do. Its gaps still count as losses. You can repeat this flag.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = values::socket)]
    quiet_group: Vec<SocketAddr>,
}

impl QuestionArgs {
    pub(crate) fn question(&self) -> Question {
        Question {
            times: self.time.map(|time| (time.first, time.last)),
            day: self.day.day,
            hours: self.day.hours.clone(),
            without: self.without.clone(),
            quiet: self.quiet_group.iter().map(SocketAddr::to_string).collect(),
            ..Question::default()
        }
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct OldCheckArg {
    /// Has no effect: the verdict always gives the exit code.
    #[arg(long = "check", hide = true, help_heading = super::help::OLD)]
    _check: bool,
}

/// The exit code of a command that prints this verdict.
pub(crate) fn exit_of(state: State) -> Exit {
    match state {
        State::Complete => Exit::Done,
        State::NotProved => Exit::Damage,
        State::Incomplete => Exit::Difference,
    }
}
