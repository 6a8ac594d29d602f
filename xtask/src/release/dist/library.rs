//! The package for programs that use sluice: headers, the shared and the static library, files for pkg-config and CMake, and examples.

use std::path::{Path, PathBuf};

use super::glibc::{self, Sysroot};
use super::manifest::Metadata;
use super::tree::Tree;
use super::{Recipe, deb};
use crate::shell;

/// The name of the package. Debian packages for compilers end with "-dev".
const NAME: &str = "sluice-dev";
/// The name of the shared library. capi/build.rs writes the same name into the file.
const SHARED: &str = "libsluice.so.0";

/// Builds the library and returns its folder.
pub fn build(sysroot: Option<&Sysroot>) -> Result<PathBuf, String> {
    let mut cargo = shell::cargo(&["rustc", "--profile", "library", "--locked", "-p", "sluice-capi", "--lib"]);
    cargo.arg("--target-dir").arg(super::build_folder()).env("RUSTFLAGS", super::remap());
    shell::run(cargo.arg("--").args(glibc::link_flags(sysroot)))?;
    let folder = super::build_folder().join("library");
    sysroot.map_or(Ok(()), |sysroot| sysroot.loads(&folder.join("libsluice_capi.so")))?;
    Ok(folder)
}

/// Makes a debug build, for a test. That test has little data, so optimising our crates would take more time than it saves.
pub fn build_quick() -> Result<PathBuf, String> {
    let unoptimised = ["base", "store"].map(|name| format!("--config=profile.dev.package.sluice-{name}.opt-level=0"));
    shell::run(shell::cargo(&["build", "--quiet", "--locked", "-p", "sluice-capi"]).args(unoptimised))?;
    Ok(shell::target_folder().join("debug"))
}

/// Packs the library in `built` into a package in `out`, and returns its path.
pub fn pack(recipe: &Recipe, metadata: &Metadata, built: &Path, out: &Path, epoch: u64) -> Result<PathBuf, String> {
    let tree = Tree::new(out.join("stage").join(NAME))?;
    let machine = shell::output(shell::command("dpkg-architecture").arg("-qDEB_HOST_MULTIARCH"))?;
    let folder = format!("usr/lib/{}", machine.trim());
    for (source, name, strip) in
        [("libsluice_capi.so", SHARED, "--strip-unneeded"), ("libsluice_capi.a", "libsluice.a", "--strip-debug")]
    {
        let inside = format!("{folder}/{name}");
        tree.put(&built.join(source), &inside, 0o644)?;
        let options = [strip, "--enable-deterministic-archives"];
        shell::run(shell::command("strip").args(options).arg(tree.path(&inside)))?;
    }
    tree.link(SHARED, &format!("{folder}/libsluice.so"))?;
    tree.write(&format!("{folder}/pkgconfig/sluice.pc"), &pkg_config(metadata, &folder), 0o644)?;
    for name in ["sluice-config.cmake", "sluice-config-version.cmake"] {
        let source = shell::root().join("capi/cmake").join(name);
        let text = std::fs::read_to_string(&source).map_err(|error| format!("{}: {error}", source.display()))?;
        tree.write(&format!("{folder}/cmake/sluice/{name}"), &text.replace("@VERSION@", &metadata.version), 0o644)?;
    }
    let doc = format!("usr/share/doc/{NAME}");
    for (from, to) in [
        ("include", "usr/include"),
        ("include/sluice", "usr/include/sluice"),
        ("examples/c", &format!("{doc}/examples/c")),
        ("examples/cpp", &format!("{doc}/examples/cpp")),
    ] {
        let from = shell::root().join(from);
        for name in shell::file_names(&from)? {
            tree.put(&from.join(&name), &format!("{to}/{name}"), 0o644)?;
        }
    }
    super::documents(recipe, metadata, &tree, &doc, epoch)?;
    let architecture = shell::output(shell::command("dpkg").arg("--print-architecture"))?;
    let libraries = deb::libraries(&tree.path(&format!("{folder}/{SHARED}")), out)?;
    let files = tree.files()?;
    let control = format!(
        "Package: {NAME}\nVersion: {}-{}\nArchitecture: {}\nMaintainer: {}\nInstalled-Size: {}\n\
         Depends: {libraries}\nSection: libdevel\nPriority: optional\n\
         Description: read and write sluice's rings, feeds and stores in C and C++\n \
         Headers that read feeds and rings without a library, and the library that\n \
         writes rings and reads stores, with files for pkg-config and CMake.\n",
        metadata.version,
        recipe.revision,
        architecture.trim(),
        metadata.deb.maintainer,
        deb::installed_kib(&files)
    );
    tree.write("DEBIAN/control", &control, 0o644)?;
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let package = out.join(format!("{NAME}_{}-{}_{}.deb", metadata.version, recipe.revision, architecture.trim()));
    deb::close(recipe, &tree, &names, package, epoch)
}

fn pkg_config(metadata: &Metadata, folder: &str) -> String {
    format!(
        "prefix=/usr\nincludedir=${{prefix}}/include\nlibdir=/{folder}\n\nName: sluice\n\
         Description: Reads and writes sluice's rings, feeds and stores\nVersion: {}\nCflags: -I${{includedir}}\n\
         Libs: -L${{libdir}} -lsluice\nLibs.private: -lgcc_s -lutil -lrt -lpthread -lm -ldl\n",
        metadata.version
    )
}
