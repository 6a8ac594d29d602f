//! `cargo xtask library`: makes the package for C programs, installs it into an empty root, and builds programs with it and
//! pkg-config or CMake.

mod cmake;
mod damage;
mod history;
mod released;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::dist;
use crate::checks::tally::Tally;
use crate::shell;

/// Number of ticks that the example writes.
const TICKS: usize = 1_000;
/// Number of messages in the generated session.
const MESSAGES: usize = 5_000;
/// The programs: examples and tests.
const PROGRAMS: [&str; 5] = [
    "examples/c/write_ticks.c",
    "examples/c/read_store.c",
    "capi/tests/check.c",
    "capi/tests/check_history.c",
    "examples/c/read_history.c",
];

const C: &[&str] = &["cc", "-std=c11"];
const CPP: &[&str] = &["c++", "-x", "c++", "-std=c++17", "-Wno-missing-field-initializers"];
/// How to compile the programs: compiler, sanitizer, and shared or static library.
const BUILDS: [(&[&str], &str, bool); 5] = [
    (C, "-O2", false),
    (C, "-O2", true),
    (CPP, "-O2", false),
    (C, "-fsanitize=address,undefined", false),
    (C, "-fsanitize=thread", false),
];

/// The environment of the programs.
struct Bench {
    folder: PathBuf,
    /// The folder with the installed library.
    libraries: PathBuf,
    /// The flags from pkg-config for the shared library and for the static one.
    flags: [Vec<String>; 2],
    ring: String,
    store: PathBuf,
}

pub fn run() -> Result<(), String> {
    let mut tally = Tally::default();
    step(&mut tally)?;
    tally.print("library");
    Ok(())
}

/// The step of `cargo xtask verify`.
pub fn step(tally: &mut Tally) -> Result<(), String> {
    Bench::new()?.run(tally)
}

/// The step of `cargo xtask released`: only the examples of the last release.
pub fn released_step(tally: &mut Tally) -> Result<(), String> {
    Bench::new()?.released(tally)
}

/// Makes the package and installs it into an empty root. Returns the folder with the library.
fn installed(folder: &Path) -> Result<PathBuf, String> {
    shell::empty_folder(folder)?;
    let package = dist::quick_library(folder)?;
    let root = folder.join("root");
    shell::write(&root.join("var/lib/dpkg/status"), "")?;
    for name in ["updates", "info"] {
        shell::empty_folder(&root.join("var/lib/dpkg").join(name))?;
    }
    // The empty root has no C library, so dpkg must ignore dependencies.
    let options = ["--force-not-root", "--force-depends", "--force-script-chrootless", "--log=/dev/null"];
    let mut dpkg = shell::command("dpkg");
    dpkg.arg(format!("--root={}", root.display())).args(options).arg("--install").arg(package);
    shell::run(dpkg.stdout(Stdio::null()))?;
    let entries = std::fs::read_dir(root.join("usr/lib")).map_err(|error| error.to_string())?;
    let folders = entries.flatten().map(|entry| entry.path());
    folders.into_iter().find(|folder| folder.join("libsluice.so").exists()).ok_or("the package has no library".into())
}

fn flags(folder: &Path, libraries: &Path, options: &[&str]) -> Result<Vec<String>, String> {
    let mut config = shell::command("pkg-config");
    config.env("PKG_CONFIG_SYSROOT_DIR", folder.join("root")).env("PKG_CONFIG_LIBDIR", libraries.join("pkgconfig"));
    let flags = shell::output(config.args(["--cflags", "--libs"]).args(options).arg("sluice"))?;
    Ok(flags.split_whitespace().map(str::to_string).collect())
}

impl Drop for Bench {
    fn drop(&mut self) {
        _ = std::fs::remove_file(&self.ring);
    }
}

impl Bench {
    fn new() -> Result<Bench, String> {
        let folder = shell::target_folder().join("library");
        let libraries = installed(&folder)?;
        let flags = [flags(&folder, &libraries, &[])?, flags(&folder, &libraries, &["--static"])?];
        let ring = format!("/dev/shm/sluice-library-{}", std::process::id());
        Ok(Bench { store: folder.join("store"), folder, libraries, flags, ring })
    }

