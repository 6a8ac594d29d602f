//! Downloads and unpacks packages of a Debian release. apt gets lists of its own, so the host's packages and lists do not change.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::release::debian;
use crate::shell;

/// One release of Debian, alone or with its backports.
pub struct Archive {
    pub release: String,
    folder: PathBuf,
}

impl Archive {
    /// Reads the current lists of `suite` from this host's mirror. Backports need those of their release too.
    pub fn open(suite: &str) -> Result<Archive, String> {
        let release = suite.trim_end_matches("-backports");
        let archive = Archive { release: release.into(), folder: crate::tools::cache()?.join("vm/apt").join(release) };
        let mirror = debian::mirror(&debian::suite()?)?;
        let source = |suite: &str| {
            format!("deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {mirror} {suite} main\n")
        };
        let sources = if suite == release { source(release) } else { source(release) + &source(suite) };
        shell::write(&archive.folder.join("sources.list"), &sources)?;
        shell::empty_folder(&archive.folder.join("lists/partial"))?;
        shell::quiet(archive.apt("apt-get").args(["update", "--error-on=any"]))?;
        Ok(archive)
    }

    /// The names in `Depends:` of a package, such as `linux-image-amd64/trixie`.
    pub fn depends(&self, package: &str) -> Result<Vec<String>, String> {
        let record = shell::output(self.apt("apt-cache").args(["show", "--no-all-versions", package]))?;
        Ok(record.lines().find_map(|line| line.strip_prefix("Depends:")).map(debian::names).unwrap_or_default())
    }

    /// Unpacks exactly these packages below `to`.
    pub fn unpack(&self, packages: &[String], to: &Path) -> Result<(), String> {
        self.fetched(to, |apt| apt.arg("download").args(packages))
    }

    /// Unpacks these packages below `to`, with all packages that they need and this host lacks.
    pub fn unpack_with_libraries(&self, packages: &[String], to: &Path) -> Result<(), String> {
        let install = ["install", "--yes", "--download-only", "--reinstall", "--no-install-recommends"];
        self.fetched(to, |apt| apt.args(install).args(packages))
    }

    fn fetched(&self, to: &Path, what: impl FnOnce(&mut Command) -> &mut Command) -> Result<(), String> {
        let downloads = self.folder.join("cache/archives");
        shell::empty_folder(&downloads)?;
        shell::empty_folder(&downloads.join("partial"))?;
        shell::quiet(what(self.apt("apt-get").current_dir(&downloads)))?;
        for name in shell::file_names(&downloads)?.iter().filter(|name| name.ends_with(".deb")) {
            shell::quiet(shell::command("dpkg-deb").arg("--extract").arg(downloads.join(name)).arg(to))?;
        }
        shell::remove_folder(&downloads)
    }

    fn apt(&self, program: &str) -> Command {
        let mut apt = shell::command(program);
        for (option, name) in [
            ("Dir::Etc::SourceList", "sources.list"),
            ("Dir::Etc::SourceParts", "none"),
            ("Dir::State::Lists", "lists"),
            ("Dir::Cache", "cache"),
        ] {
            apt.arg(format!("--option={option}={}", self.folder.join(name).display()));
        }
        // apt's own user cannot enter the cache of root. Nothing is installed, so dpkg's lock is not needed.
        apt.args(["--option=APT::Sandbox::User=root", "--option=Debug::NoLocking=true"]);
        apt.args(["--option=Acquire::Languages=none", "--option=Acquire::Retries=3"]);
        apt
    }
}
