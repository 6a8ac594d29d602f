//! No output shows a token or a password from a URL.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;

use crate::support::command::{sluice_line, text};
use crate::support::ring::mirrors::tcp_address;
use crate::support::{Process, control};

const SECRET: &str = "sesame";

fn write_config(folder: &Path, keys: &str) {
    let control = control("listen = '127.0.0.1:0'");
    let head = "[[core]]\nname = \"c\"\n\
                [ledger.serve]\ncore = \"c\"\nlisten = \"127.0.0.1:0\"\ndata_dir = \"data\"";
    fs::write(folder.join("c.toml"), format!("{control}{head}\n{keys}\n")).expect("writable");
}

fn output(folder: &Path, line: &str) -> String {
    let output = sluice_line(folder, line);
    text(&[output.stdout, output.stderr].concat())
}

#[track_caller]
fn assert_hidden(shown: &str) {
    assert!(!shown.contains(SECRET) && shown.contains("hidden"), "{shown}");
}

#[test]
fn explain_capture_and_reload_hide_the_token_of_an_upstream() {
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let url = format!("ws://{}/stream?token={SECRET}", tcp_address());
    write_config(folder, &format!("source = 'follow'\nupstream = '{url}' # or {url}"));
    assert_hidden(&output(folder, "run c.toml --explain"));
    assert!(!output(folder, "doctor c.toml --capture saved").contains(SECRET));
    assert_hidden(&fs::read_to_string(folder.join("saved/sluice.toml")).expect("a copy"));
    assert_eq!(output(folder, "run saved/sluice.toml --explain"), output(folder, "run c.toml --explain"));

    let mut relay = Process::sluice_in(folder, &["run", "c.toml"]);
    relay.logs("refused");
    write_config(folder, &format!("source = 'follow'\nupstream = '{url}2, {url}3'"));
    relay.signal(Signal::SIGHUP);
    relay.logs("needs a restart");
    assert_hidden(&(relay.printed() + &relay.log()));
}

#[test]
fn errors_of_keys_hide_secrets() {
    let folder = tempfile::tempdir().expect("a directory");
    let store = "[[store]]\nname = 's'\ncore = 'c'\npath = 's'";
    for keys in [
        "source = 'follow'\nupstream = 'a:8462?token=sesame'",
        "source = 'follow'\nupstream = 'ws://a?token=open sesame'",
        "source = 'follow'\nupstream = 'ws://me:sesame@a'",
        "source = 'follow'\nupstream = ws://a?token=sesame",
        "source = 'follow'\nupstream = ['ws://a?token=sesame', 'ws://b:0?token=sesame']",
        "source = 'captive'\nhistory_archive_urls = ['https://a/b?key=sesame']",
        &format!("{store}\nsearch = 'https://a?token=sesame'"),
        &format!("{store}\nupload = 'https://a/b?sig=sesame'"),
        &format!("{store}\ntables = 'ftp://me:sesame@a/b'"),
    ] {
        write_config(folder.path(), keys);
        for line in ["check c.toml", "check c.toml --json", "run c.toml --explain"] {
            assert_hidden(&output(folder.path(), line));
        }
    }
}

/// Each of them is refused before any connection.
#[test]
fn errors_of_arguments_hide_secrets() {
    let folder = tempfile::tempdir().expect("a directory");
    for line in [
        "ledger follow ws://a:0?token=sesame",
        "ledger events ws://me:sesame@a",
        "ledger events a:8462?token=sesame",
        "ledger bench --mode remote --url ws://a:0?token=sesame",
        "ledger serve --source follow --upstream tcp://a?token=sesame",
        "ledger serve ws://a?token=sesame",
        "ledger gaps ftp://a?sig=sesame",
        "store sql ftp://a?sig=sesame --feed f",
        "store coverage ftp://a?sig=sesame",
        "store restore ftp://me:sesame@a --time 2024-03-15 --out day",
    ] {
        assert_hidden(&output(folder.path(), line));
    }
}
