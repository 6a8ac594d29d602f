//! `--protocol`: a name, a file that describes a protocol, or `auto` to detect it from the first packets.

pub(crate) mod nothing;
pub(crate) mod time_unit;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::OnceLock;

use serde::Deserialize;
use sluice_base::wire::framing::form::Form;
use sluice_base::wire::framing::known;
use sluice_base::wire::framing::plan::Plan;
use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::framing::{iextp, moldudp64};
use sluice_base::wire::packet::{self, UdpView};
use sluice_capture::source::file::FileSource;
use sluice_feed::channels::known::KnownChannel;
use sluice_feed::channels::{is_routed_group, is_service};
use sluice_feed::recognise::{
    Answer, Fit, GROUPS_MAX, POINTS_SURE, SAMPLES_MAX, Sample, admits, admits_named, recognise,
};
use sluice_runtime::config::capture::protocols;
use sluice_runtime::config::read::text::{self, Unread};
use sluice_store::streams::descriptions;

use super::capture_file::is_pipe;
use super::{Exit, Failure};

/// Frames without a new group after which detection ends.
const FRAMES_MAX: u64 = 20_000;
/// Most repeated payloads that do not count as such frames: a day of heartbeats on 100 groups.
const REPEATS_MAX: u64 = 10_000_000;
/// The heartbeats without a usable send time are no longer than this. Those of NYSE's PDP have 16 bytes.
const HEARTBEAT_BYTES_MAX: usize = 16;
/// Most files that detection reads.
const FILES_MAX: usize = 16;

/// How to read payloads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    /// Detect IEX-TP and MoldUDP64 for each payload.
    Auto,
    Is(Protocol),
    /// Read every payload as this protocol. Packets to these addresses do not match it, and are left out.
    Found(Protocol, &'static [SocketAddr]),
}

impl Transport {
    #[inline(always)]
    pub fn of(self, payload: &[u8]) -> Option<Protocol> {
        match self {
            Transport::Is(protocol) | Transport::Found(protocol, _) => Some(protocol),
            Transport::Auto if iextp::recognise(payload) => Some(Protocol::IexTp),
            Transport::Auto if moldudp64::recognise(payload) => Some(Protocol::MoldUdp64),
            Transport::Auto => None,
        }
    }

    /// The protocol of all payloads, if there is only one.
    #[inline]
    pub fn fixed(self) -> Option<Protocol> {
        match self {
            Transport::Auto => None,
            Transport::Is(protocol) | Transport::Found(protocol, _) => Some(protocol),
        }
    }

    /// Whether packets to this address are left out.
    #[inline(always)]
    pub fn leaves_out(self, view: &UdpView<'_>) -> bool {
        match self {
            Transport::Found(_, others) if others.contains(&view.to()) => true,
            _ => self.fixed().is_some_and(Protocol::by_group) && is_service(view),
        }
    }

    /// The protocol of a payload that was not captured completely.
    pub fn of_cut(self, payload: &[u8]) -> Option<Protocol> {
        match self.of(payload) {
            None if moldudp64::recognise_header(payload) => Some(Protocol::MoldUdp64),
            known => known,
        }
    }
}

/// A file with `[[protocol]]`: a configuration, or only this part.
#[derive(Deserialize)]
struct File {
    #[serde(rename = "protocol", default)]
    protocols: Vec<Form>,
}

/// Reads the value of `--protocol`.
pub fn argument(text: &str) -> Result<Transport, String> {
    if text == "auto" {
        return Ok(Transport::Auto);
    }
    if let Some(protocol) = protocols::find(text) {
        return Ok(Transport::Is(protocol));
    }
    let (file, name) = match text.rsplit_once(".toml:") {
        Some((file, name)) => (format!("{file}.toml"), Some(name)),
        None => (text.to_string(), None),
    };
    if file.ends_with(".toml") || Path::new(&file).is_file() {
        return from_file(&file, name).map(Transport::Is);
    }
    let near = protocols::nearest(text).map_or(String::new(), |near| format!("did you mean {near}? "));
    Err(format!("{near}\"sluice feed protocols\" lists the known protocols; a file NAME.toml can describe another one"))
}

