//! The verdict of `feed gaps`: what the input is, and whether it is complete.
//!
//! Never does: call an input complete without its first number and its end mark.

use std::collections::{BTreeSet, HashSet};

use serde::Serialize;

use super::ends;
use crate::appliance::coverage_summary::range_text;
use crate::cli::Exit;
use crate::feed::gap::StreamGaps;
use crate::units::counted;
use crate::wire::framing::segment::SessionKey;

/// The best state first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    Complete,
    NotProved,
    Incomplete,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum End {
    Seen,
    Missing,
    /// The protocol has no end mark.
    Unknown,
}

/// One session, with all its copies and runs.
#[derive(Serialize)]
pub struct Judged {
    #[serde(skip)]
    key: SessionKey,
    session: String,
    #[serde(skip)]
    times: Option<(i64, i64)>,
    sides: usize,
    runs: usize,
    /// The numbers before the first one in the input.
    missing_before: u64,
    end: End,
    /// Messages that no copy has.
    lost: u64,
    /// A copy has lost more than that.
    #[serde(skip)]
    has_lossy_side: bool,
}

/// The sessions with an end mark, each with the number after its last message.
pub type Marks = BTreeSet<(SessionKey, u64)>;

impl Judged {
    /// `rows` are all runs of all copies. `lost_on_all` is for a session with several copies.
    /// `None` without a row and without an end mark.
    pub fn new<'a>(
        (key, session, times): (SessionKey, String, Option<(i64, i64)>),
        rows: impl Iterator<Item = &'a StreamGaps> + Clone,
        (sides, lost_on_all): (usize, Option<u64>),
        marks: &Marks,
    ) -> Option<Judged> {
        if rows.clone().next().is_none() {
            // The input has only the end mark, so it begins after all messages.
            let (_, next) = marks.range((key, 0)..=(key, u64::MAX)).next_back()?;
            let (missing_before, end) = (next.saturating_sub(key.protocol.first_number()), End::Seen);
            let (runs, lost, has_lossy_side) = (1, 0, false);
            return Some(Judged { key, session, times, sides, runs, missing_before, end, lost, has_lossy_side });
        }
        let (oldest, newest) = (rows.clone().map(|row| row.run).min()?, rows.clone().map(|row| row.run).max()?);
        let first = rows.clone().filter(|row| row.run == oldest).map(|row| row.first_sequence).min()?;
        let has_numbers = |row: &StreamGaps| row.messages > 0 || row.lost() > 0;
        let last_rows = rows.clone().filter(|row| row.run == newest);
        let next = last_rows.map(|row| row.last_sequence + u64::from(has_numbers(row))).max()?;
        let own_losses = rows.clone().fold(0, |sum, row| row.lost().saturating_add(sum));
        let lost = match lost_on_all {
            // Only heartbeats show these losses.
            Some(_) if rows.clone().all(|row| row.messages == 0) => rows.map(|row| row.lost()).max()?,
            lost => lost.unwrap_or(own_losses),
        };
        let end = match ends::has_mark(&key) {
            true if marks.contains(&(key, next)) => End::Seen,
            true => End::Missing,
            false => End::Unknown,
        };
        Some(Judged {
            key,
            session,
            times,
            sides,
            runs: newest - oldest + 1,
            missing_before: first.saturating_sub(key.protocol.first_number()),
            end,
            lost,
            has_lossy_side: own_losses > lost.saturating_mul(sides as u64),
        })
    }
}

/// Packets whose numbers count as received, although their messages are not intact.
#[derive(Clone, Copy, Default)]
pub struct Harmed {
    /// A snap length has cut them.
    pub cut: u64,
    /// Their UDP checksum is wrong.
    pub damaged: u64,
}

/// What the reading itself has shown.
pub struct Reading {
    /// The input is an interface, so it has no start and no end.
    pub is_live: bool,
    /// A file is damaged or was not read.
    pub is_damaged: bool,
    /// A limit or a signal has cut the result short.
    pub is_limited: bool,
    pub harmed: Harmed,
    /// Multicast groups that may carry another feed.
    pub other_groups: u64,
}

#[derive(Serialize)]
pub struct Verdict {
    state: State,
    /// The headline, then one line for each finding.
    pub lines: Vec<String>,
    sessions: Vec<Judged>,
}

/// One line of the verdict.
struct Finding {
    state: State,
    topic: &'static str,
    text: String,
}

impl Verdict {
    pub fn new(sessions: Vec<Judged>, reading: &Reading) -> Verdict {
        let mut findings = Vec::new();
        if !reading.is_live && !sessions.is_empty() {
            findings.push(start(&sessions));
            findings.extend(end(&sessions));
        }
        findings.push(losses(&sessions));
        findings.extend(of_reading(reading, &sessions));
        let best = if reading.is_live || sessions.is_empty() { State::NotProved } else { State::Complete };
        let state = findings.iter().map(|finding| finding.state).fold(best, State::max);
        let mut lines = vec![headline(state, &sessions)];
        lines.extend(findings.iter().map(|Finding { topic, text, .. }| format!("  {topic:<7}{text}")));
        Verdict { state, lines, sessions }
    }

    /// The exit code of `--check`.
    pub fn exit(&self) -> Exit {
        match self.state {
            State::Complete => Exit::Done,
            State::NotProved => Exit::Damage,
            State::Incomplete => Exit::Difference,
        }
    }

