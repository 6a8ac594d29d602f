//! Accepts arguments as people write them: flags with one dash, numbers such as `10k`. For a wrong argument, the error has an example.

use std::error::Error as _;
use std::ffi::OsString;
use std::net::AddrParseError;
use std::num::{ParseFloatError, ParseIntError};
use std::path::Path;
use std::sync::OnceLock;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, CommandFactory, Error, FromArgMatches};
use sluice_base::units::quoted;
use sluice_base::wire::url_secrets::without_secrets;
use sluice_runtime::values;

use super::{Program, help, next_step};
use crate::offline::folder::common_folder;
use crate::offline::path_kind::Kind;

/// Characters into which word processors and web pages change `--`.
const TYPOGRAPHIC: [char; 3] = ['\u{2013}', '\u{2014}', '\u{2212}'];

/// The arguments of the command that runs, for [`typed`].
static MATCHES: OnceLock<ArgMatches> = OnceLock::new();

/// Parses the arguments of this process. Ends it with a message when they are wrong.
pub(super) fn parse(version: &'static str) -> Program {
    let mut given = with_two_dashes(super::file::with_command(std::env::args_os().collect()));
    loop {
        match parsed(&given, version) {
            Ok(parsed) => return parsed,
            Err(error) => match with_plain_number(&given, &error) {
                Some(changed) => given = changed,
                None => exit(&with_example(&given, error)),
            },
        }
    }
}

/// Prints the help or an error, and ends the process. An error quotes the wrong argument, which can be a URL.
fn exit(error: &Error) -> ! {
    let message = error.to_string();
    let shown = without_secrets(&message);
    if !error.use_stderr() || shown == message {
        error.exit();
    }
    eprint!("{shown}");
    std::process::exit(error.exit_code())
}

/// Parses the arguments. Words such as `csv` can have capital letters.
pub(super) fn parsed(given: &[OsString], version: &'static str) -> Result<Program, Error> {
    fn in_any_case(command: Command) -> Command {
        let words = |flag: Arg| {
            let takes_word = flag.get_action().takes_values() && !flag.get_possible_values().is_empty();
            if takes_word { flag.ignore_case(true) } else { flag }
        };
        command.mut_args(words).mut_subcommands(in_any_case)
    }
    let mut command = in_any_case(help::for_terminal().version(version));
    let matches = command.try_get_matches_from_mut(given)?;
    let program = Program::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    MATCHES.get_or_init(|| matches);
    Ok(program)
}

/// These flags of the running command as the user has typed them, to repeat them in a suggested command. Each has a space before it.
/// `fields` are their names in the command's `Args`.
pub(super) fn typed(fields: &[&str]) -> String {
    let innermost = std::iter::successors(MATCHES.get(), |matches| Some(matches.subcommand()?.1)).last();
    let Some(matches) = innermost else { return String::new() };

    let mut flags = String::new();
    for field in fields.iter().filter(|field| matches.value_source(field) == Some(ValueSource::CommandLine)) {
        for value in matches.get_raw(field).into_iter().flatten() {
            flags += &format!(" --{} {}", field.replace('_', "-"), quoted(&value.to_string_lossy()));
        }
    }
    flags
}

/// Gives each long flag its two dashes. Also adds them to a word that is not a flag, so that the error names it and the nearest flag.
/// Does not change values, short flags and arguments after `--`.
fn with_two_dashes(mut given: Vec<OsString>) -> Vec<OsString> {
    if !given.iter().any(|argument| argument.to_str().and_then(word).is_some()) {
        return given;
    }
    let mut all = Program::command();
    all.build();
    let mut command = &all;
    let mut is_value = false;
    for argument in given.iter_mut().skip(1) {
        if std::mem::take(&mut is_value) {
            continue;
        }
        if argument == "--" {
            break;
        }
        let Some(text) = argument.to_str() else { continue };
        if let Some(verb) = command.find_subcommand(text) {
            command = verb;
            continue;
        }
        if text == "-o" || text.starts_with("-o=") {
            is_value = text == "-o";
            continue;
        }
        let Some(long) = text.strip_prefix("--").or_else(|| word(text)) else { continue };
        let (name, value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
        let flag = flag(command, name);
        is_value = value.is_none() && flag.is_some_and(needs_value);
        // A file's name can begin with a typographic dash.
        if !text.starts_with("--") && (text.starts_with('-') || flag.is_some()) {
            *argument = OsString::from(format!("--{long}"));
        }
    }
    given
}

/// The text after one dash, if it has a letter and more. A short flag has only one letter.
fn word(text: &str) -> Option<&str> {
    let rest = text.strip_prefix('-').or_else(|| text.strip_prefix(TYPOGRAPHIC))?;
    let rest = if text.starts_with('-') { rest } else { rest.trim_start_matches(TYPOGRAPHIC) };
    (rest.len() > 1 && rest.starts_with(|c: char| c.is_ascii_alphabetic())).then_some(rest)
}

/// The flag with this name, or with this old name.
fn flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|flag| names(flag).any(|known| known == name))
}

