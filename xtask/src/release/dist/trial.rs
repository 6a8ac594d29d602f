//! Tries each package in a folder outside of the sources, with the file commands of the start page.

use std::path::Path;
use std::process::Command;

use super::glibc::Sysroot;
use super::image::{self, Storage};
use crate::release::start_page;
use crate::shell;

pub fn tarball(file: &Path) -> Result<(), String> {
    installed(file, r#"tar --extract --strip-components=1 --file "$1""#, "")
}

pub fn debian(file: &Path) -> Result<(), String> {
    installed(file, r#"dpkg-deb --extract "$1" ."#, "")
}

pub fn rpm(file: &Path) -> Result<(), String> {
    installed(file, r#"rpm2archive --nocompression - <"$1" | tar --extract"#, "")
}

/// Rust is not in the PATH of the commands. The library must read the store that the program has written.
pub fn wheel(file: &Path) -> Result<(), String> {
    let install = r#"python3 -m venv usr; usr/bin/pip install --only-binary=:all: --no-compile "$1""#;
    installed(file, install, "python -c 'import sluice; next(iter(sluice.store(\"merged\").query()))'")
}

/// `install` makes usr/bin/sluice from the file `$1`. `more` runs after the commands of the page.
fn installed(file: &Path, install: &str, more: &str) -> Result<(), String> {
    in_new_folder(|folder| {
        shell::quiet(sh(folder, install).arg(file))?;
        start_page::check(|commands| {
            printed(sh(folder, &format!("{commands}{more}")).env_clear().env("PATH", folder.join("usr/bin")))
        })
    })
}

pub fn old_glibc(sysroot: &Sysroot, program: &Path) -> Result<(), String> {
    let sluice = r#"sluice() { "$LOADER" "$NO_CACHE" "$FLAG" "$LIBRARIES" "$PROGRAM" "$@"; }"#;
    in_new_folder(|folder| {
        start_page::check(|commands| {
            let mut sh = sh(folder, &format!("{sluice}\n{commands}"));
            sh.env_clear().envs(["LOADER", "NO_CACHE", "FLAG", "LIBRARIES"].into_iter().zip(sysroot.loader()));
            printed(sh.env("PROGRAM", program))
        })
    })
}

/// buildah takes the image's user, and Podman's default seccomp profile.
pub fn image(archive: &Path) -> Result<(), String> {
    let storage = Storage::new()?;
    let source = format!("oci-archive:{}", archive.display());
    shell::quiet(&mut storage.buildah(&["from", "--name=trial", &source]))?;
    start_page::check(|commands| {
        let script = format!("[ ! -w /etc/passwd ] || {{ echo 'the user is root'; exit 1; }}\n{commands}");
        printed(&mut storage.buildah(&["run", "--cap-drop=all", "trial", "/bin/sh", "-ec", &script]))
    })?;
    match super::bytes(archive)? {
        0..=image::BYTES_MAX => Ok(()),
        bytes => Err(format!("the image has {bytes} bytes, and the limit is {}", image::BYTES_MAX)),
    }
}

fn in_new_folder(trial: impl FnOnce(&Path) -> Result<(), String>) -> Result<(), String> {
    let folder = super::temporary_folder()?;
    trial(&folder).and(shell::remove_folder(&folder))
}

fn sh(folder: &Path, script: &str) -> Command {
    let mut sh = shell::command("/bin/sh");
    sh.current_dir(folder).args(["-ec", script, "sh"]);
    sh
}

/// The standard output. An error has the end of both outputs.
fn printed(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot start \"{}\": {error}", shell::shown(command)))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("failed ({}):\n{}", output.status, shell::tail(&[output.stdout, output.stderr].concat()))),
    }
}
