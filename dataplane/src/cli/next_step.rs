//! The next step: for a flag that users expect but a command does not have, and after a command has written a store.

use std::path::Path;

use clap::Command;
use sluice_store::coverage::verdict_command;

/// Commands, their missing flags, and the advice.
const ADVICE: &[(&[&str], &[&str], &str)] = &[
    (
        &["store query", "store export", "ring play"],
        &["--from", "--to", "--start", "--end", "--since", "--until"],
        "select a range with --time or --sequence, such as \"--time 2024-03-15T13:30..\" or \"--sequence 1000..2000\"",
    ),
    (
        &["feed decode"],
        &["--symbol", "--table", "--schema", "--time", "--limit"],
        "\"store query\" selects messages, also from a capture: \"sluice store query FILE --table trades --symbol AAPL\"",
    ),
    (
        &["feed bench"],
        &["--interface", "--speed"],
        "this command is a benchmark. To send a capture, use \"sluice feed play FILE --interface IF\"",
    ),
    (&["store query"], &["--out"], "to write a file, use \"sluice store export PATH --out FILE\""),
    (
        &["feed gaps", "store coverage"],
        &["--table", "--symbol"],
        "to print messages, use \"sluice store query PATH --table trades\"",
    ),
    (&["feed gaps"], &["--out"], "to store the messages, use \"sluice feed arbitrate FILE --out DIR\""),
    (&["ring tail"], &["--out"], "to store the records, use \"sluice ring record RING --out DIR\""),
    (&["ledger import", "ledger serve"], &["--out"], "name the directory for the ledgers with --data-dir"),
    (&["top"], &["--json"], "\"sluice stat --json\" prints the same counters as JSON"),
];

/// Other names for an idea, each with the name that sluice uses.
const NAMES: [(&str, &str); 9] = [
    ("--bind", "--listen"),
    ("--count", "--limit"),
    ("--cpu", "--core"),
    ("--duration", "--for"),
    ("--iface", "--interface"),
    ("--out-dir", "--out"),
    ("--output", "--out"),
    ("--seconds", "--for"),
    ("-o", "--out"),
];

/// The line that suggests the verdict of a store.
pub(super) fn check_store(path: &Path) -> String {
    format!("next: {}  # check whether the store is complete", verdict_command(path))
}

/// The advice for `flag`, which `command` does not have. `words` are those of the command: `store query`.
pub(super) fn for_flag(command: &Command, words: &str, flag: &str) -> Option<String> {
    let flag = NAMES.iter().find(|(other, _)| *other == flag).map_or(flag, |(_, name)| name);
    let has = |name: &str| command.get_arguments().any(|known| known.get_long() == Some(name));
    if flag.strip_prefix("--").is_some_and(has) {
        return Some(format!("the name of this flag is {flag}"));
    }
    let listed = ADVICE.iter().find(|(commands, flags, _)| commands.contains(&words) && flags.contains(&flag));
    let advice = match (listed, flag) {
        (Some((.., advice)), _) => advice,
        _ if command.has_subcommands() => return None,
        (None, "--out") => "this command has no output file: add \"> FILE\" to save the text that it prints",
        (None, "--format") if has("json") => "for JSON, use --json",
        _ => return None,
    };
    Some(advice.into())
}
