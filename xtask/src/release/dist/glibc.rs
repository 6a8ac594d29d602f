//! glibc 2.28, as RHEL 8 has it. A file that is linked with it loads there, and on each newer host.
//!
//! Only the last link gets other flags. A static glibc would be simpler, but aborts when it loads the host's name services.

use std::path::{Path, PathBuf};

use crate::{shell, tools};

pub const VERSION: &str = "2.28";

/// Packages of conda-forge. This host's libgcc_s does not load with the old glibc.
const PACKAGES: [&str; 2] = ["sysroot_linux-64=2.28", "libgcc"];

/// Libraries that become a part of the program, with their Debian packages. A manylinux wheel must not need libelf.
pub const INSIDE: [(&str, &str); 2] = [("libelf.a", "libelf-dev"), ("libz.a", "zlib1g-dev")];

/// The C dependencies compile with this host's headers. From glibc 2.38 on, these rename `strtol` to `__isoc23_strtol`.
const HOST_MINOR_MAX: u32 = 37;

/// The files of the old glibc.
pub struct Sysroot {
    folder: PathBuf,
}

impl Sysroot {
    /// Installs the files below the target folder, once. An error says why this host cannot use them.
    pub fn get() -> Result<Sysroot, String> {
        if std::env::consts::ARCH != "x86_64" {
            return Err("its sysroot is only for x86-64".into());
        }
        let host = shell::output(shell::command("getconf").arg("GNU_LIBC_VERSION"))?;
        let minor = host.trim().split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok());
        if minor.is_none_or(|minor| minor > HOST_MINOR_MAX) {
            return Err(format!("the headers of {} are too new: build on Debian 12", host.trim()));
        }
        let folder = shell::target_folder().join("dist/glibc");
        tools::make_once(&folder, "", || {
            shell::find("micromamba").ok_or("micromamba is missing, which installs its sysroot")?;
            shell::run(tools::conda(&folder.join("conda")).args(PACKAGES))
        })?;
        // The linker takes an archive only from a folder without the shared library.
        shell::empty_folder(&folder.join("static"))?;
        for (name, _) in INSIDE {
            let archive = shell::output(shell::command("cc").arg(format!("-print-file-name={name}")))?;
            shell::quiet(shell::command("cp").arg(archive.trim()).arg(folder.join("static")))?;
        }
        Ok(Sysroot { folder })
    }

    fn root(&self) -> String {
        format!("{}/conda/x86_64-conda-linux-gnu/sysroot", self.folder.display())
    }

    /// The words before a program that run it with the old glibc, and without this host's libraries.
    pub fn loader(&self) -> [String; 4] {
        let root = self.root();
        let libraries = format!("{root}/lib64:{}/conda/lib", self.folder.display());
        [format!("{root}/lib64/ld-linux-x86-64.so.2"), "--inhibit-cache".into(), "--library-path".into(), libraries]
    }

    /// Lets the old loader resolve each symbol of a program or library, as `ldd -r` does (ld.so(8)).
    pub fn loads(&self, file: &Path) -> Result<(), String> {
        let [loader, flags @ ..] = self.loader();
        let mut trace = shell::command(&loader);
        trace.args(flags).arg(file).envs(["LD_TRACE_LOADED_OBJECTS", "LD_BIND_NOW", "LD_WARN"].map(|name| (name, "1")));
        let output = trace.output().map_err(|error| format!("cannot start {loader}: {error}"))?;
        let printed = [output.stdout, output.stderr].concat();
        let fault = match first_lack(&String::from_utf8_lossy(&printed)) {
            Some(line) => line.trim().to_string(),
            None if output.status.success() => return Ok(()),
            None => shell::tail(&printed),
        };
        Err(format!("{} does not load with glibc {VERSION}: {fault}", file.display()))
    }
}

/// The first missing library, version or symbol in a trace of the loader. The interpreter has the symbols of Python.
fn first_lack(trace: &str) -> Option<&str> {
    trace.lines().find(|line| match line.split_once("undefined symbol: ") {
        Some((_, symbol)) => !symbol.trim_start_matches('_').starts_with("Py"),
        None => line.contains("not found"),
    })
}

/// rustc's flags for the last link. Without a sysroot there are none.
pub fn link_flags(sysroot: Option<&Sysroot>) -> Vec<String> {
    let Some(sysroot) = sysroot else { return Vec::new() };
    let root = sysroot.root();
    let for_linker = [
        format!("--sysroot={root}"),
        format!("-B{root}/usr/lib64"),
        format!("-L{}/static", sysroot.folder.display()),
        format!("-L{root}/usr/lib64"),
        format!("-L{root}/lib64"),
        // This host's libgcc_s names a newer glibc. An old host has its own.
        "-Wl,--allow-shlib-undefined".into(),
    ];
    for_linker.iter().map(|flag| format!("-Clink-arg={flag}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_symbols_of_python_may_be_missing() {
        let good = "\tlibc.so.6 => /old/libc.so.6 (0x7f00)\nundefined symbol: _Py_Dealloc\t(./a.so)\n";
        assert_eq!(first_lack(good), None);
        for line in [
            "\tlibelf.so.1 => not found",
            "./a: /old/libc.so.6: version `GLIBC_2.34' not found (required by ./a)",
            "undefined symbol: gettid\t(./a.so)",
        ] {
            assert_eq!(first_lack(&format!("{good}{line}\n")), Some(line));
        }
    }
}
