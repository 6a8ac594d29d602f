//! Finds all errors in a configuration text: each syntax error, or each key that is unknown, is missing, or has a value of a wrong type.
//! serde stops at the first error. So this removes the wrong key and parses the text again.

use std::ops::Range;

use serde::Deserialize;
use sluice_base::wire::url_secrets::without_secrets;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue, Deserializer, Error};

use super::habits::habit;
use super::text::foreign;
use crate::config::finding::Finding;
use crate::config::limits;
use crate::config::root::Config;
use crate::values::{self, near};

/// Most findings that are listed.
const MISTAKES_MAX: usize = 64;
/// Bytes of a value that are shown.
const VALUE_BYTES_MAX: usize = 60;

/// Keys that limit a size, each with the key that limits an age.
const AGES: [(&str, &str); 2] = [("retain", "retain_age"), ("retention_bytes", "retention_age")];

#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    Key(String),
    Index(usize),
}

/// Every mistake of the text, in its order; empty for a configuration.
pub fn mistakes(text: &str) -> Vec<Finding> {
    let (mut table, syntax) = DeTable::parse_recoverable(text);
    if !syntax.is_empty() {
        let mut syntax: Vec<&Error> = syntax.iter().take(MISTAKES_MAX).collect();
        syntax.sort_by_key(|error| error.span().map(|span| span.start));
        // If a special character is the cause, the parser's message for this line adds nothing.
        let foreign = foreign(text);
        let line_of = |at: usize| line(text, &(at..at));
        let lines: Vec<usize> = foreign.iter().map(|(at, _)| line_of(*at)).collect();
        let reported = |error: &Error| {
            let (at, mut mistake) = (error.span().map_or(0, |span| span.start), plain(text, error));
            let of_line = text.lines().nth(line_of(at) - 1).filter(|_| mistake.what == error.message());
            mistake.what = of_line.and_then(|line| habit(&without_secrets(line))).unwrap_or(mistake.what);
            (at, mistake)
        };
        let others = syntax.into_iter().map(reported);
        let mut all: Vec<_> = others.filter(|(at, _)| !lines.contains(&line_of(*at))).chain(foreign).collect();
        all.sort_by_key(|(at, _)| *at);
        // One finding for each line: after an error the parser continues in the middle of it.
        all.dedup_by_key(|(_, mistake)| mistake.key.split(',').next().map(String::from));
        return all.into_iter().map(|(_, mistake)| mistake).collect();
    }
    let mut found = Found { text, mistakes: Vec::new(), taken: Vec::new() };
    for _ in 0..MISTAKES_MAX {
        let Err(error) = Config::deserialize(Deserializer::from(table.clone())) else { break };
        let Some(path) = found.record(&table, &error) else {
            found.mistakes.push((error.span().map_or(0, |span| span.start), plain(text, &error)));
            break;
        };
        take_out(table.get_mut(), &path);
    }
    found.mistakes.sort_by_key(|(at, _)| *at);
    found.mistakes.dedup();
    found.mistakes.into_iter().map(|(_, mistake)| mistake).collect()
}

/// An error in the parser's words.
fn plain(text: &str, error: &Error) -> Finding {
    let line = error.span().map_or(1, |span| line(text, &span));
    let what = error.span().and_then(|span| twice(text, error.message(), span));
    Finding { key: format!("line {line}"), what: what.unwrap_or_else(|| error.message().to_string()) }
}

/// Names a key that is there twice, and its section. The parser does not name them.
fn twice(text: &str, message: &str, span: Range<usize>) -> Option<String> {
    (message == "duplicate key").then_some(())?;
    let key = text.get(span.clone())?;
    let begin = text[..span.start].rfind('\n').map_or(0, |at| at + 1);
    let header = |line: &str| line.trim_start().starts_with('[');
    // Only the part of the line before the key, because a section header can also be there twice.
    if header(&text[begin..span.start]) {
        return Some(format!("section \"{key}\" is there twice: join the two"));
    }
    let section = text[..begin].lines().rev().find(|line| header(line));
    let section = section.map_or("before the first section".into(), |line| format!("in {}", line.trim()));
    Some(format!("setting \"{key}\" is there twice {section}: keep one"))
}

fn line(text: &str, span: &Range<usize>) -> usize {
    text.bytes().take(span.start).filter(|byte| *byte == b'\n').count() + 1
}

struct Found<'a> {
    text: &'a str,
    /// The parsed text, with positions.
    mistakes: Vec<(usize, Finding)>,
    /// Removed keys, by the position of their table. They are then missing, and this is not another error.
    taken: Vec<(Range<usize>, String)>,
}

