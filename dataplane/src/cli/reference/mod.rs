//! `sluice __reference PAGE`: the generated reference pages, as `cargo xtask docs` writes them under docs/reference.
//!
//! Each page is generated from the program itself, so it cannot be wrong.

mod columns_page;
pub mod config_page;
mod doctor_page;
mod health_page;
pub mod metrics_page;
pub mod pages;
mod protocols_page;

use std::collections::HashMap;
use std::path::PathBuf;

use clap::{Arg, Command};

use super::{Exit, Failure, Outcome, help};

/// Arguments of `sluice __reference`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The page's name.
    #[arg(required_unless_present_any = ["list", "man", "completions"])]
    page: Option<String>,
    /// Print the names of the pages, one in each line.
    #[arg(long)]
    list: bool,
    /// Write the manual pages to this directory.
    #[arg(long, value_name = "DIR")]
    man: Option<PathBuf>,
    /// Write the shell completions to this directory.
    #[arg(long, value_name = "DIR")]
    completions: Option<PathBuf>,
}

/// A generated page: its name (docs/reference/NAME.md, or docs/reference/NAME where it has an ending) and the function that writes it.
type Page = (&'static str, fn() -> String);

const PAGES: &[Page] = &[
    ("cli", cli_markdown),
    ("config", crate::cli::reference::config_page::markdown),
    ("metrics", metrics_page::markdown),
    ("doctor", doctor_page::markdown),
    ("health", health_page::markdown),
    ("protocols", protocols_page::markdown),
    ("columns", columns_page::markdown),
    ("sluice.schema.json", || super::check::schema_text() + "\n"),
];

pub fn run(args: Args) -> Outcome {
    if args.list {
        PAGES.iter().for_each(|(name, _)| println!("{name}"));
        return Ok(Exit::Done);
    }
    if args.man.is_some() || args.completions.is_some() {
        let man = args.man.map_or(Ok(()), |folder| pages::write_manual(&folder));
        let both = man.and_then(|()| args.completions.map_or(Ok(()), |folder| pages::write_completions(&folder)));
        return both.map(|()| Exit::Done).map_err(|error| Failure::host(format!("generated pages: {error}")));
    }
    let page = args.page.unwrap_or_default();
    let Some((_, write)) = PAGES.iter().find(|(name, _)| *name == page) else {
        let names: Vec<&str> = PAGES.iter().map(|(name, _)| *name).collect();
        return Err(Failure::usage(format!("unknown reference page \"{page}\": write one of {}", names.join(", "))));
    };
    print!("{}", write());
    Ok(Exit::Done)
}

/// The command line's reference: every command with its usage, options and defaults.
pub fn cli_markdown() -> String {
    let mut root = help::command();
    // Adds the parts that clap creates when it parses: usage lines, the help and version options.
    root.build();
    let mut page = String::from(
        "# Command line\n\n\
         `cargo xtask docs` writes this page from the program.\n\n\
         Exit codes: 0 done; 1 a difference was found; 2 usage or configuration; 3 incomplete: the report covers the data that was \
         read; 4 host or permission; 5 internal; 6 the input has no data for the command.\n",
    );
    command(&root, "", &mut Described::default(), &mut page);
    page
}

/// The first command with each long description of a flag. Later commands with the same one link to it.
#[derive(Default)]
struct Described(HashMap<String, String>);

impl Described {
    fn once(&mut self, meaning: String, command: &str) -> String {
        /// A shorter text is quicker to read than a link is to follow.
        const LINKED_BYTES_MIN: usize = 80;

        let first = self.0.entry(meaning.clone()).or_insert_with(|| command.into());
        if first == command || meaning.len() < LINKED_BYTES_MIN {
            return meaning;
        }
        format!("As in [`{first}`](#{}).", first.replace(' ', "-"))
    }
}

fn command(command: &Command, parents: &str, described: &mut Described, page: &mut String) {
    let name = format!("{parents}{}", command.get_name());
    let verbs = || command.get_subcommands().filter(|verb| !verb.is_hide_set() && verb.get_name() != "help");
    page.push_str(&format!("\n## {name}\n\n"));
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        page.push_str(&format!("{}\n\n", sentence(&about.to_string())));
    }
    let usage = command.clone().render_usage().to_string();
    page.push_str(&format!("```text\n{}\n```\n", usage.trim_start_matches("Usage:").trim()));
    if let Some(examples) = help::examples(command) {
        page.push_str(&format!("\n```sh\n{examples}\n```\n"));
    }
    if verbs().next().is_some() {
        page.push_str("\n| command | what it does |\n| --- | --- |\n");
        for verb in verbs() {
            let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
            page.push_str(&format!("| `{name} {}` | {} |\n", verb.get_name(), cell(&about)));
        }
    }
    // -h and --version are the same for all commands.
    let args: Vec<&Arg> = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() || arg.get_help_heading() == Some(help::OLD))
        .filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version"))
        .collect();
    if !args.is_empty() {
        page.push_str("\n| argument | meaning | default |\n| --- | --- | --- |\n");
        for arg in args {
            let meaning = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
            page.push_str(&(row(arg, described.once(meaning, &name)) + &old_rows(arg)));
        }
    }
    for old in command.get_all_aliases() {
        page.push_str(&format!("\n## {parents}{old}\n\nOld name of `{name}`.\n"));
    }
    for verb in verbs() {
        self::command(verb, &format!("{name} "), described, page);
    }
}

