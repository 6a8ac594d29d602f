//! Makes a Debian package: writes the control files, then runs dpkg-deb.

use std::path::{Path, PathBuf};

use super::Recipe;
use super::manifest::Metadata;
use super::tree::Tree;
use crate::shell;

const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// Packs `tree` into a package in `out`, and returns its path.
pub fn pack(recipe: &Recipe, metadata: &Metadata, tree: &Tree, out: &Path, epoch: u64) -> Result<PathBuf, String> {
    let architecture = shell::output(shell::command("dpkg").arg("--print-architecture"))?;
    let files = tree.files()?;
    let libraries = libraries(&tree.path("usr/bin/sluice"), out)?;
    let control = control(recipe, metadata, architecture.trim(), &libraries, installed_kib(&files));
    let names: Vec<&str> =
        files.iter().map(|(name, _)| name.as_str()).filter(|name| !is_conf(metadata, name)).collect();
    tree.write("DEBIAN/control", &control, 0o644)?;
    tree.write("DEBIAN/conffiles", &format!("{}\n", metadata.deb.conf_files.join("\n")), 0o644)?;
    for script in SCRIPTS {
        tree.put(&metadata.script(script), &format!("DEBIAN/{script}"), 0o755)?;
    }
    let package = out.join(format!("sluice_{}-{}_{}.deb", metadata.version, recipe.revision, architecture.trim()));
    close(recipe, tree, &names, package, epoch)
}

/// Writes the checksums of these files to the control files, and packs the tree.
pub fn close(recipe: &Recipe, tree: &Tree, names: &[&str], package: PathBuf, epoch: u64) -> Result<PathBuf, String> {
    let sums = shell::output(shell::command("md5sum").current_dir(tree.root()).arg("--").args(names))?;
    tree.write("DEBIAN/md5sums", &sums, 0o644)?;
    // Sets the permissions of the new folder.
    tree.files()?;
    let mut dpkg = shell::command("dpkg-deb");
    // Always one number of threads, because another one gives other bytes.
    dpkg.args(["--root-owner-group", "--threads-max=1"]);
    dpkg.args(if recipe.quick { ["-Zgzip", "-z1"] } else { ["-Zxz", "-z6"] });
    dpkg.arg("--build").arg(tree.root()).arg(&package).env("SOURCE_DATE_EPOCH", epoch.to_string());
    shell::run(&mut dpkg)?;
    Ok(package)
}

fn is_conf(metadata: &Metadata, name: &str) -> bool {
    metadata.deb.conf_files.iter().any(|file| file.trim_start_matches('/') == name)
}

/// The packages and versions of the libraries that the program needs.
pub fn libraries(binary: &Path, out: &Path) -> Result<String, String> {
    if shell::find("dpkg-shlibdeps").is_none() {
        return Err("dpkg-shlibdeps is missing, which finds the package's dependencies: install dpkg-dev".into());
    }
    // dpkg-shlibdeps expects to start in a source package.
    let source = out.join("source");
    shell::write(
        &source.join("debian/control"),
        "Source: sluice\n\nPackage: sluice\nArchitecture: any\nDescription: sluice\n",
    )?;
    let found = shell::output(shell::command("dpkg-shlibdeps").current_dir(&source).arg("-O").arg(binary));
    shell::remove_folder(&source)?;
    let found = found?;
    let depends = found.lines().find_map(|line| line.strip_prefix("shlibs:Depends="));
    let depends = depends.ok_or_else(|| format!("dpkg-shlibdeps found no dependencies: \"{found}\""))?;
    Ok(with_own_glibc(depends, &shell::output(shell::command("objdump").arg("--private-headers").arg(binary))?))
}

/// glibc 2.34 moved the functions of libpthread to libc. So dpkg-shlibdeps asks for 2.34, also for a file that is linked with an
/// older libpthread. Such a file needs only the highest version in its `headers`.
fn with_own_glibc(depends: &str, headers: &str) -> String {
    let minor = |word: &str| word.strip_prefix("GLIBC_2.")?.split('.').next()?.parse::<u32>().ok();
    match headers.split_whitespace().filter_map(minor).max() {
        Some(minor @ ..34) => depends.replace("libc6 (>= 2.34)", &format!("libc6 (>= 2.{minor})")),
        _ => depends.into(),
    }
}