fn names(flag: &Arg) -> impl Iterator<Item = &str> {
    flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default())
}

/// The command that the arguments begin with, and its words: `store query`.
fn named<'a>(mut command: &'a Command, given: &[OsString]) -> (&'a Command, String) {
    let mut words = Vec::new();
    for argument in given.iter().skip(1) {
        let Some(verb) = command.find_subcommand(argument) else { break };
        words.push(verb.get_name());
        command = verb;
    }
    (command, words.join(" "))
}

/// Whether the next argument is always the value of this flag.
fn needs_value(flag: &Arg) -> bool {
    flag.get_action().takes_values() && flag.get_num_args().is_none_or(|count| count.min_values() > 0)
}

/// The arguments with the wrong number in digits: `1000` for `1k`. `None` if another argument is wrong.
fn with_plain_number(given: &[OsString], error: &Error) -> Option<Vec<OsString>> {
    error.source()?.downcast_ref::<ParseIntError>()?;
    let (flag, value) = (text_of(error, ContextKind::InvalidArg)?, text_of(error, ContextKind::InvalidValue)?);
    let all = Program::command();
    // The error has the main name of the flag, also if the user wrote the old one.
    let flag = self::flag(named(&all, given).0, flag.split(' ').next()?.strip_prefix("--")?)?;
    let plain = values::count(value).ok()?.to_string();
    let (at, text) = names(flag).find_map(|name| {
        let (flag, joined) = (format!("--{name}"), format!("--{name}={value}"));
        match given.iter().position(|argument| *argument == *joined) {
            Some(at) => Some((at, format!("{flag}={plain}"))),
            None => Some((given.windows(2).position(|two| two[0] == *flag && two[1] == *value)? + 1, plain.clone())),
        }
    })?;
    let mut changed = given.to_vec();
    changed[at] = text.into();
    // If a number of only digits is refused, it is too large for the flag.
    (changed != given).then_some(changed)
}

fn text_of(error: &Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text),
        _ => None,
    }
}

/// Adds advice to an error that has none.
fn with_example(given: &[OsString], mut error: Error) -> Error {
    let tip = example(&error).map(String::from).or_else(|| full_command(&error));
    let tip = tip.or_else(|| their_folder(given, &error)).or_else(|| other_flag(given, &error));
    if let Some(tip) = tip {
        // A name that only looks similar would lead away from the advice.
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip)]));
    }
    error
}

/// An example of a valid value, for errors of the standard library.
fn example(error: &Error) -> Option<&'static str> {
    let source = error.source()?;
    if source.is::<ParseIntError>() {
        return Some("write a whole number, such as 5 or 10k");
    }
    if source.is::<ParseFloatError>() {
        return Some("write a number, such as 2 or 0.5");
    }
    let address = source.downcast_ref::<AddrParseError>()?.to_string();
    Some(match address.contains("socket") {
        true => "write an address and a port, such as 239.255.0.1:7401",
        false => "write an address, such as 10.0.0.5",
    })
}