    pub fn has_losses(&self) -> bool {
        self.sessions.iter().any(|session| session.lost > 0)
    }
}

fn headline(state: State, sessions: &[Judged]) -> String {
    let word = match state {
        State::Complete => "Complete",
        State::NotProved => "No loss found, but not proved complete",
        State::Incomplete => "Incomplete",
    };
    let protocols: BTreeSet<&str> = sessions.iter().map(|session| session.key.protocol.name()).collect();
    let channels = channels(sessions);
    let mut parts = Vec::from_iter(protocols.into_iter().map(String::from));
    parts.push(counted(channels as u64, "channel"));
    parts.extend((sessions.len() > channels).then(|| counted(sessions.len() as u64, "session")));
    let sides = sessions.iter().map(|session| session.sides as u64);
    parts.extend(sides.clone().min().zip(sides.max()).map(|(fewest, most)| match fewest == most {
        true => counted(most, "side"),
        false => format!("{fewest} to {most} sides"),
    }));
    let times = sessions.iter().filter_map(|session| session.times).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    parts.extend(times.map(|times| format!("{} UTC", range_text(times))));
    format!("{word}: {}.", parts.join(", "))
}

fn channels(sessions: &[Judged]) -> usize {
    let channel = |Judged { key, .. }: &Judged| (key.protocol, key.message_protocol(), key.channel, key.group());
    sessions.iter().map(channel).collect::<HashSet<_>>().len()
}

/// ` in 2 of 5 channels`, or nothing if the input has one session.
fn among(sessions: &[Judged], has: impl Fn(&Judged) -> bool) -> Option<String> {
    let unit = if channels(sessions) == sessions.len() { "channels" } else { "sessions" };
    match (sessions.iter().filter(|session| has(session)).count(), sessions.len()) {
        (0, _) => None,
        (_, 1) => Some(String::new()),
        (some, all) if some == all => Some(format!(" in all {all} {unit}")),
        (some, all) => Some(format!(" in {some} of {all} {unit}")),
    }
}

fn total(sessions: &[Judged], count: fn(&Judged) -> u64) -> u64 {
    sessions.iter().map(count).fold(0, u64::saturating_add)
}

fn start(sessions: &[Judged]) -> Finding {
    let (state, text) = match among(sessions, |session| session.missing_before > 0) {
        Some(among) => {
            let numbers = counted(total(sessions, |session| session.missing_before), "number");
            (State::Incomplete, format!("late{among}: the feed sent {numbers} before the capture began"))
        }
        None => (State::Complete, "seen: the capture begins with the first number".into()),
    };
    Finding { state, topic: "start", text }
}

fn end(sessions: &[Judged]) -> Vec<Finding> {
    let finding = |state, text| Finding { state, topic: "end", text };
    let missing = among(sessions, |session| session.end == End::Missing).map(|among| {
        finding(State::Incomplete, format!("missing{among}: the capture stops before the feed's end mark"))
    });
    let unknown = among(sessions, |session| session.end == End::Unknown).map(|among| {
        finding(
            State::NotProved,
            format!("unknown{among}: this protocol has no end mark, so sluice cannot judge the end"),
        )
    });
    let mut findings = Vec::from_iter(missing.into_iter().chain(unknown));
    if findings.is_empty() {
        findings.push(finding(State::Complete, "seen: the capture has the feed's end mark".into()));
    }
    findings.extend(among(sessions, |session| session.runs > 1).map(|among| Finding {
        state: State::NotProved,
        topic: "runs",
        text: format!("the numbers begin again{among}: sluice cannot judge the end of the earlier runs"),
    }));
    findings
}

fn losses(sessions: &[Judged]) -> Finding {
    let lost = counted(total(sessions, |session| session.lost), "message");
    let on_all = sessions.iter().any(|session| session.lost > 0 && session.sides > 1);
    let (state, text) = match among(sessions, |session| session.lost > 0) {
        Some(among) => (State::Incomplete, format!("{lost}{}{among}", if on_all { " on all sides" } else { "" })),
        None if sessions.iter().any(|session| session.has_lossy_side) => {
            (State::Complete, "nothing: one side has gaps, and another side fills them".into())
        }
        None => (State::Complete, "nothing between the first and the last number".into()),
    };
    Finding { state, topic: "lost", text }
}

fn of_reading(reading: &Reading, sessions: &[Judged]) -> impl Iterator<Item = Finding> + use<> {
    let (Harmed { cut, damaged }, others) = (reading.harmed, counted(reading.other_groups, "multicast group"));
    // Another side can have a good copy. Only a merge shows that.
    let harm = if sessions.iter().any(|session| session.sides > 1) { State::NotProved } else { State::Incomplete };
    let all = [
        (reading.is_damaged, State::Incomplete, "a file is damaged, cut off or unreadable".to_string()),
        (cut > 0, harm, format!("the snap length has cut off messages in {}", counted(cut, "packet"))),
        (damaged > 0, harm, format!("the UDP checksum shows damage in {}", counted(damaged, "packet"))),
        (reading.is_limited, State::NotProved, "a part was not judged: see the messages below".into()),
        (reading.other_groups > 0, State::NotProved, format!("not judged: {others} with other packets")),
    ];
    all.into_iter().filter(|(applies, ..)| *applies).map(|(_, state, text)| Finding { state, topic: "input", text })
}
