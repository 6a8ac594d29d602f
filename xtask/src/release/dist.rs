//! `cargo xtask dist [--out DIR]`: builds the program once, for an old glibc, and packs it: a tarball, a Debian package, an RPM, an
//! OCI image and a wheel. It adds a package with the library for C, the debug data, and SHA256SUMS. Then it tries each package.
//!
//! The same sources, toolchain and SOURCE_DATE_EPOCH give identical files. The default of SOURCE_DATE_EPOCH is the time of the
//! last commit.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::checks::tally;
use crate::setup::Group;
use crate::shell;
use glibc::Sysroot;
use manifest::Metadata;
use tree::Tree;

mod deb;
mod glibc;
mod image;
mod library;
mod manifest;
mod notices;
mod pages;
pub mod rpm;
mod tree;
mod trial;
mod wheel;

/// The documents that each copy of the program needs.
const LICENCES: [&str; 3] = ["LICENSE", "copyright", "third-party-licences.gz"];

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
    /// The revision of the Debian package and the RPM. Use a higher one to install another build of the same version.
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
    pub tarball: PathBuf,
    /// All files in SHA256SUMS.
    files: Vec<PathBuf>,
}

pub fn run(args: Args) -> Result<(), String> {
    crate::setup::ensure(&[Group::Build, Group::Package, Group::Image])?;
    // A missing tool shows before the long build.
    for tool in ["rpmbuild", "buildah"] {
        shell::find(tool).ok_or_else(|| format!("{tool} is missing: install the packages above"))?;
    }
    wheel::tools()?;
    let given = args.binary.map(|path| path.canonicalize().map_err(|error| format!("{}: {error}", path.display())));
    let given = given.transpose()?;
    let chosen = sysroot(args.features.as_deref(), given.as_deref());
    tell_hosts(&chosen);
    let sysroot = chosen.as_ref().ok();
    let binary = given.map_or_else(|| build(args.features.as_deref(), sysroot), Ok)?;
    println!("dist: the program is {}", binary.display());

    let out = shell::root().join(args.out);
    let recipe = Recipe { binary, library: Some(library::build(sysroot)?), revision: args.revision, quick: false };
    let Built { package, tarball, mut files } = assemble(&recipe, &out)?;
    let rpm = rpm::pack(&recipe, &package)?;
    let installed = Tree::of_package(&package, shell::target_folder().join("dist/installed"))?;
    let image = image::pack(&installed, &out)?;
    let wheel = wheel::pack(&installed, sysroot, &out)?;
    files.extend([&rpm, &image, &wheel].map(PathBuf::clone));
    sums(&out, &files)?;
    for file in &files {
        println!("dist: {:5.1} MB  {}", bytes(file)? as f64 / 1e6, file.display());
    }

    let program = installed.path("usr/bin/sluice");
    let result = tally::all([
        tried("the tarball", trial::tarball(&tarball)),
        tried("the Debian package", trial::debian(&package)),
        tried("the RPM", trial::rpm(&rpm)),
        tried("the image", trial::image(&image)),
        tried("the wheel", trial::wheel(&wheel)),
        sysroot.map_or(Ok(()), |old| tried(&format!("glibc {}", glibc::VERSION), trial::old_glibc(old, &program))),
        lint(&package),
    ]);
    tell_hosts(&chosen);
    result
}

/// The old glibc, or the reason why the packages cannot be for it.
fn sysroot(features: Option<&str>, given: Option<&Path>) -> Result<Sysroot, String> {
    if features.is_some_and(|list| list.contains("libpcap")) {
        return Err("the feature libpcap links this host's library".into());
    }
    let sysroot = Sysroot::get()?;
    given.map_or(Ok(()), |program| sysroot.loads(program))?;
    Ok(sysroot)
}