fn from_file(file: &str, name: Option<&str>) -> Result<Protocol, String> {
    let text = text::read(Path::new(file)).map_err(|unread| match unread {
        Unread::Io(error) => format!("{file}: {error}"),
        Unread::Encoding(finding) => format!("{file}: {}: {}", finding.key, finding.what),
    })?;
    let read: File = toml::from_str(&text).map_err(|error| match text::foreign(&text).first() {
        Some((_, finding)) => format!("{file}: {}: {}", finding.key, finding.what),
        None => format!("{file}: {error}"),
    })?;
    let names: Vec<&str> = read.protocols.iter().map(|form| form.name.as_str()).collect();
    let form = match (name, &read.protocols[..]) {
        (Some(name), forms) => forms.iter().find(|form| form.name == name),
        (None, [form]) => Some(form),
        (None, _) => None,
    };
    if let Some(form) = form.filter(|form| protocols::about_name(&form.name).is_some()) {
        return Err(format!("{file}: \"{}\" is the name of a built-in protocol: give yours another one", form.name));
    }
    let Some(form) = form else {
        return Err(match names[..] {
            [] => format!("{file}: it has no [[protocol]]"),
            [first, ..] => format!("{file}: it describes {}: choose one, for example {file}:{first}", names.join(", ")),
        });
    };
    let plan = Plan::new(form).and_then(known::know);
    plan.map_err(|error| format!("{file}: protocol \"{}\": {error}", form.name))
}

pub(crate) fn all() -> &'static [Protocol] {
    static ALL: OnceLock<Vec<Protocol>> = OnceLock::new();
    ALL.get_or_init(|| protocols::ABOUT.iter().filter_map(|about| protocols::find(about.name)).collect())
}

/// At most `most` files, evenly spread. The first files of a day can have only heartbeats.
pub(crate) fn spread(files: &[String], most: usize) -> impl Iterator<Item = &String> {
    files.iter().step_by(files.len().div_ceil(most).max(1))
}

/// With `--protocol auto`: detects the protocol of `files` from their packets, and reports it. If the user named a protocol, it leaves
/// out the groups that have another one. Ignores input that can be read only once.
pub fn settled(transport: Transport, files: &[String]) -> Result<Transport, Failure> {
    let files = spread(files, FILES_MAX).filter(|file| !is_pipe(file));
    let files = files.filter_map(|file| Some((file, samples(file)?)));
    if let Some(named) = transport.fixed() {
        let others = foreign_groups(named, files);
        return Ok(if others.is_empty() { transport } else { Transport::Found(named, others.leak()) });
    }
    let (mut found, mut first): (Option<Fit>, _) = (None, None);
    let (mut alike, mut sampled) = (Vec::new(), Vec::new());
    for (file, samples) in files {
        if samples.iter().any(|sample| Transport::Auto.of(&sample.payload).is_some()) {
            // IEX-TP and MoldUDP64 are detected for each packet.
            return Ok(transport);
        }
        match recognise(all(), &samples) {
            Answer::None => {}
            Answer::Several(fits)
                if fits.iter().any(|fit| Some(fit.protocol) == found.as_ref().map(|fit| fit.protocol)) => {}
            Answer::Several(fits) => return Err(Failure::usage(format!("{file}: {}", undecided(&fits)))),
            Answer::One(fit, also) => {
                if let (Some(known), Some(first)) = (&found, first)
                    && known.protocol != fit.protocol
                    && !alike.contains(&fit.protocol)
                    && !also.contains(&known.protocol)
                {
                    let (one, other) = (known.protocol.name(), fit.protocol.name());
                    let what = format!(
                        "{first} matches {one}, but {file} matches {other}: read them separately, or give --protocol"
                    );
                    return Err(Failure::usage(what));
                }
                if found.is_none() {
                    eprintln!("sluice: {file}: read as {}{}: {}", fit.protocol.name(), told_alike(&also), fit.why);
                    (found, first, alike) = (Some(fit), Some(file), also);
                }
            }
        }
        sampled.push(samples);
    }
    let Some(fit) = found else { return Ok(transport) };
    let (mut others, mut admitted) = (BTreeSet::new(), BTreeSet::from_iter(fit.groups));
    for samples in &sampled {
        let groups: BTreeSet<SocketAddr> = samples.iter().map(|sample| sample.to).collect();
        admitted.extend(groups.iter().filter(|group| admits(fit.protocol, **group, samples)));
        others.extend(groups);
    }
    // The list is needed until the command ends.
    Ok(Transport::Found(fit.protocol, Vec::from_iter(others.difference(&admitted).copied()).leak()))
}

