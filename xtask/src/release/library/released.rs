//! The examples in C and C++ of the last release, with today's library: built with their own headers, and with today's.

use std::path::{Path, PathBuf};

use super::{Bench, C, CPP, TICKS};
use crate::checks::tally::Tally;
use crate::release::last::{self, Feed, MESSAGES};
use crate::shell;

/// The file that programs of the release ask the loader for.
const SONAME: &str = "libsluice.so.0";

/// For each language of the manual: the beginning of a program, with the names that its parts of programs take for granted.
const HEADS: [(&str, &str); 2] = [
    ("c", "#include <sluice.h>\nint got, stops;\nsluice_message message;\nint main(void) {\n"),
    (
        "cpp",
        "#include <iostream>\n#include <sluice.hpp>\nbool is_backtest, stops;\n\
         void update_book(const sluice_message &) {}\nvoid send_orders() {}\nint main() {\n",
    ),
];

impl Bench {
    pub(super) fn released(&self, tally: &mut Tally) -> Result<(), String> {
        last::test(tally, "examples in C and C++", || self.build_and_run())
    }

    fn build_and_run(&self) -> Result<(), String> {
        let dynamic = shell::output(shell::command("readelf").arg("--dynamic").arg(self.libraries.join(SONAME)))?;
        if !dynamic.lines().any(|line| line.contains("(SONAME)") && line.contains(&format!("[{SONAME}]"))) {
            return Err(format!("the library does not have the name {SONAME}"));
        }

        let feed = Feed::record(self.folder.join("released"))?;
        let release = feed.folder.join("sources");
        last::unpack(&["examples", "include"], &release)?;
        let sources = sources(&release)?;

        for (name, headers) in [("old", release.join("include")), ("new", self.folder.join("root/usr/include"))] {
            let programs = feed.folder.join(name);
            shell::empty_folder(&programs)?;
            let built = sources.iter().try_for_each(|source| self.build(source, &headers, &programs));
            built.and_then(|()| self.examples(&feed, &programs)).map_err(|error| format!("{name} headers: {error}"))?;
        }
        Ok(())
    }

    /// The program gets the whole name of its source, because some examples exist in both languages.
    fn build(&self, source: &Path, headers: &Path, programs: &Path) -> Result<(), String> {
        let compiler = if source.extension().is_some_and(|extension| extension == "cpp") { CPP } else { C };
        let mut command = shell::command(compiler[0]);
        command.args(["-Wall", "-Wextra", "-Wpedantic", "-Werror"]).args(&compiler[1..]);
        command.arg("-I").arg(headers).arg(source).arg("-L").arg(&self.libraries).args(["-lsluice", "-o"]);
        shell::output(command.arg(programs.join(source.file_name().unwrap_or_default()))).map(|_| ())
    }

    /// Runs each program of examples/. All readers must get all messages.
    fn examples(&self, feed: &Feed, programs: &Path) -> Result<(), String> {
        let run = |name, words: &[&str]| feed.run(&programs.join(name), words, ("LD_LIBRARY_PATH", &self.libraries));
        let ring = feed.ring.as_str();
        let [c_cursor, cpp_cursor] = ["c.cursor", "cpp.cursor"].map(|name| programs.join(name).display().to_string());
        let (counted, first) = (format!(": {MESSAGES} messages, 0 gaps, 0 lost"), format!("A: first for {MESSAGES} "));

        // The program, its arguments, and how many of its lines have a text.
        let readers: [(&str, &[&str], usize, &str); 7] = [
            ("print_feed.c", &[ring], MESSAGES, "message iex-tp/"),
            ("count_gaps.c", &[ring], 1, &counted),
            ("side_delay.cpp", &[ring], 1, &first),
            ("read_store.c", &["store"], MESSAGES, "iex-tp/"),
            ("read_store.cpp", &["store"], MESSAGES, "iex-tp/"),
            ("read_history.c", &[ring, "store", &c_cursor], MESSAGES, "iex-tp/"),
            ("read_history.cpp", &[ring, "store", &cpp_cursor], MESSAGES, "iex-tp/"),
        ];
        for (name, words, expected, text) in readers {
            let found = run(name, words)?.lines().filter(|line| line.contains(text)).count();
            if found != expected {
                return Err(format!("{name} printed {found} lines with \"{text}\", expected {expected}"));
            }
        }

        for name in ["write_ticks.c", "write_ticks.cpp"] {
            _ = std::fs::remove_file(&self.ring);
            run(name, &[&self.ring, &TICKS.to_string()])?;
            self.has_ticks(&crate::docs::binary()?).map_err(|error| format!("{name}: {error}"))?;
        }
        Ok(())
    }
}

/// The examples, and the code of the manual as programs. That code runs until a signal, so it is only built.
fn sources(release: &Path) -> Result<Vec<PathBuf>, String> {
    let mut sources = Vec::new();
    for (language, head) in HEADS {
        let folder = release.join("examples").join(language);
        for (index, code) in last::blocks("docs/c.md", language)?.into_iter().enumerate() {
            let program = if code.contains("int main") { code } else { format!("{head}{code}}}\n") };
            shell::write(&folder.join(format!("manual-{index}.{language}")), &program)?;
        }

        let files = shell::file_names(&folder)?.into_iter().map(|name| folder.join(name));
        sources.extend(files.filter(|file| file.extension().is_some_and(|extension| extension == language)));
    }
    Ok(sources)
}