fn tell_hosts(sysroot: &Result<Sysroot, String>) {
    match sysroot {
        Ok(_) => println!("dist: the packages are for glibc {} and newer", glibc::VERSION),
        Err(reason) => println!("dist: the packages are for this host, and not for glibc {}: {reason}", glibc::VERSION),
    }
}

fn tried(name: &str, result: Result<(), String>) -> Result<(), String> {
    println!("dist: the start page with {name} ... {}", if result.is_ok() { "ok" } else { "FAILED" });
    result.map_err(|reason| format!("{name}: {reason}"))
}

/// Makes only the program's Debian package and the tarball, and returns the path of the package.
pub fn release_package(out: &Path) -> Result<PathBuf, String> {
    let binary = build(None, Sysroot::get().ok().as_ref())?;
    Ok(assemble(&Recipe { binary, library: None, revision: 1, quick: false }, out)?.package)
}

/// Makes only the package with the library for C, from a debug build, for a test.
pub fn quick_library(out: &Path) -> Result<PathBuf, String> {
    let built = library::build_quick()?;
    let recipe = Recipe { binary: PathBuf::new(), library: None, revision: 1, quick: true };
    library::pack(&recipe, &Metadata::read()?, &built, out, source_date_epoch()?)
}

/// A release has a target folder of its own, because its flags differ from `cargo build --release`.
fn build_folder() -> PathBuf {
    shell::target_folder().join("dist/build")
}

/// Builds the release program and returns its path.
fn build(features: Option<&str>, sysroot: Option<&Sysroot>) -> Result<PathBuf, String> {
    let mut cargo = shell::cargo(&["rustc", "--release", "--locked", "-p", "sluice", "--bin", "sluice"]);
    cargo.arg("--target-dir").arg(build_folder()).env("RUSTFLAGS", remap());
    cargo.env("CARGO_PROFILE_RELEASE_DEBUG", "line-tables-only");
    // Replaces the value of .cargo/config.toml, so that the C libraries get line tables too.
    cargo.env("HOST_CFLAGS", "-g1");
    if let Some(features) = features {
        cargo.args(["--features", features]);
    }
    shell::run(cargo.arg("--").args(glibc::link_flags(sysroot)))?;
    let program = build_folder().join("release/sluice");
    sysroot.map_or(Ok(()), |sysroot| sysroot.loads(&program))?;
    Ok(program)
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

/// Makes the Debian packages, the tarball, the debug data and SHA256SUMS in `out`.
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
    let made = [Some(&package), library.as_ref(), Some(&tarball), (!recipe.quick).then_some(&tables)];
    let files: Vec<PathBuf> = made.into_iter().flatten().cloned().collect();
    sums(out, &files)?;
    Ok(Built { package, tarball, files })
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
    let mut tar = tar(tarball, stage, epoch);
    tar.arg(if recipe.quick { "--use-compress-program=gzip -1n" } else { "--use-compress-program=gzip -9n" });
    shell::run(tar.args([&format!("--exclude={name}/etc"), name]))
}

/// A command that makes the same archive on each host. The caller adds the names of files in `folder`.
fn tar(archive: &Path, folder: &Path, epoch: u64) -> Command {
    let mut tar = shell::command("tar");
    tar.arg("--create").arg("--file").arg(archive).arg("--directory").arg(folder);
    tar.args([
        "--sort=name",
        "--format=gnu",
        "--numeric-owner",
        "--owner=0",
        "--group=0",
        &format!("--mtime=@{epoch}"),
    ]);
    tar
}

/// A new folder outside of the sources. The caller removes it.
fn temporary_folder() -> Result<PathBuf, String> {
    Ok(shell::output(shell::command("mktemp").arg("--directory"))?.trim_end().into())
}

fn bytes(file: &Path) -> Result<u64, String> {
    Ok(file.metadata().map_err(|error| format!("{}: {error}", file.display()))?.len())
}

fn sums(out: &Path, made: &[PathBuf]) -> Result<(), String> {
    let names = made.iter().filter_map(|path| path.file_name());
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
