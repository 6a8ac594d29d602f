//! Paths: expands `~` and variables like a shell, because no shell does this for the TOML.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use super::shown;

thread_local! {
    /// The variables of another process, while this thread reads its configuration.
    static VARIABLES: RefCell<Option<BTreeMap<String, String>>> = const { RefCell::new(None) };
}

/// Reads a path: `~`, `~/x`, `$NAME` and `${NAME}` are expanded. `-` stays what it is. A URL is refused.
///
/// # Errors
/// The message has the text, the cause and the right form.
pub fn path(text: &str) -> Result<PathBuf, String> {
    path_or_url(text).and_then(local)
}

/// Refuses a URL. The kernel would read `s3://firm/day` as the local folder `s3:`.
///
/// # Errors
/// The path begins with `SCHEME://` (RFC 3986, 3.1).
pub fn local<P: AsRef<Path>>(path: P) -> Result<P, String> {
    let text = path.as_ref().to_string_lossy();
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    let next = match text.trim_start().split_once("://") {
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("file") => "leave out \"file://\"",
        Some(("s3" | "gs" | "az", _)) => {
            "name a file or folder of this host. \"sluice store restore URL --time DATE --out DIR\" fetches an uploaded store"
        }
        Some((scheme, _)) if is_scheme(scheme) => {
            "name a file or folder of this host, and copy the data with another tool"
        }
        _ => return Ok(path),
    };
    Err(format!("{} is a URL, but a local path is needed: {next}", shown(&text)))
}

/// As [`path()`], for a value whose variables may give a URL.
///
/// # Errors
/// As [`path()`].
pub fn path_or_url(text: &str) -> Result<PathBuf, String> {
    VARIABLES.with_borrow(|variables| match variables {
        None => expand(OsStr::new(text), &|name| env::var_os(name)),
        Some(variables) => expand(OsStr::new(text), &|name| variables.get(name).map(OsString::from)),
    })
}

/// While `read` runs, [`path()`] uses these variables instead of those of this process.
pub fn with_variables<T>(variables: BTreeMap<String, String>, read: impl FnOnce() -> T) -> T {
    let before = VARIABLES.replace(Some(variables));
    let result = read();
    VARIABLES.set(before);
    result
}

/// [`path()`] for a flag. Also accepts file names that are not UTF-8.
#[cfg(feature = "cli")]
pub fn path_argument() -> impl clap::builder::TypedValueParser<Value = PathBuf> {
    use clap::builder::TypedValueParser;
    clap::builder::OsStringValueParser::new().try_map(|text| expand(&text, &|name| env::var_os(name)).and_then(local))
}

/// Whether a path is a URL at which a store can be uploaded.
pub fn is_archive_url(path: &Path) -> bool {
    matches!(path.to_str().and_then(|text| text.split_once("://")), Some(("s3" | "gs" | "az" | "file", _)))
}

/// As [`path_argument`], but it accepts such a URL too.
#[cfg(feature = "cli")]
pub fn archive_argument() -> impl clap::builder::TypedValueParser<Value = PathBuf> {
    use clap::builder::TypedValueParser;
    clap::builder::OsStringValueParser::new().try_map(|text| {
        let path = expand(&text, &|name| env::var_os(name))?;
        if is_archive_url(&path) { Ok(path) } else { local(path) }
    })
}

fn expand(text: &OsStr, variable: &dyn Fn(&str) -> Option<OsString>) -> Result<PathBuf, String> {
    let as_written = Path::new(text);
    let there = || as_written.symlink_metadata().is_ok();
    let message = || shown(&text.to_string_lossy());
    match expanded(text.as_bytes(), variable) {
        Ok(None) => Ok(as_written.into()),
        // The name of this file only looks like a variable.
        Err(_) if there() => Ok(as_written.into()),
        Err(why) => Err(format!("path {}: {why}", message())),
        Ok(Some(path)) if there() => Err(format!(
            "path {}: a file with exactly this name exists, but {}: write the path in full, or \"./{}\" for that file",
            message(),
            path.display(),
            as_written.display()
        )),
        Ok(Some(path)) => Ok(path),
    }
}

