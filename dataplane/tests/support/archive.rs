//! A store with one session on each day, for the tests of an archive.

use std::path::Path;

use super::command::sluice_line;
use super::control;

/// Makes `DAY.pcapng`, a whole session on this day of March 2024.
pub fn generate(folder: &Path, day: u32, flags: &str) {
    let line = format!(
        "feed generate --protocol deep --group 233.1.2.3 --session {day} --start 2024-03-{day:02}T14:00:00Z \
         --out {day}.pcapng {flags}"
    );
    assert!(sluice_line(folder, &line).status.success(), "{line}");
}

/// Imports a short day into `store`, as one segment.
pub fn import(folder: &Path, day: u32) {
    generate(folder, day, "--messages 200");
    assert!(sluice_line(folder, &format!("feed arbitrate {day}.pcapng --out store")).status.success());
}

/// Writes `run.toml`, which adds a generated day to `store`. `keys` are for that store.
pub fn configure(folder: &Path, day: u32, keys: &str) {
    let control = control("listen = '127.0.0.1:0'");
    let text = format!(
        "{control}[[core]]\nname = \"c\"\n\
         [[feed]]\nname = \"deep\"\nprotocol = \"iex-tp\"\ncore = \"c\"\nstore = \"main\"\n\
         [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"{day}.pcapng\"\ncore = \"c\"\n\
         [[store]]\nname = \"main\"\npath = \"store\"\ncore = \"c\"\nblock = \"128KiB\"\nblocks_in_flight = 8\n{keys}\n"
    );
    std::fs::write(folder.join("run.toml"), text).expect("writable");
}
