//! The library as one crate again, because api_diff.py skips the items of other crates.
//!
//! The text comes from the real `lib.rs`. So a module that `sluice` no longer exports is missing here too.

use std::path::{Path, PathBuf};

use crate::shell;

/// A module that the internal crates use, and that `sluice` does not name.
const LOG: &str = "use sluice_base::log;\n";

/// Writes the joined library of `package` into `folder`, and returns its root file.
pub fn write(package: &Path, folder: &Path) -> Result<PathBuf, String> {
    let root = folder.join("lib.rs");
    shell::write(&root, &join(package, &(shell::read(&package.join("src/lib.rs"))? + LOG))?)?;
    Ok(root)
}

/// Declares each module of a source text with the path of its file.
fn join(package: &Path, text: &str) -> Result<String, String> {
    text.lines().map(|line| Ok(declaration(package, line)?.unwrap_or(line.into()) + "\n")).collect()
}

/// The replacement for a line that names a module.
fn declaration(package: &Path, line: &str) -> Result<Option<String>, String> {
    let (visibility, rest) = line.split_at(if line.starts_with("pub ") { "pub ".len() } else { 0 });
    let words: Vec<&str> = rest.split([' ', ':', ';']).filter(|word| !word.is_empty()).collect();
    let file = |owner: &str, module: &str| {
        let stem = package.join(owner.replace("sluice_", "crates/")).join("src").join(module);
        if stem.is_dir() { stem.join("mod.rs") } else { stem.with_extension("rs") }
    };
    let declare = |owner, module| format!("#[path = {:?}] {visibility}mod {module};", file(owner, module));
    Ok(Some(match words[..] {
        ["#[doc(inline)]"] => String::new(),
        ["mod", module] if file("", module).ends_with("mod.rs") => declare("", module),
        ["mod", module] => {
            format!("{visibility}mod {module} {{\n{}}}", join(package, &shell::read(&file("", module))?)?)
        }
        ["use", owner, module] if owner.starts_with("sluice_") => declare(owner, module),
        ["use", owner, module, "*"] if owner.starts_with("sluice_") => {
            format!("#[path = {:?}] mod joined; {visibility}use joined::*;", file(owner, module))
        }
        ["use", owner, ..] if owner.starts_with("sluice_") => return Err(format!("\"{line}\" must name one module")),
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exported_module_becomes_its_source() {
        let package = shell::root().join("dataplane");
        let expected = format!("#[path = {:?}] pub mod ring;\n", package.join("crates/ring/src/ring/mod.rs"));
        assert_eq!(join(&package, "pub use sluice_ring::ring;"), Ok(expected.clone()));
        assert_eq!(join(&package, "use sluice_ring::ring;"), Ok(expected.replace("pub mod", "mod")));
        assert!(join(&package, "pub use sluice_base::{sys, wire};").is_err());
    }
}