/// The disk space by Debian's rule: each file in whole KiB, and one KiB for each file and folder.
pub fn installed_kib(files: &[(String, u64)]) -> u64 {
    files.iter().map(|(_, bytes)| bytes.div_ceil(1024)).sum()
}

fn control(recipe: &Recipe, metadata: &Metadata, architecture: &str, libraries: &str, installed: u64) -> String {
    let deb = &metadata.deb;
    let description: Vec<String> = deb.extended_description.trim().lines().map(|line| format!(" {line}")).collect();
    // Debian wants a lower-case letter at the beginning, and no full stop.
    let line = metadata.description.trim_end_matches('.');
    let (first, rest) = line.split_at(line.chars().next().map_or(0, char::len_utf8));
    let line = [&first.to_lowercase(), rest].concat();
    let line = line.trim_prefix("a ");
    format!(
        "Package: sluice\nVersion: {}-{}\nArchitecture: {architecture}\nMaintainer: {}\nInstalled-Size: {installed}\n\
         Depends: {libraries}, {}\nRecommends: {}\nSuggests: {}\nSection: {}\nPriority: {}\nDescription: {line}\n{}\n",
        metadata.version,
        recipe.revision,
        deb.maintainer,
        deb.depends,
        deb.recommends,
        deb.suggests,
        deb.section,
        deb.priority,
        description.join("\n"),
    )
}

/// The changelog in Debian's format. The changes themselves are in the project's changelog.
pub fn changelog(recipe: &Recipe, metadata: &Metadata, date: &str) -> String {
    format!(
        "sluice ({}-{}) unstable; urgency=medium\n\n  * The changes are in changelog.gz, in the same folder.\n\n -- {}  {date}\n",
        metadata.version, recipe.revision, metadata.deb.maintainer
    )
}

/// The copyright file in Debian's format. `doc` is the package's folder for documents.
pub fn copyright(metadata: &Metadata, doc: &str) -> String {
    format!(
        "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/\nUpstream-Name: sluice\n\
         Upstream-Contact: {}\n\nFiles: *\nCopyright: 2026 the sluice maintainers\nLicense: Apache-2.0\n\n\
         License: Apache-2.0\n On Debian systems the text of the Apache License, version 2.0, is in\n \
         /usr/share/common-licenses/Apache-2.0.\n .\n The XDP program in the binary has the MIT licence or, as you choose, version 2 of the\n \
         GNU General Public License.\n .\n In a build for an old glibc, the program sluice contains libelf, under the\n \
         GNU Lesser General Public License, version 3 or later. Its text is in\n \
         /usr/share/common-licenses/LGPL-3.\n .\n The binary holds libraries of others: their licences are in\n \
         /{doc}/third-party-licences.gz.\n",
        metadata.deb.maintainer
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recipe() -> Recipe {
        Recipe { binary: PathBuf::new(), library: None, revision: 2, quick: true }
    }

    #[test]
    fn control_is_one_paragraph_with_what_dpkg_wants() {
        let metadata = Metadata::read().expect("the table");
        let text = control(&recipe(), &metadata, "amd64", "libc6 (>= 2.34)", 7);
        let version = format!("\nVersion: {}-2\n", metadata.version);
        for part in [&version, "\nInstalled-Size: 7\n", "\nDepends: libc6 (>= 2.34), systemd | ", "\n .\n"] {
            assert!(text.contains(part), "{part:?} is not in {text}");
        }
        assert!(!text.contains("\n\n") && text.ends_with('\n'), "{text}");
        let continued = |line: &str| line.starts_with(' ') || line.contains(": ");
        assert!(text.lines().all(continued), "{text}");
    }

    #[test]
    fn a_program_for_an_old_glibc_installs_there() {
        let depends = "libc6 (>= 2.34), libgcc-s1 (>= 4.2)";
        assert_eq!(with_own_glibc(depends, "GLIBC_2.3.4 GLIBC_2.28 GLIBC_2.9"), "libc6 (>= 2.28), libgcc-s1 (>= 4.2)");
        assert_eq!(with_own_glibc(depends, "GLIBC_2.28 GLIBC_2.34"), depends);
    }

    #[test]
    fn sizes_are_rounded_up() {
        assert_eq!(installed_kib(&[("a".into(), 1), ("b".into(), 1024), ("c".into(), 1025)]), 4);
    }
}
