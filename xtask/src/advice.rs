//! The command that installs a package on this host. The other files use Debian's names.

use crate::shell;

/// The names in RHEL and Fedora, where they differ. An empty name says that there is no such package.
const RPM_NAMES: [(&str, &str); 16] = [
    ("libelf-dev", "elfutils-libelf-devel"),
    ("zlib1g-dev", "zlib-devel"),
    ("libpcap-dev", "libpcap-devel"),
    ("pkg-config", "pkgconf-pkg-config"),
    ("iproute2", "iproute"),
    ("g++", "gcc-c++"),
    ("python3-venv", "python3"),
    ("libcap2-bin", "libcap"),
    ("tshark", "wireshark-cli"),
    ("xz-utils", "xz"),
    ("rpm", "rpm-build"),
    ("rustc-web", ""),
    ("rust-web-clippy", ""),
    ("cargo-web", ""),
    ("rust-web-src", ""),
    ("llvm-22", ""),
];

/// Tells the user how to install these packages.
pub fn install(packages: &[&str]) -> String {
    with(["apt-get", "dnf"].into_iter().find(|program| shell::find(program).is_some()), packages)
}

fn with(manager: Option<&str>, packages: &[&str]) -> String {
    let debian = packages.join(" ");
    let rpm: Vec<&str> = packages.iter().map(|name| rpm_name(name)).filter(|name| !name.is_empty()).collect();
    let command = match manager {
        Some("apt-get") => format!("sudo apt-get update && sudo apt-get install -y {debian}"),
        Some("dnf") if !rpm.is_empty() => format!(
            "sudo dnf install -y {}\nOn RHEL and its rebuilds, first enable the repository CodeReady Builder (crb or \
             powertools). Some tools of the tests are in EPEL",
            rpm.join(" ")
        ),
        _ => return format!("install the programs and headers of these Debian packages, then start again: {debian}"),
    };
    format!("run this once, then start again:\n  {command}")
}

fn rpm_name(debian: &str) -> &str {
    RPM_NAMES.iter().find(|(name, _)| *name == debian).map_or(debian, |(_, rpm)| rpm)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_distribution_gets_its_own_command_and_names() {
        let packages = ["clang", "libelf-dev", "rustc-web"];
        assert!(with(Some("apt-get"), &packages).ends_with("apt-get install -y clang libelf-dev rustc-web"));
        assert!(with(Some("dnf"), &packages).contains("dnf install -y clang elfutils-libelf-devel\n"));
        assert!(!with(Some("dnf"), &packages[2..]).contains("dnf"));
        assert!(!with(None, &packages).contains("apt"));
    }
}
