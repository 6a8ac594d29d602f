//! The trading hours, the channels and the quiet groups of each feed in a configuration file, for `--hours`.
//!
//! All other keys are ignored. So the file can be that of another host, or can have nothing but a `[feed.hours]`.

use std::net::SocketAddr;

use serde::Deserialize;

use super::Hours;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteHours(Vec<Feed>);

#[derive(Deserialize)]
struct File<T> {
    feed: T,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
struct Feed {
    hours: Option<Hours>,
    #[serde(default)]
    side: Vec<Side>,
    #[serde(default)]
    quiet: Vec<SocketAddr>,
}

impl Feed {
    /// The groups of each channel. All sides list the channels in the same order.
    fn channels(&self) -> impl Iterator<Item = Vec<SocketAddr>> {
        let count = self.side.iter().map(|side| side.groups.len()).max().unwrap_or(0);
        (0..count).map(|index| self.side.iter().filter_map(|side| side.groups.get(index)).copied().collect())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
struct Side {
    #[serde(default)]
    groups: Vec<SocketAddr>,
}

impl SiteHours {
    /// # Errors
    /// The text has no valid hours. The error is for the user.
    pub fn parse(text: &str) -> Result<SiteHours, String> {
        let feeds = text.parse::<toml::Table>().and_then(|table| match table.get("feed") {
            None => Ok(Vec::new()),
            Some(toml::Value::Array(_)) => toml::from_str(text).map(|file: File<Vec<Feed>>| file.feed),
            Some(_) => toml::from_str(text).map(|file: File<Feed>| vec![file.feed]),
        });
        let feeds = feeds.map_err(|error| error.to_string().trim_end().to_owned())?;
        if feeds.iter().all(|feed| feed.hours.is_none()) {
            return Err(concat!(
                "the file has no [feed.hours]: write that line, and below it for example ",
                r#"zone = "America/New_York" and open = ["Mon-Fri 04:00-20:00"]"#
            )
            .into());
        }
        Ok(SiteHours(feeds))
    }

    /// The hours of the feed that has one of these groups, or else of the only feed. The number is the feed's place in the file.
    pub fn of_groups(&self, groups: &[SocketAddr]) -> Option<(usize, &Hours)> {
        let has_group = |feed: &Feed| feed.side.iter().flat_map(|side| &side.groups).any(|own| groups.contains(own));
        let place = self.0.iter().position(has_group).or((self.0.len() == 1).then_some(0))?;
        Some((place, self.0[place].hours.as_ref()?))
    }

    /// For each feed, the groups of each channel.
    #[doc(hidden)]
    pub fn channels(&self) -> impl Iterator<Item = Vec<Vec<SocketAddr>>> {
        self.0.iter().map(|feed| feed.channels().collect())
    }

    /// Whether `quiet` names one of these groups, or the group of the same channel on another side.
    #[doc(hidden)]
    pub fn is_quiet(&self, groups: &[SocketAddr]) -> bool {
        self.0.iter().filter(|feed| !feed.quiet.is_empty()).any(|feed| {
            let is_own = |channel: &Vec<SocketAddr>| channel.iter().any(|group| groups.contains(group));
            let others = feed.channels().filter(is_own).flatten();
            groups.iter().copied().chain(others).any(|group| feed.quiet.contains(&group))
        })
    }
}
