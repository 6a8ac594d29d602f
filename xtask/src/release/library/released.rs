//! The examples in C and C++ of the second release, with today's library: built with their own headers, and with today's.

use std::path::{Path, PathBuf};

use super::{Bench, C, CPP, TICKS};
use crate::release::earlier::{self, Feed, MESSAGES};
use crate::shell;

/// The file that programs of the release ask the loader for.
const SONAME: &str = "libsluice.so.0";

/// The beginning of a program, for the parts of programs in the manual.
const HEAD: &str = "#include <inttypes.h>\n#include <sluice.h>\n#include <sluice/history.h>\n#include <sluice/store.h>\n\
                    #include <sluice/write.h>\nstruct tick { uint64_t time_ns; };\nint main(void) {\n";

impl Bench {
    pub(super) fn released(&self, release: &Path) -> Result<(), String> {
        let dynamic = shell::output(shell::command("readelf").arg("--dynamic").arg(self.libraries.join(SONAME)))?;
        if !dynamic.lines().any(|line| line.contains("(SONAME)") && line.contains(&format!("[{SONAME}]"))) {
            return Err(format!("the library does not have the name {SONAME}"));
        }
        let feed = Feed::record(self.folder.join("released"))?;
        let sources = sources(release, &feed)?;
        for (name, headers) in [("old", release.join("include")), ("new", self.folder.join("root/usr/include"))] {
            let programs = feed.folder.join(name);
            shell::empty_folder(&programs)?;
            let built = sources.iter().try_for_each(|source| self.build(source, &headers, &programs));
            built.and_then(|()| self.examples(&feed, &programs)).map_err(|error| format!("{name} headers: {error}"))?;
        }
        Ok(())
    }

    fn build(&self, source: &Path, headers: &Path, programs: &Path) -> Result<(), String> {
        let compiler = if source.extension().is_some_and(|extension| extension == "cpp") { CPP } else { C };
        let mut command = shell::command(compiler[0]);
        command.args(["-Wall", "-Wextra", "-Wpedantic", "-Werror"]).args(&compiler[1..]);
        command.arg("-I").arg(headers).arg(source).arg("-L").arg(&self.libraries).args(["-lsluice", "-o"]);
        shell::output(command.arg(programs.join(source.file_stem().unwrap_or_default()))).map(|_| ())
    }

    /// Runs each complete program. All readers must get all messages.
    fn examples(&self, feed: &Feed, programs: &Path) -> Result<(), String> {
        let run = |name, words: &[&str]| feed.run(&programs.join(name), words, ("LD_LIBRARY_PATH", &self.libraries));
        let (ring, cursor) = (feed.ring.as_str(), programs.join("cursor").display().to_string());
        let (counted, first) = (format!(": {MESSAGES} messages, 0 gaps, 0 lost"), format!("A: first for {MESSAGES} "));
        // The program, its arguments, and how many of its lines have a text.
        let readers: [(&str, &[&str], usize, &str); 6] = [
            ("print_feed", &[ring], MESSAGES, "message iex-tp/"),
            ("count_gaps", &[ring], 1, &counted),
            ("side_delay", &[ring], 1, &first),
            ("manual-0", &[], MESSAGES, " bytes"),
            ("read_store", &["store"], MESSAGES, "iex-tp/"),
            ("read_history", &[ring, "store", &cursor], MESSAGES, "iex-tp/"),
        ];
        for (name, words, expected, text) in readers {
            // The program of the manual also prints events, which have no bytes.
            let counts = |line: &&str| line.contains(text) && !line.ends_with(": 0 bytes");
            let found = run(name, words)?.lines().filter(counts).count();
            if found != expected {
                return Err(format!("{name} printed {found} lines with \"{text}\", expected {expected}"));
            }
        }
        _ = std::fs::remove_file(&self.ring);
        run("write_ticks", &[&self.ring, &TICKS.to_string()])?;
        self.has_ticks(&crate::docs::binary()?)
    }
}

/// The examples, and the code of the manual as programs.
fn sources(release: &Path, feed: &Feed) -> Result<Vec<PathBuf>, String> {
    let mut sources = Vec::new();
    for folder in ["examples/c", "examples/cpp"].map(|folder| release.join(folder)) {
        sources.extend(shell::file_names(&folder)?.iter().map(|name| folder.join(name)));
    }
    for (index, code) in earlier::blocks(&earlier::page(release, "c.md"), "c")?.iter().enumerate() {
        let program = if code.contains("int main") { code.clone() } else { format!("{HEAD}{code}}}\n") };
        let source = feed.folder.join(format!("manual-{index}.c"));
        shell::write(&source, &feed.in_example(&program))?;
        sources.push(source);
    }
    Ok(sources)
}