/// The protocol under which a store has the groups of these files, or else its only one. Several protocols have the same framing,
/// so the packets alone could show another. `Auto` if the store does not tell.
pub fn of_store(channels: &[KnownChannel], files: &[String]) -> Transport {
    // A configuration counts more than an import, whose protocol may have been detected. The newest one counts most.
    let sharing = sharing(channels, files);
    let configured = sharing.iter().rfind(|own| !own.feed.is_empty());
    let only = channels.first().filter(|first| channels.iter().all(|own| own.protocol == first.protocol));
    let channel = configured.or(sharing.first()).copied().or(only).filter(|_| !files.is_empty());
    match channel.and_then(|own| descriptions::named(&own.protocol)) {
        // Each of their packets shows its protocol, and a file can have both.
        None | Some(Protocol::IexTp | Protocol::MoldUdp64) => Transport::Auto,
        Some(protocol) => Transport::Is(protocol),
    }
}

/// The user's own protocol, if a store has the groups of these files under no other. No detection finds such a protocol.
pub fn described_in_store(channels: &[KnownChannel], files: &[String]) -> Option<Protocol> {
    channels.iter().find(|own| protocols::about_name(&own.protocol).is_none())?;

    let sharing = sharing(channels, files);
    let only = sharing.first().filter(|first| sharing.iter().all(|own| own.protocol == first.protocol))?;
    descriptions::named(&only.protocol).filter(|&protocol| protocols::own_form(protocol).is_some())
}

/// The channels that have a group of these files.
fn sharing<'a>(channels: &'a [KnownChannel], files: &[String]) -> Vec<&'a KnownChannel> {
    let sampled = files.iter().filter(|file| !is_pipe(file)).filter_map(|file| samples(file)).flatten();
    let groups: BTreeSet<SocketAddr> = sampled.map(|sample| sample.to).collect();
    channels.iter().filter(|own| own.all_groups().any(|group| groups.contains(group))).collect()
}

/// For a command without a report of its frames: names the multicast groups that the detection leaves out.
pub fn print_others(transport: Transport) {
    if let Transport::Found(protocol, others) = transport {
        for group in others.iter().filter(|group| is_routed_group(group.ip())) {
            eprintln!("sluice: {group} is left out: its packets do not match {}", protocol.name());
        }
    }
}

/// Warns of files that match another protocol than the named one. Returns their groups that the named one cannot read.
fn foreign_groups<'a>(named: Protocol, files: impl Iterator<Item = (&'a String, Vec<Sample>)>) -> Vec<SocketAddr> {
    let mut foreign = BTreeSet::new();
    let mut own = BTreeSet::new();
    for (file, samples) in files {
        if let Answer::One(fit, _) = recognise(&[named], &samples) {
            own.extend(fit.groups);
            continue;
        }
        let fits = match recognise(all(), &samples) {
            Answer::None => continue,
            Answer::One(fit, _) => vec![fit],
            Answer::Several(fits) => fits,
        };
        let groups = fits.iter().flat_map(|fit| fit.groups.iter().copied());
        let (admitted, unfit): (Vec<_>, Vec<_>) =
            groups.partition(|group| admits_named(named, *group, &samples) && continues(named, *group, &samples));
        if !unfit.is_empty() || fits[0].points >= POINTS_SURE {
            eprintln!(
                "sluice: {file}: read as {}, but its packets match {}: {}",
                named.name(),
                names(&fits),
                fits[0].why
            );
        }
        own.extend(admitted);
        foreign.extend(unfit);
    }
    // A user's own description can read a known feed in another way.
    foreign.retain(|_| all().contains(&named));
    foreign.difference(&own).copied().collect()
}

/// Whether a packet of the group continues the numbers of an earlier one.
fn continues(protocol: Protocol, group: SocketAddr, samples: &[Sample]) -> bool {
    let own = samples.iter().filter(|sample| sample.to == group);
    let segments = own.flat_map(|sample| protocol.segments(&sample.payload).flatten());
    let mut next = HashMap::new();
    segments
        .filter(|segment| segment.count > 0)
        .any(|segment| next.insert(segment.session, segment.end()).flatten() == Some(segment.first))
}

