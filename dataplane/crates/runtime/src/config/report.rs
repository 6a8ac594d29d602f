//! The format of the log, and the daily report.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::fields;

/// The format of the log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum LogFormat {
    /// Text on a terminal; JSON elsewhere, to the journal with the level before it (`<4>`).
    Auto,
    /// Text with time and level.
    Text,
    /// One JSON object a line.
    Json,
    /// Text with the level before it in the journal's format (`<4>`), without the time, which the journal adds.
    Journald,
}

/// A time of day in UTC, written `"00:00"`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct TimeOfDay {
    /// Seconds after midnight.
    pub seconds: u32,
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.seconds / 3_600, self.seconds / 60 % 60)
    }
}

impl FromStr for TimeOfDay {
    type Err = String;

    fn from_str(text: &str) -> Result<TimeOfDay, String> {
        let number = |part: &str, digits_min: usize| {
            let is_number = (digits_min..=2).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
            part.parse::<u32>().ok().filter(|_| is_number)
        };
        let parts = text.split_once(':').and_then(|(hours, minutes)| Some((number(hours, 1)?, number(minutes, 2)?)));
        match parts {
            Some((hours @ 0..24, minutes @ 0..60)) => Ok(TimeOfDay { seconds: hours * 3_600 + minutes * 60 }),
            _ => Err(format!(
                "\"{text}\" is not a time of day: write for example \"06:30\", from \"00:00\" to \"23:59\""
            )),
        }
    }
}

impl<'de> Deserialize<'de> for TimeOfDay {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TimeOfDay, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl Serialize for TimeOfDay {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// `[report]`: the data-quality report per feed and day.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "cli", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Report {
    /// The directory for the report of each day. Without it only `sluice report` shows the current day.
    #[serde(deserialize_with = "fields::some_path", skip_serializing_if = "Option::is_none")]
    pub dir: Option<PathBuf>,
    /// When a day begins, UTC.
    pub day_begins: TimeOfDay,
    /// How many days of reports to keep. Older reports are deleted.
    pub keep: u32,
}

impl Default for Report {
    fn default() -> Self {
        Report { dir: None, day_begins: TimeOfDay::default(), keep: 400 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_day_read_and_print() {
        for (text, seconds) in [("00:00", 0), ("06:30", 23_400), ("23:59", 86_340)] {
            let time: TimeOfDay = text.parse().expect("a time");
            assert_eq!((time.seconds, time.to_string().as_str()), (seconds, text));
        }
        for wrong in ["", "24:00", "12:60", "7:0", "07:00:00", "-1:00", "+1:00", "noon"] {
            assert!(wrong.parse::<TimeOfDay>().is_err(), "{wrong}");
        }
    }
}
