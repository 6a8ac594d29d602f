//! The findings as text: by topic, the worst first.

use std::fmt::Write;

use super::findings::{DOCUMENTS, Finding, Level, rules};

/// The number of findings for each level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// It will not work, or will lose data.
    pub fail: usize,
    /// It can lose data, or could not be checked.
    pub warn: usize,
    /// No problem.
    pub ok: usize,
    /// Those of `warn` that only root can check.
    pub needs_root: usize,
}

impl Summary {
    pub fn of(findings: &[Finding]) -> Summary {
        let count = |level: Level| findings.iter().filter(|finding| finding.level == level).count();
        Summary {
            fail: count(Level::Fail),
            warn: count(Level::Warn),
            ok: count(Level::Ok),
            needs_root: findings.iter().filter(|finding| finding.needs_root).count(),
        }
    }
}

pub fn text(findings: &[Finding]) -> String {
    let mut topics: Vec<&str> = rules().map(super::findings::Rule::topic).collect();
    topics.dedup();
    let of = |topic: &str| {
        let mut own: Vec<&Finding> =
            findings.iter().filter(|finding| finding.id.split('.').next() == Some(topic)).collect();
        own.sort_by_key(|finding| finding.level);
        own
    };
    let mut groups: Vec<(&str, Vec<&Finding>)> = topics.into_iter().map(|topic| (topic, of(topic))).collect();
    groups.retain(|(_, own)| !own.is_empty());
    groups.sort_by_key(|(_, own)| own[0].level);
    let mut text = String::new();
    for (topic, own) in groups {
        let _ = writeln!(text, "{topic}");
        own.into_iter().for_each(|finding| one(finding, &mut text));
    }
    let Summary { fail, warn, ok, needs_root } = Summary::of(findings);
    let _ = write!(text, "{fail} fail, {warn} warn, {ok} ok");
    if needs_root > 0 {
        let _ = write!(text, "; {needs_root} only root can check");
    }
    text.push('\n');
    if fail + warn > 0 {
        let _ = writeln!(text, "docs/ is in the source tree; an installed package has it in {DOCUMENTS}");
    }
    text
}

fn one(finding: &Finding, text: &mut String) {
    let word = match finding.level {
        Level::Fail => "FAIL",
        Level::Warn => "warn",
        Level::Ok => "ok  ",
    };
    let subject = if finding.subject.is_empty() { String::new() } else { format!(" {}", finding.subject) };
    let _ = writeln!(text, "  {word}  {}{subject}: {}", finding.id, finding.seen);
    if finding.level == Level::Ok {
        return;
    }
    let _ = writeln!(text, "        why  {}", finding.why);
    if !finding.command.is_empty() {
        let _ = writeln!(text, "        do   {}", finding.command);
    }
    if !finding.advice.is_empty() {
        let _ = writeln!(text, "        do   {}", finding.advice);
    }
    let _ = writeln!(text, "        see  {}", finding.docs);
}
