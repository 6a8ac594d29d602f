//! `cargo xtask dist [--out DIR]`: builds a release: the program with its manual pages and completions, a Debian package, a
//! second one with the library for C, a tarball with the same files, the debug data, and SHA256SUMS.
//!
//! The same sources, toolchain and SOURCE_DATE_EPOCH give identical files. The default of SOURCE_DATE_EPOCH is the time of the
//! last commit.

use std::path::{Path, PathBuf};

use crate::setup::Group;
use crate::shell;
use manifest::Metadata;
use tree::Tree;

mod deb;
mod library;
mod manifest;
mod notices;
mod pages;
mod tree;

#[derive(clap::Args)]
pub struct Args {
    /// The folder for the packages, the tarball and the checksums.
    #[arg(long, value_name = "DIR", default_value = "out/dist")]
    out: PathBuf,
    /// Additional features of the program, separated by commas ("libpcap").
    #[arg(long, value_name = "LIST")]
    features: Option<String>,
    /// Pack this program, and build none.
    #[arg(long, value_name = "FILE", conflicts_with = "features")]
    binary: Option<PathBuf>,
    /// The Debian revision. Use a higher one to install another build of the same version.
    #[arg(long, default_value_t = 1)]
    revision: u32,
}

/// The input for the packages.
pub struct Recipe {
    /// The built program.
    pub binary: PathBuf,
    /// The folder with the library for C, if there is a package for it.
    pub library: Option<PathBuf>,
    /// The Debian revision.
    pub revision: u32,
    /// For a test: pack quickly, and leave out the licences of dependencies.
    pub quick: bool,
}

/// The paths of the packages.
pub struct Built {
    pub package: PathBuf,
    /// The package with the library for C.
    pub library: Option<PathBuf>,
    pub tarball: PathBuf,
}

pub fn run(args: Args) -> Result<(), String> {
    crate::setup::ensure(&[Group::Build, Group::Package])?;
    let binary = match args.binary {
        Some(binary) => binary,
        None => build(args.features.as_deref())?,
    };
    let out = shell::root().join(args.out);
    let target = shell::root().join("target/dist/build");
    let library = Some(library::build(&target)?);
    let built = assemble(&Recipe { binary, library, revision: args.revision, quick: false }, &out)?;
    println!("dist: {}", built.package.display());
    built.library.iter().for_each(|package| println!("dist: {}", package.display()));
    println!("dist: {}", built.tarball.display());
    lint(&built.package)
}

/// Makes the release without the library for C, and returns the path of the program's package.
pub fn release_package(out: &Path) -> Result<PathBuf, String> {
    Ok(assemble(&Recipe { binary: build(None)?, library: None, revision: 1, quick: false }, out)?.package)
}

/// Makes only the package with the library for C, from a debug build, for a test.
pub fn quick_library(out: &Path) -> Result<PathBuf, String> {
    let built = library::build_quick()?;
    let recipe = Recipe { binary: PathBuf::new(), library: None, revision: 1, quick: true };
    library::pack(&recipe, &Metadata::read()?, &built, out, source_date_epoch()?)
}

/// Builds the release program and returns its path. It has a folder of its own, because its flags differ from `cargo build
/// --release`.
fn build(features: Option<&str>) -> Result<PathBuf, String> {
    let target = shell::root().join("target/dist/build");
    let mut cargo = shell::cargo(&["build", "--release", "--locked", "-p", "sluice", "--bin", "sluice"]);
    cargo.arg("--target-dir").arg(&target).env("RUSTFLAGS", remap());
    cargo.env("CARGO_PROFILE_RELEASE_DEBUG", "line-tables-only");
    // Replaces the value of .cargo/config.toml, so that the C libraries get line tables too.
    cargo.env("HOST_CFLAGS", "-g1");
    if let Some(features) = features {
        cargo.args(["--features", features]);
    }
    shell::run(&mut cargo)?;
    Ok(target.join("release/sluice"))
}

/// Flags that remove the folders of this host from the program, so that two hosts build identical files.
fn remap() -> String {
    let mut flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    for (from, to) in [(shell::cargo_home(), "/cargo"), (Some(shell::root()), "/sluice")] {
        if let Some(from) = from {
            flags.push_str(&format!(" --remap-path-prefix={}={to}", from.display()));
        }
    }
    flags.trim().to_string()
}

/// Makes the packages, the tarball, the debug data and SHA256SUMS in `out`. Deletes the old files there.
pub fn assemble(recipe: &Recipe, out: &Path) -> Result<Built, String> {
    let metadata = Metadata::read()?;
    let epoch = source_date_epoch()?;
    let name = format!("sluice-{}-{}", metadata.version, std::env::consts::ARCH);
    std::fs::create_dir_all(out).map_err(|error| format!("{}: {error}", out.display()))?;
    let stage = out.join("stage");
    let tree = Tree::new(stage.join(&name))?;
    let tables = out.join(format!("{name}.debug"));
    binary(recipe, &tree, &tables)?;
    generated(recipe, &tree)?;
    for asset in metadata.assets()? {
        tree.put(&asset.source, &asset.dest, asset.mode)?;
    }
    pages::put(&tree)?;
    pages::check(&tree)?;
    documents(recipe, &metadata, &tree, pages::FOLDER, epoch)?;
    tree.compress_manual()?;
    // Sets the permissions of the folders.
    tree.files()?;
    let tarball = out.join(format!("{name}-linux.tar.gz"));
    pack_tarball(recipe, &stage, &name, &tarball, epoch)?;
    let package = deb::pack(recipe, &metadata, &tree, out, epoch)?;
    let library =
        recipe.library.as_ref().map(|built| library::pack(recipe, &metadata, built, out, epoch)).transpose()?;
    shell::remove_folder(&stage)?;
    let made = [Some(&package), library.as_ref(), Some(&tarball), Some(&tables).filter(|_| !recipe.quick)];
    sums(out, made.into_iter().flatten())?;
    Ok(Built { package, library, tarball })
}