impl Found<'_> {
    /// Records an error. Returns the part to remove, or `None` if its position is unknown.
    fn record(&mut self, table: &Spanned<DeTable<'_>>, error: &Error) -> Option<Vec<Step>> {
        let (span, message) = (error.span()?, error.message());
        let mut path = Vec::new();
        if let Some(key) = message.strip_prefix("missing field `").and_then(|rest| rest.split('`').next()) {
            find_table(table.get_ref(), &span, &mut path).then_some(())?;
            if !self.taken.contains(&(span.clone(), key.to_string())) {
                let mut of = path.clone();
                of.push(Step::Key(key.into()));
                let what = format!("line {}: is missing: add it", line(self.text, &span));
                self.mistakes.push((span.start, Finding { key: shown(table.get_ref(), &of), what }));
            }
            return Some(path);
        }
        let of = find(table.get_ref(), &span, table.span(), &mut path)?;
        let key =
            path.iter().rev().find_map(|step| if let Step::Key(key) = step { Some(key.clone()) } else { None })?;
        let near = message.starts_with("unknown field").then(|| near(&key, &names(message))).flatten();
        let what = match message.starts_with("unknown field") {
            true => unknown(message, near.as_deref()),
            false => self.wrong(message, &span, &path),
        };
        let what = format!("line {}: {what}", line(self.text, &span));
        self.mistakes.push((span.start, Finding { key: shown(table.get_ref(), &path), what }));
        self.taken.extend([Some(key), near].into_iter().flatten().map(|key| (of.clone(), key)));
        Some(path)
    }

    /// The message for a value that the key cannot have.
    fn wrong(&self, message: &str, span: &Range<usize>, path: &[Step]) -> String {
        let value = value(self.text.get(span.clone()).unwrap_or_default());
        if message.ends_with("expected a sequence") && value.starts_with('[') {
            return format!("is {value}: write [{value}], because there may be several");
        }
        let must = match (message.split_once(", expected "), message.starts_with("unknown variant")) {
            (Some(_), true) => {
                let names = names(message);
                let given = value.trim_matches('"');
                let near = near(given, &names).map(|name| format!("; did you mean \"{name}\"?")).unwrap_or_default();
                format!("must be one of {}{near}", listed(&names))
            }
            (Some((_, expected)), false) => format!("must be {}", kind(expected)),
            (None, _) => match message.strip_prefix("must be ") {
                Some(_) => message.into(),
                // Our own parsers wrote this message. It already shows the value if needed.
                None if message.contains(value.trim_matches('"')) => {
                    return format!("{message}{}", age(&value, path).unwrap_or_default());
                }
                None => return format!("is {value}: {message}"),
            },
        };
        // The key needs a number, and the value is a number in quotes.
        let quoted = must.starts_with("must be a whole number") && value.trim_matches('"').parse::<u64>().is_ok();
        let must = if quoted && value.starts_with('"') { format!("{must}, without quotes") } else { must };
        let bounds = limit(path).map(|words| format!(" ({words})")).unwrap_or_default();
        format!("is {value}, but {must}{bounds}")
    }
}

/// A value from the text, shortened.
fn value(text: &str) -> String {
    let text = without_secrets(text.lines().next().unwrap_or_default());
    let end = text.char_indices().map(|(at, _)| at).take_while(|at| *at <= VALUE_BYTES_MAX).last().unwrap_or(0);
    if text.len() <= VALUE_BYTES_MAX { text } else { format!("{}…", &text[..end]) }
}

/// The limits of a key as text.
fn limit(path: &[Step]) -> Option<String> {
    let keys = path.iter().filter_map(|step| if let Step::Key(key) = step { Some(key.as_str()) } else { None });
    let mut section: Vec<&str> = keys.collect();
    let key = section.pop()?;
    limits::limit(&section.join("."), key).map(limits::Limit::words)
}

/// Names the key for an age if a key for a size has a duration.
fn age(value: &str, path: &[Step]) -> Option<String> {
    values::duration(value.trim_matches('"')).ok()?;
    let Some(Step::Key(key)) = path.last() else { return None };
    let (_, of_age) = AGES.iter().find(|(of_size, _)| of_size == key)?;
    Some(format!("; to limit the age, use {of_age}"))
}

fn unknown(message: &str, near: Option<&str>) -> String {
    match near {
        // Its flag stands among those of `[ledger.serve]`, so users write it there.
        _ if message.starts_with("unknown field `node_restart`") => {
            "unknown setting here: move it to the section [supervise]".into()
        }
        Some(name) => format!("unknown setting: did you mean \"{name}\"?"),
        None => format!("unknown setting: remove it, or write one of {}", listed(&names(message))),
    }
}

fn listed(names: &[String]) -> String {
    names.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ")
}

/// The names that serde expects: the words in backticks after "expected".
fn names(message: &str) -> Vec<String> {
    let (_, expected) = message.split_once("expected").unwrap_or_default();
    expected.split('`').skip(1).step_by(2).map(String::from).collect()
}

