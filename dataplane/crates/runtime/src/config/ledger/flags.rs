//! Keys of `[ledger.serve]` as flags. Names, defaults and limits come from the section and from the table of limits.

use std::any::TypeId;
use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};
use serde_json::Value;

use super::LedgerServe;
use crate::config::finding::KeyNames;
use crate::config::limits::limit;
use crate::config::listen::Listen;
use crate::values;
use crate::values::{Bytes, Span};

/// The headings of `--help`, each with its first key.
const HEADINGS: [(&str, &str); 4] =
    [("retention", "Retention"), ("start_ledger", "Source"), ("chunk_size", "Chunks"), ("cert", "Subscribers")];

/// Creates a flag for each key, with its name, its default and its limits.
pub(super) fn flag_of_key() -> impl FnMut(Arg) -> Arg {
    let defaults = serde_json::to_value(LedgerServe::default()).expect("every default is text or a number");
    let (mut heading, mut order) = (None, 0);
    move |flag| {
        order += 1;
        let key = flag.get_id().to_string();
        heading = HEADINGS.iter().find(|(first, _)| *first == key).map_or(heading, |(_, heading)| Some(*heading));
        let mut help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        if let Some(limit) = limit("ledger.serve", &key) {
            help = format!("{help} [{}]", limit.words());
        }
        let flag = of_type(flag, &key).long(key.replace('_', "-")).help(with_flags(&help));
        let flag = flag.help_heading(heading).display_order(order);
        match &defaults[&key] {
            Value::Null => flag,
            Value::String(text) => flag.required(false).default_value(text.clone()),
            other => flag.required(false).default_value(other.to_string()),
        }
    }
}

/// Sets the properties of a flag that depend on the type of its key.
fn of_type(flag: Arg, key: &str) -> Arg {
    let kind = flag.get_value_parser().type_id();
    if kind == TypeId::of::<bool>() {
        // Accepts --reset, --reset=true and --reset=false, like flags of Go programs.
        let flag = flag.action(ArgAction::Set).value_name("BOOL").value_parser(values::truth);
        return flag.num_args(0..=1).require_equals(true).default_missing_value("true").hide_default_value(true);
    }
    if kind == TypeId::of::<PathBuf>() {
        return flag
            .value_name(if key.ends_with("_dir") { "DIR" } else { "FILE" })
            .value_parser(values::path_argument());
    }
    if kind == TypeId::of::<Span>() {
        // A negative duration is refused with its own message.
        return flag.value_name("TIME").allow_hyphen_values(true);
    }
    let names = [
        (TypeId::of::<Bytes>(), "BYTES"),
        (TypeId::of::<Listen>(), "ADDRESS"),
        (TypeId::of::<u32>(), "N"),
        (TypeId::of::<i32>(), "N"),
        (TypeId::of::<String>(), "TEXT"),
    ];
    match names.into_iter().find(|(of, _)| kind == *of) {
        Some((_, name)) => flag.value_name(name),
        None => flag,
    }
}

/// The text with flags instead of keys in backticks.
fn with_flags(text: &str) -> String {
    let parts = text.split('`').enumerate();
    parts.map(|(at, part)| if at % 2 == 1 { KeyNames::Flags(&[]).key(part) } else { part.into() }).collect()
}

/// The keys that decide who may connect.
const ACCESS: [&str; 4] = ["cert", "key", "tokens", "insecure"];

/// TLS and tokens of another server, with the same flags as `ledger serve`.
#[derive(Clone, Debug)]
pub struct AccessFlags(pub Box<LedgerServe>);

impl Args for AccessFlags {
    fn augment_args(command: Command) -> Command {
        let all = LedgerServe::augment_args(Command::new("serve"));
        let flags = all.get_arguments().filter(|flag| ACCESS.contains(&flag.get_id().as_str()));
        command.args(flags.map(|flag| flag.clone().help_heading(None::<&'static str>)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        AccessFlags::augment_args(command)
    }
}

impl FromArgMatches for AccessFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<AccessFlags, Error> {
        let mut access = AccessFlags(Box::new(LedgerServe::new("serve")));
        access.update_from_arg_matches(matches)?;
        Ok(access)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        let path = |key| matches.get_one::<PathBuf>(key).cloned();
        let AccessFlags(serve) = self;
        (serve.cert, serve.key, serve.tokens) = (path("cert"), path("key"), path("tokens"));
        serve.insecure = matches.get_flag("insecure");
        Ok(())
    }
}