/// Refuses a named protocol that the first datagrams of a pipe do not have. They are known only after the reading.
pub(crate) fn check_piped(transport: Transport, piped: &[(String, Vec<Sample>)]) -> Result<(), Failure> {
    let Transport::Is(named) = transport else { return Ok(()) };
    let foreign = foreign_groups(named, piped.iter().map(|(name, samples)| (name, samples.clone())));
    let mut samples = piped.iter().flat_map(|(_, samples)| samples);
    if foreign.is_empty() || samples.any(|sample| is_routed_group(sample.to.ip()) && !foreign.contains(&sample.to)) {
        return Ok(());
    }
    let message = format!("no feed of {} found, so losses are unknown: correct --protocol", named.name());
    Err(Failure { message, exit: Exit::NothingFound })
}

/// The protocols that match these payloads, as text for the user.
pub fn advice(samples: &[Sample]) -> Option<String> {
    match recognise(all(), samples) {
        Answer::None => None,
        Answer::One(fit, _) => Some(fit.protocol.name().to_string()),
        Answer::Several(fits) => Some(names(&fits)),
    }
}

/// Names the other protocols that match. Their verdicts can differ: for example, only one may have an end mark.
fn told_alike(alike: &[Protocol]) -> String {
    let names: Vec<&str> = alike.iter().map(|protocol| protocol.name()).collect();
    if names.is_empty() {
        String::new()
    } else {
        format!(" (the packets also match {}; you can choose with --protocol)", names.join(", "))
    }
}

fn names(fits: &[Fit]) -> String {
    fits.iter().map(|fit| fit.protocol.name()).collect::<Vec<_>>().join(" or ")
}

fn undecided(fits: &[Fit]) -> String {
    let first = fits.first().map_or("", |fit| fit.protocol.name());
    format!("its packets match {}: choose one, for example --protocol {first}", names(fits))
}

/// The first different UDP packets of each group of a file. A repeated heartbeat shows nothing new.
fn samples(file: &str) -> Option<Vec<Sample>> {
    let mut source = FileSource::open(file).ok()?;
    let mut groups: BTreeMap<SocketAddr, Vec<Sample>> = BTreeMap::new();
    let mut frames_left = FRAMES_MAX;
    let mut repeats = 0;
    while frames_left > 0 && repeats < REPEATS_MAX {
        frames_left -= 1;
        let Ok(Some(packet)) = source.next() else { break };
        let Ok(view) = packet::udp(packet.data, packet.link) else { continue };
        let to = view.to();
        // If many groups send in turn, the first ones have only one packet yet.
        if groups.len() == GROUPS_MAX && !groups.contains_key(&to) {
            // Their heartbeats must not end the search before any group has its samples.
            if groups.values().all(|samples| samples.len() < SAMPLES_MAX) {
                repeats += 1;
                frames_left += 1;
            }
            continue;
        }
        let samples = groups.entry(to).or_default();
        match samples.len() {
            0 => frames_left = FRAMES_MAX,
            // Heartbeats with a time of day all differ. They must leave room for the first messages.
            SAMPLES_MAX if samples.iter().all(|sample| sample.payload.len() <= HEARTBEAT_BYTES_MAX) => {
                if view.payload.len() <= HEARTBEAT_BYTES_MAX {
                    repeats += 1;
                    frames_left += 1;
                    continue;
                }
                samples.truncate(SAMPLES_MAX / 2);
            }
            SAMPLES_MAX => continue,
            _ => {}
        }
        if is_repeat(samples, &view) {
            repeats += 1;
            frames_left += 1;
        } else {
            samples.push(Sample::of(&view, packet.capture_ns));
        }
    }
    (!groups.is_empty()).then(|| groups.into_values().flatten().collect())
}

/// Whether the samples have this datagram already.
pub(crate) fn is_repeat(samples: &[Sample], view: &UdpView<'_>) -> bool {
    samples.iter().rev().any(|sample| sample.payload == view.payload && sample.to == view.to())
}
