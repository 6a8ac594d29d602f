//! The arguments that say which captures a command reads, and how.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use sluice_feed::channels::Named;
use sluice_runtime::config::Trailer;

use super::Failure;

/// Reads an argument that is a path without variables.
pub(crate) fn local_text(text: &str) -> Result<String, String> {
    sluice_runtime::values::local(text.to_owned())
}

/// The same for a name that need not be UTF-8.
pub(crate) fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(sluice_runtime::values::local::<PathBuf>)
}

/// `--trailer` of the feed commands.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct TrailerArg {
    /// Take the capture times that a tap or a switch wrote into the frames. A frame without such a timestamp keeps its time from the
    /// file, and standard error reports how many such frames there were.
    #[arg(long, value_enum, value_name = "DEVICE")]
    pub trailer: Option<Trailer>,
}

/// `--pair` and `--resent`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct NamedGroups {
    /// The groups of side A and side B of one channel: 224.0.31.1:14310,224.0.32.1:15310. Give it once for each channel.
    ///
    /// Without it, the contents of the packets show which groups belong together.
    #[arg(long, value_name = "GROUP_A,GROUP_B", value_parser = pair)]
    pair: Vec<[SocketAddr; 2]>,
    /// A group on which the exchange sends lost packets again. Its packets only fill gaps.
    ///
    /// If these packets could belong to several channels, add `=` and a group of the right channel: 239.1.1.5:20005=239.1.1.1:20001.
    #[arg(long, value_name = "GROUP[=CHANNEL]", value_parser = resent)]
    resent: Vec<(SocketAddr, Option<SocketAddr>)>,
}

fn group(text: &str) -> Result<SocketAddr, String> {
    text.trim().parse().map_err(|_| format!("\"{text}\" is not a group with a port, such as 224.0.31.1:14310"))
}

fn pair(text: &str) -> Result<[SocketAddr; 2], String> {
    let (a, b) = text.split_once(',').ok_or("write two groups with a comma between them")?;
    Ok([group(a)?, group(b)?])
}

fn resent(text: &str) -> Result<(SocketAddr, Option<SocketAddr>), String> {
    match text.split_once('=') {
        Some((resent, channel)) => Ok((group(resent)?, Some(group(channel)?))),
        None => Ok((group(text)?, None)),
    }
}

impl NamedGroups {
    /// Refuses a group with two meanings.
    pub(crate) fn checked(&self) -> Result<Named, Failure> {
        let named = Named { pairs: self.pair.clone(), resent: self.resent.clone(), ..Named::default() };
        let mut groups: Vec<SocketAddr> = self.pair.concat();
        groups.extend(self.resent.iter().map(|(group, _)| group));
        groups.extend(self.resent.iter().filter_map(|(_, channel)| channel.filter(|group| named.is_resent(*group))));
        groups.sort_unstable();
        match groups.windows(2).find(|two| two[0] == two[1]) {
            Some(two) => Err(Failure::usage(format!("{} is named twice in --pair and --resent: name it once", two[0]))),
            None => Ok(named),
        }
    }
}