/// A row for each old name of a flag. The help does not show them.
fn old_rows(arg: &Arg) -> String {
    let old_row = |old: &str| {
        let meaning = format!("Old name of `--{}`.", arg.get_long().unwrap_or_default());
        row(&arg.clone().long(old.to_string()).short(None), meaning)
    };
    arg.get_all_aliases().unwrap_or_default().into_iter().map(old_row).collect()
}

fn row(arg: &Arg, mut meaning: String) -> String {
    let values: Vec<String> = arg.get_value_names().unwrap_or_default().iter().map(ToString::to_string).collect();
    let takes = arg.get_action().takes_values();
    let value = if takes { values.join(" ") } else { String::new() };
    let many = if arg.get_num_args().is_some_and(|range| range.max_values() > 1) { "…" } else { "" };
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let name = match arg.get_long() {
        Some(long) if takes => format!("{short}--{long} {value}{many}"),
        Some(long) => format!("{short}--{long}"),
        None => format!("{value}{many}"),
    };
    let choices: Vec<String> = arg
        .get_possible_values()
        .iter()
        .filter(|choice| !choice.is_hide_set())
        .map(|choice| format!("`{}`", choice.get_name()))
        .collect();
    if takes && !choices.is_empty() {
        meaning = format!("{} One of {}.", sentence(&meaning), choices.join(", "));
    }
    let defaults: Vec<String> =
        arg.get_default_values().iter().map(|value| format!("`{}`", value.to_string_lossy())).collect();
    let default = match (defaults.is_empty(), arg.is_required_set()) {
        (true, true) => "required".to_string(),
        (true, false) => String::new(),
        (false, _) if takes => defaults.join(" "),
        (false, _) => String::new(),
    };
    format!("| `{}` | {} | {default} |\n", cell(&name), cell(&meaning))
}

/// Text for a table cell: one line without "|".
pub(super) fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// Adds a full stop, because clap removes the last one of a doc comment.
pub(super) fn sentence(text: &str) -> String {
    let text = text.trim();
    match text.ends_with(['.', '!', '?', ':']) || text.is_empty() {
        true => text.to_string(),
        false => format!("{text}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_option_is_on_the_page() {
        let page = cli_markdown();
        for part in [
            "## sluice feed gaps\n",
            "## sluice store verify\n",
            "| `sluice feed play` |",
            "| `--bind ADDRESS` | Old name of `--listen`. | required |",
            "| `--seconds SECONDS` |",
            "## sluice feed replay\n\nOld name of `sluice feed bench`.",
            "```sh\nsluice store query ",
        ] {
            assert!(page.contains(part), "{part:?} is missing");
        }
        assert!(!page.contains("__reference") && !page.contains("planted"), "hidden commands and flags stay hidden");
        help::command().debug_assert();
    }
}
