//! Programs in C++ that CMake builds with `find_package(sluice)`: the examples, and the test of the classes.

use std::path::{Path, PathBuf};

use super::{Bench, MESSAGES, TICKS};
use crate::shell;

impl Bench {
    pub(super) fn cmake(&self, sluice: &Path) -> Result<(), String> {
        let build = self.folder.join("cmake");
        let prefix = format!("-DCMAKE_PREFIX_PATH={}", self.folder.join("root/usr").display());
        shell::output(shell::command("cmake").args(["-S", "capi/tests", &prefix, "-B"]).arg(&build))?;
        shell::output(shell::command("cmake").arg("--build").arg(&build).args(["--parallel", "2"]))?;
        let run = |name: &str, words: &[&str]| self.start(&build.join(name), words).map(Option::unwrap_or_default);
        let [store, damaged, cursor] =
            [self.store.clone(), self.damaged_store()?, build.join("cursor")].map(|path| path.display().to_string());
        _ = std::fs::remove_file(&self.ring);
        for (name, words) in [("read_store", &[store.as_str()][..]), ("read_history", &["", &store, &cursor])] {
            let lines = run(&format!("examples/{name}"), words)?.lines().count();
            if lines != MESSAGES {
                return Err(format!("{name}.cpp printed {lines} messages of {MESSAGES}"));
            }
        }
        // It also prints the writer's line about its deleted file.
        let mut check = shell::command(build.join("check_classes"));
        let checked = check.args([&self.ring, &store, &damaged, &MESSAGES.to_string()]).output();
        let checked = checked.map_err(|error| format!("check_classes: {error}"))?;
        let [faults, log] = [&checked.stdout, &checked.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        if !checked.status.success() || !log.contains("made it again") {
            return Err(format!("check_classes: {}\n{faults}{log}", checked.status));
        }
        run("examples/write_ticks", &[&self.ring, &TICKS.to_string()])?;
        self.has_ticks(sluice)
    }

    /// A copy of the store, with zeros in the middle of its records.
    fn damaged_store(&self) -> Result<PathBuf, String> {
        let damaged = self.folder.join("zeroed");
        shell::empty_folder(&damaged)?;
        for name in shell::file_names(&self.store)? {
            let failed = |error: std::io::Error| format!("{name}: {error}");
            let mut bytes = std::fs::read(self.store.join(&name)).map_err(failed)?;
            if name.ends_with(".tri") {
                let middle = bytes.len() / 2;
                bytes[middle..middle + 4_096].fill(0);
            }
            std::fs::write(damaged.join(&name), bytes).map_err(failed)?;
        }
        Ok(damaged)
    }
}