/// The path with its home directory and variables; `None` where it has none.
fn expanded(text: &[u8], variable: &dyn Fn(&str) -> Option<OsString>) -> Result<Option<PathBuf>, String> {
    let mut out = Vec::new();
    let mut rest = text;
    if let Some(behind) = text.strip_prefix(b"~") {
        match behind.iter().position(|byte| *byte == b'/') {
            Some(0) => {}
            None if behind.is_empty() => {}
            // Some editors use such file names.
            None => return Ok(None),
            Some(_) => return Err("sluice does not know another user's home directory: write it in full".into()),
        }
        let home = variable("HOME").filter(|home| !home.is_empty());
        let home = home.ok_or("HOME is not set: write the home directory in full")?;
        out.extend_from_slice(home.as_bytes());
        rest = behind;
    }
    while let Some(at) = rest.iter().position(|byte| *byte == b'$') {
        out.extend_from_slice(&rest[..at]);
        rest = &rest[at + 1..];
        let (name, behind) = match rest.strip_prefix(b"{") {
            Some(inner) => {
                let end = inner.iter().position(|byte| *byte == b'}').ok_or("the \"}\" after \"${\" is missing")?;
                (&inner[..end], &inner[end + 1..])
            }
            None => rest.split_at(rest.iter().position(|byte| !is_name(*byte)).unwrap_or(rest.len())),
        };
        let is_variable =
            name.iter().all(|byte| is_name(*byte)) && name.first().is_some_and(|byte| !byte.is_ascii_digit());
        match std::str::from_utf8(name) {
            Ok(name) if is_variable => {
                let value = variable(name).filter(|value| !value.is_empty());
                let value = value
                    .ok_or_else(|| format!("the variable {name} is not set: set it, or write the path in full"))?;
                out.extend_from_slice(value.as_bytes());
            }
            _ if rest.starts_with(b"{") => return Err("\"${…}\" does not contain the name of a variable".into()),
            // A dollar without a variable is a part of the name.
            _ => {
                out.push(b'$');
                out.extend_from_slice(name);
            }
        }
        rest = behind;
    }
    out.extend_from_slice(rest);
    Ok((out != text).then(|| PathBuf::from(OsString::from_vec(out))))
}

fn is_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Result<PathBuf, String> {
        let variable = |name: &str| match name {
            "HOME" => Some("/data/me".into()),
            "DAY" => Some("2024-03-15".into()),
            "EMPTY" => Some("".into()),
            _ => None,
        };
        expand(OsStr::new(text), &variable)
    }

    #[test]
    fn a_path_is_expanded_as_a_shell_does_it() {
        for (text, path) in [
            ("~", "/data/me"),
            ("~/captures", "/data/me/captures"),
            ("$HOME/x", "/data/me/x"),
            ("/a/${DAY}.pcap", "/a/2024-03-15.pcap"),
            ("/a/$DAY-$DAY", "/a/2024-03-15-2024-03-15"),
            ("/a/b", "/a/b"),
            ("-", "-"),
            ("~draft", "~draft"),
            ("a~b/~", "a~b/~"),
            ("a$", "a$"),
            ("a$1", "a$1"),
            ("./~/x", "./~/x"),
        ] {
            assert_eq!(read(text), Ok(PathBuf::from(path)), "{text}");
        }
        for (text, part) in [
            ("~other/x", "another user's home directory"),
            ("$NONE/x", "the variable NONE is not set"),
            ("$EMPTY/x", "the variable EMPTY is not set"),
            ("a/${DAY", "is missing"),
            ("a/${}", "does not contain the name of a variable"),
            ("a/${A-b}", "does not contain the name of a variable"),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
        assert!(expand(OsStr::new("~/x"), &|_| None).expect_err("no home").contains("HOME is not set"));
    }

    #[test]
    fn a_file_of_the_very_name_is_never_passed_over_in_silence() {
        let directory = tempfile::tempdir().expect("a directory");
        let base = directory.path().to_str().expect("text");
        std::fs::write(format!("{base}/we$ird.pcap"), "x").expect("a file");
        std::fs::write(format!("{base}/$DAY"), "x").expect("a file");
        let weird = format!("{base}/we$ird.pcap");
        assert_eq!(read(&weird), Ok(PathBuf::from(&weird)));
        let error = read(&format!("{base}/$DAY")).expect_err("two meanings");
        assert!(error.contains("write the path in full"), "{error}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 512, rng_seed: proptest::test_runner::RngSeed::Fixed(13), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_path_without_signs_stays_and_any_text_is_read_or_refused(plain in "[a-z0-9/._ -]{0,40}", text in "[$~{}A-Z/a]{0,40}|\\PC{0,40}") {
            prop_assert_eq!(read(&plain), Ok(PathBuf::from(&plain)));
            let _ = read(&text);
        }
    }
}
