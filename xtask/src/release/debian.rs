//! This host's Debian: its release and its mirror, for the systems that the tests make from its packages.

use crate::shell;

/// Debian's name for this release.
pub fn suite() -> Result<String, String> {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    name.map(str::to_string).ok_or_else(|| "/etc/os-release has no VERSION_CODENAME: this is not Debian".into())
}

/// The Debian mirror of this host's apt.
pub fn mirror(suite: &str) -> Result<String, String> {
    let mut apt = shell::command("apt-get");
    let printed =
        shell::output(apt.args(["indextargets", "--format", "$(RELEASE) $(REPO_URI)", "Created-By: Packages"]))?;
    let of_suite = |line: &str| Some(line.strip_prefix(suite)?.strip_prefix(' ')?.to_string());
    printed
        .lines()
        .find_map(of_suite)
        .ok_or_else(|| format!("apt has no source for \"{suite}\": run \"apt-get update\""))
}

/// The packages of a field `Depends:`, without versions. Of alternatives, takes the first one.
pub fn names(depends: &str) -> Vec<String> {
    let first = |choice: &str| choice.split(['|', '(']).next().unwrap_or_default().trim().to_string();
    let mut names: Vec<String> = depends.split(',').map(first).collect();
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_packages_are_read() {
        let depends = "libc6 (>= 2.34), libgcc-s1 (>= 4.2), systemd | systemd-standalone-sysusers, systemd | x\n";
        assert_eq!(names(depends), ["libc6", "libgcc-s1", "systemd"]);
    }
}
