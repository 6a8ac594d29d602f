//! A problem in a configuration: its key, what is wrong, and what to do.

use std::fmt;

/// How messages name keys: as in the TOML, or as flags of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum KeyNames {
    /// `chunk_size`
    #[default]
    Toml,
    /// `--chunk-size`. The list has each key whose flag has another name.
    Flags(&'static [(&'static str, &'static str)]),
}

impl KeyNames {
    /// `chunk_size` or `--chunk-size`.
    pub fn key(self, key: &str) -> String {
        match self {
            KeyNames::Toml => key.into(),
            KeyNames::Flags(others) => match others.iter().find(|(toml, _)| *toml == key) {
                Some((_, flag)) => (*flag).into(),
                None => format!("--{}", key.replace('_', "-")),
            },
        }
    }

    /// The name of a key with its section: `ledger.serve: chunk_size` or `--chunk-size`.
    pub fn key_of(self, whole: &str) -> String {
        match (self, whole.rsplit_once(": ")) {
            (KeyNames::Flags(others), _) if others.iter().any(|(toml, _)| *toml == whole) => self.key(whole),
            (KeyNames::Flags(_), Some((_, key))) => self.key(key),
            _ => whole.into(),
        }
    }

    /// A key with text as its value: `source = "pipe"` or `--source pipe`.
    pub fn with(self, key: &str, value: impl fmt::Display) -> String {
        match self {
            KeyNames::Toml => format!("{key} = \"{value}\""),
            KeyNames::Flags(_) => format!("{} {value}", self.key(key)),
        }
    }

    /// A switch that is on: `insecure = true` or `--insecure`.
    pub fn on(self, key: &str) -> String {
        match self {
            KeyNames::Toml => format!("{key} = true"),
            KeyNames::Flags(_) => self.key(key),
        }
    }
}

/// One problem that stops `run`: key, value, limit, and what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The key, for example `feed "deep" side "B": queues`.
    pub key: String,
    /// The mistake and the next step.
    pub what: String,
}

impl Finding {
    /// The line of a command: it begins with the flag, or with the key and its section.
    pub fn text(&self, names: KeyNames) -> String {
        format!("{}: {}", names.key_of(&self.key), self.what)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "config {}: {}", self.key, self.what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_names_keys_or_flags() {
        let flags = KeyNames::Flags(&[("interface", "--iface")]);
        let all = |names: KeyNames| [names.key("chunk_size"), names.with("source", "pipe"), names.on("insecure")];
        assert_eq!(all(KeyNames::Toml), ["chunk_size", "source = \"pipe\"", "insecure = true"]);
        assert_eq!(all(flags), ["--chunk-size", "--source pipe", "--insecure"]);
        let finding = Finding { key: "ring.serve \"s\": interface".into(), what: "is wrong".into() };
        assert_eq!(finding.text(KeyNames::Toml), "ring.serve \"s\": interface: is wrong");
        assert_eq!(finding.text(flags), "--iface: is wrong");
    }
}