/// The next step for more captures than the command takes, as a pattern of the shell gives them.
fn their_folder(given: &[OsString], error: &Error) -> Option<String> {
    let surplus = text_of(error, ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    if Kind::of(Path::new(surplus)) != Some(Kind::Capture) {
        return None;
    }

    // The pattern's first files were accepted, and all of them stand in a row.
    let is_capture = |word: &&OsString| Kind::of(Path::new(word)) == Some(Kind::Capture);
    let (before, after) = given.split_at(given.iter().position(|word| word == surplus)?);
    let after = after.iter().take_while(|word| Path::new(word).exists());
    let paths = Vec::from_iter(before.iter().rev().take_while(is_capture).chain(after));

    let folder = common_folder(&paths).map(|folder| format!(": {}", quoted(&folder.to_string_lossy())));
    Some(format!("to read several captures as one, give their folder{}", folder.unwrap_or_default()))
}

/// The next step for a flag that this command does not have.
fn other_flag(given: &[OsString], error: &Error) -> Option<String> {
    let flag = text_of(error, ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    let all = Program::command();
    let (command, words) = named(&all, given);
    next_step::for_flag(command, &words, flag)
}

/// The full commands for an incomplete one: `store query` for `query`.
fn full_command(error: &Error) -> Option<String> {
    let verb = text_of(error, ContextKind::InvalidSubcommand)?;
    let all = Program::command();
    let of =
        |noun: &Command| Some(format!("\"sluice {} {}\"", noun.get_name(), noun.find_subcommand(verb)?.get_name()));
    let mut full: Vec<String> = all.get_subcommands().filter_map(of).collect();
    if verb == "replay" {
        full.insert(0, "\"sluice feed play\"".into());
    }
    (!full.is_empty()).then(|| format!("did you mean {}?", full.join(" or ")))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    fn split(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    fn changed(line: &str) -> String {
        with_two_dashes(split(line)).join(OsStr::new(" ")).into_string().expect("text")
    }

    #[test]
    fn one_dash_is_as_good_as_two() {
        for (given, expected) in [
            (
                "sluice ledger serve -source pipe -pipe-cmd x -compress=false",
                "sluice ledger serve --source pipe --pipe-cmd x --compress=false",
            ),
            ("sluice ledger bench -mode local -url ws://x", "sluice ledger bench --mode local --url ws://x"),
            (
                "sluice ledger serve -synthetic-compressible -source file",
                "sluice ledger serve --synthetic-compressible --source file",
            ),
            ("sluice ledger serve -compress -source file", "sluice ledger serve --compress --source file"),
            ("sluice ledger serve -sorce pipe", "sluice ledger serve --sorce pipe"),
            ("sluice feed gaps -json x", "sluice feed gaps --json x"),
            ("sluice check x \u{2014}here", "sluice check x --here"),
            ("sluice check x \u{2013}\u{2013}here", "sluice check x --here"),
            ("sluice -version", "sluice --version"),
            ("sluice run -help", "sluice run --help"),
        ] {
            assert_eq!(changed(given), expected);
        }
        for same in [
            "sluice ledger serve --pipe-cmd -source",
            "sluice ledger serve --pipe-cmd=-source --listen :1",
            "sluice ledger serve -h",
            "sluice feed decode x -o -rows.csv",
            "sluice feed decode x -o=rows.csv",
            "sluice ledger serve --synthetic-interval -5ms -h",
            "sluice ledger import - --data-dir d",
            "sluice ledger import -- -start",
            "sluice check \u{2013}file",
            "sluice ledger",
            "sluice",
        ] {
            assert_eq!(changed(same), same);
        }
    }

    /// The arguments after the first error.
    fn plain(line: &str) -> Option<String> {
        let given = split(line);
        let error = parsed(&given, "1").expect_err(line);
        with_plain_number(&given, &error).map(|changed| changed.join(OsStr::new(" ")).into_string().expect("text"))
    }

    #[test]
    fn a_whole_number_may_have_a_k() {
        for (given, expected) in [
            ("sluice store query st --limit 1k", "sluice store query st --limit 1000"),
            ("sluice store query 1k --limit=1_000", "sluice store query 1k --limit=1000"),
            ("sluice ring tail r --count 1e6", "sluice ring tail r --count 1000000"),
        ] {
            assert_eq!(plain(given).as_deref(), Some(expected));
        }
        for wrong in [
            "sluice store query st --limit ten",
            "sluice store query st --limit 99999999999999999999",
            "sluice store query st --limt 1k",
            "sluice store query st --time 1k",
        ] {
            assert_eq!(plain(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn words_are_taken_in_any_case() {
        for line in ["sluice store query st --format CSV", "sluice store query st --numbers Text"] {
            assert!(parsed(&split(line), "1").is_ok(), "{line}");
        }
    }

    #[test]
    fn a_refusal_has_an_example() {
        for (line, part) in [
            ("sluice store query st --limit ten", "such as 5 or 10k"),
            ("sluice feed play x --interface lo --speed fast", "such as 2 or 0.5"),
            ("sluice ledger serve --sorce pipe", "'--source'"),
            ("sluice query st", "did you mean \"sluice store query\"?"),
            ("sluice serve", "\"sluice ring serve\" or \"sluice ledger serve\""),
        ] {
            let error = parsed(&split(line), "1").expect_err(line);
            let text = with_example(&split(line), error).to_string();
            assert!(text.contains(part), "{line}: {text}");
        }
    }
}
