//! The layout of the help: an example for each command, `-o`, and headings for rare flags and for benchmarks.
//!
//! The parser, the reference, the manual pages and the completions all use [`command`].

mod table;

use clap::{Arg, Command, CommandFactory};

use super::Program;

/// The heading of an old flag that is no alias of the new one. The flag is hidden, and only the reference lists it.
pub(super) const OLD: &str = "Old options";
/// The heading of the flags that few users need.
const RARE: &str = "Rare options";
/// Longer lines are hard to read, also in a wide terminal.
const COLUMNS_MAX: usize = 100;

/// The complete command line.
pub(super) fn command() -> Command {
    with_help(Program::command().max_term_width(COLUMNS_MAX), "sluice")
}

/// [`command`] for the parser, whose help lists the benchmarks under their own heading.
///
/// clap has only one heading for commands. So these are hidden from it, and named in the text after the options.
pub(super) fn for_terminal() -> Command {
    let all = table::BENCHMARKS.map(|(noun, verb, about)| format!("{:<12}  {about}", format!("{noun} {verb}")));
    let mut program = with_benchmarks(command(), &all);
    for (noun, verb, about) in table::BENCHMARKS {
        program = program.mut_subcommand(noun, |noun| {
            with_benchmarks(noun.mut_subcommand(verb, |verb| verb.hide(true)), &[format!("{verb}  {about}")])
        });
    }
    program
}

/// Puts these lines before the examples.
fn with_benchmarks(command: Command, lines: &[String]) -> Command {
    let style = command.get_styles().get_header();
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let text = format!("{style}Benchmarks and stress tests:{style:#}\n  {}\n\n{examples}", lines.join("\n  "));
    command.after_help(text)
}

/// Adds the row of the table to the command `name`, and to all commands below it.
fn with_help(mut command: Command, name: &str) -> Command {
    if let Some(help) = table::COMMANDS.iter().find(|help| help.name == name) {
        let heading = if help.examples.len() == 1 { "Example" } else { "Examples" };
        let lines = help.examples.join("\n").replace('\n', "\n  ");
        command = command.after_help(format!("{heading}:\n  {lines}"));
        if let Some(usage) = help.usage {
            command = command.override_usage(usage.replace('\n', "\n       "));
        }
        let is_rare = |flag: &&Arg| help.rare.split_whitespace().any(|name| flag.get_long() == Some(name));
        let rare: Vec<_> = command.get_arguments().filter(is_rare).map(|flag| flag.get_id().clone()).collect();
        // `mut_arg` moves the flag to the end, so this heading is the last one.
        command = rare.into_iter().fold(command, |command, id| command.mut_arg(id, |flag| flag.help_heading(RARE)));
    }
    let short = |flag: Arg| if flag.get_long() == Some("out") { flag.short('o') } else { flag };
    command.mut_args(short).mut_subcommands(|verb| {
        let name = format!("{name} {}", verb.get_name());
        with_help(verb, &name)
    })
}

/// The examples of a command, without their heading.
pub(super) fn examples(command: &Command) -> Option<String> {
    let text = command.get_after_help()?.to_string();
    let lines: Vec<&str> = text.lines().skip(1).map(|line| line.trim_prefix("  ")).collect();
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    use super::*;
    use crate::cli::arguments::parsed;
    use crate::cli::file::with_command;

    /// All commands that the help lists, by their full names.
    fn commands() -> BTreeMap<String, Command> {
        let (mut all, mut open) = (BTreeMap::new(), vec![("sluice".to_string(), command())]);
        while let Some((name, command)) = open.pop() {
            let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set());
            open.extend(verbs.map(|verb| (format!("{name} {}", verb.get_name()), verb.clone())));
            all.insert(name, command);
        }
        all
    }

    /// The words that a shell would give to the program.
    fn words(line: &str) -> Vec<OsString> {
        let words = line.split_whitespace().take_while(|word| !["#", ">", "|"].contains(word));
        words.map(|word| word.trim_matches('\'').into()).collect()
    }

    #[test]
    fn every_command_has_an_example_that_the_parser_accepts() {
        for (name, command) in commands() {
            let text = examples(&command).unwrap_or_else(|| panic!("{name} has no example")).replace("\\\n", " ");
            let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
            assert!(!lines.is_empty(), "{name} has no example");
            for line in lines {
                assert!(line.starts_with(&name), "{name}: {line}");
                // A quoted text with spaces is one word.
                let parts = line.split('"').enumerate();
                let line: String =
                    parts.map(|(at, part)| if at % 2 == 1 { part.replace(' ', "_") } else { part.into() }).collect();
                parsed(&with_command(words(&line)), "1").unwrap_or_else(|error| panic!("{line}: {error}"));
            }
        }
    }

    #[test]
    fn the_table_names_only_commands_and_flags_that_exist() {
        let commands = commands();
        for help in table::COMMANDS {
            let command = commands.get(help.name).unwrap_or_else(|| panic!("{} is no command", help.name));
            for name in help.rare.split_whitespace() {
                let flag = command.get_arguments().find(|flag| flag.get_long() == Some(name));
                assert_eq!(flag.and_then(Arg::get_help_heading), Some(RARE), "{} --{name}", help.name);
            }
        }
    }
}
