//! The flags that say what a verdict is about, and its exit code. Captures and stores share them.

use std::net::SocketAddr;

use super::Exit;
use crate::store::coverage::{Question, State};
use crate::values::{self, TimeRange, time_range};

#[derive(clap::Args, Debug)]
pub(crate) struct QuestionArgs {
    /// Judge these capture times, as in `store query`. A date is the complete day in UTC. Without it, each session must be whole.
    #[arg(long, value_name = "A..B", value_parser = time_range, allow_hyphen_values = true)]
    time: Option<TimeRange>,
    /// Leave a channel out of the verdict, such as a retired one. Give its name or one of its groups. You can repeat this flag.
    #[arg(long, value_name = "NAME")]
    without: Vec<String>,
    /// This group is quiet by design: its gaps count, but its silence does not. You can repeat this flag.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = values::socket)]
    quiet_group: Vec<SocketAddr>,
}

impl QuestionArgs {
    pub(crate) fn question(&self) -> Question {
        Question {
            times: self.time.map(|time| (time.first, time.last)),
            without: self.without.clone(),
            quiet: self.quiet_group.iter().map(SocketAddr::to_string).collect(),
            is_between_packets: false,
        }
    }
}

/// The exit code of `--check`.
pub(crate) fn exit_of(state: State) -> Exit {
    match state {
        State::Complete => Exit::Done,
        State::NotProved => Exit::Damage,
        State::Incomplete => Exit::Difference,
    }
}
