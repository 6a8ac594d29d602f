//! Reading the TOML.

use std::path::{Path, PathBuf};

use super::parse_errors::mistakes;
use super::text::{self, Unread};
use crate::config::capture::hours::SiteHours;
use crate::config::finding::Finding;
use crate::config::root::Config;

/// Why a configuration could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file.
    #[error("{path}: {error}{}", unread(error))]
    Read {
        /// The file's path.
        path: PathBuf,
        error: std::io::Error,
    },
    /// The text.
    #[error("{}", listed(path, mistakes))]
    Parse {
        /// The file's path.
        path: PathBuf,
        /// All errors in it, each with its line.
        mistakes: Vec<Finding>,
    },
}

/// Advice for a file that cannot be read.
fn unread(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::NotFound => "; name the configuration file",
        std::io::ErrorKind::InvalidData => "; name the configuration, a text file in TOML",
        std::io::ErrorKind::IsADirectory => "; name the configuration in it, a file in TOML",
        std::io::ErrorKind::PermissionDenied => "; this user may not read it: check its owner and mode",
        _ => "",
    }
}

/// One line each.
fn listed(path: &Path, mistakes: &[Finding]) -> String {
    let lines: Vec<String> = mistakes.iter().map(|mistake| format!("{}: {mistake}", path.display())).collect();
    lines.join("\n")
}

/// Reads and parses a file, or standard input for `-`; the rules across sections are [`crate::config::check()`]'s.
///
/// # Errors
/// With the file's path, and every error of syntax, or every key and type that is wrong, with its line.
pub fn load(path: &Path) -> Result<Config, ConfigError> {
    load_with(path, parse)
}

/// As [`load`], for a start on this host: a ring of the default size becomes smaller if it could never fit.
///
/// # Errors
/// As [`load`].
#[cfg(feature = "cli")]
pub fn load_here(path: &Path) -> Result<Config, ConfigError> {
    load_with(path, |text| super::ring_sizes::fitted(parse(text)?, text))
}

fn load_with(path: &Path, parse: fn(&str) -> Result<Config, toml::de::Error>) -> Result<Config, ConfigError> {
    let text = text::read(path).map_err(|unread| match unread {
        Unread::Io(error) => ConfigError::Read { path: path.to_path_buf(), error },
        Unread::Encoding(finding) => ConfigError::Parse { path: path.to_path_buf(), mistakes: vec![finding] },
    })?;
    parse(&text).map_err(|error| {
        let mut mistakes = mistakes(&text);
        if mistakes.is_empty() {
            mistakes.push(Finding { key: path.display().to_string(), what: error.to_string() });
        }
        ConfigError::Parse { path: path.to_path_buf(), mistakes }
    })
}

impl SiteHours {
    /// # Errors
    /// The file cannot be read, or has no valid hours. The error is for the user, and does not name the file.
    pub fn load(path: &Path) -> Result<SiteHours, String> {
        let text = text::read(path).map_err(|unread| match unread {
            Unread::Io(error) => error.to_string(),
            Unread::Encoding(finding) => finding.to_string(),
        })?;
        // The parser would name only the effect of a wrong character.
        SiteHours::parse(&text)
            .map_err(|error| text::foreign(&text).first().map_or(error, |(_, found)| found.to_string()))
    }
}

/// Parses TOML text.
///
/// # Errors
/// As the parser says, unknown keys included.
pub fn parse(text: &str) -> Result<Config, toml::de::Error> {
    let mut config: Config = toml::from_str(text)?;
    config.use_only_core();
    config.choose_idle(text)?;
    super::write_buffers::choose(&mut config, text)?;
    Ok(config)
}