/// Translates the type that serde expected into words of the TOML.
fn kind(expected: &str) -> String {
    match expected {
        "u8" | "u16" | "u32" | "u64" | "usize" => "a whole number, 0 or more".into(),
        "i8" | "i16" | "i32" | "i64" | "isize" => "a whole number".into(),
        "a boolean" => "true or false".into(),
        "a string" | "path string" => "text in quotes".into(),
        "a sequence" => "a list ([[SECTION]] for each section, [\"…\", \"…\"] for values)".into(),
        // A struct of serde is a section.
        other if other.starts_with("struct ") || other == "a map" => "a section".into(),
        other => other.into(),
    }
}

/// The first key or value at this position, with the position of its table.
fn find(table: &DeTable<'_>, span: &Range<usize>, own: Range<usize>, path: &mut Vec<Step>) -> Option<Range<usize>> {
    for (key, value) in table {
        path.push(Step::Key(key.get_ref().to_string()));
        if key.span() == *span || value.span() == *span {
            return Some(own);
        }
        if let Some(of) = find_in(value, span, &own, path) {
            return Some(of);
        }
        path.pop();
    }
    None
}

fn find_in(
    value: &Spanned<DeValue<'_>>,
    span: &Range<usize>,
    own: &Range<usize>,
    path: &mut Vec<Step>,
) -> Option<Range<usize>> {
    match value.get_ref() {
        DeValue::Table(inner) => find(inner, span, value.span(), path),
        DeValue::Array(list) => list.iter().enumerate().find_map(|(index, item)| {
            path.push(Step::Index(index));
            let of = if item.span() == *span { Some(own.clone()) } else { find_in(item, span, own, path) };
            if of.is_none() {
                path.pop();
            }
            of
        }),
        _ => None,
    }
}

/// The innermost table at this position.
fn find_table(table: &DeTable<'_>, span: &Range<usize>, path: &mut Vec<Step>) -> bool {
    table.iter().any(|(key, value)| {
        path.push(Step::Key(key.get_ref().to_string()));
        is_or_has_table(value, span, path) || path.pop().is_none()
    })
}

fn is_or_has_table(value: &Spanned<DeValue<'_>>, span: &Range<usize>, path: &mut Vec<Step>) -> bool {
    match value.get_ref() {
        DeValue::Table(inner) => find_table(inner, span, path) || value.span() == *span,
        DeValue::Array(list) => list.iter().enumerate().any(|(index, item)| {
            path.push(Step::Index(index));
            is_or_has_table(item, span, path) || path.pop().is_none()
        }),
        _ => false,
    }
}

/// A path in the form of a finding: `feed "deep" side "B": queues`.
fn shown(table: &DeTable<'_>, path: &[Step]) -> String {
    let mut text = String::new();
    let mut at: Option<&DeValue<'_>> = None;
    for (index, step) in path.iter().enumerate() {
        let last = path[index..].iter().filter(|step| matches!(step, Step::Key(_))).count() <= 1;
        match step {
            Step::Key(key) => {
                let before = match (text.is_empty(), last, &path[..index]) {
                    (true, ..) => "",
                    (_, true, _) => ": ",
                    (_, _, [.., Step::Index(_)]) => " ",
                    _ => ".",
                };
                text.push_str(before);
                text.push_str(key);
                at = match at {
                    None => table.get(key.as_str()),
                    Some(DeValue::Table(inner)) => inner.get(key.as_str()),
                    Some(_) => None,
                }
                .map(Spanned::get_ref);
            }
            Step::Index(number) => {
                at = at.and_then(DeValue::as_array).and_then(|list| list.get(*number)).map(Spanned::get_ref);
                // A section without a name is identified by its line. Its number would be wrong, because other sections were removed here.
                let name = at.and_then(DeValue::as_table).and_then(|element| element.get("name")?.get_ref().as_str());
                text.extend(name.map(|name| format!(" \"{name}\"")));
            }
        }
    }
    text
}

fn take_out(table: &mut DeTable<'_>, path: &[Step]) {
    match path {
        [Step::Key(key)] => drop(table.remove(key.as_str())),
        [Step::Key(key), rest @ ..] => {
            if let Some(value) = table.get_mut(key.as_str()) {
                take_out_of(value.get_mut(), rest);
            }
        }
        _ => {}
    }
}

