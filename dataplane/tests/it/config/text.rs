//! TOML files as users save them: encodings, characters, values, and files that are not TOML.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::support::command::{SLUICE, command_in};
use crate::support::{Process, data};

fn check(directory: &Path, file: &str) -> Output {
    Process::run(command_in(directory, &["check", file]).env("HOME", directory.join("home")))
}

fn told(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[track_caller]
fn refused(directory: &Path, file: &str, parts: &[&str]) {
    let output = check(directory, file);
    assert_eq!(output.status.code(), Some(2), "{file}: {}", told(&output));
    for part in parts {
        assert!(told(&output).contains(part), "{file}: {}", told(&output));
    }
}

/// A configuration that is right, with one more line in `[[store]]`.
fn right(line: &str) -> String {
    format!(
        "[[core]]\nname = \"c\"\ncpu = 0\n[[core]]\nname = \"d\"\ncpu = 1\n[[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\n\
         core = \"c\"\nstore = \"main\"\n[[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"day.pcap\"\ncore = \"c\"\n\
         [[store]]\nname = \"main\"\ncore = \"d\"\nsegment = \"64MiB\"\n{line}\n"
    )
}

fn write(directory: &Path, name: &str, text: impl AsRef<[u8]>) {
    // What the configurations name must be there.
    let capture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/deep-2000.pcapng.gz");
    fs::copy(capture, directory.join("day.pcap")).expect("copied");
    fs::write(directory.join(name), text).expect("written");
}

#[test]
fn a_tilde_is_the_home_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    for path in ["~/captures", "$HOME/captures", "${HOME}/captures"] {
        write(at, "c.toml", right(&format!("path = \"{path}\"")));
        let output = Process::run(command_in(at, &["check", "--explain", "c.toml"]).env("HOME", "/data/me"));
        assert!(told(&output).contains("/data/me/captures"), "{path}: {}", told(&output));
        assert!(!at.join("~").exists());
    }
    write(at, "c.toml", right("path = \"$NO_SUCH_VARIABLE/captures\""));
    refused(at, "c.toml", &["line 21", "the variable NO_SUCH_VARIABLE is not set"]);
}

#[test]
fn sizes_and_durations_are_those_of_the_command_line() {
    let Some(data) = data() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let sizes = fs::read_to_string(data.join("reported/captures/sizes.toml")).expect("text");
    for size in ["10G", "1.5TB", "64 GiB", "10_000_000_000"] {
        write(at, "sizes.toml", sizes.replace("10G", size));
        assert_eq!(check(at, "sizes.toml").status.code(), Some(0), "{size}: {}", told(&check(at, "sizes.toml")));
    }
    let month = data.join("reported/captures/month.toml");
    refused(at, month.to_str().expect("text"), &["hold", "line 12", "\"1min\" or \"1month\""]);
}

#[test]
fn a_wrong_character_is_named_with_its_line_and_column() {
    let Some(data) = data() else { return };
    let at = data.join("reported/captures");
    refused(&at, "latin-1.toml", &["line 1, column 11", "is not UTF-8", "Latin-1"]);
    refused(&at, "no-break-space.toml", &["line 8, column 7", "U+00A0", "write a plain space", "1 finding"]);
    refused(&at, "curly-quotes.toml", &["line 8, column 8", "U+201C", "typographic quote", "1 finding"]);
}

#[test]
fn marks_line_ends_and_tabs_change_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let text = right("path = \"st\"");
    for (name, text) in [
        ("plain", text.clone()),
        ("mark", format!("\u{feff}{text}")),
        ("crlf", text.replace('\n', "\r\n")),
        ("tabs", text.replace(" = ", "\t=\t")),
        ("no-newline", text.trim_end().to_string()),
    ] {
        write(at, name, text);
        assert_eq!(check(at, name).status.code(), Some(0), "{name}: {}", told(&check(at, name)));
    }
    write(at, "cr", text.replace('\n', "\r"));
    refused(at, "cr", &["line 1, column 9", "carriage return only"]);
}

#[test]
fn names_of_interfaces_and_hosts_are_accepted_as_addresses() {
    let Some(data) = data() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    let text = fs::read_to_string(data.join("reported/operator/addresses.toml")).expect("text");
    // The one interface that every host has.
    write(at, "lo.toml", text.replace("eth0", "lo"));
    let output = check(at, "lo.toml");
    assert_eq!(output.status.code(), Some(0), "{}", told(&output));
    write(at, "none.toml", text.replace("eth0", "10.0.0.256").replace("localhost:7400", "10.0.0.5"));
    refused(at, "none.toml", &["write an address such as 10.0.0.5, the name of an interface", "the port is missing"]);
}

#[test]
fn too_long_and_special_files_are_refused_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let at = directory.path();
    write(at, "long.toml", "# a comment\n".repeat(400_000));
    refused(at, "long.toml", &["longer than 4 MiB"]);
    refused(at, "/dev/zero", &["longer than 4 MiB"]);
    refused(at, ".", &["name the configuration in it"]);
    let made = Command::new("mkfifo").arg(at.join("pipe")).status().expect("runs");
    assert!(made.success());
    refused(at, "pipe", &["is a pipe"]);
    write(at, "right.toml", right("path = \"st\""));
    let piped = format!("cat right.toml | {SLUICE} check -");
    let output = Process::run(Command::new("sh").args(["-c", &piped]).current_dir(at).stdin(Stdio::null()));
    assert_eq!(output.status.code(), Some(0), "{}", told(&output));
}
