//! Tool environments: programs that the checks install once, and keep from run to run.
//!
//! `.ci/run` keeps them for other clones too. So a broken recipe would stay unnoticed until a new host runs it, unless each change
//! of a recipe installs its tool again. [`make_once`] ensures that.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell;

/// Options of each `pip install`. Packages that are not imported need no compiling.
pub const PIP: [&str; 6] = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"];

/// The project's folder in the user's cache. `.ci/cache.sh` names the same one.
pub fn cache() -> Result<PathBuf, String> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    Ok(cache.ok_or("neither XDG_CACHE_HOME nor HOME is an absolute path: the cache needs a folder")?.join("sluice"))
}

/// Lets `make` fill an empty folder, unless an earlier call has completed it with the same recipe.
///
/// The recipe is the source of the caller's file and of this file, and `inputs`: whatever else decides the result.
#[track_caller]
pub fn make_once(folder: &Path, inputs: &str, make: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let caller = shell::read(&shell::root().join(std::panic::Location::caller().file()))?;
    // Scripts of Python and conda contain their own path, so a moved folder is made again.
    let recipe = format!("{}\n{inputs}\n{caller}{}", folder.display(), include_str!("tools.rs"));
    let mark = folder.join("made-from");
    if shell::read(&mark).is_ok_and(|earlier| earlier == recipe) {
        return Ok(());
    }
    // The mark first: an interrupted removal must not leave it beside half of the files.
    _ = std::fs::remove_file(&mark);
    shell::empty_folder(folder)?;
    make()?;
    shell::write(&mark, &recipe)
}

/// The path and the version of the host's Python. An environment links to it, so this is an input of its recipe.
pub fn python() -> Result<String, String> {
    shell::output(shell::command("python3").args(["-c", "import sys; print(sys.executable, sys.version)"]))
}

/// Makes a Python environment in `folder`, and returns the command that installs packages into it. The caller adds their names.
pub fn venv(folder: &Path) -> Result<Command, String> {
    shell::run(shell::command("python3").args(["-m", "venv"]).arg(folder))
        .map_err(|error| format!("{error}: install python3-venv"))?;
    let mut pip = shell::command(folder.join("bin/python"));
    pip.args(PIP);
    Ok(pip)
}

/// The command that installs packages of conda-forge into a new folder. The caller adds their names.
pub fn conda(folder: &Path) -> Command {
    let mut create = shell::command("micromamba");
    create.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]);
    create.arg("--prefix").arg(folder);
    create
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_is_made_again_after_a_failure_or_with_another_recipe() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("tool");
        let is_made = |inputs, result: Result<(), String>| {
            let mut is_made = false;
            let returned = make_once(&folder, inputs, || {
                is_made = true;
                assert_eq!(shell::file_names(&folder), Ok(Vec::new()));
                shell::write(&folder.join("program"), "").and(result.clone())
            });
            assert_eq!(returned, result);
            is_made
        };
        assert!(is_made("1", Err("no network".into())));
        assert!(is_made("1", Ok(())));
        assert!(!is_made("1", Ok(())));
        assert!(is_made("2", Ok(())));
    }
}
