//! The folders of the project, and how the tools start other programs.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The folder with the Cargo.toml of the workspace.
pub fn root() -> PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = PathBuf::from(manifest);
    manifest.parent().map(Path::to_path_buf).unwrap_or(manifest)
}

/// The folder that cargo builds in. A relative path in the environment starts at the project's root.
pub fn target_folder() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The folder with real market data for tests and benchmarks.
pub fn data_folder() -> PathBuf {
    std::env::var_os("SLUICE_DATA").map_or_else(|| root().join("../shared/data"), PathBuf::from)
}

/// The folder in which cargo stores its downloads.
pub fn cargo_home() -> Option<PathBuf> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")))
}

/// A command that runs in the project's root.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    command
}

/// The cargo that started this program.
pub fn cargo(args: &[&str]) -> Command {
    let mut cargo = command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` sets these variables for xtask. With them, the new cargo would look for xtask's manifest, and would run build
    // scripts again that read them.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_MANIFEST_") || text.starts_with("CARGO_PKG_") || text == "CARGO_PRIMARY_PACKAGE" {
            cargo.env_remove(&name);
        }
    }
    cargo.args(args);
    cargo
}

/// `cargo test` with all features. All checks use this one build, which CI optimises more than a developer's.
pub fn cargo_test(args: &[&str]) -> Command {
    let mut test = cargo(&["test", "--all-features"]);
    if is_ci() {
        test.arg("--config=.cargo/ci.toml");
    }
    test.args(args);
    test
}

/// Runs a cargo command that builds `sluice`, and returns the path of the program. Only cargo knows all ways to set the target
/// folder.
pub fn built(cargo: &mut Command) -> Result<PathBuf, String> {
    built_target(cargo, "bin", "sluice")
}

/// The same for any of cargo's targets. `kind` is `bin`, `bench` or `test`.
pub fn built_target(cargo: &mut Command, kind: &str, name: &str) -> Result<PathBuf, String> {
    let messages = output(cargo.arg("--message-format=json-render-diagnostics"))?;
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let executable = |artifact: serde_json::Value| {
        let ours = artifact["target"]["name"] == name && artifact["target"]["kind"][0] == kind;
        artifact["executable"].as_str().filter(|_| ours).map(PathBuf::from)
    };
    artifacts.filter_map(executable).next().ok_or_else(|| format!("cargo built no program \"{name}\""))
}

/// The command line as a user types it.
pub fn shown(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    let mut line = program.to_string_lossy().into_owned();
    for arg in command.get_args() {
        line.push(' ');
        let arg = arg.to_string_lossy();
        match arg.contains(char::is_whitespace) {
            true => line.push_str(&format!("'{arg}'")),
            false => line.push_str(&arg),
        }
    }
    line
}

/// Passes on the result of a wait for a process, and counts its CPU time for the step of this thread.
pub fn counted<T>(waited: T) -> T {
    crate::machine::children_cpu_seconds();
    waited
}

/// Prints the command and runs it in this terminal. Returns an error if it fails.
pub fn run(command: &mut Command) -> Result<(), String> {
    let line = shown(command);
    eprintln!("$ {line}");
    let status = counted(command.status()).map_err(|error| format!("cannot start \"{line}\": {error}"))?;
    status.success().ok_or_else(|| format!("\"{line}\" failed ({status})"))
}

/// Runs the command without output, and returns whether it succeeded.
pub fn succeeds(command: &mut Command) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    counted(quiet.status()).is_ok_and(|status| status.success())
}

/// Runs the command and returns its output.
pub fn output(command: &mut Command) -> Result<String, String> {
    let line = shown(command);
    let output = counted(command.stdin(Stdio::null()).stderr(Stdio::inherit()).output())
        .map_err(|error| format!("cannot start \"{line}\": {error}"))?;
    if !output.status.success() {
        return Err(format!("\"{line}\" failed ({})", output.status));
    }
    String::from_utf8(output.stdout).map_err(|_| format!("\"{line}\" printed text that is not UTF-8"))
}

/// The path of a program. Also searches the folders with root's tools, which are not in a user's PATH on Debian.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .map(|folder| folder.join(program))
        .find(|candidate| candidate.is_file())
}

/// Whether this process has the effective user ID 0.
pub fn is_root() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let uids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    uids.and_then(|uids| uids.split_whitespace().nth(1)) == Some("0")
}

/// Whether this is a CI run. There, a skipped test is an error.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

pub fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Writes a file, and makes its folders.
pub fn write(path: &Path, text: &str) -> Result<(), String> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    }
    std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}

/// Makes an empty folder.
pub fn empty_folder(path: &Path) -> Result<(), String> {
    remove_folder(path)?;
    std::fs::create_dir_all(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Removes a folder with its content, if it exists.
pub fn remove_folder(path: &Path) -> Result<(), String> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(format!("{}: {error}", path.display())),
        _ => Ok(()),
    }
}

/// Removes a ring's file and the note that it leaves for the next ring, if they exist.
pub fn remove_ring(ring: &str) {
    let (folder, name) = ring.rsplit_once('/').unwrap_or((".", ring));
    _ = std::fs::remove_file(ring);
    _ = std::fs::remove_file(format!("{folder}/.{name}.last"));
}

pub fn file_names(folder: &Path) -> Result<Vec<String>, String> {
    let entries = std::fs::read_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let files = entries.flatten().filter(|entry| entry.path().is_file());
    Ok(files.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// Number of output lines to show after a failed command.
const TAIL_LINES: usize = 40;

/// Runs a command without output. An error contains the last lines of it.
pub fn quiet(command: &mut Command) -> Result<(), String> {
    let line = shown(command);
    let output =
        counted(command.stdin(Stdio::null()).output()).map_err(|error| format!("cannot start \"{line}\": {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("\"{line}\" failed ({})\n{}", output.status, tail(&[output.stdout, output.stderr].concat())))
}

/// The last lines of a command's output.
pub fn tail(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}
