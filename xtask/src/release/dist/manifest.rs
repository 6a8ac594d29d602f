//! Reads `[package.metadata.deb]` of dataplane/Cargo.toml: the files to pack, and the description of the package.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::shell;

/// The description of the package.
pub struct Metadata {
    /// The version of the workspace, without the Debian revision.
    pub version: String,
    pub description: String,
    pub deb: Deb,
    /// The folder that paths in the table are relative to.
    folder: PathBuf,
}

/// The table, with the same keys as for cargo-deb.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Deb {
    pub maintainer: String,
    /// The section of the Debian archive.
    pub section: String,
    /// Debian's priority.
    pub priority: String,
    /// The description after its first line.
    pub extended_description: String,
    /// Dependencies besides the libraries, which dpkg-shlibdeps finds.
    pub depends: String,
    /// Packages that apt installs by default.
    pub recommends: String,
    /// Packages that can be useful.
    pub suggests: String,
    /// Files that keep an operator's changes.
    pub conf_files: Vec<String>,
    /// The folder with postinst, prerm and postrm.
    pub maintainer_scripts: String,
    /// Source (with an optional `*` in its file name), destination (a folder if it ends with a slash), and mode.
    assets: Vec<(String, String, String)>,
}

/// One file to pack.
#[derive(Debug, PartialEq, Eq)]
pub struct Asset {
    pub source: PathBuf,
    /// The path below the root.
    pub dest: String,
    pub mode: u32,
}

#[derive(Deserialize)]
struct Manifest {
    package: Package,
}

#[derive(Deserialize)]
struct Package {
    description: String,
    metadata: Tables,
}

#[derive(Deserialize)]
struct Tables {
    deb: Deb,
}

impl Metadata {
    pub fn read() -> Result<Metadata, String> {
        let folder = shell::root().join("dataplane");
        let path = folder.join("Cargo.toml");
        let text = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let manifest: Manifest = toml::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        let Package { description, metadata } = manifest.package;
        // The workspace has one version, also for this program.
        Ok(Metadata { version: env!("CARGO_PKG_VERSION").into(), description, deb: metadata.deb, folder })
    }

    /// All files in the table.
    pub fn assets(&self) -> Result<Vec<Asset>, String> {
        let mut assets = Vec::new();
        for (source, dest, mode) in &self.deb.assets {
            let mode = u32::from_str_radix(mode, 8).map_err(|_| format!("asset \"{source}\": mode \"{mode}\""))?;
            for source in expand(&self.folder.join(source))? {
                let name = source.file_name().unwrap_or_default().to_string_lossy();
                let dest = if dest.ends_with('/') { format!("{dest}{name}") } else { dest.clone() };
                assets.push(Asset { source, dest, mode });
            }
        }
        Ok(assets)
    }

    /// The path of a maintainer script.
    pub fn script(&self, name: &str) -> PathBuf {
        self.folder.join(&self.deb.maintainer_scripts).join(name)
    }
}

/// The files for a path with at most one `*` in its file name, sorted. Returns an error if there is none.
fn expand(path: &Path) -> Result<Vec<PathBuf>, String> {
    let pattern = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let folder = path.parent().unwrap_or(path);
    let mut names = shell::file_names(folder)?;
    names.retain(|name| matches(&pattern, name));
    names.sort();
    if names.is_empty() {
        return Err(format!("assets: {} does not exist: correct dataplane/Cargo.toml", path.display()));
    }
    Ok(names.into_iter().map(|name| folder.join(name)).collect())
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((begin, end)) => name.len() >= begin.len() + end.len() && name.starts_with(begin) && name.ends_with(end),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_anything_once() {
        for (pattern, name, is) in [
            ("*.service", "sluice.service", true),
            ("*.service", "sluice.service.d", false),
            ("a*a", "a", false),
            ("a*a", "aa", true),
            ("sluice.conf", "sluice.conf", true),
            ("sluice.conf", "other.conf", false),
        ] {
            assert_eq!(matches(pattern, name), is, "{pattern} {name}");
        }
    }

    #[test]
    fn every_asset_is_there_and_goes_below_the_root() {
        let metadata = Metadata::read().expect("the table");
        let assets = metadata.assets().expect("the files");
        let dest = |asset: &Asset| asset.dest.clone();
        let dests: Vec<String> = assets.iter().map(dest).collect();
        for wanted in [
            "usr/lib/systemd/system/sluice.service",
            "usr/sbin/sluice-tune",
            "usr/share/sluice/config/first-start.toml",
            "usr/share/sluice/sluice.service.d/20-ring.conf.example",
            "usr/lib/systemd/system/sluice-repair@.timer",
            "etc/sluice/default.toml",
        ] {
            assert!(dests.iter().any(|dest| dest == wanted), "{wanted} is not in {dests:#?}");
        }
        assert!(dests.iter().all(|dest| !dest.starts_with('/') && !dest.contains("..")));
        for file in &metadata.deb.conf_files {
            assert!(dests.iter().any(|dest| format!("/{dest}") == *file), "{file} is no asset");
        }
        for name in ["postinst", "prerm", "postrm"] {
            assert!(metadata.script(name).is_file(), "{name}");
        }
    }
}