fn take_out_of(value: &mut DeValue<'_>, path: &[Step]) {
    match (value, path) {
        (DeValue::Table(inner), _) => take_out(inner, path),
        (DeValue::Array(list), [Step::Index(out)]) => {
            let mut left = DeArray::new();
            list.iter().enumerate().filter(|(index, _)| index != out).for_each(|(_, item)| left.push(item.clone()));
            *list = left;
        }
        (DeValue::Array(list), [Step::Index(index), rest @ ..]) => {
            if let Some(item) = list.get_mut(*index) {
                take_out_of(item.get_mut(), rest);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(text: &str) -> Vec<String> {
        mistakes(text).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_key_that_is_there_twice_is_named_with_its_section() {
        let text = "[[core]]\nname = \"rx\"\ncpu = 1\n  cpu = 2\n";
        assert_eq!(reported(text), ["config line 4: setting \"cpu\" is there twice in [[core]]: keep one"]);
        let text = "[process]\nuser = \"x\"\n[control]\n[process]\n";
        assert_eq!(reported(text), ["config line 4: section \"process\" is there twice: join the two"]);
        assert_eq!(
            reported("a = 1\na = 2\n"),
            ["config line 2: setting \"a\" is there twice before the first section: keep one"]
        );
    }

    #[test]
    fn each_mistake_is_told_with_its_key_its_line_and_what_to_do() {
        let text = r#"
[[core]]
name = "rx"
cpu = "0"
colour = 3
[[core]]
nme = "disk"
cpu = -1
[[core]]
name = "third"
[procces]
user = "x"
[[feed]]
name = "deep"
protocol = "iex-tp"
core = "rx"
hold = "5 parsecs"
publish_arena = true
[[feed.side]]
name = "A"
source = "fil"
groups = [1, "239.0.0.1:1"]
[ledger.serve]
core = "rx"
insecure = "yes"
[control]
listen = "here"
"#;
        assert_eq!(
            reported(text),
            [
                "config core \"rx\": cpu: line 4: is \"0\", but must be a whole number, 0 or more, without quotes (0 to 1023; one `[[core]]` for each CPU)",
                "config core \"rx\": colour: line 5: unknown setting: remove it, or write one of \"name\", \"cpu\", \"idle\", \"nap\"",
                "config core: nme: line 7: unknown setting: did you mean \"name\"?",
                "config core: cpu: line 8: is -1, but must be a whole number, 0 or more (0 to 1023; one `[[core]]` for each CPU)",
                "config procces: line 11: unknown setting: did you mean \"process\"?",
                "config feed \"deep\": hold: line 17: \"5 parsecs\" is not a duration (\"parsecs\" is not a unit: use ns, us, ms, s, min, h, days, weeks, months or years); write for example \"20ms\" or \"3s\"",
                "config feed \"deep\": publish_arena: line 18: is true, but must be a size in quotes, for example \"64KiB\", or a number of bytes (128KiB to 1TiB; a power of two)",
                "config feed \"deep\" side \"A\": source: line 21: is \"fil\", but must be one of \"af_xdp\", \"file\"; did you mean \"file\"?",
                "config feed \"deep\" side \"A\": groups: line 22: is 1, but must be text in quotes (IP address and port; on one VLAN of an interface each belongs to one line)",
                "config ledger.serve: insecure: line 25: is \"yes\", but must be true or false",
                "config control: listen: line 27: \"here\" is not an address and port (the port is missing); write for example 10.0.0.5:7400 or localhost:7400",
            ]
        );
    }

    #[test]
    fn a_section_in_the_wrong_form_is_told() {
        assert_eq!(
            reported("[core]\nname = \"a\"\ncpu = 0\n"),
            ["config core: line 1: is [core]: write [[core]], because there may be several"]
        );
    }

    #[test]
    fn a_value_of_another_kind_leads_to_its_key_or_its_form() {
        for (line, part) in [
            (
                "retain = \"7days\"",
                "is not a size; write for example \"64KiB\", \"1GiB\" or \"5TB\"; to limit the age, use retain_age",
            ),
            ("retain_age = 7", "is 7, but must be a duration in quotes, for example \"20ms\""),
            ("retain_age = \"7\"", "the unit is missing; write for example \"7ms\", \"7s\" or \"7days\""),
            ("zstd = \"3\"", "without quotes"),
        ] {
            let reported = reported(&format!("[[store]]\nname = \"s\"\npath = \"/s\"\ncore = \"c\"\n{line}\n"));
            assert!(reported.len() == 1 && reported[0].contains(part), "{line}: {reported:?}");
        }
    }

    #[test]
    fn every_error_of_the_syntax_is_told_with_its_line() {
        let reported = reported("[[core]]\nname = \"a\ncpu = 0\n[control\nlog = 5\n");
        assert!(reported.len() >= 2, "{reported:?}");
        assert!(
            reported[0].starts_with("config line 2: ") && reported.iter().any(|line| line.contains("line 4")),
            "{reported:?}"
        );
    }

    #[test]
    fn what_is_right_has_none() {
        assert_eq!(reported(include_str!("../../../../../../config/default.toml")), Vec::<String>::new());
    }
}