/// Moves the debug data from the program to a file for `gdb` and `addr2line`.
fn binary(recipe: &Recipe, tree: &Tree, tables: &Path) -> Result<(), String> {
    tree.put(&recipe.binary, "usr/bin/sluice", 0o755)?;
    let ours = tree.path("usr/bin/sluice");
    shell::run(shell::command("strip").args(["--strip-unneeded", "--remove-section=.comment"]).arg(&ours))?;
    if recipe.quick {
        return Ok(());
    }
    let mut keep = shell::command("objcopy");
    shell::run(keep.args(["--only-keep-debug", "--compress-debug-sections"]).args([&recipe.binary, tables]))?;
    let mut link = std::ffi::OsString::from("--add-gnu-debuglink=");
    link.push(tables);
    shell::run(shell::command("objcopy").arg(link).arg(&ours))
}

/// The manual pages and completions, which the program prints itself.
fn generated(recipe: &Recipe, tree: &Tree) -> Result<(), String> {
    let generated = tree.path("generated");
    let mut reference = shell::command(&recipe.binary);
    reference.arg("__reference").arg("--man").arg(tree.path("usr/share/man/man1"));
    reference.arg("--completions").arg(&generated);
    shell::output(&mut reference)?;
    for (file, dest) in [
        ("sluice.bash", "usr/share/bash-completion/completions/sluice"),
        ("_sluice", "usr/share/zsh/vendor-completions/_sluice"),
        ("sluice.fish", "usr/share/fish/vendor_completions.d/sluice.fish"),
    ] {
        tree.put(&generated.join(file), dest, 0o644)?;
    }
    shell::remove_folder(&generated)
}

/// Changelogs, copyright, and the licences of the dependencies.
fn documents(recipe: &Recipe, metadata: &Metadata, tree: &Tree, doc: &str, epoch: u64) -> Result<(), String> {
    tree.put(&shell::root().join("LICENSE"), &format!("{doc}/LICENSE"), 0o644)?;
    tree.write(&format!("{doc}/copyright"), &deb::copyright(metadata, doc), 0o644)?;
    tree.put(&shell::root().join("CHANGELOG.md"), &format!("{doc}/changelog"), 0o644)?;
    tree.compress(&format!("{doc}/changelog"))?;
    let date = shell::output(shell::command("date").args(["-u", "-R", "-d", &format!("@{epoch}")]))?;
    tree.write(&format!("{doc}/changelog.Debian"), &deb::changelog(recipe, metadata, date.trim()), 0o644)?;
    tree.compress(&format!("{doc}/changelog.Debian"))?;
    if !recipe.quick {
        tree.write(&format!("{doc}/third-party-licences"), &notices::text()?, 0o644)?;
        tree.compress(&format!("{doc}/third-party-licences"))?;
    }
    Ok(())
}

/// The files without `etc`, so that a new tarball does not replace a user's configuration.
fn pack_tarball(recipe: &Recipe, stage: &Path, name: &str, tarball: &Path, epoch: u64) -> Result<(), String> {
    let mut tar = shell::command("tar");
    tar.arg("--create").arg("--file").arg(tarball).arg("--directory").arg(stage);
    tar.arg(if recipe.quick { "--use-compress-program=gzip -1n" } else { "--use-compress-program=gzip -9n" });
    tar.args(["--sort=name", "--format=gnu", "--numeric-owner"]);
    tar.args(["--owner=0", "--group=0", &format!("--mtime=@{epoch}"), &format!("--exclude={name}/etc"), name]);
    shell::run(&mut tar)
}

fn sums<'a>(out: &Path, made: impl Iterator<Item = &'a PathBuf>) -> Result<(), String> {
    let names = made.filter_map(|path| path.file_name());
    let sums = shell::output(shell::command("sha256sum").current_dir(out).arg("--").args(names))?;
    shell::write(&out.join("SHA256SUMS"), &sums)
}

/// The timestamp of all files in a release, in seconds since 1970.
fn source_date_epoch() -> Result<u64, String> {
    let printed = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(printed) => printed,
        Err(_) => shell::output(shell::command("git").args(["log", "-1", "--format=%ct"]))
            .map_err(|error| format!("{error}: without git, set SOURCE_DATE_EPOCH"))?,
    };
    let printed = printed.trim();
    printed
        .parse()
        .map_err(|_| format!("SOURCE_DATE_EPOCH is \"{printed}\": it must be a number of seconds since 1970"))
}

/// Runs lintian, Debian's check for packages, if it is installed. Errors and warnings count as a failure. Accepted ones are in
/// deploy/debian/lintian-overrides.
fn lint(package: &Path) -> Result<(), String> {
    if shell::find("lintian").is_none() {
        println!("dist: lintian is not installed: the package is not checked");
        return Ok(());
    }
    // lintian needs this flag as root.
    let root: &[&str] = if shell::is_root() { &["--allow-root"] } else { &[] };
    shell::run(shell::command("lintian").args(root).args(["--fail-on", "error,warning", "--info"]).arg(package))
}
