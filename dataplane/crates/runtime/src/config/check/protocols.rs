//! The rules of protocols: those of a feed, and those that the configuration describes.

use std::collections::BTreeSet;

use sluice_base::wire::framing::plan::Plan;

use super::Findings;
use crate::config::capture::Feed;
use crate::config::capture::protocols::{FeedProtocol, about_name};
use crate::config::capture::side::SourceKind;
use crate::config::root::Config;

/// The rules of a feed's protocol and groups. The third group of one side and the third of another are one stream.
pub(super) fn check_feed_protocol(config: &Config, feed: &Feed, findings: &mut Findings) {
    let name = feed.protocol.name();
    if about_name(name).is_none() && config.protocols.iter().all(|form| form.name != name) {
        let error = config.unknown(name);
        findings.add(format!("feed \"{}\": {}", feed.name, error.key), error.what);
    }
    // Their packets contain the name of the stream.
    if matches!(feed.protocol, FeedProtocol::IexTp | FeedProtocol::MoldUdp64) {
        return;
    }
    // Without groups, all packets of a file are read.
    let mut sides = feed.sides.iter().filter(|side| side.source != SourceKind::File || !side.groups.is_empty());
    let Some(first) = sides.next() else { return };
    for side in sides.filter(|side| side.groups.len() != first.groups.len()) {
        let (here, there) = (side.groups.len(), first.groups.len());
        let what = format!(
            "has {here}, but side \"{}\" has {there}: list the same streams in the same order on every side",
            first.name
        );
        findings.add(format!("feed \"{}\" side \"{}\": groups", feed.name, side.name), what);
    }
}

/// The rules of `[[protocol]]`.
pub(super) fn check_protocols(config: &Config, findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for form in &config.protocols {
        let key = |key: &str| format!("protocol \"{}\": {key}", form.name);
        if about_name(&form.name).is_some() {
            let what = "is the name of a built-in protocol: choose another name, and use it in the feed";
            findings.add(key("name"), what);
        }
        if !seen.insert(&form.name) {
            findings.add(key("name"), "this name is used twice: rename one");
        }
        if let Err(error) = Plan::new(form) {
            findings.add(key(error.key), error.what);
        }
    }
}