    /// Compiles and runs all programs with all compilers. sluice reads the records of C, and C reads the messages of sluice.
    fn run(&self, tally: &mut Tally) -> Result<(), String> {
        let program = crate::docs::binary()?;
        self.feed(&program, MESSAGES, &self.store)?;
        let (mut tests, mut examples) = (Vec::new(), Vec::new());
        for (index, build) in BUILDS.iter().enumerate() {
            let compiling: Vec<_> =
                PROGRAMS.iter().map(|source| self.compile(index, build, source)).collect::<Result<_, _>>()?;
            let mut programs = Vec::new();
            for (mut compiler, program) in compiling {
                let status = shell::counted(compiler.wait()).map_err(|error| error.to_string())?;
                status.success().ok_or_else(|| format!("{} does not compile", program.display()))?;
                programs.push(program);
            }
            let (example, test) = (programs.pop(), programs.pop());
            // They have one thread.
            if build.1 != "-fsanitize=thread" {
                examples.extend(example);
                tests.extend(test);
            }
            let Some(printed) = self.start(&programs[2], &[&self.ring, &self.store.display().to_string()])? else {
                tally.skip("library -fsanitize=thread", "it needs vm.mmap_rnd_bits = 28 on this host");
                continue;
            };
            if !printed.is_empty() {
                return Err(format!("{build:?}: {printed}"));
            }
            self.start(&programs[0], &[&self.ring, &TICKS.to_string()])?;
            self.has_ticks(&program).map_err(|error| format!("{build:?}: {error}"))?;
            let read = self.start(&programs[1], &[&self.store.display().to_string()])?.unwrap_or_default();
            if read.lines().count() != MESSAGES {
                return Err(format!("{build:?}: C read {} messages of {MESSAGES}", read.lines().count()));
            }
            tally.passed += 1;
        }
        self.cmake(&program)?;
        tally.passed += 1;
        self.history(&tests, &examples)?;
        self.damage().map(|()| tally.passed += 1)?;
        self.released(tally)
    }

    /// Checks that sluice reads the records of `write_ticks`.
    fn has_ticks(&self, program: &Path) -> Result<(), String> {
        let tail = shell::output(shell::command(program).args(["ring", "tail", &self.ring, "--from", "oldest"]))?;
        // The first eight bytes contain the number of the first tick.
        match tail.lines().count() >= TICKS && tail.contains("0100000000000000") {
            true => Ok(()),
            false => Err(format!("the ring does not contain the ticks of the C program:\n{tail}")),
        }
    }

    /// Generates a feed and writes it to a store.
    fn feed(&self, program: &Path, messages: usize, store: &Path) -> Result<(), String> {
        let (session, count) = (store.with_extension("pcapng"), messages.to_string());
        let mut generate = shell::command(program);
        generate.args(["feed", "generate", "--protocol", "deep", "--messages", &count, "--out"]);
        shell::output(generate.arg(&session))?;
        // Both sides get the same capture, so each message comes twice.
        let mut arbitrate = shell::command(program);
        arbitrate.args(["feed", "arbitrate"]).args([&session, &session]).arg("--out").arg(store);
        shell::output(&mut arbitrate).map(|_| ())
    }

    /// Starts a compiler. Returns its process and the path of the program.
    fn compile(
        &self,
        index: usize,
        (compiler, option, is_static): &(&[&str], &str, bool),
        source: &str,
    ) -> Result<(std::process::Child, PathBuf), String> {
        let name = Path::new(source).file_stem().unwrap_or_default().to_string_lossy();
        let program = self.folder.join(format!("{name}-{index}"));
        let mut command = shell::command(compiler[0]);
        command.arg("-Wall").arg("-Wextra").args(&compiler[1..]).args(["-Wpedantic", "-Werror", "-pthread", option]);
        command.arg(source).args(["-x", "none", "-o"]).arg(&program);
        // The linker prefers the shared library, unless it gets the static one as a file.
        let library = self.libraries.join("libsluice.a").display().to_string();
        let flags = self.flags[usize::from(*is_static)].iter();
        command.args(flags.map(|flag| if *is_static && flag == "-lsluice" { &library } else { flag }));
        Ok((command.spawn().map_err(|error| format!("cannot start {}: {error}", compiler[0]))?, program))
    }

    /// Runs a program and returns its output. Returns `None` if ThreadSanitizer does not support the memory layout of this host.
    fn start(&self, program: &Path, words: &[&str]) -> Result<Option<String>, String> {
        let mut command: Command = shell::command(program);
        command.args(words).env("LD_LIBRARY_PATH", &self.libraries);
        let output = shell::counted(command.output()).map_err(|error| format!("{}: {error}", program.display()))?;
        let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if errors.contains("unexpected memory mapping") {
            return Ok(None);
        }
        match output.status.success() && errors.is_empty() {
            true => Ok(Some(text.into_owned())),
            false => Err(format!("{}: {}\n{text}{errors}", program.display(), output.status)),
        }
    }
}
